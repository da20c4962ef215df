//! Reports about the addresses and the proxy: what they change, and what is logged.

use std::net::IpAddr;

use crate::types::{AddressIx, Instant};

use super::super::addresses::{AddressChange, Op, Trouble};
use super::super::event::{AddressSpec, Failure, ProxyEvent};
use super::super::message::{self, LeftAlone};
use super::super::{Out, why};
use super::{Group, RELEASE_LIMIT, Removal};

impl Group {
    /// Watches whether addresses that must go are removed in time.
    pub(super) fn track_removal(&mut self, now: Instant) {
        self.removal = match self.removal {
            _ if self.addresses.wanted() || self.addresses.all_gone() => Removal::None,
            Removal::None => Removal::DueBy(now + RELEASE_LIMIT),
            Removal::DueBy(limit) if now >= limit => Removal::Overdue,
            Removal::DueBy(_) | Removal::Overdue => return,
        };
    }

    /// When the addresses must be gone.
    pub(super) fn removal_deadline(&self) -> Option<Instant> {
        match self.removal {
            Removal::DueBy(limit) => Some(limit),
            Removal::None | Removal::Overdue => None,
        }
    }

    /// Whether the kernel has not removed the addresses in time.
    pub(crate) fn addresses_stuck(&self) -> bool {
        self.removal == Removal::Overdue
    }

    /// The proxy that did not stop in time, and why.
    pub(crate) fn proxy_stuck(&self) -> Option<(String, &str)> {
        let proxy = self.proxy.as_ref()?;
        Some((why::proxy_name(&proxy.config), proxy.failed_stop_reason()?))
    }

    /// Whether the group could not be released completely.
    pub(crate) fn is_stuck(&self) -> bool {
        self.addresses_stuck()
            || self.proxy.as_ref().is_some_and(|p| p.failed_stop_reason().is_some())
    }

    /// Whether another host could take the group. A group that only restarts with new settings
    /// stays here.
    pub(crate) fn has_others(&self) -> bool {
        !self.destinations.is_empty() && !self.retired && self.replacement.is_none()
    }

    /// The kernel has answered a request.
    pub(crate) fn address_done(
        &mut self,
        now: Instant,
        slot: AddressIx,
        op: Op,
        spec: &AddressSpec,
        result: Result<(), Failure>,
        out: &mut Out<'_>,
    ) {
        let was = self.addresses.trouble();
        self.addresses.done(now, slot, op, spec, result);
        if op == Op::Add && self.gap.is_some_and(|gap| gap.ip() == spec.ip) {
            self.last_gap = self.gap.take().and_then(|gap| gap.end(now));
        }
        if let (Err(why), None) = (result, was) {
            let trouble = match op {
                Op::Add => Trouble::NotAdded(why),
                Op::Del => Trouble::NotRemoved(why),
            };
            self.note(now, message::Address::Trouble(spec.ip, trouble), out);
        }
    }

    /// The kernel has reported a change of a virtual address.
    pub(crate) fn address_changed(
        &mut self,
        now: Instant,
        ip: IpAddr,
        change: AddressChange,
        out: &mut Out<'_>,
    ) {
        match change {
            AddressChange::Unwanted if self.role() == super::Role::Backup => {
                self.anomalies.unwanted.record(now, ip);
            }
            // An unwanted address can also be left by an earlier run.
            AddressChange::Expected | AddressChange::Unwanted => {}
            AddressChange::Arrived => self.note(now, message::Address::Arrived(ip), out),
            AddressChange::Deleted => self.note(now, message::Address::Restored(ip), out),
            AddressChange::Contended => {
                self.note(now, message::Address::Trouble(ip, Trouble::Contended), out);
            }
        }
    }

    /// The state of the proxy has changed.
    pub(crate) fn proxy_changed(&mut self, now: Instant, event: &ProxyEvent, out: &mut Out<'_>) {
        let maintenance = self.is_in_maintenance().then_some(LeftAlone::Maintenance);
        let Some(proxy) = &mut self.proxy else { return };
        let Some(change) = proxy.handle_event(now, event) else { return };
        let left_alone = maintenance.or(proxy.is_left_alone().then_some(LeftAlone::Forbidden));
        let words = message::Proxy { config: &proxy.config, group: &self.config.name };
        let words = words.changed(&change, left_alone);
        self.note(now, words, out);
    }
}
