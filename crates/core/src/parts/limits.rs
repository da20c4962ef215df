//! The decisions of operators about a group on this host.

use vipd_formats::config::Run;

/// What operators have decided about the group.
#[derive(Debug, Default)]
pub(crate) struct OperatorLimits {
    /// Why this host must not hold the group (standby or ban).
    forbidden: Option<String>,
    /// The group is under maintenance: nothing about it is changed.
    maintenance: bool,
    /// The group was held here when the maintenance began. It may come back, as that moves nothing.
    held_at_maintenance: bool,
    /// The group was held here when the previous run of vipd ended.
    held_before_restart: bool,
}

impl OperatorLimits {
    pub(crate) fn forbidden(&self) -> Option<&str> {
        self.forbidden.as_deref()
    }

    pub(crate) fn is_in_maintenance(&self) -> bool {
        self.maintenance
    }

    /// Whether operators allow this host to take the group.
    pub(crate) fn is_allowed(&self) -> bool {
        self.forbidden.is_none() && (!self.maintenance || self.held_at_maintenance)
    }

    /// Whether an operator works on the proxy: under maintenance, and on a host that may not hold
    /// the group. There, a proxy that runs only on the holder is still stopped.
    pub(crate) fn leaves_proxy_alone(&self, run: Run) -> bool {
        self.maintenance || self.forbidden.is_some() && run == Run::Always
    }

    pub(crate) fn set_held_before(&mut self, before: bool) {
        self.held_before_restart = before;
    }

    /// Takes new decisions, and returns whether the ban changed. A group under maintenance stays
    /// where it is `held`, even if that is forbidden; the ban takes effect when the maintenance ends.
    pub(crate) fn update(
        &mut self,
        forbidden: Option<String>,
        maintenance: bool,
        held: bool,
    ) -> bool {
        let held = std::mem::take(&mut self.held_before_restart) || held;
        if self.maintenance != maintenance {
            (self.maintenance, self.held_at_maintenance) = (maintenance, maintenance && held);
        }
        let forbidden = forbidden.filter(|_| !(maintenance && held));
        std::mem::replace(&mut self.forbidden, forbidden) != self.forbidden
    }
}
