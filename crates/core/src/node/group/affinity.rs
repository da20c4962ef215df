//! How groups with `sync` or `spread` limit each other on this host.

use std::net::IpAddr;

use vipd_formats::types::{Instant, Voters};

use crate::monitoring::status::faults::NotReady;
use crate::monitoring::status::reason::Reason;
use crate::node::out::Out;
use crate::vrrp::election::Heard;

use super::{AfterRelease, Group, State};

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
        (self.conflicts, self.conflicts_by_router) = (own, by_router);
    }

    pub(super) fn conflicts(&self) -> usize {
        self.conflicts
    }

    pub(crate) fn has_partners(&self) -> bool {
        self.partners.is_some()
    }

    pub(super) fn penalty(&self) -> u8 {
        self.partners.as_ref().map_or(0, |b| b.penalty)
    }

    pub(super) fn conflicts_of_router(&self, router: IpAddr) -> usize {
        self.conflicts_by_router.iter().find(|(ip, _)| *ip == router).map_or(0, |(_, n)| *n)
    }

    pub(super) fn silent_at(&self) -> Option<Instant> {
        self.partners.as_ref()?.silent_at
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.partners.as_ref().is_none_or(|b| !b.unconfirmed)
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
        self.partners.as_ref().filter(|b| b.penalty > own)?.worst.as_deref()
    }
}

impl Group {
    /// The state of the group on this host, as its partners need to know it.
    pub(crate) fn availability(&self) -> Availability {
        let is_opening = matches!(self.lifecycle.not_ready(), Some(NotReady::Opening(_)));
        let is_barred =
            self.unmet_requirement().is_some() && self.health.not_run().next().is_none();
        if self.is_active() || self.lifecycle.is_resuming() {
            Availability::Held
        } else if self.lifecycle.is_stopping() || is_opening {
            Availability::NotReady
        } else if self.lifecycle.not_ready().is_some() || self.forbidden().is_some() || is_barred {
            Availability::Unavailable
        } else {
            match self.state() {
                State::Backup if self.limits.is_allowed() => Availability::Available,
                State::Releasing { .. } => Availability::Releasing,
                State::Init { .. } | State::Backup | State::Active => Availability::NotReady,
            }
        }
    }

    /// Whether another router has taken the group, or is about to. In plain VRRP the partners
    /// follow.
    pub(crate) fn is_lost_to_other_router(&self, now: Instant) -> bool {
        let taken = self.availability() == Availability::Available
            && self.advertisers(now).next().is_some();
        // The release for a drain has no addresses to wait for, so it ends in the step that began it.
        let is_leaving = self.availability() == Availability::Releasing
            || (self.is_draining() && self.since() == now);
        !self.is_leased() && (taken || is_leaving)
    }

    /// The last advert of each family, if another router is Active.
    pub(crate) fn advertisers(&self, now: Instant) -> impl Iterator<Item = Heard> + '_ {
        let listens = !self.is_active() && !self.is_leased();
        self.router.advertisers(now, self.effective_priority()).filter(move |_| listens)
    }

    /// Whether this host should take this group before `other`, if one router holds both and they
    /// should be kept apart. The group with the larger gain in priority moves first.
    pub(crate) fn moves_before(&self, other: &Self, now: Instant) -> bool {
        let (Some(own), Some(theirs)) =
            (self.advertisers(now).next(), other.advertisers(now).next())
        else {
            return false;
        };
        let gain = |group: &Self, heard: Heard| {
            (i16::from(group.router.priority().0) - i16::from(heard.priority.0), group.id)
        };
        let holder = self.ranks_against(own.from, own.priority);
        self.config.preempt
            && self.availability() == Availability::Available
            && own.from == theirs.from
            && holder.0.penalty() <= holder.1.penalty()
            && gain(self, own) > gain(other, theirs)
    }

    /// When all routers that advertised the group will be considered silent.
    pub(crate) fn silent_at(&self) -> Option<Instant> {
        if self.state() != State::Backup || self.is_leased() {
            return None;
        }
        self.router.down_at(self.effective_priority())
    }

    /// Stores the state of the partners, and releases the group if a partner cannot be held here.
    /// `lost` is a partner that another router took.
    pub(crate) fn apply_partners(
        &mut self,
        now: Instant,
        partners: Partners,
        lost: Option<&str>,
        out: &mut Out<'_>,
    ) {
        let must_release = partners.must_release.then(|| partners.blocker.clone()).flatten();
        self.affinity.partners = Some(partners);
        if self.is_in_maintenance() {
            return;
        }
        let Some(why) = must_release.as_deref().or(lost) else { return };
        let why = Reason::Together(why.to_owned());
        if self.is_active() {
            self.release(now, AfterRelease::Backup, why, out);
            self.settle(now, out);
        }
    }
}
