//! Stops a failure that follows the address, such as an overload, from moving it again and again.
//!
//! A host has had its *turn* if a check failed while it was the holder, and passed soon after the
//! address had left. It tells the others so. If such a check then fails on the next holder, a move
//! back would only cut all connections, so that holder pauses before it makes one.

use std::time::Duration;

use vipd_data::event::check::CheckResult;
use vipd_formats::backoff::Backoff;
use vipd_formats::config::{Effect, Probe, Subject};
use vipd_formats::types::{Instant, VoterIx, Voters};
use vipd_formats::wire::peer::intent::{CheckSet, Turn};

use super::check::{CheckState, Health};
use super::servers::Shortage;

/// An overload that fails a check moves the address this often.
const LONGEST_PAUSE: Duration = Duration::from_mins(1);
const PAUSES: Backoff = Backoff::new(Duration::from_secs(10), LONGEST_PAUSE);
/// A failure belongs to a move if it is at most this much older. An overloaded proxy passes now and then.
const RECENT: Duration = Duration::from_mins(1);
/// How long a proxy may need to get rid of its load.
const UNLOADING_TIME: Duration = Duration::from_secs(10);
/// A script may also be a switch for operators, who must not be taken for load.
const SCRIPT_UNLOADING_TIME: Duration = Duration::from_millis(500);

/// What this host remembers of its last time as the holder.
#[derive(Clone, Copy, Debug, Default)]
enum Memory {
    #[default]
    Nothing,
    /// It still is the holder, and these checks were last seen failing `at` that time.
    Failing { turn: Turn, at: Instant },
    /// The address has just left.
    Unloading { turn: Turn, until: Instant },
    /// The checks should have passed `since` that time.
    Left { turn: Turn, since: Instant, expires_at: Instant },
}

/// A holder neither hands over to some nodes for its health, nor restarts its proxy for a check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    pub(crate) nodes: Voters,
    /// When the failure was noticed.
    pub(crate) since: Instant,
    /// It counts from the takeover.
    pub(crate) length: Duration,
    until: Instant,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Brake {
    memory: Memory,
    pause: Option<Pause>,
}

impl Brake {
    /// Updates the brake of a host that has held the group since `taken`, and has no other problem than
    /// failing checks. `turns` are those of the other nodes.
    pub(crate) fn hold(
        &mut self,
        now: Instant,
        taken: Instant,
        health: &Health,
        turns: impl Iterator<Item = (VoterIx, Turn)> + Clone,
    ) {
        let deciding = health.like_deciding_failures();
        let shared = turns.filter(move |(_, turn)| turn.checks.overlaps(deciding));
        let nodes: Voters = shared.clone().map(|(node, _)| node).collect();
        let moves = shared.map(|(_, turn)| turn.moves).max().unwrap_or(0);

        let checks = health.load_failures(|_| true);
        if !checks.is_empty() {
            self.memory =
                Memory::Failing { turn: Turn { checks, moves: moves.saturating_add(1) }, at: now };
        }

        // The first moves gave each of these nodes its turn.
        let earlier_pauses = usize::from(moves).saturating_sub(nodes.count());
        let length = PAUSES.nth(earlier_pauses.try_into().unwrap_or(u32::MAX));

        let since = self.pause.map_or(now, |pause| pause.since);
        let until = taken + length;
        let is_paused = nodes != Voters::NONE && now < until;
        self.pause = is_paused.then_some(Pause { nodes, since, length, until });
    }

    /// Nothing must wait for this brake now.
    pub(crate) fn release(&mut self) {
        self.pause = None;
    }

    /// Updates the brake of a host that does not hold the group. `goes_on`: the holder pauses.
    /// Returns the checks to run at once, to see whether they pass without the clients.
    pub(crate) fn rest(&mut self, now: Instant, health: &Health, goes_on: bool) -> Vec<Box<str>> {
        self.release();

        let renewed = now + LONGEST_PAUSE + RECENT;
        match &mut self.memory {
            &mut Memory::Failing { turn, at } if now < at + RECENT => {
                self.memory = Memory::Unloading { turn, until: now + health.unloading_time() };
            }
            &mut Memory::Unloading { turn, until } if now >= until => {
                self.memory = Memory::Left { turn, since: now, expires_at: renewed };
                return health.failing_under_load().map(|(_, check)| check.name.clone()).collect();
            }
            Memory::Unloading { .. } => {}
            Memory::Left { expires_at, .. } if goes_on => *expires_at = renewed,
            Memory::Left { expires_at, .. } if now < *expires_at => {}
            Memory::Nothing | Memory::Failing { .. } | Memory::Left { .. } => {
                self.memory = Memory::Nothing;
            }
        }
        Vec::new()
    }

    /// A check that fails without the clients shows a fault of this host, and is no part of its turn.
    pub(crate) fn record_run(&mut self, health: &Health, result: &CheckResult) {
        let shortage = health.get(&result.name).and_then(|check| check.servers.shortage());
        if let Memory::Left { turn, since, .. } = &mut self.memory
            && (result.passed == Some(false) || shortage == Some(Shortage::Lost))
            && result.began >= *since
        {
            turn.checks =
                turn.checks.without(health.load_failures(|check| check.name == result.name));
        }
    }

    /// The turn that this host has had; without checks if it has had none.
    pub(crate) fn turn(&self) -> Turn {
        match self.memory {
            Memory::Unloading { turn, .. } | Memory::Left { turn, .. } => turn,
            Memory::Nothing | Memory::Failing { .. } => Turn::default(),
        }
    }

    pub(crate) fn pause(&self) -> Option<Pause> {
        self.pause
    }

    /// When the brake needs an update.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if let Memory::Unloading { until, .. } = self.memory {
            return Some(until);
        }
        Some(self.pause?.until)
    }
}

impl CheckState {
    fn is_script(&self) -> bool {
        matches!(self.config.what, Probe::Run { .. })
    }

    /// Whether clients can make this check fail. They cannot remove a file or end a process.
    fn depends_on_load(&self) -> bool {
        let is_of_host =
            matches!(self.config.what.subject(), Subject::Host | Subject::Network(None));
        !is_of_host && matches!(self.effect, Effect::Disqualify | Effect::Score(_))
    }
}

impl Health {
    /// Whether a check shows or suggests that the proxy has too many clients. One that fails on every
    /// host, and gets an answer, has another cause.
    pub(crate) fn may_be_overloaded(&self) -> bool {
        let suggests_it = |(_, check): (usize, &CheckState)| {
            check.effect == Effect::Disqualify && (check.is_silent || check.passes_elsewhere)
        };
        self.checks.iter().any(CheckState::lets_clients_wait)
            || self.failing_under_load().any(suggests_it)
    }

    /// The checks with the places by which hosts compare them. Those that only some hosts have come last,
    /// so that they do not shift the others.
    fn with_places(&self) -> impl Iterator<Item = (usize, &CheckState)> {
        let shared = self.checks.iter().filter(|check| check.config.nodes.is_empty());
        let own = self.checks.iter().filter(|check| !check.config.nodes.is_empty());
        shared.chain(own.filter(|check| check.depends_on_load())).enumerate()
    }

    /// The failing checks that clients can cause, with their places.
    fn failing_under_load(&self) -> impl Iterator<Item = (usize, &CheckState)> {
        let fails = |check: &CheckState| check.fails() || check.servers.is_behind;
        self.with_places().filter(move |(_, check)| fails(check) && check.depends_on_load())
    }

    fn load_failures(&self, counts: impl Fn(&CheckState) -> bool) -> CheckSet {
        let counted = self.failing_under_load().filter(|(_, check)| counts(check));
        counted.map(|(place, _)| place).fold(CheckSet::default(), CheckSet::with)
    }

    /// The checks that are like one for which the group would move. Of several checks of a proxy,
    /// chance decides which one fails first.
    fn like_deciding_failures(&self) -> CheckSet {
        let is_shared = |check: &CheckState| {
            check.built_in().is_empty() && check.config.nodes.is_empty() && !check.passes_elsewhere
        };
        if self.failing().any(|check| !check.depends_on_load() && !is_shared(check)) {
            return CheckSet::default();
        }

        let is_unfit = self.failing_under_load().any(|(_, k)| k.effect == Effect::Disqualify);
        let decides = |check: &CheckState| (check.effect == Effect::Disqualify) == is_unfit;

        let mut found = CheckSet::default();
        for (_, failing) in self.failing_under_load().filter(|(_, check)| decides(check)) {
            for (place, check) in self.with_places() {
                if check.is_script() == failing.is_script() && decides(check) {
                    found = found.with(place);
                }
            }
        }
        found
    }

    fn unloading_time(&self) -> Duration {
        let are_scripts = self.failing_under_load().all(|(_, check)| check.is_script());
        if are_scripts { SCRIPT_UNLOADING_TIME } else { UNLOADING_TIME }
    }
}

#[cfg(test)]
mod tests {
    use vipd_formats::config;

    use super::*;
    use crate::fixtures::at;

    /// The checks of a file, after the one called "shared" has failed.
    fn failing(checks: &str) -> Health {
        let file = format!(
            "cluster = {{ name = 'c' }}\n[[node]]\nname = 'a'\naddress = '192.0.2.1'\n\
             [[group]]\nname = 'lb'\nvrid = 1\naddresses = ['192.0.2.9/24']\n{checks}"
        );
        let mut health = Health::new(at(0), &config::parse(&file).unwrap().0.checks);
        let result = CheckResult {
            name: "shared".into(),
            began: at(1),
            passed: Some(false),
            verdict: Some(false),
            found: "no answer".into(),
            ..CheckResult::default()
        };
        health.record(at(1), &result);
        health
    }

    #[test]
    fn a_check_that_only_one_host_has_does_not_hide_the_turn_of_another() {
        let shared = "[[check]]\nname = 'shared'\nhttp = 'http://127.0.0.1/'\n";
        let own = "[[check]]\nname = 'own'\ntcp = '127.0.0.1:81'\neffect = 'warn'\nnodes = ['a']\n";
        let turn = Turn { checks: failing(shared).load_failures(|_| true), moves: 1 };

        let mut brake = Brake::default();
        brake.hold(
            at(2),
            at(0),
            &failing(&format!("{own}{shared}")),
            [(VoterIx(1), turn)].into_iter(),
        );
        assert!(brake.pause().is_some());
    }

    #[test]
    fn a_holder_gets_time_for_its_proxy_to_notice_that_the_databases_are_back() {
        let health =
            failing("[[check]]\nname = 'shared'\npostgresql = '127.0.0.1:5000'\nuser = 'u'\n");
        let haproxy_interval = Duration::from_secs(3);
        assert!(health.recovery_spread() > haproxy_interval);
    }
}
