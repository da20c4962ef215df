//! A packet filter rule that drops packets for a virtual address if no gate has let them in. It
//! works without the daemon.
//!
//! The gate may be missing on an interface that was created while the daemon was down, and on one
//! from which another program has deleted it. The gate's program marks all packets that it lets in,
//! so this rule needs no list of interfaces. It drops nothing where the gate is in place.
//!
//! The rule checks the mark at the packet filter's first hook, before other rules can change it.
//! Bridges are an exception: with `bridge-nf-call-iptables`, that hook runs before the gate on the
//! bridge. For them, the rule checks the mark when the packet is about to be delivered to this
//! host.
//!
//! Where another program's queueing discipline or filter leaves no room for the gate, further rules
//! close the interface for outgoing packets of the virtual addresses, too.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use vipd_formats::types::IfIndex;

use crate::net::netlink::attributes::ip_bytes;
use crate::net::nftables::{
    ARP, Field, INET, IPV4, IPV6, POSTROUTING, PREROUTING, SetChange, Table, Tables, go_to, verdict,
};

use super::error::GateError;

// linux/netfilter.h, linux/netfilter_arp.h
const INET_INPUT: u32 = 1;
const ARP_INPUT: u32 = 0;
const ARP_OUTPUT: u32 = 1;

/// Before all other rules, of which `raw` has -300; and after them, including source NAT.
const FIRST: i32 = -450;
const LAST: i32 = 450;
/// The interface type of bridges, with the fixed length of such names.
const BRIDGE: &[u8; 16] = b"bridge\0\0\0\0\0\0\0\0\0\0";
/// `NFT_RETURN`: skip the other rules of this chain.
const RETURN: i32 = -5;
/// The mark of packets that the gate has let in, as in `gate.bpf.c`.
const PROOF: u32 = 0x5649_5000;
const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;

/// The element types as nft(8) shows them, and their lengths.
const IPV4_ADDRESS: (u32, u32) = (7, 4);
const IPV6_ADDRESS: (u32, u32) = (8, 16);
const SETS: [(u8, &str); 4] = [(INET, "v4"), (INET, "v6"), (INET, "solicited"), (ARP, "v4")];

/// Manages the rule, which has its own tables. Calls wait for the kernel.
#[derive(Debug)]
pub struct Deny(Tables);

impl Deny {
    /// Prepares the rule `name`, which begins with `vipd` and is unique in the network namespace.
    /// Changes nothing yet: the rule of an earlier daemon stays.
    ///
    /// # Errors
    /// The kernel does not support nftables, or this process may not use it.
    pub fn open(name: &str) -> Result<Self, GateError> {
        let tables = Tables::open(name, &[INET, ARP], &SETS);
        tables.map(Self).map_err(|e| failed("open a netlink socket of nftables", e))
    }

    /// Drops packets for `addresses` from now on, unless a gate has let them in. Replaces the
    /// earlier rule at once.
    ///
    /// # Errors
    /// The kernel refused; the earlier rule stays.
    pub fn set(&mut self, addresses: &BTreeSet<IpAddr>) -> Result<(), GateError> {
        self.set_and_close(addresses, &BTreeSet::new())
    }

    /// The same, and drops all packets from `addresses` that would leave by a `closed` interface.
    ///
    /// # Errors
    /// The kernel refused; the earlier rule stays.
    pub fn set_and_close(
        &mut self,
        addresses: &BTreeSet<IpAddr>,
        closed: &BTreeSet<IfIndex>,
    ) -> Result<(), GateError> {
        let [v4, v6, groups] = keys(addresses.iter());
        let (mut inet, mut arp) = (self.0.table(INET), self.0.table(ARP));
        inet.set("v4", IPV4_ADDRESS, &v4);
        inet.set("v6", IPV6_ADDRESS, &v6);
        inet.set("solicited", IPV6_ADDRESS, &groups);
        arp.set("v4", IPV4_ADDRESS, &v4);
        drop_unmarked(&mut inet, &mut arp);
        if !closed.is_empty() {
            drop_outgoing(&mut inet, &mut arp, closed);
        }
        self.0.replace([inet, arp]).map_err(|e| failed("set the packet filter's rule", e))
    }

    /// Changes the addresses of the rule from `old` to `new` at once. The kernel gets only the
    /// difference, so the rule must be [intact](Self::is_intact), and have the `old` ones.
    ///
    /// # Errors
    /// The kernel refused; the earlier rule stays.
    pub fn change(
        &mut self,
        old: &BTreeSet<IpAddr>,
        new: &BTreeSet<IpAddr>,
    ) -> Result<(), GateError> {
        let [new_v4, new_v6, mut new_groups] = keys(new.difference(old));
        let [old_v4, old_v6, mut old_groups] = keys(old.difference(new));
        // Several addresses may have the same group.
        if !(new_groups.is_empty() && old_groups.is_empty()) {
            let [.., kept] = keys(old.intersection(new));
            (new_groups, old_groups) =
                (&(&new_groups - &kept) - &old_groups, &(&old_groups - &kept) - &new_groups);
        }
        let change = |family, set, added, removed| SetChange { family, set, added, removed };
        let changes = [
            change(INET, "v4", &new_v4, &old_v4),
            change(INET, "v6", &new_v6, &old_v6),
            change(INET, "solicited", &new_groups, &old_groups),
            change(ARP, "v4", &new_v4, &old_v4),
        ];
        self.0.change(&changes).map_err(|e| failed("change the packet filter's rule", e))
    }

    /// Whether the rule is unchanged. Any program with the right to change the packet filter can
    /// change or delete it.
    ///
    /// # Errors
    /// The kernel does not answer.
    pub fn is_intact(&mut self) -> Result<bool, GateError> {
        self.0.is_intact().map_err(|e| failed("ask for the packet filter's rule", e))
    }

    /// The addresses that other vipds in this network namespace guard, with the names of their
    /// tables.
    ///
    /// # Errors
    /// The kernel does not answer.
    pub fn others(
        &mut self,
        addresses: &BTreeSet<IpAddr>,
    ) -> Result<BTreeMap<IpAddr, String>, GateError> {
        let mut found = BTreeMap::new();
        let mut all = self.0.of_every_vipd().map_err(|e| failed("list the tables", e))?;
        all.retain(|table| table != self.0.name());
        for table in all {
            for (family, set) in SETS {
                // The table may have been deleted in the meantime.
                let known = self.0.elements(family, &table, set).unwrap_or_default();
                let known: BTreeSet<_> = known.into_iter().collect();
                let guarded = addresses.iter().filter(|ip| known.contains(&ip_bytes(**ip)));
                found.extend(guarded.map(|ip| (*ip, table.clone())));
            }
        }
        Ok(found)
    }

    /// Removes the rule.
    ///
    /// # Errors
    /// The rule is still there.
    pub fn remove(&mut self) -> Result<(), GateError> {
        self.0.remove().map_err(|e| failed("remove the packet filter's rule", e))
    }
}

/// The keys of the sets `v4`, `v6` and `solicited` for these addresses.
fn keys<'a>(addresses: impl Iterator<Item = &'a IpAddr>) -> [BTreeSet<Vec<u8>>; 3] {
    let (mut v4, mut v6, mut groups) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for address in addresses {
        match address {
            IpAddr::V4(address) => drop(v4.insert(address.octets().to_vec())),
            IpAddr::V6(address) => {
                v6.insert(address.octets().to_vec());
                groups.insert(solicited(*address).octets().to_vec());
            }
        }
    }
    [v4, v6, groups]
}

/// Adds the chains for incoming packets. Every packet of the host pays for each test that it meets,
/// so a marked one meets only one at each hook.
fn drop_unmarked(inet: &mut Table, arp: &mut Table) {
    let unmarked = Field::Priority.is_not(&PROOF.to_ne_bytes());
    let (from_bridge, discard) = (Field::IncomingKind.is(BRIDGE), verdict(libc::NF_DROP));
    inet.chain("in", "filter", PREROUTING, FIRST);
    inet.chain("bridged", "filter", INET_INPUT, FIRST);
    for name in ["in-unmarked", "bridged-unmarked", "drop-unless-bridged"] {
        inet.branch(name);
    }
    inet.rule("in", &[&unmarked, &go_to("in-unmarked")]);
    inet.rule("bridged", &[&unmarked, &from_bridge, &go_to("bridged-unmarked")]);
    // This takes two rules: a physical interface has no kind, so "is not a bridge" would not match.
    inet.rule("drop-unless-bridged", &[&from_bridge, &verdict(RETURN)]);
    inet.rule("drop-unless-bridged", &[&discard]);
    let to = |family, set, at, length| {
        [Field::Family.is(&[family]), Field::Network(at, length).is_in(set)].concat()
    };
    // Switches send their multicast queries to the same group, and those must be answered.
    let solicits = [Field::Protocol.is(&[ICMPV6]), Field::Transport(0, 1).is(&[SOLICITATION])];
    let solicitation = [solicits.concat(), to(IPV6, "solicited", 24, 16)].concat();
    for packet in [to(IPV4, "v4", 16, 4), to(IPV6, "v6", 24, 16), solicitation] {
        inet.rule("in-unmarked", &[&packet, &go_to("drop-unless-bridged")]);
        inet.rule("bridged-unmarked", &[&packet, &discard]);
    }
    arp.chain("in", "filter", ARP_INPUT, FIRST);
    // The requested address of an ARP packet.
    arp.rule("in", &[&Field::Network(24, 4).is_in("v4"), &unmarked, &discard]);
}

/// Adds the chains for packets that would leave by a `closed` interface.
fn drop_outgoing(inet: &mut Table, arp: &mut Table, closed: &BTreeSet<IfIndex>) {
    inet.chain("out", "filter", POSTROUTING, LAST);
    arp.chain("out", "filter", ARP_OUTPUT, LAST);
    let discard = verdict(libc::NF_DROP);
    for index in closed {
        let leaves = Field::Outgoing.is(&index.0.to_ne_bytes());
        for (family, set, at, length) in [(IPV4, "v4", 12, 4), (IPV6, "v6", 8, 16)] {
            let from = Field::Network(at, length).is_in(set);
            inet.rule("out", &[&leaves, &Field::Family.is(&[family]), &from, &discard]);
        }
        // The sender of an ARP packet.
        arp.rule("out", &[&leaves, &Field::Network(14, 4).is_in("v4"), &discard]);
    }
}

/// Removes the tables of every vipd in this network namespace. Returns their names.
///
/// # Errors
/// Some are still there.
pub(super) fn remove_all() -> Result<Vec<String>, GateError> {
    let found = Deny::open("")?.0.of_every_vipd();
    let found = found.map_err(|e| failed("list the packet filter's tables", e))?;
    found.iter().try_for_each(|table| Deny::open(table)?.remove())?;
    Ok(found)
}

/// The multicast address to which neighbours send requests for `address` (RFC 4291 §2.7.1).
fn solicited(address: Ipv6Addr) -> Ipv6Addr {
    let [.., a, b, c] = address.octets();
    Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c])
}

fn failed(doing: &str, source: io::Error) -> GateError {
    let doing = doing.to_owned();
    match source.raw_os_error() {
        Some(libc::EPERM) => {
            GateError::Refused { doing, source, advice: "vipd needs CAP_NET_ADMIN".to_owned() }
        }
        Some(libc::EOPNOTSUPP | libc::EPROTONOSUPPORT) => {
            GateError::without_module(doing, source, "nf_tables")
        }
        _ => GateError::Kernel { doing, source },
    }
}
