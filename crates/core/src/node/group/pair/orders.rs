//! Moves and drills of a pair.

use std::time::Duration;

use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::pair::PairContent;

use crate::monitoring::message;
use crate::monitoring::status::reason::{LossReason, Reason};
use crate::node::event::decisions::name_hash;
use crate::node::group::{AfterRelease, Group};
use crate::node::out::Out;
use crate::vrrp::anomalies::peer_conflict_lifetime;

use super::PairPeer;

impl Group {
    /// Takes what another node has sent about the group.
    pub(crate) fn receive_pair(
        &mut self,
        now: Instant,
        from: VoterIx,
        content: PairContent,
        out: &mut Out<'_>,
    ) {
        let Some(ix) = self.pair_peers().iter().position(|peer| peer.node == from) else { return };
        if let PairContent::State(state) = content {
            self.receive_state(now, ix, state, out);
        }
        self.carry_out(now, content, out);
    }

    /// An operator has ordered a move or a drill on this host.
    pub(crate) fn order_pair(&mut self, now: Instant, order: PairContent, out: &mut Out<'_>) {
        for peer in self.pair_peers() {
            out.push(self.pair_message(peer.node, order));
        }
        self.carry_out(now, order, out);
    }

    fn carry_out(&mut self, now: Instant, order: PairContent, out: &mut Out<'_>) {
        let may_release = self.is_active() && !self.is_in_maintenance();
        match order {
            PairContent::Move(to) => {
                match self.pair_peers().iter().find(|peer| name_hash(&peer.name) == to) {
                    None => self.watch_gap(now),
                    Some(&PairPeer { node, .. }) if may_release => {
                        self.pairing.pending.order(now, node);
                        self.ask_for_states();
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
    pub(in crate::node::group) fn pause_after_release(&self, now: Instant) -> Duration {
        let is_unheard = self.lifecycle.is_in_drill() || self.has_hidden_rival(now);
        if is_unheard { peer_conflict_lifetime(self.config.interval) } else { Duration::ZERO }
    }

    /// Whether another node answers for the addresses, but cannot be told anything.
    pub(in crate::node::group) fn has_hidden_rival(&self, now: Instant) -> bool {
        let hears = |peer: &PairPeer| peer.state(now).is_some_and(|state| state.gets_messages);
        self.may_be_paired()
            && self.router.anomalies.has_peer_conflict(now, self.config.interval)
            && !self.pair_peers().iter().any(hears)
    }
}
