//! What a node sees on the clients' networks, as it tells the other hosts.
//!
//! ```text
//! 0 sighting   group 8, holder 8, finding 1, reach 1, address
//! 1 presence   flags 1 (bit 0: connected, 1: has an own address, 2: has a neighbour), network,
//!              then the addresses that the flags announce
//! 2 closed     group 8, holder 8, flags 1 (bit 0: refuses), address
//! 3 IPv6       flags 1 (bit 1: has an own address), network, then that address
//! ```
//!
//! Groups and holders are sent as hashes of their names, see `decisions`.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::codec::{Input, Malformed, put_ip};

const CONNECTED: u8 = 1;
const HAS_OWN: u8 = 2;
const HAS_NEIGHBOUR: u8 = 4;

/// An entry of the client probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ProbeReport {
    /// About a group.
    Sighting(Sighting),
    /// About a network.
    Presence(Presence),
    /// About one address of a group.
    Closed(ClosedAddress),
    /// It comes with each [`Presence`].
    Ipv6 {
        /// As in the presence.
        network: IpAddr,
        /// Where the node is asked, if that network has a floating IPv6 address.
        own: Option<IpAddr>,
    },
}

/// An address on which the holder does not accept on the watched port, although it should. It is sent
/// only while that lasts, and moves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClosedAddress {
    /// The hash of the group's name.
    pub group: u64,
    /// The hash of the holder's name.
    pub holder: u64,
    /// The address.
    pub address: IpAddr,
    /// It refuses, and has accepted before. Otherwise it is silent, while the other family is open.
    pub refuses: bool,
}

/// What a backup finds when it asks for the addresses of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Sighting {
    /// The hash of the group's name.
    pub group: u64,
    /// The hash of the holder's name.
    pub holder: u64,
    /// The worst finding among the addresses.
    pub finding: Finding,
    /// How far the questions for `address` get.
    pub reach: Reach,
    /// The address that does not answer; the first of the group if all do.
    pub address: IpAddr,
}

/// Whether an address answers. A later variant outweighs an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Finding {
    /// The backup cannot ask: its interface is missing, is down, or has no ARP.
    CannotAsk,
    /// The backup reaches nobody on that network, while other nodes do.
    CutOff,
    /// The first questions are under way.
    Waiting,
    /// It answers.
    Answered,
    /// It does not answer, but this holder has never answered that question. Or it refuses, but the
    /// holder accepts on another address.
    NeverAnswered,
    /// It does not answer, but the backup reaches no third machine on that network either.
    Alone,
    /// It has stopped answering, and the cause is not at the backup.
    Lost,
}

impl Finding {
    const ALL: [Self; 7] = [
        Self::CannotAsk,
        Self::CutOff,
        Self::Waiting,
        Self::Answered,
        Self::NeverAnswered,
        Self::Alone,
        Self::Lost,
    ];

    /// Whether an answer is missing.
    pub fn is_silent(self) -> bool {
        self > Self::Answered
    }
}

/// How far a client gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reach {
    /// Nothing answers.
    Nothing,
    /// ARP or neighbour discovery is answered.
    Neighbour,
    /// Ping is answered, too.
    Ip,
    /// TCP is answered.
    Port,
}

impl Reach {
    const ALL: [Self; 4] = [Self::Nothing, Self::Neighbour, Self::Ip, Self::Port];
}

/// A node on one of the clients' networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Presence {
    /// Names the network: the first virtual address there.
    pub network: IpAddr,
    /// Whether another machine there answers the node.
    pub is_connected: bool,
    /// The address at which the node answers there.
    pub own: Option<IpAddr>,
    /// A machine without vipd that answers the node.
    pub neighbour: Option<IpAddr>,
}

pub(super) fn put(report: &ProbeReport, out: &mut Vec<u8>) {
    match *report {
        ProbeReport::Sighting(Sighting { group, holder, finding, reach, address }) => {
            out.push(0);
            out.extend(group.to_be_bytes());
            out.extend(holder.to_be_bytes());
            out.extend([finding as u8, reach as u8]);
            put_ip(&address, out);
        }
        ProbeReport::Presence(Presence { network, is_connected, own, neighbour }) => {
            let flags = (u8::from(is_connected) * CONNECTED)
                | own.map_or(0, |_| HAS_OWN)
                | neighbour.map_or(0, |_| HAS_NEIGHBOUR);
            out.extend([1, flags]);
            [Some(network), own, neighbour].iter().flatten().for_each(|ip| put_ip(ip, out));
        }
        ProbeReport::Closed(ClosedAddress { group, holder, address, refuses }) => {
            out.push(2);
            out.extend(group.to_be_bytes());
            out.extend(holder.to_be_bytes());
            out.push(refuses.into());
            put_ip(&address, out);
        }
        ProbeReport::Ipv6 { network, own } => {
            out.extend([3, own.map_or(0, |_| HAS_OWN)]);
            [Some(network), own].iter().flatten().for_each(|ip| put_ip(ip, out));
        }
    }
}

pub(super) fn take(input: &mut Input<'_>) -> Result<ProbeReport, Malformed> {
    match input.u8()? {
        0 => Ok(ProbeReport::Sighting(Sighting {
            group: input.u64()?,
            holder: input.u64()?,
            finding: one_of(&Finding::ALL, input.u8()?)?,
            reach: one_of(&Reach::ALL, input.u8()?)?,
            address: input.ip()?,
        })),
        1 => {
            let flags = input.flags(CONNECTED | HAS_OWN | HAS_NEIGHBOUR)?;
            let network = input.ip()?;
            let mut address = |flag: u8| (flags & flag != 0).then(|| input.ip()).transpose();
            let (own, neighbour) = (address(HAS_OWN)?, address(HAS_NEIGHBOUR)?);
            let is_connected = flags & CONNECTED != 0;
            Ok(ProbeReport::Presence(Presence { network, is_connected, own, neighbour }))
        }
        2 => Ok(ProbeReport::Closed(ClosedAddress {
            group: input.u64()?,
            holder: input.u64()?,
            refuses: input.flags(1)? != 0,
            address: input.ip()?,
        })),
        3 => {
            let (flags, network) = (input.flags(HAS_OWN)?, input.ip()?);
            Ok(ProbeReport::Ipv6 { network, own: (flags != 0).then(|| input.ip()).transpose()? })
        }
        other => Err(Malformed::Kind(other)),
    }
}

pub(super) fn one_of<T: Copy>(all: &[T], number: u8) -> Result<T, Malformed> {
    all.get(usize::from(number)).copied().ok_or(Malformed::Verdict(number))
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    pub(in super::super) fn probe_report() -> impl Strategy<Value = ProbeReport> {
        let sighting = (any::<(u64, u64, IpAddr)>(), select(&Finding::ALL), select(&Reach::ALL))
            .prop_map(|((group, holder, address), finding, reach)| {
                ProbeReport::Sighting(Sighting { group, holder, finding, reach, address })
            });
        let presence = any::<(IpAddr, bool, Option<IpAddr>, Option<IpAddr>)>().prop_map(
            |(network, is_connected, own, neighbour)| {
                ProbeReport::Presence(Presence { network, is_connected, own, neighbour })
            },
        );
        let closed =
            any::<(u64, u64, IpAddr, bool)>().prop_map(|(group, holder, address, refuses)| {
                ProbeReport::Closed(ClosedAddress { group, holder, address, refuses })
            });
        let ipv6 = any::<(IpAddr, Option<IpAddr>)>()
            .prop_map(|(network, own)| ProbeReport::Ipv6 { network, own });
        prop_oneof![sighting, presence, closed, ipv6]
    }
}
