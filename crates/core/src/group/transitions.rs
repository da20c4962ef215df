//! The changes between Init, Backup, Active and Releasing, and what each tells the components.

use vipd_data::event::Action;
use vipd_data::message;
use vipd_data::status::faults::NotReady;
use vipd_data::status::reason::Reason;
use vipd_formats::config::Run;
use vipd_formats::types::{IfIndex, Instant, Priority};

use crate::parts::addresses::removal::RELEASE_LIMIT;
use crate::parts::lifecycle::{AfterRelease, State};
use crate::parts::out::Out;
use crate::parts::vrrp::election::Election;

use super::Group;

impl Group {
    // ---- starting ----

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
        if found > 0 && !self.lifecycle.is_held() {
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

    /// Enters or leaves Init when the interfaces become unusable or usable.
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
    pub(super) fn leave_init_when_ready(&mut self, now: Instant, out: &mut Out<'_>) {
        let delay = self.config.start_delay;
        let not_run = self.health.not_run().next().map(str::to_owned);

        if let Some(why) = self.limits.forbidden() {
            self.lifecycle.stay_in_init(None, Reason::Forbidden(why.to_owned()));
        } else if let Some(check) = not_run {
            self.lifecycle.stay_in_init(None, Reason::FirstResult(check));
        } else if delay.is_zero() {
            self.leave_init(now, out);
        } else {
            self.lifecycle.stay_in_init(Some(now + delay), Reason::StartDelay(delay));
        }
    }

    /// Leaves Init (§6.4.1): the owner of the addresses becomes Active at once, every other node
    /// Backup.
    pub(super) fn leave_init(&mut self, now: Instant, out: &mut Out<'_>) {
        let is_owner = !self.is_leased() && self.effective_priority() == Priority::OWNER;
        let takes_at_once = is_owner && self.may_take() && !self.affinity.has_partners();

        self.fitness.takeover.reset();
        self.end_recovery_delay();
        self.router.each_election(|election| election.start_down_timer(now, election.interval));
        self.enter(now, State::Backup, Reason::Ready, out);

        if takes_at_once {
            self.become_active(now, Reason::Owner, out);
        }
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
        if let Some(words) = super::why::flaw_words(self) {
            self.note(now, words, out);
        }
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
    pub(super) fn release(
        &mut self,
        now: Instant,
        then: AfterRelease,
        why: Reason,
        out: &mut Out<'_>,
    ) {
        self.router.set_owes_release(self.is_leased());
        self.leave_connections(now, &why, out);
        self.enter(now, State::Releasing { until: now + RELEASE_LIMIT, then }, why, out);
    }

    pub(super) fn finish_release(&mut self, now: Instant, then: AfterRelease, out: &mut Out<'_>) {
        let is_clean = self.addresses.are_released();
        let tells_routers = !self.is_leased() && !self.lifecycle.is_in_drill();
        if is_clean && tells_routers {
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

    /// Stops serving without priority 0, because another host serves already.
    pub(super) fn become_backup(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        self.router.restart_down_timers(now);
        self.leave_connections(now, &why, out);
        self.enter(now, State::Backup, why, out);
    }

    pub(crate) fn apply_decisions(
        &mut self,
        now: Instant,
        forbidden: Option<String>,
        maintenance: bool,
        out: &mut Out<'_>,
    ) {
        let is_new = self.limits.update(forbidden, maintenance, self.lifecycle.is_held());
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

    /// Stops a group that the file no longer has.
    pub(crate) fn retire(&mut self, now: Instant, out: &mut Out<'_>) {
        self.changes.retire();
        if self.is_leased() {
            // No lease renews this gate any more.
            out.push(Action::Gate { group: self.id, until: None });
        }
        self.stop_for_good(now, Reason::Removed, out);
    }

    pub(crate) fn stop_for_good(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        self.changes.take_replacement();
        self.stop(now, why, out);
    }

    /// Stops, either for good or to start again with new settings.
    pub(super) fn stop(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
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

    fn enter_init(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        self.router.each_election(Election::stop);
        self.enter(now, State::Init { start_at: None }, why, out);
    }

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
        let role = self.lifecycle.role();
        self.note(now, message::Group::Entered { role, why: self.lifecycle.why(), fault }, out);
    }
}
