//! Why a backup is not ready, or not known to be.

use crate::status::answer::{Requirement, Unmet};

use super::offer::{has_lost, lacks};
use super::{Name, Names, Words, warn};

/// A reason that has no other condition.
pub enum Unready<'a> {
    FailedAddress { node: &'a str, group: &'a str },
    NotStreaming { node: &'a str },
}

impl From<Unready<'_>> for Words {
    fn from(fact: Unready<'_>) -> Self {
        match fact {
            Unready::FailedAddress { node, group } => warn(
                Name::AddressInDoubt,
                failed_address(node),
                format!("If {node} takes over, clients may get no answer"),
                format!(
                    "Check that its firewall admits the floating address, and that its service listens there. \
                     vipd cannot see that repair on a backup, so then run `vipctl cleanup {group}`"
                ),
            )
            .about(node),
            Unready::NotStreaming { node } => warn(
                Name::NotStreaming,
                not_streaming(node),
                format!("If the primary stops, {node} is not promoted, or lacks the latest writes"),
                format!("Look at `patronictl list`, and at the log of PostgreSQL on {node}"),
            )
            .about(node),
        }
    }
}

/// What vipd has yet to see of a backup.
pub fn awaited(node: &str, unmet: &Unmet) -> String {
    match unmet.requirement {
        Requirement::Contact => format!("{node} has not exchanged reports with the holder yet"),
        Requirement::Proxy => format!("the proxy on {node} does not run yet"),
        Requirement::Stability => {
            format!("the proxy on {node} has failed repeatedly, and has yet to run for 10 s")
        }
        Requirement::Checks => format!("{node} has yet to pass {}", listed("check", unmet)),
        Requirement::Servers => format!("HAProxy on {node} has yet to find its servers up"),
        Requirement::Backends => {
            format!("HAProxy on {node} has yet to find a server for {}", listed("backend", unmet))
        }
        Requirement::Ports => {
            format!("the ports of the proxy on {node} have not answered the other hosts yet")
        }
        Requirement::Partners => {
            format!(
                "{node} is not yet known to be ready for {}, which moves with this group",
                unmet.names
            )
        }
        Requirement::Offer => format!("the proxy on {node} does not have {} yet", unmet.names),
        Requirement::Stream => format!("the database on {node} has yet to stream from the primary"),
        Requirement::Health | Requirement::Address => format!("{node} is not yet known to work"),
    }
}

/// Why a backup is not ready.
pub fn why_not_ready(node: &str, unmet: &Unmet) -> String {
    match unmet.requirement {
        Requirement::Contact => format!("{node} and the holder do not hear each other"),
        Requirement::Proxy => format!("the proxy on {node} does not run"),
        Requirement::Servers => {
            format!("HAProxy on {node} has no server up, while another host has one")
        }
        Requirement::Backends => has_lost(node, &Names::from_words(&unmet.names)),
        Requirement::Ports => {
            format!("a port of the proxy can be reached on another host, but not on {node}")
        }
        Requirement::Offer => lacks(node, &unmet.names),
        Requirement::Stability => format!("{node} works just now, but keeps failing"),
        Requirement::Address => failed_address(node),
        Requirement::Stream => not_streaming(node),
        Requirement::Partners => {
            format!("{node} is not ready for {}, which moves with this group", unmet.names)
        }
        Requirement::Health | Requirement::Checks => {
            format!("{node} has a fault, which `vipctl status` shows there")
        }
    }
}

fn not_streaming(node: &str) -> String {
    format!("the database on {node} does not stream from the primary")
}

fn failed_address(node: &str) -> String {
    format!(
        "the floating address did not answer while {node} had it, although the own address of {node} did"
    )
}

/// Such as "the backends shop, blog".
fn listed(noun: &str, unmet: &Unmet) -> String {
    Names::from_words(&unmet.names).phrase(noun)
}
