//! The transitions of RFC 9568 §6.4.2 and §6.4.3: what the group does when an advert arrives, is due,
//! or stays away.

use std::cmp::Ordering;

use vipd_data::event::Action;
use vipd_data::message;
use vipd_data::status::faults::DropReason;
use vipd_data::status::reason::{Better, Reason, deciding_difference};
use vipd_formats::types::{Centis, Family, Instant, Priority};
use vipd_formats::wire::vrrp::Meta;

use crate::parts::health::takeover::Advantage;
use crate::parts::lifecycle::{AfterRelease, State};
use crate::parts::out::Out;
use crate::parts::vrrp::election::{Election, Heard, Rival};

use super::{Group, why};

impl Group {
    // ---- receiving ----

    /// Checks a packet for this virtual router, and handles the advert or counts why it was dropped.
    pub(crate) fn receive(
        &mut self,
        now: Instant,
        family: Family,
        meta: &Meta,
        bytes: &[u8],
        out: &mut Out<'_>,
    ) -> Result<(), DropReason> {
        let from = meta.src;
        let checked = self.router.check(&self.config, family, meta, bytes);
        let advert = checked.inspect_err(|why| {
            self.router.record_drop(now, from, *why, self.lifecycle.is_active(), out);
        })?;

        // A pair ignores a sender that only happens to have the same VRID. The link-local address that
        // vipd derives from the VRID shows nothing.
        let is_ours = |ip| self.config.addresses.iter().any(|a| a.ip == ip && !a.derived);
        if !self.pair.peers().is_empty() && !out.knows(from) && !advert.addresses().any(is_ours) {
            if self.router.anomalies.unrelated.record(now, from) {
                out.note_advert(now, &self.config.name, from, message::Advert::Unrelated);
            }
            return Ok(());
        }

        let heard = Heard { from, priority: advert.priority, at: now };
        if advert.priority == self.effective_priority() {
            self.router.note_same_priority(&self.config, heard, out);
        }
        self.router.note_anomalies(now, from, &advert, out);

        if self.receive_pair_advert(heard, advert.interval, out) {
            if let Some(election) = self.router.election(family) {
                election.count_advert(&advert);
            }
            return Ok(());
        }
        if !self.router.record_advert(now, from, &advert, self.state() == State::Backup) {
            return Ok(());
        }

        match self.state() {
            State::Init { .. } | State::Releasing { then: AfterRelease::Init, .. } => {}
            State::Backup | State::Releasing { then: AfterRelease::Backup, .. } => {
                self.advert_in_backup(family, heard, advert.interval, out);
            }
            State::Active => self.advert_in_active(family, heard, advert.interval, out),
        }
        Ok(())
    }

    pub(super) fn advert_in_backup(
        &mut self,
        family: Family,
        heard: Heard,
        interval: Centis,
        out: &mut Out<'_>,
    ) {
        let Heard { from, priority, at: now } = heard;
        let is_release = priority == Priority::RELEASE;
        if !self.is_leased() {
            let (_, theirs) = self.ranks_against(from, priority);
            let shows_health = !is_release && self.router.is_node(&self.config, from);
            self.recheck_if_better(now, shows_health.then_some(theirs), out);
        }

        // Even without preemption, the addresses do not stay on a host whose health is worse. The ranks
        // are taken anew, because the recheck may have ended the recovery delay of this host.
        let mut advantage = None;
        if !is_release {
            let ranks = self.ranks_against(from, priority);
            advantage = self.fitness.takeover.decide(
                now,
                self.takeover_policy(),
                ranks,
                self.health.is_confirmed(),
            );
        }

        // The backup of a pair asks the holder instead of taking over.
        let asks_to_preempt =
            advantage == Some(Advantage::Preference) && self.departure.is_automatic();
        self.pair.set_asks_to_preempt(asks_to_preempt);
        if (asks_to_preempt || advantage == Some(Advantage::Health))
            && self.pair.does_holder_decide(now)
        {
            self.pair.repeat_intent();
            advantage = None;
        }

        let is_releasing = matches!(self.state(), State::Releasing { .. });
        let Some(election) = self.router.election(family) else { return };
        match advantage {
            _ if is_releasing => election.learned = interval,
            _ if is_release => election.start_skew_timer(now),
            Some(Advantage::Health) => election.shorten_down_timer(now),
            // The timer runs on, so this node takes over although it hears adverts.
            Some(Advantage::Preference) => {}
            None => election.start_down_timer(now, interval),
        }
    }

    fn advert_in_active(
        &mut self,
        family: Family,
        heard: Heard,
        interval: Centis,
        out: &mut Out<'_>,
    ) {
        let Heard { from, priority, at: now } = heard;
        let is_release = priority == Priority::RELEASE;
        let is_node = self.router.is_node(&self.config, from);
        let (own, theirs) = self.ranks_against(from, priority);

        // With a lease, only the voters can take the group away.
        if !self.is_leased() && !is_release {
            if is_node {
                self.connections.record_returned_holder(now, &self.lifecycle);
            }

            let source = out.source(self.router.port(), family);
            let is_outranked = Election::compare(own, source, from, theirs) == Rival::Better;
            let advertised = self.effective_priority();
            if is_outranked
                || self.router.must_give_way(&self.config, advertised, self.since(), heard, out)
            {
                self.yield_to_better(family, heard, interval, out);
                return;
            }
        }

        self.reassert_family(now, family, own.effective(), out);
        // A holder that wakes from a pause sends priority 0 long after its gate has closed.
        if is_release && is_node && self.is_leased() {
            self.router.anomalies.end_rivalry(from);
        } else if !self.lifecycle.has_just_changed(now)
            && self.router.anomalies.rival.record(now, from)
        {
            out.note_advert(now, &self.config.name, from, message::Advert::Rival(Some(priority)));
        }
        self.announce_against_rival(now);
    }

    /// Gives way to a better Active router (§6.4.3). One last advert tells it that clients may have
    /// learned our MAC address, so that it announces the addresses again.
    fn yield_to_better(
        &mut self,
        family: Family,
        heard: Heard,
        interval: Centis,
        out: &mut Out<'_>,
    ) {
        let Heard { from, priority, at: now } = heard;
        let own = self.effective_priority();
        self.send(family, own, out);

        let how = match priority.cmp(&own) {
            Ordering::Equal => Better::Address(own),
            Ordering::Greater if !self.is_fit() => Better::Fit,
            Ordering::Greater => Better::Priority(priority, own),
            Ordering::Less => Better::Health(None),
        };
        let why = Reason::Outranked { by: out.name(from), how, problems: why::problems(self) };

        if let Some(election) = self.router.election(family) {
            election.learned = interval;
        }
        if self.router.elections().len() == 1 {
            self.become_backup(now, why, out);
        } else {
            // The peers of the other family have heard no better router. They get priority 0 once the
            // addresses are gone.
            self.release(now, AfterRelease::Backup, why, out);
        }
    }

    // ---- a silent holder ----

    /// When a Backup takes over: when all its elections are down, and those of its partners.
    pub(super) fn down_at(&self) -> Option<Instant> {
        let own = self.effective_priority();
        let silent_at =
            self.router.down_at(own)?.max(self.affinity.silent_at().unwrap_or_default());
        Some(silent_at + self.router.stagger(&self.config, own))
    }

    pub(super) fn tick_backup(&mut self, now: Instant, out: &mut Out<'_>) {
        if self.down_at().is_some_and(|at| now >= at) {
            self.become_active(now, self.takeover_reason(now, out), out);
        }
    }

    fn takeover_reason(&self, now: Instant, out: &Out<'_>) -> Reason {
        // The release that once gave this host the group does not show that it is free now.
        let is_outdated = |heard: &Heard| {
            heard.priority == Priority::RELEASE
                && heard.at < self.since()
                && self.pair.may_be_paired()
        };
        let current = self.router.heard().filter(|heard| !is_outdated(heard));
        let heard = current.max_by_key(|heard| (out.knows(heard.from), heard.at));
        if self.connections.is_suspended() && heard.is_none_or(|heard| heard.at < self.since()) {
            return Reason::Regained;
        }

        let Some(heard) = heard else { return Reason::NobodyHeard };
        let holder = out.name(heard.from);
        if heard.priority == Priority::RELEASE {
            return Reason::GivenUp { by: holder };
        }

        let is_alive = now <= heard.at + 2 * self.router.learned_interval(&self.config)
            && !self.pair.doubts_holder(now, &self.own());
        let (own, theirs) = self.ranks_against(heard.from, heard.priority);
        if is_alive && own > theirs {
            Reason::Preempted { holder, how: deciding_difference(own, theirs) }
        } else {
            Reason::Silent { holder, span: Some(now.since(heard.at)) }
        }
    }

    // ---- sending ----

    pub(super) fn tick_adverts(&mut self, now: Instant, out: &mut Out<'_>) {
        if self.router.advert_at().is_none_or(|at| now < at) {
            return;
        }

        self.extend_gate(now, out);
        for family in self.router.families() {
            if self.router.take_due_advert(now, family) {
                self.send(family, self.effective_priority(), out);
            }
        }
        if self.is_active() {
            out.advertised_on(self.router.port());
        }
    }

    /// Advertises and announces again, after a peer returned or another router claimed the
    /// addresses.
    pub(crate) fn reassert(&mut self, now: Instant, out: &mut Out<'_>) {
        let own = self.effective_priority();
        for family in self.router.families() {
            self.reassert_family(now, family, own, out);
        }
        if self.is_active() {
            self.pair.await_contact(now, &mut self.addresses);
        }
        self.announce_against_rival(now);
    }

    /// Advertises out of turn, unless that was just done.
    fn reassert_family(&mut self, now: Instant, family: Family, own: Priority, out: &mut Out<'_>) {
        if let Some(election) = self.router.election(family)
            && election.may_answer_rival(now)
        {
            election.start_advert_timer(now);
            // This advert replaces the next regular one, so the gate must stay open from here.
            self.extend_gate(now, out);
            self.send(family, own, out);
        }
    }

    /// Sends an advert for each family.
    pub(super) fn send_all(&mut self, priority: Priority, out: &mut Out<'_>) {
        for family in self.router.families() {
            self.send(family, priority, out);
        }
    }

    fn send(&mut self, family: Family, priority: Priority, out: &mut Out<'_>) {
        if out.source(self.router.port(), family).is_none() {
            return;
        }

        out.push(Action::Advertise { group: self.id, family, priority });
        self.router.count_sent(family, priority);
        self.pair.mirror_advert(priority);
    }
}
