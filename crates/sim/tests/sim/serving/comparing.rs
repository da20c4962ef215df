//! Fixed stories in which something is wrong on several hosts. Each rule has one in which the address
//! must move, and one in which it must stay.

use std::time::Duration;

use vipd_data::progress::{Clues, Grace, Sign};
use vipd_sim::service::Process;
use vipd_sim::service::backends;

use super::care::{PROGRESS, SOCKET, clusters};
use super::events::Happening;
use super::{S, Story};

const SHARED: &str = "disqualify-shared";
const SECOND: &str = "disqualify-second";
const TWO_SCRIPTS: &str = "\n[[check]]\nname = 'disqualify-shared'\nrun = ['/shared']\n\
                           [[check]]\nname = 'disqualify-second'\nrun = ['/second']";
const WRITES: &str = "postgresql = '127.0.0.1:5000'\nuser = 'u'";

/// What the check of the proxy finds.
#[derive(Clone, Copy)]
enum Finds {
    AllWell,
    NoPort,
    AWait,
    NoDatabase,
    Lost(&'static str),
}

impl Story {
    fn find(&mut self, hosts: impl IntoIterator<Item = usize>, what: Finds) {
        let sign = |sign| Clues { sign: Some(sign), ..Clues::default() };
        let found = match what {
            Finds::AllWell => (true, Clues::default()),
            Finds::NoPort => (false, Clues { grace: Some(Grace::Reload), ..sign(Sign::PortGone) }),
            Finds::AWait => (true, sign(Sign::Waiting)),
            Finds::NoDatabase => (false, Clues { grace: Some(Grace::Servers), ..Clues::default() }),
            Finds::Lost(name) => {
                let working: Vec<_> =
                    ["app", "shop"].into_iter().filter(|other| *other != name).collect();
                (
                    true,
                    Clues {
                        backends: Some(backends(&working, &["staging", name])),
                        ..Clues::default()
                    },
                )
            }
        };
        for host in hosts {
            self.world.machine(host).clues.insert("proxy".to_owned(), found.clone());
        }
    }

    fn fail(&mut self, hosts: impl IntoIterator<Item = usize>, check: &str) {
        for host in hosts {
            self.world.machine(host).broken.insert(check.to_owned());
        }
    }

    pub(super) fn last(&self) -> usize {
        self.nodes().end - 1
    }

    #[track_caller]
    pub(super) fn stays(&mut self, time: Duration) {
        let moves = self.world.service().moves;
        self.world.run(time);
        assert_eq!(self.world.service().moves, moves, "{}", self.file);
    }

    /// The address goes straight to the last host, and stays there.
    #[track_caller]
    fn moves_once(&mut self, within: Duration) {
        let moves = self.world.service().moves;
        self.world.run(within);
        assert_eq!(
            (self.used(), self.world.service().moves),
            (self.last(), moves + 1),
            "{}",
            self.file
        );
        self.stays(90 * S);
    }
}

#[test]
fn a_port_that_all_hosts_have_lost_takes_the_address_to_the_first_that_has_it_again() {
    for failing in [None, Some(SHARED)] {
        for mut story in clusters("nginx", &format!("{PROGRESS}{TWO_SCRIPTS}")) {
            if let Some(check) = failing {
                story.fail(story.nodes(), check);
            }
            for host in story.nodes().rev() {
                story.find([host], Finds::NoPort);
                story.stays(S);
            }
            story.stays(60 * S);

            story.find([story.last()], Finds::AllWell);
            story.moves_once(8 * S);
        }
    }
}

#[test]
fn a_host_with_the_port_and_a_failing_check_beats_one_without_the_port() {
    for mut story in clusters("nginx", &format!("{PROGRESS}{TWO_SCRIPTS}")) {
        story.fail([story.last()], SECOND);
        story.find(1..story.last(), Finds::NoPort);
        story.stays(10 * S);

        story.find([0], Finds::NoPort);
        story.moves_once(6 * S);
    }
}

#[test]
fn a_check_that_fails_everywhere_hides_no_lost_server() {
    for mut story in clusters("haproxy", &format!("{SOCKET}{TWO_SCRIPTS}")) {
        story.fail(story.nodes(), SHARED);
        story.stays(20 * S);

        (0..story.last()).for_each(|host| story.world.machine(host).has_no_server = true);
        story.moves_once(15 * S);
    }
}

#[test]
fn a_check_that_fails_everywhere_hides_no_other_check() {
    for mut story in clusters("nginx", &format!("{PROGRESS}{TWO_SCRIPTS}")) {
        story.fail(story.nodes(), SHARED);
        story.stays(20 * S);

        story.fail(0..story.last(), SECOND);
        story.moves_once(4 * S);
    }
}

#[test]
fn hosts_that_fail_different_checks_or_recover_a_moment_apart_move_nothing() {
    for mut story in clusters("nginx", &format!("{PROGRESS}{TWO_SCRIPTS}")) {
        story.fail(story.nodes(), SHARED);
        story.fail(story.nodes(), SECOND);
        story.stays(20 * S);
        for host in story.nodes().rev() {
            story.world.machine(host).broken.remove(SECOND);
            story.stays(S / 3);
        }
        story.stays(20 * S);

        story.fail(1..=story.last(), SECOND);
        story.stays(5 * S);
        for host in 1..=story.last() {
            story.world.machine(host).broken.remove(SHARED);
        }
        story.stays(60 * S);
    }
}

#[test]
fn a_database_that_the_holder_loses_first_moves_nothing() {
    for mut story in clusters("haproxy", WRITES) {
        story.find([0], Finds::NoDatabase);
        story.stays(3 * S);
        story.find(story.nodes(), Finds::NoDatabase);
        story.stays(20 * S);
    }
}

#[test]
fn a_backup_that_waits_for_the_database_replaces_only_a_holder_that_is_down() {
    for mut story in clusters("haproxy", WRITES) {
        story.find(story.nodes(), Finds::AWait);
        story.stays(15 * S);
        story.find([0], Finds::NoDatabase);
        story.stays(30 * S);

        story.world.machine(0).process = Process::Hung;
        story.world.run(6 * S);
        assert_ne!(story.used(), 0);
    }
}

#[test]
fn a_holder_that_waits_for_the_database_gives_way_once_its_proxy_has_given_up() {
    for mut story in clusters("haproxy", WRITES) {
        story.find(0..story.last(), Finds::AWait);
        story.stays(60 * S);
        for host in story.nodes() {
            assert!(story.world.condition(host, "clients-waiting").is_some());
            assert_eq!(story.world.condition(host, "proxy-full"), None);
        }

        story.find([0], Finds::NoDatabase);
        story.moves_once(3 * S);
    }
}

#[test]
fn a_lost_backend_is_a_warning_only_if_the_holder_alone_has_lost_it() {
    for mut story in clusters("haproxy", SOCKET) {
        story.find(story.nodes(), Finds::Lost("staging"));
        story.stays(30 * S);
        assert_eq!(story.world.condition(0, "backend-down"), None);

        story.find([0], Finds::Lost("shop"));
        story.stays(15 * S);
        for host in story.nodes() {
            let text = story.world.condition(host, "backend-down").unwrap();
            assert!(text.contains("backend shop") && text.contains("the key `backend`"), "{text}");
        }
    }
}

#[test]
fn a_backup_without_a_route_goes_before_one_with_a_failing_check() {
    for is_in_standby in [false, true] {
        let [_, mut story] = clusters("nginx", &format!("{PROGRESS}{TWO_SCRIPTS}"));
        story.fail([1], SECOND);
        story.monitors.lacks_route[2] = true;
        if is_in_standby {
            story.begin(Happening::Standby(2), 100 * S);
        }
        story.run(15 * S).unwrap();

        let moves = story.world.service().moves;
        story.world.machine(0).process = Process::Hung;
        story.world.machine(0).has_typo = true;
        story.world.run(10 * S);

        let successor = if is_in_standby { 1 } else { 2 };
        assert_eq!((story.used(), story.world.service().moves), (successor, moves + 1));
    }
}

#[test]
fn clients_that_are_refused_or_wait_for_long_are_an_urgent_alert() {
    let cases = [
        ("nginx", PROGRESS, Finds::NoPort, "SOME CLIENTS ARE REFUSED"),
        ("haproxy", WRITES, Finds::AWait, "NEW CLIENTS WAIT"),
    ];
    for (unit, check, fault, headline) in cases {
        for mut story in clusters(unit, check) {
            story.run(20 * S).unwrap();
            story.find(story.nodes(), fault);
            story.run(2 * S).unwrap();
            story.find(story.nodes(), Finds::AllWell);
            story.run(30 * S).unwrap();
            assert_eq!(story.receiver.received.len(), 0);

            story.find(story.nodes(), fault);
            story.run(14 * S).unwrap();
            let alerts: Vec<_> = story.receiver.received.iter().map(|alert| &alert.text).collect();
            assert!(alerts.len() == 1 && alerts[0].contains(headline), "{alerts:#?}");
        }
    }
}
