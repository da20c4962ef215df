//! Watches whether the kernel removes addresses in time.

use std::time::Duration;

use vipd_formats::types::Instant;

/// How long a release waits for the kernel to remove the addresses.
pub(crate) const RELEASE_LIMIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Removal {
    #[default]
    None,
    /// The addresses must be gone by this time.
    DueBy(Instant),
    /// They were not gone in time.
    Overdue,
}

impl Removal {
    pub(super) fn track(&mut self, now: Instant, has_leftovers: bool) {
        *self = match *self {
            _ if !has_leftovers => Self::None,
            Self::None => Self::DueBy(now + RELEASE_LIMIT),
            Self::DueBy(limit) if now >= limit => Self::Overdue,
            Self::DueBy(_) | Self::Overdue => return,
        };
    }

    pub(crate) fn deadline(self) -> Option<Instant> {
        match self {
            Self::DueBy(limit) => Some(limit),
            Self::None | Self::Overdue => None,
        }
    }
}
