//! The state of a group on this host, since when it has it, and why.

use std::time::Duration;

use vipd_data::status::Role;
use vipd_data::status::faults::NotReady;
use vipd_data::status::reason::{Better, LossReason, Reason};
use vipd_formats::types::Instant;

/// For this long after a takeover, the former holder may still answer or advertise.
const HANDOVER_TIME: Duration = Duration::from_secs(1);

/// The state of the group. Each state has the deadline that can end it. The timers of the elections
/// run independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterRelease {
    Init,
    Backup,
}

/// How the group came into its state, as far as later decisions depend on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transition {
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

/// The current state, and what keeps the group from leaving Init. The other components read it, and
/// only the group changes it.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    state: State,
    since: Instant,
    transition: Transition,
    why: Reason,
    /// Whether the interfaces can be used.
    ready: Result<(), NotReady>,
    is_stopping: bool,
    /// An earlier run of vipd held the addresses, and the kernel serves them until this time. This
    /// run continues to hold them as soon as it can.
    resumed_until: Option<Instant>,
}

impl Lifecycle {
    pub(crate) fn new(now: Instant, resumed_until: Option<Instant>) -> Self {
        Self {
            state: State::Init { start_at: None },
            since: now,
            transition: Transition::Ordinary,
            why: Reason::Starting,
            ready: Err(NotReady::Opening("the interface".to_owned())),
            is_stopping: false,
            resumed_until,
        }
    }

    pub(crate) fn state(&self) -> State {
        self.state
    }

    pub(crate) fn is_active(&self) -> bool {
        self.state == State::Active
    }

    /// Whether this run of vipd serves the group, or is about to continue an earlier one.
    pub(crate) fn is_held(&self) -> bool {
        self.is_active() || self.is_resuming()
    }

    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    pub(crate) fn held_since(&self) -> Option<Instant> {
        self.is_active().then_some(self.since)
    }

    pub(crate) fn transition(&self) -> Transition {
        self.transition
    }

    /// Why the group has its role, for the status and the history. No decision may depend on it.
    pub(crate) fn why(&self) -> &Reason {
        &self.why
    }

    pub(crate) fn role(&self) -> Role {
        match self.state {
            State::Init { .. } => Role::Init,
            State::Backup => Role::Backup,
            State::Active => Role::Active,
            State::Releasing { .. } => Role::Releasing,
        }
    }

    /// Whether this holder has got the group back, and no other host has served it meanwhile.
    pub(crate) fn is_regained(&self) -> bool {
        self.transition == Transition::Regained
    }

    pub(crate) fn has_replaced_silent_holder(&self) -> bool {
        matches!(self.transition, Transition::AfterSilence(_))
    }

    pub(crate) fn is_in_drill(&self) -> bool {
        self.transition == Transition::Drill
    }

    /// Whether the former holder may still answer or advertise, which is expected.
    pub(crate) fn has_just_changed(&self, now: Instant) -> bool {
        now < self.since + HANDOVER_TIME
    }

    pub(crate) fn not_ready(&self) -> Option<&NotReady> {
        self.ready.as_ref().err()
    }

    /// Whether an earlier run of vipd left the group open, and this run has not continued it yet.
    pub(crate) fn is_resuming(&self) -> bool {
        self.resumed_until.is_some()
    }

    pub(crate) fn resumed_until(&self) -> Option<Instant> {
        self.resumed_until
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Whether the interfaces can be used, and the group is not being stopped.
    pub(crate) fn can_run(&self) -> bool {
        self.ready.is_ok() && !self.is_stopping
    }

    pub(crate) fn enter(&mut self, now: Instant, state: State, why: Reason) {
        self.state = state;
        self.since = now;
        self.transition = Transition::caused_by(&why);
        self.why = why;
    }

    /// Stays in Init for another reason: until `start_at`, or without a limit.
    pub(crate) fn stay_in_init(&mut self, start_at: Option<Instant>, why: Reason) {
        self.state = State::Init { start_at };
        self.why = why;
    }

    /// Makes the release that is under way lead to Init.
    pub(crate) fn end_release_in_init(&mut self) {
        if let State::Releasing { then, .. } = &mut self.state {
            *then = AfterRelease::Init;
        }
    }

    /// Records whether the interfaces can be used. Returns whether that has changed.
    pub(crate) fn set_ready(&mut self, ready: Result<(), NotReady>) -> bool {
        std::mem::replace(&mut self.ready, ready) != self.ready
    }

    pub(crate) fn begin_stop(&mut self) {
        self.is_stopping = true;
    }

    /// Forgets that an earlier run held the group. Returns whether one did.
    pub(crate) fn end_resume(&mut self) -> bool {
        self.resumed_until.take().is_some()
    }
}
