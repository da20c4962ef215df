//! What the nodes tell each other about the next handover: which backup asks for the group, and which
//! hosts have had their turn with a failure.

use std::time::Duration;

use vipd_data::event::Action;
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::intent::{Intent, Turn};
use vipd_formats::wire::peer::{Entry, Payload};

use crate::parts::health::fitness::Fitness;

use super::Pair;

/// The holder repeats its intent several times within this time, unless it is gone.
const PAUSE_SHOWN_FOR: Duration = Duration::from_secs(7);

impl Pair {
    pub(crate) fn asks_to_preempt(&self) -> bool {
        self.asks_to_preempt
    }

    pub(crate) fn set_asks_to_preempt(&mut self, asks: bool) {
        self.asks_to_preempt = asks;
    }

    /// Sends the intent of this node if it has changed.
    pub(crate) fn send_intent(&mut self, wants: bool, fitness: &Fitness, out: &mut Vec<Action>) {
        let pause = fitness.reported_pause.unwrap_or_default();
        let pause_seconds = u16::try_from(pause.as_secs()).unwrap_or(u16::MAX);
        let intent = Intent { group: self.group, wants, turn: fitness.brake.turn(), pause_seconds };

        if self.sent_intent.replace(intent) != Some(intent) {
            let entry = Entry::general(Payload::Intent(intent));
            out.extend(self.peers.iter().map(|peer| Action::Send { to: peer.node, entry }));
        }
    }

    /// Sends the intent again, because the last one may have been lost.
    pub(crate) fn repeat_intent(&mut self) {
        self.sent_intent = None;
    }

    /// Stores the intent of another node, or `None` when it starts. Returns whether that is news.
    pub(crate) fn set_intent_of(
        &mut self,
        now: Instant,
        node: VoterIx,
        intent: Option<Intent>,
    ) -> bool {
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.node == node) else {
            return false;
        };
        peer.intent_at = now;
        std::mem::replace(&mut peer.intent, intent) != intent
    }

    /// Whether the holder of a pair hears this backup, and will hand over if it is asked. Otherwise
    /// a healthier backup takes over by the rules of VRRP.
    pub(crate) fn does_holder_decide(&self, now: Instant) -> bool {
        self.peers().iter().any(|peer| {
            let state = peer.state(now).filter(|state| state.role.has_addresses());
            peer.intent.is_some() && state.is_some_and(|state| state.gets_messages)
        })
    }

    pub(crate) fn turns(&self) -> impl Iterator<Item = (VoterIx, Turn)> + Clone {
        self.peers.iter().filter_map(|peer| Some((peer.node, peer.intent?.turn)))
    }

    /// The length of the pause that another holder makes between moves.
    pub(crate) fn pause_of_holder(&self, now: Instant) -> Option<Duration> {
        let heard = self.peers.iter().filter(|peer| now < peer.intent_at + PAUSE_SHOWN_FOR);
        let intent =
            heard.filter_map(|peer| peer.intent).find(|intent| intent.pause_seconds > 0)?;
        Some(Duration::from_secs(intent.pause_seconds.into()))
    }
}
