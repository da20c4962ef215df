//! Makes network cards receive the frames for the virtual MAC addresses that this host holds.
//!
//! Only the holder does that: a bridge would otherwise keep those frames from the real holder. The
//! gate decides what becomes of them, so safety does not depend on this.

use std::collections::BTreeMap;
use std::net::IpAddr;

use vipd_formats::config::VirtualMac;
use vipd_formats::types::IfIndex;
use vipd_linux::gate::Slots;
use vipd_linux::net::netlink::{Change, receive_for};
use vipd_linux::system::clock;

/// The virtual MAC addresses in the gate, and what the cards were told about them.
#[derive(Debug)]
pub(super) struct Receiving {
    slots: Slots,
    macs: BTreeMap<VirtualMac, Entry>,
    /// The slot of each address; empty without a virtual MAC address.
    addresses: BTreeMap<IpAddr, u16>,
}

#[derive(Debug, Default)]
struct Entry {
    /// `None` after the address has left the gate.
    slot: Option<u16>,
    /// `None` until this run has told the card.
    is_received: Option<bool>,
}

impl Receiving {
    /// Begins with the addresses that an earlier run left in the gate.
    pub(super) fn new(slots: Slots, addresses: &BTreeMap<IpAddr, u16>) -> Self {
        let mut new = Self { slots, macs: BTreeMap::new(), addresses: BTreeMap::new() };
        new.set_addresses(addresses);
        new
    }

    /// Takes the entries of the gate, each with its slot.
    pub(super) fn set_addresses(&mut self, addresses: &BTreeMap<IpAddr, u16>) {
        self.macs.values_mut().for_each(|entry| entry.slot = None);
        for (ip, slot) in addresses {
            if let Some(mac) = VirtualMac::of_entry(*ip) {
                self.macs.entry(mac).or_default().slot = Some(*slot);
            }
        }
        self.addresses = if self.macs.is_empty() { BTreeMap::new() } else { addresses.clone() };
    }

    /// Tells the cards about the slots that are open, or whose addresses are about to be added.
    pub(super) fn update(&mut self, changes: &[Change<'_>]) {
        let now = clock::boot();
        let is_wanted = |slot: u16| {
            let adds = |change: &Change<'_>| matches!(change, Change::Add(spec) if self.addresses.get(&spec.ip) == Some(&slot));
            self.slots.deadline(slot) > now || changes.iter().any(adds)
        };
        for (mac, entry) in &mut self.macs {
            let wanted = entry.slot.is_some_and(is_wanted);
            if entry.is_received.replace(wanted) == Some(wanted) {
                continue;
            }
            // Removing fails if the card did not have it, or is gone.
            if let (Err(error), true) = (receive_for(IfIndex(mac.link), mac.mac(), wanted), wanted)
            {
                tracing::warn!(
                    "interface {} does not take the virtual MAC address {}: {error}. Unless it \
                     receives all frames anyway, clients get no answer. Make it promiscuous, or \
                     remove `virtual-mac`",
                    mac.link,
                    mac.mac()
                );
            }
        }
        self.macs.retain(|_, entry| entry.slot.is_some());
    }
}
