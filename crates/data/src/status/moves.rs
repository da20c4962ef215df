//! The moves of a group from one node to another.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::moved::Cause;

use crate::message::duration::format_in_sentence;

/// Where a group is now and why, as a complete sentence. `from` is the previous holder.
pub(crate) fn describe_move(to: &str, from: Option<&str>, cause: Cause, words: &str) -> String {
    format!("now on {to}; {}", why_moved(to, from, cause, words))
}

fn why_moved(to: &str, from: Option<&str>, cause: Cause, words: &str) -> String {
    let (is_known, from) = (from.is_some(), from.unwrap_or("the previous holder"));
    let detail = if words.is_empty() { String::new() } else { format!(": {words}") };
    match cause {
        Cause::Free if is_known => format!("no host had held it after {from}"),
        Cause::Free => "no other host held it".to_owned(),
        Cause::HostSilent if words.is_empty() => {
            format!("{from} stopped answering: it is off, cut off or paused")
        }
        Cause::HostSilent => format!("{from} lost power or its network, {words}"),
        Cause::DaemonSilent if !words.is_empty() => format!("{from} {words}"),
        Cause::DaemonSilent => {
            format!("vipd on {from} crashed or hangs; the host itself still answers")
        }
        Cause::Fenced if words.is_empty() => format!("{from} is off"),
        Cause::Fenced => format!("{from} {words}"),
        Cause::Stopped => format!("vipd was stopped on {from}"),
        Cause::GivenUp => format!("{from} gave it up"),
        Cause::Ordered => format!("an operator moved it from {from}{detail}"),
        Cause::Forbidden => format!("an operator does not allow {from} to hold it{detail}"),
        Cause::Unfit => format!("{from} cannot serve{detail}"),
        Cause::Health => format!("{from} is less healthy{detail}"),
        Cause::Preferred => format!("the configuration prefers {to} to {from}"),
        Cause::Placement if detail.is_empty() => {
            format!("{from} holds a group that must be kept apart from this one")
        }
        Cause::Placement => format!("it must be on the same host as other groups{detail}"),
        Cause::LeaseLost => format!("{from} did not renew its lease in time{detail}"),
        Cause::Reconfigured => format!("the configuration was changed on {from}"),
        Cause::Resumed => "vipd was restarted there and continued".to_owned(),
        Cause::RestartFailed => {
            format!("vipd was restarted on {from} and did not start again in time")
        }
        Cause::Unknown => format!("{from} held it before"),
    }
}

/// The last move of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Move {
    /// The node that holds it now.
    pub to: String,
    /// The previous holder, if known.
    pub from: Option<String>,
    /// When the move happened.
    pub since: Instant,
    /// How long no node with a working proxy served the group, in milliseconds, if known.
    pub gap_ms: Option<u64>,
    /// The hold time of BGP in milliseconds, if routers may have kept the route of the previous holder
    /// for so long. The gap is then not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold_time_ms: Option<u64>,
    /// Why it moved.
    pub cause: Cause,
    /// Details: the check that failed, or the operator's comment.
    pub detail: String,
    /// Identifies the move among those to the same node.
    pub number: u64,
}

impl Move {
    /// Whether a failure has caused it, and not an operator or the configuration.
    pub fn is_failover(&self) -> bool {
        let is_failure = matches!(
            self.cause,
            Cause::HostSilent
                | Cause::DaemonSilent
                | Cause::Fenced
                | Cause::Unfit
                | Cause::Health
                | Cause::LeaseLost
                | Cause::RestartFailed
        );
        is_failure && self.from.as_ref() != Some(&self.to)
    }

    /// The move as a sentence.
    pub fn words(&self) -> String {
        let words = describe_move(&self.to, self.from.as_deref(), self.cause, &self.detail);
        match self.gap_words() {
            Some(gap) => format!("{words}; {gap}"),
            None => words,
        }
    }

    /// The part of that sentence which names the cause.
    pub fn why(&self) -> String {
        why_moved(&self.to, self.from.as_deref(), self.cause, &self.detail)
    }

    /// The part which says for how long clients were not served, if that is known.
    pub fn gap_words(&self) -> Option<String> {
        let time = |ms| format_in_sentence(Duration::from_millis(ms));
        if let Some(ms) = self.hold_time_ms {
            return Some(format!(
                "clients may wait for the BGP hold time of {}, until the routers drop the old route",
                time(ms)
            ));
        }
        Some(format!("no service for about {}", time(self.gap_ms?)))
    }
}

/// A move from before this run of vipd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastMove {
    /// The group's name.
    pub group: String,
    /// How long ago.
    pub ago: Duration,
    /// The move.
    pub last: Move,
}
