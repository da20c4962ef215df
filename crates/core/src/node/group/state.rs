//! The state of a group on this host, since when it has it, and why.

use std::time::Duration;

use vipd_formats::types::Instant;

use crate::monitoring::status::reason::{Better, LossReason, Reason};

use super::RELEASE_LIMIT;
use crate::addresses::vips::Addresses;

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

/// How the group came into its state, as far as later decisions depend on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transition {
    Ordinary,
    /// This host has got the group back, and no other one has served it meanwhile.
    Regained,
    /// It has replaced a silent holder. Without a lease, it knows the length of the silence.
    AfterSilence(Option<Duration>),
    /// It has replaced a holder that runs, but whose lease has lapsed.
    AfterLapse,
    /// It has left for a cause that may make the other node leave, too.
    Mutual,
    /// It has given way to a holder that does not hear it.
    GaveWayToDeaf,
    /// It has left without telling anybody.
    Drill,
}

impl Transition {
    #[allow(clippy::wildcard_enum_match_arm, reason = "most causes have no later effect")]
    fn caused_by(why: &Reason) -> Self {
        match why {
            Reason::Regained => Self::Regained,
            Reason::Silent { span, .. } => Self::AfterSilence(*span),
            Reason::LeaseEnded { .. } => Self::AfterLapse,
            Reason::Outranked { how: Better::Deaf, .. } => Self::GaveWayToDeaf,
            Reason::Reconfigured | Reason::Removed | Reason::Outranked { .. } => Self::Mutual,
            Reason::LeaseLost { why: LossReason::Drill, .. } => Self::Drill,
            _ => Self::Ordinary,
        }
    }
}

/// The current state, with its cause.
#[derive(Debug)]
pub(super) struct Lifecycle {
    state: State,
    since: Instant,
    transition: Transition,
    /// This is only shown to people.
    why: Reason,
}

impl Lifecycle {
    pub(super) fn new(now: Instant, state: State, why: Reason) -> Self {
        Self { state, since: now, transition: Transition::caused_by(&why), why }
    }

    pub(super) fn transition(&self) -> Transition {
        self.transition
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
