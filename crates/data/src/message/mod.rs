//! What vipd tells an operator.
//!
//! Code that decides states a fact, as a variant of one of the enums here. This module gives the fact
//! its [`Name`], its [`Severity`] and its words. The fact then becomes a [`Note`] if it happened
//! once, or a [`Condition`] while it lasts.
//!
//! A warning or an error cannot be written without three parts: what happened, what it means for
//! clients, and what to do.

mod client_probe;
mod daemon;
mod drain;
pub mod duration;
mod fencing;
mod group;
mod health;
mod hiccup;
mod monitoring;
mod name;
mod network;
mod offer;
mod pair;
mod reach;
mod readiness;
pub mod row;
mod stored;
mod voting;
pub mod words;

pub use client_probe::{
    Outcome, Probe, client_fault, cut_off, never_found, never_reached, no_sighting, sighting,
};
pub use daemon::{Applied, Clients, Disk, File, Hook, Host, Port, Power, hook_call};
pub use drain::DrainSkipped;
pub use drain::{Drain, drain_obstacle, drain_refusal};
pub use fencing::{Confirmation, Fencing, ResetReason, Watchdog, fence_effect, fence_phase};
pub use group::{Group, Lifecycle, Operator};
pub use health::{Check, Fitness, LeftAlone, Proxy, ProxyState};
pub use hiccup::Hiccup;
pub use monitoring::Monitoring;
pub use name::Name;
pub use network::{Address, Advert, Dropped, Neighbour, Route};
pub use offer::{Absent, Gap, Names, Untested};
pub use pair::Pair;
pub use reach::{Bgp, Cloud};
pub use readiness::{Unready, awaited, why_not_ready};
pub use stored::{Purpose, Stored, Unused};
pub use voting::{Gate, Majority, NoMajority, OldSafety, Silent, Unheard, Unserved, Voter};

use vipd_formats::types::Instant;

use crate::event::Action;

use super::status::{Condition, Note, Severity};

/// A fact in words. Only this module can create it.
#[derive(Clone, Debug)]
pub struct Words {
    name: Name,
    severity: Severity,
    what: String,
    /// What it means for clients, and what to do.
    advice: Option<(String, String)>,
    about: Option<String>,
    subject: Option<String>,
}

fn info(name: Name, what: impl Into<String>) -> Words {
    Words {
        name,
        severity: Severity::Info,
        what: what.into(),
        advice: None,
        about: None,
        subject: None,
    }
}

fn warn(
    name: Name,
    what: impl Into<String>,
    effect: impl Into<String>,
    step: impl Into<String>,
) -> Words {
    let advice = Some((effect.into(), step.into()));
    Words { severity: Severity::Warn, advice, ..info(name, what) }
}

fn error(
    name: Name,
    what: impl Into<String>,
    effect: impl Into<String>,
    step: impl Into<String>,
) -> Words {
    Words { severity: Severity::Error, ..warn(name, what, effect, step) }
}

impl Words {
    /// Names the other node or router that the fact concerns.
    fn about<'a>(self, node: impl Into<Option<&'a str>>) -> Self {
        Self { about: node.into().map(str::to_owned), ..self }
    }

    /// Names the check or the hook that the fact concerns, or its ports or backends with spaces between.
    fn subject(self, name: &str) -> Self {
        Self { subject: Some(name.to_owned()), ..self }
    }

    /// What happened, without the advice.
    pub fn what(&self) -> &str {
        &self.what
    }

    /// All of it, for the log.
    pub fn text(&self) -> String {
        match &self.advice {
            // Another host has shortened its text.
            Some((effect, step)) if self.what.ends_with("...") => {
                format!("{} {effect}. {step}", self.what)
            }
            // The output of another program may end the first sentence already.
            Some((effect, step)) => {
                format!("{}. {effect}. {step}", self.what.trim_end_matches(['.', '\n']))
            }
            None => self.what.clone(),
        }
    }
}

/// What a text of [`Words`] says has happened, without the effect and the advice.
pub fn headline(text: &str) -> &str {
    text.split_once(". ").map_or(text, |(first, _)| first)
}

impl Note {
    /// A fact that happened at this time.
    pub fn new(at: Instant, fact: impl Into<Words>) -> Self {
        let words = fact.into();
        let text = words.text();
        let Words { name: kind, severity, about, .. } = words;
        Self { at, severity, group: None, kind, text, about, moved: None }
    }

    /// The same note, about a group.
    #[must_use]
    pub fn in_group<'a>(self, group: impl Into<Option<&'a str>>) -> Self {
        Self { group: group.into().map(str::to_owned), ..self }
    }
}

impl Condition {
    /// A fact that has been true since this time.
    pub fn new(since: Instant, fact: impl Into<Words>) -> Self {
        let words = fact.into();
        let text = words.text();
        let Words { name, severity, about, subject, .. } = words;
        debug_assert!(name.row().is_some(), "the condition {name} has no row in `name.rs`");
        Self { name, severity, text, since, about, subject, groups: Vec::new() }
    }

    /// The same condition of the whole host, for only these groups. Without any, it concerns all.
    #[must_use]
    pub fn for_groups(self, groups: &[String]) -> Self {
        Self { groups: groups.to_vec(), ..self }
    }
}

impl Action {
    /// Reports a fact that concerns the whole node.
    pub fn note(at: Instant, fact: impl Into<Words>) -> Self {
        Self::Note(Note::new(at, fact))
    }

    /// Reports a fact that concerns a group.
    pub fn group_note(at: Instant, group: Option<&str>, fact: impl Into<Words>) -> Self {
        Self::Note(Note::new(at, fact).in_group(group))
    }
}

/// Why a host gives no answer if it knows none of the keys of this one.
pub const KEY_REFUSED: &str = "it does not accept the key";
/// What is wrong with a fence device whose "off" is not believed.
pub const FALSE_OFF: &str = "it said \"off\" while the host was running, so its \"off\" \
                                    proves nothing until it has said \"on\"";
/// Why a single "off" of a fence device is not believed.
pub const OFF_BUT_HEARD: &str = "it said \"off\", but the host was heard meanwhile";

/// The others then take its messages for replays.
const AFTER_SNAPSHOT: &str = "If this host was reverted to a snapshot, restart vipd here";
const HARMLESS: &str = "This does not affect clients";
const OTHER_TAKES_OVER: &str = "Another host takes over if it can";
const APPLY_FILE: &str =
    "Compare the files with `vipctl config`, and run `vipctl apply FILE` with the right one";
