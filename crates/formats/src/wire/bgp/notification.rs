//! Why a speaker ends a session (RFC 4271 §4.5, RFC 4486, RFC 6608).

use std::fmt;

use serde::{Deserialize, Serialize};

/// A NOTIFICATION message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    /// The error code and its subcode.
    pub code: (u8, u8),
    /// What the code requires, such as the wrong field.
    pub data: Vec<u8>,
}

macro_rules! codes {
    ($($name:ident = $code:literal / $subcode:literal $words:literal,)+) => {
        impl Notification {
            $(#[doc = $words] pub const $name: Self = Self { code: ($code, $subcode), data: Vec::new() };)+

            fn words(&self) -> &'static str {
                match self.code {
                    $(($code, $subcode) => $words,)+
                    (3, _) => "error in an UPDATE",
                    (6, _) => "ceased",
                    _ => "error",
                }
            }
        }
    };
}

codes! {
    NOT_SYNCHRONIZED = 1/1 "connection not synchronized",
    BAD_LENGTH = 1/2 "bad message length",
    BAD_TYPE = 1/3 "bad message type",
    MALFORMED_OPEN = 2/0 "malformed OPEN",
    BAD_VERSION = 2/1 "unsupported version",
    BAD_AS = 2/2 "wrong AS number",
    BAD_ID = 2/3 "bad BGP identifier",
    BAD_PARAMETER = 2/4 "unsupported optional parameter",
    BAD_HOLD_TIME = 2/6 "unacceptable hold time",
    BAD_CAPABILITY = 2/7 "unsupported capability, such as an address family",
    BAD_ATTRIBUTES = 3/1 "malformed attribute list",
    BAD_NETWORK = 3/10 "invalid network field",
    HOLD_TIME_OVER = 4/0 "hold timer expired",
    EXPECTED_OPEN = 5/1 "another message instead of OPEN",
    EXPECTED_KEEPALIVE = 5/2 "another message instead of the first KEEPALIVE",
    SECOND_OPEN = 5/3 "unexpected message in an established session",
    TOO_MANY_ROUTES = 6/1 "maximum number of prefixes reached",
    SHUTDOWN = 6/2 "administrative shutdown",
    REMOVED = 6/3 "peer de-configured",
    RESET = 6/4 "administrative reset",
    REJECTED = 6/5 "connection rejected",
    RECONFIGURED = 6/6 "configuration changed",
}

impl Notification {
    pub(super) fn with(self, data: &[u8]) -> Self {
        Self { data: data.to_vec(), ..self }
    }
}

impl fmt::Display for Notification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (NOTIFICATION {}/{})", self.words(), self.code.0, self.code.1)
    }
}
