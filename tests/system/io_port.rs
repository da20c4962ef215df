//! Adverts and announcements on the wire, and what a port receives. The tests need root.

#![allow(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a panic is how a test fails, also in its helpers"
)]

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;
use std::time::Duration;

use vipd_data::event::{AddressSpec, PortSpec};
use vipd_formats::types::IfIndex;
use vipd_formats::wire::vrrp::Meta;
use vipd_linux::net::netlink::{Change, Requests};
use vipd_linux::net::packet::Announcer;
use vipd_linux::net::port::{Buffers, Filters, Port, Received, Source};
use vipd_linux::system::clock;

use crate::namespace::{Far, enter, index, ip, wait_readable};

const LIMIT: Duration = Duration::from_secs(20);
const GROUP_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12);
/// A filter that accepts every frame.
const ALL: (u16, u8, u8, u32) = (0x06, 0, 0, u32::MAX);
const ARP_REPLY: [u8; 42] = arp(2);
const ARP_REQUEST: [u8; 42] = arp(1);

const fn arp(operation: u8) -> [u8; 42] {
    let mut frame = [0; 42];
    (frame[0], frame[1], frame[2], frame[3], frame[4], frame[5]) =
        (0xff, 0xff, 0xff, 0xff, 0xff, 0xff);
    (frame[6], frame[11]) = (2, 1);
    (frame[12], frame[13], frame[15], frame[16], frame[18], frame[19], frame[21]) =
        (8, 6, 1, 8, 6, 4, operation);
    frame
}

/// A received frame, or an advert with its addresses and hop limit.
#[derive(Debug, PartialEq, Eq)]
enum Packet {
    Advert(Meta, Vec<u8>),
    Frame(Source, Vec<u8>),
}

fn spec(index: IfIndex, name: &str, v4: Option<&str>, v6: Option<&str>) -> PortSpec {
    let v4 = v4.map(|ip| ip.parse().unwrap());
    let v6 = v6.map(|ip| ip.parse().unwrap());
    PortSpec { index, name: name.into(), v4, v6, watch: Vec::new() }
}

/// What `port` receives until it has received `count`, or nothing for a second.
fn receive(port: &mut Port, source: Source, count: usize) -> Vec<Packet> {
    let mut all = Vec::new();
    let mut buffers = Buffers::default();
    let index = port.index();
    while all.len() < count {
        let fd = port.fds().find(|(s, _)| *s == source).unwrap().1;
        if !wait_readable(&fd, 1000) {
            break;
        }
        let mut sink = |received: Received<'_>| {
            let (ifindex, got) = match received {
                Received::Advert { ifindex, meta, bytes } => {
                    (ifindex, Packet::Advert(meta, bytes.to_vec()))
                }
                Received::Arp { ifindex, frame } => {
                    (ifindex, Packet::Frame(Source::Arp, frame.to_vec()))
                }
                Received::Nd { ifindex, frame } => {
                    (ifindex, Packet::Frame(Source::Nd, frame.to_vec()))
                }
            };
            assert_eq!(ifindex, index);
            all.push(got);
        };
        port.receive(source, &mut buffers, 100, &mut sink).unwrap();
    }
    all
}

/// Waits until the interface has a link-local address that passed duplicate address detection, and
/// returns it.
fn link_local(name: &str) -> String {
    let end = clock::now() + LIMIT;
    loop {
        let shown = ip(&format!("-6 addr show dev {name} scope link -tentative"));
        let address = shown.split_whitespace().skip_while(|w| *w != "inet6").nth(1);
        if let Some(address) = address {
            return address.split('/').next().unwrap().into();
        }
        assert!(clock::now() < end, "{shown}");
        wait_readable(&vipd_linux::system::wake::Waker::new().unwrap(), 50);
    }
}

/// The kernel starts the queue of a link some time after the carrier came, and drops frames until
/// then.
fn wait_until_up(name: &str) {
    let end = clock::now() + LIMIT;
    while !ip(&format!("link show dev {name}")).contains("state UP") {
        assert!(clock::now() < end, "{name} does not come up");
        wait_readable(&vipd_linux::system::wake::Waker::new().unwrap(), 50);
    }
}

/// One port at each end of a cable, with the addresses 192.0.2.1 and 192.0.2.2.
fn cable() -> (Port, Port, Far) {
    let [v0, _] = enter();
    let far = Far::with("v1");
    // The virtual address comes first, so the kernel would choose it as the source.
    let ip_of = |ip: &str| ip.parse::<IpAddr>().unwrap();
    let vip = AddressSpec {
        index: v0,
        ip: ip_of("192.0.2.100"),
        prefix: 24,
        label: None,
        preferred: false,
        shares_subnet: false,
    };
    let vip6 = AddressSpec { ip: ip_of("fe80::100"), prefix: 64, preferred: true, ..vip.clone() };
    let changes = [Change::Add(&vip), Change::Add(&vip6)];
    let results = Requests::open().unwrap().apply(&changes, LIMIT);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    let open = |name, v4, v6| {
        ip(&format!("addr add {v4}/24 dev {name}"));
        ip(&format!("addr add {v6}/64 dev {name} nodad"));
        wait_until_up(name);
        link_local(name);
        let spec = spec(index(name), name, Some(v4), Some(v6));
        Port::open(&spec, &Filters::default()).unwrap()
    };
    let a = open("v0", "192.0.2.1", "fe80::1");
    let b = far.run(|| open("v1", "192.0.2.2", "fe80::2"));
    (a, b, far)
}

/// A port at the far end that receives all frames which pass `filters`.
fn listener(far: &Far, filters: &Filters) -> Port {
    far.run(|| Port::open(&spec(index("v1"), "v1", None, None), filters).unwrap())
}

fn meta(src: &str, dst: impl Into<IpAddr>) -> Meta {
    Meta { src: src.parse().unwrap(), dst: dst.into(), hops: 255 }
}

fn send_advert(port: &Port, to: IpAddr, bytes: &[u8]) -> std::io::Result<()> {
    port.send_adverts(&[(to, bytes)]).error.map_or(Ok(()), Err)
}

#[test]
fn a_multicast_advert_comes_from_the_fixed_address_and_is_not_looped_back() {
    let (mut a, mut b, _far) = cable();
    send_advert(&a, GROUP_V4.into(), b"four").unwrap();
    send_advert(&a, GROUP_V6.into(), b"six").unwrap();
    let four = Packet::Advert(meta("192.0.2.1", GROUP_V4), b"four".to_vec());
    let six = Packet::Advert(meta("fe80::1", GROUP_V6), b"six".to_vec());
    assert_eq!(receive(&mut b, Source::V4, 1), [four]);
    assert_eq!(receive(&mut b, Source::V6, 1), [six]);
    assert_eq!(receive(&mut a, Source::V4, 1), []);
    assert_eq!(receive(&mut a, Source::V6, 1), []);
}

#[test]
fn a_unicast_advert_comes_from_the_fixed_address() {
    let (a, mut b, _far) = cable();
    send_advert(&a, "192.0.2.2".parse().unwrap(), b"four").unwrap();
    send_advert(&a, "fe80::2".parse().unwrap(), b"six").unwrap();
    let to = |ip: &str| ip.parse::<IpAddr>().unwrap();
    let four = Packet::Advert(meta("192.0.2.1", to("192.0.2.2")), b"four".to_vec());
    let six = Packet::Advert(meta("fe80::1", to("fe80::2")), b"six".to_vec());
    assert_eq!(receive(&mut b, Source::V4, 1), [four]);
    assert_eq!(receive(&mut b, Source::V6, 1), [six]);
}

#[test]
fn one_advert_that_fails_does_not_stop_the_others() {
    let (a, mut b, _far) = cable();
    let bytes: Vec<_> = (0..200u8).map(|n| [n; 20]).collect();
    let unreachable = "203.0.113.1".parse().unwrap();
    let mut batch: Vec<_> = bytes.iter().map(|b| (IpAddr::from(GROUP_V4), &b[..])).collect();
    batch.insert(70, (unreachable, b"nowhere"));
    batch.push((GROUP_V6.into(), b"six"));
    ip("route add unreachable 203.0.113.1/32");
    let sent = a.send_adverts(&batch);
    // The socket is bound to its interface, so the kernel may treat an unreachable peer as a
    // neighbour.
    assert_eq!(sent.sent + sent.failed, 202, "{sent:?}");
    let heard = receive(&mut b, Source::V4, 200);
    let expected = bytes.iter().map(|b| Packet::Advert(meta("192.0.2.1", GROUP_V4), b.to_vec()));
    assert!(heard.into_iter().eq(expected));
    assert_eq!(receive(&mut b, Source::V6, 1).len(), 1);
}

#[test]
fn sending_fails_if_the_source_address_is_gone() {
    let (a, _b, _far) = cable();
    ip("addr del 192.0.2.1/24 dev v0");
    let error = send_advert(&a, GROUP_V4.into(), b"four").unwrap_err();
    assert!(error.raw_os_error().is_some(), "{error}");
    let own = Some("192.0.2.1");
    let missing = Port::open(&spec(IfIndex(9999), "gone", own, None), &Filters::default());
    assert!(missing.unwrap_err().to_string().starts_with("gone: "));
}

#[test]
fn sending_fails_if_the_interface_is_down() {
    let (a, _b, _far) = cable();
    ip("link set v0 down");
    assert!(send_advert(&a, GROUP_V4.into(), b"four").is_err());
    assert!(Announcer::open().unwrap().send(a.index(), &ARP_REPLY).is_err());
}

#[test]
fn on_the_wire_an_advert_is_marked_as_network_control() {
    let (a, _b, far) = cable();
    let mut listener = listener(&far, &Filters { arp: None, nd: Some(vec![ALL]) });
    send_advert(&a, GROUP_V6.into(), b"six").unwrap();
    let frames = receive_until(&mut listener, Source::Nd, |frame| frame.ends_with(b"six"));
    let frame = frames.last().unwrap();
    assert_eq!([frame[14], frame[15] & 0xf0], [0x6c, 0x00], "traffic class 0xc0");
    assert_eq!(frame[20..22], [112, 255], "protocol and hops");
    assert_eq!(frame[..6], [0x33, 0x33, 0, 0, 0, 0x12]);

    let listener = far.run(raw_v4);
    send_advert(&a, "192.0.2.2".parse().unwrap(), b"four").unwrap();
    assert!(wait_readable(&listener, 10_000));
    let mut bytes = [0; 100];
    let length = nix::unistd::read(&listener, &mut bytes).unwrap();
    assert_eq!(length, 24);
    assert_eq!((bytes[1], bytes[8], bytes[9]), (0xc0, 255, 112), "TOS, TTL, protocol");
}

/// Receives all IPv4 adverts to this host, with their IP headers.
fn raw_v4() -> socket2::Socket {
    use socket2::{Domain, Protocol, Socket, Type};
    Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(112))).unwrap()
}

/// All frames up to the one that is `wanted`.
fn receive_until(port: &mut Port, source: Source, wanted: impl Fn(&[u8]) -> bool) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    let end = clock::now() + LIMIT;
    loop {
        // The same batch may have later frames, such as the kernel's own router solicitation.
        if let Some(place) = frames.iter().position(|frame: &Vec<u8>| wanted(frame)) {
            frames.truncate(place + 1);
            return frames;
        }

        assert!(clock::now() < end, "no such frame in time");
        frames.extend(receive(port, source, 1).into_iter().filter_map(|got| match got {
            Packet::Frame(_, frame) => Some(frame),
            Packet::Advert(..) => None,
        }));
    }
}

#[test]
fn a_port_receives_only_frames_that_pass_its_filter() {
    let (a, _b, far) = cable();
    // Accepts ARP replies and nothing else.
    let replies = vec![(0x28, 0, 0, 20), (0x15, 0, 1, 2), ALL, (0x06, 0, 0, 0)];
    let mut listener = listener(&far, &Filters { arp: Some(replies), nd: None });
    let announcer = Announcer::open().unwrap();
    for frame in [ARP_REQUEST, ARP_REPLY, ARP_REQUEST] {
        announcer.send(a.index(), &frame).unwrap();
    }
    let heard = receive(&mut listener, Source::Arp, 9);
    assert_eq!(heard, [Packet::Frame(Source::Arp, ARP_REPLY.to_vec())]);
}

#[test]
fn adverts_lost_in_a_full_buffer_are_counted() {
    let (a, mut b, _far) = cable();
    let bytes = [7; 1000];
    let batch = vec![(IpAddr::from(GROUP_V4), &bytes[..]); 2000];
    assert_eq!(a.send_adverts(&batch).sent, 2000);
    let fd = b.fds().next().unwrap().1.as_fd().try_clone_to_owned().unwrap();
    let mut heard = receive(&mut b, Source::V4, 2000).len();
    assert!(heard < 2000, "the socket has a limit");
    // The kernel reports lost datagrams together with the next one that it delivers.
    send_advert(&a, GROUP_V4.into(), b"next").unwrap();
    assert!(wait_readable(&fd, 10_000));
    heard += receive(&mut b, Source::V4, 1).len();
    assert_eq!(heard as u64 + b.counters().dropped, 2001);
}
