//! Where the gate is attached, and what happens if other programs change it there.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;

use super::frames::{OTHER4, OTHER6, VIP4, VIP6, packet4, packet6};
use super::*;
use crate::namespace::{Far, enter, index, ip};

fn tc(arguments: &str) -> String {
    let output = std::process::Command::new("tc").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "tc {arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_gate_stays_when_queueing_disciplines_are_deleted() {
    let cable = Cable::new();
    let (mut gate, _, _) = gate(&Pins::new(), Some(Mode::Tcx));
    tc("qdisc add dev v0 clsact");
    tc("qdisc del dev v0 clsact");
    ip("link set v0 down");
    ip("link set v0 up");
    cable.wait_until_connected();
    assert!(!cable.passes(&gate, Way::Out, &ipv4([0xff; 6], VIP4, OTHER4)));
    assert_eq!(gate.verify().changed, [].into());
}

#[test]
fn deleted_filters_are_detected_and_restored() {
    let cable = Cable::new();
    let (mut gate, _, _) = gate(&Pins::new(), Some(Mode::Clsact));
    assert_eq!(gate.verify().changed, [].into());
    let frame = ipv4([0xff; 6], VIP4, OTHER4);
    tc("qdisc del dev v0 clsact");
    assert!(cable.passes(&gate, Way::Out, &frame));
    let coverage = gate.verify();
    assert!(coverage.is_complete());
    assert_eq!(coverage.changed, [cable.index].into());
    assert!(!cable.passes(&gate, Way::Out, &frame));
    // Another program's filter that runs before the gate's.
    let other = "filter add dev v0 egress pref 1 protocol all bpf da bytecode";
    let code = ["1,6 0 0 4294967295,"];
    let mut other = std::process::Command::new("tc").args(other.split(' ').chain(code)).spawn();
    assert!(other.as_mut().unwrap().wait().unwrap().success());
    let coverage = gate.verify();
    assert_eq!(coverage.changed, [cable.index].into(), "{}", tc("filter show dev v0 egress"));
    assert!(!cable.passes(&gate, Way::Out, &frame));
}

#[test]
fn a_filter_stays_without_vipd_and_is_found_by_the_next_run() {
    let cable = Cable::new();
    let pins = Pins::new();
    let frame = ipv4([0xff; 6], VIP4, OTHER4);
    drop(gate(&pins, Some(Mode::Clsact)));
    let (mut gate, ..) = Gate::open(&pins.0, Some(Mode::Clsact)).unwrap();
    assert!(!cable.passes(&gate, Way::Out, &frame));
    let coverage = gate.cover(&list_links().unwrap());
    assert_eq!(coverage.changed, [].into());
    assert_eq!(coverage.links.get(&cable.index), Some(&Cover::Covered(Mode::Clsact)));
    gate.dismantle().unwrap();
    assert!(!tc("filter show dev v0 egress").contains("vipd"));
}

#[test]
fn the_gate_moves_itself_before_other_programs() {
    let cable = Cable::new();
    let pins = Pins::new();
    let (mut gate, _, _) = gate(&pins, Some(Mode::Tcx));
    // A second gate, closed as well, which took the first place.
    let (mut other, slots, _) = Gate::open(&pins.0.with_file_name("other"), None).unwrap();
    let slot = slots.claim(OWNER, clock::boot()).unwrap();
    other.set_addresses(&addresses(slot)).unwrap();
    cover(&mut other);
    let frame = ipv4([0xff; 6], VIP4, OTHER4);
    let counts = gate.drops().unwrap();
    cable.send(&frame);
    assert_eq!(gate.drops().unwrap(), counts, "the second gate drops the frame");
    assert_eq!(other.drops().unwrap()[1], 1);
    let coverage = gate.verify();
    assert!(coverage.is_complete());
    assert_eq!(coverage.changed.len(), 2, "lo and v0: {coverage:?}");
    assert!(!cable.passes(&gate, Way::Out, &frame));
    assert_eq!(gate.verify().changed, [].into());
    assert_eq!(other.verify().changed.len(), 2);
}

/// A frame that passes the gate is still checked by the programs behind it.
#[test]
fn programs_behind_the_gate_still_see_its_frames() {
    let cable = Cable::new();
    let pins = Pins::new();
    let frame = ipv4([0xff; 6], VIP4, OTHER4);
    for mode in [Mode::Clsact, Mode::Tcx] {
        let at = |name| pins.0.with_file_name(format!("{mode:?}-{name}"));
        let (mut behind, slots, _) = Gate::open(&at("behind"), Some(mode)).unwrap();
        behind.set_addresses(&addresses(slots.claim(OWNER, clock::boot()).unwrap())).unwrap();
        cover(&mut behind);
        let (mut first, slots, _) = Gate::open(&at("first"), Some(mode)).unwrap();
        let slot = slots.claim(OWNER, clock::boot()).unwrap();
        first.set_addresses(&addresses(slot)).unwrap();
        cover(&mut first);
        let counts = || [&first, &behind].map(|gate| gate.drops().unwrap()[1]);
        cable.send(&frame);
        assert_eq!(counts(), [1, 0], "{mode:?}");
        slots.open_until(slot, clock::boot() + LONG);
        cable.send(&frame);
        assert_eq!(counts(), [1, 1], "{mode:?}");
        first.dismantle().unwrap();
        behind.dismantle().unwrap();
    }
}

#[test]
fn a_new_interface_gets_the_gate() {
    let cable = Cable::new();
    let pins = Pins::new();
    let (mut gate, _, _) = gate(&pins, None);
    let links = || std::fs::read_dir(&pins.0).unwrap().count();
    let before = links();
    ip("link add w0 type veth peer name w1");
    let coverage = gate.cover(&list_links().unwrap());
    assert!(coverage.is_complete());
    assert_eq!(coverage.changed, [index("w0"), index("w1")].into());
    assert_eq!(links(), before + 4);
    ip("link del w0");
    let coverage = gate.verify();
    assert!(!coverage.is_complete(), "two interfaces are gone: {coverage:?}");
    let coverage = gate.cover(&list_links().unwrap());
    assert!(coverage.is_complete() && coverage.changed.is_empty());
    assert_eq!(links(), before, "their pinned files are removed as well");
    let _ = cable;
}

#[test]
fn ports_of_a_bridge_have_no_gate_of_their_own() {
    enter();
    ip("link add br0 type bridge");
    let pins = Pins::new();
    let (mut gate, _, _) = gate(&pins, None);
    let skipped = || list_links().unwrap().into_iter().filter(|link| link.skip).collect::<Vec<_>>();
    assert_eq!(skipped(), []);
    ip("link set v0 master br0");
    let v0 = GateLink { index: index("v0"), name: "v0".into(), skip: true };
    assert_eq!(skipped(), [v0]);
    let coverage = gate.cover(&list_links().unwrap());
    assert!(coverage.is_complete() && !coverage.links.contains_key(&index("v0")));
    assert!(coverage.links.contains_key(&index("br0")));
    let pinned = format!("link-{}-in", index("v0"));
    assert!(!pins.0.join(pinned).exists());
}

#[test]
fn a_local_client_does_not_reach_a_closed_address() {
    enter();
    ip("addr add 192.0.2.9/32 dev lo");
    let (gate, slots, slot) = gate(&Pins::new(), None);
    let server = std::net::UdpSocket::bind("192.0.2.9:0").unwrap();
    server.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    let client = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let is_served = || {
        let _ = client.send_to(b"hello", server.local_addr().unwrap());
        server.recv(&mut [0; 16]).is_ok()
    };
    assert!(!is_served());
    slots.open_until(slot, clock::boot() + LONG);
    assert!(is_served());
    let _ = gate;
}

/// The packets of a tunnel have no Ethernet header.
#[test]
fn frames_of_the_address_pass_a_tunnel_only_while_the_gate_is_open() {
    enter();
    ip("tuntap add mode tun name t0");
    let mut tunnel = File::options().read(true).write(true).open("/dev/net/tun").unwrap();
    attach(&tunnel);
    ip("link set t0 up");
    ip("addr add 192.0.2.9/32 dev t0");
    ip("addr add 192.0.2.1/32 dev t0");
    ip("route add 192.0.2.8/32 dev t0");
    let (gate, slots, slot) = gate(&Pins::new(), None);
    let inward = [
        packet4(OTHER4, VIP4, b"hello"),
        packet6(OTHER6, VIP6, 59, &[0; 16]),
        // This packet has an ARP type where an Ethernet frame has its type.
        packet4([8, 6, 2, 8].into(), VIP4, b"hello"),
    ];
    for packet in inward {
        let before = gate.drops().unwrap();
        slots.shut(slot);
        tunnel.write_all(&packet).unwrap();
        assert_eq!(gate.drops().unwrap(), [before[0] + 1, before[1]], "{packet:x?}");
        slots.open_until(slot, clock::boot() + LONG);
        tunnel.write_all(&packet).unwrap();
        assert_eq!(gate.drops().unwrap(), [before[0] + 1, before[1]]);
    }
    let send = |from: &str| {
        let socket = std::net::UdpSocket::bind((from, 0)).unwrap();
        let _ = socket.send_to(from.as_bytes(), "192.0.2.8:9");
    };
    slots.shut(slot);
    send("192.0.2.9");
    send("192.0.2.1");
    slots.open_until(slot, clock::boot() + LONG);
    send("192.0.2.9");
    let mut senders = Vec::new();
    while senders.len() < 2 {
        let mut packet = [0; 2048];
        let length = tunnel.read(&mut packet).unwrap();
        if packet[0] == 0x45 {
            senders.push(String::from_utf8_lossy(&packet[28..length]).into_owned());
        }
    }
    assert_eq!(senders, ["192.0.2.1", "192.0.2.9"]);
}

/// With the source 8.0.x.x, a packet has the type of IPv4 where an Ethernet frame has its type.
#[test]
fn a_packet_in_a_tunnel_does_not_pass_as_the_frame_that_it_resembles() {
    enter();
    ip("tuntap add mode tun name t0");
    let mut tunnel = File::options().read(true).write(true).open("/dev/net/tun").unwrap();
    attach(&tunnel);
    ip("link set t0 up");
    let (mut gate, slots, slot) = gate(&Pins::new(), None);
    let source = [8, 0, 0x45, 0];
    gate.set_addresses(&[(VIP4.into(), slot), (source.into(), slot)].into()).unwrap();
    let mut packet = packet4(source.into(), VIP4, &[0; 40]);
    frames::Tap::open(index("t0"), 0).send_as(&packet, IPV4);
    tunnel.write_all(&packet).unwrap();
    assert_eq!(gate.drops().unwrap(), [1, 1]);

    // As a frame, it would now be a TCP segment that a draining host lets in.
    packet[20..24].copy_from_slice(&[0, 0, 64, 6]);
    packet[30..34].copy_from_slice(&VIP4.octets());
    let address =
        vipd_data::event::drain::DrainAddress { ip: VIP4.into(), own: None, forward: None };
    gate.drains().open_until(&address, 1, clock::boot() + LONG).unwrap();
    slots.set_has_drain(slot, true);
    tunnel.write_all(&packet).unwrap();
    assert_eq!(gate.drops().unwrap(), [2, 1]);
}

/// Connects `file` to the tunnel `t0`.
#[allow(unsafe_code, reason = "no safe API attaches to a tunnel")]
fn attach(file: &File) {
    // SAFETY: all zeroes are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_name[..2].copy_from_slice(&[b't', b'0'].map(u8::cast_signed));
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI).try_into().unwrap();
    // SAFETY: the request lives until the call returns. The kernel reads it and writes its name.
    let done = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
    assert_eq!(done, 0, "{}", std::io::Error::last_os_error());
}

/// The client is a container, a VPN client or a virtual machine on a host that does not hold the
/// address.
#[test]
fn a_client_behind_a_standby_reaches_the_holder() {
    let cable = Cable::new();
    for family in ["ipv4", "ipv6"] {
        std::fs::write(format!("/proc/sys/net/{family}/conf/all/forwarding"), "1").unwrap();
    }
    ip("link add w0 type veth peer name w1");
    ip("link set w0 up");
    let client = Far::with("w1");
    ip("addr add 192.0.2.8/24 dev v0");
    ip("addr add 198.51.100.1/24 dev w0");
    ip("-6 addr add 2001:db8::8/64 dev v0 nodad");
    ip("-6 addr add 2001:db8:1::1/64 dev w0 nodad");
    cable.far.run(|| {
        ip("addr add 192.0.2.9/24 dev v1");
        ip("-6 addr add 2001:db8::9/64 dev v1 nodad");
        ip("route add 198.51.100.0/24 via 192.0.2.8");
        ip("-6 route add 2001:db8:1::/64 via 2001:db8::8");
    });
    client.run(|| {
        ip("addr add 198.51.100.2/24 dev w1");
        ip("-6 addr add 2001:db8:1::2/64 dev w1 nodad");
        ip("route add default via 198.51.100.1");
        ip("-6 route add default via 2001:db8:1::1");
    });
    let reached = |to: &str| {
        let mut ping = std::process::Command::new("ping");
        client.run(|| ping.args(["-c1", "-W1", to]).output().unwrap().status.success())
    };
    let (_gate, _slots, _slot) = gate(&Pins::new(), None);
    // An interface needs some time after it was set up.
    let becomes_reachable = |to: &str| (0..5).any(|_| reached(to));
    assert!(becomes_reachable("192.0.2.9"), "IPv4");
    assert!(becomes_reachable("2001:db8::9"), "IPv6");
    // Frames that this host itself would answer are still dropped.
    ip("addr add 192.0.2.9/32 dev v0");
    ip("-6 addr add 2001:db8::9/128 dev v0 nodad");
    assert!(!reached("192.0.2.9") && !reached("2001:db8::9"));
}

#[test]
fn network_namespaces_do_not_share_a_gate() {
    let cable = Cable::new();
    let pins = Pins::new();
    drop(gate(&pins, Some(Mode::Tcx)));
    // The same directory and the same interface numbers, in another network namespace.
    enter();
    let (mut second, ..) = pins.open();
    let coverage = second.cover(&list_links().unwrap());
    assert!(coverage.is_complete());
    assert_eq!(
        coverage.changed.len(),
        3,
        "the links of the first namespace cannot be used: {coverage:?}"
    );
    let _: &Far = &cable.far;
}

#[test]
fn a_qdisc_or_filter_in_the_place_of_the_gate_is_named_and_not_changed() {
    let cable = Cable::new();
    let pins = Pins::new();
    let (mut gate, ..) = Gate::open(&pins.0, Some(Mode::Clsact)).unwrap();
    let state =
        || ["qdisc show dev v0", "filter show dev v0 ingress", "filter show dev v0 egress"].map(tc);
    for (qdisc, filter, named) in [
        ("ingress", "parent ffff: pref 7", "v0 has the qdisc `ingress`"),
        ("clsact", "ingress pref 1", "a `u32` filter has preference 1 on the ingress of v0"),
        ("clsact", "egress pref 1", "`tc filter del dev v0 egress pref 1`"),
    ] {
        tc(&format!("qdisc add dev v0 {qdisc}"));
        tc(&format!("filter add dev v0 {filter} protocol ip u32 match u32 0 0"));
        let before = state();
        let cover = gate.cover(&list_links().unwrap()).links.remove(&cable.index);
        assert!(matches!(&cover, Some(Cover::Failed(why)) if why.contains(named)), "{cover:?}");
        assert_eq!(state(), before);
        tc(&format!("qdisc del dev v0 {qdisc}"));
    }
    tc("qdisc add dev v0 clsact");
    tc("filter add dev v0 ingress pref 2 protocol ip u32 match u32 0 0");
    tc("filter add dev v0 ingress chain 5 pref 1 protocol ip u32 match u32 0 0");
    cover(&mut gate);
}
