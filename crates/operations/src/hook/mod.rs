//! Decides what hooks are called for. PURE, like all of the core.
//!
//! A group has more states than a script needs. [`HookStates`] reduces them to four, and reports
//! each change once:
//!
//! | state | keepalived's name | meaning |
//! |---|---|---|
//! | active | MASTER | the group is Active on this node |
//! | backup | BACKUP | it listens, and could take over |
//! | fault | FAULT | it cannot take over: no carrier, no address, or no healthy proxy |
//! | stop | STOP | it takes no part: vipd is stopping, or the group left the configuration |

pub mod call;

use std::collections::BTreeMap;
use std::net::IpAddr;

use vipd_data::message::{self, Name};
use vipd_data::status::reason::Reason;
use vipd_data::status::{Note, Role, Severity};
use vipd_formats::config::{Config, Hook, On};
use vipd_formats::types::{Instant, Priority};

use crate::alerts::Message;

/// The state of a group on this node, for hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It has the addresses.
    Active,
    /// It could take over.
    Backup,
    /// It cannot take over.
    Fault,
    /// It takes no part.
    Stop,
}

impl State {
    /// The state with this name.
    pub fn of(word: &str) -> Option<Self> {
        let all = [Self::Active, Self::Backup, Self::Fault, Self::Stop];
        all.into_iter().find(|state| state.word() == word)
    }

    /// The name that hooks receive.
    pub fn word(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Backup => "backup",
            Self::Fault => "fault",
            Self::Stop => "stop",
        }
    }

    fn on(self) -> On {
        match self {
            Self::Active => On::Active,
            Self::Backup => On::Backup,
            Self::Fault => On::Fault,
            Self::Stop => On::Stop,
        }
    }
}

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The state of a group changed.
    State {
        /// The new state.
        now: State,
        /// The state that was reported before.
        was: Option<State>,
    },
    /// The fencing of a node made progress.
    Fencing(Fencing),
    /// A peer was lost or has returned.
    Peer {
        /// Whether it has returned.
        back: bool,
    },
    /// Any other event. Other programs have no name for it.
    Other,
}

/// The progress of a fencing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fencing {
    /// It started.
    Started,
    /// The node is off, according to its device or an operator.
    Done,
    /// It failed.
    Failed,
    /// Any other event about it.
    Other,
}

/// An event for which hooks may be called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HookEvent {
    /// Its kind.
    pub what: EventKind,
    /// The note that caused it, with the reason.
    pub note: Note,
    /// This node's priority in the group.
    pub priority: Option<Priority>,
    /// For an alert, its kind and the groups whose incidents it belongs to.
    pub alert: Option<(&'static str, Vec<String>)>,
}

impl HookEvent {
    /// Its name: the new state, or else the kind of the note.
    pub fn kind(&self) -> &str {
        match self.what {
            EventKind::State { now, .. } => now.word(),
            EventKind::Fencing(_) | EventKind::Peer { .. } | EventKind::Other => {
                self.note.kind.as_str()
            }
        }
    }

    /// Whether `hook` is called for it. An event without a group concerns the hooks of all groups.
    pub fn is_for(&self, hook: &Hook) -> bool {
        let on = match self.what {
            EventKind::State { now, .. } => now.on(),
            EventKind::Fencing(_) => On::Fencing,
            EventKind::Peer { .. } => On::Peer,
            EventKind::Other if self.note.kind == Name::Attached => On::Attached,
            EventKind::Other if self.note.kind == Name::HolderFailing => On::Failing,
            EventKind::Other => On::Any,
        };
        (hook.on.contains(&on) || hook.on.contains(&On::Any))
            && self.note.group.as_ref().is_none_or(|group| hook.is_about(group))
    }

    /// An alert. It passes no queue of events.
    pub fn alert(Message { note, kind, groups }: Message) -> Self {
        Self { what: EventKind::Other, note, priority: None, alert: Some((kind, groups)) }
    }

    /// An event to test a hook with.
    pub fn sample(now: Instant, group: &str, priority: Priority, state: State) -> Self {
        let what = State::Active;
        let was = if state == what { State::Backup } else { what };
        Self {
            what: EventKind::State { now: state, was: Some(was) },
            note: Note::new(now, message::Group::HookTest).in_group(group),
            priority: Some(priority),
            alert: None,
        }
    }
}

/// The state of each group as last reported to hooks.
#[derive(Clone, Debug, Default)]
pub struct HookStates {
    groups: BTreeMap<String, GroupState>,
}

#[derive(Clone, Debug, Default)]
struct GroupState {
    /// This node's priority; `None` once the group has left the configuration.
    priority: Option<Priority>,
    /// Its first virtual address.
    address: Option<IpAddr>,
    role: Option<State>,
    unfit: bool,
    reported: Option<State>,
}

impl GroupState {
    /// A group with the addresses is active, even if it is unfit.
    fn state(&self) -> Option<State> {
        match self.role? {
            State::Backup if self.unfit => Some(State::Fault),
            role @ (State::Active | State::Backup | State::Fault | State::Stop) => Some(role),
        }
    }
}

impl HookStates {
    /// Takes the groups of a new configuration, in which this node has the number `me`.
    pub fn configure(&mut self, config: &Config, me: usize) {
        for state in self.groups.values_mut() {
            state.priority = None;
        }
        for group in &config.groups {
            let state = self.groups.entry(group.name.clone()).or_default();
            state.priority = group.priorities.get(me).copied();
            state.address =
                group.addresses.iter().find(|address| !address.derived).map(|address| address.ip);
        }
        // A removed group still gets its `stop`.
        self.groups.retain(|_, state| {
            state.priority.is_some()
                || state.reported.is_some_and(|reported| reported != State::Stop)
        });
    }

    /// This node's priority in `group`.
    pub fn priority(&self, group: &str) -> Option<Priority> {
        self.groups.get(group)?.priority
    }

    /// The first virtual address of `group`.
    pub fn address(&self, group: &str) -> Option<IpAddr> {
        self.groups.get(group)?.address
    }

    /// Any group of the configuration.
    pub fn first(&self) -> Option<&str> {
        self.groups
            .iter()
            .find(|(_, state)| state.priority.is_some())
            .map(|(name, _)| name.as_str())
    }

    /// The event for hooks that follows from `note`, if any.
    #[expect(clippy::wildcard_enum_match_arm, reason = "hooks treat few names specially")]
    pub fn event_for(&mut self, note: &Note) -> Option<HookEvent> {
        let other =
            |what| Some(HookEvent { what, note: note.clone(), priority: None, alert: None });
        let kind = &note.kind;
        let fencing = |progress| other(EventKind::Fencing(progress));
        match kind {
            // The failure of a hook must not call a hook, which may fail in turn.
            Name::HookFailed | Name::HookBehind | Name::AlertUndelivered => return None,
            Name::FenceStarted => return fencing(Fencing::Started),
            Name::FenceDone | Name::FenceConfirmed => return fencing(Fencing::Done),
            Name::FenceFailed => return fencing(Fencing::Failed),
            _ if kind.is_fencing() => return fencing(Fencing::Other),
            Name::PeerUnreachable => return other(EventKind::Peer { back: false }),
            Name::PeerReturned => return other(EventKind::Peer { back: true }),
            _ => {}
        }
        let state = note.group.as_ref().and_then(|group| self.groups.get_mut(group));
        let Some(state) = state else { return other(EventKind::Other) };
        match (kind, note.severity) {
            (Name::Active, _) => state.role = Some(State::Active),
            (Name::Backup, _) => state.role = Some(State::Backup),
            // The addresses are being removed. The state that follows is reported.
            (Name::Releasing, _) => return None,
            (Name::Init, Severity::Warn | Severity::Error) => state.role = Some(State::Fault),
            (Name::Init, Severity::Info | Severity::Debug) => state.role = Some(State::Stop),
            (Name::Unfit, _) => state.unfit = true,
            (Name::Fit, _) => state.unfit = false,
            _ => return other(EventKind::Other),
        }
        match state.take_change() {
            Some(what) => {
                let priority = state.priority;
                Some(HookEvent { what, note: note.clone(), priority, alert: None })
            }
            // Worth an event, but the state is the same.
            None if matches!(kind, Name::Unfit | Name::Fit) => other(EventKind::Other),
            None => None,
        }
    }

    /// vipd is stopping: returns the missing `stop` of every group.
    pub fn end(&mut self, now: Instant) -> Vec<HookEvent> {
        let stop = |(group, state): (&String, &mut GroupState)| {
            state.role = Some(State::Stop);
            let what = state.take_change()?;
            let fact =
                message::Group::Entered { role: Role::Init, why: &Reason::Stopping, fault: None };
            let note = Note::new(now, fact).in_group(group.as_str());
            Some(HookEvent { what, note, priority: state.priority, alert: None })
        };
        self.groups.iter_mut().filter_map(stop).collect()
    }
}

impl GroupState {
    /// The new state, if it was not reported yet. Marks it as reported.
    fn take_change(&mut self) -> Option<EventKind> {
        let now = self.state().filter(|now| self.reported != Some(*now))?;
        Some(EventKind::State { now, was: self.reported.replace(now) })
    }
}

#[cfg(test)]
mod tests;
