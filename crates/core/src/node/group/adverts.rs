//! The effect of another router's advert on the group: RFC 9568 §6.4.2 and §6.4.3.

use std::cmp::Ordering;
use std::net::IpAddr;

use vipd_formats::types::{Centis, Family, Instant, Priority};
use vipd_formats::wire::vrrp::Advert;

use crate::health::rank::Rank;
use crate::health::takeover::Advantage;
use crate::monitoring::message;
use crate::monitoring::status::reason::{Better, Reason};
use crate::node::out::Out;
use crate::vrrp::election::{Election, Heard, Rival};

use super::{AfterRelease, Group, State, why};

impl Group {
    /// Handles an advert that has passed all checks.
    pub(crate) fn handle_advert(
        &mut self,
        now: Instant,
        family: Family,
        from: IpAddr,
        advert: &Advert<'_>,
        out: &mut Out<'_>,
    ) {
        let is_dealt_with = self.receive_pair_advert(now, from, advert, out);
        let is_backup = self.state() == State::Backup;
        let Some(election) = self.election(family) else { return };
        if is_dealt_with {
            return election.count_advert(advert);
        }
        let successor = election.successor_of(now, from);
        election.record_advert(now, from, advert);
        if let Some(successor) = successor
            && advert.priority <= Priority::LEAST
            && advert.priority < successor.priority
            && is_backup
        {
            // The successor's advert arrived before the last one of the previous router, which has
            // stopped or is unfit.
            election.heard = Some(successor);
            return;
        }
        if self.disputes.update(now, from, advert) {
            self.anomalies.priorities.record(now, from);
        }
        match self.state() {
            State::Init { .. } | State::Releasing { then: AfterRelease::Init, .. } => {}
            State::Backup | State::Releasing { then: AfterRelease::Backup, .. } => {
                let heard = Heard { from, priority: advert.priority, at: now };
                self.advert_in_backup(family, heard, advert.interval, out);
            }
            State::Active => self.advert_in_active(now, family, from, advert, out),
        }
    }

    pub(super) fn advert_in_backup(
        &mut self,
        family: Family,
        heard: Heard,
        interval: Centis,
        out: &mut Out<'_>,
    ) {
        let Heard { from, priority, at: now } = heard;
        let (_, theirs) = self.ranks_against(from, priority);
        let is_release = priority == Priority::RELEASE;
        if !self.is_leased() {
            let holder = Some(theirs).filter(|_| !is_release && self.rival(from).is_some());
            self.recheck_if_better(now, holder, out);
        }
        // That may have ended the recovery delay of this host.
        let (own, _) = self.ranks_against(from, priority);
        let (policy, is_confirmed) = (self.takeover_policy(), self.health.is_confirmed());
        let mut advantage = if is_release {
            None
        } else {
            // Even without preemption the addresses do not stay on a host whose health is worse.
            self.takeover.decide(now, policy, (own, theirs), is_confirmed)
        };
        self.pairing.asks_to_preempt =
            advantage == Some(Advantage::Preference) && self.departure.is_automatic();
        let asks = advantage == Some(Advantage::Health) || self.pairing.asks_to_preempt;
        if asks && self.does_holder_decide(now) {
            self.repeat_intent();
            advantage = None;
        }

        let releasing = matches!(self.state(), State::Releasing { .. });
        let Some(election) = self.election(family) else { return };
        if releasing {
            election.learned = interval;
            return;
        }
        if is_release {
            return election.start_skew_timer(now);
        }
        match advantage {
            Some(Advantage::Health) => election.shorten_down_timer(now),
            // The timer runs on, so this node takes over although it hears adverts.
            Some(Advantage::Preference) => {}
            None => election.start_down_timer(now, interval),
        }
    }

    fn advert_in_active(
        &mut self,
        now: Instant,
        family: Family,
        from: IpAddr,
        advert: &Advert<'_>,
        out: &mut Out<'_>,
    ) {
        if !self.is_leased() && self.rival(from).is_some() && advert.priority != Priority::RELEASE {
            self.connections.record_returned_holder(now, &self.lifecycle);
        }
        let source = out.source(self.port, family);
        let (rank, theirs) = self.ranks_against(from, advert.priority);
        let rival = match advert.priority {
            Priority::RELEASE => Rival::Released,
            _ => Election::compare(rank, source, from, theirs),
        };
        let disputed = rival == Rival::Worse && !self.is_leased();
        let rival = if disputed && self.must_give_way(now, source, from, advert, out) {
            Rival::Better
        } else {
            rival
        };
        let own = rank.effective();
        match rival {
            Rival::Better if !self.is_leased() => {
                self.yield_to_better(now, family, from, advert, out);
            }
            Rival::Released | Rival::Worse | Rival::Better => {
                self.reassert_family(now, family, own, out);
                // A holder that wakes from a pause says goodbye long after its gate has closed.
                let is_late_release =
                    rival == Rival::Released && self.is_leased() && self.rival(from).is_some();
                if !is_late_release
                    && !self.lifecycle.has_just_changed(now)
                    && self.anomalies.rival.record(now, from)
                {
                    self.note_advert(now, from, message::Advert::Rival(Some(advert.priority)), out);
                }
                if is_late_release {
                    self.end_rivalry(from);
                }
                self.announce_against_rival(now);
            }
        }
    }

    /// Gives way to a better Active router (§6.4.3). One last advert tells it that clients may have
    /// learned our MAC address, so that it announces the addresses again.
    fn yield_to_better(
        &mut self,
        now: Instant,
        family: Family,
        from: IpAddr,
        advert: &Advert<'_>,
        out: &mut Out<'_>,
    ) {
        let own = self.effective_priority();
        self.send(family, own, out);
        let how = match advert.priority.cmp(&own) {
            Ordering::Equal => Better::Address(own),
            Ordering::Greater if !self.is_fit() => Better::Fit,
            Ordering::Greater => Better::Priority(advert.priority, own),
            Ordering::Less => Better::Health(None),
        };
        let why = Reason::Outranked { by: out.name(from), how, problems: why::problems(self) };
        if let [election] = self.elections.as_mut_slice() {
            election.start_down_timer(now, advert.interval);
            self.leave_connections(now, &why, out);
            self.enter(now, State::Backup, why, out);
            return;
        }
        // The peers of the other family have heard no better router. They get priority 0 once the
        // addresses are gone.
        if let Some(election) = self.election(family) {
            election.learned = advert.interval;
        }
        self.release(now, AfterRelease::Backup, why, out);
    }

    /// Called when an Active node appears to be worse. Returns whether this node must give way all
    /// the same, because of a dispute that the other node wins by its advertised priority.
    fn must_give_way(
        &mut self,
        now: Instant,
        source: Option<IpAddr>,
        from: IpAddr,
        advert: &Advert<'_>,
        out: &mut Out<'_>,
    ) -> bool {
        let advertised = |priority| Rank::reported(priority, priority);
        let (own, theirs) = (advertised(self.effective_priority()), advertised(advert.priority));
        let is_rival = self.rival(from).is_some();
        if !is_rival || Election::compare(own, source, from, theirs) != Rival::Better {
            return false;
        }
        if !self.disputes.record(now, from, advert.priority, self.config.interval.duration()) {
            return false;
        }
        if now < self.since() + self.config.interval.duration() {
            // This may be the last advert of a node that has just given way. Nobody would serve.
            return false;
        }
        if self.anomalies.priorities.record(now, from) {
            self.note_advert(now, from, message::Advert::PrioritiesDiffer, out);
        }
        true
    }
}
