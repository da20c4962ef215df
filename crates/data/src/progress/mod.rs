//! Tells a hung proxy from a full or a healthy one, by what the kernel knows about it.
//!
//! A proxy is suspected only while clients wait to be accepted. Whether it then hangs follows from its
//! processor time and its connections. Where those cannot tell, nothing moves.

mod look;
mod servers;
mod watched;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_formats::types::Instant;

pub use look::{Connection, Design, Listener, Look, SAMPLE_SIZE, Side};
pub use servers::{HaproxyStart, ServerHistory};
pub use watched::{Clues, Grace, Replication, Sign, Watched};

/// A proxy that accepts each client within this time is merely busy.
const BRIEF_WAIT: Duration = Duration::from_secs(1);
/// A reload or a slow application may keep all clients waiting for this long.
const LONG_WAIT: Duration = Duration::from_secs(10);
/// A proxy that uses at least this fraction (one in so many) of a processor does more than housekeeping.
const BUSY_FRACTION: u32 = 4;

/// What the looks at a proxy have shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Finding {
    /// No client has waited for long.
    #[default]
    Working,
    /// Clients wait, because it has as many as it takes.
    Full,
    /// Clients wait for no visible reason, but some have been served lately.
    Slow,
    /// Nobody has been accepted for long, but its workers may all be waiting for the application.
    Stalled,
    /// Clients wait, and it serves nobody.
    Hung,
}

/// What the proxy has done with the processor between the last two looks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Effort {
    #[default]
    Unknown,
    None,
    Light,
    Heavy,
}

/// The accept queue of a listener at which every recent look has found clients.
#[derive(Clone, Copy, Debug, Default)]
struct Queue {
    length: u32,
    occupied_for: Duration,
}

/// What is remembered from one look at a proxy to the next.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    last_at: Option<Instant>,
    last_cpu: Option<Duration>,
    last_worker_cpu: Option<Duration>,
    /// By the identifier of the listener.
    queues: BTreeMap<u64, Queue>,
    /// The client that had waited longest at the last look.
    first_in_line: Option<u64>,
    /// The time between the last two looks.
    step: Duration,
    effort: Effort,
    /// For how long no client has been accepted, and for how long the proxy has not run at all.
    stuck_for: Duration,
    asleep_for: Duration,
    workers_asleep_for: Duration,
    /// How long this proxy may stand still.
    hang_time: Duration,
    finding: Finding,
    /// When the last look was taken, also if nobody waited, and how long after the one before it.
    looked_at: Option<Instant>,
    unseen_for: Duration,
    /// The connections whose clients had left at the last look, and whether the proxy has closed any since.
    abandoned: BTreeSet<u64>,
    has_tidied_up: bool,
}

/// The times by which a proxy is judged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// How long it may stand still.
    pub patience: Duration,
    /// More time than this between two looks means that the whole host has paused, and does not count.
    pub longest_step: Duration,
}

impl Progress {
    /// Whether the next look needs the connections, if it finds clients waiting.
    pub fn is_suspicious(&self) -> bool {
        !self.queues.is_empty()
    }

    /// See [`Clues::hung_for`].
    pub fn hung_for(&self) -> Duration {
        if self.finding == Finding::Hung { self.hang_time } else { Duration::ZERO }
    }

    /// When a further look could find a hang, if the proxy stands still now.
    pub fn decides_in(&self) -> Option<Duration> {
        let left = self.hang_time.saturating_sub(self.stuck_for.max(self.asleep_for));
        (self.is_suspicious() && !left.is_zero()).then_some(left)
    }

    /// Takes the next look.
    pub fn judge(&mut self, look: &Look, times: Times) -> Finding {
        self.unseen_for = look.at.since(self.looked_at.replace(look.at).unwrap_or(look.at));

        let is_awaited = look.is_unanswered || look.listeners.iter().any(|one| one.waiting > 0);
        if !is_awaited {
            *self =
                Self { looked_at: self.looked_at, unseen_for: self.unseen_for, ..Self::default() };
            return Finding::Working;
        }

        // A reload of Apache looks like a hang.
        let reload_time = if look.design == Design::Apache { LONG_WAIT } else { Duration::ZERO };
        self.hang_time = times.patience.max(reload_time);

        self.measure_effort(look, times);
        let has_shrunk = self.follow_queues(look);
        let has_first_left = self.follow_first_in_line(look);
        self.follow_abandoned(look);

        // A client also leaves the line when it gives up, so that is no recovery from a hang.
        let has_run = self.effort != Effort::None;
        let has_accepted = has_shrunk || (has_run && has_first_left);
        self.stuck_for = if has_accepted { Duration::ZERO } else { self.stuck_for + self.step };

        let has_recovered = has_shrunk || (has_run && look.serves_clients(self.step));
        if self.finding != Finding::Hung || has_recovered || !self.is_suspicious() {
            self.finding = self.conclude(look, times.patience);
        }
        self.finding
    }

    /// Whether the last look, which is `look`, shows that the proxy is only too busy for a request that
    /// has just `waited` in vain.
    pub fn excuses_silence(&self, look: &Look, waited: Duration) -> bool {
        // Clients with a steady pace may always be served in the pause between two requests.
        let serves_clients = look.serves_clients(waited.max(self.unseen_for));
        if !self.is_suspicious() {
            // It has accepted the request, so it is not at a limit. It may still be overloaded, or be working
            // off a crowd that has left.
            return serves_clients || self.has_tidied_up;
        }

        // After a reload, the old workers go on serving their clients while the new one hangs.
        let is_deaf = self.finding == Finding::Stalled && look.is_unanswered;
        if self.finding == Finding::Hung || is_deaf {
            return false;
        }

        let has_accepted = self.stuck_for < self.step;
        let is_exchanging = has_accepted || (self.effort != Effort::None && serves_clients);
        let may_be_reloading = look.design == Design::Apache && self.stuck_for < LONG_WAIT;

        let is_only_master =
            look.design == Design::EventDriven && !self.workers_asleep_for.is_zero();
        let is_alive = look.is_at_limit() || (self.effort == Effort::Light && !is_only_master);
        let keeps_up = look.accepted() > 0 && !self.neglects_clients(look) && !look.is_unanswered;
        is_exchanging || may_be_reloading || (is_alive && keeps_up)
    }

    fn conclude(&self, look: &Look, patience: Duration) -> Finding {
        // A full HAProxy with idle clients may sleep for a minute.
        let is_full = look.is_at_limit() && !self.neglects_clients(look) && !look.is_unanswered;
        if !is_full && self.hangs(look, self.hang_time) {
            return Finding::Hung;
        }

        let have_clients_waited = self.have_clients_waited(patience);
        let is_overflowing = look.listeners.iter().any(|one| one.waiting > one.backlog);
        let is_slow = self.stuck_for >= patience || look.longest_wait() >= BRIEF_WAIT;
        let is_crowded = is_overflowing || (have_clients_waited && is_slow);

        // A worker with a queue of its own may be stuck while the others accept.
        let others_accept = look.has_separate_queues() && look.serves_clients(LONG_WAIT);
        if !is_crowded {
            Finding::Working
        } else if look.is_at_limit() {
            Finding::Full
        } else if self.stuck_for >= LONG_WAIT && !others_accept {
            Finding::Stalled
        } else {
            Finding::Slow
        }
    }

    /// Whether a proxy that is not full has served nobody for this long, and nothing excuses that.
    fn hangs(&self, look: &Look, time: Duration) -> bool {
        if self.asleep_for >= time {
            return true;
        }

        let is_event_driven = look.design == Design::EventDriven;
        let spins = self.have_clients_waited(time) && self.effort == Effort::Heavy;
        let has_free_worker = is_event_driven || look.accepted() == 0;
        let do_workers_sleep = has_free_worker && self.workers_asleep_for >= time;
        // Whatever else runs in its unit, an event loop with room would read what has arrived.
        let is_loop_stuck = is_event_driven
            && !look.is_at_limit()
            && !look.has_separate_queues()
            && look.neglects_clients(self.stuck_for);

        let stands_still = self.stuck_for >= time && !look.serves_clients(time);
        stands_still && (spins || do_workers_sleep || is_loop_stuck)
    }

    fn have_clients_waited(&self, time: Duration) -> bool {
        self.queues.values().any(|queue| queue.occupied_for >= time)
    }

    fn neglects_clients(&self, look: &Look) -> bool {
        look.neglects_clients(self.asleep_for.max(self.workers_asleep_for))
    }

    fn follow_abandoned(&mut self, look: &Look) {
        let abandoned = look.on(Side::Accepted).filter(|one| one.closed_ago.is_some());
        let before = std::mem::replace(&mut self.abandoned, abandoned.map(|one| one.id).collect());

        // The kernel also ends connections by itself, and the master of a stopped worker runs now and then.
        let has_run = self.effort != Effort::None && self.workers_asleep_for.is_zero();
        self.has_tidied_up = has_run && !before.is_subset(&self.abandoned);
    }

    fn measure_effort(&mut self, look: &Look, times: Times) {
        let elapsed = look.at.since(self.last_at.unwrap_or(look.at));
        self.step = elapsed.min(times.longest_step);

        self.effort = match self.last_cpu.zip(look.cpu).map(|(then, now)| now.abs_diff(then)) {
            None => Effort::Unknown,
            Some(Duration::ZERO) => Effort::None,
            Some(used) if used >= elapsed / BUSY_FRACTION => Effort::Heavy,
            Some(_) => Effort::Light,
        };
        self.asleep_for =
            if self.effort == Effort::None { self.asleep_for + self.step } else { Duration::ZERO };

        let have_workers_slept =
            look.worker_cpu.is_some() && look.worker_cpu == self.last_worker_cpu;
        self.workers_asleep_for =
            if have_workers_slept { self.workers_asleep_for + self.step } else { Duration::ZERO };

        self.last_worker_cpu = look.worker_cpu;
        self.last_at = Some(look.at);
        self.last_cpu = look.cpu;
    }

    /// Returns whether a queue has become shorter. Only the proxy can cause that: the kernel keeps
    /// a client in the queue after it has given up.
    fn follow_queues(&mut self, look: &Look) -> bool {
        let before = std::mem::take(&mut self.queues);
        for listener in look.listeners.iter().filter(|one| one.waiting > 0) {
            let occupied_for =
                before.get(&listener.id).map_or(Duration::ZERO, |old| old.occupied_for + self.step);
            self.queues.insert(listener.id, Queue { length: listener.waiting, occupied_for });
        }

        before.iter().any(|(id, old)| self.queues.get(id).is_none_or(|new| new.length < old.length))
    }

    /// Returns whether the client that was first in line no longer waits.
    fn follow_first_in_line(&mut self, look: &Look) -> bool {
        let still_waits = |id| look.on(Side::Waiting).any(|one| one.id == id);
        let has_left = self.first_in_line.is_some_and(|id| !still_waits(id));

        let first = look.on(Side::Waiting).max_by_key(|one| one.sent_ago);
        self.first_in_line = first.map(|one| one.id);
        has_left
    }
}

#[cfg(test)]
mod tests;
