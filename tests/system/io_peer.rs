//! Messages between voters through the kernel, over two paths. The tests need root.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use vipd_formats::types::{Incarnation, NameId, VoterIx};
use vipd_formats::wire::peer::{Channel, Dropped, Keyring, MAX_DATAGRAM, Opened};
use vipd_linux::net::peer::{Counters, PeerSocket};
use vipd_linux::net::port::Buffers;
use vipd_linux::system::clock;

use crate::namespace::{Far, enter, ip, wait_readable};

const PORT: u16 = 1985;
const A: [&str; 2] = ["192.0.2.1", "fd00::1"];
const B: [&str; 2] = ["192.0.2.2", "fd00::2"];

fn addresses(ips: [&str; 2]) -> Vec<SocketAddr> {
    ips.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), PORT)).collect()
}

fn open(own: [&str; 2]) -> PeerSocket {
    PeerSocket::open(&addresses(own), vec![addresses(A), addresses(B)])
}

fn add(ips: [&str; 2], interface: &str) {
    ip(&format!("addr add {}/24 dev {interface}", ips[0]));
    ip(&format!("addr add {}/64 dev {interface} nodad", ips[1]));
}

/// Two hosts with two addresses each. The sockets are opened before the addresses exist. The first
/// host has another address, which the kernel would choose as the source by default.
fn cable() -> (PeerSocket, PeerSocket, Far) {
    enter();
    let far = Far::with("v1");
    let (a, b) = (open(A), far.run(|| open(B)));
    ip("addr add 192.0.2.100/24 dev v0");
    add(A, "v0");
    far.run(|| add(B, "v1"));
    learn_neighbours();
    (a, b, far)
}

/// Sends to the other host until its kernel refuses the datagram. Then both kernels know each
/// other's hardware addresses. Otherwise the first datagram could be lost, because the kernel
/// repeats a lost ARP request only after a second.
fn learn_neighbours() {
    for (own, other) in A.into_iter().zip(B) {
        let socket = UdpSocket::bind(SocketAddr::new(own.parse().unwrap(), 0)).unwrap();
        socket.connect(SocketAddr::new(other.parse().unwrap(), 9)).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        let reached = (0..100).any(|_| {
            socket.send(&[]).is_err_and(refused) || socket.recv(&mut []).is_err_and(refused)
        });
        assert!(reached, "{other} cannot be reached from {own}");
    }
}

type Datagram = (usize, IpAddr, Vec<u8>);

/// All datagrams that `socket` receives until it is silent for a while.
fn receive_all(socket: &mut PeerSocket) -> Vec<Datagram> {
    let mut all = Vec::new();
    let mut buffers = Buffers::default();
    for path in 0..2 {
        loop {
            let (_, fd) = socket.fds().nth(path).unwrap();
            if !wait_readable(&fd, 200) {
                break;
            }
            let taken = socket.receive(path, &mut buffers, 20, &mut |got| {
                all.push((got.path, got.from, got.bytes.to_vec()));
            });
            assert!((1..=20).contains(&taken.unwrap()));
        }
    }
    all
}

fn datagram(path: usize, source: [&str; 2], bytes: &[u8]) -> Datagram {
    (path, source[path].parse().unwrap(), bytes.to_vec())
}

#[test]
fn each_datagram_is_sent_over_every_path_from_the_address_of_that_path() {
    let (mut a, mut b, _far) = cable();
    let sent = a.send(&[(VoterIx(1), b"first"), (VoterIx(1), b"second"), (VoterIx(7), b"nobody")]);
    assert_eq!((sent.sent, sent.failed), (4, 0), "{:?}", sent.error);
    let expected = [(0, "first"), (0, "second"), (1, "first"), (1, "second")];
    let expected: Vec<_> =
        expected.iter().map(|(path, text)| datagram(*path, A, text.as_bytes())).collect();
    assert_eq!(receive_all(&mut b), expected);
    // A datagram of the maximum length.
    let long = [7; MAX_DATAGRAM];
    assert_eq!(b.send(&[(VoterIx(0), &long)]).sent, 2);
    assert_eq!(receive_all(&mut a), [datagram(0, B, &long), datagram(1, B, &long)]);
    assert_eq!((a.counters(), b.counters()), (Counters::default(), Counters::default()));
}

#[test]
fn a_path_works_as_soon_as_its_address_exists() {
    enter();
    let far = Far::with("v1");
    let (a, mut b) = (open(A), far.run(|| open(B)));
    far.run(|| add(B, "v1"));
    let sent = a.send(&[(VoterIx(1), b"too early")]);
    assert_eq!((sent.sent, sent.failed), (0, 2));
    assert!(sent.error.is_some());
    add(A, "v0");
    learn_neighbours();
    assert_eq!(a.send(&[(VoterIx(1), b"now")]).sent, 2);
    assert_eq!(receive_all(&mut b), [datagram(0, A, b"now"), datagram(1, A, b"now")]);
    // One path is gone. The other still works.
    ip("addr del 192.0.2.1/24 dev v0");
    let sent = a.send(&[(VoterIx(1), b"half")]);
    assert_eq!((sent.sent, sent.failed), (1, 1));
    assert_eq!(receive_all(&mut b), [datagram(1, A, b"half")]);
    ip("addr add 192.0.2.1/24 dev v0");
    learn_neighbours();
    assert_eq!(a.send(&[(VoterIx(1), b"again")]).sent, 2);
    assert_eq!(receive_all(&mut b).len(), 2);
}

#[test]
fn datagrams_from_strangers_and_too_long_ones_are_dropped_and_counted() {
    let (_a, mut b, _far) = cable();
    let to = SocketAddr::new(B[0].parse().unwrap(), PORT);
    let stranger = UdpSocket::bind("192.0.2.100:0").unwrap();
    stranger.send_to(b"let me in", to).unwrap();
    let voter = UdpSocket::bind("192.0.2.1:0").unwrap();
    voter.send_to(&[0; MAX_DATAGRAM + 1], to).unwrap();
    voter.send_to(&[0; 9000], to).unwrap();
    voter.send_to(b"", to).unwrap();
    voter.send_to(b"fine", to).unwrap();
    assert_eq!(receive_all(&mut b), [datagram(0, A, b""), datagram(0, A, b"fine")]);
    assert_eq!(b.counters(), Counters { malformed: 2, foreign: 1, overflow: 0 });
}

#[test]
fn datagrams_lost_in_a_full_buffer_are_counted() {
    let (a, mut b, _far) = cable();
    let mut sent = 0;
    for _ in 0..100 {
        sent += a.send(&[(VoterIx(1), &[1; MAX_DATAGRAM][..]); 64]).sent;
    }
    let all = receive_all(&mut b).len();
    assert!(all > 400, "{all}: the buffers are too small for a burst");
    // The kernel reports lost datagrams together with the next one that it delivers.
    a.send(&[(VoterIx(1), b"after")]);
    assert_eq!(receive_all(&mut b).len(), 2);
    let lost = usize::try_from(b.counters().overflow).unwrap();
    assert_eq!(all + lost, sent);
}

#[test]
fn a_port_in_use_is_opened_as_soon_as_it_is_free() {
    let (a, _b, _far) = cable();
    let mut late = PeerSocket::open(&addresses(A), Vec::new());
    assert!(!late.retry());
    let error = late.missing().next().unwrap();
    assert_eq!(error.source.kind(), io::ErrorKind::AddrInUse);
    assert!(error.to_string().starts_with("192.0.2.1:1985: bind: "), "{error}");
    drop(a);
    assert!(late.retry());
    assert_eq!((late.missing().count(), late.fds().count()), (0, 2));
}

/// Sockets and channels together: the channels establish a session, accept each message once, and
/// know which paths work.
#[test]
fn two_voters_exchange_messages_over_both_paths() {
    let (a, b, _far) = cable();
    let keys = || Keyring::parse(b"000102030405060708090a0b0c0d0e0f").unwrap();
    let new =
        |ix, run| Channel::new(VoterIx(ix), "lb", keys(), Incarnation(run), NameId::numbered(2));
    let mut ends = [(a, new(0, 1)), (b, new(1, 2))];
    let (mut opened, mut buffers) = (Vec::new(), Buffers::default());
    let mut round = |ends: &mut [(PeerSocket, Channel); 2]| {
        for (ix, (socket, channel)) in ends.iter_mut().enumerate() {
            let (mut out, now) = (Vec::new(), clock::now());
            channel.tick(now, &mut out);
            for path in 0..2 {
                let mut sink = |got: vipd_linux::net::peer::Received<'_>| {
                    opened.push((ix, channel.open(now, got.path, got.bytes, &mut out)));
                };
                socket.receive(path, &mut buffers, 100, &mut sink).unwrap();
            }
            let batch: Vec<_> = out.iter().map(|d| (d.to, d.bytes.as_slice())).collect();
            assert_eq!(socket.send(&batch).failed, 0);
        }
        opened.clone()
    };
    let start = clock::now();
    while ends.iter().enumerate().any(|(ix, (_, channel))| {
        let peer = VoterIx(1 - u8::try_from(ix).unwrap());
        [0, 1].iter().any(|path| channel.heard(peer, *path).is_none())
    }) {
        assert!(clock::now().since(start) < Duration::from_secs(20), "{ends:?}");
        round(&mut ends);
        for ix in [0, 1] {
            let (socket, channel) = &mut ends[ix];
            let (to, mut bytes) = (VoterIx(1 - u8::try_from(ix).unwrap()), Vec::new());
            if channel.seal_any(to, b"nonsense", &mut bytes).is_some() {
                socket.send(&[(to, &bytes)]);
            }
        }
    }
    let opened = round(&mut ends);
    for ix in [0, 1] {
        let count = |matches: &dyn Fn(&Result<Opened, Dropped>) -> bool| {
            opened.iter().filter(|(at, opened)| *at == ix && matches(opened)).count()
        };
        assert_eq!(count(&|o| matches!(o, Ok(Opened::Up { .. }))), 1);
        assert!(
            count(&|o| *o == Err(Dropped::Malformed)) > 0,
            "nonsense with a valid signature is dropped"
        );
        assert!(count(&|o| *o == Err(Dropped::Duplicate)) > 0);
        assert_eq!(count(&|o| *o == Err(Dropped::BadTag)), 0);
    }
}

#[test]
fn voters_reach_each_other_although_another_program_uses_the_port_of_one() {
    enter();
    let far = Far::with("v1");
    let taken = ["0.0.0.0", "::"].map(|ip| UdpSocket::bind((ip, PORT)));
    // If IPv6 sockets include IPv4, the second bind fails.
    assert!(taken[0].is_ok());
    let (mut a, mut b) = (open(A), far.run(|| open(B)));
    assert!(a.missing().next().is_some() && a.is_complete());
    add(A, "v0");
    far.run(|| add(B, "v1"));
    learn_neighbours();
    assert_eq!(a.send(&[(VoterIx(1), b"from a")]).failed, 0);
    assert_eq!(b.send(&[(VoterIx(0), b"from b")]).failed, 0);
    let payloads = |datagrams: Vec<Datagram>| {
        datagrams.into_iter().map(|(_, _, bytes)| bytes).collect::<Vec<_>>()
    };
    assert_eq!(payloads(receive_all(&mut b)), [b"from a"; 2]);
    assert_eq!(payloads(receive_all(&mut a)), [b"from b"; 2]);
    drop(taken);
    assert!(a.retry() && a.missing().next().is_none());
    assert_eq!(b.send(&[(VoterIx(0), b"again")]).failed, 0);
    assert_eq!(payloads(receive_all(&mut a)), [b"again"; 2]);
}
