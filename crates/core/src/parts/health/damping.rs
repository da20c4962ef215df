//! When the recovery of a host counts for its rank.

use std::ops::Range;
use std::time::Duration;

use vipd_formats::types::Instant;

/// How often the pause after a recovery can double.
const MAX_DOUBLINGS: u32 = 5;
/// After this many pauses without a relapse the pause is back at its initial length.
const PAUSES_UNTIL_FORGIVEN: u32 = 8;
/// A failure that begins this soon after a recovery continues a streak.
const STREAK_GAP: Duration = Duration::from_mins(1);
/// A streak is over once the host has worked for this long, and a little longer than before its last failure.
const SHORTEST_CALM: Duration = Duration::from_secs(30);
const CALM_MARGIN: Duration = Duration::from_secs(5);
/// An operator may well restart a proxy twice.
const SHORTEST_STREAK: u32 = 3;

/// Failures in quick succession. Each may be too short for an alert.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Streak {
    failures: u32,
    recovered_at: Instant,
    /// For how long the host had worked before the last failure.
    gap: Duration,
}

impl Streak {
    /// Takes a failure that has ended.
    pub(crate) fn record(&mut self, failure: Range<Instant>) {
        let gap = failure.start.since(self.recovered_at);
        let earlier = if gap < STREAK_GAP { self.failures } else { 0 };
        *self = Self { failures: earlier.saturating_add(1), recovered_at: failure.end, gap };
    }

    /// When the host last recovered, if it keeps failing.
    pub(crate) fn last_recovery(self, now: Instant) -> Option<Instant> {
        let calm = SHORTEST_CALM.max(self.gap + CALM_MARGIN);
        let goes_on = self.failures >= SHORTEST_STREAK && now < self.recovered_at + calm;
        goes_on.then_some(self.recovered_at)
    }
}

/// Delays the effect of a recovery. A higher penalty counts at once. A lower one counts only after
/// a pause, which doubles with each relapse. So a host that keeps failing does not take the
/// addresses from one that works.
#[derive(Clone, Debug, Default)]
pub(crate) struct FlapDamping {
    /// The penalty in force for other nodes.
    penalty: u8,
    /// From when the penalty became lower until that will count.
    recovery: Option<Range<Instant>>,
    /// When a lower penalty last took effect.
    recovered: Option<Instant>,
    relapses: u32,
    /// How often in a row this host failed as soon as it had taken the addresses.
    rounds: u32,
}

impl FlapDamping {
    /// Takes the current penalty.
    pub(crate) fn update(&mut self, now: Instant, penalty: u8, pause: Duration) {
        let paused = self.pause(pause);
        if self.recovered.is_some_and(|at| now >= at + paused * PAUSES_UNTIL_FORGIVEN) {
            self.recovered = None;
            self.relapses = 0;
            self.rounds = 0;
        }
        if penalty >= self.penalty {
            if penalty > self.penalty && self.recovered.take().is_some() {
                self.relapses = (self.relapses + 1).min(MAX_DOUBLINGS);
            }
            self.penalty = penalty;
            self.recovery = None;
        } else if now >= self.recovery.get_or_insert(now..now + paused).end {
            self.penalty = penalty;
            self.recovery = None;
            self.recovered = Some(now);
        }
    }

    /// The holder is less healthy than this host. Makes a recovery count once it has lasted for
    /// `wait`, in which the holder would also have recovered from a shared failure. If the failure
    /// follows the addresses from host to host, each further round takes twice as long, up to the pause.
    pub(crate) fn hasten(&mut self, now: Instant, wait: Duration) {
        let Some(recovery) = &mut self.recovery else { return };
        let wait = wait * 2_u32.pow(self.rounds.saturating_sub(1).min(2 * MAX_DOUBLINGS));
        if now >= recovery.start + wait {
            recovery.end = now;
        }
    }

    /// This host has failed while it held the addresses.
    pub(crate) fn count_round(&mut self, has_just_taken: bool) {
        self.rounds = if has_just_taken { self.rounds.saturating_add(1) } else { 0 };
    }

    /// Makes the current penalty count at once: there is no holder, or an operator ran a cleanup.
    pub(crate) fn reset(&mut self, penalty: u8) {
        *self = Self { penalty, ..Self::default() };
    }

    pub(crate) fn penalty(&self) -> u8 {
        self.penalty
    }

    pub(crate) fn recovers_at(&self) -> Option<Instant> {
        self.recovery.as_ref().map(|recovery| recovery.end)
    }

    pub(crate) fn relapses(&self) -> u32 {
        self.relapses
    }

    fn pause(&self, pause: Duration) -> Duration {
        pause * 2_u32.pow(self.relapses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_data::status::rank::Rank;

    const S: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn a_higher_penalty_counts_at_once_and_a_lower_one_after_a_pause() {
        let mut flap_damping = FlapDamping::default();
        flap_damping.update(at(1), 30, 4 * S);
        assert_eq!(flap_damping.penalty(), 30);
        flap_damping.update(at(2), 0, 4 * S);
        flap_damping.update(at(5), 0, 4 * S);
        assert_eq!((flap_damping.penalty(), flap_damping.recovers_at()), (30, Some(at(6))));
        flap_damping.update(at(6), 0, 4 * S);
        assert_eq!((flap_damping.penalty(), flap_damping.recovers_at()), (0, None));
    }

    #[test]
    fn a_new_file_with_a_shorter_pause_does_not_delay_a_failover() {
        let mut flap_damping = FlapDamping::default();
        flap_damping.update(at(1), Rank::UNFIT, 16 * S);
        flap_damping.update(at(2), 0, 16 * S);

        flap_damping.hasten(at(4), S);
        flap_damping.update(at(4), 0, 4 * S);
        assert_eq!(flap_damping.penalty(), 0);
    }

    #[test]
    fn each_relapse_doubles_the_pause_until_the_host_stays_healthy() {
        let mut flap_damping = FlapDamping::default();
        let mut now = 0;
        for pause in [4, 8, 16, 32, 64, 128, 128] {
            now += 1;
            flap_damping.update(at(now), Rank::UNFIT, 4 * S);
            flap_damping.update(at(now), 0, 4 * S);
            assert_eq!(flap_damping.recovers_at(), Some(at(now + pause)));
            now += pause;
            flap_damping.update(at(now), 0, 4 * S);
            assert_eq!(flap_damping.penalty(), 0);
        }
        flap_damping.update(at(now + 128 * 8), 0, 4 * S);
        assert_eq!(flap_damping.relapses(), 0);
    }
}
