//! Connects a group to its [brake](crate::health::brake).

use std::time::Duration;

use vipd_formats::types::{Instant, Voters};

use crate::health::brake::Brake;
use crate::monitoring::message;
use crate::node::event::Action;

use super::Group;
use crate::node::out::Out;

/// The holder repeats its intent several times within this time, unless it is gone.
const PAUSE_SHOWN_FOR: Duration = Duration::from_secs(7);

impl Group {
    pub(super) fn update_brake(&mut self, now: Instant, out: &mut Out<'_>) {
        if !self.is_active() {
            let goes_on = self.pause_of_holder(now).is_some();
            let due = self.history.brake.rest(now, &self.health, goes_on);
            if !due.is_empty() {
                out.push(Action::RunChecksNow(due));
            }
        } else if self.has_certain_fault() || !self.has_peers() {
            self.history.brake.release();
        } else {
            let turns =
                self.pairing.peers.iter().filter_map(|peer| Some((peer.node, peer.intent?.turn)));
            self.history.brake.hold(now, self.since(), &self.health, turns);
        }

        self.health.pause_restarts(self.history.brake.pause().is_some());
        if self.history.brake.take_look(now) {
            let addresses = self.config.addresses.iter().map(|address| address.ip).collect();
            out.push(Action::LookAtClients(self.id, addresses));
        }
        self.report_pause(now, out);
    }

    /// Whether this host has a problem that needs no check to be seen. That is never braked.
    fn has_certain_fault(&self) -> bool {
        let lacks_proxy = self
            .proxy
            .as_ref()
            .is_some_and(|proxy| !proxy.is_fit() || proxy.down_since().is_some());
        lacks_proxy || self.addresses.trouble().is_some() || self.client_limits.fault.is_some()
    }

    /// Reports a pause when it is clear that no untried host takes over.
    fn report_pause(&mut self, now: Instant, out: &mut Out<'_>) {
        let pause =
            self.history.brake.pause().filter(|pause| now >= pause.since + self.replacement_time());
        let length = pause.map(|pause| pause.length);

        let is_new = std::mem::replace(&mut self.history.reported_pause, length) != length;
        if is_new && let Some(pause) = length {
            self.note(now, message::Fitness::MovesPaused { group: &self.config.name, pause }, out);
        }
    }

    /// The length of the pause that the holder makes, which may be this host.
    pub(crate) fn pause_of_holder(&self, now: Instant) -> Option<Duration> {
        if self.is_active() {
            return self.history.reported_pause;
        }

        let heard = self.pairing.peers.iter().filter(|peer| now < peer.intent_at + PAUSE_SHOWN_FOR);
        let intents = heard.filter_map(|peer| peer.intent);
        let seconds = intents.map(|intent| intent.pause_seconds).find(|seconds| *seconds > 0)?;
        Some(Duration::from_secs(seconds.into()))
    }

    /// The nodes to which the brake of this group lets no failure move it.
    pub(crate) fn own_braked_nodes(&self) -> Voters {
        self.history.brake.pause().map_or(Voters::NONE, |pause| pause.nodes)
    }

    /// The same for the group whose penalty decides the rank here, which may be a partner.
    pub(crate) fn braked_nodes(&self) -> Voters {
        self.affinity.braked_if_worse_than(self.penalty()).unwrap_or(self.own_braked_nodes())
    }

    /// Takes the answer to [`Action::LookAtClients`].
    pub(crate) fn record_clients(&mut self, now: Instant, serves_some: bool, out: &mut Out<'_>) {
        self.history.brake.record_look(now, serves_some);
        self.settle(now, out);
    }

    /// This host begins another turn, or an operator says that it is repaired.
    pub(crate) fn forget_turn(&mut self) {
        self.history.brake = Brake::default();
    }
}
