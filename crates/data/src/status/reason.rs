//! Why a group is in its role on this node. The core's `group::why` turns the reason into text, and the
//! cause that other nodes get is derived from it.

use std::fmt;
use std::time::Duration;

use vipd_formats::types::Priority;
use vipd_formats::wire::peer::moved::Cause;

use crate::message::duration::format_in_sentence;
use crate::status::rank::Rank;

use super::faults::NotReady;

/// Why a group is in its role on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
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
    /// This node has got the group back, and no other one has served it meanwhile.
    Regained,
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
pub enum Better {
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
    /// Both served, and the clients use it.
    Clients,
    /// Both served, and it does not hear the other one.
    Deaf,
}

impl Better {
    const fn cause(self) -> Cause {
        match self {
            Self::Fit => Cause::Unfit,
            Self::Health(_) => Cause::Health,
            Self::Apart => Cause::Placement,
            Self::Priority(..) | Self::Address(_) | Self::Clients | Self::Deaf => Cause::Preferred,
        }
    }
}

impl Reason {
    /// The cause of a move, and its details, as known to the node that gives the group up or takes
    /// it. Whether a silent holder's host has failed, too, is found out later.
    pub fn cause(&self) -> (Cause, String) {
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
            Self::LeaseLost { why: LossReason::Paused, .. } => {
                (Cause::LeaseLost, "vipd or its host was paused".to_owned())
            }
            Self::LeaseLost { why: LossReason::Unrenewed, .. } => {
                (Cause::LeaseLost, "no majority of the voters answered it".to_owned())
            }
            Self::LeaseLost { .. } | Self::LeaseEnded { .. } => bare(Cause::LeaseLost),
            Self::Resumed => bare(Cause::Resumed),
            Self::Owner => bare(Cause::Preferred),
            Self::Silent { .. } => bare(Cause::HostSilent),
            Self::GivenUp { .. } => bare(Cause::GivenUp),
            Self::Regained
            | Self::NobodyHeard
            | Self::Free { .. }
            | Self::Starting
            | Self::FirstResult(_)
            | Self::StartDelay(_)
            | Self::Ready => bare(Cause::Free),
        }
    }
}

/// Why a lease ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LossReason {
    /// No majority renewed it in time.
    Unrenewed,
    /// vipd did not run, so it did not ask for a renewal.
    Paused,
    /// Another node holds the group, although the lease lasts by this host's clock.
    Replaced,
    /// The gate was unreliable, so the lease was not renewed.
    NoGate,
    /// An operator ordered a drill.
    Drill,
}

impl LossReason {
    /// The reason as a sentence.
    pub(crate) const fn words(self) -> &'static str {
        match self {
            Self::Unrenewed => "no majority of the voters renewed the lease in time",
            Self::Paused => "the lease ended while this host or vipd was paused",
            Self::Replaced => {
                "another host has taken over, although the lease lasts by the clock of this host"
            }
            Self::NoGate => "the lease ended because the kernel's gate was unreliable",
            Self::Drill => "an operator ordered a drill on this host",
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starting => f.write_str("vipd is starting"),
            Self::FirstResult(check) => write!(f, "waiting for the first result of check {check}"),
            Self::StartDelay(delay) => {
                write!(f, "waiting {} after the start", format_in_sentence(*delay))
            }
            Self::NotReady(why) => why.fmt(f),
            Self::NoGate(why) => why.fmt(f),
            Self::Stopping => f.write_str("vipd is stopping"),
            Self::Removed => f.write_str("the configuration no longer has this group"),
            Self::Reconfigured => f.write_str("restarting with new settings"),
            Self::LeaseBegan => f.write_str("the group now needs a lease, which this host lacks"),
            Self::Resetting => f.write_str("this host is about to be reset"),
            Self::Forbidden(why) | Self::CutOff(why) => f.write_str(why),
            Self::Unfit(why) => write!(f, "this host cannot serve: {why}"),
            Self::Outranked { by, how, problems } => {
                write!(f, "{by} {}", how.advantage_of_other())?;
                if problems.is_empty() { Ok(()) } else { write!(f, ": {problems}") }
            }
            Self::Ordered { to } => write!(f, "moved to {to} by an operator"),
            Self::Together(why) => write!(f, "kept together with {why}"),
            Self::Split { to } => {
                write!(f, "{to} holds other addresses of this group and takes all of them")
            }
            Self::LeaseLost { why, silent } if silent.is_empty() => f.write_str(why.words()),
            Self::LeaseLost { why, silent } => {
                write!(f, "{}: {} cannot be reached", why.words(), silent.join(", "))
            }
            Self::Ready => f.write_str("ready to take over"),
            Self::Resumed => f.write_str("continued after a restart of vipd"),
            Self::Regained => f.write_str("serves again after an interruption"),
            Self::Owner => f.write_str("owner of the addresses (priority 255)"),
            Self::NobodyHeard => f.write_str("no other router was heard"),
            Self::Free { votes, of } => {
                write!(f, "no other host held it; {votes} of {of} voters agree")
            }
            Self::GivenUp { by } => write!(f, "{by} gave it up"),
            Self::Silent { holder, span: Some(silent) } => {
                write!(f, "no advert from {holder} for {} ms", silent.as_millis())
            }
            Self::Silent { holder, span: None } => {
                write!(f, "{holder} is silent and its lease has expired")
            }
            Self::LeaseEnded { holder } => write!(f, "the lease of {holder} expired"),
            Self::Preempted { holder, how } => {
                write!(f, "preempted {holder}{}", how.advantage_of_this())
            }
        }
    }
}

impl Better {
    /// The advantage of another node over this one. The text follows the node's name.
    fn advantage_of_other(self) -> String {
        match self {
            Self::Fit => "can serve, and this host cannot".to_owned(),
            Self::Health(Some(by)) => format!("is healthier: its penalty is lower by {by}"),
            Self::Health(None) => "is healthier".to_owned(),
            Self::Apart => "holds no group that must be kept apart from this one".to_owned(),
            Self::Priority(theirs, own) => format!("has the higher priority ({theirs} > {own})"),
            Self::Address(own) => format!("has the same priority {own}, and the higher address"),
            Self::Clients => "served at the same time, and is the host that clients use".to_owned(),
            Self::Deaf => "served at the same time, and does not hear this host".to_owned(),
        }
    }

    /// The advantage of this node over the holder. The text follows the holder's name.
    fn advantage_of_this(self) -> String {
        match self {
            Self::Fit => ", which cannot serve".to_owned(),
            Self::Health(Some(by)) => {
                format!(", whose penalty for failing checks is higher by {by}")
            }
            Self::Health(None) => ", which is less healthy".to_owned(),
            Self::Apart => ", which holds a group that must be kept apart from this one".to_owned(),
            Self::Priority(own, theirs) => format!(" ({own} > {theirs})"),
            Self::Address(own) => format!(" (same priority {own}, higher address)"),
            Self::Clients | Self::Deaf => String::new(),
        }
    }
}

/// The difference that makes the first rank better than the second.
pub fn deciding_difference(first: Rank, second: Rank) -> Better {
    if second.is_unfit() {
        Better::Fit
    } else if second.penalty() > first.penalty() {
        Better::Health(Some(second.penalty() - first.penalty()))
    } else if second.conflicts() > first.conflicts() {
        Better::Apart
    } else {
        Better::Priority(first.effective(), second.effective())
    }
}
