//! Past failures of this host that still count: after a recovery, and while it stays unfit.

use std::time::Duration;

use vipd_formats::types::Instant;

use crate::health::brake::Brake;
use crate::health::damping::FlapDamping;
use crate::health::rank::Rank;

/// An unfit holder gives up from time to time to find a better host. This is the first pause
/// between two attempts; it doubles.
const MIN_YIELD_PAUSE: Duration = Duration::from_secs(10);
/// The longest such pause.
const MAX_YIELD_PAUSE: Duration = Duration::from_mins(5);

#[derive(Debug)]
pub(crate) struct FitnessHistory {
    flap_damping: FlapDamping,
    pub(super) brake: Brake,
    /// The length of the pause of this holder, once operators have been told of it.
    pub(super) reported_pause: Option<Duration>,
    /// How long a lower penalty must last before it counts.
    recovery_delay: Duration,
    unfit_since: Option<Instant>,
    yield_at: Option<Instant>,
    yield_pause: Duration,
    /// The hooks have been told that this host fails as the holder.
    pub(super) is_failure_reported: bool,
}

impl FitnessHistory {
    pub(super) fn new(recovery_delay: Duration) -> Self {
        Self {
            flap_damping: FlapDamping::default(),
            brake: Brake::default(),
            reported_pause: None,
            recovery_delay,
            unfit_since: None,
            yield_at: None,
            yield_pause: MIN_YIELD_PAUSE,
            is_failure_reported: false,
        }
    }

    pub(super) fn set_recovery_delay(&mut self, delay: Duration) {
        self.recovery_delay = delay;
    }

    pub(crate) fn flap_damping(&self) -> &FlapDamping {
        &self.flap_damping
    }

    /// Since when this host cannot serve.
    pub(crate) fn unfit_since(&self) -> Option<Instant> {
        self.unfit_since
    }

    /// Takes the current penalty.
    pub(super) fn update(&mut self, now: Instant, penalty: u8) {
        self.flap_damping.update(now, penalty, self.recovery_delay);
        self.unfit_since = (penalty == Rank::UNFIT).then(|| self.unfit_since.unwrap_or(now));
    }

    /// See [`FlapDamping::hasten`].
    pub(super) fn hasten_recovery(&mut self, now: Instant, penalty: u8, wait: Duration) {
        self.flap_damping.hasten(now, wait, self.recovery_delay);
        self.flap_damping.update(now, penalty, self.recovery_delay);
    }

    /// See [`FlapDamping::count_round`].
    pub(super) fn count_round(&mut self, has_just_taken: bool) {
        self.flap_damping.count_round(has_just_taken);
    }

    /// Only the current penalty counts from now on.
    pub(super) fn end_recovery_delay(&mut self, penalty: u8) {
        self.flap_damping.reset(penalty);
    }

    /// When an unfit holder gives up next; at once if that is not scheduled.
    pub(super) fn yield_at(&self) -> Option<Instant> {
        self.yield_at
    }

    /// This host took the group although it is unfit.
    pub(super) fn schedule_yield(&mut self, now: Instant) {
        self.yield_at = Some(now + self.yield_pause);
        self.yield_pause = (self.yield_pause * 2).min(MAX_YIELD_PAUSE);
    }

    /// Whether an unfit holder gives up now.
    pub(super) fn take_yield(&mut self, now: Instant) -> bool {
        self.yield_at.take_if(|at| now >= *at);
        self.yield_at.is_none()
    }

    pub(super) fn cancel_yield(&mut self) {
        (self.yield_at, self.yield_pause) = (None, MIN_YIELD_PAUSE);
    }
}
