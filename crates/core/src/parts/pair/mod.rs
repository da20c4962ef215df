//! The rules for pairs: groups without a lease and without `routers`, whose nodes share a key. They
//! also apply to more than two nodes.
//!
//! The nodes send each other their state over the authenticated channel. A holder does so with every
//! advert, and a backup takes that as one. Towards a node that sends no state, VRRP's own rules apply.
//!
//! | file | job |
//! |---|---|
//! | `peer` | what is known about another node |
//! | `sending`, `receiving` | when this node sends its state, and what that of another one means |
//! | `contest` | which of two holders gives way |
//! | `quiet` | when a holder does not announce the addresses, because clients may use another one |
//! | `unheard` | a holder that a firewall has hidden since this node started |
//! | `intents` | which backup asks for the group; nodes with a lease tell each other that, too |

mod contest;
mod intents;
mod peer;
mod quiet;
mod receiving;
mod sending;
mod unheard;

use std::net::IpAddr;
use std::time::Duration;

use vipd_data::status::rank::Rank;
use vipd_formats::types::{Centis, Family, Instant, Priority, VoterIx};
use vipd_formats::wire::peer::intent::Intent;
use vipd_formats::wire::peer::name_hash;
use vipd_formats::wire::peer::pair::Claim;

use crate::parts::health::handover::Pending;
use crate::parts::health::takeover::TakeoverPolicy;
use crate::parts::lifecycle::{State, Transition};
use crate::parts::vrrp::router::GATE_INTERVALS;

use quiet::Quiet;
use sending::Outgoing;

pub(crate) use contest::Ruling;
pub(crate) use peer::{PairPeer, SILENCE};
pub(crate) use receiving::HolderNews;

/// When a network works again, the nodes hear each other within this time. The kernel and the channel
/// each try once a second.
const CONTACT_TIME: Duration = Duration::from_millis(1500);

/// What the client probe knows about the networks of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Surroundings {
    /// On one of them, no machine answers this host.
    pub(crate) is_isolated: bool,
    /// A machine without vipd is known there, such as the gateway.
    pub(crate) has_neighbour: bool,
    pub(crate) holder: HolderAnswer,
}

/// How another holder answers the client probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum HolderAnswer {
    /// It is not asked, or its first answers are on their way.
    #[default]
    Unknown,
    Full,
    /// It answers ARP, but not what a client would send next.
    Partial,
    /// It does not answer, but the cause may be at this host.
    Missing,
    /// It has stopped answering, while a third machine answers.
    Lost,
}

/// What these rules need to know about the group on this node.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Copy, Debug)]
pub(crate) struct Own {
    pub(crate) state: State,
    pub(crate) since: Instant,
    pub(crate) transition: Transition,
    pub(crate) is_resuming: bool,
    pub(crate) is_suspended: bool,
    pub(crate) may_take: bool,
    pub(crate) has_client_probe: bool,
    pub(crate) priority: Priority,
    pub(crate) rank: Rank,
    pub(crate) policy: TakeoverPolicy,
    pub(crate) families: [Option<Family>; 2],
    pub(crate) interval: Centis,
    /// The interval of the holder.
    pub(crate) learned_interval: Duration,
    /// Since when this node has had its role without hearing an advert.
    pub(crate) silent_since: Instant,
    /// When VRRP considers the holder down.
    pub(crate) down_at: Option<Instant>,
}

impl Own {
    fn is_active(&self) -> bool {
        self.state == State::Active
    }

    /// For how long after an advert the gate of another holder stays open.
    fn other_gate_time(&self) -> Duration {
        GATE_INTERVALS * self.learned_interval
    }

    /// By this time, the kernel of a holder whose vipd has died has stopped serving.
    pub(crate) fn other_gate_closes_at(&self) -> Instant {
        self.silent_since + self.other_gate_time()
    }
}

/// What this node knew of the holder before it, when it last took the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Predecessor {
    #[default]
    Silent,
    /// No pause explains the takeover.
    StillHeard,
}

/// The state of these rules for one group. Its methods name another node by `ix`, the position in
/// [`Pair::peers`].
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug, Default)]
pub(crate) struct Pair {
    /// The hash of the group's name.
    group: u64,
    /// While a lease decides, these rules do not apply.
    is_leased: bool,
    /// The address of this node in the file.
    own_address: Option<IpAddr>,
    /// The other nodes; none without a key, or with `routers`. With a lease, they only send intents.
    peers: Vec<PairPeer>,
    sent_intent: Option<Intent>,
    pub(crate) pending: Pending,
    /// This backup is preferred, and leaves the move to the holder so that it can drain.
    asks_to_preempt: bool,
    /// The node to which this one has handed the group over.
    successor: Option<VoterIx>,
    claim: Claim,
    predecessor: Predecessor,
    quiet: Option<Quiet>,
    surroundings: Surroundings,
    /// The client probe is to ask the other machines at once.
    needs_probe: bool,
    /// When a machine last answered this host.
    answered_at: Instant,
    /// Since when no machine has answered this host.
    isolated_since: Instant,
    /// When another host last answered a ping for the first address.
    echo_at: Option<Instant>,
    /// Until when the gate of this holder is open, and when it was last found closed.
    gate_until: Instant,
    lapsed_at: Option<Instant>,
    /// When this node last asked the others for their states.
    asked_at: Instant,
    /// Since when nothing forbids this node to take the group.
    able_since: Option<Instant>,
    /// When it may next look for a holder that it has never heard.
    look_at: Instant,
    /// An unknown machine has accepted clients of the group.
    has_met_stranger: bool,
    outgoing: Outgoing,
}

impl Pair {
    /// Takes the nodes of a new file, and keeps what is known about those that stay.
    pub(crate) fn configure(&mut self, group: &str, own_address: IpAddr, peers: &[PairPeer]) {
        self.group = name_hash(group);
        self.own_address = Some(own_address);

        let new_number = |node| {
            let was = self.peers.iter().find(|was| was.node == node)?;
            Some(peers.iter().find(|is| is.name == was.name)?.node)
        };
        self.pending.renumber(new_number);
        self.successor = self.successor.and_then(new_number);

        for was in std::mem::replace(&mut self.peers, peers.to_vec()) {
            if let Some(is) = self.peers.iter_mut().find(|is| is.name == was.name) {
                *is = PairPeer { node: is.node, address: is.address, ..was };
            }
        }
    }

    pub(crate) fn set_leased(&mut self, is_leased: bool) {
        self.is_leased = is_leased;
    }

    pub(crate) fn has_replaced_heard_holder(&self) -> bool {
        self.predecessor == Predecessor::StillHeard
    }

    /// Whether a message with this hash of a name is about the group.
    pub(crate) fn is_named(&self, hash: u64) -> bool {
        self.group == hash
    }

    pub(crate) fn surroundings(&self) -> Surroundings {
        self.surroundings
    }

    /// The other nodes, if the file allows the rules for pairs.
    pub(crate) fn peers(&self) -> &[PairPeer] {
        if self.is_leased { &[] } else { &self.peers }
    }

    /// Whether the other nodes report to this one, with a lease or as a pair.
    pub(crate) fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    pub(crate) fn peer(&self, node: VoterIx) -> Option<&PairPeer> {
        self.peers().iter().find(|peer| peer.node == node)
    }

    /// Whether the file allows these rules, and no node is known to lack them.
    pub(crate) fn may_be_paired(&self) -> bool {
        !self.peers().is_empty() && !self.peers().iter().any(|peer| peer.is_plain)
    }

    /// Whether all other nodes followed these rules when they were last heard.
    pub(crate) fn is_paired(&self) -> bool {
        !self.peers().is_empty() && self.peers().iter().all(PairPeer::is_paired)
    }

    /// The vipd of another node runs. Unless it sends its state, VRRP's own rules apply to it.
    pub(crate) fn expect_state_of(&mut self, now: Instant, node: VoterIx) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.node == node) {
            peer.is_plain = peer.state(now).is_none();
        }
    }

    /// Whether the client probe is to ask the other machines at once. Returns that once.
    pub(crate) fn take_probe_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_probe)
    }

    pub(crate) fn deadline(&self, own: impl FnOnce() -> Own) -> Option<Instant> {
        let ask_at = if self.may_be_paired() { self.ask_at(&own()) } else { None };
        ask_at.into_iter().chain(self.quiet.map(|quiet| quiet.until)).min()
    }
}

#[cfg(test)]
mod tests;
