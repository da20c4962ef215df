//! How groups with `sync` or `spread` limit each other on this host.

use vipd_data::status::faults::NotReady;
use vipd_data::status::reason::Reason;
use vipd_formats::types::Instant;

use crate::parts::out::Out;
use crate::parts::vrrp::election::Heard;

use super::partners::{Availability, Partners};
use super::{AfterRelease, Group, State};

impl Group {
    /// The state of the group on this host, as its partners need to know it.
    pub(crate) fn availability(&self) -> Availability {
        let is_opening = matches!(self.lifecycle.not_ready(), Some(NotReady::Opening(_)));
        let is_barred =
            self.unmet_requirement().is_some() && self.health.not_run().next().is_none();

        if self.lifecycle.is_held() {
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
        let must_release = if partners.must_release { partners.blocker.clone() } else { None };
        self.affinity.set_partners(partners);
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
