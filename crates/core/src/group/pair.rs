//! Passes the messages of the other nodes to the [rules for pairs](crate::parts::pair), and makes the
//! transitions that those demand.

use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::message;
use vipd_data::status::reason::{LossReason, Reason};
use vipd_formats::types::{Centis, Family, Instant, Mac, Priority, VoterIx};
use vipd_formats::wire::client_probe::{Answer, Packet};
use vipd_formats::wire::peer::name_hash;
use vipd_formats::wire::peer::pair::{PairContent, PairRole, PairState};

use crate::parts::lifecycle::{AfterRelease, State};
use crate::parts::out::Out;
use crate::parts::pair::{HolderNews, Own, PairPeer, Ruling};
use crate::parts::vrrp::anomalies::{Anomaly, peer_conflict_lifetime};
use crate::parts::vrrp::election::Heard;

use super::{Group, why};

impl Group {
    pub(super) fn own(&self) -> Own {
        let rank = self.rank();
        let mut families = self.router.families();
        Own {
            state: self.state(),
            since: self.since(),
            transition: self.lifecycle.transition(),
            is_resuming: self.lifecycle.is_resuming(),
            is_suspended: self.connections.is_suspended(),
            may_take: self.may_take(),
            has_client_probe: self.config.client_probe,
            priority: self.router.priority(),
            rank,
            policy: self.takeover_policy(),
            families: [families.next(), families.next()],
            interval: self.config.interval,
            learned_interval: self.router.learned_interval(&self.config),
            silent_since: self.router.last_advert().unwrap_or_default().max(self.since()),
            down_at: self.router.down_at(rank.effective()),
        }
    }

    // ---- sending ----

    /// Sends the intent and the state. Call this at the end of each step that may have changed the group.
    pub(crate) fn send_to_peers(&mut self, now: Instant, out: &mut Vec<Action>) {
        if !self.is_retired() {
            let is_pair_backup = !self.is_leased() && self.state() == State::Backup;
            let wants = is_pair_backup && (self.is_confirmed() || self.pair.asks_to_preempt());
            self.pair.send_intent(wants, &self.fitness, out);
        }

        let own = if self.pair.peers().is_empty() { None } else { Some(self.own()) };
        self.pair.send_state(now, own.as_ref(), out);
    }

    /// Sends the state, unless the adverts of this node carry it at least every `period`.
    pub(crate) fn repeat_state(&mut self, period: Duration) {
        if !self.is_active() || self.config.interval.duration() > period {
            self.pair.repeat_state();
        }
    }

    pub(super) fn ask_if_due(&mut self, now: Instant, out: &mut Out<'_>) {
        if !self.pair.may_be_paired() {
            return;
        }
        let own = self.own();
        let Some(delay) = self.pair.ask_if_due(now, &own) else { return };

        if self.pair.pings_hidden_holder() {
            self.ping_address(self.conflict(now).map_or(Mac::BROADCAST, |(_, mac)| mac), out);
        }
        if self.is_active() {
            return;
        }

        if delay > own.learned_interval {
            // This host was paused. If the holder was, too, it needs a moment to answer.
            self.router.restart_down_timers(now.before(2 * own.learned_interval));
        }
        self.pair.look_for_unheard_holder(now, &self.config, &self.router, out);
        if now >= own.other_gate_closes_at() {
            self.ping_address(Mac::BROADCAST, out);
        }
    }

    fn ping_address(&self, mac: Mac, out: &mut Out<'_>) {
        if let Some(ifindex) = self.router.port()
            && let Some(source) = out.source(self.router.port(), Family::V4)
            && let Some(target) = self.config.addresses.iter().map(|a| a.ip).find(IpAddr::is_ipv4)
        {
            let ping = Packet { source, target, mac, port: None };
            out.push(Action::ProbeIp(ifindex, ping));
        }
    }

    /// Another machine has answered a probe for an address of the group, whose clients use `port`.
    pub(crate) fn probe_answered(
        &mut self,
        now: Instant,
        (ip, port): (IpAddr, u16),
        answer: Answer,
        out: &mut Out<'_>,
    ) {
        if self.state() != State::Backup {
            return;
        }

        if let Answer::Neighbour(mac) = answer {
            self.pair.try_stranger((ip, port), mac, &self.router, out);
        } else if answer == Answer::Accepted(port)
            && self.pair.follow_stranger(now, &mut self.router)
        {
            self.note(now, message::Neighbour::ServedByStranger(ip), out);
        }
    }

    // ---- receiving ----

    /// Handles an advert. Returns whether the rules for pairs have dealt with it.
    pub(super) fn receive_pair_advert(
        &mut self,
        heard: Heard,
        interval: Centis,
        out: &mut Out<'_>,
    ) -> bool {
        let Heard { from, priority, at: now } = heard;
        let mut peers = self.pair.peers().iter();
        let Some(ix) = peers.position(|peer| out.is_of_node(from, &peer.name)) else {
            return false;
        };

        if priority == Priority::RELEASE {
            if !self.is_active() {
                return false;
            }
            self.end_contest(now, ix, out);
            return self.pair.peers()[ix].state(now).is_some();
        }

        self.excuse_outage(now, ix);
        if !self.pair.record_advert(now, ix, Family::of(from), interval) {
            return false;
        }
        if self.is_active() {
            self.contest(ix, heard, None, out)
        } else {
            self.pair.is_doubted(now, ix, &self.own())
        }
    }

    /// Takes what another node has sent about the group.
    pub(crate) fn receive_pair(
        &mut self,
        now: Instant,
        from: VoterIx,
        content: PairContent,
        out: &mut Out<'_>,
    ) {
        let Some(ix) = self.pair.peers().iter().position(|peer| peer.node == from) else { return };
        if let PairContent::State(state) = content {
            self.receive_state(now, ix, state, out);
        }
        self.carry_out(now, content, out);
    }

    fn receive_state(&mut self, now: Instant, ix: usize, state: PairState, out: &mut Out<'_>) {
        self.excuse_outage(now, ix);
        self.pair.record_state(now, ix, state, &mut self.router.anomalies.dropped, out);
        let peer = &self.pair.peers()[ix];
        self.router.correct_priority(&peer.name, state.priority, out);

        let heard = Heard { from: peer.address, priority: state.effective, at: now };
        match (self.is_active(), state.role) {
            (true, PairRole::Holder) => {
                self.contest(ix, heard, Some(&state), out);
            }
            (true, PairRole::Releasing) => {}
            (true, _) => {
                self.end_contest(now, ix, out);
                self.pair.hear_backup(now, self.since());
            }
            (false, PairRole::Holder | PairRole::Releasing) => {
                self.hear_holder(now, ix, &state, out);
            }
            (false, role) => self.hear_vacancy(now, ix, role, out),
        }
    }

    /// If this host has had no network since it last heard a node, its checks get the time to pass
    /// again. Otherwise the clients would go to the host whose checks happen to run first.
    fn excuse_outage(&mut self, now: Instant, ix: usize) {
        if let Some(since) =
            self.pair.outage_since(ix, &self.lifecycle, self.connections.is_suspended())
        {
            self.health.excuse_failures(since..now);
        }
    }

    fn hear_holder(&mut self, now: Instant, ix: usize, state: &PairState, out: &mut Out<'_>) {
        match self.pair.hear_holder(now, ix, state, &self.own()) {
            HolderNews::FailedAt(at) => {
                self.router.each_election(|election| election.backdate_down_timer(at));
            }
            HolderNews::Advert { interval, is_proven } => {
                self.follow(now, ix, state.effective, interval, out);
                if is_proven {
                    self.observe_successor(now, Some(now), out);
                }
            }
            HolderNews::Health => {
                let (_, theirs) =
                    self.ranks_against(self.pair.peers()[ix].address, state.effective);
                self.recheck_if_better(now, Some(theirs), out);
            }
        }
    }

    /// Neither this node nor the other one serves.
    fn hear_vacancy(&mut self, now: Instant, ix: usize, role: PairRole, out: &mut Out<'_>) {
        if matches!(role, PairRole::Released | PairRole::HandedOver) {
            self.follow(now, ix, Priority::RELEASE, self.config.interval, out);
        }

        // A holder whose link was down for a moment still has its clients.
        let returns =
            self.connections.is_suspended() && self.pair.are_others_backups(now, self.since());
        if self.state() == State::Backup && (role == PairRole::HandedOver || returns) {
            self.router.each_election(|election| election.expire(now));
        }
    }

    /// Acts as if an advert of the other node had arrived in each family.
    fn follow(
        &mut self,
        now: Instant,
        ix: usize,
        priority: Priority,
        interval: Centis,
        out: &mut Out<'_>,
    ) {
        for family in self.router.families() {
            let Some(election) = self.router.election(family) else { continue };
            let peer = &self.pair.peers()[ix];
            let source = election.heard.map(|heard| heard.from);
            let from = source.filter(|ip| out.is_of_node(*ip, &peer.name)).unwrap_or(peer.address);
            if priority == Priority::RELEASE && election.successor_of(now, from).is_some() {
                continue;
            }

            let heard = Heard { from, priority, at: now };
            election.heard = Some(heard);
            if self.lifecycle.state() == State::Backup {
                self.advert_in_backup(family, heard, interval, out);
            } else {
                election.learned = interval;
            }
        }
    }

    // ---- two holders ----

    /// Stays or gives way when another node serves, too, as its `state` or else an advert shows. Returns
    /// `false` if VRRP's own rules must decide.
    fn contest(
        &mut self,
        ix: usize,
        heard: Heard,
        state: Option<&PairState>,
        out: &mut Out<'_>,
    ) -> bool {
        let Heard { from, priority, at: now } = heard;
        let own = self.own();
        let ranks = self.ranks_against(from, priority);
        let was_contested = self.pair.is_contested(now, ix);
        let ruling = match state {
            Some(state) => {
                self.pair.contest_by_state(now, ix, state, &own, ranks, &mut self.addresses)
            }
            None => self.pair.contest_by_advert(now, ix, &own, ranks, &mut self.addresses),
        };

        let has_returned = !was_contested && self.pair.is_contested(now, ix);
        if has_returned && !self.pair.has_replaced_heard_holder() {
            self.connections.record_returned_holder(now, &self.lifecycle);
        }
        if ruling != Ruling::Ignore && state.is_some_and(|state| !state.gets_messages) {
            self.ping_address(Mac::BROADCAST, out);
        }

        let Ruling::GiveWay(how) = ruling else { return ruling != Ruling::ByVrrp };
        let by = out.name(self.pair.peers()[ix].address);
        self.become_backup(now, Reason::Outranked { by, how, problems: why::problems(self) }, out);
        self.follow(now, ix, priority, self.config.interval, out);
        self.pair.concede(ix);
        true
    }

    fn end_contest(&mut self, now: Instant, ix: usize, out: &mut Out<'_>) {
        if !self.pair.end_contest(now, ix, &mut self.addresses) {
            return;
        }

        self.router.anomalies.conflict = Anomaly::default();
        self.router.anomalies.two_holders = Anomaly::default();
        if !self.lifecycle.has_just_changed(now) {
            self.note(now, message::Pair::GaveWay(&out.name(self.pair.peers()[ix].address)), out);
        }
    }

    /// Whether another node answers for the addresses, but cannot be told anything.
    pub(super) fn has_hidden_rival(&self, now: Instant) -> bool {
        self.pair.may_be_paired()
            && self.router.anomalies.has_peer_conflict(now, self.config.interval)
            && !self.pair.is_heard(now)
    }

    // ---- moves and drills ----

    /// An operator has ordered a move or a drill on this host.
    pub(crate) fn order_pair(&mut self, now: Instant, order: PairContent, out: &mut Out<'_>) {
        for peer in self.pair.peers() {
            out.push(self.pair.message(peer.node, order));
        }
        self.carry_out(now, order, out);
    }

    fn carry_out(&mut self, now: Instant, order: PairContent, out: &mut Out<'_>) {
        let may_release = self.is_active() && !self.is_in_maintenance();
        match order {
            PairContent::Move(to) => {
                match self.pair.peers().iter().find(|peer| name_hash(&peer.name) == to) {
                    None => self.watch_gap(now),
                    Some(&PairPeer { node, .. }) if may_release => {
                        self.pair.pending.order(now, node);
                        self.pair.ask_for_states();
                    }
                    Some(_) => {}
                }
            }
            PairContent::Drill if may_release => {
                self.note(now, message::Operator::Drill { group: &self.config.name }, out);
                let why = Reason::LeaseLost { why: LossReason::Drill, silent: Vec::new() };
                self.release(now, AfterRelease::Backup, why, out);
            }
            PairContent::Drill | PairContent::State(_) => {}
        }
        self.settle(now, out);
    }

    /// How much longer than usual this host waits after a release, because the other node has to
    /// notice that by itself.
    pub(super) fn pause_after_release(&self, now: Instant) -> Duration {
        let is_unheard = self.lifecycle.is_in_drill() || self.has_hidden_rival(now);
        if is_unheard { peer_conflict_lifetime(self.config.interval) } else { Duration::ZERO }
    }
}
