//! `[bgp]`: the routers to which a holder announces its addresses.

use super::prelude::*;
use crate::config::form::{self, COMMUNITY, ROUTER_IP};
use crate::config::{Config, Group};
use crate::wire::bgp::Community;

pub(super) const AS_NUMBER: Kind = int(1, u32::MAX - 1);
pub(super) const PEERS: Kind = tables(&PEER, 16);

table! {
    /// How the groups with `bgp = true` are announced.
    static BGP = "[bgp]";
    struct BgpKeys {
        /// The AS number of each node without `bgp-as`.
        asn: Field<u32> = key("as", AS_NUMBER).required().example("65100");
        /// The routers of each node without `bgp-peers`.
        peers: Vec<PeerKeys> =
            key("peers", PEERS).default("[]").example(r#"[{ address = "10.1.1.1", as = 65000 }]"#);
        /// A session ends if it is silent for so many whole seconds. A router may ask for less. The default
        /// is at least one and a half times the `lease`.
        hold_time: Field<Duration> = key("hold-time", time(3000, HOUR)).default("3s").example("9s");
        /// The communities of all routes: "65000:100", a large one such as "4200000000:1:2",
        /// "no-export" or "no-advertise".
        communities: List<String> = key("communities", list(&Text(&COMMUNITY), 0, Community::MOST))
            .default("[]").example(r#"["65000:100"]"#);
        /// File with the password for TCP-MD5, of at most 80 bytes. It is read for each connection.
        password_file: Field<PathBuf> = key("password-file", Text(&SECRET))
            .otherwise("no password").example("/etc/vipd/bgp.password");
    }
}

table! {
    /// A BGP router.
    static PEER = "an entry of `peers` or `bgp-peers`";
    struct PeerKeys {
        /// Its address; a loopback address for a routing daemon on the node itself.
        address: Field<IpAddr> = key("address", Text(&ROUTER_IP)).required().example("10.1.1.1");
        /// Its AS number. With that of the nodes, the session is internal.
        asn: Field<u32> = key("as", AS_NUMBER).required().example("65000");
        /// Its TCP port.
        port: Field<u16> = key("port", int(1, 65_535)).default("179");
        /// The address from which the node connects, and so the next hop of its routes. Each node
        /// needs its own, in `bgp-peers`.
        source: Field<IpAddr> = key("source", Text(&ROUTER_IP))
            .otherwise("chosen by the kernel").example("10.1.1.2");
        /// File with the password for this router.
        password_file: Field<PathBuf> = key("password-file", Text(&SECRET))
            .otherwise("that of `[bgp]`").example("/etc/vipd/bgp.password");
    }
}

impl BgpKeys {
    pub(in crate::config) fn build(&self) -> Bgp {
        let texts = self.communities.values();
        let mut communities: Vec<_> = texts.iter().flat_map(|text| form::community(text)).collect();
        communities.sort_unstable();
        communities.dedup();
        Bgp {
            communities,
            asn: self.asn.value(),
            peers: self.peers.iter().filter_map(PeerKeys::build).collect(),
            hold_time: self.hold_time.value(),
            password_file: self.password_file.get(),
        }
    }
}

impl PeerKeys {
    pub(in crate::config) fn build(&self) -> Option<BgpPeer> {
        Some(BgpPeer {
            address: SocketAddr::new(self.address.get()?, self.port.value()),
            source: self.source.get(),
            asn: self.asn.value(),
            password_file: self.password_file.get(),
        })
    }
}

/// The settings of the BGP speaker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bgp {
    /// The AS number of each node without one of its own.
    pub asn: u32,
    /// The communities of all routes, each of them once.
    pub communities: Vec<Community>,
    /// The hold time that the nodes offer.
    pub hold_time: Duration,
    peers: Vec<BgpPeer>,
    password_file: Option<PathBuf>,
}

impl Bgp {
    /// The longest pause between two attempts to connect.
    pub const LONGEST_RETRY: Duration = Duration::from_secs(5);
}

/// A BGP router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BgpPeer {
    /// Its address and port.
    pub address: SocketAddr,
    /// The address to connect from, unless the kernel chooses it.
    pub source: Option<IpAddr>,
    /// Its AS number.
    pub asn: u32,
    /// File with the password for TCP-MD5.
    pub password_file: Option<PathBuf>,
}

impl Config {
    /// The routers of the node with this index.
    pub fn bgp_peers(&self, node: usize) -> Vec<BgpPeer> {
        let Some((bgp, node)) = self.bgp.as_ref().zip(self.nodes.get(node)) else {
            return Vec::new();
        };
        let mut peers =
            if node.bgp_peers.is_empty() { &bgp.peers } else { &node.bgp_peers }.clone();
        for peer in peers.iter_mut().filter(|peer| peer.password_file.is_none()) {
            peer.password_file.clone_from(&bgp.password_file);
        }
        peers
    }

    /// Whether the file shows that a routing daemon on the hosts announces the addresses of `group`.
    pub fn has_routing_daemon(&self, group: &Group) -> bool {
        if !group.bgp {
            return group.expire == Some(true) && group.attach.is_none();
        }
        let mut routers = (0..self.nodes.len()).flat_map(|node| self.bgp_peers(node));
        routers.any(|router| router.address.ip().is_loopback())
    }

    /// The AS number of the node with this index.
    pub fn bgp_as(&self, node: usize) -> Option<u32> {
        let shared = self.bgp.as_ref()?.asn;
        Some(self.nodes.get(node)?.bgp_as.unwrap_or(shared))
    }

    /// The hold time, if routers may prefer the route of the dead node `old` to that of `new` for so
    /// long. They compare the MEDs only of routes from one AS, and pass no MED on to another AS.
    pub fn bgp_wait(&self, old: usize, new: usize) -> Option<Duration> {
        let new_routers = self.bgp_peers(new);
        let sees_both = |router: &BgpPeer| new_routers.iter().any(|new| new.asn == router.asn);
        if self.bgp_as(old) == self.bgp_as(new) && self.bgp_peers(old).iter().all(sees_both) {
            return None;
        }
        Some(self.bgp.as_ref()?.hold_time)
    }

    /// The same for the worst pair of nodes.
    pub fn longest_bgp_wait(&self) -> Option<Duration> {
        let nodes = || 0..self.nodes.len();
        nodes().find_map(|old| nodes().find_map(|new| self.bgp_wait(old, new)))
    }

    /// The files with the passwords of all routers.
    pub(in crate::config) fn bgp_passwords(&self) -> impl Iterator<Item = &PathBuf> {
        let own = self.nodes.iter().flat_map(|node| &node.bgp_peers);
        let peers = self.bgp.iter().flat_map(|bgp| &bgp.peers).chain(own);
        let shared = self.bgp.iter().flat_map(|bgp| &bgp.password_file);
        peers.flat_map(|peer| &peer.password_file).chain(shared)
    }
}
