//! The messages that an operator receives, with the times of `vipctl init`.

use std::time::Duration;

use vipd_data::progress::{Clues, Sign};
use vipd_operations::verdict::State;
use vipd_sim::client_network::Drops;
use vipd_sim::world::{Clock, Fault};
use vipd_sim::{parse, reload};

use super::events::{Cut, Happening};
use super::file::{self, Shape};
use super::rules::Rule;
use super::{S, Story};

pub(super) const MINUTE: Duration = Duration::from_mins(1);
pub(super) const NOTHING: [&str; 0] = [];

pub(super) fn started(shapes: &[Shape]) -> impl Iterator<Item = Story> {
    shapes.iter().copied().zip(1..).map(|(shape, seed)| start(seed, file::usual(shape)))
}

pub(super) fn start(seed: u64, file: String) -> Story {
    let mut story = Story::with_file(seed, file);
    story.world.run(10 * S);
    story.watch.hosts_changed_at = story.world.now;
    story.expect(20 * S, NOTHING);
    story.run_up_to(S).unwrap();
    story
}

impl Story {
    /// Exactly the messages with these labels arrive within this time. Returns their texts.
    #[track_caller]
    pub(super) fn expect<const N: usize>(&mut self, time: Duration, labels: [&str; N]) -> String {
        self.run(time).unwrap();
        let texts: Vec<_> = self.receiver.received.drain(..).map(|note| note.text).collect();
        let found: Vec<_> =
            texts.iter().map(|text| text.split([':', ',']).next().unwrap()).collect();
        assert_eq!(found, labels, "{texts:#?}\n{}\n{}", self.file, self.lines.join("\n"));
        texts.join("\n")
    }

    pub(super) fn voters(&self) -> std::ops::Range<usize> {
        0..self.world.config.voters().count()
    }

    pub(super) fn shut_down(&mut self, host: usize, time: Duration) {
        self.world.inject(Fault::Stop(host));
        self.world.run(S);
        self.begin(Happening::PowerLoss(host), time);
    }

    pub(super) fn warns(&self, host: usize, name: &str) -> bool {
        self.summary(host).problems.iter().any(|problem| problem.name == name)
    }
}

#[test]
fn whichever_voter_is_left_reports_the_lost_quorum() {
    for survivor in 0..3 {
        for mut story in started(&[Shape::Three, Shape::PairAndWitness]) {
            let (began, held) = (story.world.now, story.world.held);
            for host in story.voters().filter(|host| *host != survivor) {
                story.begin(Happening::PowerLoss(host), 130 * S);
            }

            // A witness has no client probe, so it cannot know.
            let is_node = story.nodes().contains(&survivor);
            let text = story.expect(15 * S, [if is_node { "DOWN" } else { "WARNING" }]);
            assert!(text.contains("192.0.2.9") && text.contains("Start vipd on"), "{text}");
            if !is_node {
                story.expect(3 * MINUTE, ["SERVED AGAIN"]);
                continue;
            }

            let text = story.expect(3 * MINUTE, ["OK"]);
            let (_, rest) = text.split_once("DOWN for about ").unwrap();
            let seconds: u64 =
                rest.trim_start_matches("2m ").trim_end_matches("s.").parse().unwrap();
            let outage =
                story.world.now.since(began).saturating_sub(story.world.held.saturating_sub(held));
            assert!(
                outage.abs_diff(Duration::from_secs(120 + seconds)) < 2 * S,
                "{outage:?}: {text}"
            );
        }
    }
}

#[test]
fn a_host_that_vanishes_is_reported_once() {
    for mut story in started(&Shape::ALL) {
        let last = story.voters().rfind(|host| *host != story.used()).unwrap();
        story.begin(Happening::PowerLoss(last), 15 * MINUTE);
        story.expect(MINUTE, ["WARNING"]);

        story.begin(Happening::VipdRestarts(story.used()), S);
        story.expect(13 * MINUTE, NOTHING);
        story.expect(2 * MINUTE, ["OK"]);
    }
}

#[test]
fn a_host_that_was_stopped_is_reported_after_ten_minutes() {
    for mut story in started(&Shape::ALL) {
        story.shut_down(story.used(), 12 * MINUTE);
        story.expect(9 * MINUTE, NOTHING);
        story.expect(2 * MINUTE, ["WARNING"]);
        story.expect(2 * MINUTE, ["OK"]);
    }
}

#[test]
fn a_power_loss_is_one_failover_and_one_end() {
    for mut story in started(&Shape::ALL) {
        story.begin(Happening::PowerLoss(story.used()), 2 * MINUTE);
        let text = story.expect(15 * S, ["FAILOVER"]);
        assert!(text.contains("no service for about 3"), "{text}");
        story.expect(3 * MINUTE, ["OK"]);
    }
}

#[test]
fn a_proxy_that_is_broken_everywhere_is_an_outage() {
    for mut story in started(&Shape::ALL) {
        for node in story.nodes() {
            story.begin(Happening::Typo(node), 40 * S);
        }
        let text = story.expect(15 * S, ["DOWN"]);
        assert!(text.contains("journalctl -eu nginx"), "{text}");

        story.run(15 * MINUTE).unwrap();
        let all = &story.receiver.received;
        assert!(all.len() <= 3 && all[0].text.contains("was DOWN for"), "{all:#?}");
        assert!(all.last().unwrap().text.starts_with("OK"), "{all:#?}");
        assert!(!story.lines.iter().any(|line| line.contains("[moved]") && line.ends_with(" ms")));
    }
}

#[test]
fn planned_work_and_tolerated_pauses_send_nothing() {
    for mut story in started(&Shape::ALL) {
        for host in story.voters() {
            story.shut_down(host, 90 * S);
            story.expect(110 * S, NOTHING);
            story.begin(Happening::VipdRestarts(host), S);
            story.expect(5 * S, NOTHING);
        }

        for turn in 0..40 {
            let host = if turn < 20 { story.used() } else { story.draw_backup() };
            story.begin(Happening::Pause(host, Clock::Stops), 2 * S);
            story.expect(4 * S, NOTHING);
        }

        story.begin(Happening::Standby(story.used()), 12 * MINUTE);
        story.expect(13 * MINUTE, NOTHING);
    }
}

#[test]
fn an_alert_waits_for_its_receiver_and_every_node_warns() {
    for mut story in started(&Shape::ALL) {
        story.receiver.refuses = [true; 3];
        story.begin(Happening::PowerLoss(story.used()), 20 * S);
        story.expect(MINUTE, NOTHING);
        assert!(story.voters().all(|host| story.warns(host, "alert-undelivered")));

        story.receiver.refuses = [false; 3];
        story.expect(30 * S, ["FAILOVER", "OK"]);
        assert!(story.voters().all(|host| story.verdict(host).state == State::Ok));
    }
}

#[test]
fn a_backup_reports_a_holder_without_a_default_route() {
    for mut story in started(&Shape::ALL) {
        let holder = story.used();
        story.monitors.lacks_route[holder] = true;
        story.receiver.refuses[holder] = true;
        assert!(story.expect(15 * S, ["WARNING"]).contains("no default route"));
        assert!(story.voters().all(|host| story.warns(host, "no-default-route")));

        story.monitors.lacks_route[holder] = false;
        story.receiver.refuses[holder] = false;
        story.expect(MINUTE, ["OK"]);
    }
}

#[test]
fn a_backup_that_was_cut_off_reports_no_outage_afterwards() {
    for mut story in started(&Shape::ALL) {
        let backup = story.draw_backup();
        story.begin(Happening::LinkDown(backup), 25 * S);
        story.expect(2 * MINUTE, NOTHING);
    }
}

#[test]
fn a_backup_that_is_cut_off_mails_only_its_own_trouble() {
    for (has_carrier, fault) in [(false, "has no carrier"), (true, "reaches no other machine")] {
        for mut story in started(&Shape::ALL) {
            let backup = story.draw_backup();
            story.use_mail();
            story.waived = &[Rule::OneHolder, Rule::NoBetterHost];
            let cut = Happening::Cut(backup, Cut::Everything);
            story.begin(if has_carrier { cut } else { Happening::LinkDown(backup) }, 25 * S);

            let text = story.expect(2 * MINUTE, ["WARNING", "OK"]);
            assert!(text.contains(fault) && !text.contains("DOWN"), "{text}");
        }
    }
}

#[test]
fn a_holder_that_receives_nothing_for_long_causes_no_advice_on_pauses() {
    for seed in 0..6 {
        let mut story = start(seed, file::usual(Shape::Pair));
        story.waived = &[Rule::OneHolder, Rule::NoBetterHost];
        story.begin(Happening::Cut(story.used(), Cut::Incoming), 30 * S);
        story.run(MINUTE).unwrap();
        assert!(
            story.nodes().all(|node| !story.warns(node, "hiccup")),
            "{}",
            story.lines.join("\n")
        );
    }
}

#[test]
fn without_a_router_a_lost_majority_is_told_as_promptly() {
    let mut story = started(&[Shape::Three]).next().unwrap();
    story.world.clients_network.is_client_silent = true;
    (1..3).for_each(|host| story.begin(Happening::PowerLoss(host), MINUTE));
    assert!(story.expect(15 * S, ["WARNING"]).contains("lb1 reaches no other machine"));

    // The hosts that boot do not vote at once, and then it knows.
    assert!(story.expect(2 * MINUTE, ["DOWN", "OK"]).contains("was DOWN for about 1m"));
}

#[test]
fn hosts_that_reboot_together_say_so_before_and_after() {
    for mut story in started(&[Shape::Pair, Shape::Three]) {
        for node in story.nodes() {
            story.begin(Happening::Reboot(node), 30 * S);
            story.run(S / 10).unwrap();
        }
        assert!(story.expect(5 * S, ["DOWN"]).contains("is stopping"));
        assert!(story.expect(3 * MINUTE, ["SERVED AGAIN"]).contains("now OK"));
    }
}

#[test]
fn a_dead_fence_device_of_the_holder_is_not_safe_on_any_host() {
    for shape in [Shape::Three, Shape::PairAndWitness] {
        let mut story = start(1, file::with_fencing(shape));
        story.begin(Happening::DeviceDies(story.used()), 2 * MINUTE);
        assert!(story.expect(45 * S, ["WARNING"]).contains("cannot be fenced"));
        assert!(story.voters().all(|host| story.verdict(host).outlook.starts_with("NOT SAFE")));
        story.expect(2 * MINUTE, ["OK"]);
    }
}

#[test]
fn a_fault_is_told_for_each_host_that_gets_it() {
    let mut story = started(&[Shape::Three]).next().unwrap();
    for host in [story.draw_backup(), story.used()] {
        story.monitors.lacks_route[host] = true;
        let subject = format!("WARNING, look at {}", story.world.name(host));
        assert!(story.expect(MINUTE, ["WARNING"]).starts_with(&subject));
    }
}

#[test]
fn a_failure_that_all_hosts_share_is_two_messages() {
    for (shape, seed) in Shape::ALL.into_iter().zip(1..) {
        let check = "[[check]]\nname = 'disqualify'\ntcp = '198.51.100.1:5432'\n";
        let mut story = start(seed, file::usual(shape) + check);
        for node in story.nodes() {
            story.begin(Happening::CheckFails(node, "disqualify".to_owned()), 20 * S);
        }
        story.expect(2 * MINUTE, ["DOWN", "OK"]);
    }
}

#[test]
fn a_group_that_flaps_sends_one_summary_in_ten_minutes() {
    for mut story in started(&Shape::ALL) {
        let flap = |story: &mut Story, minutes| {
            for _ in 0..minutes {
                story.begin(Happening::Pause(story.used(), Clock::Runs), 12 * S);
                story.run(MINUTE).unwrap();
            }
        };
        // Two hosts take turns, and the third loss of either is flapping.
        flap(&mut story, 4);
        story.expect(S, ["FAILOVER", "OK", "FAILOVER", "OK", "FAILOVER", "OK", "FAILOVER", "OK"]);
        flap(&mut story, 10);
        story.expect(S, ["FLAPPING", "PARTLY REPAIRED"]);
        flap(&mut story, 5);
        // If a host is away just at the summary, that has told of its loss.
        let received = &mut story.receiver.received;
        received.pop_if(|last| last.text.starts_with("PARTLY") && last.text.contains("is back"));
        story.expect(S, ["FLAPPING"]);
        story.expect(20 * MINUTE, ["FLAPPING", "OK"]);
    }
}

#[test]
fn a_port_that_is_closed_on_a_backup_is_a_warning_and_moves_nothing() {
    for mut story in started(&Shape::ALL) {
        let (holder, backup) = (story.used(), story.draw_backup());
        story.world.clients_network.firewalls = [Drops::Port(5000); 3];
        story.expect(3 * MINUTE, NOTHING);

        story.world.clients_network.firewalls = [Drops::Nothing; 3];
        story.world.clients_network.firewalls[backup] = Drops::Port(5000);
        story.run(75 * S).unwrap();
        for node in story.nodes() {
            let sound_backups = story.nodes().len() - 2;
            assert!(story.warns(node, "port-closed"));
            assert_eq!(story.verdict(node).may_fail, Some(sound_backups));
        }
        assert!(story.expect(MINUTE, ["WARNING"]).contains("port 5000"));

        story.world.clients_network.firewalls[backup] = Drops::Nothing;
        story.expect(30 * S, ["OK"]);
        assert_eq!(story.used(), holder);
    }
}

#[test]
fn a_holder_that_has_lost_the_address_to_its_firewall_is_no_safe_backup() {
    for mut story in started(&[Shape::Pair, Shape::Three]) {
        let holder = story.used();
        story.world.clients_network.firewalls[holder] = Drops::Port(80);
        story.expect(15 * S, ["FAILOVER"]);
        for _ in 0..90 {
            story.run(S).unwrap();
            assert_eq!(
                story.verdict(story.used()).state,
                State::Warning,
                "{}",
                story.lines.join("\n")
            );
        }
    }
}

#[test]
fn a_failover_to_a_host_with_a_closed_port_names_that_port() {
    let mut story = started(&[Shape::Pair]).next().unwrap();
    let backup = story.draw_backup();
    story.world.clients_network.firewalls[backup] = Drops::Port(5000);
    story.expect(2 * MINUTE, ["WARNING"]);

    story.begin(Happening::PowerLoss(story.used()), MINUTE);
    assert!(story.expect(15 * S, ["FAILOVER"]).contains("port 5000"));
}

#[test]
fn flapping_hides_neither_a_long_outage_nor_another_fault() {
    for mut story in started(&Shape::ALL) {
        let outage = |story: &mut Story, time| {
            story.nodes().for_each(|node| story.begin(Happening::Standby(node), time));
        };
        for _ in 0..4 {
            outage(&mut story, 8 * S);
            story.run(40 * S).unwrap();
        }
        story.expect(S, ["DOWN", "OK", "DOWN", "OK", "FLAPPING", "SERVED AGAIN"]);

        outage(&mut story, 25 * S);
        story.expect(20 * S, ["DOWN"]);
        story.expect(20 * S, ["SERVED AGAIN"]);

        let backup = story.draw_backup();
        story.begin(Happening::PowerLoss(backup), 2 * MINUTE);
        story.expect(MINUTE, ["WARNING"]);
    }
}

#[test]
fn after_a_cold_start_the_gap_is_not_known() {
    let mut world = Story::with_file(1, file::usual(Shape::PairAndWitness)).world;
    world.run(20 * S);
    (0..2).for_each(|node| world.power_off(node));
    world.run(MINUTE);

    (0..2).for_each(|node| world.start(node));
    world.run(20 * S);
    assert_eq!(world.group(0).moved.unwrap().gap_ms, None);
}

#[test]
fn a_holder_that_boots_is_not_taken_for_a_crashed_daemon() {
    let mut story = started(&[Shape::Three]).next().unwrap();
    story.begin(Happening::MoveTo(1), S);
    story.run(10 * S).unwrap();
    story.begin(Happening::PowerLoss(2), 5 * MINUTE);
    story.begin(Happening::PowerLoss(1), 12 * S);
    let began = story.world.now;
    story.run(30 * S).unwrap();

    let moved = story.world.group(0).moved.unwrap();
    let gap = Duration::from_millis(moved.gap_ms.unwrap());
    assert!(moved.words().contains("has booted since"), "{moved:?}");
    assert!(gap.abs_diff(moved.since.since(began)) < S / 2, "{moved:?}");
}

#[test]
fn an_address_that_is_lost_in_a_move_is_down_but_a_new_one_is_not() {
    let mut story = started(&[Shape::Pair]).next().unwrap();
    let (holder, backup) = (story.used(), story.draw_backup());
    let other = story.file.replace("'192.0.2.9/24'", "'192.0.2.9/24', '192.0.2.10/24'");
    story.world.step(backup, reload(parse(&other)));
    // The rules must know that something is still to be repaired.
    story.repairs.push(story.world.now + 2 * MINUTE, Happening::Apply);

    story.expect(20 * S, NOTHING);
    assert_eq!(story.verdict(holder).may_fail, Some(0));

    story.begin(Happening::MoveTo(backup), S);
    story.expect(MINUTE, ["WARNING"]);
    story.begin(Happening::MoveTo(holder), S);
    assert!(story.expect(15 * S, ["DOWN"]).contains("does not have 192.0.2.10"));
}

#[test]
fn the_loss_of_a_host_that_was_unhealthy_is_news() {
    for mut story in started(&Shape::ALL) {
        let backup = story.draw_backup();
        story.begin(Happening::ProxyStopped(backup), 20 * MINUTE);
        story.expect(12 * MINUTE, ["WARNING"]);

        story.begin(Happening::PowerLoss(backup), 5 * MINUTE);
        story.expect(MINUTE, ["WARNING"]);
    }
}

#[test]
fn each_change_of_the_primary_is_one_failover() {
    let check =
        "[[check]]\nname = 'require'\npatroni = ['http://127.0.0.1:8008']\neffect = 'require'\n";
    let mut story = Story::for_incidents(1, file::usual(Shape::Three) + check);
    story.waived = &[Rule::Served, Rule::Patience, Rule::NoBetterHost];
    let set_role = |story: &mut Story, node, is_primary| {
        let broken = &mut story.world.machine(node).broken;
        if is_primary { broken.remove("require") } else { broken.insert("require".to_owned()) }
    };
    (1..3).for_each(|replica| _ = set_role(&mut story, replica, false));
    story.world.run(10 * S);
    story.expect(MINUTE, NOTHING);

    for (old, new) in [(0, 1), (1, 2), (2, 0)] {
        set_role(&mut story, old, false);
        story.run(2 * S).unwrap();
        set_role(&mut story, new, true);
        let text = story.expect(MINUTE, ["FAILOVER", "OK"]);
        assert!(text.contains(&format!("primary is now on lb{}", new + 1)), "{text}");
    }

    set_role(&mut story, 0, false);
    story.expect(20 * S, ["DOWN"]);
    set_role(&mut story, 1, true);
    story.expect(MINUTE, ["FAILOVER", "OK"]);

    story.begin(Happening::PowerLoss(1), 5 * MINUTE);
    set_role(&mut story, 2, true);
    story.expect(20 * S, ["FAILOVER"]);
}

#[test]
fn a_primary_that_takes_no_clients_is_down_on_every_node_and_keeps_the_address() {
    let check =
        "[[check]]\nname = 'role'\npatroni = ['http://127.0.0.1:8008']\neffect = 'require'\n";
    let mut story = Story::for_incidents(1, file::usual(Shape::Three) + check);
    story.waived = &[Rule::Served, Rule::Patience, Rule::NoBetterHost, Rule::DownEnds];
    (1..3).for_each(|replica| _ = story.world.machine(replica).broken.insert("role".to_owned()));
    story.world.run(10 * S);
    story.expect(MINUTE, NOTHING);

    let refusal = Clues { sign: Some(Sign::DatabaseRefuses), ..Clues::default() };
    story.world.machine(0).clues.insert("role".to_owned(), (true, refusal));
    assert!(story.expect(10 * S, ["DOWN"]).contains("the database on this host takes no clients"));
    for node in story.nodes() {
        assert!(story.verdict(node).verdict.contains("is on lb1, but CLIENTS ARE REFUSED"));
    }

    story.world.machine(0).clues.clear();
    story.expect(10 * S, ["OK"]);
    assert_eq!(story.used(), 0);
}
