//! Whether the file lets a group drain.

use std::time::Duration;

use crate::types::Priority;

use super::{Config, Diagnostic, Effect, Group, Hook, On, Product, Run, Safety, Span};

/// The most addresses of a file. Each one is renewed in the gate several times a second.
const MAX_ADDRESSES: usize = 1024;

/// What the key `graceful` means for the planned moves of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Graceful {
    /// The group does not have the key.
    Off,
    /// It has no effect, for this reason.
    Ineffective(&'static str),
    /// The old host drains for this time at most.
    On(Duration),
}

impl Graceful {
    /// The time of a drain, rounded up.
    pub fn seconds(self) -> Option<u32> {
        let Self::On(time) = self else { return None };
        u32::try_from(time.as_millis().div_ceil(1000)).ok()
    }
}

impl Config {
    /// Whether the planned moves of a group drain without being asked to.
    pub fn graceful(&self, group: &Group) -> Graceful {
        if group.graceful.is_zero() {
            return Graceful::Off;
        }
        if self.kept_together(group).any(|partner| partner.graceful.is_zero()) {
            return Graceful::Ineffective("a group with the same `sync` lacks `graceful`");
        }

        match self.why_no_automatic_drain(group) {
            Some(why) => Graceful::Ineffective(why),
            None => Graceful::On(group.graceful),
        }
    }

    /// Whether vipd writes `graceful` for a group by itself. A service that it does not know may need a second
    /// connection, as FTP does, which would reach the new holder.
    pub fn should_drain(&self, group: &Group) -> bool {
        let is_known = group.proxy.as_ref().is_some_and(super::Proxy::is_known);
        is_known && self.why_not_recommend_drain(group).is_none()
    }

    /// Why vipd does not recommend `graceful` for a group.
    pub fn why_not_recommend_drain(&self, group: &Group) -> Option<&'static str> {
        let is_database =
            group.proxy.as_ref().is_some_and(|proxy| proxy.product() == Product::Database);
        if is_database {
            return Some("two database servers must not have clients at the same time");
        }
        self.why_no_automatic_drain(group)
    }

    /// Why `graceful` would have no effect on a group.
    fn why_no_automatic_drain(&self, group: &Group) -> Option<&'static str> {
        self.kept_together(group)
            .find_map(|group| self.why_no_drain(group).or_else(|| self.why_only_by_order(group)))
    }

    /// Why a group cannot drain, even if an operator asks for it.
    pub fn why_no_drain(&self, group: &Group) -> Option<&'static str> {
        let has_devices = self.nodes.iter().any(|node| !node.fence.is_empty());
        if group.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Active) {
            Some("its service must run on one host only (`run = \"active\"`)")
        } else if self.role_checks(group).next().is_some() {
            Some("it follows the role of a database, which must take writes on one host only")
        } else if group.safety == Safety::LeaseFence || has_devices {
            Some("with fencing, the old holder must be silent before the next one serves")
        } else if group.attach.is_some() {
            Some("a cloud lets only one host at a time use an address")
        } else if group.bgp || group.expire == Some(true) {
            Some("clients reach it by BGP or other routes, which would still lead to the old host")
        } else if self.nodes.len() == 1 {
            Some("the file has no other node")
        } else if !self.has_channel() || !group.routers.is_empty() {
            Some("the hosts must agree on it, so the file needs a `secret`, and no `routers`")
        } else if self.groups.iter().map(|g| g.addresses.len()).sum::<usize>() > MAX_ADDRESSES {
            Some("the file has more than 1,024 addresses")
        } else {
            None
        }
    }

    /// Why only an operator can know whether a drain is harmless.
    fn why_only_by_order(&self, group: &Group) -> Option<&'static str> {
        if self.checks_of(&group.name).any(|check| check.effect == Effect::Require) {
            Some("a check with `effect = \"require\"` may be what keeps two hosts from serving")
        } else if self.hooks.iter().any(|hook| is_script_for_leaving(hook, group)) {
            Some("a script is called when a host gives the group up, and it may stop the service")
        } else if group.priorities.contains(&Priority::OWNER) {
            Some("a node with the priority 255 takes the addresses without asking")
        } else {
            None
        }
    }
}

fn is_script_for_leaving(hook: &Hook, group: &Group) -> bool {
    hook.is_about(&group.name) && hook.is_own_script_for(&[On::Backup, On::Fault, On::Stop])
}

/// Warns of each key without an effect. `places` are those of the key in each group.
pub(super) fn warnings(config: &Config, places: Vec<Option<Span>>) -> Vec<Diagnostic> {
    let mut found = Vec::new();
    for (group, place) in config.groups.iter().zip(places) {
        if let (Graceful::Ineffective(why), Some(place)) = (config.graceful(group), place) {
            let title = format!("`graceful` has no effect on `{}`", group.name);
            let help = "a reboot or another planned move cuts the open connections. Remove the cause, or this key";
            found.push(Diagnostic::warning(place, title).label(why).help(help));
        }
    }
    found
}
