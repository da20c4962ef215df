//! Fixed stories about "Safe". Each rule has one in which a backup must not count as ready, and one in which
//! it must.

use std::time::Duration;

use vipd_data::event::decisions::{About, Topic};
use vipd_data::event::{Event, ProbeEvent};
use vipd_data::progress::{Clues, Sign};
use vipd_data::status::Ready;
use vipd_operations::requests::moving::check_move;
use vipd_operations::verdict::State;
use vipd_sim::client_network::Drops;
use vipd_sim::order;
use vipd_sim::service::backends;

use super::care::{PROGRESS, SOCKET, clusters, clusters_with};
use super::events::{Cut, Happening};
use super::rules::Rule;
use super::{MS, S, Story};

/// The second host takes the address whenever it may.
const PREFERRED: &str = "preempt = true\npriorities = { lb1 = 245, lb2 = 250 }";
const SCRIPT: &str = "\n[[check]]\nname = 'disqualify-app'\nrun = ['/app']";
const SCORE: &str = "\n[[check]]\nname = 'score'\neffect = 'score'\nweight = 20\nrun = ['/app']";

/// The rules of the search do not know about ports and backends.
const JUDGED_HERE: &[Rule] = &[
    Rule::Served,
    Rule::Patience,
    Rule::NoBetterHost,
    Rule::TargetAnswers,
    Rule::ConnectionsKept,
    Rule::OneHolder,
    Rule::Alerted,
    Rule::DownEnds,
    Rule::TrueAlarm,
];

impl Story {
    /// Lets time pass with the monitors.
    pub(super) fn pass(&mut self, time: Duration) {
        self.waived = JUDGED_HERE;
        self.run(time).unwrap();
    }

    /// The readiness of a backup, as the holder shows it.
    pub(super) fn readiness(&self, backup: usize) -> Ready {
        let name = self.world.name(backup);
        let backups = self.verdict(self.used()).backups;
        backups.into_iter().find(|found| found.host == name).unwrap().readiness.ready
    }

    /// No host counts a backup as ready for this long, and the address stays.
    #[track_caller]
    pub(super) fn never_ready(&mut self, backup: usize, time: Duration) {
        let (end, holder, name) = (self.world.now + time, self.used(), self.world.name(backup));
        while self.world.now < end {
            self.pass(100 * MS);
            assert_eq!(self.used(), holder, "{}", self.file);
            for host in self.nodes().filter(|host| self.runs(*host)) {
                let backups = self.verdict(host).backups;
                let is_ready =
                    backups.iter().any(|b| b.host == name && b.readiness.ready == Ready::Yes);
                assert!(!is_ready, "host {host} at {:?}: {}", self.world.now, self.file);
            }
        }
    }

    #[track_caller]
    pub(super) fn assert_safe(&self) {
        for host in 0..3 {
            if self.runs(host) {
                let group = self.verdict(host);
                assert!(
                    group.state == State::Ok && group.outlook.starts_with("Safe"),
                    "{group:#?}"
                );
            }
        }
    }

    fn boot(&mut self, host: usize) {
        self.begin(Happening::PowerLoss(host), 20 * S);
        self.pass(20 * S);
    }

    /// What the HAProxy of a host finds.
    pub(super) fn has_backends(&mut self, host: usize, working: &[&str], lost: &[&str]) {
        let clues = Clues { backends: Some(backends(working, lost)), ..Clues::default() };
        self.world.machine(host).clues.insert("proxy".to_owned(), (true, clues));
    }

    fn decide(&mut self, about: About) {
        let is_lasting = about.topic != Topic::Cleanup;
        self.world.step(0, Event::Decide(order(about, is_lasting)));
    }

    /// Each host refuses the watched port there, and none remembers another answer.
    fn refuse_on_floating_address(&mut self) {
        self.world.clients_network.refuses = [true; 3];
        for host in 0..self.nodes().end {
            self.begin(Happening::PowerLoss(host), S);
        }
        self.pass(60 * S);
        self.move_to(0);
        self.pass(30 * S);
    }

    pub(super) fn move_to(&mut self, host: usize) {
        self.begin(Happening::MoveTo(host), S);
        self.pass(2 * S);
        assert_eq!(self.used(), host);
    }
}

/// Clusters in which host 0 serves, because the preferred one is off.
fn without_preferred_host(unit: &str, check: &str, off_for: Duration) -> [Story; 2] {
    clusters_with(unit, PREFERRED, check, 1).map(|mut story| {
        story.begin(Happening::PowerLoss(1), off_for);
        story.pass(10 * S);
        assert_eq!(story.used(), 0);
        story
    })
}

#[test]
fn a_healthy_backup_is_ready_within_seconds_of_its_boot_and_nobody_is_alerted() {
    for firewall in [Drops::Nothing, Drops::Everything] {
        for mut story in clusters("nginx", PROGRESS) {
            story.world.clients_network.firewalls = [firewall; 3];
            story.boot(1);
            story.boot(0);
            story.pass(60 * S);
            let (backup, alerts) =
                ((story.used() + 1) % story.nodes().end, story.receiver.received.len());

            story.boot(backup);
            story.pass(2 * S);
            assert_eq!(story.readiness(backup), Ready::NotYetKnown);
            assert!(story.verdict(story.used()).outlook.contains("changing"));

            story.pass(8 * S);
            if firewall == Drops::Nothing {
                story.assert_safe();
            } else {
                let group = story.verdict(story.used());
                assert!(
                    group.state == State::Ok && group.outlook.contains("untested"),
                    "{group:#?}"
                );
            }
            story.pass(60 * S);
            assert_eq!(story.receiver.received.len(), alerts);
        }
    }
}

#[test]
fn a_backup_that_boots_with_a_closed_port_is_never_ready_and_does_not_preempt() {
    for mut story in without_preferred_host("nginx", PROGRESS, 20 * S) {
        story.world.clients_network.firewalls[1] = Drops::Port(80);
        story.never_ready(1, 60 * S);
        assert_eq!(story.readiness(1), Ready::No);
        assert_eq!(story.verdict(0).outlook.starts_with("NOT SAFE"), story.nodes().len() == 2);

        story.world.clients_network.firewalls[1] = Drops::Nothing;
        story.pass(25 * S);
        assert_eq!(story.used(), 1);
    }
}

#[test]
fn a_port_that_closes_on_a_running_backup_is_noticed_within_seconds() {
    for mut story in clusters("nginx", PROGRESS) {
        story.pass(20 * S);
        story.world.clients_network.firewalls[1] = Drops::Port(80);
        story.pass(15 * S);
        story.never_ready(1, 30 * S);
    }
}

#[test]
fn a_backup_whose_application_is_slow_to_start_preempts_only_afterwards() {
    for mut story in without_preferred_host("haproxy", SOCKET, 20 * S) {
        story.world.machine(1).has_no_server = true;
        story.never_ready(1, 35 * S);

        story.world.machine(1).has_no_server = false;
        story.pass(15 * S);
        assert_eq!(story.used(), 1);
    }
}

#[test]
fn a_reload_of_either_haproxy_does_not_let_a_backup_without_its_application_preempt() {
    for mut story in without_preferred_host("haproxy", SOCKET, 20 * S) {
        let set_usual = |story: &mut Story| {
            story.nodes().for_each(|host| story.has_backends(host, &["shop", "side"], &[]));
            story.has_backends(1, &["side"], &["shop"]);
        };
        set_usual(&mut story);
        story.never_ready(1, 30 * S);

        for reloaded in [1, 0] {
            story.world.machine(reloaded).clues.get_mut("proxy").unwrap().1.sign =
                Some(Sign::NotCheckedYet);
            story.never_ready(1, 3 * S);
            set_usual(&mut story);
            story.never_ready(1, 15 * S);
        }
        for host in story.nodes() {
            assert!(
                story
                    .world
                    .condition(host, "backend-down")
                    .unwrap()
                    .contains("lb2 has no server up for the backend shop")
            );
        }
    }
}

#[test]
fn a_backend_that_does_not_work_on_the_holder_either_is_not_held_against_a_backup() {
    let only_warns = format!("{SOCKET}\neffect = 'warn'");
    for (check, on_holder) in [(SOCKET, &["shop"][..]), (&only_warns, &["shop", "blog"])] {
        for mut story in clusters("haproxy", check) {
            story.has_backends(0, on_holder, &[]);
            story.has_backends(1, &["shop"], &["blog"]);
            story.stays(30 * S);
            assert_eq!(story.readiness(1), Ready::Yes);
        }
    }
}

#[test]
fn a_backup_that_is_not_ready_is_chosen_last_but_takes_over_as_soon_as_a_ready_one() {
    let outages = [&["shop"][..], &[]].map(|lost| {
        clusters("haproxy", SOCKET).map(|mut story| {
            story.nodes().for_each(|host| story.has_backends(host, &["shop", "side"], &[]));
            story.has_backends(1, &["shop", "side"], lost);
            story.pass(20 * S);

            let began = story.world.now;
            story.begin(Happening::PowerLoss(0), 100 * S);
            story.world.run_until(10 * S, |world| world.holder().is_some_and(|holder| holder != 0));
            assert_eq!(story.world.holder(), Some(if lost.is_empty() { 1 } else { story.last() }));
            story.world.now.since(began)
        })
    });

    let [with_flaw, without] = outages;
    assert!((0..2).all(|n| with_flaw[n] < without[n] + 100 * MS), "{outages:?}");
}

#[test]
fn a_holder_with_a_penalty_does_not_give_way_to_a_backup_that_is_not_ready() {
    let checks = format!("{PROGRESS}\n[[check]]\nname = 'score'\nrun = ['/s']\neffect = 'score'");
    for mut story in clusters("nginx", &checks) {
        story.begin(Happening::PowerLoss(1), 20 * S);
        story.nodes().filter(|host| *host != 1).for_each(|host| {
            story.world.machine(host).broken.insert("score".to_owned());
        });
        story.pass(10 * S);
        story.world.clients_network.firewalls[1] = Drops::Port(80);
        story.never_ready(1, 40 * S);
    }
}

#[test]
fn a_recovering_backup_is_ready_but_does_not_preempt() {
    let keys = format!("{PREFERRED}\nrecovery-delay = '2m'");
    for mut story in clusters_with("nginx", &keys, &format!("{PROGRESS}{SCRIPT}"), 1) {
        story.begin(Happening::CheckFails(1, "disqualify-app".to_owned()), 10 * S);
        story.pass(15 * S);
        assert!(story.world.group(1).recovering.is_some());
        story.assert_safe();
        story.stays(60 * S);

        assert_eq!(check_move(&story.world.status(0), "lb", "lb2"), Ok("lb1".to_owned()));
        story.move_to(1);
        story.stays(60 * S);
    }
}

#[test]
fn a_backup_that_listens_only_on_its_own_address_is_not_ready_unless_a_hook_may_change_that() {
    let with_hook = format!("{PROGRESS}\n[[hook]]\nrun = ['/restart']\non = ['active']");
    for (checks, ready) in [(PROGRESS, Ready::No), (&with_hook, Ready::Yes)] {
        for mut story in clusters("nginx", checks) {
            story.pass(5 * S);
            story
                .nodes()
                .for_each(|host| story.lists(host, if host == 1 { &[] } else { &[80] }, &[]));
            story.pass(12 * S);
            assert_eq!(story.readiness(1), ready);
        }
    }
}

#[test]
fn a_backup_of_a_pair_that_receives_nothing_is_not_ready() {
    let [mut story, _] = clusters("nginx", PROGRESS);
    story.begin(Happening::Cut(1, Cut::Incoming), 100 * S);
    story.pass(8 * S);
    for _ in 0..30 {
        story.pass(S);
        assert!(!story.verdict(0).outlook.starts_with("Safe"), "{:#?}", story.verdict(0));
    }
}

#[test]
fn a_host_on_which_only_the_floating_address_has_failed_is_not_ready_until_a_cleanup() {
    for mut story in clusters("nginx", PROGRESS) {
        story.pass(20 * S);
        story.world.clients_network.firewalls[0] = Drops::Addresses;
        story.pass(15 * S);
        story.never_ready(0, 120 * S);
        assert!(
            story
                .world
                .condition(story.used(), "address-in-doubt")
                .unwrap()
                .contains("vipctl cleanup lb")
        );

        story.world.clients_network.firewalls[0] = Drops::Nothing;
        story.decide(About::cleanup(None, Some("lb")));
        story.pass(10 * S);
        story.assert_safe();
    }
}

#[test]
fn a_host_whose_port_was_closed_on_all_addresses_is_ready_once_it_answers_again() {
    for (rule, closed_for) in
        [(Drops::Port(80), 7 * S), (Drops::Port(80), 60 * S), (Drops::WithReset(80), 15 * S)]
    {
        for mut story in clusters("nginx", PROGRESS) {
            story.pass(20 * S);
            story.world.clients_network.firewalls[0] = rule;
            story.pass(closed_for);
            assert_ne!(story.used(), 0);

            story.world.clients_network.firewalls[0] = Drops::Nothing;
            story.pass(45 * S);
            story.assert_safe();
        }
    }
}

#[test]
fn the_address_comes_back_from_a_host_that_nobody_reaches() {
    for is_refused in [false, true] {
        for mut story in clusters("nginx", PROGRESS) {
            story.world.clients_network.refuses[1] = is_refused;
            if is_refused {
                story.pass(S);
                let ports = [("lb".to_owned(), Vec::new())].into();
                story.world.step(1, Event::ClientProbe(ProbeEvent::ProxyPorts(ports)));
            } else {
                story.world.clients_network.firewalls[1] = Drops::Port(80);
            }

            story.move_to(1);
            story.pass(13 * S);
            assert_ne!(story.used(), 1);
            story.never_ready(1, 120 * S);
        }
    }
}

#[test]
fn a_rule_that_rejects_the_watched_port_only_on_the_floating_address_moves_nothing() {
    for mut story in clusters("nginx", PROGRESS) {
        story.refuse_on_floating_address();
        story.move_to(1);
        story.stays(120 * S);
    }
}

#[test]
fn each_host_that_refuses_on_the_floating_address_is_tried_once() {
    for mut story in clusters("nginx", PROGRESS) {
        story.boot(0);
        story.world.clients_network.refuses = [true; 3];
        story.pass(120 * S);
        story.stays(20 * 60 * S);
    }
}

#[test]
fn a_holder_that_the_backups_never_reached_stays_if_anything_speaks_for_it() {
    let cases = [
        ("it admits only clients, and has one", Drops::Everything, false, false),
        ("its rule names only the floating address", Drops::Addresses, true, false),
        ("the group is in maintenance", Drops::Port(80), true, true),
    ];
    for (why, firewall, is_idle, is_in_maintenance) in cases {
        for mut story in clusters("nginx", PROGRESS) {
            // The other hosts forget that the second one has ever answered.
            for host in story.nodes().filter(|host| *host != 1) {
                story.begin(Happening::VipdRestarts(host), 100 * MS);
                story.pass(10 * S);
            }

            story.world.clients_network.firewalls[1] = firewall;
            story.world.clients_network.is_idle = is_idle;
            story.move_to(1);
            if is_in_maintenance {
                story.decide(About::maintenance(None));
            }

            // One client since the takeover is enough.
            story.world.clients_network.is_idle = true;
            story.pass(120 * S);
            assert_eq!(story.used(), 1, "{why}");
        }
    }
}

/// As a backup does that was migrated before a holder that still runs keepalived.
#[test]
fn a_backup_that_hears_only_adverts_replaces_a_holder_with_a_lower_score() {
    let [mut story, _] = clusters("nginx", &format!("{PROGRESS}{SCORE}"));
    story.world.filters.messages = [true; 3];
    story.pass(30 * S);
    assert_eq!(story.used(), 0);

    story.world.machine(0).broken.insert("score".to_owned());
    story.pass(15 * S);
    assert_eq!(story.used(), 1);
}

#[test]
fn a_backup_that_lacks_a_side_backend_replaces_a_holder_with_a_lower_score() {
    for mut story in clusters("haproxy", &format!("{SOCKET}{SCORE}")) {
        story.has_backends(0, &["app", "side"], &[]);
        for backup in story.nodes().skip(1) {
            story.has_backends(backup, &["app"], &["side"]);
        }
        story.pass(30 * S);
        assert_eq!((story.used(), story.readiness(1)), (0, Ready::No));

        story.world.machine(0).broken.insert("score".to_owned());
        story.pass(15 * S);
        assert_ne!(story.used(), 0);
    }
}

#[test]
fn a_stopped_haproxy_has_lost_no_backend() {
    for mut story in clusters("haproxy", SOCKET) {
        story.apply_file(&story.file.replace(".service' }", ".service', run = 'active' }"));
        story.has_backends(0, &["app"], &["side"]);
        story.pass(30 * S);

        story.has_backends(1, &["app", "side"], &[]);
        story.move_to(1);
        story.pass(60 * S);
        assert_eq!(story.readiness(0), Ready::Yes);
    }
}

/// As with a port for monitoring, or behind NAT.
#[test]
fn a_holder_stays_if_no_host_listens_for_the_floating_address() {
    for mut story in clusters("nginx", PROGRESS) {
        story.refuse_on_floating_address();
        for host in story.nodes() {
            let ports = [("lb".to_owned(), Vec::new())].into();
            story.world.step(host, Event::ClientProbe(ProbeEvent::ProxyPorts(ports)));
        }
        story.pass(30 * S);

        story.move_to(1);
        story.stays(120 * S);
    }
}

#[test]
fn served_connections_keep_a_silent_holder_only_while_no_backup_is_ready() {
    for is_repaired in [true, false] {
        for mut story in clusters("nginx", &format!("{PROGRESS}{SCRIPT}")) {
            story.pass(10 * S);
            for backup in story.nodes().skip(1) {
                story.world.machine(backup).broken.insert("disqualify-app".to_owned());
            }
            story.pass(10 * S);

            story.world.clients_network.has_old_clients = true;
            story.world.clients_network.firewalls[0] = Drops::Port(80);
            story.never_ready(1, 50 * S);
            assert_eq!(story.verdict(0).state, State::Warning);

            if is_repaired {
                story.world.machine(1).broken.clear();
            } else {
                story.world.clients_network.has_old_clients = false;
            }
            story.pass(40 * S);
            assert_ne!(story.used(), 0);
        }
    }
}

impl Story {
    /// The second host does not answer ARP for the floating address, and the others do not know better.
    fn hide_second_host(&mut self) {
        for host in self.nodes().filter(|host| *host != 1) {
            self.begin(Happening::VipdRestarts(host), 100 * MS);
            self.pass(10 * S);
        }
        self.world.clients_network.firewalls[1] = Drops::Arp;
        self.world.clients_network.is_idle = true;
    }
}

#[test]
fn a_new_holder_without_arp_gives_way_once() {
    for mut story in clusters("nginx", PROGRESS) {
        story.hide_second_host();
        story.move_to(1);
        story.pass(23 * S);
        assert_ne!(story.used(), 1, "{:#?}", story.world.group(1));
        story.never_ready(1, 90 * S);
    }
}

#[test]
fn a_new_holder_without_arp_stays_in_maintenance_for_a_client_or_if_no_holder_has_answered() {
    for case in ["maintenance", "a client", "no holder"] {
        for mut story in clusters("nginx", PROGRESS) {
            story.hide_second_host();
            story.world.clients_network.is_idle = case != "a client";
            if case == "no holder" {
                story.world.clients_network.firewalls = [Drops::Arp; 3];
                story.nodes().for_each(|host| story.begin(Happening::PowerLoss(host), S));
                story.pass(40 * S);
            }

            story.move_to(1);
            if case == "maintenance" {
                story.decide(About::maintenance(None));
            }
            story.pass(40 * S);
            assert_eq!(story.used(), 1, "{case}");
        }
    }
}
