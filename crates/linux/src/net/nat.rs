//! Keeps the packets between the hosts out of this host's source NAT. With another source address,
//! an advert fails its checksum, and a vote comes from a stranger.
//!
//! The first rule that translates a connection decides. So a chain before all others translates the
//! source of these packets to itself. They stay tracked, and a firewall sees the same states as
//! without that chain. It exists only while the host has source NAT: it would switch on connection
//! tracking for all clients.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use nix::sys::socket::{
    AddressFamily, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, socket,
};
use tokio::net::UdpSocket;
use vipd_formats::wire::vrrp::PROTOCOL as VRRP;

use crate::system::file;

use super::conntrack::{self, TCP, UDP};
use super::netlink::attributes::ip_bytes;
use super::nftables::{Field, INET, IPV4, IPV6, POSTROUTING, PREROUTING, Tables};

/// Before other chains: `srcnat` is 100, and the kernel allows no less than -199.
const PRIORITY: i32 = -199;
/// The bit of `NFNLGRP_NFTABLES`, and how many of its messages are read at once.
const NFTABLES_GROUP: u32 = 1 << 6;
const DISCARDED: usize = 1024;

/// Where this node talks to the other voters. Adverts are known by their protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Channel {
    /// The node's own addresses.
    pub addresses: Vec<IpAddr>,
    /// The port of all voters.
    pub port: u16,
}

/// Manages the chain, which has a table of its own. Calls wait for the kernel.
#[derive(Debug)]
pub struct Exemption {
    table: Tables,
    /// What the last complete update found: the packet filter's generation, whether iptables-legacy
    /// had NAT, and the channel.
    seen: Option<(u32, bool, Channel)>,
}

impl Exemption {
    /// Prepares the table `name`, which begins with `vipd`. Changes nothing yet.
    ///
    /// # Errors
    /// The kernel does not support nftables.
    pub fn open(name: &str) -> io::Result<Self> {
        Ok(Self { table: Tables::open(name, &[INET], &[])?, seen: None })
    }

    /// Adds, repairs or removes the chain, as the host's rules demand.
    ///
    /// # Errors
    /// The host has source NAT and the kernel refused the chain, or it refused its removal.
    pub fn update(&mut self, channel: &Channel) -> io::Result<()> {
        // Without nftables nothing can be seen or done.
        let Ok(generation) = self.table.generation() else {
            self.seen = None;
            return Ok(());
        };
        let now = (generation, has_legacy_nat(), channel.clone());
        if self.seen.as_ref() == Some(&now) {
            return Ok(());
        }
        let is_same = self.seen.take().is_some_and(|(.., known)| known == *channel);
        let Ok(has_nat) = self.table.has_foreign_chain("nat", POSTROUTING) else { return Ok(()) };
        if !has_nat && !now.1 {
            self.remove()?;
        } else if !(is_same && self.exists()? && self.table.is_intact()?) {
            self.add(channel)?;
            conntrack::forget_translations(&channel.addresses, channel.port)?;
        }
        self.seen = Some(now);
        Ok(())
    }

    /// Whether the last [`update`](Self::update) could see the host's rules, and has followed them.
    pub fn is_current(&self) -> bool {
        self.seen.is_some()
    }

    /// Removes the chain, if it is there.
    ///
    /// # Errors
    /// It is still there.
    pub fn remove(&mut self) -> io::Result<()> {
        // Without nftables the list fails, and there is nothing to remove.
        if self.exists().unwrap_or(false) { self.table.remove() } else { Ok(()) }
    }

    fn exists(&mut self) -> io::Result<bool> {
        Ok(self.table.of_every_vipd()?.iter().any(|name| name == self.table.name()))
    }

    fn add(&mut self, channel: &Channel) -> io::Result<()> {
        let mut table = self.table.table(INET);
        table.chain("own", "nat", POSTROUTING, PRIORITY);
        let to_port = Field::Transport(2, 2).is(&channel.port.to_be_bytes());
        for (family, source) in [(IPV4, Field::Network(12, 4)), (IPV6, Field::Network(8, 16))] {
            let (is_family, keep) = (Field::Family.is(&[family]), source.becomes_source(family));
            table.rule("own", &[&is_family, &Field::Protocol.is(&[VRRP]), &keep]);
            for own in channel.addresses.iter().filter(|ip| ip.is_ipv4() == (family == IPV4)) {
                for protocol in [UDP, TCP] {
                    let (from, is) = (source.is(&ip_bytes(*own)), Field::Protocol.is(&[protocol]));
                    table.rule("own", &[&is_family, &from, &is, &to_port, &keep]);
                }
            }
        }
        // The packets with which `vipctl doctor` tests the firewall.
        let to_routers = Field::Network(16, 4).is(&super::firewall::GROUP.octets());
        let keep = Field::Network(12, 4).becomes_source(IPV4);
        table.rule("own", &[&Field::Family.is(&[IPV4]), &to_routers, &keep]);
        self.table.replace([table])
    }
}

/// Tells when a program has changed nftables.
#[derive(Debug)]
pub struct RuleChanges(Option<UdpSocket>);

impl RuleChanges {
    /// Subscribes; call it in a runtime. If the kernel refuses, no change is ever reported.
    pub fn open() -> Self {
        let subscribe = || {
            let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
            let protocol = SockProtocol::NetlinkNetFilter;
            let netlink = socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?;
            bind(netlink.as_raw_fd(), &NetlinkAddr::new(0, NFTABLES_GROUP))?;
            // Tokio's `UdpSocket` works with any datagram socket.
            UdpSocket::from_std(netlink.into())
        };
        Self(subscribe().ok())
    }

    /// Whether changes are reported.
    pub fn is_subscribed(&self) -> bool {
        self.0.is_some()
    }

    /// Waits for a change. Only the arrival of the messages matters, and so does their loss.
    pub async fn next(&self) {
        let Some(socket) = &self.0 else { return std::future::pending().await };
        let _ = socket.recv(&mut [0; 16]).await;
        for _ in 0..DISCARDED {
            if socket.try_recv(&mut [0; 16]).is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock) {
                break;
            }
        }
    }
}

/// Whether NAT may hand the clients of an address to another address or port. Only root can tell.
pub fn may_redirect() -> bool {
    let has_chain = Tables::open("vipd", &[INET], &[])
        .and_then(|mut tables| tables.has_foreign_chain("nat", PREROUTING));
    has_chain.unwrap_or(false) || has_legacy_nat()
}

/// Whether iptables-legacy may translate: it has its table, and connections are tracked.
pub fn has_legacy_nat() -> bool {
    let text = |path: &str| file::read_text(Path::new(path), 4096);
    // Only root may read the names of the tables.
    let has_table = |family: &str| match text(&format!("/proc/net/{family}_tables_names")) {
        Ok(names) => names.lines().any(|name| name == "nat"),
        Err(_) => Path::new(&format!("/sys/module/{family}table_nat")).exists(),
    };
    (has_table("ip") || has_table("ip6")) && conntrack::is_in_use()
}
