//! What a host offers its clients, as it tells the other hosts. It travels as JSON, in the entries of
//! [`peer::offer`](super::peer::offer). A reader skips the fields that it does not know.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// All that one host offers. What has no entry is not reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Offers {
    /// What its proxies listen for.
    pub listing: Listing,
    /// What each `haproxy` check has found, by the name of the check.
    pub backends: BTreeMap<String, Arc<Backends>>,
}

impl Offers {
    /// The text that is sent.
    pub fn write(&self) -> String {
        // All keys are text, so this cannot fail.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// `None` if the text is no offer.
    pub fn read(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }
}

/// What the proxies of a host listened for when they last ran.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Listing {
    /// The floating addresses and ports on which clients would be accepted, by the name of the group.
    pub ports: BTreeMap<String, Arc<BTreeSet<SocketAddr>>>,
    /// The sites of each nginx, by [the name of the proxy](crate::config::Proxy::name).
    pub sites: BTreeMap<String, Arc<Sites>>,
}

/// The sites of an nginx.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sites {
    /// Each `server_name` that its workers have, as it was written. `None` if that is not known.
    pub names: Option<BTreeSet<String>>,
    /// Why its files do not show what it serves.
    pub doubt: Option<String>,
}

/// The backends of an HAProxy, by their names.
pub type Backends = BTreeMap<String, Backend>;

/// A backend of HAProxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Backend {
    /// Its regular servers, by their names.
    pub servers: BTreeMap<String, ServerState>,
    /// Those that get clients only when the regular ones are gone, like one with a sorry page.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub spares: BTreeMap<String, ServerState>,
    /// It has no usable regular server, but has had one that passed its check.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_served: bool,
    /// It has no usable server, and has lately failed a request for that reason.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_asked: bool,
}

impl Backend {
    /// Its regular servers and its spares.
    pub fn all(&self) -> impl Iterator<Item = (&String, ServerState)> {
        self.servers.iter().chain(&self.spares).map(|(name, state)| (name, *state))
    }

    /// The state of one of them.
    pub fn state_of(&self, name: &str) -> Option<ServerState> {
        self.servers.get(name).or_else(|| self.spares.get(name)).copied()
    }
}

/// Whether a server gets clients, and why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServerState {
    /// It passes its check.
    Up,
    /// It has no check, so it gets clients whether it works or not.
    WithoutCheck,
    /// It fails its check, or its agent keeps clients away.
    Failed,
    /// An operator has set it to MAINT, DRAIN or weight 0.
    TakenOut,
    /// It has such a state without an order: from HAProxy's start, or for lack of an address. Or its
    /// backend was lost before the order.
    Disabled,
    /// It has yet to be checked, or has a state that vipd does not know. That proves nothing.
    #[serde(other)]
    Unknown,
}

impl ServerState {
    /// Whether it gets clients.
    pub fn is_usable(self) -> bool {
        matches!(self, Self::Up | Self::WithoutCheck)
    }

    /// Whether it is known to get none.
    pub fn is_out(self) -> bool {
        matches!(self, Self::Failed | Self::TakenOut | Self::Disabled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offer_keeps_its_text() {
        let text = r#"{"listing":{"ports":{"web":["192.0.2.1:80"]},"sites":{"nginx.service":{"names":["a"],"doubt":null}}},"backends":{"admin":{"shop":{"servers":{"a":"taken-out"},"spares":{"b":"up"},"was-served":true,"is-asked":true}}}}"#;
        assert_eq!(Offers::read(text).unwrap().write(), text);
    }

    #[test]
    fn what_a_later_release_adds_proves_nothing() {
        let offers =
            Offers::read(r#"{"backends":{"c":{"b":{"servers":{"a":"warm"},"x":1}}},"y":2}"#);
        assert_eq!(offers.unwrap().backends["c"]["b"].state_of("a"), Some(ServerState::Unknown));
    }
}
