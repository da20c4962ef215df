//! What a new configuration demands of a group and cannot take effect at once.

use vipd_formats::config::{self, Safety};
use vipd_formats::types::{Centis, Instant};

use super::Settings;

#[derive(Debug, Default)]
pub(crate) struct PendingChanges {
    /// The safety and the interval of the file, while the group still uses plain VRRP because the lease
    /// has not begun.
    awaited: Option<(Safety, Centis)>,
    /// The settings with which the group starts again once it has stopped.
    replacement: Option<Box<Settings>>,
    /// The file no longer has the group.
    is_retired: bool,
    /// When to replace or remove the stopped group. The last advert still needs it for one step.
    cleanup_at: Option<Instant>,
}

impl PendingChanges {
    /// Whether the file demands a lease, and VRRP still elects the holder.
    pub(crate) fn awaits_lease(&self) -> bool {
        self.awaited.is_some()
    }

    /// If `config` demands a lease, changes it to plain VRRP with this interval until the lease begins.
    pub(super) fn postpone_lease(&mut self, config: &mut config::Group, interval: Centis) {
        if config.safety.is_leased() {
            self.awaited = Some((config.safety, config.interval));
            config.safety = Safety::Vrrp;
            config.interval = interval;
        }
    }

    /// Ends the wait for the lease, and returns the safety and the interval of the file.
    pub(super) fn take_awaited(&mut self) -> Option<(Safety, Centis)> {
        self.awaited.take()
    }

    pub(super) fn replace_with(&mut self, settings: Settings) {
        self.replacement = Some(Box::new(settings));
    }

    pub(super) fn next_safety(&self) -> Option<Safety> {
        Some(self.replacement.as_ref()?.config.safety)
    }

    /// Whether the group will be held by lease after its restart with new settings.
    pub(super) fn will_be_leased(&self) -> bool {
        self.next_safety().is_some_and(Safety::is_leased)
    }

    pub(super) fn take_replacement(&mut self) -> Option<Box<Settings>> {
        self.cleanup_at = None;
        self.replacement.take()
    }

    pub(super) fn retire(&mut self) {
        self.is_retired = true;
    }

    pub(super) fn is_retired(&self) -> bool {
        self.is_retired
    }

    /// Whether the group is to be replaced or removed once it has stopped.
    pub(super) fn needs_cleanup(&self) -> bool {
        self.is_retired || self.replacement.is_some()
    }

    pub(super) fn record_stopped(&mut self, now: Instant) {
        if self.needs_cleanup() {
            self.cleanup_at.get_or_insert(now);
        }
    }

    pub(super) fn cleanup_at(&self) -> Option<Instant> {
        self.cleanup_at
    }
}
