//! Several groups may name the same unit. Each supervises it, and must not harm the others by that.

use std::ops::BitOrAssign;

use vipd_formats::types::Instant;

use crate::node::group::Group;
use crate::node::out::Out;

/// What one or more groups need from their proxy on this host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProxyUse {
    /// Addresses are here, so a restart may cut connections.
    pub(super) has_addresses: bool,
    /// No other host serves.
    pub(super) is_needed: bool,
    pub(in crate::node::group) is_in_maintenance: bool,
}

impl BitOrAssign for ProxyUse {
    fn bitor_assign(&mut self, other: Self) {
        self.has_addresses |= other.has_addresses;
        self.is_needed |= other.is_needed;
        self.is_in_maintenance |= other.is_in_maintenance;
    }
}

impl Group {
    /// What this group alone needs.
    pub(crate) fn own_proxy_use(&self, now: Instant) -> ProxyUse {
        ProxyUse {
            has_addresses: !self.addresses.all_gone(),
            is_needed: !self.is_served_elsewhere(now) && self.forbidden().is_none(),
            is_in_maintenance: self.is_in_maintenance(),
        }
    }

    /// Takes what all groups with this proxy need. Returns whether that has changed.
    pub(crate) fn share_proxy(&mut self, now: Instant, all: ProxyUse, out: &mut Out<'_>) -> bool {
        let Some(proxy) = self.proxy.as_mut().filter(|proxy| proxy.shared_use != all) else {
            return false;
        };
        proxy.shared_use = all;

        self.update_proxy_control();
        self.settle(now, out);
        true
    }
}
