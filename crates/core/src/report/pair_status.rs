//! The status of nodes that share a key and have no lease.

use std::time::Duration;

use vipd_data::message::Pair;
use vipd_data::status::{Condition, DaemonState, PairStatus};
use vipd_formats::types::{Family, Instant, VoterIx};
use vipd_formats::wire::peer::pair::Adverts;

use crate::group::Group;
use crate::parts::pair::{PairPeer, SILENCE};

use super::snapshot::View;

/// A new file reaches the other node, and its next message returns, within this time.
const ROLLOUT_TIME: Duration = Duration::from_secs(2);

pub(super) fn pair_status(group: &Group) -> Option<PairStatus> {
    if group.pair.peers().is_empty() {
        return None;
    }
    let paired = group.pair.peers().iter().filter(|peer| peer.is_paired());
    let nodes = paired.map(|peer| peer.name.clone()).collect();
    Some(PairStatus { nodes, preempt: group.config.preempt })
}

impl View<'_> {
    /// Whether vipd runs on another node; `None` if that is not known, or if the node is a voter.
    pub(super) fn daemon_state(&self, now: Instant, node: VoterIx) -> Option<DaemonState> {
        if self.host.lease().is_some() || !self.host.config().has_channel() {
            return None;
        }
        match self.host.contacts.of(node) {
            Some(contact) if contact.is_running(now) => Some(DaemonState::Running),
            _ if self.refused.get(now, node).is_some() => Some(DaemonState::Refused),
            Some(contact) if contact.has_stopped => Some(DaemonState::Stopped),
            None if now < self.listens_since() + SILENCE => None,
            Some(_) | None => Some(DaemonState::Silent),
        }
    }

    pub(super) fn is_running(&self, now: Instant, node: VoterIx) -> bool {
        self.host.contacts.of(node).is_some_and(|contact| contact.is_running(now))
    }

    fn listens_since(&self) -> Instant {
        self.host.started().max(self.host.contacts.loaded_at())
    }

    pub(super) fn has_same_file(&self, now: Instant, node: VoterIx) -> Option<bool> {
        let contact = self.host.contacts.of(node).filter(|contact| contact.is_running(now))?;
        Some(contact.file == self.host.config().file_hash())
    }

    /// The condition for another node that is silent or has another file.
    pub(super) fn daemon_condition(&self, now: Instant, ix: VoterIx) -> Option<Condition> {
        let (node, port) = (&*self.host.voter_name(ix), self.host.config().port);
        let contact = self.host.contacts.of(ix);
        let since = contact.map_or(self.listens_since(), |contact| contact.last);
        let state = self.daemon_state(now, ix)?;
        let peer = self.host.peers.iter().find(|peer| peer.name == node)?;
        let holds = |group| self.host.active_node(now, group).as_deref() == Some(node);
        let is_advertising =
            peer.last_advert > Some(since + SILENCE / 2) && self.host.groups().values().any(holds);
        let fact = match state {
            DaemonState::Refused => return None,
            DaemonState::Running => {
                let since = contact?.file_since;
                let differs = !self.has_same_file(now, ix)? && now >= since + ROLLOUT_TIME;
                return differs.then(|| Condition::new(since, Pair::FileDiffers(node)));
            }
            _ if is_advertising => Pair::OnlyAdverts { node, from: peer.ip, port },
            DaemonState::Stopped => Pair::Stopped(node),
            DaemonState::Silent if contact.is_some() => Pair::Vanished(node),
            DaemonState::Silent => Pair::Silent { node, from: peer.ip, port },
        };
        Some(Condition::new(since, fact))
    }

    /// What is wrong between this node and another one of a pair.
    pub(super) fn pair_condition(
        &self,
        now: Instant,
        group: &Group,
        peer: &PairPeer,
    ) -> Option<Condition> {
        let (config, node, me) = (self.host.config(), &*peer.name, self.host.name());
        let contact = self.host.contacts.of(peer.node).filter(|contact| contact.is_running(now))?;
        if peer.is_plain {
            return Some(Condition::new(contact.since, Pair::Plain(node)));
        }
        let state = peer.state(now)?;
        let own = config.nodes[self.host.me().index()].address;
        if !state.gets_messages && now >= peer.reception_since + SILENCE / 2 {
            let fact = Pair::Deaf { node, from: own, port: config.port };
            return Some(Condition::new(peer.reception_since, fact));
        }
        let has_ipv6 = group.config.families().any(|family| family == Family::V6);
        let transport = group.config.transport;
        if state.adverts == Adverts::Missing && group.is_active() {
            let fact = Pair::AdvertsFiltered {
                sender: me,
                from: own,
                receiver: node,
                has_ipv6,
                transport,
            };
            return Some(Condition::new(peer.reception_since, fact));
        }
        let since = group.config.families().find_map(|f| peer.lacks_adverts_since(now, f))?;
        let fact = Pair::AdvertsFiltered {
            sender: node,
            from: peer.address,
            receiver: me,
            has_ipv6,
            transport,
        };
        Some(Condition::new(since, fact))
    }
}
