//! `[cluster]`, `[[node]]` and `[[witness]]`: the hosts and what they share.

use std::collections::BTreeMap;

use super::PRIORITY;
use super::bgp::{AS_NUMBER, BgpPeer, PEERS, PeerKeys};
use super::fence::{DEVICE, Device, DeviceKeys};
use super::prelude::*;
use crate::config::Lease;
use crate::types::{Family, Priority};

/// The values of the key `voters`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoterMode {
    Dynamic,
    Fixed,
}

words!(VoterMode { "dynamic" => Dynamic, "fixed" => Fixed });

table! {
    /// Settings that all nodes share.
    static CLUSTER = "[cluster]";
    struct ClusterKeys {
        /// The cluster's name, in logs, metrics and events.
        name: Field<String> = key("name", Text(&NAME)).required().example("lb");
        /// File with the cluster key, which is the same on every host and authenticates their
        /// messages. `vipctl keygen` creates it. Without a lease, hosts need it to share orders
        /// such as a standby.
        secret: Field<PathBuf> = key("secret", Text(&SECRET))
            .otherwise(r#"none; needed by `safety = "lease"`"#).example("/etc/vipd/secret");
        /// Port between the hosts: UDP for votes, TCP for configuration files.
        port: Field<u16> = key("port", int(1, 65_535)).default("8112");
        /// How long the holder may serve without hearing from a majority. When it dies, clients
        /// wait for about as long. `vipctl init` writes "3s".
        lease: Field<Duration> = key("lease", time(20, 10_000)).default("220ms");
        /// How long a frame may wait in the queues of a host before it is sent. The next holder waits
        /// that much longer; if frames wait longer, two hosts may answer for the difference.
        queue_time: Field<Duration> = key("queue-time", time(1, 1000)).default("20ms");
        /// Which hosts count towards a majority. With "dynamic", hosts that were shut down, or have
        /// been silent for `voter-timeout`, are not needed, so the last host can go on serving.
        /// With "fixed", a majority of all hosts is always needed.
        voters: Field<VoterMode> =
            key("voters", VoterMode::WORDS).default("dynamic").example("fixed");
        /// How long a silent host keeps its vote. Until then, any two of three hosts can serve.
        /// Afterwards the holder has the only vote, and is not replaced if it crashes. Choose more
        /// than a reboot takes, and at least four times `lease`.
        voter_timeout: Field<Duration> =
            key("voter-timeout", time(1, 30 * 86_400_000)).default("15m");
    }
}

table! {
    /// A host that runs vipd. Each host finds its own entry by its host name, short or full.
    static NODE = "[[node]]";
    struct NodeKeys {
        /// Its host name, short or full.
        name: Field<String> = key("name", Text(&HOST)).required().example("hap1");
        /// Its own fixed address: the source of its adverts, by which the others recognise it.
        address: Field<IpAddr> =
            key("address", Text(&NODE_IP)).required().example("192.168.34.132");
        /// Its fixed IPv6 address beside an IPv4 `address`; needed for IPv6 unicast.
        address6: Field<Ipv6Addr> = key("address6", Text(&NODE_IP6)).example("2001:db8:34::132");
        /// Additional addresses for messages between voters, one for each additional network, in
        /// the same order on every voter.
        paths: List<IpAddr> =
            key("paths", list(&Text(&VOTER_IP), 0, 3)).default("[]").example(r#"["10.0.0.132"]"#);
        /// The node with the highest priority, from 1 to 254, is preferred. VRRP reserves 255 for a
        /// router that has the address as its own.
        priority: Field<Priority> = key("priority", PRIORITY)
            .otherwise("150 for the first node, then 10 less than the node above").example("150");
        /// Translates interface names for this node. With `{ eth0 = "ens3" }`, it uses ens3
        /// wherever the file says eth0.
        interfaces: Field<Map<String>> =
            key("interfaces", Kind::Map { name: "interface", of: &Text(&INTERFACE) })
            .default("{}").example(r#"{ eth0 = "ens3" }"#);
        /// Its own addresses on other interfaces, such as `{ eth1 = "198.51.100.1" }`, for the
        /// unicast adverts of groups with that `interface`. Name the interface as the group does.
        unicast: Field<Map<IpAddr>> =
            key("unicast", Kind::Map { name: "interface", of: &Text(&NODE_IP) })
            .default("{}").example(r#"{ eth1 = "198.51.100.1" }"#);
        /// The device that cuts its power, or a list of devices.
        fence: Vec<DeviceKeys> = key("fence", Kind::Devices { of: &DEVICE, max: 32 })
            .otherwise(r#"none; needed by `safety = "lease+fence"`"#)
            .example("{ agent = \"fence_ipmilan\", ip = \"10.0.0.11\", username = \"vipd\", \
                password-file = \"/etc/vipd/bmc1\" }");
        /// Its own AS number. If those of the nodes differ, a failover may take the `hold-time` of BGP.
        bgp_as: Field<u32> = key("bgp-as", AS_NUMBER).otherwise("the `as` of `[bgp]`").example("65101");
        /// Its own BGP routers.
        bgp_peers: Vec<PeerKeys> = key("bgp-peers", PEERS)
            .otherwise("the `peers` of `[bgp]`").example(r#"[{ address = "10.1.1.1", as = 65000 }]"#);
    }
}

table! {
    /// A host that runs `vipd --witness`. It votes, but never holds a floating address.
    static WITNESS = "[[witness]]";
    struct WitnessKeys {
        /// Its host name, short or full.
        name: Field<String> = key("name", Text(&HOST)).required().example("tie");
        /// Its own fixed address, at which the nodes reach it.
        address: Field<IpAddr> =
            key("address", Text(&VOTER_IP)).required().example("192.168.34.140");
        /// As for a node.
        paths: List<IpAddr> =
            key("paths", list(&Text(&VOTER_IP), 0, 3)).default("[]").example(r#"["10.0.0.140"]"#);
    }
}

impl ClusterKeys {
    pub(in crate::config) fn terms(&self) -> Lease {
        Lease::new(self.lease.value(), self.queue_time.value())
    }
}

impl NodeKeys {
    /// Its entry of `unicast` for an interface.
    pub(crate) fn unicast_on(&self, interface: &str) -> Option<&At<IpAddr>> {
        let mut entries = self.unicast.entries().iter();
        entries.find(|(name, _)| name.value == interface).map(|(_, address)| address)
    }

    pub(in crate::config) fn build(&mut self, priority: Priority) -> Option<Node> {
        let (address, paths) = (self.address.get()?, self.paths.values());
        let all = [&[address], &paths[..]].concat();
        let fence = self.fence.iter_mut().map(|device| device.build(&all)).collect();
        let (name, address6) = (self.name.value(), self.address6.get());
        let names = self.interfaces.entries().iter();
        let interfaces = names.map(|(name, own)| (name.value.clone(), own.value.clone())).collect();
        let bgp_peers = self.bgp_peers.iter().filter_map(PeerKeys::build).collect();
        let bgp_as = self.bgp_as.get();
        Some(Node {
            name,
            address,
            address6,
            paths,
            priority,
            interfaces,
            fence,
            bgp_as,
            bgp_peers,
        })
    }
}

impl WitnessKeys {
    pub(in crate::config) fn build(&self) -> Option<Witness> {
        let address = self.address.get()?;
        Some(Witness { name: self.name.value(), address, paths: self.paths.values() })
    }
}

/// A host that runs vipd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its host name.
    pub name: String,
    /// Its own fixed address: the source of its adverts in the address's family.
    pub address: IpAddr,
    /// Its fixed IPv6 address if `address` is IPv4. It is needed for IPv6 unicast, and to recognise
    /// the node's IPv6 adverts.
    pub address6: Option<Ipv6Addr>,
    /// Additional addresses for messages between voters, one for each additional network.
    pub paths: Vec<IpAddr>,
    /// Its priority in all groups that do not override it.
    pub priority: Priority,
    /// Its own names of the interfaces that the file calls otherwise.
    pub interfaces: BTreeMap<String, String>,
    /// The devices that can cut its power, in the order of the file.
    pub fence: Vec<Device>,
    /// Its own AS number; see [`Config::bgp_as`](crate::config::Config::bgp_as).
    pub bgp_as: Option<u32>,
    /// Its own routers; see [`Config::bgp_peers`](crate::config::Config::bgp_peers).
    pub bgp_peers: Vec<BgpPeer>,
}

impl Node {
    /// Its fixed address of `family`.
    pub fn address_of(&self, family: Family) -> Option<IpAddr> {
        if Family::of(self.address) == family {
            Some(self.address)
        } else {
            self.address6.filter(|_| family == Family::V6).map(IpAddr::V6)
        }
    }
}

/// A host that only votes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    /// Its host name.
    pub name: String,
    /// Its own fixed address.
    pub address: IpAddr,
    /// Additional addresses, as for a [`Node`].
    pub paths: Vec<IpAddr>,
}
