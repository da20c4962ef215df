//! The gates of the old host and of the new holder during a graceful move.

use std::net::{TcpListener, TcpStream};

use vipd_data::event::drain::{DrainAddress, Forward};
use vipd_formats::types::Mac;

use super::frames::{
    ALL, BROADCAST, IPV6, OTHER6, Tap, arp, checksum, ethernet, marker, packet4, packet6,
    solicitation,
};
use super::*;
use crate::namespace::{index, ip};

const OLD_HOST: [u8; 6] = [2, 0, 0, 0, 0, 1];
const OWN4: [u8; 4] = [192, 0, 2, 1];
const OWN6: [u16; 8] = [0x2001, 0xdb8, 1, 2, 3, 4, 5, 6];
const SERVICE: u16 = 80;
const TCP: u8 = 6;
const FIN: u8 = 1;
const SYN: u8 = 2;
const RST: u8 = 4;
const ACK: u8 = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    OldHost,
    NewHolder,
}

/// Which hosts get a packet that arrives at the new holder.
#[derive(Debug, PartialEq, Eq)]
enum Fate {
    Kept,
    Forwarded,
    Both,
    Lost,
}

/// A host with a drain for the address of one family.
struct Host {
    cable: Cable,
    gate: Gate,
    slots: Slots,
    slot: u16,
    address: DrainAddress,
    behind_gate: Tap,
    wire: Tap,
}

/// Runs `test` for both families, and with both ways to attach the gate.
fn on_each(role: Role, test: impl Fn(&mut Host) + Sync) {
    for mode in [None, Some(Mode::Clsact)] {
        for vip in [VIP4.into(), VIP6.into()] {
            std::thread::scope(|scope| {
                let thread = std::thread::Builder::new().name(format!("{mode:?}, {vip}"));
                thread.spawn_scoped(scope, || test(&mut Host::new(role, mode, vip))).unwrap();
            });
        }
    }
}

impl Host {
    fn new(role: Role, mode: Option<Mode>, vip: IpAddr) -> Self {
        let cable = Cable::new();
        let (gate, slots, slot) = gate(&Pins::new(), mode);
        let (own, kind) = if vip.is_ipv4() { (OWN4.into(), IPV4) } else { (OWN6.into(), IPV6) };
        let forward = Forward { interface: cable.index, from: Mac(cable.mac), to: Mac(OLD_HOST) };
        let forward = (role == Role::NewHolder).then_some(forward);
        let address = DrainAddress { ip: vip, own: Some(own), forward };
        let behind_gate = Tap::open(cable.index, kind);
        let wire = cable.far.run(|| Tap::open(index("v1"), ALL));
        slots.set_has_drain(slot, true);
        let host = Self { cable, gate, slots, slot, address, behind_gate, wire };
        host.renew(1);
        host
    }

    fn renew(&self, id: u64) {
        let deadline = clock::boot() + LONG;
        self.gate.drains().open_until(&self.address, id, deadline).unwrap();
        if self.address.forward.is_some() {
            self.slots.open_until(self.slot, deadline);
        }
    }

    /// Ends the drain in each possible way. `works` says whether it is in effect.
    fn check_every_end(&self, works: impl Fn() -> bool) {
        let drains = self.gate.drains();
        let soon = clock::boot() + Duration::from_millis(20);
        for deadline in [soon, soon + 10 * LONG] {
            assert!(works());
            drains.open_until(&self.address, 1, deadline).unwrap();
            while clock::boot() < soon {
                std::thread::yield_now();
            }
            assert!(!works(), "{deadline:?}");
            self.renew(1);
        }
        drains.shut(self.address.ip).unwrap();
        assert!(!works(), "shut");
        self.renew(1);
        self.slots.set_has_drain(self.slot, false);
        assert!(!works(), "the slot has no drain");
    }

    /// A frame between a client and the address.
    fn frame(&self, way: Way, protocol: u8, data: &[u8]) -> Vec<u8> {
        let mut ends = [(OTHER4, OTHER6), (VIP4, VIP6)];
        ends.rotate_left(usize::from(way == Way::Out));
        let [from, to] = ends;
        if self.address.ip.is_ipv6() {
            return ethernet(self.cable.mac, IPV6, &packet6(from.1, to.1, protocol, data));
        }
        let mut packet = packet4(from.0, to.0, &data[8..]);
        packet[9] = protocol;
        packet[20..].copy_from_slice(data);
        ethernet(self.cable.mac, IPV4, &packet)
    }

    fn segment(&self, way: Way, port: u16, flags: u8) -> Vec<u8> {
        let ports = [port, SERVICE].map(u16::to_be_bytes).concat();
        self.frame(way, TCP, &[&ports[..], &[0; 8], &[0x50, flags], &[0; 6]].concat())
    }

    /// An incoming ICMP message, whose type and code depend on the family.
    fn icmp(&self, v4: [u8; 2], v6: [u8; 2]) -> Vec<u8> {
        let (protocol, kind) = if self.address.ip.is_ipv4() { (1, v4) } else { (58, v6) };
        self.frame(Way::In, protocol, &[&kind[..], &[0; 54]].concat())
    }

    fn passes(&self, way: Way, frame: &[u8]) -> bool {
        self.cable.passes(&self.gate, way, frame)
    }

    /// Sends a frame, and returns all that the far end has seen since.
    fn on_wire(&self, way: Way, frame: &[u8]) -> Vec<Vec<u8>> {
        while self.wire.next(0).or_else(|| self.behind_gate.next(0)).is_some() {}
        if way == Way::In {
            self.passes(way, frame);
        } else {
            self.cable.send(frame);
        }
        let end = [marker(), b"end".to_vec()].concat();
        self.cable.send(&end);
        std::iter::repeat_with(|| self.wire.next(5000).unwrap()).take_while(|f| *f != end).collect()
    }

    fn fate(&self, frame: &[u8]) -> Fate {
        let forwarded = [&OLD_HOST, &self.cable.mac, &frame[12..]].concat();
        let is_forwarded = self.on_wire(Way::In, frame).contains(&forwarded);
        let is_kept =
            std::iter::from_fn(|| self.behind_gate.next(0)).any(|f| f[12..] == frame[12..]);
        match (is_kept, is_forwarded) {
            (true, false) => Fate::Kept,
            (false, true) => Fate::Forwarded,
            (true, true) => Fate::Both,
            (false, false) => Fate::Lost,
        }
    }

    #[track_caller]
    fn expect(&self, port: u16, flags: &[u8], fate: &Fate) {
        for flags in flags {
            assert_eq!(&self.fate(&self.segment(Way::In, port, *flags)), fate, "flags {flags}");
        }
    }

    /// Opens a real connection while this host holds the address and has no drain.
    fn connect(&self) -> (TcpListener, TcpStream, TcpStream) {
        self.slots.set_has_drain(self.slot, false);
        self.slots.open_until(self.slot, clock::boot() + LONG);
        ip("addr add 192.0.2.9/24 dev v0");
        ip("addr add 2001:db8::9/64 dev v0 nodad");
        let listener = TcpListener::bind((self.address.ip, SERVICE)).unwrap();
        let client = self.cable.far.run(|| {
            ip("addr add 192.0.2.8/24 dev v1");
            ip("addr add 2001:db8::8/64 dev v1 nodad");
            TcpStream::connect((self.address.ip, SERVICE)).unwrap()
        });
        let (server, _) = listener.accept().unwrap();
        self.slots.set_has_drain(self.slot, true);
        (listener, client, server)
    }
}

#[test]
fn the_old_host_passes_tcp_but_nothing_that_brings_a_client_or_claims_the_address() {
    on_each(Role::OldHost, |host| {
        for way in [Way::In, Way::Out] {
            for flags in [ACK, FIN | ACK, RST, SYN | ACK] {
                assert!(host.passes(way, &host.segment(way, 1, flags)), "{way:?} {flags}");
            }
            for flags in [SYN, SYN | FIN, SYN | 0xc0] {
                assert_eq!(
                    host.passes(way, &host.segment(way, 1, flags)),
                    way == Way::Out,
                    "{flags}"
                );
            }
            assert!(!host.passes(way, &host.frame(way, 17, &[ACK; 20])), "{way:?} UDP");
            for (name, frame) in gated(host.cable.mac, way) {
                assert!(!host.passes(way, &frame), "{way:?} {name}");
            }
        }
    });
}

#[test]
fn the_new_holder_keeps_only_the_answers_to_its_own_openings() {
    on_each(Role::NewHolder, |host| {
        let answer = |acknowledged: u8| {
            let mut frame = host.segment(Way::In, 1, SYN | ACK);
            let last_byte_of_number = if host.address.ip.is_ipv4() { 45 } else { 65 };
            frame[last_byte_of_number] = acknowledged;
            host.fate(&frame)
        };
        assert_eq!(answer(1), Fate::Forwarded);

        assert!(host.passes(Way::Out, &host.segment(Way::Out, 1, SYN)));
        assert_eq!(answer(1), Fate::Kept);
        host.expect(1, &[ACK, ACK], &Fate::Kept);

        assert_eq!(answer(7), Fate::Forwarded, "the old host now uses the same port");
        host.expect(1, &[ACK], &Fate::Forwarded);
    });
}

#[test]
fn options_and_fragments_hide_no_syn_from_the_old_host() {
    let host = Host::new(Role::OldHost, None, VIP4.into());
    for flags in [SYN, ACK] {
        let mut frame = host.segment(Way::In, 1, flags);
        frame[14] += 4;
        frame.splice(34..34, [ACK; 16]);
        assert_eq!(host.passes(Way::In, &frame), flags == ACK);
    }
    for offset in [1, 2] {
        let mut fragment = host.segment(Way::In, 1, ACK);
        fragment[21] = offset;
        assert_eq!(host.passes(Way::In, &fragment), offset == 2);
    }
}

#[test]
fn the_old_host_does_not_use_the_virtual_mac() {
    on_each(Role::OldHost, |host| {
        let family = if host.address.ip.is_ipv4() { Family::V4 } else { Family::V6 };
        let mac = VirtualMac { link: host.cable.index.0, family, vrid: VrId::new(51).unwrap() };
        let entries = [(mac.entry(), host.slot), (host.address.ip, host.slot)];
        host.gate.set_addresses(&entries.into()).unwrap();
        host.slots.set_virtual_mac(host.slot, Some(mac));
        for (way, place) in [(Way::In, 0..6), (Way::Out, 6..12)] {
            let mut frame = host.segment(way, 1, ACK);
            assert!(host.passes(way, &frame) && host.on_wire(way, &frame).contains(&frame));
            frame[place].copy_from_slice(&mac.mac().0);
            assert!(!host.passes(way, &frame), "{way:?}");
        }
    });
}

#[test]
fn the_old_host_asks_for_neighbours_with_its_own_address() {
    let solicit = |from| {
        let mut frame = solicitation(from, OTHER6);
        // The rest of the pseudo-header: the length and the protocol.
        let sum = checksum(&[&frame[22..], &[0, 24, 0, 58]].concat());
        frame[56..58].copy_from_slice(&sum);
        frame
    };
    on_each(Role::OldHost, |host| {
        let [sent, renamed] = if host.address.ip.is_ipv4() {
            [VIP4, OWN4.into()].map(|from| arp(BROADCAST, 1, from, OTHER4))
        } else {
            [VIP6, OWN6.into()].map(solicit)
        };
        host.check_every_end(|| {
            let seen = host.on_wire(Way::Out, &sent);
            assert!(!seen.contains(&sent));
            seen.contains(&renamed)
        });
    });
}

#[test]
fn the_packet_filter_lets_the_old_host_finish_a_connection() {
    on_each(Role::OldHost, |host| {
        vipd_linux::gate::Deny::open("vipd-test").unwrap().set(&[host.address.ip].into()).unwrap();
        let (_listener, client, server) = host.connect();
        host.slots.shut(host.slot);
        for (mut from, to) in [(&client, &server), (&server, &client)] {
            std::io::Write::write_all(&mut from, b"!").unwrap();
            to.set_read_timeout(Some(LONG)).unwrap();
            assert_eq!(to.peek(&mut [0]).unwrap(), 1);
        }
    });
}

#[test]
fn the_new_holder_forwards_segments_unless_it_saw_their_syn() {
    on_each(Role::NewHolder, |host| {
        host.expect(1, &[ACK, FIN | ACK, RST, SYN | ACK], &Fate::Forwarded);
        // The client uses the port again.
        host.expect(1, &[SYN, ACK, ACK, FIN | ACK, ACK], &Fate::Kept);
        host.expect(2, &[ACK], &Fate::Forwarded);
        assert_eq!(host.fate(&host.frame(Way::In, 17, &[ACK; 20])), Fate::Kept);
        // What it saw in one drain does not count in the next.
        host.renew(2);
        host.expect(1, &[ACK], &Fate::Forwarded);
        host.slots.shut(host.slot);
        host.expect(1, &[ACK, SYN], &Fate::Lost);
    });
}

#[test]
fn the_new_holder_keeps_the_segments_of_its_sockets() {
    on_each(Role::NewHolder, |host| {
        let (_listener, client, _server) = host.connect();
        host.expect(client.local_addr().unwrap().port(), &[ACK], &Fate::Kept);
        host.expect(1, &[ACK], &Fate::Forwarded);
    });
}

/// A connection that NAT hands to a container has no socket on the host.
#[test]
fn short_connections_do_not_displace_an_idle_one_without_a_socket() {
    on_each(Role::NewHolder, |host| {
        host.expect(1, &[SYN, ACK], &Fate::Kept);
        let mut frames = [SYN, ACK, FIN | ACK, ACK].map(|flags| host.segment(Way::In, 0, flags));
        let at = if host.address.ip.is_ipv4() { 34 } else { 54 };
        for port in 10_000..60_000_u16 {
            for frame in &mut frames {
                frame[at..at + 2].copy_from_slice(&port.to_be_bytes());
                host.wire.send_as(frame, 0);
            }
            // A busy kernel drops frames if more than 1,000 wait for it, so this lets it catch up.
            if port % 100 == 0 {
                assert!(host.passes(Way::In, &frames[3]));
                host.renew(1);
            }
        }
        host.expect(1, &[ACK], &Fate::Kept);
        host.expect(59_999, &[ACK], &Fate::Kept);
    });
}

#[test]
fn packet_too_big_reaches_both_hosts_and_ping_only_the_new_holder() {
    let too_big = |host: &Host| host.icmp([3, 4], [2, 0]);
    let ping = |host: &Host| host.icmp([8, 0], [128, 0]);
    on_each(Role::NewHolder, |host| {
        assert_eq!([host.fate(&too_big(host)), host.fate(&ping(host))], [Fate::Both, Fate::Kept]);
    });
    on_each(Role::OldHost, |host| {
        assert!(host.passes(Way::In, &too_big(host)) && !host.passes(Way::In, &ping(host)));
    });
}

#[test]
fn a_drain_ends_at_its_deadline_or_when_it_is_shut() {
    for way in [Way::In, Way::Out] {
        on_each(Role::OldHost, |host| {
            host.check_every_end(|| host.passes(way, &host.segment(way, 1, ACK)));
        });
    }
    on_each(Role::NewHolder, |host| {
        host.check_every_end(|| host.fate(&host.segment(Way::In, 1, ACK)) != Fate::Kept);
    });
}
