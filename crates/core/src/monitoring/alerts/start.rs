//! Finds out whether vipd has started during an outage. Its end is news, also if no host has seen it begin.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_formats::types::Instant;

use crate::monitoring::status::Cause;

use super::incident::CALM;
use super::{INTERVAL, Look};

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
    pub(super) fn take_ended_outage(&mut self, look: &Look<'_>) -> bool {
        let is_due = matches!(*self, Self::OutageEnded(at) if look.now >= at + CALM);
        *self = match *self {
            Self::AwaitsHolder => Self::Served(look.now),
            Self::Served(at) | Self::OutageEnded(at) if look.now >= at + CALM => Self::Over,
            Self::Served(at) if has_ended_outage(look, at) => Self::OutageEnded(at),
            same @ (Self::Served(_) | Self::OutageEnded(_) | Self::Over) => same,
        };
        is_due
    }
}

fn has_ended_outage(look: &Look<'_>, served_at: Instant) -> bool {
    let Some(moved) = &look.details.moved else { return false };
    let is_first = (look.status.started..served_at + INTERVAL).contains(&moved.since);
    let had_no_holder = match moved.gap_ms {
        Some(gap) => Duration::from_millis(gap) >= CALM,
        None => moved.cause == Cause::Free || moved.is_failover(),
    };
    is_first && had_no_holder && look.details.evidence.was_served_before
}
