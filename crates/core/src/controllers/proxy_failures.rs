//! Keeps the failures of the local proxies across a restart of vipd.

use vipd_data::event::range::{EVERY_GROUP, GroupRange};
use vipd_data::event::{Action, ProxyFailures};
use vipd_formats::types::Instant;

use crate::group::Group;
use crate::host::Host;
use crate::parts::proxy::ProxySupervisor;

pub(crate) fn restore(host: &mut Host, now: Instant, kept: &[ProxyFailures]) {
    for group in host.groups_mut(&EVERY_GROUP) {
        let past = kept.iter().find(|past| past.group == group.config.name);
        if let (Some(proxy), Some(past)) = (&mut group.proxy, past) {
            proxy.restore_failures(now, past);
            if past.is_stopped {
                proxy.restore_stop(now);
            }
        }
    }
}

/// Saves them if they have changed, and returns whether they have.
pub(crate) fn save(
    host: &mut Host,
    now: Instant,
    touched: &GroupRange,
    out: &mut Vec<Action>,
) -> bool {
    let mut changed = false;
    for group in host.groups_mut(touched) {
        changed |= group.proxy.as_mut().is_some_and(ProxySupervisor::take_failures_changed);
    }

    if changed {
        let past = |g: &Group| g.proxy.as_ref()?.failure_history(now, &g.config.name);
        out.push(Action::SaveProxyFailures(host.groups().values().filter_map(past).collect()));
    }
    changed
}
