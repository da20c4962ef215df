//! What a pager gets, and what each host shows of the others.

use std::time::Duration;

use vipd_data::message::{Host, headline};
use vipd_data::status::{Condition, Name, Severity};
use vipd_operations::verdict::State;
use vipd_sim::world::Clock;

use super::alerts::{MINUTE, NOTHING, start, started};
use super::events::Happening;
use super::file::{self, Shape};
use super::news::{APPLICATION, CERTIFICATE, with_check};
use super::rules::Rule;
use super::{S, Story};

impl Story {
    fn finds(&mut self, host: usize, name: Name, text: &str) {
        let (since, text) = (self.world.local(host), text.to_owned());
        let (severity, groups) = (Severity::Warn, Vec::new());
        let found = Condition { name, severity, text, since, about: None, subject: None, groups };
        self.monitors.findings[host].push(found);
    }

    /// How often each host shows these words.
    fn shown(&self, words: &str) -> Vec<usize> {
        let count = |host| {
            self.summary(host).problems.iter().filter(|one| one.text.contains(words)).count()
        };
        self.voters().map(count).collect()
    }

    #[track_caller]
    fn assert_all_say(&self, state: State) {
        for host in self.voters() {
            assert_eq!(self.verdict(host).state, state, "{:#?}", self.summary(host));
        }
    }

    /// A check fails on the holder for long enough to move the address.
    fn fail_over_for(&mut self, check: &str, pause: Duration) {
        let holder = self.used();
        self.set_broken(holder, check, true);
        self.run(12 * S).unwrap();
        self.set_broken(holder, check, false);
        self.run(pause).unwrap();
        assert_ne!(self.used(), holder);
    }

    fn take_labels(&mut self) -> Vec<String> {
        let label = |text: &str| text.split([':', ',']).next().unwrap().to_owned();
        self.receiver.received.drain(..).map(|note| label(&note.text)).collect()
    }
}

// ---- a crash ----

#[test]
fn a_crash_of_the_holders_proxy_is_told_once_and_moves_nothing() {
    for mut story in started(&Shape::ALL) {
        let holder = story.used();
        story.begin(Happening::ProxyCrashes(holder), S);
        let text = story.expect(10 * S, ["WARNING"]);
        let cause = format!("nginx.service has failed on {}", story.world.name(holder));
        assert!(headline(&text).contains(&cause) && text.contains("had to reconnect"), "{text}");

        story.begin(Happening::VipdRestarts(holder), S);
        story.expect(15 * MINUTE, ["OK"]);
        assert_eq!((story.used(), story.receiver.kinds()), (holder, vec!["warning", "resolved"]));
    }
}

#[test]
fn a_backup_tells_the_crash_if_the_holder_cannot() {
    for mut story in started(&Shape::ALL) {
        story.receiver.refuses[story.used()] = true;
        story.begin(Happening::ProxyCrashes(story.used()), S);
        story.expect(2 * MINUTE, ["WARNING", "OK"]);
    }
}

#[test]
fn a_crash_on_a_backup_is_not_told_even_if_that_becomes_the_holder_just_then() {
    for mut story in started(&Shape::ALL) {
        let backup = story.draw_backup();
        story.begin(Happening::ProxyCrashes(backup), S);
        story.expect(4 * S, NOTHING);

        story.begin(Happening::MoveTo(backup), S);
        story.expect(MINUTE, NOTHING);
        assert_eq!(story.used(), backup);
    }
}

#[test]
fn a_crash_that_ends_in_a_failover_or_an_outage_has_no_alert_of_its_own() {
    for mut story in started(&Shape::ALL) {
        let holder = story.used();
        story.world.machine(holder).has_typo = true;
        story.begin(Happening::ProxyCrashes(holder), S);
        story.repairs.push(story.world.now + MINUTE, Happening::Typo(holder));
        story.expect(30 * S, ["FAILOVER"]);
    }

    let mut story = started(&[Shape::Pair]).next().unwrap();
    let (holder, backup) = (story.used(), story.draw_backup());
    story.begin(Happening::Standby(backup), 5 * MINUTE);
    story.expect(5 * S, NOTHING);
    story.world.machine(holder).has_typo = true;
    story.begin(Happening::ProxyCrashes(holder), S);
    story.repairs.push(story.world.now + 7 * S, Happening::Typo(holder));
    story.run(2 * MINUTE).unwrap();
    assert_eq!(story.receiver.kinds(), ["down", "repaired"], "{:#?}", story.receiver.received);
}

// ---- the warnings of the others ----

#[test]
fn every_host_shows_the_warnings_of_any_node_and_only_that_one_alerts() {
    for is_on_holder in [true, false] {
        for mut story in with_check(CERTIFICATE) {
            let node = if is_on_holder { story.used() } else { story.draw_backup() };
            let (everywhere, may_fail) = (vec![1; story.voters().len()], story.verdict(0).may_fail);
            story.set_broken(node, "warn", true);
            story.finds(node, Name::JournalHung, "the journal hangs");
            story.expect(15 * S, NOTHING);

            story.assert_all_say(State::Warning);
            assert_eq!(story.shown("check warn fails"), everywhere);
            assert_eq!(story.shown("the journal hangs"), everywhere);
            assert_eq!(story.verdict(0).may_fail, may_fail);
            story.expect(30 * MINUTE, ["WARNING"]);

            story.monitors.findings[node].clear();
            story.run(2 * S).unwrap();
            assert!(story.shown("the journal hangs").iter().all(|count| *count == 0));

            story.set_broken(node, "warn", false);
            story.expect(MINUTE, ["OK"]);
            story.assert_all_say(State::Ok);
        }
    }
}

#[test]
fn what_a_host_shows_anyway_is_not_repeated_in_the_words_of_another() {
    let faults: [fn(&mut Story, usize); 3] = [
        |story, node| story.begin(Happening::PowerLoss(node), 2 * MINUTE),
        |story, node| story.begin(Happening::ProxyStopped(node), 5 * MINUTE),
        |story, node| story.monitors.lacks_route[node] = true,
    ];
    for fault in faults {
        let mut story = started(&[Shape::Three]).next().unwrap();
        let backup = story.draw_backup();
        fault(&mut story, backup);

        for _ in 0..150 {
            story.run(S).unwrap();
            for host in story.voters().filter(|host| story.runs(*host)) {
                assert!(!story.warns(host, "peer-warns"), "{:#?}", story.summary(host).problems);
            }
        }
    }
}

#[test]
fn restarts_and_tolerated_pauses_of_a_host_are_no_warning_on_the_others() {
    for mut story in started(&Shape::ALL) {
        for host in story.voters() {
            for what in [Happening::VipdRestarts(host), Happening::Pause(host, Clock::Runs)] {
                story.begin(what, 3 * S / 2);
                for _ in 0..50 {
                    story.run(S / 5).unwrap();
                    for host in story.voters().filter(|host| story.runs(*host)) {
                        assert!(
                            !story.warns(host, "peer-warns"),
                            "{:#?}",
                            story.summary(host).problems
                        );
                    }
                }
            }
        }
    }
}

#[test]
fn work_on_a_host_in_standby_is_no_warning_on_the_others() {
    let mut story = start(1, file::usual(Shape::Three) + CERTIFICATE);
    let backup = story.draw_backup();
    story.begin(Happening::Standby(backup), 5 * MINUTE);
    story.set_broken(backup, "warn", true);
    story.run(MINUTE).unwrap();
    story.assert_all_say(State::Ok);
}

#[test]
fn the_nodes_show_the_warnings_of_a_witness_and_only_one_about_its_start_makes_them_unsafe() {
    let mut story = started(&[Shape::PairAndWitness]).next().unwrap();
    story.finds(2, Name::VotesNotKept, "the votes are not kept");
    story.expect(15 * MINUTE, NOTHING);
    assert_eq!(story.shown("the votes are not kept"), [1; 3]);
    assert!(story.nodes().all(|node| story.verdict(node).may_fail == Some(1)));

    let not_enabled = Host::NotEnabled { unit: "vipd-witness.service" };
    story.monitors.findings[2] = vec![Condition::new(story.world.local(2), not_enabled)];
    story.expect(MINUTE, NOTHING);
    assert!(story.nodes().all(|node| story.verdict(node).outlook.contains("would not start")));
    story.expect(10 * MINUTE, ["WARNING"]);

    story.monitors.findings[2].clear();
    story.run(6 * S).unwrap();
    story.assert_all_say(State::Ok);
    story.expect(MINUTE, ["OK"]);
}

// ---- subjects and texts ----

#[test]
fn the_subject_has_the_cause_and_the_text_does_not_repeat_it() {
    let mut story = start(1, file::usual(Shape::Three) + CERTIFICATE + APPLICATION);
    let assert_cause = |text: String, cause: &str| {
        assert!(headline(&text).contains(cause) && text.matches(cause).count() == 1, "{text}");
        assert!(headline(&text).contains("192.0.2.9"), "{text}");
    };

    let holder = story.used();
    let name = story.world.name(holder).clone();
    story.begin(Happening::PowerLoss(holder), MINUTE);
    assert_cause(story.expect(15 * S, ["FAILOVER"]), &format!("{name} stopped answering"));
    assert_cause(story.expect(2 * MINUTE, ["OK"]), &format!("{name} is back"));

    story.monitors.lacks_route[story.used()] = true;
    assert_cause(story.expect(MINUTE, ["WARNING"]), "has no default route");

    // The verdict is still about the route.
    story.set_broken(story.used(), "warn", true);
    assert_cause(story.expect(11 * MINUTE, ["WARNING"]), "check warn fails");
}

#[test]
fn a_host_that_was_only_unhealthy_is_not_called_back() {
    let mut story = start(1, file::usual(Shape::Pair) + APPLICATION);
    story.fail_over_for("app", S);
    let text = story.expect(3 * MINUTE, ["FAILOVER", "OK"]);
    assert!(text.contains("is ready again") && !text.contains("is back"), "{text}");
}

#[test]
fn an_alert_has_a_limit_of_length_and_still_says_where_to_look() {
    let mut story = started(&[Shape::Pair]).next().unwrap();
    for number in 0..30 {
        let text = format!("hook {number} says {}. Nothing. Repair it", "ä b ".repeat(5000));
        story.finds(story.used(), Name::HookFailed, &text);
    }
    story.finds(story.used(), Name::JournalHung, "the journal hangs");

    let text = story.expect(11 * MINUTE, ["WARNING"]);
    assert!(text.len() <= 1500 && headline(&text).len() <= 400, "{text}");
    assert!(text.contains("Further problems: ") && text.contains("For more, run"), "{text}");
}

#[test]
fn an_incident_stays_open_for_a_pager_until_all_is_well() {
    let mut story = start(1, file::usual(Shape::Three) + CERTIFICATE);
    let backup = story.draw_backup();
    story.set_broken(backup, "warn", true);
    story.run(11 * MINUTE).unwrap();
    story.nodes().for_each(|node| story.begin(Happening::Standby(node), 20 * S));
    story.run(2 * MINUTE).unwrap();
    story.set_broken(backup, "warn", false);
    story.run(MINUTE).unwrap();

    assert_eq!(story.receiver.kinds(), ["warning", "down", "served", "resolved"]);
}

// ---- flapping ----

#[test]
fn a_power_loss_after_failovers_for_a_check_is_no_flapping_and_its_end_is_told() {
    for failovers in [2, 3] {
        let mut story = start(1, file::usual(Shape::Three) + APPLICATION);
        (0..failovers).for_each(|_| story.fail_over_for("app", 70 * S));
        let before = story.take_labels();
        assert_eq!(before.contains(&"FLAPPING".to_owned()), failovers == 3, "{before:?}");

        let back = format!("{} is back", story.world.name(story.used()));
        story.begin(Happening::PowerLoss(story.used()), MINUTE);
        assert!(story.expect(30 * S, ["FAILOVER"]).contains("stopped answering"));

        let end = if failovers == 3 { "PARTLY REPAIRED" } else { "OK" };
        assert!(story.expect(2 * MINUTE, [end]).contains(&back));

        // The power loss is no reason for a summary.
        story.run(25 * MINUTE).unwrap();
        assert_eq!(story.take_labels(), if failovers == 3 { vec!["OK"] } else { vec![] });
    }
}

#[test]
fn a_check_that_follows_the_address_is_flapping_but_another_check_is_not() {
    let checks = APPLICATION.to_owned() + &APPLICATION.replace("app", "disk");
    let mut story = start(1, file::usual(Shape::Three) + &checks);
    for check in ["app", "app", "disk"] {
        story.fail_over_for(check, 70 * S);
    }
    assert!(!story.take_labels().contains(&"FLAPPING".to_owned()));

    story.fail_over_for("app", S);
    assert!(headline(&story.expect(S, ["FLAPPING"])).contains("check app fails"));
}

#[test]
fn the_loss_of_a_backup_that_was_twice_unhealthy_is_no_flapping() {
    let mut story = started(&[Shape::Three]).next().unwrap();
    let backup = story.draw_backup();
    for _ in 0..2 {
        story.begin(Happening::ProxyStopped(backup), MINUTE);
        story.expect(MINUTE, ["WARNING"]);
        story.expect(3 * MINUTE, ["OK"]);
    }

    story.begin(Happening::PowerLoss(backup), MINUTE);
    story.expect(2 * MINUTE, ["WARNING", "OK"]);
}

#[test]
fn a_backup_that_is_lost_again_and_again_is_reported_back_only_as_often_as_lost() {
    let mut story = started(&[Shape::Three]).next().unwrap();
    let backup = story.draw_backup();
    for _ in 0..6 {
        story.begin(Happening::PowerLoss(backup), MINUTE);
        story.run(110 * S).unwrap();
    }
    story.expect(S, ["WARNING", "OK", "WARNING", "OK", "FLAPPING", "PARTLY REPAIRED"]);
}

#[test]
fn an_outage_from_lost_hosts_is_not_the_flapping_of_earlier_ones() {
    let mut story = start(1, file::usual(Shape::Three) + APPLICATION);
    story.waived = &[Rule::Served, Rule::NoBetterHost, Rule::DownEnds];
    for _ in 0..2 {
        story.break_everywhere("app", true);
        story.expect(20 * S, ["DOWN"]);
        story.break_everywhere("app", false);
        story.run(3 * MINUTE).unwrap();
        assert_eq!(story.take_labels().last().unwrap(), "OK");
    }

    (1..3).for_each(|host| story.begin(Happening::PowerLoss(host), MINUTE));
    story.expect(15 * S, ["DOWN"]);
}
