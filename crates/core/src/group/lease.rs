//! Groups that are held by lease, and the kernel's gate for all groups.

use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::status::reason::Reason;
use vipd_formats::config::Lease;
use vipd_formats::types::{Centis, Instant, Priority, Version};

use crate::parts::lease::{Candidate, PlainRole};
use crate::parts::out::Out;
use crate::parts::vrrp::router::GATE_INTERVALS;

use super::{AfterRelease, Group, State};

impl Group {
    /// Whether this group may be held only with a lease.
    pub(crate) fn is_leased(&self) -> bool {
        self.config.safety.is_leased()
    }

    /// Whether VRRP elects the holder, also after a restart of the group that is under way.
    pub(crate) fn stays_plain(&self) -> bool {
        !self.changes.next_safety().unwrap_or(self.config.safety).is_leased()
    }

    /// If the settings demand a lease, goes on with plain VRRP and this interval until it begins.
    pub(crate) fn postpone_lease(&mut self, interval: Centis) {
        self.changes.postpone_lease(&mut self.config, interval);
        self.pair.set_leased(false);
    }

    /// The awaited lease has begun. Unless this host has won it, it must not serve any more.
    pub(crate) fn begin_lease(&mut self, now: Instant, is_won: bool, out: &mut Out<'_>) {
        let Some((safety, interval)) = self.changes.take_awaited() else { return };
        self.config.safety = safety;
        self.config.interval = interval;
        self.pair.set_leased(true);

        if !is_won {
            out.push(Action::Gate { group: self.id, until: None });
            self.lose_lease(now, Reason::LeaseBegan, out);
        }
        self.configure_elections(now, out);
    }

    /// The role that VRRP gives this host while the group awaits its lease.
    fn plain_role(&self) -> Option<PlainRole> {
        if !self.changes.awaits_lease() {
            return None;
        }

        let holder = PlainRole::Holder(GATE_INTERVALS * self.config.interval.duration());
        Some(match self.state() {
            State::Active => holder,
            State::Init { .. } if self.lifecycle.is_resuming() => holder,
            // Also while it starts: its vote could let another host serve beside the holder.
            State::Init { .. } | State::Backup | State::Releasing { .. } => PlainRole::Backup,
        })
    }

    /// The group's state for the lease. `gate`: whether the kernel's gate works.
    pub(crate) fn candidate(&self, gate: bool) -> Candidate {
        let is_resuming = self.lifecycle.is_resuming() && !self.lifecycle.is_stopping();
        let wants = if self.changes.awaits_lease() {
            self.is_active()
        } else {
            self.state() == State::Backup && self.may_take()
        };

        Candidate {
            able: wants && gate && self.lifecycle.can_run(),
            keeps: (self.is_active() || is_resuming) && !self.changes.awaits_lease(),
            plain: self.plain_role(),
            frozen: !gate,
            rank: self.rank(),
            takeover: self.takeover_policy(),
            is_confirmed: self.is_confirmed(),
            gap: self.addresses.gap.last(),
            stuck: self.is_stuck(),
        }
    }

    /// The lease has ended, or this node gives the group away.
    pub(crate) fn lose_lease(&mut self, now: Instant, why: Reason, out: &mut Out<'_>) {
        self.end_resume(now);
        self.addresses.gap.forget();
        if self.is_active() {
            self.release(now, AfterRelease::Backup, why, out);
            self.settle(now, out);
        }
    }

    /// Clients may have learned the hardware address of another machine, so this holder announces its
    /// own. With a lease it first asks the voters: if its clock has stood still, the other machine is
    /// the rightful holder, and an announcement would cut the connections there.
    pub(super) fn announce_against_rival(&mut self, now: Instant) {
        if self.is_leased() {
            self.addresses.announce_after_renewal(now);
        } else {
            self.addresses.announce_again(now);
        }
    }

    /// When an advert that is planned for `at` is sent. With a lease it decides nothing, so it waits for
    /// the next renewal, which wakes all hosts anyway. On average, the interval stays the same.
    pub(super) fn advert_due(&self, at: Instant, renew: Option<Duration>) -> Instant {
        // A router without the lease must not take over after one lost advert.
        let is_soon = |renew: &Duration| 3 * *renew <= 2 * self.config.interval.duration();
        renew.filter(|renew| self.is_leased() && is_soon(renew)).map_or(at, |r| at.next_multiple(r))
    }

    /// Sends priority 0 once the gate is closed. Nothing is served any more, though the kernel may
    /// still be removing the addresses.
    pub(crate) fn send_priority0_advert(&mut self, out: &mut Out<'_>) {
        if self.router.take_owed_release() && self.router.port().is_some() {
            self.send_all(Priority::RELEASE, out);
        }
    }

    /// Gives up what an earlier run held.
    pub(crate) fn end_resume(&mut self, now: Instant) {
        if self.lifecycle.end_resume() {
            self.addresses.set_wanted(now, false);
            self.connections.leave_inherited(now, self.is_leased());
        }
    }

    /// Continues after a restart of vipd. The kernel has served the addresses all the time.
    pub(super) fn resume(&mut self, now: Instant, out: &mut Out<'_>) {
        self.lifecycle.end_resume();
        self.become_active(now, Reason::Resumed, out);
        self.addresses.announce_again(now);
    }

    /// Lets the other routers wait at least `time` for the next advert, so that a restart of vipd
    /// moves nothing. They learn the interval from each advert (RFC 9568 §6.4.2); version 2 does not.
    pub(crate) fn prepare_restart(&mut self, now: Instant, time: Duration, out: &mut Out<'_>) {
        let time = if self.pair.is_paired() { time.max(Lease::LONG_RESTART) } else { time };
        let centis = time.as_millis().div_ceil(10 * u128::from(GATE_INTERVALS));
        let interval = u16::try_from(centis).ok().and_then(Centis::new);

        let is_plain_holder = self.is_active() && !self.is_leased();
        let longer = interval.filter(|interval| *interval > self.config.interval);
        if let Some(interval) =
            longer.filter(|_| is_plain_holder && self.config.version == Version::V3)
        {
            self.config.interval = interval;
            self.configure_elections(now, out);
            // A router that missed the advert would take over while the gate is still open.
            self.send_all(self.effective_priority(), out);
        }
    }

    /// Closes the gate of a plain VRRP router at once if its group will be held by lease: the
    /// voters do not wait until the addresses are gone.
    pub(super) fn close_gate_for_lease(&mut self, out: &mut Out<'_>) {
        if !self.is_leased() && self.changes.will_be_leased() {
            out.push(Action::Gate { group: self.id, until: None });
        }
    }

    /// Keeps the gate open for as long as no other router can have taken over. With a lease the
    /// lease decides that.
    pub(crate) fn extend_gate(&mut self, now: Instant, out: &mut Out<'_>) {
        if !self.is_leased() && !self.changes.will_be_leased() {
            let until = now + GATE_INTERVALS * self.config.interval.duration();
            self.pair.record_open_gate(now, until, self.is_active(), &mut self.addresses);
            out.push(Action::Gate { group: self.id, until: Some(until) });
        }
    }
}
