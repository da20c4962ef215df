//! A group: one or two elections, the virtual addresses, and the proxy behind them. The elections
//! change state together.
//!
//! A group becomes Active when all its elections have been silent for their `Active_Down_Interval`.
//! It gives up when one of them hears a better router.
//!
//! [`Group`] makes the transitions, and its components keep the state:
//!
//! | component | state |
//! |---|---|
//! | `Lifecycle` | Init, Backup, Active or Releasing; since when, and why |
//! | `Election` | the timers and the last advert of one family |
//! | `Addresses`, `ProxySupervisor`, `Health` | the addresses, the proxy, the checks |
//! | `FitnessHistory` | past failures that still count |
//! | `OperatorLimits`, `GroupAffinity` | what operators and other groups forbid |
//! | `ClientLimits` | what the client probe has found out about this host |
//! | `Connections` | whether client connections are ended or kept |
//! | `Departure` | whether they may finish after a move |
//! | `Disputes` | other nodes that do not give way |
//! | `Pairing` | what the nodes of a group without a lease know of each other |

mod adverts;
mod affinity;
mod braking;
mod changes;
mod connections;
mod fitness;
mod holding;
mod lease;
pub(crate) mod lifecycle;
mod pair;
mod proxy;
mod reports;
mod settings;
pub(crate) mod why;

use std::time::Duration;

use vipd_formats::config::{self, Run};
use vipd_formats::types::{GroupId, IfIndex, Instant, Priority};

use crate::addresses::removal::RELEASE_LIMIT;
use crate::addresses::vips::Addresses;
use crate::commands::limits::OperatorLimits;
use crate::connections::retention::Retention;
use crate::drain::departure::Departure;
use crate::health::check::Health;
use crate::health::fitness::Fitness;
use crate::monitoring::message::{self, Words};
use crate::monitoring::status::faults::NotReady;
use crate::monitoring::status::reason::Reason;
use crate::node::event::Action;
use crate::node::group::lifecycle::{AfterRelease, Lifecycle, State, Transition};
use crate::node::out::Out;
use crate::pair::Pair;
use crate::proxy::ProxySupervisor;
use crate::vrrp::election::Election;
use crate::vrrp::router::Router;

use super::group::changes::PendingChanges;

pub(crate) use affinity::{Availability, GroupAffinity, Partners};
pub(crate) use settings::{Settings, spec};

/// One group on this node.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) config: config::Group,
    pub(crate) router: Router,
    pub(crate) pair: Pair,
    pub(crate) health: Health,
    pub(crate) fitness: Fitness,
    pub(crate) addresses: Addresses,
    pub(crate) proxy: Option<ProxySupervisor>,
    pub(crate) changes: PendingChanges,
    pub(crate) connections: Retention,
    pub(crate) departure: Departure,
    /// [`Group::deadline`] after the last step that changed the group.
    due: Option<Instant>,
    pub(crate) lifecycle: Lifecycle,
    /// What operators have decided about the group.
    pub(crate) limits: OperatorLimits,
    /// The limits from `sync` and `spread`.
    pub(crate) affinity: GroupAffinity,
}

impl Group {
    pub(crate) fn new(
        now: Instant,
        id: GroupId,
        settings: Settings,
        resumed_until: Option<Instant>,
    ) -> Self {
        let mut pair = Pair::default();
        pair.configure(&settings.config.name, settings.own_address, &settings.pair_peers);
        pair.set_leased(settings.config.safety.is_leased());

        let Settings { config, checks, router, .. } = settings;
        let mut health = Health::new(now, &checks);
        health.tie_to_proxy(&config, settings.own_address);
        let mut fitness = Fitness::default();
        fitness.configure(&config, &checks);
        let proxy = config.proxy.clone().map(|p| ProxySupervisor::new(now, p));
        Self {
            id,
            router: Router::new(&config, router),
            config,
            pair,
            health,
            fitness,
            addresses: Addresses::new(resumed_until.is_some()),
            proxy,
            changes: PendingChanges::default(),
            due: None,
            connections: Retention::default(),
            departure: Departure::new(settings.graceful),
            lifecycle: Lifecycle::new(now, resumed_until),
            limits: OperatorLimits::default(),
            affinity: GroupAffinity::default(),
        }
    }

    fn state(&self) -> State {
        self.lifecycle.state()
    }

    /// Since when the group has its role.
    pub(crate) fn since(&self) -> Instant {
        self.lifecycle.since()
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.changes.is_retired()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.lifecycle.is_active()
    }

    // ---- the interface ----

    /// Takes the interface for adverts, or why there is none. `lack` is why an interface of an
    /// address or a route cannot be used: the group then still hears adverts, and can send its last
    /// one. `found` is how many of the addresses were already there when they were configured.
    pub(crate) fn set_port(
        &mut self,
        now: Instant,
        port: Result<IfIndex, NotReady>,
        lack: Option<NotReady>,
        found: usize,
        out: &mut Out<'_>,
    ) {
        self.router.set_port(port.as_ref().ok().copied());
        if found > 0 && !self.is_active() && !self.lifecycle.is_resuming() {
            self.note(now, message::Address::Leftover { count: found }, out);
            self.connections.leave_inherited(now, self.is_leased());
        }
        let ready = port.and(lack.map_or(Ok(()), Err));
        if self.is_leased() && ready.as_ref().is_err_and(|why| out.links.is_link_fault(why)) {
            // Otherwise the lease of an earlier run would be renewed for good.
            self.end_resume(now);
        }
        self.set_ready(now, ready, out);
        self.settle(now, out);
    }

    /// The interfaces became usable or unusable.
    fn set_ready(&mut self, now: Instant, ready: Result<(), NotReady>, out: &mut Out<'_>) {
        if !self.lifecycle.set_ready(ready) {
            return;
        }

        if let Some(fault) = self.lifecycle.not_ready() {
            let why = Reason::NotReady(fault.clone());
            match self.state() {
                State::Active => self.release(now, AfterRelease::Init, why, out),
                State::Backup => self.enter_init(now, why, out),
                State::Init { .. } => self.lifecycle.stay_in_init(None, why),
                State::Releasing { .. } => {}
            }
            return;
        }

        let is_waiting = matches!(self.state(), State::Init { .. });
        if is_waiting && self.lifecycle.is_resuming() {
            self.resume(now, out);
        } else if is_waiting && self.lifecycle.can_run() {
            self.leave_init_when_ready(now, out);
        }
    }

    /// Starts to participate once every check has run and the start delay is over.
    fn leave_init_when_ready(&mut self, now: Instant, out: &mut Out<'_>) {
        let delay = self.config.start_delay;
        if let Some(why) = self.limits.forbidden() {
            self.lifecycle.stay_in_init(None, Reason::Forbidden(why.to_owned()));
            return;
        }
        let not_run = self.health.not_run().next().map(str::to_owned);
        match not_run {
            Some(check) => self.lifecycle.stay_in_init(None, Reason::FirstResult(check)),
            None if delay.is_zero() => self.leave_init(now, out),
            None => self.lifecycle.stay_in_init(Some(now + delay), Reason::StartDelay(delay)),
        }
    }

    /// Leaves Init (§6.4.1): the owner of the addresses becomes Active at once, every other node
    /// Backup.
    fn leave_init(&mut self, now: Instant, out: &mut Out<'_>) {
        let owner = !self.is_leased() && self.effective_priority() == Priority::OWNER;
        let owner = owner && self.may_take() && !self.affinity.has_partners();
        self.fitness.takeover.reset();
        self.end_recovery_delay();
        self.router.each_election(|election| election.start_down_timer(now, election.interval));
        self.enter(now, State::Backup, Reason::Ready, out);
        if owner {
            self.become_active(now, Reason::Owner, out);
        }
    }

    // ---- decisions of operators ----

    /// Why operators do not allow this host to hold the group.
    pub(crate) fn forbidden(&self) -> Option<&str> {
        self.limits.forbidden()
    }

    pub(crate) fn is_in_maintenance(&self) -> bool {
        self.limits.is_in_maintenance()
    }

    /// Whether operators, required checks and the group's partners allow this host to take it.
    fn may_take(&self) -> bool {
        self.limits.is_allowed()
            && self.affinity.blocker().is_none()
            && self.unmet_requirement().is_none()
    }

    pub(crate) fn apply_decisions(
        &mut self,
        now: Instant,
        forbidden: Option<String>,
        maintenance: bool,
        out: &mut Out<'_>,
    ) {
        let is_new = self.limits.update(
            forbidden,
            maintenance,
            self.is_active() || self.lifecycle.is_resuming(),
        );
        if let Some(proxy) = &mut self.proxy {
            proxy.follow_limits(&self.limits);
        }

        if is_new {
            self.apply_ban(now, out);
        }
        self.settle(now, out);
    }

    fn apply_ban(&mut self, now: Instant, out: &mut Out<'_>) {
        let Some(why) = self.forbidden().map(|why| Reason::Forbidden(why.to_owned())) else {
            if matches!(self.state(), State::Init { .. }) && self.lifecycle.can_run() {
                self.leave_init_when_ready(now, out);
            }
            return;
        };
        if self.lifecycle.is_resuming() {
            self.end_resume(now);
            if !self.is_leased() {
                out.push(Action::Gate { group: self.id, until: None });
            }
        }
        match self.state() {
            State::Active => self.release(now, AfterRelease::Init, why, out),
            State::Backup => self.enter_init(now, why, out),
            State::Releasing { .. } => self.lifecycle.end_release_in_init(),
            State::Init { .. } if self.lifecycle.can_run() => {
                self.lifecycle.stay_in_init(None, why);
            }
            State::Init { .. } => {}
        }
    }

    // ---- time ----

    pub(crate) fn tick(&mut self, now: Instant, out: &mut Out<'_>) {
        if self.is_stopped() && self.changes.cleanup_at().is_some() {
            self.replace(now, out);
            out.replaced();
        }
        self.addresses.requeue_due(now);
        if let Some(proxy) = &mut self.proxy {
            proxy.tick(now);
        }
        if !self.is_leased() && self.lifecycle.resumed_until().is_some_and(|until| now >= until) {
            self.end_resume(now);
        }
        self.ask_if_due(now, out);
        self.pair.end_quiet_if_due(now, self.since(), &mut self.addresses);
        match self.state() {
            State::Init { start_at: Some(at) } if now >= at && !self.lifecycle.is_stopping() => {
                self.leave_init(now, out);
            }
            State::Backup if !self.is_leased() && self.may_take() => self.tick_backup(now, out),
            State::Active => self.tick_adverts(now, out),
            State::Releasing { .. } if !self.is_leased() => self.tick_adverts(now, out),
            State::Backup | State::Init { .. } | State::Releasing { .. } => {}
        }
        self.settle(now, out);
    }

    /// Becomes Active (§6.4.2). The adverts go first. The addresses follow, and each is announced
    /// when it is there.
    pub(crate) fn become_active(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        let own = self.effective_priority();
        self.pair.begin_claim(now, &why, &self.own(), &mut self.addresses);
        self.fitness.forget_turn();
        self.extend_gate(now, out);
        self.router.become_active(now);
        self.send_all(own, out);
        self.fitness.takeover.reset();
        if !self.is_fit() && !self.is_leased() {
            self.fitness.schedule_yield(now);
        }
        self.enter(now, State::Active, why, out);
        if let Some(after) = self.connections.resume(now) {
            let stops_proxy =
                self.config.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Active);
            self.note(now, message::Hiccup::Regained { after, stops_proxy }, out);
        }
        out.advertised_on(self.router.port());
    }

    // ---- giving up ----

    /// Removes the addresses, and then sends priority 0.
    ///
    /// With a lease priority 0 is sent as soon as the gate is closed: see
    /// [`Group::send_priority0_advert`].
    fn release(&mut self, now: Instant, then: AfterRelease, why: Reason, out: &mut Out<'_>) {
        self.router.set_owes_release(self.is_leased());
        self.leave_connections(now, &why, out);
        self.enter(now, State::Releasing { until: now + RELEASE_LIMIT, then }, why, out);
    }

    /// Stops serving without priority 0, because another host serves already.
    fn become_backup(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        self.router.restart_down_timers(now);
        self.leave_connections(now, &why, out);
        self.enter(now, State::Backup, why, out);
    }

    fn enter_init(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        self.router.each_election(Election::stop);
        self.enter(now, State::Init { start_at: None }, why, out);
    }

    /// The file no longer has the group.
    pub(crate) fn retire(&mut self, now: Instant, out: &mut Out<'_>) {
        self.changes.retire();
        if self.is_leased() {
            // No lease renews this gate any more.
            out.push(Action::Gate { group: self.id, until: None });
        }
        self.stop_for_good(now, Reason::Removed, out);
    }

    /// Stops for good.
    pub(crate) fn stop_for_good(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        self.changes.take_replacement();
        self.stop(now, why, out);
    }

    /// Stops, either for good or to start again with new settings.
    fn stop(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        self.lifecycle.begin_stop();
        self.end_resume(now);
        match self.state() {
            State::Active => self.release(now, AfterRelease::Init, why, out),
            State::Releasing { .. } => self.lifecycle.end_release_in_init(),
            State::Backup => self.enter_init(now, why, out),
            State::Init { .. } => self.lifecycle.stay_in_init(None, why),
        }
        self.settle(now, out);
    }

    /// Whether the group has stopped completely, with its addresses and its proxy.
    pub(crate) fn is_stopped(&self) -> bool {
        matches!(self.state(), State::Init { .. })
            && self.lifecycle.is_stopping()
            && self.addresses.all_gone()
            && self.proxy.as_ref().is_none_or(ProxySupervisor::is_settled)
    }

    /// Applies the consequences of a change: ends a release, gives up if unfit, and starts or stops
    /// the proxy.
    pub(crate) fn settle(&mut self, now: Instant, out: &mut Out<'_>) {
        self.health.end_excuses(now);
        self.review_stop(now, out);
        self.update_proxy_checks(now, out);
        self.update_brake(now, out);
        self.restart_in_place(now, out);
        self.restart_after_move(now, out);
        self.note_fitness(now, out);
        self.review_holding(now, out);
        self.addresses.track_removal(now);
        if let State::Releasing { until, then } = self.state()
            && (self.addresses.are_released() || now >= until)
        {
            self.finish_release(now, then, out);
        }
        self.settle_connections(now, out);
        self.order_proxy(now, out);
        self.report_failing_holder(now, out);
        if self.is_stopped() {
            self.changes.record_stopped(now);
        }
    }

    fn finish_release(&mut self, now: Instant, then: AfterRelease, out: &mut Out<'_>) {
        let is_clean = self.addresses.are_released();
        if is_clean
            && self.router.port().is_some()
            && !self.is_leased()
            && !self.lifecycle.is_in_drill()
        {
            self.send_all(Priority::RELEASE, out);
        }
        self.end_connections(out);
        if !is_clean {
            self.note(now, message::Address::NotReleased, out);
        }

        let why = self.lifecycle.why().clone();
        if then == AfterRelease::Backup && self.lifecycle.not_ready().is_none() {
            self.router.restart_down_timers(now + self.pause_after_release(now));
            self.enter(now, State::Backup, why, out);
            return;
        }

        self.enter_init(now, why, out);
        if self.lifecycle.can_run() {
            self.leave_init_when_ready(now, out);
        }
    }

    // ---- helpers ----

    fn enter(&mut self, now: Instant, state: State, why: Reason, out: &mut Out<'_>) {
        self.lifecycle.enter(now, state, why);
        self.pair.set_asks_to_preempt(false);
        if !self.is_leased() && matches!(self.state(), State::Init { .. } | State::Backup) {
            out.push(Action::Gate { group: self.id, until: None });
        }

        self.addresses.follow_group(now, self.is_active());
        if !self.is_active() {
            self.pair.end_quiet(now, &mut self.addresses);
        }

        let fault = self.lifecycle.not_ready();
        self.note(
            now,
            message::Group::Entered {
                role: self.lifecycle.role(),
                why: self.lifecycle.why(),
                fault,
            },
            out,
        );
    }

    pub(crate) fn note(&self, now: Instant, fact: impl Into<Words>, out: &mut Out<'_>) {
        out.note(now, &self.config.name, fact);
    }

    /// When [`Group::tick`] is due.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Call this at the end of each step that may have changed the group. `renew` is the interval in
    /// which this node renews its leases.
    pub(crate) fn update_due(&mut self, renew: Option<Duration>) {
        self.due = self.deadline(renew);
    }

    fn deadline(&self, renew: Option<Duration>) -> Option<Instant> {
        let election = match self.state() {
            State::Init { .. } if self.lifecycle.is_resuming() && !self.is_leased() => {
                self.lifecycle.resumed_until()
            }
            State::Init { start_at } => start_at,
            State::Backup if self.is_leased() || !self.may_take() => None,
            State::Backup => self.down_at(),
            State::Active => {
                let adverts = self.router.advert_at().into_iter();
                adverts.map(|at| self.advert_due(at, renew)).chain(self.review_at()).min()
            }
            State::Releasing { until, .. } if self.is_leased() => Some(until),
            State::Releasing { until, .. } => {
                self.router.advert_at().into_iter().chain([until]).min()
            }
        };
        let recovers_at = self.fitness.flap_damping().recovers_at();
        let proxy = self.proxy_deadline();
        let cleanup_at = self.changes.cleanup_at().filter(|_| self.is_stopped());
        let removal_deadline = self.addresses.removal_deadline();
        let all =
            [election, proxy, self.addresses.retry_at(), cleanup_at, removal_deadline, recovers_at];
        all.into_iter()
            .chain([
                self.connections.suspended_until(),
                self.health.excuses_end_at(),
                self.failure_report_at(),
            ])
            .chain([self.pair.deadline(|| self.own()), self.fitness.brake.deadline()])
            .flatten()
            .min()
    }
}
