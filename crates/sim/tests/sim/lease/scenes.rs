//! The schedules: random faults, and single events with a guaranteed result.

use std::net::IpAddr;
use std::sync::Arc;

use vipd_data::event::Event;
use vipd_formats::config::{Config, Lease};
use vipd_formats::types::VoterIx;

use super::affinity;
use super::any_two;
use super::checks;
use super::excuses::Excuse;
use super::faults::KINDS;
use super::fences;
use super::hiccups;
use super::host::Arrival;
use super::losses;
use super::plan::{MS, Mutant, Random, Real, Shape, nanos, successor};
use super::rules;
use super::served;
use super::short;
use super::world::World;

/// The kinds of schedules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scene {
    /// Random faults.
    RandomFaults,
    /// The holder loses its power.
    PowerLoss,
    /// The holder is disconnected or frozen.
    Unreachable,
    /// The holder is stopped.
    Stop,
    /// The holder's daemon is restarted.
    Restart,
    /// An operator moves a group.
    Move,
    /// An operator starts a drill: the holder becomes silent.
    Drill,
    /// All hosts but one are stopped.
    LastHost,
    /// A disconnected host is started again elsewhere.
    StartedElsewhere,
    /// A host exists twice, and both are connected. This violates an assumption of the lease.
    TwoConnected,
    /// Files are rolled out while hosts fail.
    RollOut,
    /// The hosts get a file with an additional address, by reload or restart.
    AddressAdded,
    /// The file of each host has an additional address of its own.
    FilesDiffer,
    /// The hosts get a file with another `lease`, one after the other.
    LeaseChanged,
    /// A dead host is replaced by one with another name, while the others serve.
    HostReplaced,
    /// Several hosts lose their disks, and are started again with empty ones.
    LostDisks,
    /// The machine of the holder stands still, including its clock.
    PausedMachine,
    /// Voters lose their votes again and again.
    LostVotes,
    /// Random faults with `lease+fence`.
    FencingFaults,
    /// The holder becomes unreachable, with `lease+fence`.
    FencedHolder,
    /// The same, but it returns at any moment, and its fence agent is slow.
    ReturnWhileFenced,
    /// Two nodes lose their connection, with `lease+fence`.
    TwoNodesSplit,
    /// Ordinary events, after which no host may be fenced.
    OrdinaryEvents,
    /// The holder loses its power, and no fence device can be reached.
    DeadDevices,
    /// The holder becomes unreachable together with its fence device, and has a watchdog.
    WatchdogReset,
    /// One of two nodes reaches neither the other node nor its gateway.
    NoGateway,
    /// Two nodes that both serve a group lose their connection.
    BothServe,
    /// The holder loses its power, and its fence device reports that.
    NoPower,
    /// An operator wrongly confirms that a running host is off.
    WrongConfirmation,
    /// The check fails on all hosts.
    SharedFailure,
    /// The check fails on the holder.
    HolderFailure,
    /// Random faults with `sync`.
    SyncFaults,
    /// The check of one group with `sync` fails on the holder.
    SyncFailure,
    /// One group with `sync` is moved, or its holder loses its power.
    SyncMove,
    /// The check of one group with `sync` fails on all hosts.
    SyncSharedFailure,
    /// Random faults with `spread`.
    SpreadFaults,
    /// A holder loses its power and comes back, with `spread`.
    SpreadReturn,
    /// The check of one group fails on its holder, with `spread`, and one host is free.
    SpreadFailure,
    /// The preferred node comes back, but does not reach enough voters to win.
    CannotWin,
    /// The preferred node comes back and takes over.
    PreferredReturns,
    /// All hosts but one crash or are stopped, one after the other.
    OneByOne,
    /// A majority loses its power, and an operator confirms that.
    Confirmed,
    /// A majority loses its power, and the fence devices report that.
    MajorityOff,
    /// Random faults while a host loses its vote and gets it back.
    VotersChange,
    /// As `OneByOne`, with `lease+fence`.
    FencedOneByOne,
    /// As `VotersChange`, with `lease+fence` and clocks that may stand still.
    FencedVotersChange,
    /// As `HostReplaced`, with `lease+fence`.
    FencedHostReplaced,
    /// The holder stands still and cannot be fenced, while the other voters are replaced.
    FrozenHolderOutlasts,
    /// The holder crashes while vipd is stopped on another node, with `lease+fence`.
    CrashBesideStopped,
    /// Nodes that the devices reported off return, and do not hear the holder.
    ReturnWithoutHolder,
    /// Two of three nodes are stopped in quick succession, with `lease+fence`.
    FencedStops,
    /// Groups change between plain VRRP and a lease.
    SafetyChanges,
    /// Three hosts stop, crash and boot in one of all orders, sooner than they lose their votes.
    EveryOrder,
    /// The witness and the node that does not serve are shut down.
    WitnessStops,
    /// A host whose old record gives it the only vote boots, and hears nobody.
    LoneBoot,
    /// One of the scenes above, with a lease of 20 to 50 ms.
    ShortLease,
    /// The hosts get files with very short and with long times, one after the other.
    ShortLeaseChanged,
    /// The switch, the backups or all hosts pause.
    Hiccup,
    /// One of the scenes above, with the lease that `vipctl init` writes.
    PatientLease,
}

/// The scenes that must pass. The others violate an assumption of the lease.
pub(crate) const SAFE_SCENES: [Scene; 57] = [
    Scene::RandomFaults,
    Scene::PowerLoss,
    Scene::Unreachable,
    Scene::Stop,
    Scene::Restart,
    Scene::Move,
    Scene::StartedElsewhere,
    Scene::RollOut,
    Scene::AddressAdded,
    Scene::FilesDiffer,
    Scene::LeaseChanged,
    Scene::HostReplaced,
    Scene::LostDisks,
    Scene::LostVotes,
    Scene::FencingFaults,
    Scene::FencedHolder,
    Scene::TwoNodesSplit,
    Scene::OrdinaryEvents,
    Scene::DeadDevices,
    Scene::WatchdogReset,
    Scene::NoGateway,
    Scene::BothServe,
    Scene::NoPower,
    Scene::WrongConfirmation,
    Scene::SharedFailure,
    Scene::HolderFailure,
    Scene::SyncFaults,
    Scene::SyncFailure,
    Scene::SyncMove,
    Scene::SyncSharedFailure,
    Scene::SpreadFaults,
    Scene::SpreadReturn,
    Scene::SpreadFailure,
    Scene::CannotWin,
    Scene::PreferredReturns,
    Scene::Drill,
    Scene::LastHost,
    Scene::OneByOne,
    Scene::Confirmed,
    Scene::MajorityOff,
    Scene::VotersChange,
    Scene::FencedOneByOne,
    Scene::FencedVotersChange,
    Scene::FencedHostReplaced,
    Scene::FrozenHolderOutlasts,
    Scene::CrashBesideStopped,
    Scene::ReturnWithoutHolder,
    Scene::FencedStops,
    Scene::SafetyChanges,
    Scene::EveryOrder,
    Scene::WitnessStops,
    Scene::LoneBoot,
    Scene::ShortLease,
    Scene::ShortLeaseChanged,
    Scene::Hiccup,
    Scene::PatientLease,
    Scene::ReturnWhileFenced,
];

/// The result of a schedule.
pub(crate) struct Outcome {
    pub(crate) world: World,
    pub(crate) kinds: [u64; KINDS],
}

/// The cluster of a schedule.
fn shape(scene: Scene, seed: u64) -> Shape {
    let mut random = Random::new(seed ^ 0x5eed);
    let mut shape = match scene {
        Scene::RandomFaults | Scene::RollOut | Scene::StartedElsewhere | Scene::LostVotes => {
            Shape::draw(&mut random)
        }
        Scene::FencingFaults
        | Scene::FencedHolder
        | Scene::ReturnWhileFenced
        | Scene::TwoNodesSplit
        | Scene::OrdinaryEvents
        | Scene::DeadDevices => fences::shape(scene, &mut random),
        Scene::WatchdogReset
        | Scene::NoGateway
        | Scene::BothServe
        | Scene::NoPower
        | Scene::WrongConfirmation => rules::shape(scene, &mut random),
        Scene::SharedFailure | Scene::HolderFailure => Shape {
            nodes: random.pick(&[3, 3, 5]),
            groups: random.pick(&[1, 1, 3]),
            checks: true,
            ..Shape::three()
        },
        Scene::SyncFaults
        | Scene::SyncFailure
        | Scene::SyncMove
        | Scene::SyncSharedFailure
        | Scene::SpreadFaults
        | Scene::SpreadReturn
        | Scene::SpreadFailure => affinity::shape(scene, &mut random),
        Scene::CannotWin => Shape { nodes: random.pick(&[4, 5]), preempt: true, ..Shape::three() },
        Scene::PreferredReturns => Shape { preempt: true, ..Shape::three() },
        Scene::OneByOne
        | Scene::Confirmed
        | Scene::MajorityOff
        | Scene::VotersChange
        | Scene::FencedOneByOne
        | Scene::FencedVotersChange
        | Scene::FrozenHolderOutlasts
        | Scene::CrashBesideStopped
        | Scene::FencedStops
        | Scene::ReturnWithoutHolder => losses::shape(scene, &mut random),
        Scene::SafetyChanges => super::safety::shape(&mut random),
        Scene::EveryOrder | Scene::WitnessStops | Scene::LoneBoot => {
            any_two::shape(scene, seed, &mut random)
        }
        Scene::FencedHostReplaced => {
            Shape { nodes: 4, strict: 1, levels: vec![1], ..Shape::three() }
        }
        Scene::ShortLease => short::shorten(shape(short::scene(seed), seed), &mut random),
        Scene::ShortLeaseChanged => short::shorten(Shape::three(), &mut random),
        Scene::Hiccup => hiccups::shape(&mut random),
        Scene::PatientLease => {
            Shape { term: hiccups::PATIENT, ..shape(hiccups::patient_scene(seed), seed) }
        }
        Scene::HostReplaced => Shape { nodes: 4, ..Shape::three() },
        _ => Shape { adverts: random.chance(50), ..Shape::three() },
    };
    if scene == Scene::RollOut {
        shape.groups = shape.groups.max(2);
    }
    if !matches!(scene, Scene::RandomFaults | Scene::SyncFaults | Scene::SpreadFaults)
        && shape.nodes < 2
    {
        shape.nodes = 3;
    }
    shape
}

/// Runs a schedule.
pub(crate) fn play(scene: Scene, seed: u64, mutant: Mutant, traced: bool) -> Outcome {
    let mut shape = shape(scene, seed);
    let is_random = matches!(
        scene,
        Scene::RandomFaults | Scene::FencingFaults | Scene::SyncFaults | Scene::SpreadFaults
    );
    if is_random && seed % 2 == 1 {
        // The other seeds have a short one, so that the voters change during a schedule.
        shape.voter_timeout = shape.config_of_file().voter_timeout;
    }
    let mut world = World::new(seed, shape, mutant, traced);
    let about = world.shape.clone();
    world.note(usize::MAX, || format!("{about:?}"));
    let mut kinds = [0; KINDS];
    let played = match scene {
        Scene::ShortLease => short::scene(seed),
        Scene::PatientLease => hiccups::patient_scene(seed),
        _ => scene,
    };
    match played {
        Scene::ShortLease | Scene::ShortLeaseChanged => short::times_changed(&mut world),
        Scene::RandomFaults | Scene::SyncFaults | Scene::SpreadFaults => {
            random_faults(&mut world, &mut kinds);
        }
        Scene::EveryOrder => any_two::every_order(&mut world, seed),
        Scene::WitnessStops => any_two::witness_stops(&mut world),
        Scene::LoneBoot => any_two::lone_boot(&mut world),
        Scene::SyncFailure => affinity::sync_failure(&mut world),
        Scene::SyncMove => affinity::sync_move(&mut world),
        Scene::SpreadReturn => affinity::spread_return(&mut world),
        Scene::SpreadFailure => affinity::spread_failure(&mut world),
        Scene::Hiccup | Scene::PatientLease => hiccups::everybody_loses_contact(&mut world),
        Scene::PowerLoss => power_loss(&mut world),
        Scene::Unreachable => unreachable(&mut world),
        Scene::Stop => stopped(&mut world),
        Scene::Restart => restarted(&mut world),
        Scene::Move => moved(&mut world),
        Scene::Drill => drilled(&mut world),
        Scene::LastHost => last_host(&mut world),
        Scene::StartedElsewhere => started_elsewhere(&mut world),
        Scene::TwoConnected => two_connected(&mut world),
        Scene::RollOut => rolled_out(&mut world),
        Scene::AddressAdded => address_added(&mut world),
        Scene::FilesDiffer => files_differ(&mut world),
        Scene::LeaseChanged => lease_changed(&mut world),
        Scene::HostReplaced | Scene::FencedHostReplaced => host_replaced(&mut world),
        Scene::LostDisks => lost_disks(&mut world),
        Scene::PausedMachine => paused_machine(&mut world),
        Scene::LostVotes => lost_votes(&mut world),
        Scene::FencingFaults => fences::random_fencing_faults(&mut world, &mut kinds),
        Scene::FencedHolder => fences::fenced_holder(&mut world),
        Scene::ReturnWhileFenced => fences::return_while_fenced(&mut world),
        Scene::TwoNodesSplit => fences::two_nodes_split(&mut world),
        Scene::OrdinaryEvents => fences::ordinary_events(&mut world),
        Scene::DeadDevices => fences::dead_devices(&mut world),
        Scene::WatchdogReset => rules::watchdog_reset(&mut world),
        Scene::NoGateway => rules::no_gateway(&mut world),
        Scene::BothServe => rules::both_serve(&mut world),
        Scene::NoPower => rules::no_power(&mut world),
        Scene::WrongConfirmation => rules::wrong_confirmation(&mut world),
        Scene::SharedFailure | Scene::SyncSharedFailure => checks::shared_failure(&mut world),
        Scene::HolderFailure => checks::holder_failure(&mut world),
        Scene::OneByOne | Scene::FencedOneByOne => losses::one_by_one(&mut world),
        Scene::Confirmed => losses::confirmed(&mut world),
        Scene::MajorityOff => losses::majority_off(&mut world),
        Scene::VotersChange | Scene::FencedVotersChange => {
            losses::faults_while_voters_change(&mut world);
        }
        Scene::FrozenHolderOutlasts => losses::frozen_holder_outlasts(&mut world),
        Scene::CrashBesideStopped => losses::crash_beside_a_stopped_node(&mut world),
        Scene::ReturnWithoutHolder => losses::return_without_the_holder(&mut world),
        Scene::FencedStops => losses::two_stops(&mut world),
        Scene::SafetyChanges => super::safety::changes(&mut world),
        Scene::CannotWin => served::cannot_win(&mut world),
        Scene::PreferredReturns => served::preferred_returns(&mut world),
    }
    Outcome { world, kinds }
}

/// Waits until every group is held, and then for a random time. Returns the holder of the first
/// group.
pub(crate) fn wait_for_holders(world: &mut World) -> usize {
    let settled = 1500 * MS + 3 * world.vote();
    world.expect(settled, World::all_held, "recovery: not every group is held after the start");
    // A second record follows the first. With slow disks, a failure meanwhile costs more time.
    put_off_fault(world, 3000 * MS, |w| have_long_restarts(w) && has_record_settled(w));
    // Long enough for every voter to vote for the holder.
    let moment = world.random.between(200, 500) * MS;
    world.run(moment);
    world.holder().unwrap_or(0)
}

fn put_off_fault(world: &mut World, longest: Real, until: impl Fn(&World) -> bool) {
    let since = world.now;
    world.run_until(longest, until);
    // With strict votes, a new record always takes longer than that.
    if world.shape.strict == 0 && world.now > since + 500 * MS {
        world.oracle.excuses.insert(Excuse::FaultPutOff);
    }
}

/// Whether every host that runs has stored a record with the long term for restarts.
fn have_long_restarts(world: &World) -> bool {
    world.hosts.iter().filter(|host| host.daemon.is_some()).all(|host| {
        let record = host.stored.record.record.as_ref();
        record.is_some_and(|record| record.times.restart >= Lease::LONG_RESTART)
    })
}

/// Whether no host that runs is about to change the record. A voter whose disk is still storing it
/// does not vote, so that the loss of another host would be a second fault.
fn has_record_settled(world: &World) -> bool {
    world.hosts.iter().filter(|host| host.daemon.is_some()).all(|host| {
        let stored = &host.stored.record;
        world.now > host.disk_busy_until
            && stored.accepted.is_none()
            && stored.record == host.records[0]
    })
}

fn random_faults(world: &mut World, kinds: &mut [u64; KINDS]) {
    if world.random.chance(70) {
        wait_for_holders(world);
    }
    if world.random.chance(30) {
        world.kernel_fails = world.random.draw(15);
    }
    let gap = world.random.pick(&[20, 100, 250]) * MS;
    for _ in 0..world.random.between(3, 14) {
        kinds[world.fault()] += 1;
        let pause = world.random.draw(gap);
        world.run(pause);
        if world.has_failed() {
            return;
        }
    }
    world.repair();
    world.check_recovery();
    world.check_affinity();
}

/// The longest time for a takeover: a vote by the slowest clock, and one turn for each better node
/// that cannot take over.
pub(crate) fn takeover_limit(world: &World) -> Real {
    let vote = world.vote();
    vote + vote / u64::from(Lease::DRIFT) * 2 + 4 * MS + nanos(world.longest_turn())
}

fn power_loss(world: &mut World) {
    let holder = wait_for_holders(world);
    world.power_off(holder);
    let limit = takeover_limit(world);
    world.expect_successor(holder, limit, "failover-time");
    world.run(100 * MS);
}

fn unreachable(world: &mut World) {
    let holder = wait_for_holders(world);
    world.correct_clock(holder);
    if world.random.chance(50) {
        world.freeze(holder, (2000 * MS).max(2 * world.vote()));
    } else {
        world.isolate(holder);
    }
    let limit = takeover_limit(world);
    world.expect_successor(holder, limit, "failover-time");
    world.run(500 * MS);
    world.repair();
    world.check_recovery();
}

fn stopped(world: &mut World) {
    let holder = wait_for_holders(world);
    world.deliver(holder, Event::Stop);
    // If the successor's request overtakes the holder's release, it has to ask again.
    world.expect_successor(holder, 12 * MS, "an orderly stop");
    world.run(100 * MS);
}

/// The kernel serves all the time, and no other host takes over.
fn restarted(world: &mut World) {
    let holder = wait_for_holders(world);
    world.expect(10_000 * MS, have_long_restarts, "restarts get no longer term");
    world.run(1000 * MS);
    let opened = world.oracle.opened;
    if (world.shape.nodes, world.shape.witnesses) == (3, 0) && world.random.chance(30) {
        return restarted_beside_a_dead_host(world, holder);
    }
    if world.random.chance(40) {
        return all_restarted(world, holder);
    }
    let soon = if world.random.chance(50) {
        // The daemon asks for more time before it ends. The next run may take almost as long to
        // start.
        world.deliver(holder, Event::Restart);
        world.run_until(250 * MS, |w| w.hosts[holder].daemon.is_none());
        world.random.draw(1500 * MS)
    } else {
        world.kill(holder);
        world.random.draw(40 * MS)
    };
    world.schedule(holder, soon, Arrival::Start);
    let gone = world.run_until(3000 * MS, |w| w.holder() != Some(holder));
    if gone || world.oracle.opened != opened {
        world.fail("the group moved while its holder was restarted");
    }
}

/// Configuration management restarts vipd on all hosts, in any order, within some milliseconds.
fn all_restarted(world: &mut World, holder: usize) {
    let mut hosts: Vec<_> = (0..world.hosts.len()).collect();
    while !hosts.is_empty() {
        let host = hosts.swap_remove(world.random.below(hosts.len()));
        world.deliver(host, Event::Restart);
        let soon = world.random.between(250, 1400) * MS;
        world.schedule(host, soon, Arrival::Start);
        let pause = world.random.draw(20 * MS);
        serves_on(world, holder, pause, "all hosts restart");
    }
    serves_on(world, holder, 3000 * MS, "all hosts restart");
}

/// The holder needs the vote of the host that restarts. Afterwards a failover is as fast as before.
fn restarted_beside_a_dead_host(world: &mut World, holder: usize) {
    let (other, dead) = ((holder + 1) % 3, (holder + 2) % 3);
    world.power_off(dead);
    serves_on(world, holder, 1000 * MS, "a host fails");
    world.deliver(other, Event::Restart);
    let soon = world.random.between(250, 1400) * MS;
    world.schedule(other, soon, Arrival::Start);
    world.schedule(dead, 1500 * MS, Arrival::PowerOn);
    serves_on(world, holder, 5000 * MS, "the only other voter restarts");
    world.power_off(holder);
    let limit = world.vote() + 100 * MS;
    world.expect(limit, |w| w.holder().is_some(), "the lease is still longer after the restart");
}

fn moved(world: &mut World) {
    let holder = wait_for_holders(world);
    let to = (holder + 1) % world.hosts.len();
    let ix = VoterIx(u8::try_from(to).unwrap());
    world.deliver(holder, Event::Move("g0".into(), ix));
    world.expect(20 * MS, |w| w.holder() == Some(to), "the group did not move");
    let opened = world.oracle.opened;
    world.run(800 * MS);
    if world.holder() != Some(to) || world.oracle.opened != opened {
        world.fail("the group did not stay on its new host");
    }
}

fn drilled(world: &mut World) {
    let holder = wait_for_holders(world);
    world.deliver(holder, Event::Drill("g0".into()));
    world.run(20 * MS);
    if world.holder().is_some() {
        world.fail("the holder released its votes in a drill");
    }
    let limit = world.vote() + 300 * MS;
    world.expect(
        limit,
        |w| w.holder().is_some_and(|now| now != holder),
        "no other host took over in a drill",
    );
    world.run(4000 * MS);
    if world.holder().is_none() {
        world.fail("recovery: no host holds the group after a drill");
    }
}

/// All hosts except the holder are stopped one after the other. The holder serves all the time,
/// also while they come back.
fn last_host(world: &mut World) {
    let holder = wait_for_holders(world);
    let others: Vec<_> = (0..world.hosts.len()).filter(|host| *host != holder).collect();
    for other in &others {
        world.deliver(*other, Event::Stop);
        let pause = world.random.between(100, 2500) * MS;
        world.run(pause);
    }
    let serves_on = |world: &mut World, time: Real, when: &str| {
        if world.run_until(time, |w| w.holder() != Some(holder)) {
            world.fail(format!("service: the last host stops serving {when}"));
        }
    };
    serves_on(world, 2000 * MS, "without the others");
    let is_cut = world.random.chance(30);
    if is_cut {
        world.isolate(holder);
    }
    if world.random.chance(30) {
        world.kill(holder);
        world.schedule(holder, 20 * MS, Arrival::Start);
    }
    let reinstalled = others.first().filter(|_| world.random.chance(50)).copied();
    for other in &others {
        let boot = world.random.chance(50) || Some(*other) == reinstalled;
        if boot {
            world.power_off(*other);
        }
        let mut pause = world.random.draw(600 * MS);
        if Some(*other) == reinstalled {
            world.lose_disk(*other);
        } else if reinstalled.is_some() {
            // For a while, the last host and a reinstalled one are alone.
            pause += world.random.draw(2000 * MS);
        }
        world.schedule(*other, pause, if boot { Arrival::PowerOn } else { Arrival::Start });
    }
    serves_on(world, 5000 * MS, "while the others come back");
    if is_cut {
        world.heal();
        serves_on(world, 3000 * MS, "after it is connected again");
    }
}

/// A host is disconnected, and a second one with the same name is started. The second one is shut
/// down before the first one is connected again.
fn started_elsewhere(world: &mut World) {
    let holder = wait_for_holders(world);
    let of = if world.random.chance(70) { holder } else { world.random.below(world.hosts.len()) };
    world.isolate(of);
    world.start_duplicate(of);
    for _ in 0..world.random.draw(5) {
        let pause = world.random.draw(250 * MS);
        world.run(pause);
        let host = world.random.below(world.hosts.len());
        match world.random.draw(3) {
            0 => world.crash(host, true),
            1 => world.crash(host, false),
            _ => world.order_move(host),
        }
    }
    world.run(700 * MS);
    world.power_off(world.hosts.len() - 1);
    let vote = 2 * world.vote();
    world.run(vote);
    world.repair();
    world.check_recovery();
}

/// A voter that exists twice votes twice, so both parts of a split network may have a majority.
fn two_connected(world: &mut World) {
    wait_for_holders(world);
    let of = world.random.below(world.hosts.len());
    world.start_duplicate(of);
    for _ in 0..6 {
        let host = world.random.below(world.hosts.len());
        if world.random.chance(50) {
            world.isolate(host);
        } else {
            world.heal();
        }
        world.run(400 * MS);
    }
}

fn rolled_out(world: &mut World) {
    wait_for_holders(world);
    for _ in 0..world.random.between(1, 3) {
        let old = Arc::clone(&world.files[world.latest()].config);
        if world.random.chance(30) {
            // Each host gets another file.
            for host in 0..world.hosts.len() {
                let config = successor(&old, &mut world.random);
                let file = world.write_file(config);
                let at = world.random.draw(150 * MS);
                world.roll_out_to(host, file, at);
            }
        }
        let config = successor(&old, &mut world.random);
        let percent = world.random.pick(&[60, 100, 100]);
        world.roll_out(config, percent);
        for _ in 0..world.random.draw(4) {
            let pause = world.random.draw(150 * MS);
            world.run(pause);
            let host = world.random.below(world.hosts.len());
            match world.random.draw(8) {
                0 | 1 => world.crash(host, true),
                2 => world.crash(host, false),
                3 => world.isolate(host),
                4 => world.heal(),
                5 => {
                    let long = world.random.between(1, 300) * MS;
                    world.freeze(host, long);
                }
                6 => {
                    world.power_off(host);
                    world.schedule(host, 70 * MS, Arrival::PowerOn);
                }
                _ => {
                    let long = world.random.between(1, 200) * MS;
                    world.hosts[host].freeze_in_step = Some((world.random.below(4), long));
                }
            }
        }
        let pause = world.random.draw(500 * MS);
        world.run(pause);
    }
    world.repair();
    world.check_recovery();
}

/// Every address that is served must be served all the time, even while one host is off. In the
/// end, the new address must be served, too.
fn address_added(world: &mut World) {
    let holder = wait_for_holders(world);
    let mut config = Config::clone(&world.files[world.latest()].config);
    let old: Vec<_> = config.groups[0].addresses.iter().map(|a| a.ip).collect();
    let mut address = config.groups[0].addresses[0].clone();
    address.ip = IpAddr::from([10, 0, 0, 99]);
    let new = address.ip;
    config.groups[0].addresses.push(address);
    let file = world.write_file(config);
    let mut hosts: Vec<_> = (0..world.hosts.len()).collect();
    if world.random.chance(50) {
        let dead = (holder + 1 + world.random.below(hosts.len() - 1)) % hosts.len();
        world.power_off(dead);
        hosts.retain(|host| *host != dead);
        world.run(500 * MS);
    }
    let first = world.random.below(hosts.len());
    hosts.rotate_left(first);
    let serves = |world: &World, ip: &IpAddr| world.hosts[holder].serves(world.now, *ip);
    for host in hosts {
        if world.random.chance(50) {
            world.schedule(host, 0, Arrival::Reload(file));
        } else {
            world.hosts[host].file = file;
            world.kill(host);
            let soon = world.random.draw(40 * MS);
            world.schedule(host, soon, Arrival::Start);
        }
        if world.run_until(400 * MS, |w| !old.iter().all(|ip| serves(w, ip))) {
            return world.fail("another address was lost while one was added");
        }
    }
    if !world.run_until(500 * MS, |w| serves(w, &new)) {
        world.fail("the added address is not served");
    }
}

/// While the files differ, one host must serve the addresses that all files have, without a gap.
fn files_differ(world: &mut World) {
    let holder = wait_for_holders(world);
    let config = Config::clone(&world.files[world.latest()].config);
    let old: Vec<_> = config.groups[0].addresses.iter().map(|a| a.ip).collect();
    let others = (0..world.hosts.len()).filter(|host| *host != holder);
    for host in others.chain([holder]).collect::<Vec<_>>() {
        let mut config = config.clone();
        let mut address = config.groups[0].addresses[0].clone();
        address.ip = IpAddr::from([10, 0, 1, u8::try_from(host).unwrap()]);
        config.groups[0].addresses.push(address);
        let file = world.write_file(config);
        world.schedule(host, 0, Arrival::Reload(file));
    }
    let serves = |w: &World, ip: &IpAddr| w.hosts[holder].serves(w.now, *ip);
    if world.run_until(3000 * MS, |w| !old.iter().all(|ip| serves(w, ip))) {
        return world.fail("an address that all files have was lost while the files differ");
    }
    // From now on, only the common addresses are checked.
    world.write_file(config);
    world.power_off(holder);
    let limit = takeover_limit(world) + 100 * MS;
    let somebody = |w: &World| w.hosts.iter().any(|h| old.iter().all(|ip| h.serves(w.now, *ip)));
    world.expect(limit, somebody, "no host takes over while the files differ");
}

/// Runs for `time`, and fails if `holder` stops serving.
pub(crate) fn serves_on(world: &mut World, holder: usize, time: Real, when: &str) {
    let stops = world.run_until(time, |w| w.holder() != Some(holder));
    if stops {
        world.fail(format!("no-gap: the holder stops serving while {when}"));
    }
}

/// With strict votes, a change of the voters takes longer. Runs until the record stays the same.
pub(crate) fn wait_for_strict_voters(world: &mut World, holder: usize) {
    if world.shape.strict == 0 {
        return;
    }
    for _ in 0..8 {
        let record = world.hosts[holder].records[0].clone();
        serves_on(world, holder, 5000 * MS, "the voters change");
        if world.hosts[holder].records[0] == record {
            break;
        }
    }
}

fn without(config: &Config, node: usize) -> Config {
    let mut config = config.clone();
    config.nodes.remove(node);
    for group in &mut config.groups {
        group.priorities.remove(node);
    }
    config
}

/// Gives each of these hosts the file, by reload or restart, in any order.
fn install(world: &mut World, holder: usize, hosts: &[usize], file: usize) {
    let mut hosts = hosts.to_vec();
    let first = world.random.below(hosts.len());
    hosts.rotate_left(first);
    for host in hosts {
        // A restart with other hosts in the file loses strict votes.
        if world.shape.strict > 0 || world.random.chance(70) {
            world.schedule(host, 0, Arrival::Reload(file));
        } else {
            put_off_fault(world, 2000 * MS, has_record_settled);
            world.hosts[host].file = file;
            world.kill(host);
            let soon = world.random.draw(40 * MS);
            world.schedule(host, soon, Arrival::Start);
        }
        let pause = world.random.between(50, 600) * MS;
        serves_on(world, holder, pause, "the hosts get another file");
    }
}

/// The last node of four is not in the file at first. Then it replaces a dead one.
fn host_replaced(world: &mut World) {
    let holder = wait_for_holders(world);
    let (spare, all) = (3, Config::clone(&world.files[0].config));
    if holder == spare {
        return;
    }
    let file = world.write_file(without(&all, spare));
    // All three hosts that stay are needed, and right after the first start some may not vote yet.
    serves_on(world, holder, 1500 * MS, "the other hosts begin to vote");
    install(world, holder, &[0, 1, 2], file);
    world.power_off(spare);
    serves_on(world, holder, 3000 * MS, "a host leaves");
    wait_for_strict_voters(world, holder);
    let dead = (holder + 1 + world.random.below(2)) % 3;
    world.power_off(dead);
    let pause = world.random.draw(12_000 * MS);
    serves_on(world, holder, pause, "another host is dead");
    let left: Vec<_> = (0..3).filter(|host| *host != dead).collect();
    let file = world.write_file(without(&all, dead));
    let is_first = world.random.chance(50);
    if !is_first {
        install(world, holder, &left, file);
    }
    // A new host uses a record as soon as it hears of it. A holder with a slow disk would then lack
    // its own vote for a moment.
    put_off_fault(world, 2000 * MS, has_record_settled);
    // The new host has an empty disk.
    world.lose_disk(spare);
    world.hosts[spare].file = file;
    world.power_on(spare);
    if is_first {
        install(world, holder, &left, file);
    }
    serves_on(world, holder, 4000 * MS, "the dead host is replaced");
    wait_for_strict_voters(world, holder);
    let other = left.into_iter().find(|host| *host != holder).unwrap_or(spare);
    world.power_off(other);
    serves_on(world, holder, 2000 * MS, "the new host votes in place of another one");
}

/// Every host gets a file with another `lease`, by reload or restart, one after the other.
fn lease_changed(world: &mut World) {
    let holder = wait_for_holders(world);
    let hosts: Vec<_> = (0..world.hosts.len()).collect();
    for _ in 0..2 {
        let mut config = Config::clone(&world.files[world.latest()].config);
        let term = world.random.pick(&[100, 160, 300, 500, 3000]);
        config.lease = Lease::of(std::time::Duration::from_millis(term));
        let file = world.write_file(config);
        install(world, holder, &hosts, file);
        serves_on(world, holder, 10_000 * MS, "the new lease times come into force");
        check_times(world, file);
    }
}

/// Every host must use the lease times of this file.
pub(crate) fn check_times(world: &mut World, file: usize) {
    let times = world.files[file].config.lease.with_long_restart().into();
    let mut records = world.hosts.iter().map(|host| host.records[0].as_ref());
    if !records.all(|record| record.is_some_and(|record| record.times == times)) {
        world.fail("the new lease times are not in force");
    }
}

/// The kernels of some hosts run on, so their gates stay open for a moment.
fn lost_disks(world: &mut World) {
    wait_for_holders(world);
    for _ in 0..2 {
        for host in 0..world.hosts.len() {
            if world.random.chance(30) {
                continue;
            }
            let is_off = world.random.chance(50);
            if is_off {
                world.power_off(host);
            } else {
                world.kill(host);
            }
            world.lose_disk(host);
            let soon = world.random.draw(1500 * MS);
            let start = if is_off { Arrival::PowerOn } else { Arrival::Start };
            world.schedule(host, soon, start);
            world.run(soon / 2);
        }
        let is_served = world.run_until(20_000 * MS, |w| w.holder().is_some());
        if !is_served && !world.has_failed() {
            return world.fail("no-gap: nobody serves after disks were lost");
        }
    }
}

fn paused_machine(world: &mut World) {
    let holder = wait_for_holders(world);
    world.pause(holder);
    let long = world.random.between(300, 2000) * MS;
    world.run(long);
    world.resume(holder);
    world.run(300 * MS);
}

/// Voters lose their votes, and restart during their quiet period.
fn lost_votes(world: &mut World) {
    wait_for_holders(world);
    if world.random.chance(50) {
        // Every daemon starts with a full disk, so it cannot create a vote file.
        for host in 0..world.hosts.len() {
            world.toggle_disk_full(host);
            world.crash(host, true);
        }
        world.run(1200 * MS);
    }
    for _ in 0..world.random.between(2, 8) {
        let host = world.random.below(world.hosts.len());
        match world.random.draw(7) {
            0 | 1 => world.crash(host, false),
            2 | 3 => world.crash(host, true),
            4 => world.toggle_disk_full(host),
            5 => world.isolate(host),
            _ => world.heal(),
        }
        let pause = world.random.draw(100 * MS);
        world.run(pause);
    }
    world.repair();
    world.check_recovery();
}

#[test]
fn no_step_leaves_work_for_another_group() {
    for seed in crate::seeds::selected(100, 1000) {
        let mut world = World::new(seed, shape(Scene::RandomFaults, seed), Mutant::None, false);
        world.hosts.iter_mut().for_each(|host| host.checks_steps = true);
        random_faults(&mut world, &mut [0; KINDS]);
        assert_eq!(world.oracle.violation, None, "seed {seed}");
    }
}
