//! The rank of this host for the group, and what follows from it.

use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::check::CheckResult;
use vipd_data::message;
use vipd_data::status::Standing;
use vipd_data::status::rank::Rank;
use vipd_formats::config::{Effect, Run};
use vipd_formats::types::{Instant, Priority};

use crate::parts::health::check::CheckState;
use crate::parts::health::damping::Streak;
use crate::parts::health::fitness::{ClientLimits, replacement_time};
use crate::parts::health::standing::{self, Facts, ProxyFact};
use crate::parts::health::takeover::{Advantage, TakeoverPolicy};
use crate::parts::out::Out;
use crate::parts::proxy::ProxySupervisor;

use super::{Group, State, why};

impl Group {
    /// The worst that this host knows about its service.
    pub(crate) fn standing(&self) -> Standing {
        let proxy = match &self.proxy {
            Some(proxy) if !proxy.is_fit() => ProxyFact::Failed,
            // One that runs only on the holder is away after each move.
            Some(proxy) if proxy.should_run() && self.lacks_proxy() => ProxyFact::Away,
            Some(_) | None => ProxyFact::AsIntended,
        };

        standing::judge(Facts {
            has_address_trouble: self.addresses.trouble().is_some(),
            proxy,
            health: &self.health,
            reachability: self.fitness.client_limits.standing(),
            lacks_route: self.fitness.lacks_route,
        })
    }

    /// Whether this host can serve the group.
    pub(crate) fn is_fit(&self) -> bool {
        !self.standing().is_unfit()
    }

    /// The current penalty of this host.
    pub(crate) fn penalty(&self) -> u8 {
        if !self.is_fit() {
            return Rank::UNFIT;
        }
        self.health.points().max(self.proxy.as_ref().map_or(0, ProxySupervisor::penalty))
    }

    /// Whether this host serves the group, or is about to go on serving it.
    pub(crate) fn has_clients(&self) -> bool {
        self.lifecycle.is_held() || self.connections.is_suspended()
    }

    /// The required check that forbids this host to serve. A holder under maintenance gives up only
    /// for the role of a database.
    pub(crate) fn unmet_requirement(&self) -> Option<&CheckState> {
        let holds = self.has_clients();
        let is_left_alone = holds && self.is_in_maintenance();
        self.health.unmet(holds).find(|check| !is_left_alone || check.effect == Effect::Role)
    }

    /// Takes which checks pass on other hosts, and returns whether that matters here. A holder repeats
    /// those that fail, so that it is not replaced just before it would notice the end of a shared failure.
    pub(crate) fn set_passing_elsewhere(
        &mut self,
        now: Instant,
        passes: impl Fn(&str) -> bool,
        out: &mut Out<'_>,
    ) -> bool {
        let mut changed = self.health.set_passing_elsewhere(now, &passes);
        let matters = !changed.is_empty();
        changed.retain(|name| passes(name));
        if self.is_active() {
            out.run_checks(changed);
        }
        matters
    }

    /// Whether another host holds the group and can serve it.
    pub(super) fn is_served_elsewhere(&self, now: Instant) -> bool {
        if self.is_leased() {
            !self.is_active() && self.fitness.holder_rank.is_some_and(|rank| !rank.is_unfit())
        } else {
            self.advertisers(now).any(|heard| heard.priority > Priority::LEAST)
        }
    }

    /// When it is clear that nobody replaces this unfit holder.
    pub(super) fn failure_report_at(&self) -> Option<Instant> {
        if !self.is_active() || self.is_in_maintenance() {
            return None;
        }
        Some(
            self.fitness.unreported_since()?.max(self.since())
                + replacement_time(&self.config, &self.health),
        )
    }

    /// Reports once that nobody replaces this unfit holder, so that a hook can repair the service.
    pub(super) fn report_failing_holder(&mut self, now: Instant, out: &mut Out<'_>) {
        let is_due = self.failure_report_at().is_some_and(|at| now >= at);
        self.fitness.track_report(is_due);
        if is_due {
            self.note(now, message::Fitness::NotReplaced { why: &why::unfit_reason(self) }, out);
        }
    }

    /// Clients must not wait for the recovery delay of this host while the holder fails.
    fn hasten_recovery(&mut self, now: Instant, holder: Rank) {
        if holder.is_unfit()
            && let Some(proxy) = &mut self.proxy
        {
            proxy.offer_another_try(now);
        }

        let penalty = self.penalty();
        let is_healthier =
            Rank::new(self.router.priority(), penalty).is_healthier(holder, self.config.stickiness);
        if is_healthier && (holder.is_unfit() || penalty == 0) {
            self.fitness.hasten_recovery(now, penalty, self.health.recovery_spread());
        }
    }

    /// Makes a recovery of this host count at once.
    pub(crate) fn end_recovery_delay(&mut self) {
        self.fitness.end_recovery_delay(self.penalty());
    }

    /// The rank of this host. A holder is ranked by its current health. Any other host is ranked
    /// lower after a recent recovery or too many proxy failures, and by its standing.
    pub(crate) fn rank(&self) -> Rank {
        let own = self.own_penalty(self.lifecycle.is_held());
        Rank::new(self.router.priority(), own.max(self.affinity.penalty()))
            .with_conflicts(self.affinity.conflicts())
    }

    /// The penalty without that of partners. `held`: this host holds the group or one of its
    /// partners.
    pub(crate) fn own_penalty(&self, held: bool) -> u8 {
        if self.health.unknown_role().is_some() {
            // Any host that knows that it has the role is better.
            return Rank::UNFIT;
        }

        if held {
            return self.penalty();
        }

        let is_last = self.has_failed_too_often() || self.lacks_proxy();
        let for_proxy = if is_last { Rank::LAST_RESORT } else { 0 };
        let for_readiness = if self.readiness.is_chosen_last { Rank::LAST_RESORT } else { 0 };
        let history = self
            .recovery_penalty()
            .max(for_proxy)
            .max(for_readiness)
            .max(self.health.unknown_penalty());

        // A service that runs only on the holder is not known to work here. If the other proxies hang in
        // turn, their failures end the moves.
        let runs_here = self.proxy.as_ref().is_none_or(|proxy| proxy.config.run == Run::Always);
        let may_stand_in = self.health.is_holder_worse && runs_here && !is_last;
        self.standing().penalty_of_backup(self.penalty().max(history), may_stand_in)
    }

    /// What earlier failures still cost. A host that works again is ready, and only does not ask for the
    /// group yet. Without a key, its rank is all that holds it back.
    fn recovery_penalty(&self) -> u8 {
        if self.is_recovering() && self.pair.has_peers() {
            Rank::RECOVERING
        } else {
            self.fitness.flap_damping.penalty()
        }
    }

    /// Whether this host has been unfit, and its recovery delay has not ended.
    fn is_recovering(&self) -> bool {
        self.fitness.flap_damping.penalty() == Rank::UNFIT && self.is_fit()
    }

    /// Whether this backup may take the group from a holder that works.
    fn may_preempt(&self) -> bool {
        !self.pair.has_peers() || (!self.is_recovering() && self.readiness.allows_move())
    }

    /// Whether this backup may ask a less healthy holder for the group. One that only has a lower score can
    /// wait for the evidence, but then the ranks decide: what this host lacks may matter less to clients.
    fn may_replace(&self, holder: Rank) -> bool {
        let may_ask = holder.is_unfit() || self.readiness.is_known();
        !self.pair.has_peers() || (!self.is_recovering() && may_ask)
    }

    /// Whether the proxy should run on every host, and does not run on this one.
    pub(crate) fn lacks_proxy(&self) -> bool {
        let is_down = |p: &ProxySupervisor| p.config.run == Run::Always && p.down_since().is_some();
        self.proxy.as_ref().is_some_and(is_down)
    }

    /// Since when clients get no answer through this host, as far as the proxy and the checks show.
    pub(crate) fn down_since(&self) -> Option<Instant> {
        let proxy = self.proxy.as_ref().and_then(ProxySupervisor::down_since);
        let unreachable = self.fitness.client_limits.fault.as_ref().map(|fault| fault.down_since);
        proxy
            .into_iter()
            .chain(unreachable)
            .chain(self.health.lacks_servers_since())
            .chain(self.health.failing().map(|check| check.down_since))
            .min()
    }

    /// The priority to advertise.
    pub(crate) fn effective_priority(&self) -> Priority {
        self.rank().effective()
    }

    /// The ranks of this host and of the sender of an advert. Of another vendor's router only the
    /// advertised priority is known, and it knows only ours.
    pub(crate) fn ranks_against(&self, from: IpAddr, priority: Priority) -> (Rank, Rank) {
        let conflicts = self.affinity.conflicts_of_router(from);
        self.router.ranks_against(&self.config, self.rank(), from, priority, conflicts)
    }

    /// When this host may take the group from a live holder. The owner of the addresses always does
    /// (§6.1).
    pub(crate) fn takeover_policy(&self) -> TakeoverPolicy {
        let is_owner = self.effective_priority() == Priority::OWNER;
        // A holder applies the policy to the others.
        let must_wait = self.fitness.client_limits.hold.is_some() || !self.may_preempt();
        let is_held_back = must_wait && !self.is_active();
        let preempts = (self.config.preempt && !is_held_back).then_some(self.config.preempt_delay);
        TakeoverPolicy {
            stickiness: self.config.stickiness,
            preempt_after: if is_owner { Some(Duration::ZERO) } else { preempts },
        }
    }

    /// If this host is healthier than the holder, repeats its checks to confirm that before it
    /// takes over.
    pub(crate) fn recheck_if_better(
        &mut self,
        now: Instant,
        holder: Option<Rank>,
        out: &mut Out<'_>,
    ) {
        self.fitness.holder_rank = holder;
        if let Some(holder) = holder {
            self.hasten_recovery(now, holder);
        }

        let (own, policy) = (self.rank(), self.takeover_policy());
        let may_ask = |holder: Rank| {
            policy.advantage(own, holder) == Some(Advantage::Health) && self.may_replace(holder)
        };
        let is_better = self.state() == State::Backup && holder.is_some_and(may_ask);
        if let Some(checks) = self.health.recheck(now, is_better) {
            out.push(Action::RunChecksNow(checks));
        }
    }

    /// Whether this backup has confirmed that it is healthier than the holder.
    pub(super) fn is_confirmed(&self) -> bool {
        self.health.is_confirmed() && self.affinity.is_confirmed() && !self.lacks_proxy()
    }

    /// Takes the result of a check. If the verdict changed, returns the check, and whether this was
    /// its first run.
    pub(crate) fn checked(
        &mut self,
        now: Instant,
        result: &CheckResult,
        out: &mut Out<'_>,
    ) -> Option<(CheckState, bool)> {
        let result = &self.health.interpret(result, self.has_clients())?;

        self.update_proxy_checks(now, out);
        let was_confirmed = self.health.is_confirmed();
        let change = self.health.record(now, result);
        self.fitness.brake.record_run(&self.health, result);
        if change.is_some() && self.health.is_confirmed() {
            // This host may no longer be the healthier one.
            self.recheck_if_better(now, self.fitness.holder_rank, out);
        }

        let waiting = self.state() == State::Init { start_at: None };
        if waiting && self.lifecycle.can_run() && !self.lifecycle.is_resuming() {
            // Hooks must not hear of a backup first if its check fails from the start.
            self.note_fitness(now, out);
            self.leave_init_when_ready(now, out);
        }

        if !was_confirmed
            && self.health.is_confirmed()
            && !self.is_leased()
            && self.state() == State::Backup
            && !self.pair.does_holder_decide(now)
        {
            // `recheck_if_better` ran the checks again because the holder's health is worse. Take over
            // without waiting for its next advert.
            self.router.each_election(|e| e.shorten_down_timer(now));
        }
        self.settle(now, out);
        change
    }

    /// This host has no network during `interruption`. A holder is not replaced for checks that fail
    /// only because of that.
    pub(crate) fn excuse_checks(
        &mut self,
        now: Instant,
        interruption: Range<Instant>,
        out: &mut Out<'_>,
    ) {
        if self.is_active() || self.connections.is_suspended() {
            self.health.excuse_failures(interruption);
            self.settle(now, out);
        }
    }

    /// Finds the checks whose port has gone from every host. Only nodes with a key can know that.
    pub(super) fn review_ports(&mut self, now: Instant, out: &mut Out<'_>) {
        if !self.pair.has_peers() {
            return;
        }
        for CheckState { name, found, .. } in self.health.review_ports(now, self.has_clients()) {
            self.note(now, message::Fitness::PortGone { check: &name, found: &found }, out);
        }
    }

    /// Logs when this host becomes unfit and when it is fit again.
    pub(super) fn note_fitness(&mut self, now: Instant, out: &mut Out<'_>) {
        let unfit_since = self.fitness.unfit_since;
        self.fitness.update(now, self.penalty(), &self.health, self.lifecycle.held_since());
        if self.forbidden().is_some() || self.is_in_maintenance() {
            // Somebody may be at work on this host.
            self.fitness.streak = Streak::default();
        }

        match (self.is_fit(), unfit_since) {
            (false, None) => self.note(now, why::unfit_words(self), out),
            (true, Some(since)) => {
                self.note(now, message::Fitness::Fit { after: now.since(since) }, out);
            }
            (false, Some(_)) | (true, None) => {}
        }
    }

    pub(crate) fn set_client_limits(
        &mut self,
        now: Instant,
        limits: ClientLimits,
        out: &mut Out<'_>,
    ) {
        self.fitness.client_limits = limits;
        self.settle(now, out);
    }
}
