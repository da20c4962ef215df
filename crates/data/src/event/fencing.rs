//! The states and results of the fencing of one node.

use std::collections::BTreeSet;
use std::time::Duration;

use vipd_formats::types::{DeviceIx, GateId, Instant, named};

/// Why a node is fenced.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum FenceReason {
    /// It is unreachable and may still hold an address.
    Lost,
    /// It reports that it cannot release an address or stop its proxy.
    Stuck,
    /// It sends adverts for a group whose lease another node holds.
    Rival,
    /// An operator ordered it.
    Ordered,
}

impl FenceReason {
    /// The reason as a phrase that follows the node's name.
    pub(crate) const fn words(self) -> &'static str {
        match self {
            Self::Lost => "is unreachable and may still serve",
            Self::Stuck => "cannot release an address or stop its proxy",
            Self::Rival => "serves without a lease",
            Self::Ordered => "must be off by order of an operator",
        }
    }
}

/// How this node knows that another one is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// Its devices switched it off and confirm that.
    Switched,
    /// A device reports that it had no power already.
    Found,
    /// Its watchdog has reset it by now.
    Reset,
    /// An operator confirmed it.
    Confirmed,
}

impl Proof {
    /// The proof as a phrase that follows the node's name.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Switched => "was switched off by its fence device",
            Self::Found => "has no power, as its fence device reports",
            Self::Reset => "was reset by its watchdog",
            Self::Confirmed => "is off, as an operator confirmed",
        }
    }
}

/// An action or an event of a fencing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceEffect {
    /// Switch the node off with this device, and verify it. Answered by
    /// `Target::device_finished`.
    Off(DeviceIx),
    /// Switch the node on with this device. Answered by `Target::device_finished`.
    On(DeviceIx),
    /// Ask this device whether the node has power. Answered by `Target::power_reported`.
    QueryPower(DeviceIx),
    /// The fencing started.
    Started(FenceReason),
    /// The node is off, so these grants are void.
    Down {
        /// How this is known.
        proof: Proof,
        /// Why it was fenced.
        why: FenceReason,
        /// The duration of the fencing.
        took: Duration,
        /// The grants that are void.
        grants: BTreeSet<GateId>,
    },
    /// No level of devices succeeded.
    Failed {
        /// Why it was to be fenced.
        why: FenceReason,
        /// The duration of the fencing.
        took: Duration,
        /// The error of the last device.
        text: Box<str>,
    },
    /// The reason to fence it has ended.
    Cancelled(FenceReason),
    /// It was fenced too often within an hour.
    Limited(FenceReason),
    /// It is heard again.
    Returned,
    /// It could not be switched on again. With the device's error.
    StaysOff(Box<str>),
    /// It is switched on again.
    SwitchedOn,
}

/// The state of a fencing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// There is no reason to fence the node.
    #[default]
    Idle,
    /// There is a reason, and the delay has not passed.
    Delayed {
        /// The reason.
        why: FenceReason,
        /// When the delay ends.
        until: Instant,
    },
    /// This node asks for permission to fence the node.
    Asking {
        /// The reason.
        why: FenceReason,
        /// Since when.
        since: Instant,
    },
    /// A device is in use, or will be after its delay.
    Fencing {
        /// The reason.
        why: FenceReason,
        /// When the fencing started.
        began: Instant,
        /// When the device will be used; `None` while it is in use.
        at: Option<Instant>,
        /// Its index in the node's list of devices.
        device: DeviceIx,
    },
    /// The node is verified off and was not heard since.
    Down {
        /// How this is known.
        proof: Proof,
        /// The reason.
        why: FenceReason,
        /// Since when.
        at: Instant,
    },
    /// The fencing failed and will be repeated.
    Failed {
        /// The reason.
        why: FenceReason,
        /// When it failed.
        at: Instant,
        /// When it is repeated.
        again: Instant,
        /// The error of the last device.
        text: Box<str>,
    },
    /// The node was fenced too often within an hour.
    Limited {
        /// The reason.
        why: FenceReason,
        /// Since when.
        at: Instant,
    },
}

/// A [`Phase`] without its details, for the status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceState {
    /// There is no reason to fence the node.
    Idle,
    /// The delay before the fencing has not passed.
    Waiting,
    /// This node asks for permission.
    Asking,
    /// A fence device is in use.
    Fencing,
    /// The node is verified off.
    Off,
    /// The fencing failed and will be repeated.
    Failed,
    /// The node was fenced too often within an hour.
    Limited,
}

named!(FenceState {
    "idle" => Idle,
    "waiting" => Waiting,
    "asking" => Asking,
    "fencing" => Fencing,
    "off" => Off,
    "failed" => Failed,
    "limited" => Limited,
});

/// The state of a fencing, since when it lasts, its reason, and the error of the last device.
pub fn fence_phase(
    phase: &Phase,
) -> (FenceState, Option<Instant>, Option<FenceReason>, Option<String>) {
    match phase {
        Phase::Idle => (FenceState::Idle, None, None, None),
        Phase::Delayed { why, .. } => (FenceState::Waiting, None, Some(*why), None),
        Phase::Asking { why, since } => (FenceState::Asking, Some(*since), Some(*why), None),
        Phase::Fencing { why, began, .. } => (FenceState::Fencing, Some(*began), Some(*why), None),
        Phase::Down { why, at, .. } => (FenceState::Off, Some(*at), Some(*why), None),
        Phase::Failed { why, at, text, .. } => {
            (FenceState::Failed, Some(*at), Some(*why), Some(text.to_string()))
        }
        Phase::Limited { why, at } => (FenceState::Limited, Some(*at), Some(*why), None),
    }
}
