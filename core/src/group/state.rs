//! The state of a group on this host, since when it has it, and why.

use crate::model::reason::Reason;
use crate::types::Instant;

use super::RELEASE_LIMIT;
use super::addresses::Addresses;

/// The state of the group. Each state has the deadline that can end it. The timers of the elections
/// run independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Not participating. At `start_at` the group becomes Backup; it is set once the interface is
    /// ready.
    Init {
        start_at: Option<Instant>,
    },
    Backup,
    Active,
    /// The addresses are being removed. Adverts continue until that is done, or until the limit.
    Releasing {
        until: Instant,
        then: AfterRelease,
    },
}

/// Whether the addresses are still present although they should be gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    None,
    /// They must be gone by this time.
    DueBy(Instant),
    /// They were not gone in time.
    Overdue,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterRelease {
    Init,
    Backup,
}

/// The current state, with its cause.
#[derive(Debug)]
pub(super) struct Lifecycle {
    state: State,
    since: Instant,
    why: Reason,
}

impl Lifecycle {
    pub(super) fn new(now: Instant, state: State, why: Reason) -> Self {
        Self { state, since: now, why }
    }

    pub(super) fn state(&self) -> State {
        self.state
    }

    pub(super) fn since(&self) -> Instant {
        self.since
    }

    pub(super) fn why(&self) -> &Reason {
        &self.why
    }

    /// Stays in Init for another reason: until `start_at`, or without a limit.
    pub(super) fn stay_in_init(&mut self, start_at: Option<Instant>, why: Reason) {
        (self.state, self.why) = (State::Init { start_at }, why);
    }

    /// The release that is under way leads to Init.
    pub(super) fn end_release_in_init(&mut self) {
        if let State::Releasing { then, .. } = &mut self.state {
            *then = AfterRelease::Init;
        }
    }
}

impl Removal {
    /// Watches whether addresses that must go are removed in time.
    pub(super) fn track(&mut self, now: Instant, addresses: &Addresses) {
        *self = match *self {
            _ if addresses.wanted() || addresses.all_gone() => Self::None,
            Self::None => Self::DueBy(now + RELEASE_LIMIT),
            Self::DueBy(limit) if now >= limit => Self::Overdue,
            Self::DueBy(_) | Self::Overdue => return,
        };
    }

    /// When the addresses must be gone.
    pub(super) fn deadline(self) -> Option<Instant> {
        match self {
            Self::DueBy(limit) => Some(limit),
            Self::None | Self::Overdue => None,
        }
    }
}
