//! When a node of a pair sends its state, and what it does with that of another one.

use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::types::{Centis, Family, Instant, Mac, Priority, VoterIx};
use vipd_formats::wire::client_probe::Packet;
use vipd_formats::wire::peer::pair::{Claim, PairContent, PairEntry, PairRole, PairState};
use vipd_formats::wire::peer::{Entry, Payload};
use vipd_formats::wire::vrrp::Advert;

use crate::addresses::vips::Muted;
use crate::node::event::Action;
use crate::node::group::{Group, State, Transition};
use crate::node::out::Out;
use crate::vrrp::election::Heard;
use crate::vrrp::router::GATE_INTERVALS;

use super::{CONTACT_TIME, HolderAnswer, PairPeer, SILENCE};

/// The time between two questions for the state of a node that is missed.
const ASK_INTERVAL: Duration = Duration::from_millis(25);
/// How often a holder pings another one that it does not hear.
const PING_INTERVAL: Duration = Duration::from_millis(50);
/// For how long a holder that may be cut off goes on asking.
const MAX_ASKING_TIME: Duration = Duration::from_secs(30);
/// The client probe needs at least this long to find that a holder does not answer.
const PROBE_DELAY: Duration = Duration::from_millis(1200);

/// Why this node sends its state at the end of the step. A later variant includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outgoing {
    #[default]
    IfChanged,
    Routine,
    /// The state of a holder counts as an advert.
    Advert,
    Question,
    Release,
}

impl Group {
    // ---- sending ----

    pub(super) fn queue_state(&mut self, why: Outgoing) {
        self.pairing.outgoing = self.pairing.outgoing.max(why);
    }

    /// This node sends an advert with this priority.
    pub(in crate::node::group) fn mirror_advert(&mut self, priority: Priority) {
        let is_release = priority == Priority::RELEASE;
        self.queue_state(if is_release { Outgoing::Release } else { Outgoing::Advert });
    }

    /// Sends the state, unless the adverts of this node carry it at least every `period`.
    pub(crate) fn repeat_state(&mut self, period: Duration) {
        if !self.is_active() || self.config.interval.duration() > period {
            self.queue_state(Outgoing::Routine);
        }
    }

    pub(crate) fn ask_for_states(&mut self) {
        self.queue_state(Outgoing::Question);
    }

    /// Call this at the end of each step that may have changed the group.
    pub(crate) fn send_state(&mut self, now: Instant, out: &mut Vec<Action>) {
        if !self.pair_peers().is_empty() && self.may_take() {
            self.pairing.able_since.get_or_insert(now);
        } else {
            self.pairing.able_since = None;
        }

        let why = std::mem::take(&mut self.pairing.outgoing);
        for ix in 0..self.pair_peers().len() {
            let mut state = self.state_for(now, &self.pairing.peers[ix]);
            let has_changed = self.pairing.peers[ix].sent.replace(state) != Some(state);
            if !has_changed && why == Outgoing::IfChanged {
                continue;
            }
            let peer = &self.pairing.peers[ix];
            state.asks = why == Outgoing::Question;
            if state.role.has_addresses() {
                state.interval = (why >= Outgoing::Advert).then_some(self.config.interval);
            } else if why == Outgoing::Release {
                let release = PairState { role: self.release_for(peer), ..state };
                out.push(self.pair_message(peer.node, PairContent::State(release)));
            }
            out.push(self.pair_message(peer.node, PairContent::State(state)));
        }
    }

    pub(super) fn pair_message(&self, to: VoterIx, content: PairContent) -> Action {
        let payload = Payload::Pair(PairEntry { group: self.pairing.group, content });
        Action::Send { to, entry: Entry::general(payload) }
    }

    pub(super) fn state_for(&self, now: Instant, peer: &PairPeer) -> PairState {
        let role = match self.state() {
            State::Active => PairRole::Holder,
            State::Releasing { .. } => PairRole::Releasing,
            State::Init { .. } if self.lifecycle.is_resuming() => PairRole::Holder,
            State::Backup if self.may_take() => PairRole::Backup,
            State::Backup | State::Init { .. } => PairRole::Unable,
        };
        let (rank, policy) = (self.rank(), self.takeover_policy());
        PairState {
            role,
            claim: if self.has_lapsed(now) { Claim::Lapsed } else { self.pairing.claim },
            adverts: peer.reception(now, self.router.elections().iter().map(|e| e.family)),
            priority: self.router.priority(),
            effective: rank.effective(),
            conflicts: rank.conflicts(),
            asks: false,
            preempts: policy.preempt_after == Some(Duration::ZERO),
            is_isolated: self.pairing.surroundings.is_isolated,
            gets_messages: peer.state(now).is_some(),
            interval: None,
        }
    }

    /// The skew time lets the best of several backups go first. A known successor need not wait.
    fn release_for(&self, peer: &PairPeer) -> PairRole {
        let is_mutual =
            matches!(self.lifecycle.transition(), Transition::Mutual | Transition::GaveWayToDeaf);
        let is_successor = match self.pairing.successor {
            Some(successor) => successor == peer.node,
            None => self.pair_peers().len() == 1 && !is_mutual,
        };
        if is_successor { PairRole::HandedOver } else { PairRole::Released }
    }

    // ---- asking ----

    /// When to ask the others for their states. Thus a short cut that has ended causes no takeover, and
    /// a second holder learns of the first one as soon as it can.
    pub(super) fn ask_at(&self) -> Option<Instant> {
        if !self.may_be_paired() {
            return None;
        }
        let (from, until) = match self.state() {
            State::Backup if self.may_take() => {
                let overdue = self.silent_since() + self.router.learned_interval() * 3 / 2;
                (
                    if self.connections.is_suspended() { self.since() } else { overdue },
                    self.silent_at()?,
                )
            }
            State::Active if self.addresses.muted == Muted::All => {
                return Some(self.pairing.asked_at.next_multiple(PING_INTERVAL));
            }
            State::Active if self.pairing.surroundings.is_isolated => {
                let from = self.since().max(self.pairing.isolated_since);
                (from, from + MAX_ASKING_TIME)
            }
            State::Active => {
                let from = self.pairing.quiet?.since;
                (from, from + MAX_ASKING_TIME)
            }
            State::Backup | State::Init { .. } | State::Releasing { .. } => return None,
        };
        let mut at = from.max(self.pairing.asked_at).next_multiple(ASK_INTERVAL);
        if !self.is_active() && self.pairing.asked_at < self.other_gate_closes_at() {
            // The skew time may be too short for another turn.
            at = at.min(self.other_gate_closes_at());
        }
        (at < until).then_some(at)
    }

    fn silent_since(&self) -> Instant {
        self.router.last_advert().unwrap_or_default().max(self.since())
    }

    /// By this time, the kernel of a holder whose vipd has died has stopped serving.
    pub(super) fn other_gate_closes_at(&self) -> Instant {
        self.silent_since() + GATE_INTERVALS * self.router.learned_interval()
    }

    pub(in crate::node::group) fn ask_if_due(&mut self, now: Instant, out: &mut Out<'_>) {
        let Some(at) = self.ask_at().filter(|at| now >= *at) else { return };
        self.pairing.asked_at = now;
        self.ask_for_states();
        if self.addresses.muted == Muted::All {
            self.ping_address(self.conflict(now).map_or(Mac::BROADCAST, |(_, mac)| mac), out);
            if now > at + PING_INTERVAL {
                // This host was paused, and has asked nothing.
                self.await_next_echo(now);
            }
        }
        if self.is_active() {
            return;
        }

        // The timers also run while this host may not take the group.
        let due = at.max(self.pairing.able_since.unwrap_or(now));
        if now > due + self.router.learned_interval() {
            // This host was paused. If the holder was, too, it needs a moment to answer.
            self.router.restart_down_timers(now.before(2 * self.router.learned_interval()));
        }
        self.look_for_unheard_holder(now, out);
        if now >= self.other_gate_closes_at() {
            self.ping_address(Mac::BROADCAST, out);
        }
    }

    pub(super) fn ping_address(&self, mac: Mac, out: &mut Out<'_>) {
        if let Some(ifindex) = self.router.port()
            && let Some(source) = out.source(self.router.port(), Family::V4)
            && let Some(target) = self.config.addresses.iter().map(|a| a.ip).find(IpAddr::is_ipv4)
        {
            let ping = Packet { source, target, mac, port: None };
            out.push(Action::ProbeIp(ifindex, ping));
        }
    }

    // ---- receiving ----

    /// Takes an advert. Returns whether the rules for pairs have dealt with it.
    pub(in crate::node::group) fn receive_pair_advert(
        &mut self,
        now: Instant,
        from: IpAddr,
        advert: &Advert<'_>,
        out: &mut Out<'_>,
    ) -> bool {
        let mut peers = self.pair_peers().iter();
        let Some(ix) = peers.position(|peer| out.is_of_node(from, &peer.name)) else {
            return false;
        };
        if advert.priority == Priority::RELEASE {
            return self.is_active() && self.end_contest(now, ix, out);
        }
        self.excuse_outage(now, ix);
        let peer = &mut self.pairing.peers[ix];
        peer.record_advert(now, Family::of(from), advert.interval);
        if peer.is_plain {
            return false;
        }
        if self.is_active() {
            return self.contest_by_advert(now, ix, from, advert, out);
        }
        self.is_doubted(now, ix)
    }

    pub(super) fn receive_state(
        &mut self,
        now: Instant,
        ix: usize,
        state: PairState,
        out: &mut Out<'_>,
    ) {
        self.excuse_outage(now, ix);
        let peer = &mut self.pairing.peers[ix];
        peer.record_state(now, state);
        self.router.correct_priority(&peer.name, state.priority, out);
        let dropped = self
            .router
            .anomalies
            .dropped
            .recent(now)
            .filter(|seen| out.is_of_node(seen.from, &peer.name));
        if let Some(seen) = dropped
            .filter(|seen| !state.role.has_addresses() || peer.last_advert() > seen.last + SILENCE)
        {
            // The files differed only for a moment.
            self.router.anomalies.dropped.end(seen.from);
        }
        if state.asks {
            self.queue_state(Outgoing::Advert);
        }
        match state.role {
            PairRole::Holder if self.is_active() => self.contest_by_state(now, ix, &state, out),
            PairRole::Releasing if self.is_active() => {}
            PairRole::Holder | PairRole::Releasing => self.hear_holder(now, ix, &state, out),
            PairRole::Unable | PairRole::Backup | PairRole::Released | PairRole::HandedOver => {
                if self.is_active() {
                    self.hear_backup(now, ix, out);
                } else {
                    self.hear_vacancy(now, ix, state.role, out);
                }
            }
        }
    }

    /// Another node is heard. If this host has had no network since the last time, its checks get the
    /// time to pass again. Otherwise the clients would go to the host whose checks happen to run first.
    fn excuse_outage(&mut self, now: Instant, ix: usize) {
        let peer = &self.pairing.peers[ix];
        let Some(last_heard) = peer.heard_at().map(|at| at.max(peer.last_advert())) else { return };

        let was_isolated = self.is_active() && self.pairing.isolated_since > last_heard;
        let had_no_link = self.connections.is_suspended() && self.since() > last_heard;
        if was_isolated || had_no_link {
            self.health.excuse_failures(last_heard..now);
        }
    }

    fn hear_holder(&mut self, now: Instant, ix: usize, state: &PairState, out: &mut Out<'_>) {
        let is_on_trial = self.lifecycle.transition() == Transition::GaveWayToDeaf;
        let answer = self.pairing.surroundings.holder;
        let is_poor = matches!(answer, HolderAnswer::Partial | HolderAnswer::Missing);
        let peer = &mut self.pairing.peers[ix];
        // A holder that gets the findings of the probe counts itself as unfit.
        peer.is_disproved |= !state.gets_messages
            && now >= peer.reception_since + CONTACT_TIME
            && (answer == HolderAnswer::Lost || (is_on_trial && is_poor));
        let failed_at = self.adverts_ended_at(now, ix).unwrap_or(now.before(PROBE_DELAY));
        if self.is_doubted(now, ix) {
            // A deadline in the past would look like a pause of this host.
            let failed_at =
                failed_at.max(now.before(GATE_INTERVALS * self.router.learned_interval()));
            self.router.each_election(|election| election.backdate_down_timer(failed_at));
        } else if let Some(interval) = state.interval {
            self.follow(now, ix, state.effective, interval, out);
            if !is_on_trial || answer == HolderAnswer::Full {
                self.observe_successor(now, Some(now), out);
            }
        } else {
            // The health of the holder may have changed between two adverts.
            let (_, theirs) = self.ranks_against(self.pairing.peers[ix].address, state.effective);
            self.recheck_if_better(now, Some(theirs), out);
        }
    }

    /// Neither this node nor the other one serves.
    fn hear_vacancy(&mut self, now: Instant, ix: usize, role: PairRole, out: &mut Out<'_>) {
        if matches!(role, PairRole::Released | PairRole::HandedOver) {
            self.follow(now, ix, Priority::RELEASE, self.config.interval, out);
        }
        // A holder whose link was down for a moment still has its clients.
        let returns = self.connections.is_suspended() && self.are_others_backups(now);
        if self.state() == State::Backup && (role == PairRole::HandedOver || returns) {
            self.router.each_election(|election| election.expire(now));
        }
    }

    /// Whether all other nodes have said that they do not serve, since this one got its role.
    pub(super) fn are_others_backups(&self, now: Instant) -> bool {
        self.pair_peers().iter().all(|peer| {
            peer.heard_at().is_some_and(|at| at >= self.since())
                && peer.state(now).is_some_and(|state| !state.role.has_addresses())
        })
    }

    /// Acts as if an advert of the other node had arrived in each family.
    pub(super) fn follow(
        &mut self,
        now: Instant,
        ix: usize,
        priority: Priority,
        interval: Centis,
        out: &mut Out<'_>,
    ) {
        for family in self.router.families() {
            let Some(election) = self.router.election(family) else { continue };
            let peer = &self.pairing.peers[ix];
            let source = election.heard.map(|heard| heard.from);
            let from = source.filter(|ip| out.is_of_node(*ip, &peer.name)).unwrap_or(peer.address);
            if priority == Priority::RELEASE && election.successor_of(now, from).is_some() {
                continue;
            }
            let (family, heard) = (election.family, Heard { from, priority, at: now });
            election.heard = Some(heard);
            if self.lifecycle.state() == State::Backup {
                self.advert_in_backup(family, heard, interval, out);
            } else {
                election.learned = interval;
            }
        }
    }

    /// The last advert of another node, if it is so recent that the client probe may have found the cause.
    fn adverts_ended_at(&self, now: Instant, ix: usize) -> Option<Instant> {
        let at = self.pairing.peers[ix].last_advert();
        (now < at + 2 * SILENCE + GATE_INTERVALS * self.router.learned_interval()).then_some(at)
    }

    pub(in crate::node::group) fn doubts_holder(&self, now: Instant) -> bool {
        let mut peers = self.pair_peers().iter().enumerate();
        peers.any(|(ix, peer)| peer.holding.lasts(now) && self.is_doubted(now, ix))
    }

    /// Whether the client probe contradicts another node that says that it serves. This node then
    /// neither waits for it nor gives way to it.
    pub(super) fn is_doubted(&self, now: Instant, ix: usize) -> bool {
        let (peer, own) = (&self.pairing.peers[ix], self.pairing.surroundings);
        let Some(state) = peer.state(now) else { return false };
        // A holder that is heard in both ways hands over by itself when it gets the probe's findings.
        let is_advertising =
            now < peer.last_advert() + GATE_INTERVALS * self.router.learned_interval();
        if !self.is_active() && (!self.may_take() || (state.gets_messages && is_advertising)) {
            return false;
        }
        let answers = matches!(own.holder, HolderAnswer::Full | HolderAnswer::Partial);
        // If adverts pass between two hosts that both reach nobody, the probe does not suit the network.
        let is_probe_useless = own.is_isolated && peer.is_advertising(now);
        // If its adverts have been filtered all along, the same may hold for the probe on both hosts. The
        // address would then move back and forth.
        let has_failed = own.holder == HolderAnswer::Lost
            && !self.is_active()
            && self.adverts_ended_at(now, ix).is_some();
        has_failed || peer.is_disproved || (state.is_isolated && !answers && !is_probe_useless)
    }
}
