//! Stops a failure that follows the address, such as an overload, from moving it again and again.
//!
//! A host has had its *turn* if a check failed while it was the holder, and passed soon after the
//! address had left. It tells the others so. If the same check then fails on the next holder, a move
//! back would only cut all connections, so that holder pauses before it makes one.

use std::time::Duration;

use crate::config::{Effect, Probe, Subject};
use crate::types::{Instant, VoterIx, Voters};
use crate::wire::peer::intent::{CheckSet, Turn};

use super::check::{CheckState, Health};

/// The pause of a holder that still serves some clients.
const SERVING_PAUSE: Duration = Duration::from_mins(10);
/// The first and the longest pause of one that serves none.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_mins(1);
/// A failure belongs to a move if it is at most this much older. An overloaded proxy passes now and then.
const RECENT: Duration = Duration::from_mins(1);
/// How long a proxy may need to get rid of its load.
const UNLOADING_TIME: Duration = Duration::from_secs(10);
/// How often a holder looks at its connections during a pause, and how long a good result counts.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const SERVED_LIFETIME: Duration = Duration::from_secs(5);

/// What this host remembers of its last time as the holder.
#[derive(Clone, Copy, Debug, Default)]
enum Memory {
    #[default]
    Nothing,
    /// It still is the holder, and these checks were last seen failing `at` that time.
    Failing { turn: Turn, at: Instant },
    /// The address left `at` that time.
    Left { turn: Turn, at: Instant, expires_at: Instant },
}

/// What a holder knows about its clients while a failure has followed the address to it.
#[derive(Clone, Copy, Debug)]
struct Clients {
    /// When some were last seen being served. Before the first look, that is assumed.
    served_at: Option<Instant>,
    has_looked: bool,
    look_at: Instant,
}

/// A holder neither hands over to some nodes for its health, nor restarts its proxy for a check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    pub(crate) nodes: Voters,
    /// When the failure was noticed.
    pub(crate) since: Instant,
    /// It counts from the takeover.
    pub(crate) length: Duration,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Brake {
    memory: Memory,
    clients: Option<Clients>,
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
        let deciding = health.deciding_failures();
        let shared = turns.filter(move |(_, turn)| turn.checks.overlaps(deciding));
        let nodes: Voters = shared.clone().map(|(node, _)| node).collect();
        let moves = shared.map(|(_, turn)| turn.moves).max().unwrap_or(0);

        self.remember(now, Turn { checks: health.load_failures(), moves: moves.saturating_add(1) });
        if nodes == Voters::NONE || now >= taken + SERVING_PAUSE {
            return self.release();
        }

        let assumed = Clients { served_at: Some(now), has_looked: false, look_at: now };
        let served_at = self.clients.get_or_insert(assumed).served_at;
        let length = if served_at.is_some_and(|at| now < at + SERVED_LIFETIME) {
            SERVING_PAUSE
        } else {
            // The first moves gave each of these nodes its turn.
            let doublings = usize::from(moves).saturating_sub(nodes.count()).min(3);
            LONGEST_PAUSE.min(FIRST_PAUSE * (1 << doublings))
        };

        let since = self.pause.map_or(now, |pause| pause.since);
        self.pause = if now < taken + length { Some(Pause { nodes, since, length }) } else { None };
    }

    fn remember(&mut self, now: Instant, turn: Turn) {
        if !turn.checks.is_empty() {
            self.memory = Memory::Failing { turn, at: now };
        } else if matches!(self.memory, Memory::Left { .. }) {
            self.memory = Memory::Nothing;
        }
    }

    /// Nothing must wait for this brake now.
    pub(crate) fn release(&mut self) {
        self.pause = None;
        self.clients = None;
    }

    /// Updates the brake of a host that does not hold the group. `goes_on`: the holder pauses.
    pub(crate) fn rest(&mut self, now: Instant, health: &Health, goes_on: bool) {
        self.release();

        let renewed = now + SERVING_PAUSE + RECENT;
        self.memory = match self.memory {
            Memory::Failing { turn, at } if now < at + RECENT => {
                Memory::Left { turn, at: now, expires_at: renewed }
            }
            Memory::Left { turn, at, expires_at } if now < expires_at => {
                // What still fails without the clients is a fault of this host.
                let checks = turn.checks.without(health.failures_outlasting(now.since(at)));
                let expires_at = if goes_on { renewed } else { expires_at };
                Memory::Left { turn: Turn { checks, ..turn }, at, expires_at }
            }
            Memory::Nothing | Memory::Failing { .. } | Memory::Left { .. } => Memory::Nothing,
        };
    }

    /// The turn that this host has had; without checks if it has had none.
    pub(crate) fn turn(&self) -> Turn {
        match self.memory {
            Memory::Left { turn, .. } => turn,
            Memory::Nothing | Memory::Failing { .. } => Turn::default(),
        }
    }

    pub(crate) fn pause(&self) -> Option<Pause> {
        self.pause
    }

    /// When the holder next looks at its connections. That also ends a pause in time.
    pub(crate) fn look_at(&self) -> Option<Instant> {
        Some(self.clients?.look_at)
    }

    /// Whether that is due now. Schedules the next look.
    pub(crate) fn take_look(&mut self, now: Instant) -> bool {
        let Some(clients) = self.clients.as_mut().filter(|clients| now >= clients.look_at) else {
            return false;
        };
        clients.look_at = now + LOOK_INTERVAL;
        true
    }

    pub(crate) fn record_look(&mut self, now: Instant, serves_some: bool) {
        let Some(clients) = &mut self.clients else { return };
        if serves_some {
            clients.served_at = Some(now);
        } else if !clients.has_looked {
            clients.served_at = None;
        }
        clients.has_looked = true;
    }
}

impl CheckState {
    /// Whether clients can make this check fail. They cannot remove a file or end a process.
    fn depends_on_load(&self) -> bool {
        let is_of_host =
            matches!(self.config.what.subject(), Subject::Host | Subject::Network(None));
        !is_of_host && matches!(self.effect, Effect::Disqualify | Effect::Score(_))
    }

    /// How soon the check passes after the address has left, if the clients made it fail. A script may
    /// also be a switch for operators, so its next runs must pass.
    fn unloaded_after(&self) -> Duration {
        let runs = self.config.interval * self.config.rise + self.config.interval / 2;
        if matches!(self.config.what, Probe::Run { .. }) { runs } else { runs + UNLOADING_TIME }
    }
}

impl Health {
    /// The failing checks that clients can cause.
    pub(crate) fn load_failures(&self) -> CheckSet {
        self.load_failures_where(|_| true)
    }

    /// Those of them for which the group would move.
    fn deciding_failures(&self) -> CheckSet {
        if self.failing().any(|check| !check.depends_on_load()) {
            return CheckSet::default();
        }

        let is_unfit = self.failing().next().is_some();
        self.load_failures_where(|check| !is_unfit || check.effect == Effect::Disqualify)
    }

    /// Those of them that should pass again this long after the address has left.
    fn failures_outlasting(&self, time: Duration) -> CheckSet {
        self.load_failures_where(|check| time > check.unloaded_after())
    }

    fn load_failures_where(&self, counts: impl Fn(&CheckState) -> bool) -> CheckSet {
        let mut found = CheckSet::default();
        for (place, check) in self.checks.iter().enumerate() {
            if check.verdict == Some(false) && check.depends_on_load() && counts(check) {
                found.insert(place);
            }
        }
        found
    }
}
