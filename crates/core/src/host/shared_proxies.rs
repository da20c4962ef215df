//! Tells groups that name the same unit about each other.

use std::collections::BTreeMap;

use vipd_data::event::Action;
use vipd_formats::config::Proxy;
use vipd_formats::types::{GroupId, Instant};

use crate::parts::proxy::ProxyUse;

use super::Host;

impl Host {
    /// Finds those groups. Call this when the configuration has changed.
    pub(super) fn find_shared_proxies(&mut self, now: Instant, out: &mut Vec<Action>) {
        let mut by_unit: BTreeMap<&str, Vec<GroupId>> = BTreeMap::new();
        for (id, group) in self.order.iter().zip(&self.config.groups) {
            if let Some(unit) = group.proxy.as_ref().and_then(Proxy::unit) {
                by_unit.entry(unit).or_default().push(*id);
            }
        }
        self.sharers = by_unit.into_values().filter(|groups| groups.len() > 1).collect();

        let sharing = self.sharers.concat();
        self.each_group(out, |group, out| {
            if !sharing.contains(&group.id) {
                group.share_proxy(now, ProxyUse::default(), out);
            }
        });
    }

    /// Returns whether a group has changed.
    pub(crate) fn share_proxies(&mut self, now: Instant, out: &mut Vec<Action>) -> bool {
        let mut has_changed = false;
        let sharers = std::mem::take(&mut self.sharers);
        for ids in &sharers {
            let mut all = ProxyUse::default();
            for group in ids.iter().filter_map(|id| self.groups.get(id)) {
                all |= group.own_proxy_use(now);
            }
            for id in ids {
                self.with_group(*id, out, |group, out| {
                    has_changed |= group.share_proxy(now, all, out);
                });
            }
        }
        self.sharers = sharers;
        has_changed
    }
}
