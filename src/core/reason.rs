//! Why a group is in its role on this node. [`why`](super::why) turns the reason into text, and the
//! cause that other nodes get is derived from it.

use std::time::Duration;

use super::lease::LossReason;
use super::links::NotReady;
use crate::types::Priority;
use crate::wire::peer::moved::Cause;

/// Why a group is in its role on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    // Not taking part, or giving the group up.
    Starting,
    /// This check has no result yet.
    FirstResult(String),
    /// The configured delay after the start is not over.
    StartDelay(Duration),
    /// An interface that the group needs cannot be used.
    NotReady(NotReady),
    /// The kernel's gate is unreliable.
    NoGate(Box<str>),
    Stopping,
    /// The file no longer contains the group.
    Removed,
    /// The group restarts with other settings.
    Reconfigured,
    /// The group changed from plain VRRP to a lease, and this host does not have it.
    LeaseBegan,
    /// This host is about to be reset.
    Resetting,
    /// An operator's decision keeps the group from this node. The text says which, who and why.
    Forbidden(String),
    /// This node cannot serve it.
    Unfit(String),
    /// Another node is better; `problems` are this node's.
    Outranked {
        by: String,
        how: Better,
        problems: String,
    },
    /// An operator moved the group to another node.
    Ordered {
        to: String,
    },
    /// Another node has some of the addresses and gets the others, too.
    Split {
        to: String,
    },
    /// The group is kept together with another one that cannot be here.
    Together(String),
    /// The lease was not renewed; `silent` are the unreachable voters.
    LeaseLost {
        why: LossReason,
        silent: Vec<String>,
    },

    /// Neither the other node nor the gateway answers.
    CutOff(String),

    // Waiting.
    /// This node is ready to take over.
    Ready,

    // Holding.
    /// This run continues where an earlier run of vipd held the group.
    Resumed,
    /// The addresses belong to this host (priority 255).
    Owner,
    /// No other router was heard.
    NobodyHeard,
    /// No node held the group, and the voters granted it.
    Free {
        votes: usize,
        of: usize,
    },
    /// The holder released the group.
    GivenUp {
        by: String,
    },
    /// The holder is silent; in plain VRRP `span` is for how long.
    Silent {
        holder: String,
        span: Option<Duration>,
    },
    /// The holder's lease ended although the holder is reachable.
    LeaseEnded {
        holder: String,
    },
    /// This node is better than the holder.
    Preempted {
        holder: String,
        how: Better,
    },
}

/// Why one node is better than another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Better {
    /// The other node cannot serve.
    Fit,
    /// Its health is better, by this many points if known.
    Health(Option<u8>),
    /// It has none of the groups that are kept apart from this one.
    Apart,
    /// Its priority is higher.
    Priority(Priority, Priority),
    /// The priorities are equal, and its address is higher.
    Address(Priority),
}

impl Better {
    const fn cause(self) -> Cause {
        match self {
            Self::Fit => Cause::Unfit,
            Self::Health(_) => Cause::Health,
            Self::Apart => Cause::Placement,
            Self::Priority(..) | Self::Address(_) => Cause::Preferred,
        }
    }
}

impl Reason {
    /// The cause of a move, and its details, as known to the node that gives the group up or takes
    /// it. Whether a silent holder's host has failed, too, is found out later.
    pub(crate) fn cause(&self) -> (Cause, String) {
        let bare = |cause| (cause, String::new());
        match self {
            Self::NotReady(why) => (Cause::Unfit, why.to_string()),
            Self::NoGate(why) => (Cause::Unfit, why.to_string()),
            Self::Resetting => (Cause::Unfit, "its host is about to be reset".to_owned()),
            Self::Unfit(why) | Self::CutOff(why) => (Cause::Unfit, why.clone()),
            Self::Stopping => bare(Cause::Stopped),
            Self::Removed | Self::Reconfigured | Self::LeaseBegan | Self::Split { .. } => {
                bare(Cause::Reconfigured)
            }
            Self::Forbidden(why) => (Cause::Forbidden, why.clone()),
            Self::Outranked { how, problems, .. } => (how.cause(), problems.clone()),
            Self::Preempted { how, .. } => bare(how.cause()),
            Self::Ordered { .. } => bare(Cause::Ordered),
            Self::Together(why) => (Cause::Placement, why.clone()),
            Self::LeaseLost { why: LossReason::Drill, .. } => {
                (Cause::Ordered, "a drill".to_owned())
            }
            Self::LeaseLost { .. } | Self::LeaseEnded { .. } => bare(Cause::LeaseLost),
            Self::Resumed => bare(Cause::Resumed),
            Self::Owner => bare(Cause::Preferred),
            Self::Silent { .. } => bare(Cause::HostSilent),
            Self::GivenUp { .. } => bare(Cause::GivenUp),
            Self::NobodyHeard
            | Self::Free { .. }
            | Self::Starting
            | Self::FirstResult(_)
            | Self::StartDelay(_)
            | Self::Ready => bare(Cause::Free),
        }
    }
}
