//! What a group knows about those that `sync` keeps with it, or that `spread` keeps apart from it.

use std::net::IpAddr;

use vipd_formats::types::{Instant, Voters};

/// The state of a group on this host, as its partners need to know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Availability {
    /// It is held here.
    Held,
    /// This host could take it.
    Available,
    /// It is being released.
    Releasing,
    /// Its state is not known yet.
    NotReady,
    /// This host cannot hold it.
    Unavailable,
}

/// A summary of the group's partners: the groups that must be on the same host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Partners {
    /// The highest penalty among them.
    pub(crate) penalty: u8,
    /// Which partner has that penalty, and why.
    pub(crate) worst: Option<Box<str>>,
    /// The nodes to which the brake of that partner lets no failure move it.
    pub(crate) braked: Voters,
    /// Why this host must not take the group: the first partner that is missing here.
    pub(crate) blocker: Option<String>,
    /// Whether this host cannot hold that partner at all, so that it must release the group.
    pub(crate) must_release: bool,
    /// When the last partner will consider its Active router silent.
    pub(crate) silent_at: Option<Instant>,
    /// Whether a partner has not confirmed its own health yet since a less healthy holder was seen.
    pub(crate) unconfirmed: bool,
}

/// How other groups limit this one.
#[derive(Debug, Default)]
pub(crate) struct GroupAffinity {
    /// `None` if the group has no partners.
    partners: Option<Partners>,
    /// How many groups this host holds that should be kept apart from this one.
    conflicts: usize,
    /// The same number for each router that advertises such groups.
    conflicts_by_router: Vec<(IpAddr, usize)>,
}

impl GroupAffinity {
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn set_conflicts(&mut self, own: usize, by_router: Vec<(IpAddr, usize)>) {
        self.conflicts = own;
        self.conflicts_by_router = by_router;
    }

    pub(super) fn set_partners(&mut self, partners: Partners) {
        self.partners = Some(partners);
    }

    pub(super) fn conflicts(&self) -> usize {
        self.conflicts
    }

    pub(crate) fn has_partners(&self) -> bool {
        self.partners.is_some()
    }

    pub(super) fn penalty(&self) -> u8 {
        self.partners.as_ref().map_or(0, |partners| partners.penalty)
    }

    pub(super) fn conflicts_of_router(&self, router: IpAddr) -> usize {
        self.conflicts_by_router.iter().find(|(ip, _)| *ip == router).map_or(0, |(_, n)| *n)
    }

    pub(super) fn silent_at(&self) -> Option<Instant> {
        self.partners.as_ref()?.silent_at
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.partners.as_ref().is_none_or(|partners| !partners.unconfirmed)
    }

    /// Why this host must not take the group: a partner is missing here.
    pub(crate) fn blocker(&self) -> Option<&str> {
        self.partners.as_ref()?.blocker.as_deref()
    }

    /// See [`Partners::braked`]; `None` unless a partner's penalty is higher than `own`.
    pub(super) fn braked_if_worse_than(&self, own: u8) -> Option<Voters> {
        Some(self.partners.as_ref().filter(|partners| partners.penalty > own)?.braked)
    }

    /// The partner whose penalty is higher than `own`, and why.
    pub(crate) fn worse_than(&self, own: u8) -> Option<&str> {
        self.partners.as_ref().filter(|partners| partners.penalty > own)?.worst.as_deref()
    }
}
