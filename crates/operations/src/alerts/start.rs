//! Finds out whether vipd has started during an outage. Its end is news, also if no host has seen it begin.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::status::Cause;
use vipd_formats::types::Instant;

use super::poll::Poll;
use super::times::{CALM, INTERVAL};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Start {
    AwaitsHolder,
    /// The first holder was seen at this time. How it got the group may be known only later.
    Served(Instant),
    /// It ended an outage at this time. A host that has followed the outage gets time to speak first.
    OutageEnded(Instant),
    #[default]
    Over,
}

impl Start {
    /// Call this while the group is served. Returns once that the end of an outage is to be told.
    pub(super) fn take_ended_outage(&mut self, poll: &Poll<'_>) -> bool {
        let is_due = matches!(*self, Self::OutageEnded(at) if poll.now >= at + CALM);
        *self = match *self {
            Self::AwaitsHolder => Self::Served(poll.now),
            Self::Served(at) | Self::OutageEnded(at) if poll.now >= at + CALM => Self::Over,
            Self::Served(at) if has_ended_outage(poll, at) => Self::OutageEnded(at),
            same @ (Self::Served(_) | Self::OutageEnded(_) | Self::Over) => same,
        };
        is_due
    }
}

fn has_ended_outage(poll: &Poll<'_>, served_at: Instant) -> bool {
    let Some(moved) = &poll.details.moved else { return false };
    let is_first = (poll.status.started..served_at + INTERVAL).contains(&moved.since);
    let had_no_holder = match moved.gap_ms {
        Some(gap) => Duration::from_millis(gap) >= CALM,
        None => moved.cause == Cause::Free || moved.is_failover(),
    };
    is_first && had_no_holder && poll.details.evidence.was_served_before
}
