//! Checks that a host on the local network answers ARP or neighbour discovery. The probe sends its
//! own frames, because the kernel would answer from its cache.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::net::UdpSocket;
use tokio::runtime::Handle;
use vipd_formats::types::Mac;
use vipd_formats::wire::announce;

use crate::net::port::bind_packet;
use crate::system::reason::reason;

use super::{BlockingTask, Kind, Limit, ProbeError, ProbeResult};

const ETH_P_ARP: u16 = 0x0806;
const ETH_P_IPV6: u16 = 0x86dd;

pub(super) struct Neighbour {
    ip: IpAddr,
    search: BlockingTask<io::Result<Option<Interface>>>,
    /// The interface and socket that worked last.
    link: Option<Link>,
}

/// The interface of a network, and this host's addresses on it.
#[derive(Clone, Debug)]
struct Interface {
    name: String,
    mac: Mac,
    own: IpAddr,
}

/// An interface with an open socket. It is kept while it works: closing such a socket blocks for
/// milliseconds.
struct Link {
    interface: Interface,
    /// Present until this is dropped.
    socket: Option<UdpSocket>,
}

impl Drop for Link {
    fn drop(&mut self) {
        let socket = self.socket.take().and_then(|socket| socket.into_std().ok());
        if let (Some(socket), Ok(runtime)) = (socket, Handle::try_current()) {
            runtime.spawn_blocking(move || drop(socket));
        }
    }
}

impl Neighbour {
    pub(super) fn new(ip: IpAddr) -> Self {
        Self { ip, search: BlockingTask::IDLE, link: None }
    }

    async fn find(&mut self, limit: &mut Limit) -> Result<Link, ProbeError> {
        let ip = self.ip;
        let search = self.search.run(move || find(|own, mask| same_network(own, ip, mask)));
        let found = limit.run(search, "the interfaces cannot be read").await??;
        let found = found.map_err(|e| ProbeError::of(&e, reason(&e)))?;
        let interface = found.ok_or_else(|| format!("{ip} is in no network of this host"))?;
        let socket = open(&interface, ip)
            .map_err(|e| ProbeError::of(&e, format!("{}: {}", interface.name, reason(&e))))?;
        Ok(Link { interface, socket: Some(socket) })
    }
}

/// A machine that has answered for an address.
#[derive(Debug)]
pub struct Owner {
    /// Its hardware address.
    pub mac: Mac,
    /// The interface of this host on which the answer arrived.
    pub interface: String,
}

/// Asks once who has `ip`, and returns the first answer that is not `ignored`.
pub async fn owner(ip: IpAddr, ignored: &[Mac], time: Duration) -> Option<Owner> {
    let mut limit = Limit::after(time);
    let link = Neighbour::new(ip).find(&mut limit).await.ok()?;
    // Several machines may answer at once.
    socket2::SockRef::from(link.socket.as_ref()?).set_recv_buffer_size(1 << 16).ok()?;
    let mac = limit.run(link.answer(ip, ignored), "no answer").await.ok()?.ok()?;
    Some(Owner { mac, interface: link.interface.name.clone() })
}

/// Asks once whether another machine also has `ip`, an address of this host. It may block.
///
/// # Errors
/// The question could not be asked.
pub async fn is_duplicate(ip: IpAddr, time: Duration) -> io::Result<bool> {
    let mut interface = find(|own, _| own == ip)?.ok_or(io::ErrorKind::AddrNotAvailable)?;
    if ip.is_ipv4() {
        // As in RFC 5227: Linux ignores a question that comes from one of its own addresses.
        interface.own = Ipv4Addr::UNSPECIFIED.into();
    }

    let link = Link { socket: Some(open(&interface, ip)?), interface };
    match tokio::time::timeout(time, link.answer(ip, &[])).await {
        Ok(answer) => answer.map(|_| true),
        Err(_) => Ok(false),
    }
}

impl Kind for Neighbour {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let kept = self.link.take();
        let was_kept = kept.is_some();
        let mut link = match kept {
            Some(link) => link,
            None => self.find(limit).await?,
        };
        let mut asked = link.ask(self.ip, limit).await?;
        if asked.is_err() && was_kept {
            // The interface may have been deleted and created again.
            link = self.find(limit).await?;
            asked = link.ask(self.ip, limit).await?;
        }
        let name = &link.interface.name;
        let mac = asked.map_err(|e| ProbeError::of(&e, format!("{name}: {}", reason(&e))))?;
        let words = format!("{} is at {mac} on {name}", self.ip);
        // Kept only after a success; after a failure, the interface may have changed.
        self.link = Some(link);
        Ok(words)
    }
}

impl Link {
    async fn ask(&self, ip: IpAddr, limit: &mut Limit) -> Result<io::Result<Mac>, String> {
        let late = format!("{ip} does not answer ARP/ND on {}", self.interface.name);
        limit.run(self.answer(ip, &[]), &late).await
    }

    async fn answer(&self, ip: IpAddr, ignored: &[Mac]) -> io::Result<Mac> {
        let Self { interface: Interface { mac, own, .. }, socket: Some(socket) } = self else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let question = match (*own, ip) {
            (IpAddr::V4(own), IpAddr::V4(ip)) => announce::arp_probe(*mac, own, ip, None).to_vec(),
            (IpAddr::V6(own), IpAddr::V6(ip)) => {
                announce::neighbour_solicitation(*mac, own, ip, None).to_vec()
            }
            _ => return Err(io::ErrorKind::InvalidInput.into()),
        };
        let mut frame = [0; 256];
        // Skip frames that came before the request. The limit is more than the kernel queues.
        for _ in 0..1024 {
            match socket.try_recv(&mut frame) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                other => drop(other?),
            }
        }
        socket.send(&question).await?;
        loop {
            let length = socket.recv(&mut frame).await?;
            let frame = frame.get(..length).unwrap_or_default();
            let neighbour = match ip {
                IpAddr::V4(_) => announce::parse_arp(frame),
                IpAddr::V6(_) => announce::parse_nd(frame),
            };
            if let Some(neighbour) = neighbour.filter(|n| n.ip == ip && n.mac != *mac)
                && !ignored.contains(&neighbour.mac)
            {
                return Ok(neighbour.mac);
            }
        }
    }
}

/// Finds an interface by an address and its mask. The kernel lists the oldest address of a
/// network first, and that is the host's own, not a virtual one.
fn find(is_wanted: impl Fn(IpAddr, IpAddr) -> bool) -> io::Result<Option<Interface>> {
    let all: Vec<_> = getifaddrs()?.filter(|a| a.flags.contains(InterfaceFlags::IFF_UP)).collect();
    let ip_of = |address: Option<nix::sys::socket::SockaddrStorage>| {
        let address = address?;
        let four = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
        four.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
    };
    let near = all.iter().find_map(|a| {
        let own = ip_of(a.address)?;
        let mask = ip_of(a.netmask)?;
        is_wanted(own, mask).then_some((a.interface_name.as_str(), own))
    });
    let Some((name, own)) = near else { return Ok(None) };
    let on = || all.iter().filter(|a| a.interface_name == name);
    let mac = on().find_map(|a| a.address.as_ref()?.as_link_addr()?.addr());
    // Solicitations come from the link-local address, which is never virtual.
    let own = match own {
        IpAddr::V4(_) => Some(own),
        IpAddr::V6(_) => on()
            .filter_map(|a| ip_of(a.address))
            .find(|a| matches!(a, IpAddr::V6(a) if a.is_unicast_link_local())),
    };
    Ok(mac.zip(own).map(|(mac, own)| Interface { name: name.to_owned(), mac: Mac(mac), own }))
}

fn same_network(a: IpAddr, b: IpAddr, mask: IpAddr) -> bool {
    match (a, b, mask) {
        (IpAddr::V4(a), IpAddr::V4(b), IpAddr::V4(mask)) => {
            let bits = |ip: Ipv4Addr| u32::from(ip) & u32::from(mask);
            a != b && bits(a) == bits(b)
        }
        (IpAddr::V6(a), IpAddr::V6(b), IpAddr::V6(mask)) => {
            let bits = |ip: Ipv6Addr| u128::from(ip) & u128::from(mask);
            a != b && bits(a) == bits(b)
        }
        _ => false,
    }
}

/// Opens a socket that receives only answers from `ip` to this host. Its buffer has room for one:
/// otherwise replies to other programs would queue up between two probes.
fn open(interface: &Interface, ip: IpAddr) -> io::Result<UdpSocket> {
    let (protocol, answers) = match interface.own {
        IpAddr::V4(own) => (ETH_P_ARP, announce::arp_filter(own, &[])),
        IpAddr::V6(own) => (ETH_P_IPV6, announce::nd_filter(own)),
    };
    let filter = [announce::about(ip), answers].concat();
    let kind = Type::RAW.nonblocking().cloexec();
    let socket = Socket::new(Domain::PACKET, kind, Some(Protocol::from(0)))?;
    let program: Vec<_> =
        filter.iter().map(|&(code, t, f, operand)| SockFilter::new(code, t, f, operand)).collect();
    socket.attach_filter(&program)?;
    socket.set_recv_buffer_size(0)?;
    bind_packet(&socket, if_nametoindex(interface.name.as_str())?, protocol)?;
    // Tokio's `UdpSocket` works with any datagram socket.
    UdpSocket::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_in_the_network_that_the_mask_defines() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let rows = [
            ("10.0.0.1", "10.0.0.9", "255.255.255.0", true),
            ("10.0.0.1", "10.0.1.9", "255.255.255.0", false),
            ("10.0.0.1", "10.0.0.1", "255.255.255.0", false),
            ("2001:db8::1", "2001:db8::2", "ffff:ffff:ffff:ffff::", true),
            ("2001:db8::1", "10.0.0.1", "255.255.255.0", false),
        ];
        for (own, other, mask, same) in rows {
            assert_eq!(same_network(ip(own), ip(other), ip(mask)), same, "{own} {other}");
        }
    }
}
