//! An alert: what it is about, and what waits for a hook.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::status::moves::Move;
use vipd_data::status::{Note, Severity};
use vipd_formats::types::{Instant, Named as _, named};

use super::concerns::Concern;
use super::crash::Crash;

/// What a hook is told in one call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Its text, its severity and its first group.
    pub note: Note,
    /// Its kind, for programs. Only `resolved` ends an incident.
    pub kind: &'static str,
    /// All groups that it is about.
    pub groups: Vec<String>,
}

/// What an alert is about.
#[derive(Debug)]
pub(super) enum News<'a> {
    Down,
    /// This host cannot know whether clients are served.
    CutOff,
    Failover(&'a Move),
    /// The group has followed the primary of a database, for whatever reason that has changed.
    NewPrimary(&'a Move),
    Crash(Crash<'a>),
    /// There is at least one concern.
    Warning(Vec<Concern>),
    /// A host serves after a time in which none did, and this one did not run.
    Restarted {
        is_calm: bool,
    },
    /// The end of an incident that this host has not followed.
    Settled,
    /// Clients are served again, but something else is still wrong.
    Served {
        outage: Duration,
    },
    /// These concerns have ended, but another one stands, here or on another host.
    Repaired(Vec<Concern>),
    Resolved {
        after: Duration,
        outage: Duration,
        /// The concerns that were told, and whose end was not.
        ended: Vec<Concern>,
    },
    Flapping {
        alarms: usize,
        /// What the last of them would have named.
        cause: String,
    },
}

impl News<'_> {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Down => Kind::Down,
            Self::Failover(_) | Self::NewPrimary(_) => Kind::Failover,
            Self::Repaired(_) => Kind::Repaired,
            Self::CutOff | Self::Crash(_) | Self::Warning(_) => Kind::Warning,
            Self::Served { .. } | Self::Restarted { is_calm: false } => Kind::Served,
            Self::Resolved { .. } | Self::Restarted { is_calm: true } | Self::Settled => {
                Kind::Resolved
            }
            Self::Flapping { .. } => Kind::Flapping,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    Down,
    Failover,
    Warning,
    Served,
    Repaired,
    Resolved,
    Flapping,
}

named!(Kind {
    "down" => Down,
    "failover" => Failover,
    "warning" => Warning,
    "served" => Served,
    "repaired" => Repaired,
    "resolved" => Resolved,
    "flapping" => Flapping,
});

impl Kind {
    /// The alerts of other hosts that say what this one would.
    pub(super) fn equivalents(self) -> &'static [Self] {
        match self {
            Self::Down => &[Self::Down, Self::Flapping],
            Self::Failover => &[Self::Failover, Self::Served],
            Self::Warning => &[Self::Warning, Self::Failover, Self::Down, Self::Served],
            Self::Served => &[Self::Served, Self::Resolved],
            Self::Repaired => &[Self::Repaired],
            Self::Resolved => &[Self::Resolved],
            Self::Flapping => &[Self::Flapping],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Alert {
    pub(super) group: String,
    pub(super) kind: Kind,
    pub(super) severity: Severity,
    pub(super) headline: String,
    pub(super) details: String,
    pub(super) raised_at: Instant,
    /// An equivalent alert that was raised after this time is about the same event.
    pub(super) since: Instant,
    /// Whether this host heard no other one, so that only its own network may have failed.
    pub(super) was_cut_off: bool,
    /// The subjects of the concerns that need an alert of their own, or of the repairs. No other alert
    /// replaces this one.
    pub(super) subjects: Vec<String>,
    /// The keys of all concerns that it is the first to tell, as far as this host knows.
    pub(super) covers: Vec<String>,
}

impl Alert {
    /// Whether nothing is wrong with its group any more, on any host.
    pub(super) fn is_all_clear(&self) -> bool {
        self.kind == Kind::Resolved && self.severity == Severity::Info
    }

    /// See [`Message::kind`].
    pub(super) fn kind_for_programs(&self) -> &'static str {
        let ends_only_part = self.kind == Kind::Resolved && !self.is_all_clear();
        if ends_only_part { Kind::Repaired } else { self.kind }.word()
    }
}
