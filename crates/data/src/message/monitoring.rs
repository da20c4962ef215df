//! What the monitor finds on this host and on others.

use vipd_formats::types::Family;

use super::{APPLY_FILE, Name, Words, warn};

pub(super) const UNRELIABLE: &str = "After a failover to this host, clients may be cut off again";
pub(super) const WITHOUT_DISK: &str =
    "Requests may fail if the proxy needs that disk, as nginx does for uploads";
pub(super) const WITHOUT_ROUTE: &str =
    "While it has the address, clients in other networks get no answer";
pub(super) const WITHOUT_SERVICE: &str = "After a failover to this host, clients may be refused";
pub(super) const WITHOUT_VIPD: &str =
    "After its next reboot, this host would neither serve nor vote";
pub(super) const NOT_TOLD: &str = "Clients are not affected, but nobody may hear of an outage";

pub enum Monitoring<'a> {
    Undelivered {
        hook: &'a str,
        why: &'a str,
    },
    NoDefaultRoute {
        family: Family,
        other: &'a str,
    },
    OtherAddresses {
        node: &'a str,
    },
    CannotFence {
        node: &'a str,
        by: &'a str,
    },
    ReleaseTooOld {
        host: &'a str,
        version: &'a str,
        oldest: &'a str,
    },
    /// A condition of another node, in its own words.
    OfPeer {
        node: &'a str,
        name: Name,
        what: &'a str,
        effect: &'a str,
    },
    /// Any other warning of another host, in its own words.
    PeerWarns {
        node: &'a str,
        what: &'a str,
    },
}

impl From<Monitoring<'_>> for Words {
    fn from(fact: Monitoring<'_>) -> Self {
        match fact {
            Monitoring::Undelivered { hook, why } => warn(
                Name::AlertUndelivered,
                format!("hook {hook} could not deliver an alert: {why}"),
                NOT_TOLD,
                format!(
                    "vipd tries for ten minutes. Repair it, and test it with `vipctl hook {hook}`"
                ),
            ),
            Monitoring::NoDefaultRoute { family, other } => {
                let version = if family == Family::V4 { 4 } else { 6 };
                warn(
                    Name::NoDefaultRoute,
                    format!("this host has no default route for IPv{version}, but {other} has one"),
                    WITHOUT_ROUTE,
                    format!("Compare `ip -{version} route` on both"),
                )
            }
            Monitoring::OtherAddresses { node } => warn(
                Name::AddressListDiffers,
                format!("{node} has other addresses for this group than its holder"),
                "Clients may lose an address when the group moves",
                APPLY_FILE,
            )
            .about(node),
            Monitoring::CannotFence { node, by } => warn(
                Name::CannotFence,
                format!("no fence device of {node} works, as {by} finds, so {node} cannot be fenced"),
                format!(
                    "If {node} fails while it has the address, clients get no answer until you confirm \
                     that it is off"
                ),
                format!("Repair the device: `vipctl doctor` on {by} shows its answer"),
            )
            .about(node),
            Monitoring::ReleaseTooOld { host, version, oldest } => warn(
                Name::ReleaseTooOld,
                format!("{host} runs vipd {version}, and this release works only beside {oldest} or later"),
                "A move to that host may cut connections, and the status may be wrong about it",
                format!("Upgrade {host} to {oldest}, and then to this release"),
            )
            .about(host),
            Monitoring::OfPeer { node, name, what, effect } => {
                let step = format!("Run `vipctl status` on {node}");
                warn(name, on_peer(node, what), effect.replace("this host", node), step).about(node)
            }
            Monitoring::PeerWarns { node, what } => warn(
                Name::PeerWarns,
                on_peer(node, what),
                "Only that host knows what this means for clients",
                format!("Run `vipctl status` on {node}"),
            )
            .about(node),
        }
    }
}

/// What another host says of itself, for a reader on this one.
fn on_peer(node: &str, what: &str) -> String {
    match what.strip_prefix("this host ") {
        Some(rest) => format!("{node} {rest}"),
        None => format!("on {node}, {what}"),
    }
}
