//! The address is on the primary of a Patroni cluster: when a replica is ready, and what a holder with a
//! silent Patroni does in an election. Each story is played with and without a lease.

use std::sync::Arc;
use std::time::Duration;

use vipd_data::event::Event;
use vipd_data::event::check::CheckResult;
use vipd_data::event::decisions::About;
use vipd_data::progress::{Replication, Sign};
use vipd_data::status::{Readiness, Ready};
use vipd_formats::wire::patroni::Follower;
use vipd_sim::order;
use vipd_sim::world::World;

use crate::cluster::file;

const S: Duration = Duration::from_secs(1);
const ROLE: &str = "[[check]]\nname = 'c'\npatroni = ['http://127.0.0.1:8008']\neffect = 'require'";

/// Both replicas stream from host 0, under a Patroni that has only the lists of followers.
fn clusters() -> [World; 2] {
    ["lease", "vrrp"].map(|safety| {
        let interval = if safety == "vrrp" { "interval = '100ms'" } else { "" };
        let config = file(3, &format!("safety = '{safety}'\n{interval}\n{ROLE}"));
        let mut world = World::new(0, config, |n, host| host.check_fails = n > 0);
        (0..3).for_each(|host| world.step(host, Event::Gate(Ok(()))));
        world.run(20 * S);

        feed(&mut world, 0, &[1, 2]);
        (1..3).for_each(|replica| feed(&mut world, replica, &[]));
        world.run(3 * S);
        world
    })
}

fn result(world: &World, verdict: Option<bool>, replication: Replication) -> CheckResult {
    CheckResult {
        name: "c".into(),
        began: world.now,
        passed: verdict,
        verdict,
        found: "found".into(),
        replication: Some(Arc::new(replication)),
        ..CheckResult::default()
    }
}

fn says(world: &mut World, host: usize, verdict: Option<bool>, replication: Replication) {
    world.step(host, Event::CheckResult(result(world, verdict, replication)));
}

fn follower(name: &str) -> Follower {
    Follower { name: name.to_owned(), address: None, streams: true }
}

fn listing(followers: Vec<Follower>) -> Replication {
    Replication { followers: Some(followers), ..Replication::default() }
}

fn feed(world: &mut World, source: usize, hosts: &[usize]) {
    let followers = hosts.iter().map(|host| follower(&world.config.nodes[*host].name)).collect();
    says(world, source, Some(source == 0), listing(followers));
}

/// What all hosts say about a replica.
fn readiness(world: &World, replica: usize) -> Readiness {
    let [first, second, third] = [0, 1, 2].map(|host| {
        let status = world.status(host);
        status.readiness(&status.groups[0], &status.groups[0].candidates[replica])
    });
    assert_eq!((&first, &first), (&second, &third));
    first
}

fn silence_primary(world: &mut World) {
    says(world, 0, None, Replication::default());
    world.run(5 * S);
}

fn expire_key(world: &mut World) {
    says(world, 1, Some(false), Replication { has_key_expired: true, ..listing(Vec::new()) });
}

#[test]
fn a_replica_is_ready_once_it_streams() {
    for mut world in clusters() {
        assert_eq!(readiness(&world, 2), Readiness::default());

        feed(&mut world, 0, &[1]);
        world.run(S);
        assert_eq!(readiness(&world, 2).ready, Ready::NotYetKnown);
        world.run(35 * S);
        assert_eq!(
            (readiness(&world, 1).ready, readiness(&world, 2).ready),
            (Ready::Yes, Ready::No)
        );
        assert!((0..3).all(|host| world.condition(host, "not-streaming").is_some()));

        // It may stream from another replica, as long as that does.
        feed(&mut world, 1, &[2]);
        world.run(S);
        assert_eq!(readiness(&world, 2), Readiness::default());
        feed(&mut world, 0, &[]);
        world.run(S);
        assert_eq!(readiness(&world, 2).ready, Ready::NotYetKnown);
    }
}

#[test]
fn a_follower_is_also_known_by_its_address_and_counts_once_it_has_caught_up() {
    for mut world in clusters() {
        let address = Some(world.config.nodes[2].address);
        for (streams, ready) in [(false, Ready::NotYetKnown), (true, Ready::Yes)] {
            let only = Follower { address, streams, ..follower("another name") };
            says(&mut world, 0, Some(true), listing(vec![only]));
            world.run(S);
            assert_eq!((readiness(&world, 2).ready, readiness(&world, 2).untested), (ready, None));
        }
    }
}

#[test]
fn what_vipd_cannot_see_is_untested_and_no_fault() {
    for mut world in clusters() {
        says(&mut world, 0, Some(true), listing(vec![follower("a stranger")]));
        world.run(40 * S);
        let unseen = readiness(&world, 2);
        assert!(unseen.ready == Ready::Yes && unseen.untested.is_some(), "{unseen:?}");
        assert_eq!(world.condition(0, "not-streaming"), None);

        // The same goes for a check that knows only the role.
        world.check(1, false);
        world.run(S);
        assert_eq!(readiness(&world, 1), unseen);

        // A newer Patroni says it by itself.
        for (streams, ready) in [(true, Ready::Yes), (false, Ready::NotYetKnown)] {
            let own = Replication { streams: Some(streams), ..listing(Vec::new()) };
            says(&mut world, 2, Some(false), own);
            world.run(S);
            assert_eq!((readiness(&world, 2).ready, readiness(&world, 2).untested), (ready, None));
        }
    }
}

#[test]
fn no_replica_is_blamed_while_the_primary_recovers() {
    for mut world in clusters() {
        let recovery = result(&world, Some(true), Replication::default());
        let recovery = CheckResult { sign: Some(Sign::DatabaseRefuses), ..recovery };
        world.step(0, Event::CheckResult(recovery));
        says(
            &mut world,
            1,
            Some(false),
            Replication { streams: Some(false), ..listing(Vec::new()) },
        );

        world.run(60 * S);
        assert_eq!(world.condition(1, "not-streaming"), None);
    }
}

#[test]
fn a_replica_that_was_not_ready_gets_the_address_as_soon_as_it_is_promoted() {
    for mut world in clusters() {
        feed(&mut world, 0, &[1]);
        world.run(40 * S);
        assert_eq!(readiness(&world, 2).ready, Ready::No);

        says(&mut world, 0, Some(false), Replication::default());
        world.run(10 * S);
        says(&mut world, 2, Some(true), listing(Vec::new()));
        world.run(S / 10);
        assert_eq!(world.holder(), Some(2));
    }
}

#[test]
fn a_silent_primary_gives_up_when_the_key_expires_and_does_not_return_after_a_promotion() {
    for mut world in clusters() {
        silence_primary(&mut world);
        assert_eq!(world.holder(), Some(0));
        assert!(world.condition(1, "peer-unfit").unwrap().contains("has the address, but"));

        expire_key(&mut world);
        world.run(S / 10);
        assert_eq!(world.holder(), None);

        world.run(4 * S);
        says(&mut world, 2, Some(true), listing(Vec::new()));
        world.run(S / 10);
        assert_eq!(world.holder(), Some(2));

        world.power_off(2);
        let held = world.held;
        world.run(60 * S);
        assert_eq!(world.held, held, "the old primary has served");
    }
}

#[test]
fn a_silent_primary_serves_again_if_nobody_is_promoted_until_somebody_is() {
    for mut world in clusters() {
        silence_primary(&mut world);
        expire_key(&mut world);
        world.run(14 * S);
        assert_eq!(world.holder(), None);
        world.run(3 * S);
        assert_eq!(world.holder(), Some(0));
        assert_eq!(world.condition(0, "stalled"), None);

        let held = world.held;
        world.run(60 * S);
        assert_eq!(world.held, held + 60 * S);

        says(&mut world, 2, Some(true), listing(Vec::new()));
        world.run(S / 2);
        assert_eq!(world.holder(), Some(2));
    }
}

#[test]
fn a_primary_whose_patroni_returns_in_the_election_serves_at_once() {
    for mut world in clusters() {
        silence_primary(&mut world);
        expire_key(&mut world);
        world.run(3 * S);

        feed(&mut world, 0, &[1, 2]);
        world.run(S / 2);
        assert_eq!(world.holder(), Some(0));
    }
}

#[test]
fn nothing_is_cut_unless_the_holder_is_silent_and_could_be_replaced() {
    let stories: [fn(&mut World); 3] = [
        expire_key,
        |world| (0..3).for_each(|host| says(world, host, None, Replication::default())),
        |world| {
            world.step(0, Event::Decide(order(About::maintenance(None), true)));
            silence_primary(world);
            expire_key(world);
        },
    ];

    for story in stories {
        for mut world in clusters() {
            story(&mut world);
            let held = world.held;
            world.run(40 * S);
            assert_eq!((world.holder(), world.held), (Some(0), held + 40 * S));
        }
    }
}
