//! Interfaces, other machines on the network, addresses and routes.

use std::net::IpAddr;

use vipd_formats::types::{Centis, Mac, Priority, VrId};
use vipd_formats::wire::vrrp::ParseError;

use crate::event::{Failure, Link};
use crate::status::faults::{DropReason, NotReady, Trouble};

use super::{APPLY_FILE, HARMLESS, Name, OTHER_TAKES_OVER, Words, error, info, warn};

const EPERM: Failure = Failure::Errno(1);
const EACCES: Failure = Failure::Errno(13);
const BOTH_MAY_SERVE: &str = "Unless they share a key, the sender and this host may both serve";
pub(super) const CANNOT_SERVE: &str = "This host cannot serve; another one takes over if it can";
pub(super) const USE_THE_UNIT: &str =
    "To give vipd its rights, start it with its systemd unit, or as containers.md describes";

impl From<&NotReady> for Words {
    fn from(why: &NotReady) -> Self {
        let name = match why {
            NotReady::Opening(_) => return info(Name::Opening, why.to_string()),
            NotReady::NoAddress(_) => Name::NoAddress,
            NotReady::NoInterface(_) | NotReady::NoNetwork(_) => Name::NoInterface,
            NotReady::NoCarrier(_) => Name::NoCarrier,
            NotReady::NoSource(..) => Name::NoSource,
            NotReady::Failed(..) => Name::PortFailed,
        };
        error(name, why.to_string(), CANNOT_SERVE, why.remedy())
    }
}

impl NotReady {
    /// What an operator can do about it.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::NoAddress(_) => {
                "Give the host that address, or correct `address` in the file. A container must use \
                 its host's network"
            }
            Self::NoInterface(_) => {
                "Bring the interface back, or compare `interface` in the file with `ip link`"
            }
            Self::NoNetwork(_) => {
                "Give the card of that network its address, or write `interface` for the address \
                 in the file"
            }
            Self::NoCarrier(_) => "Check the cable, the switch port and `ip link`",
            Self::NoSource(..) => {
                "Give the interface an address of its own; IPv6 needs a link-local address"
            }
            Self::Failed(_, EPERM | EACCES) => USE_THE_UNIT,
            Self::Opening(_) | Self::Failed(..) => "If this lasts, run `vipctl doctor`",
        }
    }
}

/// What ARP and neighbour discovery show about other machines.
pub enum Neighbour<'a> {
    Unreachable { node: &'a str, ip: IpAddr },
    Returned { node: &'a str, ip: IpAddr },
    NoneHeard,
    ConflictSeen { ip: IpAddr, mac: Mac },
    ServedByStranger(IpAddr),
    ConflictReported(&'a str),
    Conflict { ip: IpAddr, mac: Mac, node: Option<&'a str> },
}

impl From<Neighbour<'_>> for Words {
    fn from(fact: Neighbour<'_>) -> Self {
        match fact {
            Neighbour::Unreachable { node, ip } => warn(
                Name::PeerUnreachable,
                format!("{node} ({ip}) does not answer on the network"),
                format!("{node} cannot take over"),
                format!("Check the power and the network of {node}"),
            )
            .about(node),
            Neighbour::Returned { node, ip } => {
                let what = format!("{node} ({ip}) answers again");
                info(Name::PeerReturned, what).about(node)
            }
            Neighbour::NoneHeard => warn(
                Name::NeverHeardPeer,
                "no other node has been heard since vipd started",
                "If the others run, they may serve the same addresses",
                "Check the cabling, the VLAN and the firewall",
            ),
            Neighbour::ConflictSeen { ip, mac } => warn(
                Name::AddressConflict,
                format!("{mac} also answers for {ip}, which this node holds"),
                "Some clients may reach that machine, so vipd announces the address again",
                "Remove the address there",
            ),
            Neighbour::ServedByStranger(ip) => warn(
                Name::AddressConflict,
                format!(
                    "an unknown machine accepts clients on {ip}, and this host has heard no other node"
                ),
                "They stay there, and this host takes over only when that machine falls silent",
                "If this host was removed from its cluster, uninstall vipd here",
            ),
            Neighbour::ConflictReported(what) => error(
                Name::AddressConflict,
                what,
                "Some clients reach it instead of the holder",
                "Remove the address there, and from the configuration of its network",
            ),
            Neighbour::Conflict { ip, mac, node } => {
                let who = node.map_or_else(|| mac.to_string(), |node| format!("{node} ({mac})"));
                let step = if node.is_some() {
                    "If vipd there serves it, the hosts do not hear each other: run `vipctl doctor`, \
                     and check the firewalls. Otherwise remove the address there"
                } else {
                    "Remove the address there, and from the configuration of its network"
                };
                let effect = "Some clients reach it instead of this host";
                error(Name::AddressConflict, format!("{who} also answers for {ip}"), effect, step)
                    .about(node)
            }
        }
    }
}

/// What is suspicious about another router. A note has the values of the advert; a condition does not.
pub enum Advert {
    Rival(Option<Priority>),
    PrioritiesDiffer,
    Foreign(Option<VrId>),
    /// It is not in the file, and advertises none of the group's addresses.
    Unrelated,
    OwnAddress,
    SecondOwner,
    EqualPriority,
    OtherAddresses(Vec<IpAddr>),
    /// Its interval, and that of this node.
    OtherInterval(Option<(Centis, Centis)>),
    NoLinkLocalFirst,
}

impl Advert {
    pub fn sent_by(self, from: &str) -> Words {
        match self {
            Self::Rival(priority) => rival(from, priority),
            Self::PrioritiesDiffer => warn(
                Name::PrioritiesDiffer,
                format!("{from} and this host have different priorities in their files"),
                "Both served for a moment; now the higher advertised priority decides",
                APPLY_FILE,
            ),
            Self::Foreign(vrid) => {
                let vrid =
                    vrid.map_or("the VRID of this group".to_owned(), |id| format!("VRID {id}"));
                warn(
                    Name::ForeignRouter,
                    format!("{from} uses {vrid} but is not in the configuration"),
                    "Without a lease, it can make this host give up the addresses",
                    "List it under `routers` if it belongs to this cluster; else change `vrid`",
                )
            }
            Self::Unrelated => unrelated(from),
            Self::OwnAddress => error(
                Name::DuplicateNode,
                format!("another machine uses {from}, this node's address"),
                "Both may serve, and neither works properly",
                "Look for a clone of this host, and switch it off or change its address",
            ),
            Self::SecondOwner => error(
                Name::TwoOwners,
                format!("{from} also claims to own the addresses (priority 255)"),
                "Both may serve them, so clients reach either one",
                "Give one of the two a priority of 254 or less",
            ),
            Self::EqualPriority => warn(
                Name::EqualPriority,
                format!("{from} has the same priority as this node, so the higher address wins"),
                HARMLESS,
                "Give the hosts different priorities",
            ),
            Self::OtherAddresses(theirs) => {
                let theirs: Vec<_> = theirs.iter().map(IpAddr::to_string).collect();
                let colon = if theirs.is_empty() { "" } else { ": " };
                warn(
                    Name::AddressListDiffers,
                    format!(
                        "{from} advertises other addresses than this node's configuration{colon}{}",
                        theirs.join(", ")
                    ),
                    "Clients may lose an address when the group moves",
                    "Configure the same addresses on both",
                )
            }
            Self::OtherInterval(Some((theirs, own))) => info(
                Name::IntervalDiffers,
                format!("{from} advertises every {theirs}, but this node every {own}. {HARMLESS}"),
            ),
            Self::OtherInterval(None) => info(
                Name::IntervalDiffers,
                format!("{from} advertises at another interval than this node. {HARMLESS}"),
            ),
            Self::NoLinkLocalFirst => info(
                Name::NoLinkLocalFirst,
                format!("{from} does not advertise a link-local address first; vipd accepts that"),
            ),
        }
    }
}

fn unrelated(from: &str) -> Words {
    warn(
        Name::ForeignRouter,
        format!("{from} uses the VRID of this group for other addresses"),
        "vipd ignores it. Clients are only affected if both use a virtual MAC address",
        "Give one of the two clusters another `vrid`",
    )
}

fn rival(from: &str, priority: Option<Priority>) -> Words {
    warn(
        Name::Rival,
        match priority {
            None => format!("{from} held the addresses at the same time as this host"),
            Some(Priority::RELEASE) => format!("{from} gave up addresses that this host holds"),
            Some(priority) => {
                format!("{from} also claimed the addresses, with priority {priority}")
            }
        },
        "Clients may have reached it until this host announced them again",
        "If this repeats, check that its firewall lets VRRP in",
    )
}

/// VRRP packets that this host does not accept.
pub enum Dropped<'a> {
    Count { count: u64, vrid: VrId, from: &'a str, why: DropReason },
    Lately { from: IpAddr, why: DropReason },
    OfSecondHolder { from: &'a str, why: Option<DropReason> },
}

impl From<Dropped<'_>> for Words {
    fn from(fact: Dropped<'_>) -> Self {
        match fact {
            Dropped::Count { count, vrid, from, why } => warn(
                Name::PacketsDropped,
                format!("dropped {count} VRRP packet(s) for VRID {vrid}; last from {from}: {why}"),
                BOTH_MAY_SERVE,
                name_and_step(why).1,
            ),
            Dropped::Lately { from, why } => {
                let (name, step) = name_and_step(why);
                warn(
                    name,
                    format!("VRRP packets from {from} are dropped: {why}"),
                    BOTH_MAY_SERVE,
                    step,
                )
            }
            Dropped::OfSecondHolder { from, why } => {
                let why = why.map(|why| format!(" ({why})")).unwrap_or_default();
                error(
                    Name::TwoHolders,
                    format!("{from} also advertises, but its packets are dropped{why}"),
                    "It may hold the addresses too, so clients reach either host",
                    "If keepalived runs there, stop it; else give both the same VRRP settings",
                )
            }
        }
    }
}

fn name_and_step(why: DropReason) -> (Name, &'static str) {
    match why {
        DropReason::Parse(ParseError::Version { .. }) => (
            Name::VersionMismatch,
            "Set the same `version` on both, or another `vrid` if the sender is in another cluster",
        ),
        DropReason::Parse(ParseError::AuthType { .. } | ParseError::Auth) => {
            (Name::AuthMismatch, "Give both the same VRRP password (`password-file`)")
        }
        DropReason::Interval { .. } => (Name::IntervalMismatch, "Set the same `interval` on both"),
        DropReason::Stranger => {
            (Name::Stranger, "If the sender belongs to this cluster, add its address to the file")
        }
        DropReason::Unicast(_) | DropReason::Multicast => {
            (Name::TransportMismatch, "Set the same `transport` on both")
        }
        DropReason::Parse(_) => (
            Name::BadPackets,
            "Find the sender with `tcpdump -ev proto 112`, and correct or stop it",
        ),
    }
}

/// The virtual addresses on this host.
pub enum Address<'a> {
    /// With the interface of the address, if it is known.
    Trouble(IpAddr, Option<&'a Link>, Trouble),
    NotReleased,
    Arrived(IpAddr),
    Restored(IpAddr),
    AddedByOther(IpAddr),
    OnLoopback(IpAddr),
    Leftover {
        count: usize,
    },
}

fn interface_name(link: Option<&Link>) -> &str {
    link.map_or("its interface", |link| &link.name)
}

/// What to do if the kernel refuses to add an address.
fn repair_address(ip: IpAddr, link: Option<&Link>, why: Failure) -> String {
    match (why, link) {
        (EPERM, _) => USE_THE_UNIT.to_owned(),
        // With slashes, the name of the interface may contain a dot.
        (EACCES, Some(Link { name, .. })) if ip.is_ipv6() => {
            format!("Enable IPv6 there: `sysctl -w net/ipv6/conf/{name}/disable_ipv6=0`")
        }
        _ => "Look for the cause with `ip address` and `dmesg`; vipd tries again by itself".into(),
    }
}

impl From<Address<'_>> for Words {
    fn from(fact: Address<'_>) -> Self {
        const EXEMPT: &str =
            "Usually it is the network manager: `vipctl doctor` checks its settings";
        match fact {
            Address::Trouble(ip, link, Trouble::NotAdded(why)) => error(
                Name::AddressFailed,
                format!("{ip} could not be added to {}: {why}", interface_name(link)),
                CANNOT_SERVE,
                repair_address(ip, link, why),
            ),
            Address::Trouble(ip, link, Trouble::NotRemoved(why)) => error(
                Name::AddressStuck,
                format!("{ip} could not be removed from {}: {why}", interface_name(link)),
                "It may be on two hosts, so clients may reach the wrong one",
                "Remove it with `ip address del ADDRESS dev INTERFACE`",
            ),
            Address::Trouble(ip, _, Trouble::Contended) => error(
                Name::AddressContended,
                format!("another program keeps deleting {ip}"),
                OTHER_TAKES_OVER,
                format!("Stop that program. {EXEMPT}"),
            ),
            Address::NotReleased => error(
                Name::AddressStuck,
                "this host gave the group up, but the kernel has not removed all addresses yet",
                "They may be on two hosts, so clients may reach the wrong one",
                "Remove each with `ip address del ADDRESS dev INTERFACE`",
            ),
            Address::Arrived(ip) => {
                info(Name::AddressArrived, format!("{ip} is back on the interface"))
            }
            Address::Restored(ip) => warn(
                Name::AddressRestored,
                format!("another program deleted {ip}; vipd has restored it"),
                "Clients may have noticed a short delay",
                format!("Find that program. {EXEMPT}"),
            ),
            Address::AddedByOther(ip) => error(
                Name::AddressAdded,
                format!(
                    "another program on this host, such as keepalived, keeps adding {ip}, which \
                     another host holds"
                ),
                "vipd removes it each time, but clients may reach the wrong host for moments",
                "Stop that program, or take the address out of its configuration",
            ),
            Address::OnLoopback(ip) => warn(
                Name::AddressOnLoopback,
                format!("{ip} is on the interface lo of this host, which does not hold it"),
                "Programs on this host cannot reach the holder",
                format!("Remove it: ip address del {ip} dev lo"),
            ),
            Address::Leftover { count } => warn(
                Name::Leftover,
                format!(
                    "{count} address(es) of the group were already on this host; vipd removes them"
                ),
                "Unless vipd left them here when it last ended, clients may have reached the wrong host",
                "If this happens at every boot, take them out of the network configuration",
            ),
        }
    }
}

/// A route or a policy rule, written as for `ip`.
pub enum Route<'a> {
    Refused(&'a str, Failure),
    Restored(&'a str),
    Contended(&'a str),
    Arrived(&'a str),
    Stuck(&'a str, Failure),
    Leftovers(&'a [String]),
}

impl From<Route<'_>> for Words {
    fn from(fact: Route<'_>) -> Self {
        const EEXIST: Failure = Failure::Errno(17);
        const NO_ANSWER: &str = "Some clients may get no answer";
        const FIND: &str =
            "Look for that program in the journal of network managers and routing daemons";
        match fact {
            Route::Refused(route, why) => error(
                Name::RouteRefused,
                format!("{route} cannot be added: {why}"),
                NO_ANSWER,
                if why == EEXIST {
                    "Remove the one that another program has added, or use another `metric`"
                } else {
                    "Compare its gateway and its interface in the configuration with `ip route`"
                },
            ),
            Route::Restored(route) => warn(
                Name::RouteRestored,
                format!("another program deleted {route}; vipd restored it"),
                "Clients may have noticed a short delay",
                FIND,
            ),
            Route::Contended(route) => error(
                Name::RouteContended,
                format!("another program keeps deleting {route}"),
                NO_ANSWER,
                FIND,
            ),
            Route::Arrived(route) => info(Name::RouteArrived, format!("{route} is in place")),
            Route::Stuck(route, why) => error(
                Name::RouteStuck,
                format!("{route} cannot be removed: {why}"),
                "This host may send its own packets the wrong way",
                "Remove it with `ip route del` or `ip rule del`",
            ),
            Route::Leftovers(all) => warn(
                Name::Leftover,
                format!(
                    "vipd removed routes or rules that it had left behind before this start: {}",
                    all.join("; ")
                ),
                HARMLESS,
                "Read the log of vipd to see why it ended without cleaning up",
            ),
        }
    }
}
