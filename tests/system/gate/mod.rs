//! The kernel gate on real interfaces. The tests need root.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

mod deny;
mod drain;
mod frames;
mod interfaces;
mod persistence;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use frames::{Cable, IPV4, OTHER4, VIP4, VIP6, Way, free, gated, ipv4, ipv4_with};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use vipd_formats::config::VirtualMac;
use vipd_formats::types::{Family, Instant, VrId};
use vipd_linux::gate::{Cover, Gate, GateError, GateLink, Mode, Resumed, Slots, list_links};
use vipd_linux::system::clock;

/// Longer than any test takes.
const LONG: Duration = Duration::from_secs(50);
/// The owner of the slots that the tests claim.
const OWNER: u128 = 7 << 64 | 1;

/// A directory for the gate's pinned files in a mount namespace of its own, which ends with the
/// test's thread.
struct Pins(PathBuf);

impl Pins {
    fn new() -> Self {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        mount(Some("none"), "/mnt", Some("bpf"), MsFlags::empty(), None::<&str>).unwrap();
        Self("/mnt/gate".into())
    }

    fn open(&self) -> (Gate, Slots, Resumed) {
        Gate::open(&self.0, None).unwrap()
    }
}

/// Assigns both virtual addresses to `slot`.
fn addresses(slot: u16) -> BTreeMap<IpAddr, u16> {
    BTreeMap::from([(VIP4.into(), slot), (VIP6.into(), slot)])
}

/// A closed gate for both addresses on every interface.
fn gate(pins: &Pins, mode: Option<Mode>) -> (Gate, Slots, u16) {
    let (mut gate, slots, resumed) = Gate::open(&pins.0, mode).unwrap();
    assert_eq!(resumed.open, []);
    let slot = slots.claim(OWNER, clock::boot()).unwrap();
    gate.set_addresses(&addresses(slot)).unwrap();
    cover(&mut gate);
    (gate, slots, slot)
}

/// Attaches the gate to every interface.
fn cover(gate: &mut Gate) {
    let coverage = gate.cover(&list_links().unwrap());
    assert!(coverage.is_complete() && !coverage.links.is_empty(), "{coverage:?}");
}

/// Sends every kind of frame in both directions, with the gate closed and open.
fn check_every_frame(mode: Option<Mode>) {
    let cable = Cable::new();
    let (gate, slots, slot) = gate(&Pins::new(), mode);
    for way in [Way::In, Way::Out] {
        for (name, frame) in gated(cable.mac, way) {
            slots.shut(slot);
            assert!(!cable.passes(&gate, way, &frame), "{way:?}, shut: {name}: {frame:x?}");
            slots.open_until(slot, clock::boot() + LONG);
            assert!(cable.passes(&gate, way, &frame), "{way:?}, open: {name}: {frame:x?}");
        }
        slots.shut(slot);
        for (name, frame) in free(cable.mac, way) {
            assert!(cable.passes(&gate, way, &frame), "{way:?}, free: {name}: {frame:x?}");
        }
    }
}

#[test]
fn frames_of_the_address_pass_only_while_the_gate_is_open() {
    check_every_frame(None);
}

#[test]
fn frames_of_the_address_pass_only_while_a_clsact_gate_is_open() {
    check_every_frame(Some(Mode::Clsact));
}

/// These are the frames that a gateway forwards: they have none of the group's IP addresses.
#[test]
fn frames_of_a_virtual_mac_pass_only_while_the_gate_is_open() {
    let cable = Cable::new();
    let (mut gate, slots, slot) = gate(&Pins::new(), None);
    for family in [Family::V4, Family::V6] {
        let own = VirtualMac { link: cable.index.0, family, vrid: VrId::new(51).unwrap() };
        let other_router = VirtualMac { vrid: VrId::new(52).unwrap(), ..own };
        let other_link = VirtualMac { link: own.link + 100, ..other_router };
        gate.set_addresses(&[(own.entry(), slot), (other_link.entry(), slot)].into()).unwrap();
        for (way, place) in [(Way::In, 0..6), (Way::Out, 6..12)] {
            let frame = |mac: VirtualMac| {
                let mut frame = match family {
                    Family::V4 => ipv4([0xff; 6], OTHER4, OTHER4),
                    Family::V6 => frames::ipv6([0xff; 6], frames::OTHER6, frames::OTHER6),
                };
                frame[place.clone()].copy_from_slice(&mac.mac().0);
                frame
            };
            slots.open_until(slot, clock::boot() + LONG);
            assert!(cable.passes(&gate, way, &frame(own)), "{family:?} {way:?}, open");
            slots.shut(slot);
            assert!(!cable.passes(&gate, way, &frame(own)), "{family:?} {way:?}, shut");
            // Some of the gate's instructions let a frame pass if they read beyond its end.
            assert!(!cable.passes(&gate, way, &frame(own)[..20]), "{family:?} {way:?}, short");
            assert!(cable.passes(&gate, way, &frame(other_router)), "{family:?} {way:?}, other");
        }
    }
}

#[test]
fn a_sender_cannot_bypass_the_gate_by_declaring_another_protocol() {
    let cable = Cable::new();
    let (gate, slots, slot) = gate(&Pins::new(), None);
    for (name, frame) in gated(cable.mac, Way::Out) {
        for protocol in [0x0800, 0x0806, 0x86dd, 0x8100, 0x88cc] {
            let passes = cable.passes_as(&gate, Way::Out, &frame, protocol);
            assert!(!passes, "{name} as {protocol:x}: {frame:x?}");
        }
    }
    slots.open_until(slot, clock::boot() + LONG);
    let frame = ipv4([0xff; 6], VIP4, OTHER4);
    assert!(cable.passes_as(&gate, Way::Out, &frame, 0x0806));
}

#[test]
fn a_frame_that_ends_after_the_address_is_dropped() {
    let cable = Cable::new();
    let (gate, ..) = gate(&Pins::new(), None);
    for (way, frame, end) in [
        (Way::In, ipv4(cable.mac, OTHER4, VIP4), 34),
        (Way::Out, ipv4(cable.mac, VIP4, OTHER4), 30),
        (Way::In, frames::ipv6(cable.mac, frames::OTHER6, VIP6), 54),
        (Way::Out, frames::ipv6(cable.mac, VIP6, frames::OTHER6), 38),
    ] {
        for length in end - 8..frame.len() {
            assert_eq!(
                cable.passes(&gate, way, &frame[..length]),
                length < end,
                "{way:?} {length}"
            );
        }
    }
}

#[test]
fn a_closed_gate_stops_ping_arp_and_neighbour_discovery() {
    let cable = Cable::new();
    crate::namespace::ip("addr add 192.0.2.9/24 dev v0");
    crate::namespace::ip("-6 addr add 2001:db8::9/64 dev v0 nodad");
    let ping = |to: &str| {
        let mut ping = std::process::Command::new("ping");
        cable.far.run(|| {
            // The kernel does not soon ask again for an address that did not answer.
            crate::namespace::ip("neigh flush dev v1");
            ping.args(["-c1", "-W1", to]).output().unwrap().status.success()
        })
    };
    cable.far.run(|| {
        crate::namespace::ip("addr add 192.0.2.8/24 dev v1");
        crate::namespace::ip("-6 addr add 2001:db8::8/64 dev v1 nodad");
    });
    let (_gate, slots, slot) = gate(&Pins::new(), None);
    assert!(!ping("192.0.2.9") && !ping("2001:db8::9"));
    let neighbours = cable.far.run(|| crate::namespace::ip("neigh show dev v1"));
    assert!(!neighbours.contains("192.0.2.9 lladdr"), "{neighbours}");
    slots.open_until(slot, clock::boot() + LONG);
    assert!(ping("192.0.2.9") && ping("2001:db8::9"));
    slots.shut(slot);
    assert!(!ping("192.0.2.9") && !ping("2001:db8::9"));
}

/// Sends continuously from before the deadline until after it. Each frame contains the time at
/// which it was sent.
#[test]
fn frames_pass_until_the_deadline_and_not_later() {
    let cable = Cable::new();
    let (gate, slots, slot) = gate(&Pins::new(), None);
    let far = cable.far.run(|| frames::Tap::open(crate::namespace::index("v1"), IPV4));
    let near = frames::Tap::open(cable.index, 0);
    for round in 1..=5_u64 {
        while far.next(0).is_some() {}
        let deadline = clock::boot() + Duration::from_millis(20 * round);
        slots.open_until(slot, deadline);
        let dropped_before = gate.drops().unwrap()[1];
        // Start shortly before the deadline, so that all frames fit into the receive buffer. A
        // frame that found no room would look like a dropped one.
        while clock::boot() + Duration::from_millis(2) < deadline {
            std::hint::spin_loop();
        }
        let (mut sent, mut late_count) = (Vec::new(), 0);
        while late_count < 200 {
            let now = clock::boot();
            near.send_as(&ipv4_with(VIP4, OTHER4, &now.nanos().to_ne_bytes()), 0);
            sent.push((now, clock::boot()));
            late_count += u64::from(now >= deadline);
        }
        // The kernel decides about a frame between the two times recorded for it.
        let possible = sent.iter().filter(|(_, after)| *after >= deadline).count();
        let dropped = gate.drops().unwrap()[1] - dropped_before;
        assert!(dropped >= late_count, "{dropped} dropped, and {late_count} were late");
        assert!(dropped <= possible.try_into().unwrap(), "{dropped} dropped, {possible} at most");
        let last = arrivals(&far).last().copied().unwrap_or(Instant::BOOT);
        assert!(last < deadline, "sent {:?} after the deadline", last.since(deadline));
    }
}

/// The times in the frames that arrived.
fn arrivals(tap: &frames::Tap) -> std::collections::BTreeSet<Instant> {
    let mut all = std::collections::BTreeSet::new();
    while let Some(frame) = tap.next(100) {
        let time = frame.get(42..).unwrap().first_chunk().unwrap();
        all.insert(Instant::from_nanos(u64::from_ne_bytes(*time)));
    }
    all
}

#[test]
fn a_deadline_too_far_in_the_future_keeps_the_gate_closed() {
    let cable = Cable::new();
    let pins = Pins::new();
    let (gate, slots, slot) = gate(&pins, None);
    let frame = ipv4([0xff; 6], VIP4, OTHER4);
    let passes = |deadline: Instant| {
        slots.open_until(slot, deadline);
        cable.passes(&gate, Way::Out, &frame)
    };
    let now = clock::boot();
    assert!(passes(now + Duration::from_secs(50)));
    assert!(!passes(now + Duration::from_secs(90)));
    assert!(!passes(Instant::from_nanos(u64::MAX)));
    assert!(!passes(Instant::from_nanos(1 << 63)));
    assert!(!passes(now));
    assert!(!passes(Instant::BOOT));
    // The next run does not take over such a deadline.
    slots.open_until(slot, now + Duration::from_secs(90));
    drop(gate);
    let (_gate, slots, resumed) = pins.open();
    assert_eq!((slots.deadline(slot), resumed.open), (Instant::BOOT, Vec::new()));
}

#[test]
fn an_address_obeys_the_slot_that_it_is_assigned_to() {
    let cable = Cable::new();
    let (mut gate, slots, first) = gate(&Pins::new(), None);
    let second = slots.claim(OWNER + 1, clock::boot()).unwrap();
    assert_ne!(first, second);
    let frame = ipv4([0xff; 6], VIP4, OTHER4);
    slots.open_until(second, clock::boot() + LONG);
    assert!(!cable.passes(&gate, Way::Out, &frame));
    gate.set_addresses(&addresses(second)).unwrap();
    assert!(cable.passes(&gate, Way::Out, &frame));
    slots.shut(second);
    assert!(!cable.passes(&gate, Way::Out, &frame));
    // A slot that does not exist counts as closed.
    gate.set_addresses(&addresses(u16::MAX)).unwrap();
    assert!(!cable.passes(&gate, Way::Out, &frame));
    gate.set_addresses(&BTreeMap::from([(VIP6.into(), second)])).unwrap();
    assert!(cable.passes(&gate, Way::Out, &frame), "the address has no slot any more");
    assert!(!cable.passes(&gate, Way::Out, &frames::ipv6([0xff; 6], VIP6, frames::OTHER6)));
}

#[test]
fn only_the_addresses_that_differ_from_the_kernels_are_written() {
    crate::namespace::enter();
    let pins = Pins::new();
    let (mut gate, ..) = pins.open();
    let ip = |n: u32| IpAddr::from((n | 10 << 24).to_be_bytes());
    let mut wanted: BTreeMap<IpAddr, u16> = (0..5000).map(|n| (ip(n), 1)).collect();
    assert_eq!(gate.set_addresses(&wanted).unwrap(), 5000);
    assert_eq!(gate.set_addresses(&wanted).unwrap(), 0);
    let before = wanted.clone();
    wanted.extend([(ip(7), 2), (VIP6.into(), 1)]);
    wanted.remove(&ip(8));
    assert_eq!(gate.set_addresses(&wanted).unwrap(), 3);

    let (mut other, _, resumed) = pins.open();
    assert_eq!(resumed.addresses, wanted);
    other.set_addresses(&before).unwrap();
    assert_eq!(gate.set_addresses(&wanted).unwrap(), 3, "what another program changed");
    assert_eq!(pins.open().2.addresses, wanted);
}

#[test]
fn too_many_addresses_are_reported() {
    crate::namespace::enter();
    let (mut gate, _, slot) = gate(&Pins::new(), None);
    let many =
        |n: u32| (0..n).map(|i| (IpAddr::from((i | 10 << 24).to_be_bytes()), slot)).collect();
    gate.set_addresses(&many(5000)).unwrap();
    let error = gate.set_addresses(&many(65537)).unwrap_err();
    assert_eq!(error.to_string(), "the gate has room for 65536 addresses and 65537 are wanted");
}

#[test]
fn a_slot_is_reused_only_after_its_deadline() {
    crate::namespace::enter();
    let (_gate, slots, slot) = gate(&Pins::new(), None);
    let now = clock::boot();
    slots.open_until(slot, now + LONG);
    let other = slots.claim(2, now).unwrap();
    assert_ne!(other, slot);
    assert_eq!(
        slots.claim(OWNER, now),
        Some(slot),
        "the owner gets its slot back, with the same deadline"
    );
    assert_eq!(slots.deadline(slot), now + LONG);
    slots.retain(&[2].into(), now);
    assert_eq!((slots.owner(slot), slots.owner(other)), (Some(OWNER), Some(2)));
    slots.retain(&[2].into(), now + LONG);
    assert_eq!(slots.owner(slot), None);
    slots.release(other);
    assert_eq!(slots.owner(other), None);
    assert_eq!(slots.claim(3, now), Some(other), "the first slot is still open");
}
