//! The facts that hosts tell each other about themselves, besides the results of their checks.
//!
//! A fact travels under the hash of its name, and a host ignores those that it does not know. So a
//! release can add a fact, but must never change a name. No name is that of a check, because those have
//! no spaces.

use std::fmt;
use std::time::Duration;

use crate::types::Family;

use super::decisions::Text;
use super::health::CheckHealth;
use super::{Payload, name_hash};

/// What an entry says about its sender. Each field is a name from the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names of the fields say all")]
pub enum Fact<'a> {
    // These are sent as a `CheckHealth`: see `Fact::entry`.
    /// Whether it can serve the group. If not, the text says why.
    CanServe { group: &'a str },
    /// The text is the name of its standing.
    Standing { group: &'a str },
    /// Whether the cloud sends the group to it. The text may be [`Fact::WOULD_HARM`].
    Attached { group: &'a str },
    /// Another machine answers for an address that it holds. It is sent, as failing, only while that lasts.
    Conflict { group: &'a str },
    /// The check finds its proxy full. It is sent in the same way.
    Full { check: &'a str },
    /// Whether the check finds a server of HAProxy up. The text may be [`Fact::TAKEN_OUT`].
    Servers { check: &'a str },
    /// Whether it could take the group over now; no verdict if that is not known yet. The text has the
    /// name of the requirement that is not met, and the names of what it concerns. With a yes, it says why
    /// the service is untested.
    Ready { group: &'a str },
    /// Whether the database takes clients, as far as this check of its role knows.
    TakesClients { check: &'a str },
    /// Whether its database streams to that of this node; no verdict if it cannot tell.
    Feeds { check: &'a str, node: &'a str },
    /// Fails while its Patroni shows that no other member has the leader key, outside a pause.
    LeaderKey { check: &'a str },
    /// A reload has added or changed the check, and it has not passed on any host. It is sent, as
    /// failing, only while that lasts.
    NewCheck { check: &'a str },

    // These take the place of the group in a `NoticeEntry::Ports`.
    /// The first ports of its own proxy.
    OwnPorts { group: &'a str },
    /// Those that do not fit into that entry. There may be several of these.
    FurtherPorts { group: &'a str },
    /// How a node has replied to it at an own IPv6 address.
    Ipv6Replies { group: &'a str },
    /// How the holder has replied to it on the watched port of the floating addresses.
    FloatingPort { group: &'a str },

    // These are the subjects of a `NoticeEntry::Fact`.
    /// It has the condition with this name, which all hosts show.
    Fault { condition: &'a str },
    /// That condition concerns this group. Without any such fact, it concerns all.
    FaultOfGroup { condition: &'a str, group: &'a str },
    /// The holder advertises other addresses than it has in its file.
    OtherAddresses { group: &'a str },
    /// It has a default route.
    DefaultRoute(Family),
    /// It could not fence that node.
    CannotFence { node: &'a str },
    /// It will send the all-clear for the group.
    Incident { group: &'a str },
    /// It has a warning about the group, so not all is well. The text says which, and is empty for a
    /// moment after the last one.
    Warns { group: &'a str },
    /// One of its own warnings about the group, for the status of the others. The text has the name of
    /// the condition and what is wrong, and is empty for a moment after the end.
    Warning { group: &'a str, place: usize },
    /// It has alerts sent to the hook, since that time.
    Sends { hook: &'a str },
    /// It is calling the hook, since that time.
    Tries { hook: &'a str },
    /// The hook has worked for it at that time.
    Works { hook: &'a str },
    /// It has delivered an alert of this kind, which was raised at that time. The kind may
    /// also be the subject of a minor warning.
    Sent { hook: &'a str, group: &'a str, kind: &'a str },
    /// The hook has been told of this trouble, which has not ended.
    Stands { hook: &'a str, group: &'a str, trouble: &'a str },
    /// The last alert that any host has delivered is an alarm.
    LastAlarm { hook: &'a str, group: &'a str },
    /// It is an all-clear.
    LastAllClear { hook: &'a str, group: &'a str },
}

impl Fact<'_> {
    /// An operator has taken out some of those that are not up.
    pub const TAKEN_OUT: &'static str = "taken-out";

    /// Its agent warns of what a takeover would do.
    pub const WOULD_HARM: &'static str = "would-harm";

    /// The number under which it travels.
    pub fn id(self) -> u64 {
        name_hash(&self.to_string())
    }

    /// The entry for a fact that has the form of a check's result.
    pub fn entry(self, verdict: Option<bool>, since: Duration, text: &str) -> Payload {
        Payload::CheckHealth(CheckHealth {
            check: self.id(),
            verdict,
            since,
            words: Text::new(text),
        })
    }
}

/// Its name.
impl fmt::Display for Fact<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CanServe { group } => write!(f, "group {group}"),
            Self::Standing { group } => write!(f, "standing {group}"),
            Self::Attached { group } => write!(f, "attached {group}"),
            Self::Conflict { group } => write!(f, "conflict {group}"),
            Self::Full { check } => write!(f, "full {check}"),
            Self::Servers { check } => write!(f, "servers {check}"),
            Self::Ready { group } => write!(f, "ready {group}"),
            Self::TakesClients { check } => write!(f, "takes clients {check}"),
            Self::Feeds { check, node } => write!(f, "feeds {check} {node}"),
            Self::LeaderKey { check } => write!(f, "leader key {check}"),
            Self::NewCheck { check } => write!(f, "new check {check}"),
            Self::OwnPorts { group } => write!(f, "ports {group}"),
            Self::FurtherPorts { group } => write!(f, "further ports {group}"),
            Self::Ipv6Replies { group } => write!(f, "ipv6 replies {group}"),
            Self::FloatingPort { group } => write!(f, "floating port {group}"),
            Self::FaultOfGroup { condition, group } => write!(f, "fault {condition} {group}"),
            Self::Fault { condition } => f.write_str(condition),
            Self::OtherAddresses { group } => write!(f, "address-list-differs {group}"),
            Self::DefaultRoute(Family::V4) => f.write_str("default route 4"),
            Self::DefaultRoute(Family::V6) => f.write_str("default route 6"),
            Self::CannotFence { node } => write!(f, "cannot-fence {node}"),
            Self::Incident { group } => write!(f, "incident {group}"),
            Self::Warns { group } => write!(f, "warns {group}"),
            Self::Warning { group, place } => write!(f, "warning {place} {group}"),
            Self::Stands { hook, group, trouble } => write!(f, "stands {hook} {group} {trouble}"),
            Self::Sends { hook } => write!(f, "sends {hook}"),
            Self::Tries { hook } => write!(f, "tries {hook}"),
            Self::Works { hook } => write!(f, "works {hook}"),
            Self::Sent { hook, group, kind } => write!(f, "sent {hook} {group} {kind}"),
            Self::LastAlarm { hook, group } => write!(f, "last alarm {hook} {group}"),
            Self::LastAllClear { hook, group } => write!(f, "last all-clear {hook} {group}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_facts_keep_their_numbers() {
        let [group, check, hook] = ["g", "c", "h"];
        for (fact, name) in [
            (Fact::CanServe { group }, "group g"),
            (Fact::Standing { group }, "standing g"),
            (Fact::Attached { group }, "attached g"),
            (Fact::Conflict { group }, "conflict g"),
            (Fact::Full { check }, "full c"),
            (Fact::Servers { check }, "servers c"),
            (Fact::Feeds { check, node: "n" }, "feeds c n"),
            (Fact::LeaderKey { check }, "leader key c"),
            (Fact::OwnPorts { group }, "ports g"),
            (Fact::Fault { condition: "disk-failing" }, "disk-failing"),
            (Fact::OtherAddresses { group }, "address-list-differs g"),
            (Fact::DefaultRoute(Family::V4), "default route 4"),
            (Fact::DefaultRoute(Family::V6), "default route 6"),
            (Fact::CannotFence { node: "n" }, "cannot-fence n"),
            (Fact::Incident { group }, "incident g"),
            (Fact::Warns { group }, "warns g"),
            (Fact::Warning { group, place: 0 }, "warning 0 g"),
            (Fact::Sends { hook }, "sends h"),
            (Fact::Tries { hook }, "tries h"),
            (Fact::Works { hook }, "works h"),
            (Fact::Sent { hook, group, kind: "down" }, "sent h g down"),
            (Fact::LastAlarm { hook, group }, "last alarm h g"),
            (Fact::LastAllClear { hook, group }, "last all-clear h g"),
        ] {
            assert_eq!(fact.id(), name_hash(name), "{fact:?}");
        }
    }
}
