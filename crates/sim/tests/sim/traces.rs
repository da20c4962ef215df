//! Shows that a refactoring keeps the behaviour: fixed seeds of every kind of schedule must give the
//! traces whose digests are in `traces.txt`.
//!
//! `VIPD_TRACE=DIR` writes each trace to a file in that directory, for `diff -r`. `VIPD_BLESS=1`
//! writes `traces.txt` after an intended change of the behaviour.

use std::path::Path;

use sha2::{Digest, Sha256};
use vipd_sim::trace::{hex, record};
use vipd_sim::world::Fault;

use crate::lease::{Mutant, SAFE_SCENES, Scene, play};
use crate::{Affinity, Cluster, seconds};

/// Random faults of every kind for a cluster without a lease, and their repair.
fn play_vrrp(seed: u64, cluster: Cluster) {
    let mut world = cluster.start(seed);
    world.run(seconds(3));
    for _ in 0..20 {
        let host = world.random.below(3);
        let fault = match world.random.draw(8) {
            0 | 1 if cluster.affinity_mode.is_some() => Fault::CheckFails(host),
            2 if cluster.affinity_mode.is_some() => Fault::CheckPasses(host),
            0 if cluster.proxy => Fault::BreakProxy(host),
            _ => world.draw_fault(),
        };
        world.inject(fault);
        world.run_random(seconds(3));
    }
    world.repair();
    world.run(seconds(10));
}

/// Plays a schedule, and returns its line of `traces.txt`: name, length and digest of the trace.
fn digest(name: &str, schedule: impl FnOnce()) -> String {
    let trace = record(schedule);
    if let Some(directory) = std::env::var_os("VIPD_TRACE") {
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(Path::new(&directory).join(name), &trace).unwrap();
    }
    format!("{name} {} {}", trace.lines().count(), hex(&Sha256::digest(&trace)[..8]))
}

#[test]
fn traces_are_unchanged() {
    let three = Cluster::three();
    let mut lines = Vec::new();
    for (name, cluster) in [
        ("plain", three),
        ("equal", Cluster { priorities: [100; 3], ..three }),
        ("preempt", Cluster { preempt: true, ..three }),
        ("delay", Cluster { preempt: true, preempt_delay: seconds(2), ..three }),
        ("ipv6", Cluster { ipv6: true, ..three }),
        ("proxy", Cluster { proxy: true, ..three }),
        ("sync", Cluster { affinity_mode: Some(Affinity::Together), ..three }),
        ("spread", Cluster { affinity_mode: Some(Affinity::Apart), preempt: true, ..three }),
    ] {
        for seed in 0..4 {
            lines.push(digest(&format!("vrrp-{name}-{seed}"), || play_vrrp(seed, cluster)));
        }
    }
    for scene in SAFE_SCENES {
        let is_varied = matches!(scene, Scene::RandomFaults | Scene::FencingFaults);
        for seed in 0..if is_varied { 16 } else { 3 } {
            let schedule = || drop(play(scene, seed, Mutant::None, false));
            lines.push(digest(&format!("lease-{scene:?}-{seed}"), schedule));
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sim/traces.txt");
    if std::env::var_os("VIPD_BLESS").is_some() {
        std::fs::write(path, lines.join("\n") + "\n").unwrap();
    }
    let known = std::fs::read_to_string(path).unwrap();
    let changed: Vec<_> = lines.iter().filter(|line| !known.lines().any(|k| k == *line)).collect();
    assert!(
        changed.is_empty() && known.lines().count() == lines.len(),
        "{} of {} traces have changed: {changed:#?}\nRun this test with VIPD_TRACE=DIR before and \
         after your change, and compare the directories. If the change is intended, run it with \
         VIPD_BLESS=1.",
        changed.len(),
        lines.len(),
    );
}
