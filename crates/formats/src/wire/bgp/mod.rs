//! BGP-4 (RFC 4271) for a speaker that only announces and withdraws single addresses, with IPv6
//! (RFC 4760), 4-byte AS numbers (RFC 6793), graceful restart (RFC 4724) and route refresh (RFC 2918).

mod notification;
mod read;
mod write;

use serde::{Deserialize, Serialize};

use crate::types::Family;

pub use notification::Notification;
pub use read::parse;
pub use write::{
    Community, Path, announce, end_of_routes, keepalive, notification, open, withdraw,
};

/// The longest message, in bytes.
pub const LONGEST: usize = 4096;
const HEADER: usize = 19;
const MARKER: [u8; 16] = [0xff; 16];
const VERSION: u8 = 4;

// The types of messages.
const OPEN: u8 = 1;
const UPDATE: u8 = 2;
const NOTIFICATION: u8 = 3;
const KEEPALIVE: u8 = 4;
const REFRESH: u8 = 5;

/// The optional parameter with capabilities. Their codes follow.
const CAPABILITIES: u8 = 2;
const MULTIPROTOCOL: u8 = 1;
const ROUTE_REFRESH: u8 = 2;
const GRACEFUL_RESTART: u8 = 64;
const LONG_AS: u8 = 65;

const UNICAST: u8 = 1;
/// The flag of an attribute whose length has two bytes.
const EXTENDED: u8 = 0x10;

/// A received message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// The first one.
    Open(Open),
    /// Routes, which vipd does not keep.
    Update,
    /// The last one.
    Notification(Notification),
    /// The sender is alive.
    Keepalive,
    /// The sender wants all routes again.
    Refresh,
}

/// What a speaker says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Open {
    /// Its AS number.
    pub asn: u32,
    /// The hold time that it offers, in seconds.
    pub hold_time: u16,
    /// Its BGP identifier.
    pub id: u32,
    /// The families whose unicast routes it exchanges.
    pub families: Vec<Family>,
    /// Whether it understands 4-byte AS numbers.
    pub has_long_as: bool,
    /// Its restart time in seconds, if it knows graceful restart.
    pub restart_time: Option<u16>,
}

/// The low byte of the address family identifier.
const fn afi(family: Family) -> u8 {
    match family {
        Family::V4 => 1,
        Family::V6 => 2,
    }
}

#[cfg(test)]
mod tests;
