//! No alert hides or denies another, and the first line says what clients get.

use std::sync::Arc;

use vipd_data::event::{Event, ProbeEvent};
use vipd_formats::types::GroupId;
use vipd_operations::verdict::State;
use vipd_sim::client_network::Drops;
use vipd_sim::world::Clock;
use vipd_sim::{parse, reload};

use super::alerts::{MINUTE, NOTHING, start, started};
use super::events::Happening;
use super::file::{self, Shape};
use super::rules::Rule;
use super::{S, Story};

pub(super) const CERTIFICATE: &str =
    "[[check]]\nname = 'warn'\neffect = 'warn'\nrun = ['/probe']\n";
pub(super) const APPLICATION: &str = "[[check]]\nname = 'app'\nrun = ['/probe']\n";

pub(super) fn with_check(check: &'static str) -> impl Iterator<Item = Story> {
    let shapes = Shape::ALL.into_iter().zip(1..);
    shapes.map(move |(shape, seed)| start(seed, file::usual(shape) + check))
}

impl Story {
    pub(super) fn set_broken(&mut self, node: usize, check: &str, is_broken: bool) {
        let broken = &mut self.world.machine(node).broken;
        _ = if is_broken { broken.insert(check.to_owned()) } else { broken.remove(check) };
        self.watch.changed_at = self.world.now;
    }

    pub(super) fn break_everywhere(&mut self, check: &str, is_broken: bool) {
        self.nodes().for_each(|node| self.set_broken(node, check, is_broken));
    }

    pub(super) fn apply_file(&mut self, file: &str) {
        self.world.config = Arc::new(parse(file));
        for host in self.voters() {
            self.world.configure_checks(host);
            self.world.step(host, reload(Arc::clone(&self.world.config)));
        }
        self.watch.changed_at = self.world.now;
    }

    #[track_caller]
    fn assert_state(&self, state: State, words: &str) {
        for node in self.nodes() {
            let group = self.verdict(node);
            let line = format!("{}. {}", group.verdict, group.outlook);
            assert!(group.state == state && line.contains(words), "{:?} {line}", group.state);
            assert!(!line.contains("Safe"), "{line}");
        }
    }
}

#[test]
fn a_reboot_of_a_host_with_a_warning_is_no_all_clear() {
    for mut story in with_check(CERTIFICATE) {
        let backup = story.draw_backup();
        story.set_broken(backup, "warn", true);
        story.expect(11 * MINUTE, ["WARNING"]);

        for host in story.voters() {
            story.shut_down(host, 30 * S);
            story.expect(MINUTE, NOTHING);
        }
        story.begin(Happening::Standby(backup), 2 * MINUTE);
        story.expect(3 * MINUTE, NOTHING);

        story.set_broken(backup, "warn", false);
        story.expect(MINUTE, ["OK"]);
    }
}

#[test]
fn the_return_of_a_host_is_told_beside_a_warning_of_any_other() {
    for is_on_holder in [true, false] {
        let mut story = start(1, file::usual(Shape::Three) + CERTIFICATE);
        let backups: Vec<_> = story.nodes().filter(|node| *node != story.used()).collect();
        let warned = if is_on_holder { story.used() } else { backups[0] };
        story.set_broken(warned, "warn", true);
        story.expect(11 * MINUTE, ["WARNING"]);

        for _ in 0..2 {
            story.begin(Happening::PowerLoss(backups[1]), 2 * MINUTE);
            story.expect(MINUTE, ["WARNING"]);
            let text = story.expect(2 * MINUTE, ["PARTLY REPAIRED"]);
            assert!(text.contains("is back") && text.contains("check warn fails"), "{text}");
        }

        story.set_broken(warned, "warn", false);
        story.expect(MINUTE, ["OK"]);
    }
}

#[test]
fn a_check_stays_one_warning_when_it_fails_on_a_further_host() {
    for mut story in with_check(CERTIFICATE) {
        story.set_broken(0, "warn", true);
        story.expect(30 * MINUTE, ["WARNING"]);
        story.set_broken(1, "warn", true);
        story.expect(30 * MINUTE, NOTHING);

        story.set_broken(0, "warn", false);
        let text = story.expect(MINUTE, ["PARTLY REPAIRED"]);
        assert!(text.contains("lb2 still reports: check warn fails"), "{text}");
        story.set_broken(1, "warn", false);
        story.expect(MINUTE, ["OK"]);
    }
}

#[test]
fn the_end_of_an_outage_is_no_all_clear_while_a_backup_has_a_warning() {
    for mut story in with_check(CERTIFICATE) {
        let backup = story.draw_backup();
        story.set_broken(backup, "warn", true);
        story.expect(11 * MINUTE, ["WARNING"]);

        story.nodes().for_each(|node| story.begin(Happening::Standby(node), 20 * S));
        story.expect(2 * MINUTE, ["DOWN", "SERVED AGAIN"]);
    }
}

#[test]
fn a_further_port_is_news_and_a_reboot_of_its_host_is_not() {
    let mut story = started(&[Shape::Three]).next().unwrap();
    let backup = story.draw_backup();
    story.monitors.lacks_route[backup] = true;
    story.expect(MINUTE, ["WARNING"]);

    story.shut_down(backup, 30 * S);
    story.expect(3 * MINUTE, NOTHING);

    story.world.clients_network.firewalls[backup] = Drops::Port(5000);
    assert!(story.expect(2 * MINUTE, ["WARNING"]).contains("port 5000"));
    story.world.clients_network.firewalls[backup] = Drops::Port(80);
    let text = story.expect(3 * MINUTE, ["WARNING", "PARTLY REPAIRED"]);
    assert!(
        text.contains("no longer reports: TCP port 5000") && text.contains("port 80"),
        "{text}"
    );
}

#[test]
fn a_further_check_of_an_unhealthy_backup_is_news() {
    let mut story =
        start(1, file::usual(Shape::Pair) + APPLICATION + &APPLICATION.replace("app", "disk"));
    let backup = story.draw_backup();
    story.set_broken(backup, "app", true);
    story.expect(12 * MINUTE, ["WARNING"]);

    story.set_broken(backup, "disk", true);
    assert!(story.expect(12 * MINUTE, ["WARNING"]).contains("check disk fails"));
}

#[test]
fn a_holder_without_a_default_route_is_not_called_safe() {
    for mut story in started(&Shape::ALL) {
        story.monitors.lacks_route[story.used()] = true;
        story.run(5 * S).unwrap();
        story.assert_state(State::Warning, "SOME CLIENTS MAY NOT BE SERVED");
    }
}

#[test]
fn a_new_check_that_has_never_passed_is_a_warning() {
    for mut story in started(&Shape::ALL) {
        story.waived = &[Rule::Served, Rule::NoBetterHost, Rule::DownEnds];
        let usual = story.file.clone();
        story.break_everywhere("app", true);
        for typo in ["/prob", "/probbe", "/prove"] {
            story.apply_file(&(usual.clone() + &APPLICATION.replace("/probe", typo)));
            story.expect(10 * S, NOTHING);
            story.assert_state(State::Warning, "the new check app has not passed");
        }
        story.expect(MINUTE, ["WARNING"]);

        // It does not hide an outage.
        story.nodes().for_each(|node| story.begin(Happening::Typo(node), 20 * S));
        story.expect(15 * S, ["DOWN"]);
    }
}

#[test]
fn a_check_that_has_passed_once_shows_an_outage_also_after_an_edit() {
    for mut story in started(&Shape::ALL) {
        story.waived = &[Rule::Served, Rule::NoBetterHost, Rule::DownEnds];
        let file = story.file.clone() + APPLICATION;
        story.apply_file(&file);
        story.expect(10 * S, NOTHING);

        story.break_everywhere("app", true);
        story.expect(15 * S, ["DOWN"]);
        story.apply_file(&(file + "timeout = '2s'\n"));
        story.expect(MINUTE, NOTHING);
        story.assert_state(State::NotServed, "check app fails there");

        story.break_everywhere("shop", true);
        story.apply_file(&(story.file.clone() + &APPLICATION.replace("app", "shop")));
        story.expect(MINUTE, NOTHING);
        story.assert_state(State::NotServed, "check shop fails there");
    }
}

#[test]
fn a_new_check_that_has_passed_only_on_a_lost_host_shows_an_outage() {
    let mut story = started(&[Shape::Pair]).next().unwrap();
    story.waived = &[Rule::Served, Rule::NoBetterHost, Rule::DownEnds];
    let (holder, backup) = (story.used(), story.draw_backup());
    story.set_broken(backup, "app", true);
    story.apply_file(&(story.file.clone() + APPLICATION));
    story.expect(MINUTE, ["WARNING"]);

    story.begin(Happening::PowerLoss(holder), 5 * MINUTE);
    story.expect(20 * S, ["DOWN"]);
}

#[test]
fn a_check_that_fails_from_a_cold_start_on_is_an_outage() {
    let mut story = Story::for_incidents(1, file::usual(Shape::Pair) + APPLICATION);
    story.waived = &[Rule::Served, Rule::Patience, Rule::NoBetterHost, Rule::DownEnds];
    story.break_everywhere("app", true);
    story.world.run(10 * S);
    story.expect(20 * S, ["DOWN"]);
}

#[test]
fn not_safe_has_its_reason_beside_it() {
    let mut story = started(&[Shape::Pair]).next().unwrap();
    story.begin(Happening::Standby(1), MINUTE);
    story.run(15 * S).unwrap();
    story.assert_state(State::Warning, "NOT SAFE: no backup is ready, because lb2 is in standby");

    let mut story = started(&[Shape::Three]).next().unwrap();
    story.begin(Happening::PowerLoss(2), MINUTE);
    story.run(15 * S).unwrap();
    assert_eq!(
        story.verdict(0).outlook,
        "NOT SAFE IF ANOTHER HOST FAILS, because lb3 does not answer"
    );
}

#[test]
fn a_port_that_only_a_client_reaches_is_told_within_seconds_unless_every_host_has_closed_it() {
    for is_closed_everywhere in [false, true] {
        for mut story in started(&Shape::ALL) {
            story.waived = &[Rule::Served, Rule::NoBetterHost, Rule::Alerted];
            let holder = story.used();
            for node in story.nodes().filter(|node| *node == holder || is_closed_everywhere) {
                story.world.clients_network.firewalls[node] = Drops::Port(80);
            }
            story.run(3 * S).unwrap();
            let client = ProbeEvent::NewClient(GroupId(0), [192, 0, 2, 9].into());
            story.world.step(holder, Event::ClientProbe(client));

            if is_closed_everywhere {
                story.expect(5 * MINUTE, NOTHING);
                let backup = story.draw_backup();
                story.shut_down(backup, 30 * S);
                for _ in 0..60 {
                    let client = ProbeEvent::NewClient(GroupId(0), [192, 0, 2, 9].into());
                    story.world.step(holder, Event::ClientProbe(client));
                    story.expect(2 * S, NOTHING);
                }
            } else {
                assert!(story.expect(12 * S, ["WARNING"]).contains("CLIENTS MAY GET NO ANSWER"));
                story.assert_state(State::Warning, "CLIENTS MAY GET NO ANSWER");
                story.expect(15 * MINUTE, NOTHING);
            }

            let group = story.verdict(holder);
            assert!(group.may_fail > Some(0) && group.unanswered.is_empty(), "{group:?}");
            assert_eq!(story.used(), holder);
        }
    }
}

#[test]
fn a_holder_that_wakes_does_not_report_the_outage_from_before_its_pause() {
    for delay in 1..8 {
        let mut story = start(1, file::usual(Shape::Three) + APPLICATION);
        story.waived = &[Rule::Served, Rule::NoBetterHost, Rule::DownEnds, Rule::Patience];
        story.break_everywhere("app", true);
        story.run(delay * S).unwrap();
        story.begin(Happening::Pause(story.used(), Clock::Runs), 2 * MINUTE);
        story.run(20 * S).unwrap();
        story.break_everywhere("app", false);
        story.run(MINUTE).unwrap();

        story.receiver.received.clear();
        story.run(MINUTE).unwrap();
        let all = &story.receiver.received;
        assert!(!all.iter().any(|alert| alert.text.starts_with("DOWN")), "{delay}: {all:#?}");
    }
}

#[test]
fn work_on_a_host_in_standby_withholds_no_all_clear() {
    let mut story = start(1, file::usual(Shape::Three) + APPLICATION);
    story.waived = &[Rule::Served, Rule::NoBetterHost, Rule::DownEnds];
    let backup = story.draw_backup();
    story.begin(Happening::Standby(backup), 20 * MINUTE);
    story.expect(5 * S, NOTHING);
    story.set_broken(backup, "app", true);
    story.expect(MINUTE, NOTHING);

    story.break_everywhere("app", true);
    story.expect(20 * S, ["DOWN"]);
    story.nodes().for_each(|node| story.set_broken(node, "app", node == backup));
    story.expect(MINUTE, ["OK"]);
}

#[test]
fn a_standby_is_no_all_clear_for_a_check_that_has_failed_before() {
    let mut story = start(1, file::usual(Shape::Three) + APPLICATION);
    let backup = story.draw_backup();
    story.set_broken(backup, "app", true);
    story.expect(MINUTE, ["WARNING"]);

    story.begin(Happening::Standby(backup), 20 * MINUTE);
    story.expect(2 * MINUTE, ["PARTLY REPAIRED"]);
    story.set_broken(backup, "app", false);
    story.expect(MINUTE, ["OK"]);
}

#[test]
fn an_unhealthy_backup_is_not_repaired_by_taking_over() {
    let mut story = started(&[Shape::Three]).next().unwrap();
    story.waived = &[Rule::Served, Rule::NoBetterHost, Rule::DownEnds];
    story.break_everywhere("app", true);
    story.apply_file(&(story.file.clone() + APPLICATION));
    story.expect(MINUTE, ["WARNING"]);

    story.begin(Happening::PowerLoss(story.used()), 5 * MINUTE);
    story.expect(3 * MINUTE, ["FAILOVER"]);
}

#[test]
fn typos_do_not_use_up_the_warnings_for_a_backup() {
    let mut story = started(&[Shape::Pair]).next().unwrap();
    story.waived = &[Rule::Served, Rule::NoBetterHost, Rule::DownEnds];
    let usual = story.file.clone();
    story.break_everywhere("app", true);
    for _ in 0..3 {
        story.apply_file(&(usual.clone() + APPLICATION));
        story.expect(50 * S, ["WARNING"]);
        story.apply_file(&usual);
        story.expect(30 * S, ["OK"]);
    }

    let backup = story.draw_backup();
    story.begin(Happening::ProxyStopped(backup), 2 * MINUTE);
    story.expect(MINUTE, ["WARNING"]);
}

#[test]
fn backups_with_the_same_fault_do_not_split_the_votes() {
    let mut story = start(1, file::usual(Shape::Three) + APPLICATION);
    story.waived = &[Rule::Served, Rule::NoBetterHost, Rule::DownEnds];
    story.break_everywhere("app", true);
    story.run(MINUTE).unwrap();

    let (holder, backup) = (story.used(), story.draw_backup());
    story.begin(Happening::PowerLoss(holder), 5 * MINUTE);
    story.run(4 * S).unwrap();
    assert!(story.verdict(backup).holder.is_some_and(|name| name != story.world.name(holder)));
}

#[test]
fn a_backup_whose_check_keeps_failing_is_reported_once() {
    for mut story in with_check(APPLICATION) {
        let backup = story.draw_backup();
        story.run(2 * MINUTE).unwrap();
        let fail = |story: &mut Story| {
            story.set_broken(backup, "app", true);
            story.run(20 * S).unwrap();
            story.set_broken(backup, "app", false);
            story.run(8 * S).unwrap();
        };
        fail(&mut story);
        story.expect(5 * MINUTE, NOTHING);

        (0..8).for_each(|_| fail(&mut story));
        story.expect(S, ["WARNING"]);
        story.expect(5 * MINUTE, ["OK"]);
    }
}

#[test]
fn work_on_a_host_in_standby_is_no_series_of_failures() {
    for mut story in with_check(APPLICATION) {
        let backup = story.draw_backup();
        story.begin(Happening::Standby(backup), 2 * MINUTE);
        for is_broken in [true, false].repeat(6) {
            story.set_broken(backup, "app", is_broken);
            story.run(9 * S).unwrap();
            assert!(!story.warns(backup, "keeps-failing"));
        }
        story.expect(5 * MINUTE, NOTHING);
    }
}

#[test]
fn a_backup_whose_proxy_keeps_crashing_is_reported_once() {
    for mut story in started(&Shape::ALL) {
        let backup = story.draw_backup();
        story.run(2 * MINUTE).unwrap();
        let crash = |story: &mut Story| {
            story.begin(Happening::ProxyCrashes(backup), S);
            story.run(12 * S).unwrap();
        };
        (0..2).for_each(|_| crash(&mut story));
        story.expect(15 * MINUTE, NOTHING);

        (0..12).for_each(|_| crash(&mut story));
        assert!(story.warns(story.used(), "keeps-failing"));
        story.expect(S, ["WARNING"]);
        let text = story.expect(15 * MINUTE, ["WARNING", "OK"]);
        assert!(text.contains("has ended") && text.contains("failed 12 times"), "{text}");
    }
}
