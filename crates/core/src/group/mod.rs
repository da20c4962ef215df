//! A group: one or two elections, the virtual addresses, and the proxy behind them. The elections
//! change state together.
//!
//! A group becomes Active when all its elections have been silent for their `Active_Down_Interval`.
//! It gives up when one of them hears a better router.
//!
//! [`Group`] has no state besides its settings and its components. The components do not know the
//! group: it passes facts from one to another, and makes the `transitions` that their answers demand.

mod addresses;
mod adverts;
mod affinity;
mod braking;
mod changes;
mod connections;
mod fitness;
mod holding;
mod lease;
mod pair;
mod partners;
mod proxy;
mod settings;
mod transitions;
pub(crate) mod why;

use std::time::Duration;

use vipd_data::message::Words;
use vipd_formats::config;
use vipd_formats::types::{GroupId, Instant};

use crate::parts::addresses::vips::Addresses;
use crate::parts::connections::retention::Retention;
use crate::parts::departure::Departure;
use crate::parts::health::check::Health;
use crate::parts::health::fitness::Fitness;
use crate::parts::health::readiness::Readiness;
use crate::parts::lifecycle::{AfterRelease, Lifecycle, State, Transition};
use crate::parts::limits::OperatorLimits;
use crate::parts::out::Out;
use crate::parts::pair::Pair;
use crate::parts::proxy::ProxySupervisor;
use crate::parts::vrrp::router::Router;

use changes::PendingChanges;

pub(crate) use partners::{Availability, GroupAffinity, Partners};
pub(crate) use settings::{Settings, spec};

/// One group on this node.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    /// Stands for its name on the wire.
    pub(crate) name_hash: u64,
    pub(crate) config: config::Group,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) changes: PendingChanges,

    // Who holds the group, unless a lease decides that.
    pub(crate) router: Router,
    pub(crate) pair: Pair,

    // Whether this host can and may serve.
    pub(crate) health: Health,
    pub(crate) fitness: Fitness,
    pub(crate) readiness: Readiness,
    pub(crate) limits: OperatorLimits,
    pub(crate) affinity: GroupAffinity,

    // What serves the clients, and what becomes of them when this host leaves.
    pub(crate) addresses: Addresses,
    pub(crate) proxy: Option<ProxySupervisor>,
    pub(crate) connections: Retention,
    pub(crate) departure: Departure,

    due: Option<Instant>,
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
            name_hash: vipd_formats::wire::peer::name_hash(&config.name),
            router: Router::new(&config, router),
            config,
            pair,
            health,
            fitness,
            readiness: Readiness::new(now),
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
        self.health.follow_elections(now);
        self.review_stop(now, out);
        self.update_proxy_checks(now, out);
        self.review_ports(now, out);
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
        let cleanup_at = if self.is_stopped() { self.changes.cleanup_at() } else { None };
        let deadlines = [
            self.state_deadline(renew),
            self.pair.deadline(|| self.own()),
            self.addresses.retry_at(),
            self.addresses.removal_deadline(),
            self.connections.suspended_until(),
            self.proxy_deadline(),
            self.health.excuses_end_at(),
            self.health.election_deadline(),
            if self.pair.has_peers() { self.health.port_review_at() } else { None },
            self.fitness.flap_damping.recovers_at(),
            self.fitness.brake.deadline(),
            self.failure_report_at(),
            cleanup_at,
        ];
        self.due = deadlines.into_iter().flatten().min();
    }

    fn state_deadline(&self, renew: Option<Duration>) -> Option<Instant> {
        let advert_at = self.router.advert_at();
        match self.state() {
            State::Init { .. } if self.lifecycle.is_resuming() && !self.is_leased() => {
                self.lifecycle.resumed_until()
            }
            State::Init { start_at } => start_at,
            State::Backup if self.is_leased() || !self.may_take() => None,
            State::Backup => self.down_at(),
            State::Active => {
                let advert_due = advert_at.map(|at| self.advert_due(at, renew));
                advert_due.into_iter().chain(self.review_at()).min()
            }
            State::Releasing { until, .. } if self.is_leased() => Some(until),
            State::Releasing { until, .. } => Some(advert_at.unwrap_or(until).min(until)),
        }
    }
}
