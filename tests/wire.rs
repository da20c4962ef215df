//! Recorded packets of other implementations. vipd must read them correctly and write the same
//! bytes.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use pnet_packet::Packet;
use pnet_packet::ethernet::EthernetPacket;
use pnet_packet::ipv4::Ipv4Packet;
use pnet_packet::ipv6::Ipv6Packet;
use vipd_formats::types::{Centis, Mac, Priority, Version, VrId};
use vipd_formats::wire::announce::{self, Kind, Neighbour};
use vipd_formats::wire::vrrp::{self, Expect, Flavour, Meta, ParseError, Template};

const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 100));
const VIP6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100);

/// The meaning of a recorded packet. The bytes are in `tests/golden/vrrp.json`.
struct Golden {
    name: &'static str,
    version: Version,
    vrid: u8,
    priority: u8,
    interval: u16,
    flavour: Flavour,
    password: Option<[u8; 8]>,
    addresses: Vec<IpAddr>,
}

#[rustfmt::skip]
fn goldens() -> Vec<Golden> {
    use Flavour::{Plain, Pseudo};
    use Version::{V2, V3};
    let one = || vec![VIP];
    let three = || ["192.0.2.100", "192.0.2.101", "198.51.100.1"].map(ip).to_vec();
    let six = || vec![ip("fe80::200:5eff:fe00:207"), VIP6.into()];
    let pass = Some(*b"vipd1234");
    let rows = [
        ("g1_v2_noauth", V2, 51, 100, 100, Plain, None, one()),
        ("g2_v2_pass", V2, 51, 150, 100, Plain, pass, one()),
        ("g3a_v3_ipv4_pseudo", V3, 7, 200, 100, Pseudo, None, one()),
        ("g3b_v3_ipv4_rfc9568", V3, 7, 200, 100, Plain, None, one()),
        ("g4_v3_ipv6", V3, 7, 200, 100, Pseudo, None, six()),
        ("g5a_v3_prio0_pseudo", V3, 7, 0, 100, Pseudo, None, one()),
        ("g5b_v2_prio0", V2, 51, 0, 100, Plain, None, one()),
        ("g6a_v3_ipv4_3vips_25cs_pseudo", V3, 9, 254, 25, Pseudo, None, three()),
        ("g6b_v3_ipv4_3vips_25cs_rfc9568", V3, 9, 254, 25, Plain, None, three()),
        ("g6c_v2_3vips", V2, 9, 254, 300, Plain, None, three()),
        ("g7_v3_ipv4_max_interval_owner", V3, 255, 255, 4095, Pseudo, None, vec![ip("192.0.2.11")]),
    ];
    rows.map(|(name, version, vrid, priority, interval, flavour, password, addresses)| Golden {
        name, version, vrid, priority, interval, flavour, password, addresses,
    })
    .into()
}

impl Golden {
    fn template(&self) -> Template {
        let (vrid, interval) = (VrId::new(self.vrid).unwrap(), Centis::new(self.interval).unwrap());
        Template::new(self.version, vrid, interval, &self.addresses, self.password).unwrap()
    }

    fn expect(&self) -> Expect {
        Expect { version: self.version, min_hops: vrrp::HOPS, password: self.password }
    }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// The bytes in `field` of the recorded packet `name`.
fn golden(name: &str, field: &str) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/vrrp.json");
    let all: Vec<serde_json::Value> =
        serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap();
    let one = all.iter().find(|g| g["name"] == name).unwrap();
    let hex = one[field].as_str().unwrap();
    (0..hex.len()).step_by(2).map(|i| u8::from_str_radix(&hex[i..i + 2], 16).unwrap()).collect()
}

/// The packet as the kernel would deliver it: its addresses and hop limit, and its payload without
/// padding.
fn received(name: &str) -> (Meta, Vec<u8>) {
    let frame = golden(name, "frame_hex");
    let ethernet = EthernetPacket::new(&frame).unwrap();
    if let (0x0800, Some(ip)) = (ethernet.get_ethertype().0, Ipv4Packet::new(ethernet.payload())) {
        let (src, dst) = (ip.get_source().into(), ip.get_destination().into());
        (Meta { src, dst, hops: ip.get_ttl() }, ip.payload().to_vec())
    } else {
        let ip = Ipv6Packet::new(ethernet.payload()).unwrap();
        let (src, dst) = (ip.get_source().into(), ip.get_destination().into());
        (Meta { src, dst, hops: ip.get_hop_limit() }, ip.payload().to_vec())
    }
}

#[test]
fn recorded_adverts_are_read_correctly() {
    for want in goldens() {
        let (meta, bytes) = received(want.name);
        assert_eq!(bytes, golden(want.name, "vrrp_hex"), "{}", want.name);
        let got = vrrp::parse(&meta, &want.expect(), &bytes).unwrap();
        assert_eq!(got.vrid.get(), want.vrid, "{}", want.name);
        assert_eq!(got.priority, Priority(want.priority), "{}", want.name);
        assert_eq!(got.interval.get(), want.interval, "{}", want.name);
        assert_eq!(got.flavour, want.flavour, "{}", want.name);
        assert!(got.addresses().eq(want.addresses.iter().copied()), "{}", want.name);
        assert_eq!(got.first_is_link_local(), want.name == "g4_v3_ipv6", "{}", want.name);
        assert_eq!(vrrp::peek_vrid(&bytes), VrId::new(want.vrid), "{}", want.name);
    }
}

#[test]
fn recorded_adverts_are_written_byte_for_byte() {
    let mut buf = vec![0xa5; 64];
    let (place, room) = (buf.as_ptr(), buf.capacity());
    for want in goldens() {
        let (meta, bytes) = received(want.name);
        buf.fill(0xa5);
        buf.truncate(5);
        let template = want.template();
        template.emit(Priority(want.priority), want.flavour, meta.src, meta.dst, &mut buf);
        assert_eq!(buf[..5], [0xa5; 5], "{}: earlier bytes stay", want.name);
        assert_eq!(buf[5..], bytes, "{}", want.name);
        assert_eq!(template.len(), bytes.len(), "{}", want.name);
        buf.resize(64, 0xa5);
    }
    assert_eq!((buf.as_ptr(), buf.capacity()), (place, room), "nothing was allocated");
}

/// Every bit of an advert matters. The only exceptions are the reserved bits with a matching
/// checksum, and padding.
#[test]
fn an_advert_with_any_flipped_bit_is_refused() {
    for want in goldens() {
        let (meta, good) = received(want.name);
        for bit in 0..good.len() * 8 {
            let mut bytes = good.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let got = vrrp::parse(&meta, &want.expect(), &bytes);
            assert!(got.is_err(), "{} bit {bit}: {got:?}", want.name);
        }
        for cut in 0..good.len() {
            let got = vrrp::parse(&meta, &want.expect(), &good[..cut]);
            assert!(matches!(got, Err(ParseError::Length { .. })), "{} cut at {cut}", want.name);
        }
        let mut padded = good.clone();
        padded.extend([0xff; 4]);
        assert!(vrrp::parse(&meta, &want.expect(), &padded).is_ok(), "{} padded", want.name);
    }
}

/// The checksum is adapted to the reserved bits, so that only their meaning is tested.
#[test]
fn the_reserve_nibble_is_ignored() {
    let g3b = &goldens()[3];
    let (meta, mut bytes) = received(g3b.name);
    let interval = vrrp::parse(&meta, &g3b.expect(), &bytes).unwrap().interval;
    for reserve in 0..16u16 {
        bytes[4] = u8::try_from(reserve << 4).unwrap();
        // 0x442e - 0xf000 needs a borrow. In one's complement arithmetic it is subtracted at the
        // end.
        let (sum, borrow) = 0x442e_u16.overflowing_sub(reserve << 12);
        bytes[6..8].copy_from_slice(&(sum - u16::from(borrow)).to_be_bytes());
        let got = vrrp::parse(&meta, &g3b.expect(), &bytes).unwrap();
        assert_eq!(got.interval, interval, "reserve {reserve:x}");
    }
}

#[test]
fn the_checksum_of_a_unicast_advert_includes_its_destination() {
    let template = goldens()[2].template();
    let (src, dst) = (ip("192.0.2.11"), ip("192.0.2.12"));
    let mut buf = Vec::new();
    template.emit(Priority(200), Flavour::Pseudo, src, dst, &mut buf);
    let parsed = |dst| {
        vrrp::parse(&Meta { src, dst, hops: vrrp::HOPS }, &goldens()[2].expect(), &buf).is_ok()
    };
    assert!(parsed(dst));
    assert!(!parsed(ip("224.0.0.18")));
}

#[test]
fn recorded_announcements_are_read_and_written_correctly() {
    let mac4 = Mac([0, 0, 0x5e, 0, 1, 7]);
    let arp = golden("x1_garp_request", "frame_hex");
    let IpAddr::V4(vip4) = VIP else { unreachable!() };
    assert_eq!(announce::gratuitous_arp(mac4, vip4)[..], arp);
    let claim = Neighbour { ip: VIP, mac: mac4, kind: Kind::Request };
    assert_eq!(announce::parse_arp(&arp), Some(claim));
    assert_eq!(announce::parse_nd(&arp), None);

    let mac6 = Mac([0, 0, 0x5e, 0, 2, 7]);
    let na = golden("x2_unsolicited_na", "frame_hex");
    assert_eq!(announce::unsolicited_na(mac6, VIP6, true)[..], na);
    let claim = Neighbour { ip: VIP6.into(), mac: mac6, kind: Kind::Reply };
    assert_eq!(announce::parse_nd(&na), Some(claim));
    assert_eq!(announce::parse_arp(&na), None);
    for bit in 20 * 8..na.len() * 8 {
        let mut flipped = na.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(announce::parse_nd(&flipped), None, "bit {bit}");
    }
}

proptest::proptest! {
    #[test]
    fn no_frame_makes_the_parsers_panic(
        mut frame in proptest::collection::vec(proptest::num::u8::ANY, 0..120), kind in 0..3u8,
    ) {
        let start: &[u8] = match kind {
            0 => &[],
            1 => &[0x08, 0x06, 0, 1, 8, 0, 6, 4, 0],
            _ => &[0x86, 0xdd, 0x60, 0, 0, 0, 0, 32, 58, 255],
        };
        for (to, from) in frame.iter_mut().skip(12).zip(start) {
            *to = *from;
        }
        let _ = announce::parse_arp(&frame);
        let _ = announce::parse_nd(&frame);
    }
}
