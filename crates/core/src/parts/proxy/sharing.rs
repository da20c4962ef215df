//! Several groups may name the same unit. Each supervises it, and must not harm the others by that.

use std::ops::BitOrAssign;

use vipd_data::message::LeftAlone;

use crate::parts::limits::OperatorLimits;

use super::ProxySupervisor;

/// What one or more groups need from their proxy on this host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProxyUse {
    /// Addresses are here, so a restart may cut connections.
    pub(crate) has_addresses: bool,
    /// No other host serves.
    pub(crate) is_needed: bool,
    pub(crate) is_in_maintenance: bool,
}

impl BitOrAssign for ProxyUse {
    fn bitor_assign(&mut self, other: Self) {
        self.has_addresses |= other.has_addresses;
        self.is_needed |= other.is_needed;
        self.is_in_maintenance |= other.is_in_maintenance;
    }
}

impl ProxySupervisor {
    /// Records what all groups with this proxy need. Returns whether that has changed.
    pub(crate) fn share(&mut self, all: ProxyUse) -> bool {
        std::mem::replace(&mut self.shared_use, all) != all
    }

    /// Leaves the proxy alone while an operator works on this group, or on another one with this unit.
    pub(crate) fn follow_limits(&mut self, limits: &OperatorLimits) {
        self.set_left_alone(
            limits.leaves_proxy_alone(self.config.run) || self.shared_use.is_in_maintenance,
        );
    }

    pub(crate) fn why_left_alone(&self, limits: &OperatorLimits) -> Option<LeftAlone> {
        if limits.is_in_maintenance() || self.shared_use.is_in_maintenance {
            Some(LeftAlone::Maintenance)
        } else if self.left_alone {
            Some(LeftAlone::Forbidden)
        } else {
            None
        }
    }
}
