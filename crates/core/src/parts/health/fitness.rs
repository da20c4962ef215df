//! What counts for the rank of this host besides the current checks: its past failures, and what the
//! client probe has found out about it.

use std::time::Duration;

use vipd_data::status::Standing;
use vipd_data::status::rank::Rank;
use vipd_formats::backoff::Backoff;
use vipd_formats::config::{self, Effect};
use vipd_formats::types::{Instant, Voters};

use super::brake::Brake;
use super::check::Health;
use super::damping::{FlapDamping, Streak};
use super::takeover::Takeover;

/// An unfit holder gives up from time to time to find a better host.
const YIELD_PAUSES: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_mins(5));

/// How long a takeover from a live holder may take, besides the checks and the adverts.
pub(crate) const TAKEOVER_TIME: Duration = Duration::from_secs(1);

/// After this time, a healthy host would have replaced an unfit holder.
pub(crate) fn replacement_time(config: &config::Group, health: &Health) -> Duration {
    let adverts = if config.safety.is_leased() { 0 } else { 2 };
    TAKEOVER_TIME + health.recheck_time() + adverts * config.interval.duration()
}

/// Why clients cannot reach this host. It counts like a failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientFault {
    pub(crate) why: String,
    pub(crate) standing: Standing,
    /// When it probably began.
    pub(crate) down_since: Instant,
}

/// Why this host does not take the group from a healthy holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    /// The address did not answer when it was here, and no repair was seen.
    InDoubt,
    /// The other nodes do not hear this one on this interface.
    Unheard(String),
}

/// How the ports of this host reply at its own address, compared with those of the other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PortEvidence {
    /// There is no port, or no probe.
    #[default]
    NotCompared,
    /// The others have not asked yet.
    Awaited,
    /// They reply as well as on any other node, which may be not at all.
    AsOnOthers,
    /// One has replied worse, and is being asked again.
    InDoubt,
    Closed,
}

/// The findings of the client probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientLimits {
    pub(crate) fault: Option<ClientFault>,
    pub(crate) hold: Option<Hold>,
    /// What is wrong with the ports of this host, short of a fault.
    pub(crate) flaw: Option<Standing>,
    pub(crate) ports: PortEvidence,
    /// The floating address did not answer here, while the host's own one did. Only a holder can show that
    /// this is repaired.
    pub(crate) has_failed_address: bool,
}

impl ClientLimits {
    pub(crate) fn standing(&self) -> Option<Standing> {
        self.fault.as_ref().map(|fault| fault.standing).or(self.flaw)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Fitness {
    pub(crate) flap_damping: FlapDamping,
    pub(crate) brake: Brake,
    pub(crate) takeover: Takeover,
    pub(crate) client_limits: ClientLimits,
    /// The rank of the other node that holds the group.
    pub(crate) holder_rank: Option<Rank>,
    /// This host lacks a default route that another one has.
    pub(crate) lacks_route: bool,
    /// See [`Evidence::has_flaw`](super::readiness::Evidence::has_flaw).
    pub(crate) has_flaw: bool,
    /// The length of the pause of this holder, once operators have been told of it.
    pub(crate) reported_pause: Option<Duration>,
    /// How long a lower penalty must last before it counts.
    recovery_delay: Duration,
    /// Since when this host cannot serve.
    pub(crate) unfit_since: Option<Instant>,
    pub(crate) streak: Streak,
    /// When an unfit holder gives up next; at once if that is not scheduled.
    pub(crate) yield_at: Option<Instant>,
    /// How often this host has taken the group since it became unfit.
    unfit_takeovers: u32,
    /// The hooks have been told that this host fails as the holder.
    is_failure_reported: bool,
}

impl Fitness {
    /// By default, the recovery delay is twice the time that the slowest check needs to pass, as the
    /// same failure may end later on other hosts.
    pub(crate) fn configure(&mut self, config: &config::Group, checks: &[config::Check]) {
        let counted =
            checks.iter().filter(|check| !matches!(check.effect, Effect::Warn | Effect::Role));
        let slowest = counted.map(|check| (check.interval + check.timeout) * check.rise).max();
        self.recovery_delay = config.recovery_delay.unwrap_or(2 * slowest.unwrap_or_default());
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.client_limits.fault.is_some()
    }

    // ---- failures and recoveries ----

    /// Records the current penalty. `held_since` is `None` on a backup.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        penalty: u8,
        health: &Health,
        held_since: Option<Instant>,
    ) {
        if let Some(since) = held_since
            && penalty > self.flap_damping.penalty()
        {
            self.flap_damping.count_round(health.fails_since(since));
        }
        self.flap_damping.update(now, penalty, self.recovery_delay);

        if penalty == Rank::UNFIT {
            self.unfit_since.get_or_insert(now);
        } else if let Some(failed_at) = self.unfit_since.take() {
            self.streak.record(failed_at..now);
        }
    }

    /// Shortens the recovery delay to `wait`, because the holder fails.
    pub(crate) fn hasten_recovery(&mut self, now: Instant, penalty: u8, wait: Duration) {
        if !self.brake.turn().checks.is_empty() {
            // The holder brakes such a failure, so this host need not hold back.
            self.flap_damping.count_round(false);
        }
        self.flap_damping.hasten(now, wait);
        self.flap_damping.update(now, penalty, self.recovery_delay);
    }

    /// Lets only the current penalty count from now on.
    pub(crate) fn end_recovery_delay(&mut self, penalty: u8) {
        self.flap_damping.reset(penalty);
        self.streak = Streak::default();
    }

    /// Since when this host has been unfit, unless the hooks know that it fails as the holder.
    pub(crate) fn unreported_since(&self) -> Option<Instant> {
        if self.is_failure_reported { None } else { self.unfit_since }
    }

    /// Remembers a report to the hooks for as long as the failure lasts.
    pub(crate) fn track_report(&mut self, is_reported_now: bool) {
        self.is_failure_reported =
            self.unfit_since.is_some() && (self.is_failure_reported || is_reported_now);
    }

    // ---- the brake ----

    /// The nodes to which the brake of this group lets no failure move it.
    pub(crate) fn own_braked_nodes(&self) -> Voters {
        self.brake.pause().map_or(Voters::NONE, |pause| pause.nodes)
    }

    /// This host begins another turn, or an operator says that it is repaired.
    pub(crate) fn forget_turn(&mut self) {
        self.brake = Brake::default();
    }

    /// The length of a new pause, once it has lasted so long that no untried host will take over.
    pub(crate) fn take_new_pause(
        &mut self,
        now: Instant,
        config: &config::Group,
        health: &Health,
    ) -> Option<Duration> {
        let pause = self
            .brake
            .pause()
            .filter(|pause| now >= pause.since + replacement_time(config, health));
        let length = pause.map(|pause| pause.length);

        let is_new = std::mem::replace(&mut self.reported_pause, length) != length;
        if is_new { length } else { None }
    }

    // ---- an unfit holder ----

    /// Call this when this host takes the group although it is unfit.
    pub(crate) fn schedule_yield(&mut self, now: Instant) {
        self.yield_at = Some(now + YIELD_PAUSES.nth(self.unfit_takeovers));
        self.unfit_takeovers = self.unfit_takeovers.saturating_add(1);
    }

    /// Whether an unfit holder gives up now.
    pub(crate) fn take_yield(&mut self, now: Instant) -> bool {
        self.yield_at.take_if(|at| now >= *at);
        self.yield_at.is_none()
    }

    pub(crate) fn cancel_yield(&mut self) {
        self.yield_at = None;
        self.unfit_takeovers = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::at;

    #[test]
    fn an_unfit_holder_gives_up_more_and_more_rarely() {
        let mut fitness = Fitness::default();
        for seconds in [10, 20, 40, 80, 160, 300, 300] {
            fitness.schedule_yield(at(0));
            assert!(!fitness.take_yield(at(seconds * 1000 - 1)));
            assert!(fitness.take_yield(at(seconds * 1000)));
        }
    }

    #[test]
    fn each_failure_is_reported_once() {
        let mut fitness = Fitness::default();
        let health = Health::new(at(0), &[]);
        for began in [at(10), at(20)] {
            fitness.update(began, Rank::UNFIT, &health, None);
            assert_eq!(fitness.unreported_since(), Some(began));

            fitness.track_report(true);
            fitness.track_report(false);
            assert_eq!(fitness.unreported_since(), None);

            fitness.update(began, 0, &health, None);
            fitness.track_report(false);
        }
    }
}
