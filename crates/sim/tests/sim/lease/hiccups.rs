//! Ordinary disturbances: pauses, lost packets, an own address that is missing for a moment.

use std::collections::BTreeMap;

use vipd_core::parts::lease::LONGEST_SUSPENSION;
use vipd_data::event::{Event, KernelAddress};
use vipd_data::status::moves::Move;
use vipd_data::status::{Cause, Name, Status};
use vipd_sim::host::ETH0;

use super::plan::{MS, Mutant, Random, Real, Shape, nanos, own};
use super::scenes::{Scene, serves_on, takeover_limit, wait_for_holders};
use super::world::World;

/// The lease that `vipctl init` writes, in ms.
pub(crate) const PATIENT: u64 = 3000;

/// The scene that [`Scene::PatientLease`] plays for this seed. What vipd can see stays as quick.
pub(crate) fn patient_scene(seed: u64) -> Scene {
    Random::new(seed).pick(&[
        Scene::PowerLoss,
        Scene::Unreachable,
        Scene::Stop,
        Scene::Move,
        Scene::Drill,
        Scene::LastHost,
        Scene::WitnessStops,
        Scene::FencedStops,
        Scene::HolderFailure,
    ])
}

/// What has become of client connections.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    /// For each group: the host whose gate was opened last, and when its lease has lapsed.
    last_holders: BTreeMap<String, (usize, Option<Real>)>,
    /// When each host last got another reason to end its connections, such as a stop.
    excused_at: BTreeMap<usize, Real>,
    /// The host of each order to end connections.
    ended: Vec<usize>,
    pub(crate) notes: Vec<Name>,
}

impl Clients {
    pub(crate) fn gate_opened(&mut self, host: usize, group: &str) {
        self.last_holders.insert(group.to_owned(), (host, None));
    }

    pub(crate) fn excuse(&mut self, host: usize, now: Real) {
        self.excused_at.insert(host, now);
    }

    fn count(&self, name: &Name) -> usize {
        self.notes.iter().filter(|kind| *kind == name).count()
    }
}

impl World {
    /// A daemon closes a gate whose lease has already ended.
    pub(crate) fn lease_lapsed(&mut self, host: usize, group: &str) {
        if let Some((holder, lapsed_at)) = self.clients.last_holders.get_mut(group)
            && *holder == host
        {
            lapsed_at.get_or_insert(self.now);
        }
        if self.mutant == Mutant::EndConnectionsAtLapse {
            self.check_disconnect(host, group);
        }
    }

    /// If no other host has served in a short lapse, no connection may be ended.
    pub(crate) fn check_disconnect(&mut self, host: usize, group: &str) {
        self.note(host, || format!("ends the connections of {group}"));
        self.clients.ended.push(host);
        let Some(&(holder, Some(lapsed_at))) = self.clients.last_holders.get(group) else { return };
        let is_short = self.now < lapsed_at + nanos(LONGEST_SUSPENSION) * 9 / 10;
        let excused_at = self.clients.excused_at.get(&host);
        let is_excused = excused_at.is_some_and(|at| at + 3000 * MS > lapsed_at);
        // With several files, another host may serve the addresses in a group of another name.
        if holder == host && is_short && !is_excused && self.files.len() == 1 {
            self.fail(format!(
                "connections-kept: connections of {group} are ended, but no other host served"
            ));
        }
    }

    fn status(&self, host: usize) -> Status {
        self.hosts[host].running().status(self.hosts[host].local(self.now))
    }

    fn condition(&self, host: usize, name: &Name) -> Option<String> {
        self.status(host).conditions.into_iter().find(|c| c.name == *name).map(|c| c.text)
    }

    fn last_move(&self) -> Move {
        self.status(self.holder().unwrap()).groups[0].moved.clone().unwrap()
    }

    /// The daemon of a host stops and its frames are lost, while its clock runs on.
    fn pause_host(&mut self, host: usize, long: Real) {
        self.freeze(host, long);
        self.isolate(host);
        self.run(long);
        self.heal();
    }
}

pub(crate) fn shape(random: &mut Random) -> Shape {
    let (nodes, witnesses) = random.pick(&[(3, 0), (3, 0), (2, 1), (5, 0)]);
    let (groups, term) = (random.pick(&[1, 1, 3]), random.pick(&[220, 220, 220, 600, PATIENT]));
    Shape { nodes, witnesses, groups, term, ..Shape::three() }
}

/// The switch, the backups or all hosts pause. The holder goes on, and ends no connection.
pub(crate) fn everybody_loses_contact(world: &mut World) {
    wait_for_holders(world);
    world.run(2 * world.vote());
    // The priorities must not be what keeps the group in place.
    let holder = world.random.below(world.shape.nodes);
    for group in 0..world.shape.groups {
        let from = world.holders(group).first().copied().unwrap_or(holder);
        let to = world.ix_of(from, holder).unwrap();
        world.deliver(from, Event::Move(format!("g{group}").into(), to));
    }
    let settle = world.random.between(2000, 2200) * MS;
    world.run(settle);
    world.clients.ended.clear();
    world.clients.notes.clear();

    let long = world.random.between(100, 2000 + world.shape.term) * MS;
    let (backups_pause, holder_pauses) =
        world.random.pick(&[(false, false), (true, false), (true, true)]);
    // Otherwise the frames wait in a queue.
    let loses_frames = !backups_pause || world.random.chance(50);
    for host in 0..world.hosts.len() {
        if loses_frames {
            world.isolate(host);
        }
        if if host == holder { holder_pauses } else { backups_pause } {
            let longer = if long > world.vote() { world.random.draw(100 * MS) } else { 0 };
            world.freeze(host, long + longer);
        }
    }
    world.run(long);
    world.heal();
    let holds_all = |w: &World| (0..w.shape.groups).all(|group| w.holders(group) == [holder]);
    world.run(400 * MS);
    if !holds_all(world) {
        return world
            .fail("first-chance: the last holder does not go on after everybody lost contact");
    }
    serves_on(world, holder, 2000 * MS, "the pause is over");
    let clients = &world.clients;
    let is_told = clients.count(&Name::LeaseRegained) == clients.count(&Name::Releasing);
    if !clients.ended.is_empty() || clients.count(&Name::Moved) > 0 || !is_told {
        world.fail(format!("first-chance: a pause is treated as a move: {clients:?}"));
    }
}

/// Three settled nodes with this lease, and their holder.
fn settled(seed: u64, term: u64) -> (World, usize) {
    let mut world = World::new(
        seed,
        Shape { term, voter_timeout: None, ..Shape::three() },
        Mutant::None,
        false,
    );
    let holder = wait_for_holders(&mut world);
    world.run(1000 * MS);
    (world, holder)
}

#[test]
fn a_patient_lease_rides_out_a_pause_and_fails_over_when_its_votes_end() {
    for seed in 0..20 {
        let (mut world, holder) = settled(seed, PATIENT);
        world.pause_host(holder, 2000 * MS);
        world.run(200 * MS);
        assert_eq!(world.condition(holder, &Name::Stalled), None);
        world.pause_host(holder, 2400 * MS);
        serves_on(&mut world, holder, 2000 * MS, "it has paused");
        assert_eq!(world.oracle.violation, None, "seed {seed}");
        assert_eq!(world.clients.count(&Name::Releasing), 0, "seed {seed}");

        world.power_off(holder);
        let outage = world.expect_successor(holder, takeover_limit(&world), "failover-time");
        world.run(10 * MS);
        let new = world.holder().unwrap();
        let shown = world.status(3 - holder - new).groups[0].active.clone();
        assert_eq!(shown.as_ref(), Some(&world.names[new]), "seed {seed}");
        world.run(2000 * MS);
        let moved = world.last_move();
        assert_eq!(moved.cause, Cause::HostSilent);
        assert!(moved.gap_ms.unwrap() + 5 >= outage / MS, "{moved:?}, {outage}");
        assert_eq!(world.condition(new, &Name::Hiccup), None);
        assert_eq!(world.oracle.violation, None, "seed {seed}");
    }
}

#[test]
fn a_needless_move_names_its_cause_its_whole_gap_and_a_lease_that_avoids_it() {
    for seed in 0..20 {
        let (mut world, old) = settled(seed, 220);
        world.freeze(old, 1000 * MS);
        let outage = world.expect_successor(old, takeover_limit(&world), "failover-time");
        world.run(3000 * MS);
        assert_eq!(world.clients.ended, [old]);
        let moved = world.last_move();
        assert!(moved.words().contains("was paused"), "{moved:?}");
        let gap = moved.gap_ms.unwrap();
        assert!((outage / MS - 2..outage / MS + 170).contains(&gap), "{moved:?}, {outage}");

        for host in 0..3 {
            let advice = world.condition(host, &Name::Hiccup).unwrap();
            let term = advice.split('"').nth(1).unwrap().trim_end_matches("ms").parse().unwrap();
            assert!(term < 2000, "{advice}");
            let (mut patient, holder) = settled(seed, term);
            patient.freeze(holder, 1000 * MS);
            serves_on(&mut patient, holder, 2000 * MS, "it has the advised lease");
            assert_eq!(patient.oracle.violation, None, "seed {seed}");
        }
    }
}

#[test]
fn a_holder_that_stays_cut_off_ends_its_connections_after_ten_seconds() {
    let (mut world, holder) = settled(0, 220);
    world.isolate(holder);
    world.run(300 * MS);
    assert!(world.hosts[holder].addresses.is_empty(), "it leaves the active state at once");
    world.run(9500 * MS);
    assert!(world.clients.ended.is_empty());
    world.run(500 * MS);
    assert_eq!(world.clients.ended, [holder]);
}

#[test]
fn a_holder_that_died_while_everybody_lost_contact_is_replaced_after_its_first_chance() {
    for seed in 0..20 {
        let (mut world, holder) = settled(seed, 220);
        (0..3).for_each(|host| world.isolate(host));
        world.power_off(holder);
        world.run(900 * MS);
        world.heal();
        world.expect_successor(holder, 650 * MS, "failover-time");
        assert_eq!(world.oracle.violation, None, "seed {seed}");
    }
}

#[test]
fn a_successor_that_fails_at_once_costs_no_connection() {
    for seed in 0..20 {
        let (mut world, old) = settled(seed, 220);
        world.freeze(old, 400 * MS);
        let has_won = |w: &World| (0..3).find(|h| *h != old && w.hosts[*h].is_open(w.now, "g0"));
        assert!(world.run_until(400 * MS, |w| has_won(w).is_some()));
        let new = has_won(&world).unwrap();
        let ip = world.files[0].config.groups[0].addresses[0].ip;
        assert!(
            world.hosts[new].running().resets_from(ip) > Some(world.hosts[new].local(world.now))
        );
        world.power_off(new);
        world.deliver(3 - old - new, Event::Gate(Err("it only votes".into())));
        world.run(2000 * MS);
        assert_eq!((world.holder(), world.clients.ended.len()), (Some(old), 0), "seed {seed}");
    }
}

#[test]
fn a_guest_whose_clock_stood_still_stops_soon_after_it_wakes() {
    for seed in 0..40 {
        let (mut world, old) = settled(seed, if seed % 2 == 0 { PATIENT } else { 10_000 });
        world.pause(old);
        world.isolate(old);
        world.run(12_000 * MS);
        let new = world.holder().unwrap();
        world.heal();
        if seed % 4 < 2 {
            world.cut(new, old);
        }
        // The oracle would end the run at the two holders, which no program can prevent.
        world.hosts[old].addresses.clear();
        world.resume(old);
        assert!(world.run_until(150 * MS, |w| !w.hosts[old].is_open(w.now, "g0")), "seed {seed}");
        serves_on(&mut world, new, 2000 * MS, "the old holder wakes");
        assert_eq!(world.oracle.violation, None, "seed {seed}");
    }
}

#[test]
fn lost_renewals_are_repeated_and_reported_while_a_voter_is_away() {
    for seed in 0..5 {
        let (mut world, holder) = settled(seed, 220);
        world.power_off((holder + 1) % 3);
        world.run(15_000 * MS);
        assert_eq!(world.condition(holder, &Name::RenewalsLost), None);
        world.net.loss = 10;
        serves_on(&mut world, holder, 90_000 * MS, "a tenth of the packets is lost");
        assert_eq!(world.oracle.violation, None, "seed {seed}");
        let text = world.condition(holder, &Name::RenewalsLost).unwrap();
        assert!(text.starts_with(&world.names[(holder + 2) % 3]), "{text}");
        world.heal();
        world.run(25_000 * MS);
        assert_eq!(world.condition(holder, &Name::RenewalsLost), None);
    }
}

#[test]
fn pauses_of_a_voter_are_not_reported_as_lost_renewals() {
    let (mut world, holder) = settled(0, PATIENT);
    let voter = (holder + 1) % 3;
    for _ in 0..20 {
        world.freeze(voter, 2000 * MS);
        serves_on(&mut world, holder, 6000 * MS, "a voter pauses");
        assert_eq!(world.condition(holder, &Name::RenewalsLost), None);
    }
}

#[test]
fn an_own_address_may_be_missing_while_the_lease_lasts() {
    let (mut world, holder) = settled(0, PATIENT);
    let address = KernelAddress { index: ETH0, ip: own(holder), prefix: 24, ours: false };
    world.deliver(holder, Event::AddressGone(address));
    serves_on(&mut world, holder, 2000 * MS, "its own address is missing");
    world.deliver(holder, Event::Address(address));
    serves_on(&mut world, holder, 5000 * MS, "its own address is back");
    world.deliver(holder, Event::AddressGone(address));
    world.expect_successor(holder, 3100 * MS, "the own address stays away");
    assert_eq!(world.oracle.violation, None);
}

#[test]
fn checks_that_fail_during_an_interruption_do_not_depose_the_holder() {
    for seed in 0..20 {
        let lacks_address = seed % 2 == 0;
        let term = if lacks_address { PATIENT } else { 220 };
        let mut world =
            World::new(seed, Shape { term, checks: true, ..Shape::three() }, Mutant::None, false);
        let holder = wait_for_holders(&mut world);
        world.run(1000 * MS);
        let address = KernelAddress { index: ETH0, ip: own(holder), prefix: 24, ours: false };
        if lacks_address {
            world.deliver(holder, Event::AddressGone(address));
            world.isolate(holder);
        } else {
            (0..3).for_each(|host| world.isolate(host));
        }
        world.hosts[holder].check_fails = true;
        world.run(1500 * MS);
        world.heal();
        world.deliver(holder, Event::Address(address));
        let is_repaired = seed % 4 < 2;
        world.hosts[holder].check_fails = !is_repaired;
        world.run(3000 * MS);
        assert_eq!(world.holder().unwrap() == holder, is_repaired, "seed {seed}");
        assert_eq!(world.clients.ended.is_empty(), is_repaired, "seed {seed}");
    }
}

#[test]
fn a_replaced_holder_that_wakes_is_no_rival_and_repeats_no_old_move() {
    for seed in 0..10 {
        let (mut world, old) = settled(seed, 220);
        world.clients.notes.clear();
        world.freeze(old, 4001 * MS);
        world.isolate(old);
        world.run(4000 * MS);
        world.heal();
        world.run(3000 * MS);
        // Each of the three hosts logs the move once.
        assert_eq!(
            [Name::Rival, Name::Moved].map(|name| world.clients.count(&name)),
            [0, 3],
            "seed {seed}"
        );
    }
}
