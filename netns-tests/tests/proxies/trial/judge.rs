//! Judges a story by what its clients have met. It knows what was done to the hosts, but not what vipd
//! should have done about it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use netns_tests::Stamp;
use netns_tests::three_nodes::VIP;

use super::clients::{Attempt, Reset};
use super::excuses::{Excuse, excuse};
use super::stage::{VIP6, own_address};
use super::story::{Disturbance, Story};

/// For how long clients may fail, or the status may be wrong.
const LIMIT: Duration = Duration::from_secs(15);
/// HAProxy takes a server out after three checks, each of which waits a second for its answer.
const PROXY_CHECK_TIME: Duration = Duration::from_secs(6);
/// For how long the status may say NOT SAFE without a reason. Checks need some rounds to pass again.
const ALARM_LIMIT: Duration = Duration::from_secs(20);
/// For how long clients may fail after a planned move. A busy machine may lose a single one.
const MOVE_LIMIT: Duration = Duration::from_secs(2);
/// What happens this close to a move belongs to it.
pub(super) const NEAR: Duration = Duration::from_secs(5);
const SECOND: Duration = Duration::from_secs(1);

/// A disturbance of some hosts, until its repair.
pub(super) struct Episode {
    pub(super) disturbance: Disturbance,
    pub(super) hosts: Vec<usize>,
    pub(super) time: Range<Stamp>,
}

/// A move that the operator has ordered after vipd called it safe.
pub(super) struct PlannedMove {
    pub(super) from: usize,
    /// From the order until the end of the work.
    pub(super) time: Range<Stamp>,
}

/// What `vipctl status` has printed on a host.
pub(super) struct Reading {
    pub(super) host: usize,
    pub(super) at: Stamp,
    pub(super) text: String,
}

pub(super) struct Record {
    pub(super) time: Range<Stamp>,
    pub(super) hosts: usize,
    pub(super) attempts: Vec<Attempt>,
    pub(super) resets: Vec<Reset>,
    /// How many kept connections have been served.
    pub(super) sessions: usize,
    pub(super) readings: Vec<Reading>,
    /// When a host took the address.
    pub(super) holders: Vec<(Stamp, usize)>,
    /// When vipd killed the proxy of a host.
    pub(super) kills: Vec<(Stamp, usize)>,
    pub(super) episodes: Vec<Episode>,
    pub(super) planned_moves: Vec<PlannedMove>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Harm,
    Miss,
    /// The status hides that clients fail.
    TooGood,
    /// It says DOWN while they are served.
    TooBad,
    /// A move was called safe, and then clients failed.
    FalseComfort,
    /// The status says NOT SAFE while nothing is wrong with any backup.
    FalseAlarm,
}

pub(super) struct Breach {
    pub(super) kind: Kind,
    pub(super) at: Stamp,
    pub(super) what: String,
    pub(super) excuse: Option<Excuse>,
}

impl Record {
    pub(super) fn breaches(&self, story: &Story) -> Vec<Breach> {
        let mut all = self.harmful_moves();
        all.extend(self.harmful_kills());
        all.extend(self.misses(story));
        all.extend(self.lies());
        all.extend(self.false_comforts());
        all.extend(self.false_alarms());

        for breach in &mut all {
            breach.excuse = excuse(self, story, breach);
        }
        all
    }

    fn harmful_moves(&self) -> Vec<Breach> {
        let mut found = Vec::new();
        for pair in self.holders.windows(2) {
            let ((_, old), (at, new)) = (pair[0], pair[1]);
            let is_ordered = self.suffers(at, new, &[Disturbance::Move])
                || self.planned_move_at(at).is_some_and(|planned| planned.from == old);
            if old == new || !self.time.contains(&at) || is_ordered {
                continue;
            }

            // What the old holder does with its own clients shows what the others would have met.
            let before = at.before(NEAR)..at;
            let is_helped = |floating: SocketAddr| {
                let was_failing = self.fails(floating, &(before.start..at.before(SECOND / 2)))
                    || self.fails(on_host(old, floating), &(before.start..at + SECOND));
                was_failing && self.serves(on_host(new, floating), &(at..at + NEAR))
            };
            // The old holder would have served again in a moment.
            let is_brief =
                self.suffers_only(at, old, &[Disturbance::FailedReload, Disturbance::HastyReload]);
            let is_help =
                self.endpoints().into_iter().any(is_helped) && !self.is_under_load(at) && !is_brief;
            if is_help || self.is_hung(at, old) {
                continue;
            }

            let is_cut = |reset: &&Reset| reset.opened < at && (at..at + NEAR).contains(&reset.at);
            let cut = self.resets.iter().filter(is_cut).count();
            let after = at + SECOND..at + NEAR;
            let is_lost = |floating: &SocketAddr| {
                self.serves(on_host(old, *floating), &after) && !self.serves(*floating, &after)
            };

            let what = if cut > 0 {
                format!("a move from hap{} cut {cut} working connections", old + 1)
            } else if let Some(lost) = self.endpoints().into_iter().find(is_lost) {
                format!("a move took the address to hap{}, which does not serve {lost}", new + 1)
            } else {
                continue;
            };
            found.push(Breach { kind: Kind::Harm, at, what, excuse: None });
        }
        found
    }

    fn harmful_kills(&self) -> impl Iterator<Item = Breach> {
        let harmful = self.kills.iter().filter(|(at, host)| !self.is_hung(*at, *host));
        harmful.map(|&(at, host)| {
            let what = format!("vipd killed the proxy of hap{}, which did not hang", host + 1);
            Breach { kind: Kind::Harm, at, what, excuse: None }
        })
    }

    fn misses(&self, story: &Story) -> Vec<Breach> {
        let limit = if story.is_haproxy() { LIMIT + PROXY_CHECK_TIME } else { LIMIT };

        let mut found = Vec::new();
        for floating in self.endpoints() {
            let is_missed = |second: &Range<Stamp>| {
                // A port that the holder never had moves nothing.
                let holder = on_host(self.holder_at(second.start), floating);
                let had_port = self.serves(holder, &(self.time.start..second.start));

                let serves_all = |host| {
                    let mut served =
                        self.endpoints().into_iter().filter(|other| self.serves(*other, second));
                    served.all(|other| self.serves(on_host(host, other), second))
                };
                let is_better =
                    |host| self.serves(on_host(host, floating), second) && serves_all(host);

                self.fails(floating, second)
                    && had_port
                    && !self.is_under_load(second.start)
                    && (0..self.hosts).any(is_better)
            };
            if let Some(at) = self.lasts_longer_than(limit, is_missed) {
                let what = format!("clients of {floating} failed, while another host would serve");
                found.push(Breach { kind: Kind::Miss, at, what, excuse: None });
            }
        }
        found
    }

    fn lies(&self) -> Vec<Breach> {
        let endpoints = self.endpoints();
        let some_fail = |time: &Range<Stamp>| endpoints.iter().any(|one| self.fails(*one, time));
        let some_served = |time: &Range<Stamp>| endpoints.iter().any(|one| self.serves(*one, time));

        let mut found = Vec::new();
        for host in 0..self.hosts {
            let says = |is_said: fn(&str) -> bool, at| self.says(host, at, is_said);
            let is_too_good = |second: &Range<Stamp>| {
                says(|status| status.starts_with("OK"), second.start) && some_fail(second)
            };
            let is_too_calm = |second: &Range<Stamp>| {
                says(says_only_served, second.start) && some_fail(second) && !some_served(second)
            };
            let is_too_bad = |second: &Range<Stamp>| {
                let is_well =
                    !some_fail(second) && (some_served(second) || !self.has_trouble(second.start));
                says(|status| status.starts_with("DOWN"), second.start) && is_well
            };

            let lies = [
                (
                    self.lasts_longer_than(LIMIT, is_too_good),
                    Kind::TooGood,
                    "OK while clients failed",
                ),
                (
                    self.lasts_longer_than(LIMIT, is_too_calm),
                    Kind::TooGood,
                    "\"is served\" while every new client failed",
                ),
                (
                    self.lasts_longer_than(LIMIT, is_too_bad),
                    Kind::TooBad,
                    "DOWN while all clients were served",
                ),
            ];
            for (at, kind, lie) in lies {
                let what = format!("hap{} said {lie}", host + 1);
                found.extend(at.map(|at| Breach { kind, at, what, excuse: None }));
            }
        }
        found
    }

    fn false_comforts(&self) -> Vec<Breach> {
        let mut found = Vec::new();
        for PlannedMove { from, time } in &self.planned_moves {
            let before = time.start.before(NEAR)..time.start;
            let was_served = |floating: &SocketAddr| self.serves(*floating, &before);

            for floating in self.endpoints().into_iter().filter(was_served) {
                let is_lost = |second: &Range<Stamp>| {
                    time.contains(&second.start)
                        && self.fails(floating, second)
                        && self.serves(on_host(*from, floating), second)
                };
                if let Some(at) = self.lasts_longer_than(MOVE_LIMIT, is_lost) {
                    let what = format!(
                        "hap{} called a move safe, and then clients of {floating} failed",
                        from + 1
                    );
                    found.push(Breach { kind: Kind::FalseComfort, at, what, excuse: None });
                }
            }
        }
        found
    }

    fn false_alarms(&self) -> impl Iterator<Item = Breach> {
        let endpoints = self.endpoints();
        let are_backups_well = move |second: &Range<Stamp>| {
            let serves_all = |host| {
                let mut own = endpoints.iter().map(|floating| on_host(host, *floating));
                own.all(|address| self.serves(address, second) && !self.fails(address, second))
            };
            let holder = self.holder_at(second.start);
            let mut backups = (0..self.hosts).filter(|host| *host != holder);

            !endpoints.is_empty()
                && backups.all(|host| !self.is_disturbed(second.start, host) && serves_all(host))
        };

        (0..self.hosts).filter_map(move |host| {
            let is_false = |second: &Range<Stamp>| {
                self.says(host, second.start, says_not_safe) && are_backups_well(second)
            };
            let at = self.lasts_longer_than(ALARM_LIMIT, is_false)?;
            let what = format!("hap{} said NOT SAFE while all backups were well", host + 1);
            Some(Breach { kind: Kind::FalseAlarm, at, what, excuse: None })
        })
    }

    /// Between two readings that differ, the status is not known.
    fn says(&self, host: usize, at: Stamp, is_said: fn(&str) -> bool) -> bool {
        let next = self.readings.iter().find(|one| one.host == host && one.at > at);
        is_said(self.status(host, at)) && next.is_none_or(|next| is_said(&next.text))
    }

    /// The moment at which something has been true of every second for longer than `limit`.
    fn lasts_longer_than(
        &self,
        limit: Duration,
        is_true: impl Fn(&Range<Stamp>) -> bool,
    ) -> Option<Stamp> {
        let (mut at, mut since) = (self.time.start, self.time.start);
        while at < self.time.end {
            let second = at..at + SECOND;
            at = second.end;

            if !is_true(&second) {
                since = at;
            } else if at.since(since) > limit {
                return Some(at);
            }
        }
        None
    }

    /// The floating addresses, with each port that had clients.
    fn endpoints(&self) -> BTreeSet<SocketAddr> {
        let all = self.attempts.iter().map(|attempt| attempt.address);
        all.filter(|address| address.ip() == VIP || address.ip() == VIP6).collect()
    }

    fn attempts(&self, address: SocketAddr, time: &Range<Stamp>) -> impl Iterator<Item = &Attempt> {
        let place = |at| self.attempts.partition_point(|attempt| attempt.began < at);
        let during = &self.attempts[place(time.start)..place(time.end)];
        during.iter().filter(move |attempt| attempt.address == address)
    }

    pub(super) fn fails(&self, address: SocketAddr, time: &Range<Stamp>) -> bool {
        self.attempts(address, time).any(|attempt| !attempt.is_served)
    }

    pub(super) fn serves(&self, address: SocketAddr, time: &Range<Stamp>) -> bool {
        self.attempts(address, time).any(|attempt| attempt.is_served)
    }

    pub(super) fn holder_at(&self, at: Stamp) -> usize {
        self.holders.iter().rfind(|(since, _)| *since <= at).map_or(0, |(_, host)| *host)
    }

    pub(super) fn status(&self, host: usize, at: Stamp) -> &str {
        let last = self.readings.iter().rfind(|reading| reading.host == host && reading.at <= at);
        last.map_or("", |reading| &reading.text)
    }

    pub(super) fn suffers(&self, at: Stamp, host: usize, any_of: &[Disturbance]) -> bool {
        self.episodes.iter().any(|episode| {
            let time = episode.time.start..episode.time.end + NEAR;
            time.contains(&at)
                && episode.hosts.contains(&host)
                && any_of.contains(&episode.disturbance)
        })
    }

    pub(super) fn planned_move_at(&self, at: Stamp) -> Option<&PlannedMove> {
        self.planned_moves.iter().find(|planned| planned.time.contains(&at))
    }

    /// Whether anything is being done to a host. A failed side check is never repaired.
    fn is_disturbed(&self, at: Stamp, host: usize) -> bool {
        self.episodes.iter().any(|Episode { disturbance, hosts, time }| {
            let is_over = time.end + NEAR <= at && *disturbance != Disturbance::FailCheck;
            hosts.contains(&host) && !disturbance.is_order() && time.start <= at && !is_over
        })
    }

    fn suffers_only(&self, at: Stamp, host: usize, any_of: &[Disturbance]) -> bool {
        let all = self.episodes.iter().map(|episode| episode.disturbance);
        let others: Vec<_> = all.filter(|disturbance| !any_of.contains(disturbance)).collect();
        self.suffers(at, host, any_of) && !self.suffers(at, host, &others)
    }

    /// Whether a new client of a quiet site would fail.
    fn has_trouble(&self, at: Stamp) -> bool {
        self.is_hung(at, self.holder_at(at)) || self.is_under_load(at)
    }

    fn is_hung(&self, at: Stamp, host: usize) -> bool {
        self.suffers(
            at,
            host,
            &[Disturbance::Hang, Disturbance::HangWorkers, Disturbance::StallLog],
        )
    }

    /// The load follows the address, so another host would serve no better.
    pub(super) fn is_under_load(&self, at: Stamp) -> bool {
        self.suffers(at, 0, &[Disturbance::Load, Disturbance::Fill])
    }
}

/// The first paragraph of a status, on one line.
fn headline(status: &str) -> String {
    let first = status.split("\n\n").next().unwrap_or_default();
    first.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn says_not_safe(status: &str) -> bool {
    headline(status).contains("NOT SAFE")
}

/// Whether a warning has a headline without any word of trouble for clients.
fn says_only_served(status: &str) -> bool {
    let headline = headline(status);
    headline.starts_with("WARNING")
        && headline.contains("is served by")
        && !headline.contains(", but")
}

fn on_host(host: usize, floating: SocketAddr) -> SocketAddr {
    SocketAddr::new(own_address(host, floating.ip()), floating.port())
}
