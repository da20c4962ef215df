//! Opens the sockets of a port. Each is fully configured before it receives anything.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};

use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, InterfaceIndexOrAddress, Protocol, SockFilter, Socket, Type};
use vipd_data::event::PortSpec;
use vipd_formats::types::IfIndex;
use vipd_formats::wire::vrrp::{HOPS, PROTOCOL};

use super::Filter;
use super::raw::bind_packet;

/// The multicast groups of VRRP (RFC 9568 §5.1.1.2, §5.1.2.2).
const GROUP_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12);

/// DSCP CS6 (network control); also the IPv6 traffic class.
pub(crate) const TOS: u32 = 0xc0;
/// The highest queueing priority that needs no privilege; `pfifo_fast` sends it first.
const PRIORITY: u32 = 6;
const RECEIVE_BUFFER: usize = 1 << 20;

/// Why a port could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("{interface}: {step}: {source}")]
pub struct OpenError {
    /// The interface.
    pub interface: Box<str>,
    /// The failed step.
    pub step: &'static str,
    /// The kernel's error.
    pub source: io::Error,
}

type Step<T> = Result<T, (&'static str, io::Error)>;

/// Adds the name of the step to an error.
trait At<T> {
    fn at(self, step: &'static str) -> Step<T>;
}

impl<T, E: Into<io::Error>> At<T> for Result<T, E> {
    fn at(self, step: &'static str) -> Step<T> {
        self.map_err(|e| (step, e.into()))
    }
}

/// Opens the socket for IPv4 adverts. The kernel writes the IP header, because `IP_HDRINCL` is off.
///
/// `SO_BINDTODEVICE` makes `IP_MULTICAST_IF` unnecessary.
pub(super) fn adverts_v4(spec: &PortSpec) -> Step<Socket> {
    let IfIndex(index) = spec.index;
    let socket = new(Domain::IPV4, Protocol::from(i32::from(PROTOCOL))).at("IPv4 socket")?;
    // Restrict the socket first. It may already have a few datagrams of other interfaces; these are
    // dropped when received.
    setsockopt(&socket, sockopt::Ipv4PacketInfo, &true).at("IP_PKTINFO")?;
    socket.bind_device(Some(spec.name.as_bytes())).at("IPv4 SO_BINDTODEVICE")?;
    socket.set_multicast_all_v4(false).at("IP_MULTICAST_ALL")?;
    socket.set_multicast_loop_v4(false).at("IP_MULTICAST_LOOP")?;
    socket.set_multicast_ttl_v4(HOPS.into()).at("IP_MULTICAST_TTL")?;
    socket.set_ttl_v4(HOPS.into()).at("IP_TTL")?;
    socket.set_tos_v4(TOS).at("IP_TOS")?;
    set_buffer_and_priority(&socket).at("IPv4 SO_PRIORITY, SO_RXQ_OVFL, SO_RCVBUF")?;
    let interface = InterfaceIndexOrAddress::Index(index);
    socket.join_multicast_v4_n(&GROUP_V4, &interface).at("join 224.0.0.18")?;
    Ok(socket)
}

/// Opens the socket for IPv6 adverts. A raw IPv6 socket never receives IPv4 and refuses
/// `IPV6_V6ONLY`. The kernel does not change the checksum, because `IPV6_CHECKSUM` is off by
/// default except for `ICMPv6`.
pub(super) fn adverts_v6(spec: &PortSpec) -> Step<Socket> {
    let IfIndex(index) = spec.index;
    let socket = new(Domain::IPV6, Protocol::from(i32::from(PROTOCOL))).at("IPv6 socket")?;
    setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true).at("IPV6_RECVPKTINFO")?;
    socket.bind_device(Some(spec.name.as_bytes())).at("IPv6 SO_BINDTODEVICE")?;
    socket.set_recv_hoplimit_v6(true).at("IPV6_RECVHOPLIMIT")?;
    socket.set_multicast_all_v6(false).at("IPV6_MULTICAST_ALL")?;
    socket.set_multicast_if_v6(index).at("IPV6_MULTICAST_IF")?;
    socket.set_multicast_loop_v6(false).at("IPV6_MULTICAST_LOOP")?;
    socket.set_multicast_hops_v6(HOPS.into()).at("IPV6_MULTICAST_HOPS")?;
    socket.set_unicast_hops_v6(HOPS.into()).at("IPV6_UNICAST_HOPS")?;
    socket.set_tclass_v6(TOS).at("IPV6_TCLASS")?;
    set_buffer_and_priority(&socket).at("IPv6 SO_PRIORITY, SO_RXQ_OVFL, SO_RCVBUF")?;
    socket.join_multicast_v6(&GROUP_V6, index).at("join ff02::12")?;
    Ok(socket)
}

/// Opens a socket for frames of `protocol` that `filter` accepts. It is bound last: with protocol
/// 0, a packet socket receives nothing before that.
pub(super) fn frames_in(spec: &PortSpec, protocol: u16, filter: &Filter) -> Step<Socket> {
    let IfIndex(index) = spec.index;
    let socket = new_packet().at("packet socket")?;
    let program: Vec<_> =
        filter.iter().map(|&(code, t, f, operand)| SockFilter::new(code, t, f, operand)).collect();
    socket.attach_filter(&program).at("SO_ATTACH_FILTER")?;
    set_buffer_and_priority(&socket).at("packet SO_PRIORITY, SO_RXQ_OVFL, SO_RCVBUF")?;
    bind_packet(&socket, index, protocol).at("bind packet socket")?;
    Ok(socket)
}

fn new(domain: Domain, protocol: Protocol) -> io::Result<Socket> {
    Socket::new(domain, Type::RAW.nonblocking().cloexec(), Some(protocol))
}

fn new_packet() -> io::Result<Socket> {
    new(Domain::PACKET, Protocol::from(0))
}

/// Call it after setting `IP_TOS`, which also changes the priority.
pub(crate) fn set_buffer_and_priority(socket: &Socket) -> io::Result<()> {
    socket.set_priority(PRIORITY)?;
    setsockopt(socket, sockopt::RxqOvfl, &1)?;
    if setsockopt(socket, sockopt::RcvBufForce, &RECEIVE_BUFFER).is_err() {
        socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    }
    Ok(())
}
