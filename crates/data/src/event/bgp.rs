//! The sessions that the configuration gives a node.

use std::net::IpAddr;

use vipd_formats::config::{BgpPeer, Config, name_id};
use vipd_formats::types::Family;
use vipd_formats::wire::bgp::Open;

pub const FAMILIES: [Family; 2] = [Family::V4, Family::V6];
/// How long a router keeps the routes of a vipd that has ended without a word, in seconds. That
/// outlasts the lease of a restart.
pub const RESTART_TIME: u16 = 3;

/// A change of these needs a new session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub router: BgpPeer,
    pub own: Open,
    /// The next hops for routes that cannot use the address of the connection.
    pub node_addresses: Vec<IpAddr>,
}

/// Whether any session of a node outlasts a new file. Each file comes with the node's index in it.
pub fn keeps_a_session(old: (&Config, usize), new: (&Config, usize)) -> bool {
    let before = settings(old.0, old.1);
    settings(new.0, new.1).iter().any(|session| before.contains(session))
}

/// The sessions of the node `me`. Each carries the family of its router's address, and the other one
/// if no router has that.
pub fn settings(config: &Config, me: usize) -> Vec<Settings> {
    let Some((bgp, node)) = config.bgp.as_ref().zip(config.nodes.get(me)) else {
        return Vec::new();
    };
    let Some(asn) = config.bgp_as(me) else { return Vec::new() };
    let routers = config.bgp_peers(me);
    let id = match node.address {
        IpAddr::V4(ip) => ip.to_bits(),
        // Routers refuse identifiers that look like multicast or loopback addresses.
        IpAddr::V6(_) => 10 << 24 | u32::try_from(name_id(&node.name).0 >> 40).unwrap_or_default(),
    };
    let of_router = |router: &BgpPeer| {
        let carries = |family: &Family| {
            let has = |router: &BgpPeer| Family::of(router.address.ip()) == *family;
            has(router) || node.address_of(*family).is_some() && !routers.iter().any(has)
        };
        let own = Open {
            asn,
            hold_time: u16::try_from(bgp.hold_time.as_secs()).unwrap_or(u16::MAX),
            id,
            families: FAMILIES.into_iter().filter(carries).collect(),
            has_long_as: true,
            restart_time: Some(RESTART_TIME),
        };
        let node_addresses = FAMILIES.into_iter().filter_map(|f| node.address_of(f)).collect();
        Settings { router: router.clone(), own, node_addresses }
    };
    routers.iter().map(of_router).collect()
}
