//! A deterministic simulator: the shipped core of three hosts on an unreliable network, with
//! kernels that answer late. Each seed gives a random sequence of faults, which can be repeated
//! exactly.
//!
//! Invariants are checked after every step, and the recovery after everything is repaired. These
//! mutants of the core show what each check is for:
//!
//! | mutant of the core | noticed by |
//! |---|---|
//! | priority 0 sent before the addresses are removed | `World::check_advert` |
//! | an unfit holder is not replaced | `a_fit_host_replaces_an_unfit_holder` |
//! | addresses not removed when yielding to a better router | `World::assert_one_holder` |
//! | priority 0 ignored | `a_graceful_stop_hands_over_at_once` |
//! | tie-break inverted | `equal_priorities_end_with_one_holder` |
//! | tick ignores the deadline | `World::wake` |
//! | down timer restarted by a lower priority with preemption | `the_preferred_host_takes_over_only_with_preempt_and_after_its_delay` |
//! | no last advert of the loser, no probe of peers | `clients_use_the_new_holder_after_a_split_network_is_repaired` |
//! | retries without a pause | `World::run_to` |

#![allow(
    clippy::unwrap_used,
    reason = "the numbers of the simulator are small, and a panic is how a test fails"
)]

mod affinity;
mod client_probe;
mod cluster;
mod drain;
mod interfaces;
mod lease;
mod pairs;
mod replicas;
mod rollout;
mod seeds;
mod services;
mod serving;
mod traces;

use std::fmt::Write as _;
use std::time::Duration;

use vipd_sim::host::ETH0;
use vipd_sim::world::{Fault, World};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The properties of a cluster.
#[derive(Clone, Copy)]
struct Cluster {
    priorities: [u8; 3],
    preempt: bool,
    preempt_delay: Duration,
    ipv6: bool,
    proxy: bool,
    extra_addresses: usize,
    /// Adds a second group with its own check, connected with the first one.
    affinity_mode: Option<Affinity>,
}

/// How two groups are placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Affinity {
    Together,
    Apart,
}

impl Cluster {
    /// hap1 to hap3, two addresses, an interval of 100 ms.
    fn three() -> Self {
        Self {
            priorities: [120, 110, 100],
            preempt: false,
            preempt_delay: Duration::ZERO,
            ipv6: false,
            proxy: false,
            extra_addresses: 0,
            affinity_mode: None,
        }
    }

    fn start(self, seed: u64) -> World {
        World::new(seed, vipd_sim::parse(&self.toml()), |n, host| {
            host.own.push((ETH0, format!("fe80::{}", n + 1).parse().unwrap()));
        })
    }

    fn toml(&self) -> String {
        let mut text = "[cluster]\nname = \"sim\"\n".to_owned();
        for (ix, priority) in self.priorities.iter().enumerate() {
            let n = ix + 1;
            let _ = write!(
                text,
                "[[node]]\nname = \"hap{n}\"\naddress = \"10.0.0.{n}\"\npriority = {priority}\n"
            );
        }
        let mut addresses = vec!["\"10.0.0.100/32\"".to_owned(), "\"10.0.0.101/32\"".to_owned()];
        if self.ipv6 {
            addresses.push("\"2001:db8::100/128\"".to_owned());
        }
        for n in 0..self.extra_addresses {
            addresses.push(format!("\"10.1.{}.{}/32\"", n / 200, n % 200 + 1));
        }
        let _ = write!(
            text,
            "[[group]]\nname = \"g\"\nsafety = \"vrrp\"\nvrid = 7\ninterval = \"100ms\"\n\
             addresses = [{}]\npreempt = {}\n",
            addresses.join(", "),
            self.preempt
        );
        if !self.preempt_delay.is_zero() {
            let _ = writeln!(text, "preempt-delay = \"{}s\"", self.preempt_delay.as_secs());
        }
        if self.proxy {
            text += "[group.proxy]\ncommand = [\"/bin/proxy\"]\n";
        }
        if let Some(affinity_mode) = self.affinity_mode {
            text += &affinity::second_group(affinity_mode, self.preempt);
        }
        text
    }
}

/// The seeds of a test: as many as the number in `VIPD_SEEDS`, or its usual ones.
fn seeds() -> std::ops::Range<u64> {
    seeds::selected(50, seeds::long_search().unwrap_or_default())
}

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Lost datagrams, split networks, stalls, deleted addresses and restarts for a minute. Then
/// everything is repaired.
#[test]
fn the_cluster_recovers_from_random_faults() {
    for seed in seeds() {
        let mut world = Cluster::three().start(seed);
        world.run(seconds(5));
        for _ in 0..20 {
            let fault = world.draw_fault();
            world.inject(fault);
            world.run_random(seconds(4));
        }
        world.repair();
        world.run(seconds(8));
        world.assert_one_holder();
        let moves = world.moves();
        world.run(seconds(60));
        assert_eq!(
            world.moves(),
            moves,
            "seed {seed}: the group stays where it is in a healthy network"
        );
        world.assert_clients_follow();
    }
}

#[test]
fn a_holder_without_power_is_replaced_within_the_down_interval() {
    for seed in seeds() {
        let mut world = Cluster::three().start(seed);
        world.run(seconds(3));
        let holder = world.holder().expect("a holder after three seconds");
        world.run_random(seconds(1));
        world.inject(Fault::PowerLoss(holder));
        let gone = world.now;
        world.run_until(seconds(1), |w| w.holder().is_some_and(|h| h != holder));
        let took = world.now.since(gone);
        // Three intervals, the skew of the best Backup, and the time of the kernel.
        assert!(took <= Duration::from_millis(360), "seed {seed}: {took:?}");
    }
}

#[test]
fn a_graceful_stop_hands_over_at_once() {
    for seed in seeds() {
        let mut world = Cluster::three().start(seed);
        world.run(seconds(3));
        let holder = world.holder().expect("a holder");
        world.run_random(seconds(1));
        world.inject(Fault::Stop(holder));
        let asked = world.now;
        world.run_until(seconds(1), |w| w.holder().is_some_and(|h| h != holder));
        let took = world.now.since(asked);
        assert!(
            took <= Duration::from_millis(75),
            "seed {seed}: {took:?} is longer than the skew time"
        );
        assert_eq!(world.held_twice, Duration::ZERO, "seed {seed}: never two holders");
    }
}

/// The holder has the higher priority and never hears the router of the other side. It must find
/// out that clients there follow another host.
#[test]
fn clients_use_the_new_holder_after_a_split_network_is_repaired() {
    for seed in seeds() {
        let mut world = Cluster::three().start(seed);
        world.run(seconds(3));
        let holder = world.holder().expect("a holder");
        world.inject(Fault::Isolate(holder));
        world.run_random(seconds(5));
        world.run(seconds(1));
        world.repair();
        world.run_until(seconds(1), |w| w.advert_delivered);
        world.run(Duration::from_millis(50));
        world.assert_one_holder();
        world.assert_clients_follow();
    }
}

#[test]
fn the_preferred_host_takes_over_only_with_preempt_and_after_its_delay() {
    for (preempt, delay, wait, expect) in [
        (false, 0, 30, "hap2"),
        (true, 0, 2, "hap1"),
        (true, 10, 8, "hap2"),
        (true, 10, 13, "hap1"),
    ] {
        let cluster = Cluster { preempt, preempt_delay: seconds(delay), ..Cluster::three() };
        let mut world = cluster.start(7);
        world.run(seconds(3));
        world.inject(Fault::PowerLoss(0));
        world.run(seconds(2));
        assert_eq!(world.holder(), Some(1));
        world.inject(Fault::PowerOn(0));
        world.run(seconds(wait));
        let holder = world.holder().map(|host| world.name(host));
        assert_eq!(holder, Some(expect.to_owned()), "preempt {preempt}, delay {delay} s");
    }
}

#[test]
fn equal_priorities_end_with_one_holder() {
    for seed in seeds() {
        let mut world = Cluster { priorities: [100; 3], ..Cluster::three() }.start(seed);
        world.run(seconds(5));
        world.assert_one_holder();
        world.inject(Fault::Isolate(0));
        world.run(seconds(3));
        world.repair();
        world.run(seconds(2));
        world.assert_one_holder();
    }
}

/// A daemon that did not run for seconds handles queued adverts before its timer.
#[test]
fn a_stalled_backup_does_not_take_over() {
    for seed in seeds() {
        let mut world = Cluster::three().start(seed);
        world.run(seconds(3));
        let holder = world.holder().expect("a holder");
        let backup = (holder + 1) % 3;
        world.inject(Fault::Stall(backup, seconds(4)));
        world.run(seconds(10));
        assert_eq!(world.holder(), Some(holder), "seed {seed}");
        assert_eq!(world.held_twice, Duration::ZERO, "seed {seed}: never two holders");
    }
}

#[test]
fn a_deleted_address_is_restored_without_a_failover() {
    for seed in seeds() {
        let mut world = Cluster::three().start(seed);
        world.run(seconds(3));
        let holder = world.holder().expect("a holder");
        let moves = world.moves();
        world.inject(Fault::Delete(holder, 1));
        let gone = world.now;
        world.run_until(seconds(1), |w| w.holders_of(1).contains(&holder));
        assert!(world.now.since(gone) < Duration::from_millis(50), "seed {seed}");
        world.run(seconds(1));
        assert_eq!(world.moves(), moves, "seed {seed}: the role does not change");
        assert!(world.notes("address-restored") > 0, "seed {seed}: a note gives the reason");
    }
}

#[test]
fn an_address_that_is_deleted_again_and_again_moves_to_another_host() {
    let mut world = Cluster::three().start(3);
    world.run(seconds(3));
    let holder = world.holder().expect("a holder");
    for _ in 0..30 {
        if world.holder() != Some(holder) {
            break;
        }
        world.inject(Fault::Delete(holder, 0));
        world.run(Duration::from_millis(200));
    }
    world.run(seconds(1));
    assert!(world.notes("address-contended") > 0);
    assert_ne!(world.holder(), Some(holder), "another host, which keeps the address, takes over");
    world.assert_one_holder();
}

#[test]
fn a_host_whose_proxy_keeps_ending_gives_up_the_addresses() {
    for seed in 0..20 {
        let mut world = Cluster { proxy: true, ..Cluster::three() }.start(seed);
        world.run(seconds(3));
        let holder = world.holder().expect("a holder");
        world.inject(Fault::BreakProxy(holder));
        world.run(seconds(10));
        assert_ne!(world.holder(), Some(holder), "seed {seed}");
        assert!(world.notes("proxy-died") > 0, "seed {seed}");
        world.assert_one_holder();
    }
}

/// The Backup that comes back is fit and the holder is not, so it takes over without preemption.
#[test]
fn a_fit_host_replaces_an_unfit_holder() {
    for seed in 0..20 {
        let mut world = Cluster { proxy: true, ..Cluster::three() }.start(seed);
        world.run(seconds(3));
        world.inject(Fault::PowerLoss(1));
        world.inject(Fault::PowerLoss(2));
        world.run(seconds(1));
        world.inject(Fault::BreakProxy(0));
        world.run(seconds(20));
        world.inject(Fault::PowerOn(1));
        world.run(seconds(1));
        assert_eq!(world.holder(), Some(1), "seed {seed}");
    }
}

/// A holder never gives up its addresses for reasons of health if no other host can take them.
#[test]
fn the_last_host_keeps_the_addresses_although_its_proxy_fails() {
    let mut world = Cluster { proxy: true, ..Cluster::three() }.start(1);
    world.run(seconds(3));
    for host in 0..3 {
        world.inject(Fault::BreakProxy(host));
    }
    world.run(seconds(120));
    let before = world.held;
    world.run(seconds(100));
    let share = world.held.saturating_sub(before).as_secs_f64() / 100.0;
    assert!(share > 0.9, "held {share:.2} of the time");
}

#[test]
fn both_address_families_move_together() {
    for seed in 0..50 {
        let mut world = Cluster { ipv6: true, ..Cluster::three() }.start(seed);
        world.run(seconds(3));
        world.assert_one_holder();
        let holder = world.holder().expect("a holder");
        world.inject(Fault::PowerLoss(holder));
        world.run(seconds(1));
        world.assert_one_holder();
        assert_ne!(world.holder(), Some(holder));
    }
}

#[test]
fn thousands_of_addresses_delay_no_advert() {
    let mut world = Cluster { extra_addresses: 3000, ..Cluster::three() }.start(5);
    world.run(seconds(10));
    world.assert_one_holder();
    let holder = world.holder().expect("a holder");
    assert!(
        world.longest_silence(holder) <= Duration::from_millis(101),
        "adverts kept their interval"
    );
    assert_eq!(world.hosts[holder].addresses.len(), 3002);
}
