//! The rules for pairs: groups without a lease and without `routers`, whose nodes share a key. They
//! also apply to more than two nodes.
//!
//! The nodes send each other their state over the authenticated channel. A holder does so with every
//! advert, and a backup takes that as one. Towards a node that sends no state, VRRP's own rules apply.
//!
//! | file | job |
//! |---|---|
//! | `peer` | what is known about another node |
//! | `exchange` | when this node sends its state, and what it does with that of another one |
//! | `contest` | which of two holders gives way |
//! | `quiet` | when a holder does not announce the addresses, because clients may use another one |
//! | `unheard` | a holder that a firewall has hidden since this node started |
//! | `orders` | moves and drills |

mod contest;
mod exchange;
mod orders;
mod peer;
mod quiet;
mod unheard;

use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::intent::Intent;
use vipd_formats::wire::peer::pair::Claim;

use crate::health::handover::Pending;
use crate::node::event::decisions::name_hash;

use super::Group;

pub(crate) use peer::{PairPeer, SILENCE};
use quiet::Quiet;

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

/// The state of these rules for one group.
#[derive(Default)]
pub(crate) struct Pairing {
    /// The hash of the group's name.
    pub(crate) group: u64,
    /// The address of this node in the file.
    own_address: Option<IpAddr>,
    /// The other nodes; none without a key, or with `routers`. With a lease, they only send intents.
    pub(super) peers: Vec<PairPeer>,
    pub(super) sent_intent: Option<Intent>,
    pub(super) pending: Pending,
    /// This backup is preferred, and leaves the move to the holder so that it can drain.
    pub(super) asks_to_preempt: bool,
    /// The node to which this one has handed the group over.
    pub(super) successor: Option<VoterIx>,
    claim: Claim,
    quiet: Option<Quiet>,
    pub(super) surroundings: Surroundings,
    /// The client probe is to ask the other machines at once.
    needs_probe: bool,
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
    outgoing: exchange::Outgoing,
}

/// Hides what was heard, because tests compare nodes by their debug output, whatever their past.
impl std::fmt::Debug for Pairing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.peers.iter().map(|peer| (peer.node, &peer.name))).finish()
    }
}

impl Pairing {
    /// Takes the nodes of a new file, and keeps what is known about those that stay.
    pub(super) fn configure(&mut self, settings: &super::Settings) {
        self.group = name_hash(&settings.config.name);
        self.own_address = Some(settings.own_address);

        let new_number = |node| {
            let was = self.peers.iter().find(|was| was.node == node)?;
            Some(settings.pair_peers.iter().find(|is| is.name == was.name)?.node)
        };
        self.pending.renumber(new_number);
        self.successor = self.successor.and_then(new_number);

        for was in std::mem::replace(&mut self.peers, settings.pair_peers.clone()) {
            if let Some(is) = self.peers.iter_mut().find(|is| is.name == was.name) {
                *is = PairPeer { node: is.node, address: is.address, ..was };
            }
        }
    }
}

impl Group {
    /// The other nodes, if the file allows the rules for pairs.
    pub(crate) fn pair_peers(&self) -> &[PairPeer] {
        if self.is_leased() { &[] } else { &self.pairing.peers }
    }

    /// Whether the other nodes report to this one, with a lease or as a pair.
    pub(super) fn has_peers(&self) -> bool {
        !self.pairing.peers.is_empty()
    }

    pub(crate) fn pair_peer(&self, node: VoterIx) -> Option<&PairPeer> {
        self.pair_peers().iter().find(|peer| peer.node == node)
    }

    /// Whether the file allows these rules, and no node is known to lack them.
    pub(super) fn may_be_paired(&self) -> bool {
        !self.pair_peers().is_empty() && !self.pair_peers().iter().any(|peer| peer.is_plain)
    }

    /// Whether all other nodes followed these rules when they were last heard.
    pub(crate) fn is_paired(&self) -> bool {
        !self.pair_peers().is_empty() && self.pair_peers().iter().all(PairPeer::is_paired)
    }

    /// The vipd of another node runs. Unless it sends its state, VRRP's own rules apply to it.
    pub(crate) fn expect_state_of(&mut self, now: Instant, node: VoterIx) {
        if let Some(peer) = self.pairing.peers.iter_mut().find(|peer| peer.node == node) {
            peer.is_plain = peer.state(now).is_none();
        }
    }

    /// Whether the client probe is to ask the other machines at once. Returns that once.
    pub(crate) fn take_probe_request(&mut self) -> bool {
        std::mem::take(&mut self.pairing.needs_probe)
    }

    pub(super) fn pair_deadline(&self) -> Option<Instant> {
        self.ask_at().into_iter().chain(self.pairing.quiet.map(|quiet| quiet.until)).min()
    }
}
