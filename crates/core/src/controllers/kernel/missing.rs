//! Own addresses of a holder that are missing for a moment, as when a DHCP client starts anew.
//!
//! The kernel's report is held back for as long as a pause of the holder is tolerated. If the address
//! is back by then, nothing has happened. That is safe: the gate closes on time, with or without it.

use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::KernelAddress;
use vipd_formats::types::{Family, Instant, is_link_local};

use crate::group::Group;
use crate::host::Host;

/// The addresses, each with the time at which it counts as gone.
#[derive(Debug, Default)]
pub(crate) struct MissingAddresses(Vec<(KernelAddress, Instant)>);

impl MissingAddresses {
    /// Takes an address that is gone and not virtual. Returns whether the report is held back.
    pub(crate) fn hold_back(
        &mut self,
        host: &Host,
        now: Instant,
        gone: KernelAddress,
        is_virtual: impl Fn(IpAddr) -> bool,
    ) -> bool {
        let is_own = |a: &&KernelAddress| !a.ours && !is_virtual(a.ip) && **a != gone;
        let is_known = self.0.iter().any(|(missing, _)| *missing == gone);
        if is_known || host.links.addresses().filter(is_own).any(|a| a.ip == gone.ip) {
            return is_known;
        }
        let has_substitute =
            host.links.on(gone.index).filter(is_own).any(|other| is_alike(other, &gone));
        let is_of_node = host.config().nodes[host.me().index()].address == gone.ip;
        let needs_it = |group: &&Group| {
            // On the interface of the group, only the source of the adverts is needed.
            let is_there = if group.router.port() == Some(gone.index) {
                let port = host.links.port(gone.index);
                port.is_some_and(|port| port.source(Family::of(gone.ip)) == Some(gone.ip))
            } else {
                group.addresses.held().any(|spec| spec.index == gone.index)
            };
            group.is_active()
                && (is_there && !has_substitute || is_of_node && group.config.interface.is_none())
        };
        let shortest = host.groups().values().filter(needs_it).map(|g| patience(host, g)).min();
        self.0.extend(shortest.map(|time| (gone, now + time)));
        shortest.is_some()
    }

    /// An own address has appeared. It may be a missing one, or take the place of one.
    pub(crate) fn appear(&mut self, now: Instant, new: KernelAddress) {
        self.0.retain(|(missing, _)| *missing != new);
        for (missing, gone_at) in &mut self.0 {
            if missing.ip == new.ip || is_alike(missing, &new) {
                *gone_at = now;
            }
        }
    }

    pub(crate) fn has(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|(missing, _)| missing.ip == ip)
    }

    /// The addresses that have not come back in time.
    pub(crate) fn take_overdue(&mut self, now: Instant) -> Vec<KernelAddress> {
        self.0.extract_if(.., |(_, at)| now >= *at).map(|(address, _)| address).collect()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.0.iter().map(|(_, at)| *at).min()
    }
}

/// Whether adverts can be sent from one address in place of the other.
fn is_alike(a: &KernelAddress, b: &KernelAddress) -> bool {
    a.index == b.index
        && a.ip.is_ipv4() == b.ip.is_ipv4()
        && is_link_local(a.ip) == is_link_local(b.ip)
}

fn patience(host: &Host, group: &Group) -> Duration {
    let patience = host.config().patience(&group.config);
    if group.is_leased() {
        return patience;
    }
    // The backups count from the last advert, which may be one interval old.
    patience.saturating_sub(group.config.interval.duration())
}
