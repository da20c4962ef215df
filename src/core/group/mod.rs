//! A group: one or two elections, the virtual addresses, and the proxy behind them. The elections
//! change state together.
//!
//! A group becomes Active when all its elections have been silent for their `Active_Down_Interval`.
//! It gives up when one of them hears a better router.

mod adverts;
mod affinity;
mod decisions;
mod dispute;
mod fitness;
mod lease;
mod proxy_restart;
mod reports;
mod settings;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::config::{self, Run, Transport};
use crate::types::{Family, GroupId, IfIndex, Instant, Priority};
use crate::wire::vrrp::Expect;

use super::addresses::Addresses;
use super::anomalies::Anomalies;
use super::check::{FlapDamping, Health};
use super::election::{Election, Heard};
use super::event::{Action, Task};
use super::gap::Gap;
use super::links::NotReady;
use super::message::{self, Words};
use super::proxy::ProxySupervisor;
use super::reason::Reason;
use super::status::Role;
use super::takeover::Takeover;
use super::{Out, why};

pub(crate) use affinity::{Availability, GroupAffinity, Partners};
pub(crate) use lease::GATE_INTERVALS;
pub(crate) use settings::{Settings, spec};

/// For this long after a takeover, the former holder may still answer or advertise.
const HANDOVER_TIME: Duration = Duration::from_secs(1);
/// How long a release waits for the kernel to remove the addresses.
const RELEASE_LIMIT: Duration = Duration::from_secs(5);
/// The time between the takeovers of unfit nodes, which all have the same priority.
const STAGGER: Duration = Duration::from_millis(5);
/// An unfit holder gives up from time to time to find a better host. This is the first pause
/// between two attempts; it doubles.
const MIN_YIELD_PAUSE: Duration = Duration::from_secs(10);
/// The longest such pause.
const MAX_YIELD_PAUSE: Duration = Duration::from_mins(5);

/// One group on this node.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) config: config::Group,
    pub(crate) priority: Priority,
    /// The other nodes by the source address of their adverts, with their configured priorities if
    /// checks cost points. In that case an advert's priority is the configured one minus the
    /// penalty.
    pub(crate) rivals: Vec<(IpAddr, Option<Priority>)>,
    /// Nodes that stay Active although this node considers itself better.
    disputes: BTreeMap<IpAddr, dispute::Dispute>,
    pub(crate) health: Health,
    pub(crate) flap_damping: FlapDamping,
    /// How long a lower penalty must last before it counts.
    recovery_delay: Duration,
    pub(crate) password: Option<[u8; 8]>,
    /// The addresses of all other nodes and routers that may hold the group.
    pub(crate) destinations: Vec<IpAddr>,
    pub(crate) elections: Vec<Election>,
    pub(crate) addresses: Addresses,
    pub(crate) proxy: Option<ProxySupervisor>,
    pub(crate) anomalies: Anomalies,
    pub(crate) since: Instant,
    pub(crate) why: Reason,
    /// The interface for adverts, once known.
    pub(crate) port: Option<IfIndex>,
    pub(crate) retired: bool,
    /// An earlier run of vipd held the addresses, and the kernel serves them until this time. This
    /// run continues to hold them as soon as it can.
    resumed_until: Option<Instant>,
    /// A move to this host in progress, to measure the interruption.
    pub(crate) gap: Option<Gap>,
    /// How long the last such interruption was.
    pub(crate) last_gap: Option<Duration>,
    /// Priority 0 must be sent as soon as the gate is closed.
    must_send_priority0: bool,
    /// How much later than the first node this one takes over while it is unfit.
    stagger: Duration,
    /// Client connections must be ended once the addresses are gone: the node gave way at once, or
    /// gives up the addresses of an earlier run.
    pub(crate) must_end_connections: bool,
    /// [`Group::deadline`] after the last step that changed the group.
    pub(crate) due: Option<Instant>,
    state: State,
    removal: Removal,
    ready: Result<(), NotReady>,
    stopping: bool,
    takeover: Takeover,
    /// Since when this host cannot serve.
    pub(crate) unfit_since: Option<Instant>,
    yield_at: Option<Instant>,
    yield_pause: Duration,
    replacement: Option<Box<Settings>>,
    /// When to replace or remove the stopped group. The last advert still needs it for one step.
    cleanup_at: Option<Instant>,
    /// What operators have decided about the group.
    limits: decisions::OperatorLimits,
    /// The limits from `sync` and `spread`.
    pub(crate) affinity: GroupAffinity,
}

/// The state of the group. Each state has the deadline that can end it. The timers of the elections
/// run independently.
#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// Not participating. At `start_at` the group becomes Backup; it is set once the interface is
    /// ready.
    Init {
        start_at: Option<Instant>,
    },
    Backup,
    Active,
    /// The addresses are being removed. Adverts continue until that is done, or until the limit.
    Releasing {
        until: Instant,
        then: AfterRelease,
    },
}

/// Whether the addresses are still present although they should be gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Removal {
    None,
    /// They must be gone by this time.
    DueBy(Instant),
    /// They were not gone in time.
    Overdue,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterRelease {
    Init,
    Backup,
}

impl Group {
    pub(crate) fn new(
        now: Instant,
        id: GroupId,
        settings: Settings,
        resumed_until: Option<Instant>,
    ) -> Self {
        let Settings { config, checks, priority, rivals, password, destinations, node_index } =
            settings;
        let stagger = STAGGER * node_index;
        let recovery_delay = settings::recovery_delay(&config, &checks);
        let proxy = config.proxy.clone().map(|p| ProxySupervisor::new(now, p));
        let elections =
            config.families().map(|f| settings::election(&config, password, f)).collect();
        Self {
            id,
            config,
            priority,
            rivals,
            disputes: BTreeMap::new(),
            health: Health::new(now, &checks),
            flap_damping: FlapDamping::default(),
            recovery_delay,
            password,
            destinations,
            elections,
            addresses: Addresses::new(resumed_until.is_some()),
            proxy,
            anomalies: Anomalies::default(),
            since: now,
            why: Reason::Starting,
            port: None,
            retired: false,
            resumed_until,
            gap: None,
            last_gap: None,
            must_send_priority0: false,
            stagger,
            due: None,
            must_end_connections: false,
            state: State::Init { start_at: None },
            removal: Removal::None,
            ready: Err(NotReady::Opening("the interface".to_owned())),
            stopping: false,
            takeover: Takeover::default(),
            unfit_since: None,
            yield_at: None,
            yield_pause: MIN_YIELD_PAUSE,
            replacement: None,
            cleanup_at: None,
            limits: decisions::OperatorLimits::default(),
            affinity: GroupAffinity::default(),
        }
    }

    pub(crate) fn role(&self) -> Role {
        match self.state {
            State::Init { .. } => Role::Init,
            State::Backup => Role::Backup,
            State::Active => Role::Active,
            State::Releasing { .. } => Role::Releasing,
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.state == State::Active
    }

    pub(crate) fn not_ready(&self) -> Option<&NotReady> {
        self.ready.as_ref().err()
    }

    /// The requirements for received adverts.
    pub(crate) fn expect(&self) -> Expect {
        let min_hops = match self.config.transport {
            Transport::Multicast => crate::wire::vrrp::HOPS,
            Transport::Unicast { min_hops } => min_hops,
        };
        Expect { version: self.config.version, min_hops, password: self.password }
    }

    pub(crate) fn election(&mut self, family: Family) -> Option<&mut Election> {
        self.elections.iter_mut().find(|e| e.family == family)
    }

    // ---- the interface ----

    /// The interface became able or unable to carry adverts.
    pub(crate) fn set_ready(
        &mut self,
        now: Instant,
        ready: Result<(), NotReady>,
        out: &mut Out<'_>,
    ) {
        if self.ready == ready {
            return;
        }
        self.ready = ready;
        match (&self.ready, &self.state) {
            (Ok(()), State::Init { .. }) if self.resumed_until.is_some() => self.resume(now, out),
            (Ok(()), State::Init { .. }) if !self.stopping => self.leave_init_when_ready(now, out),
            (Err(why), State::Active) => {
                let why = Reason::NotReady(why.clone());
                self.release(now, AfterRelease::Init, why, out);
            }
            (Err(why), State::Backup) => {
                let why = Reason::NotReady(why.clone());
                self.enter_init(now, why, out);
            }
            (Err(why), State::Init { .. }) => {
                self.why = Reason::NotReady(why.clone());
                self.state = State::Init { start_at: None };
            }
            (Err(_), State::Releasing { .. })
            | (
                Ok(()),
                State::Init { .. } | State::Backup | State::Active | State::Releasing { .. },
            ) => {}
        }
    }

    /// Starts to participate once every check has run and the start delay is over.
    fn leave_init_when_ready(&mut self, now: Instant, out: &mut Out<'_>) {
        if self.stay_out_if_forbidden() {
            return;
        }
        if let Some(check) = self.health.not_run().next() {
            self.why = Reason::FirstResult(check.to_owned());
            self.state = State::Init { start_at: None };
            return;
        }
        let start_at = now + self.config.start_delay;
        self.state = State::Init { start_at: Some(start_at) };
        if self.config.start_delay.is_zero() {
            self.leave_init(now, out);
        } else {
            self.why = Reason::StartDelay(self.config.start_delay);
        }
    }

    /// Leaves Init (§6.4.1): the owner of the addresses becomes Active at once, every other node
    /// Backup.
    fn leave_init(&mut self, now: Instant, out: &mut Out<'_>) {
        let owner = !self.is_leased() && self.effective_priority() == Priority::OWNER;
        let owner = owner && self.may_take() && self.affinity.partners.is_none();
        self.takeover.reset();
        self.flap_damping.reset(self.penalty());
        for election in &mut self.elections {
            election.start_down_timer(now, election.interval);
        }
        self.enter(now, State::Backup, Reason::Ready, out);
        if owner {
            self.become_active(now, Reason::Owner, out);
        }
    }

    // ---- time ----

    pub(crate) fn tick(&mut self, now: Instant, out: &mut Out<'_>) {
        if self.is_stopped() && self.cleanup_at.take().is_some() {
            self.replace(now, out);
            out.replaced();
        }
        self.addresses.requeue_due(now);
        if let Some(proxy) = &mut self.proxy {
            proxy.tick(now);
        }
        if !self.is_leased() && self.resumed_until.is_some_and(|until| now >= until) {
            self.end_resume(now);
        }
        match self.state {
            State::Init { start_at: Some(at) } if now >= at && !self.stopping => {
                self.leave_init(now, out);
            }
            State::Backup if !self.is_leased() && self.may_take() => self.tick_backup(now, out),
            State::Active => self.tick_adverts(now, out),
            State::Releasing { .. } if !self.is_leased() => self.tick_adverts(now, out),
            State::Backup | State::Init { .. } | State::Releasing { .. } => {}
        }
        self.settle(now, out);
    }

    fn tick_backup(&mut self, now: Instant, out: &mut Out<'_>) {
        let own = self.effective_priority();
        if self.down_at(own).is_some_and(|at| now >= at) {
            let heard = self.elections.iter().filter_map(|e| e.heard);
            let heard = heard.max_by_key(|h| (out.knows(h.from), h.at));
            let is_recent = |h: &Heard| now <= h.at + 2 * self.elections[0].learned.duration();
            let alive = heard.as_ref().is_some_and(is_recent);
            let ranks = heard.as_ref().map(|h| self.ranks_against(h.from, h.priority));
            let why = why::takeover_reason(now, ranks, heard, alive, out);
            self.become_active(now, why, out);
        }
    }

    /// When a Backup takes over: when all elections are down. Unfit nodes have the same priority,
    /// so they take over in the order of the configuration.
    fn down_at(&self, own: Priority) -> Option<Instant> {
        let last = self.elections.iter().filter_map(|e| e.down_at(own)).max()?;
        let last = self.affinity.silent_at().map_or(last, |others| others.max(last));
        Some(if own == Priority::LEAST { last + self.stagger } else { last })
    }

    fn tick_adverts(&mut self, now: Instant, out: &mut Out<'_>) {
        let own = self.effective_priority();
        let due_at = self.elections.iter().filter_map(Election::advert_at).min();
        if due_at.is_some_and(|at| now >= at) {
            self.extend_gate(now, out);
        }
        let mut due = false;
        for ix in 0..self.elections.len() {
            let election = &mut self.elections[ix];
            if election.advert_at().is_some_and(|at| now >= at) {
                election.schedule_next_advert(now);
                let family = election.family;
                self.send(family, own, out);
                due = true;
            }
        }
        if due && self.is_active() {
            out.advertised_on(self.port);
            self.addresses.probe_conflicts(now, out.actions);
        }
    }

    /// Becomes Active (§6.4.2). The adverts go first. The addresses follow, and each is announced
    /// when it is there.
    pub(crate) fn become_active(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        let own = self.effective_priority();
        self.extend_gate(now, out);
        for ix in 0..self.elections.len() {
            self.elections[ix].start_advert_timer(now);
            self.elections[ix].counters.activations += 1;
            let family = self.elections[ix].family;
            self.send(family, own, out);
        }
        self.takeover.reset();
        if !self.is_fit() && !self.is_leased() {
            self.yield_at = Some(now + self.yield_pause);
            self.yield_pause = (self.yield_pause * 2).min(MAX_YIELD_PAUSE);
        }
        self.enter(now, State::Active, why, out);
        out.advertised_on(self.port);
    }

    // ---- giving up ----

    /// Removes the addresses, and then sends priority 0.
    ///
    /// With a lease priority 0 is sent as soon as the gate is closed: see
    /// [`Group::send_priority0_advert`].
    fn release(&mut self, now: Instant, then: AfterRelease, why: Reason, out: &mut Out<'_>) {
        self.must_send_priority0 = self.is_leased();
        self.enter(now, State::Releasing { until: now + RELEASE_LIMIT, then }, why, out);
    }

    fn enter_init(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        for election in &mut self.elections {
            election.stop();
        }
        self.enter(now, State::Init { start_at: None }, why, out);
    }

    /// Stops for good.
    pub(crate) fn stop_for_good(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        (self.replacement, self.cleanup_at) = (None, None);
        self.stop(now, why, out);
    }

    /// Stops, either for good or to start again with new settings.
    fn stop(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        self.stopping = true;
        self.end_resume(now);
        match self.state {
            State::Active => self.release(now, AfterRelease::Init, why, out),
            State::Releasing { until, .. } => {
                self.state = State::Releasing { until, then: AfterRelease::Init }
            }
            State::Backup => self.enter_init(now, why, out),
            State::Init { .. } => {
                self.state = State::Init { start_at: None };
                self.why = why;
            }
        }
        self.settle(now, out);
    }

    /// Whether the group has stopped completely, with its addresses and its proxy.
    pub(crate) fn is_stopped(&self) -> bool {
        matches!(self.state, State::Init { .. })
            && self.stopping
            && self.addresses.all_gone()
            && self.proxy.as_ref().is_none_or(ProxySupervisor::is_settled)
    }

    /// Applies the consequences of a change: ends a release, gives up if unfit, and starts or stops
    /// the proxy.
    pub(crate) fn settle(&mut self, now: Instant, out: &mut Out<'_>) {
        self.restart_hung_proxy(now, out);
        self.note_fitness(now, out);
        self.track_removal(now);
        if let State::Releasing { until, then } = self.state
            && (self.addresses.all_gone() || now >= until)
        {
            self.finish_release(now, then, out);
        }
        if self.must_end_connections && (self.state == State::Active || self.addresses.all_gone()) {
            self.must_end_connections = false;
            if self.state != State::Active {
                self.end_connections(out);
            }
        }
        if self.state == State::Active && !self.is_leased() {
            self.yield_if_unfit(now, out);
        }
        let id = self.id;
        if let Some(proxy) = &mut self.proxy {
            let want = match proxy.config.run {
                Run::Always => !(self.stopping && proxy.must_stop() && self.addresses.all_gone()),
                Run::Active => {
                    let up = proxy.is_up();
                    let take = self.state == State::Active && (up || self.addresses.all_present());
                    take || (up && !self.addresses.all_gone())
                }
            };
            proxy.set_wanted(want);
            if let Some(order) = proxy.next_order(now) {
                out.push(Action::Proxy(id, order));
            }
        }
        if self.is_stopped() && (self.retired || self.replacement.is_some()) {
            self.cleanup_at.get_or_insert(now);
        }
    }

    /// Ends the client connections to the addresses that this host gave up, so that clients
    /// reconnect. This is ordered before any address is added again; the worker keeps the order.
    fn end_connections(&self, out: &mut Out<'_>) {
        let addresses = self.addresses.slots().iter().map(|s| s.spec.ip).collect();
        out.push(Action::Kernel(Task::Disconnect { group: self.id, addresses }));
    }

    fn finish_release(&mut self, now: Instant, then: AfterRelease, out: &mut Out<'_>) {
        let clean = self.addresses.all_gone();
        if clean && self.ready.is_ok() && !self.is_leased() {
            for ix in 0..self.elections.len() {
                let family = self.elections[ix].family;
                self.send(family, Priority::RELEASE, out);
            }
        }
        self.end_connections(out);
        let why = self.why.clone();
        if !clean {
            self.note(now, message::Address::NotReleased, out);
        }
        match (then, &self.ready) {
            (AfterRelease::Backup, Ok(())) => {
                for election in &mut self.elections {
                    election.start_down_timer(now, election.learned);
                }
                self.enter(now, State::Backup, why, out);
            }
            (AfterRelease::Init, Ok(())) if !self.stopping => {
                self.enter_init(now, why, out);
                self.leave_init_when_ready(now, out);
            }
            (AfterRelease::Init | AfterRelease::Backup, _) => self.enter_init(now, why, out),
        }
    }

    /// Advertises and announces again, after a peer returned or another router claimed the
    /// addresses.
    pub(crate) fn reassert(&mut self, now: Instant, out: &mut Out<'_>) {
        let own = self.effective_priority();
        for ix in 0..self.elections.len() {
            self.reassert_family(now, self.elections[ix].family, own, out);
        }
        self.addresses.announce_again(now);
    }

    /// Advertises out of turn, unless that was just done.
    fn reassert_family(&mut self, now: Instant, family: Family, own: Priority, out: &mut Out<'_>) {
        if let Some(election) = self.election(family)
            && election.may_answer_rival(now)
        {
            election.start_advert_timer(now);
            // This advert replaces the next regular one, so the gate must stay open from here.
            self.extend_gate(now, out);
            self.send(family, own, out);
        }
    }

    // ---- helpers ----

    /// Whether the former holder may still answer or advertise, which is expected.
    pub(crate) fn has_just_changed(&self, now: Instant) -> bool {
        now < self.since + HANDOVER_TIME
    }

    fn enter(&mut self, now: Instant, state: State, why: Reason, out: &mut Out<'_>) {
        self.state = state;
        self.since = now;
        if !self.is_leased() && matches!(self.state, State::Init { .. } | State::Backup) {
            out.push(Action::Gate { group: self.id, until: None });
        }
        let want = self.state == State::Active;
        if self.addresses.wanted() != want {
            self.addresses.set_wanted(now, want);
        }
        let fault = self.ready.as_ref().err();
        self.note(now, message::Group::Entered { role: self.role(), why: &why, fault }, out);
        self.why = why;
    }

    fn send(&mut self, family: Family, priority: Priority, out: &mut Out<'_>) {
        if out.source(self.port, family).is_none() {
            return;
        }
        if let Some(election) = self.election(family) {
            election.counters.sent += 1;
            election.counters.releases_sent += u64::from(priority == Priority::RELEASE);
            out.push(Action::Advertise { group: self.id, family, priority });
        }
    }

    pub(crate) fn note(&self, now: Instant, fact: impl Into<Words>, out: &mut Out<'_>) {
        out.push(Action::group_note(now, Some(&self.config.name), fact));
    }

    pub(crate) fn note_advert(
        &self,
        now: Instant,
        from: IpAddr,
        fact: message::Advert,
        out: &mut Out<'_>,
    ) {
        self.note(now, fact.sent_by(&out.name(from)), out);
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let own = self.effective_priority();
        let election = match &self.state {
            State::Init { .. } if self.resumed_until.is_some() && !self.is_leased() => {
                self.resumed_until
            }
            State::Init { start_at } => *start_at,
            State::Backup if self.is_leased() || !self.may_take() => None,
            State::Backup => self.down_at(own),
            State::Active => {
                self.elections.iter().filter_map(Election::advert_at).chain(self.yields_at()).min()
            }
            State::Releasing { until, .. } if self.is_leased() => Some(*until),
            State::Releasing { until, .. } => {
                self.elections.iter().filter_map(Election::advert_at).chain([*until]).min()
            }
        };
        let recovers_at = self.flap_damping.recovers_at();
        let proxy = self.proxy_deadline();
        let cleanup_at = self.cleanup_at.filter(|_| self.is_stopped());
        let removal_deadline = self.removal_deadline();
        let all =
            [election, proxy, self.addresses.retry_at(), cleanup_at, removal_deadline, recovers_at];
        all.into_iter().flatten().min()
    }
}
