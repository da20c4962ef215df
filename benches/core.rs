//! Benchmarks of single steps of the core. Each should stay below 200 ns.

use std::hint::black_box;
use std::time::Duration;

use criterion::{Criterion, criterion_group, criterion_main};
use vipd_data::event::Event;
use vipd_sim::rig::{ETH0, HIGHER, INTERVAL, Packet, Rig};

fn core(c: &mut Criterion) {
    let advert = Packet::v3(HIGHER, 200);
    let (meta, good) = (advert.meta(), advert.bytes());
    let mut bad = good.clone();
    bad[6] ^= 1;
    for (name, bytes) in [("Backup hears an advert", good), ("a bad packet", bad)] {
        let (mut node, mut now) = Rig::new("").into_node();
        let mut out = Vec::new();
        c.bench_function(name, |b| {
            b.iter(|| {
                now += Duration::from_nanos(100);
                out.clear();
                let datagram = Event::Datagram { ifindex: ETH0, meta, bytes: &bytes };
                node.step(now, black_box(datagram), &mut out);
            });
        });
    }
    let mut rig = Rig::active("announce = { refresh = \"never\" }");
    rig.wait(2000 * INTERVAL);
    let ((mut node, mut now), mut out) = (rig.into_node(), Vec::new());
    c.bench_function("Active ticks an advert", |b| {
        b.iter(|| {
            out.clear();
            now += Duration::from_millis(100);
            node.step(now, black_box(Event::Tick), &mut out);
            black_box(&mut out);
        });
    });
    c.bench_function("deadline", |b| b.iter(|| black_box(&node).deadline()));
}

criterion_group!(benches, core);
criterion_main!(benches);
