//! What runs every few milliseconds must not allocate memory: reading an advert, writing one, and a
//! step of the core in its steady state.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]
#![allow(unsafe_code, reason = "an allocator that counts")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hint::black_box;
use std::time::Duration;

use vipd_data::event::{Action, Event};
use vipd_data::status::Role;
use vipd_formats::types::{Centis, Priority, Version, VrId};
use vipd_formats::wire::vrrp::{self, Expect, Flavour, Meta, Template};
use vipd_sim::rig::{ETH0, HIGHER, INTERVAL, Packet, Rig, VIP, ip};

struct Counting;

thread_local! {
    static COUNT: Cell<u64> = const { Cell::new(0) };
}

// SAFETY: every call is passed on unchanged to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        // SAFETY: the caller keeps the same promises that the system's allocator asks for.
        unsafe { System.alloc(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        // SAFETY: as above.
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The number of allocations made by `work`.
fn allocations(work: impl FnOnce()) -> u64 {
    let before = COUNT.get();
    work();
    COUNT.get() - before
}

/// An advert of a better router.
fn advert() -> (Meta, Vec<u8>) {
    let packet = Packet::v3(HIGHER, 200);
    (packet.meta(), packet.bytes())
}

#[test]
fn an_allocation_is_counted() {
    assert!(allocations(|| drop(black_box(Box::new(1)))) > 0);
}

#[test]
fn reading_and_writing_an_advert_allocates_nothing() {
    let (vrid, interval) = (VrId::new(7).unwrap(), Centis::new(10).unwrap());
    let template = Template::new(Version::V3, vrid, interval, &[ip(VIP); 255], None).unwrap();
    let (meta, _) = advert();
    let expect = Expect { version: Version::V3, min_hops: 255, password: None };
    let mut bytes = Vec::with_capacity(template.len());
    let count = allocations(|| {
        for flavour in [Flavour::Plain, Flavour::Pseudo] {
            bytes.clear();
            template.emit(Priority(100), flavour, meta.src, meta.dst, &mut bytes);
            assert!(black_box(vrrp::parse(&meta, &expect, &bytes)).is_ok());
        }
    });
    assert_eq!(count, 0);
}

#[test]
fn a_backup_receives_an_advert_without_allocating() {
    let (mut node, mut now) = Rig::new("").into_node();
    let ((meta, bytes), mut out) = (advert(), Vec::new());
    let mut receive = |out: &mut Vec<Action>| {
        now += INTERVAL;
        node.step(now, Event::Datagram { ifindex: ETH0, meta, bytes: &bytes }, out);
        black_box(node.deadline());
    };
    receive(&mut out);
    out.clear();
    let count = allocations(|| (0..1000).for_each(|_| receive(&mut out)));
    assert_eq!((count, out), (0, vec![]));
}

#[test]
fn an_active_router_advertises_without_allocating() {
    let mut rig = Rig::active("");
    let (mut out, mut buf) = (Vec::with_capacity(64), Vec::with_capacity(64));
    // After a minute the announcements of the takeover are over, and the peer is known to be
    // silent.
    rig.wait(2000 * INTERVAL);
    let (mut node, mut now) = rig.into_node();
    assert_eq!(node.status(now).groups[0].role, Role::Active);
    let mut sent = 0;
    let count = allocations(|| {
        for _ in 0..1000 {
            now = node.deadline().unwrap().max(now);
            node.step(now, Event::Tick, &mut out);
            for action in out.drain(..) {
                if let Action::Advertise { group, family, priority } = action {
                    node.emit(group, family, priority, &mut buf, |_, _, bytes| {
                        sent += usize::from(black_box(bytes).len() == 12);
                    });
                }
            }
        }
    });
    assert_eq!(count, 0);
    assert!(sent > 900, "nearly every tick sends an advert: {sent}");
}

/// Except for at most one log line a second.
#[test]
fn a_bad_packet_is_dropped_without_allocating() {
    let (mut node, mut now) = Rig::new("").into_node();
    let ((meta, mut bytes), mut out) = (advert(), Vec::new());
    bytes[6] ^= 1;
    let mut receive = |out: &mut Vec<Action>| {
        now += Duration::from_micros(1);
        node.step(now, Event::Datagram { ifindex: ETH0, meta, bytes: &bytes }, out);
    };
    receive(&mut out);
    assert_eq!(out.len(), 1);
    out.clear();
    let count = allocations(|| (0..1000).for_each(|_| receive(&mut out)));
    assert_eq!((count, out), (0, vec![]));
}
