//! Nodes tell each other which networks they have on another interface than that of the group.
//!
//! A host that starts without that card, or before it has an address, could not know by itself that
//! the group's interface is the wrong place. Each network is sent like the result of a check with an
//! unknown name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::config::Net;
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::decisions::Text;
use vipd_formats::wire::peer::health::CheckHealth;
use vipd_formats::wire::peer::{Message, Payload};

/// The most networks in a report.
const MAX_ENTRIES: usize = 16;
/// A network is forgotten if the reports of its node have not had it for this long. The last
/// report of a silent node stays, because it matters most when that node has failed.
const LIFETIME: Duration = Duration::from_secs(7);

/// What the other nodes have reported.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// The keys of the networks that the groups need. Others are not stored.
    expected: BTreeSet<u64>,
    /// By the name of the node: the keys of its networks, and when it last sent each.
    nodes: BTreeMap<String, BTreeMap<u64, Instant>>,
}

impl Reports {
    pub(super) fn expect(&mut self, networks: &BTreeSet<Net>) {
        self.expected = networks.iter().copied().map(key).collect();
    }

    pub(super) fn retain_nodes(&mut self, is_node: impl Fn(&str) -> bool) {
        self.nodes.retain(|name, _| is_node(name));
    }

    /// Whether a node has this network on another interface than that of its group.
    pub(super) fn is_elsewhere(&self, net: Net) -> bool {
        self.nodes.values().any(|networks| !networks.is_empty() && networks.contains_key(&key(net)))
    }

    /// Takes a health report. Returns whether a network was added or forgotten.
    pub(super) fn receive(&mut self, now: Instant, node: String, message: &Message) -> bool {
        let networks = self.nodes.entry(node).or_default();
        let mut is_new = false;
        for entry in &message.entries {
            if let Payload::CheckHealth(CheckHealth { check, .. }) = entry.payload
                && self.expected.contains(&check)
            {
                is_new |= networks.insert(check, now).is_none();
            }
        }
        let before = networks.len();
        networks.retain(|_, at| now <= *at + LIFETIME);
        is_new || networks.len() != before
    }
}

pub(super) fn is_health_report(message: &Message) -> bool {
    message.entries.iter().any(|entry| matches!(entry.payload, Payload::CheckHealth(_)))
}

pub(super) fn entries(networks: impl Iterator<Item = Net>) -> impl Iterator<Item = Payload> {
    networks.take(MAX_ENTRIES).map(|net| {
        let (verdict, since, words) = (Some(true), Duration::ZERO, Text::new(""));
        Payload::CheckHealth(CheckHealth { check: key(net), verdict, since, words })
    })
}

/// What stands for a network in place of the hash of a check's name: FNV-1a of its address in the
/// form of IPv6, and of its prefix length.
fn key(net: Net) -> u64 {
    let octets = match net.ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    octets.into_iter().chain([net.prefix]).fold(0xcbf2_9ce4_8422_2325, step)
}
