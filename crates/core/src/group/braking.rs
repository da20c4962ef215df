//! Connects a group to its [brake](crate::parts::health::brake).

use std::time::Duration;

use vipd_data::message;
use vipd_data::status::Standing;
use vipd_formats::types::{Instant, Voters};

use crate::parts::health::check::CheckState;
use crate::parts::out::Out;

use super::Group;

/// A proxy that has served its clients for this long does not hang because they have arrived.
const SETTLING_TIME: Duration = Duration::from_secs(10);

impl Group {
    pub(super) fn update_brake(&mut self, now: Instant, out: &mut Out<'_>) {
        if !self.is_active() {
            let goes_on = self.pause_of_holder(now).is_some();
            let due = self.fitness.brake.rest(now, &self.health, goes_on);
            out.run_checks(due);
        } else if !self.may_suffer_from_clients() || !self.pair.has_peers() {
            self.fitness.brake.release();
        } else {
            self.fitness.brake.hold(now, self.since(), &self.health, self.pair.turns());
        }

        self.health.pause_restarts(self.fitness.brake.pause().is_some());
        if let Some(pause) = self.fitness.take_new_pause(now, &self.config, &self.health) {
            self.note(now, message::Fitness::MovesPaused { group: &self.config.name, pause }, out);
        }
    }

    /// Whether the trouble of this holder, if any, may have come with the address. No other is braked.
    fn may_suffer_from_clients(&self) -> bool {
        let standing = self.standing();
        if standing == Standing::Hung {
            let settled_at = self.since() + SETTLING_TIME;
            return self.health.failing().any(|check| check.sign_since < settled_at);
        }

        let lacks_port = self.health.failing().any(CheckState::watches_port);
        standing.may_follow_clients() && !lacks_port
    }

    /// The length of the pause that the holder makes, which may be this host.
    pub(crate) fn pause_of_holder(&self, now: Instant) -> Option<Duration> {
        if self.is_active() { self.fitness.reported_pause } else { self.pair.pause_of_holder(now) }
    }

    /// The nodes to which no failure may move the group. The brake is that of the group whose penalty
    /// decides the rank here, which may be a partner.
    pub(crate) fn braked_nodes(&self) -> Voters {
        self.affinity
            .braked_if_worse_than(self.penalty())
            .unwrap_or(self.fitness.own_braked_nodes())
    }
}
