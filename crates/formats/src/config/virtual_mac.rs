//! The virtual MAC addresses of a group (RFC 9568 §7.3), and how votes and the gate cover them.
//!
//! Both know only lists of IP addresses. So a virtual MAC address on one link is written as an
//! address of the prefix that no host has, `100::/64` (RFC 6666). Voters of every version then grant it
//! to one host at a time.

use std::net::{IpAddr, Ipv6Addr};

use super::{Group, name_id};
use crate::types::{Family, IfIndex, Mac, VrId};

/// The bits that all such addresses have in common: the prefix, and 5E-00 of the MAC address.
const COMMON: u128 = 0x0100 << 112 | 0x5e00 << 16;

/// A virtual MAC address on one link. Other links may have the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VirtualMac {
    /// The link: in the gate its index, in votes a hash of its name in the file.
    pub link: u32,
    /// The family of its virtual router.
    pub family: Family,
    /// The number of that router.
    pub vrid: VrId,
}

impl VirtualMac {
    /// The MAC address itself.
    pub fn mac(self) -> Mac {
        let family = if self.family == Family::V4 { 1 } else { 2 };
        Mac([0, 0, 0x5e, 0, family, self.vrid.get()])
    }

    /// The address that stands for it.
    pub fn entry(self) -> IpAddr {
        let [.., family, vrid] = self.mac().0;
        let own = u128::from(self.link) << 32 | u128::from(u16::from_be_bytes([family, vrid]));
        Ipv6Addr::from(COMMON | own).into()
    }

    /// What an address stands for; `None` for a real one.
    pub fn of_entry(entry: IpAddr) -> Option<Self> {
        let IpAddr::V6(ip) = entry else { return None };
        let [.., a, b, c, d, _, _, family, vrid] = ip.octets();
        let family = if family == 1 { Family::V4 } else { Family::V6 };
        let found = Self { link: u32::from_be_bytes([a, b, c, d]), family, vrid: VrId::new(vrid)? };
        (found.entry() == entry).then_some(found)
    }

    /// The same address as the gate knows it.
    #[must_use]
    pub fn on(self, IfIndex(link): IfIndex) -> Self {
        Self { link, ..self }
    }
}

impl Group {
    /// Its virtual MAC addresses as votes know them: one for each family, or none.
    pub fn virtual_macs(&self) -> impl Iterator<Item = VirtualMac> {
        self.virtual_mac.then(|| self.families()).into_iter().flatten().map(|family| {
            let [a, b, c, d, ..] =
                name_id(self.interface.as_deref().unwrap_or_default()).0.to_be_bytes();
            VirtualMac { link: u32::from_be_bytes([a, b, c, d]), family, vrid: self.vrid }
        })
    }
}
