//! Lets the kernel delete the addresses of a dead or frozen vipd. The gate already silences them, but
//! a routing daemon on the host would go on announcing them, and the host's own programs could not
//! reach the next holder.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::{Action, AddressSpec, Task};
use vipd_formats::config::{Lease, Net};
use vipd_formats::types::{GroupId, Instant};

use crate::group::Group;
use crate::host::Host;
use crate::parts::vrrp::router::GATE_INTERVALS;

/// Why an address gets a lifetime.
#[derive(Clone, Copy, Debug)]
enum Expiry {
    /// Clients wait until a routing daemon withdraws the address.
    Route,
    /// Nothing else would remove it. That is not urgent, so it also outlasts a long pause.
    Cleanup,
}

impl Expiry {
    /// How often the lifetime is renewed.
    fn interval(self) -> Duration {
        match self {
            Self::Route => Duration::from_millis(250),
            Self::Cleanup => Duration::from_secs(1),
        }
    }

    /// How much longer the address stays than its gate may be open.
    fn margin(self) -> Duration {
        match self {
            Self::Route => 2 * self.interval(),
            Self::Cleanup => Duration::from_secs(10),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Lifetimes {
    /// The addresses that get a lifetime while they are here.
    wanted: BTreeMap<GroupId, BTreeMap<IpAddr, Expiry>>,
    /// Those that have one.
    limited: BTreeSet<IpAddr>,
    due: Option<Instant>,
    /// Whether the kernel has not answered the last request yet.
    is_waiting: bool,
    outlasts_restart: bool,
    lacks_cleanup: bool,
}

impl Lifetimes {
    pub(crate) fn new(lacks_cleanup: bool) -> Self {
        Self { lacks_cleanup, ..Self::default() }
    }

    /// Finds the addresses that need a lifetime, unless the file decides.
    pub(crate) fn plan(&mut self, host: &Host, is_virtual: impl Fn(IpAddr) -> bool) {
        let own = host.links.addresses().filter(|a| !a.ours && !is_virtual(a.ip));
        let own: BTreeSet<_> = own.map(|a| Net::of(a.ip, a.prefix)).collect();
        let is_near = |ip| own.iter().any(|net| net.contains(ip));
        let are_nodes_apart = !host.config().nodes.iter().all(|node| is_near(node.address));
        let needs_route = |spec: &AddressSpec| {
            let lacks_arp =
                host.links.get(spec.index).is_some_and(|l| !l.has_arp || !l.is_ethernet());
            (are_nodes_apart || lacks_arp)
                && Net::of(spec.ip, spec.prefix).is_one()
                && !is_near(spec.ip)
        };
        self.wanted.clear();
        for (id, Group { config, addresses, .. }) in host.groups() {
            for spec in addresses.slots().iter().filter(|slot| !slot.retired).map(|slot| &slot.spec)
            {
                let expiry = match config.expire {
                    Some(true) => Expiry::Route,
                    None if !config.is_routed() && needs_route(spec) => Expiry::Route,
                    None if self.lacks_cleanup => Expiry::Cleanup,
                    Some(false) | None => continue,
                };
                self.wanted.entry(*id).or_default().insert(spec.ip, expiry);
            }
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.due.filter(|_| !self.is_waiting)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// The kernel has answered. After an error the address may expire, and is then restored.
    pub(crate) fn done(&mut self) {
        self.is_waiting = false;
    }

    pub(crate) fn renew(
        &mut self,
        host: &Host,
        now: Instant,
        is_restart: bool,
        out: &mut Vec<Action>,
    ) {
        let is_due = self.due.is_none_or(|at| now >= at) || is_restart != self.outlasts_restart;
        let is_held = |id| host.groups().get(id).is_some_and(|group| group.addresses.wanted());
        if self.is_waiting || !is_due || self.limited.is_empty() && !self.wanted.keys().any(is_held)
        {
            return;
        }
        let (before, mut all) = (std::mem::take(&mut self.limited), Vec::new());
        for (id, group) in host.groups() {
            for spec in group.addresses.held() {
                if let Some(expiry) = self.wanted.get(id).and_then(|wanted| wanted.get(&spec.ip)) {
                    self.limited.insert(spec.ip);
                    all.push((spec.clone(), Some(lifetime(host, group, *expiry, is_restart))));
                } else if before.contains(&spec.ip) {
                    all.push((spec.clone(), None));
                }
            }
        }
        let expiries = self.wanted.values().flat_map(BTreeMap::values);
        let next = expiries.map(|expiry| now + expiry.interval()).min();
        self.due = next.filter(|_| !self.limited.is_empty());
        (self.is_waiting, self.outlasts_restart) = (!all.is_empty(), is_restart);
        if self.is_waiting {
            out.push(Action::Kernel(Task::SetLifetimes(all)));
        }
    }
}

/// In whole seconds, as the kernel counts. An address must stay as long as its gate may be open.
fn lifetime(host: &Host, group: &Group, expiry: Expiry, is_restart: bool) -> u32 {
    let lease = host.lease().filter(|_| group.is_leased()).map(|lease| lease.terms().term);
    let open = lease.unwrap_or(GATE_INTERVALS * group.config.interval.duration());
    let open = if is_restart { open.max(Lease::LONG_RESTART) } else { open };
    u32::try_from((open + expiry.margin()).as_millis().div_ceil(1000)).unwrap_or(u32::MAX)
}
