//! The settings of a group, and how they change while it runs.

use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::config;
use vipd_formats::types::{Family, IfIndex, Instant, Priority, Version};
use vipd_formats::wire::vrrp::{Template, max_addresses};

use crate::monitoring::message;
use crate::monitoring::status::reason::Reason;
use crate::node::event::{Action, AddressSpec, ProxyOrder};

use super::pair::PairPeer;
use super::{Group, State};
use crate::node::out::Out;
use crate::vrrp::anomalies::Anomaly;
use crate::vrrp::election::Election;

/// Adverts must fit into one Ethernet frame, as they are never fragmented.
const MTU: u32 = 1500;

/// The settings of a group.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) config: config::Group,
    pub(crate) checks: Vec<config::Check>,
    pub(crate) graceful: config::Graceful,
    pub(crate) priority: Priority,
    /// The other nodes by the source address of their adverts, with their configured priorities if
    /// checks cost points. In that case an advert's priority is the configured one minus the
    /// penalty.
    pub(crate) rivals: Vec<(IpAddr, Option<Priority>)>,
    pub(crate) password: Option<[u8; 8]>,
    /// The addresses of the other nodes and routers.
    pub(crate) destinations: Vec<IpAddr>,
    /// The index of this node in the configuration.
    pub(crate) node_index: u32,
    /// Its address there.
    pub(crate) own_address: IpAddr,
    /// The other nodes, if they share a key and the group has no `routers`.
    pub(crate) pair_peers: Vec<PairPeer>,
}

impl Group {
    /// Changes the settings: at once if other routers are not affected, otherwise by a stop and a
    /// new start. `changes` lists the changed keys for the log.
    pub(crate) fn configure(
        &mut self,
        now: Instant,
        settings: Settings,
        changes: &[String],
        out: &mut Out<'_>,
    ) {
        self.pairing.configure(&settings);
        self.changes.take_awaited();

        let needs_restart =
            self.config.needs_restart(&settings.config) || self.password != settings.password;
        if needs_restart || self.lifecycle.is_stopping() {
            self.changes.replace_with(settings);
            self.stop(now, Reason::Reconfigured, out);
            self.close_gate_for_lease(out);
            return;
        }
        let Settings { config, checks, priority, rivals, destinations, node_index, .. } = settings;
        let was = std::mem::replace(&mut self.config, config);

        if !was.safety.is_leased() {
            self.postpone_lease(was.interval);
        }
        let advertises_anew =
            self.config != was || self.priority != priority || self.destinations != destinations;
        self.health.configure(now, &checks);
        self.health.tie_to_proxy(&self.config, settings.own_address);
        self.history.set_recovery_delay(recovery_delay(&self.config, &checks));
        self.departure.configure(settings.graceful);
        self.node_index = node_index;
        self.priority = priority;
        self.rivals = rivals;
        self.destinations = destinations;
        self.disputes = super::Disputes::default();
        self.anomalies.priorities = Anomaly::default();
        if was.safety.is_leased() {
            self.leave_lease(now);
        }
        if advertises_anew {
            self.configure_elections(now, out);
        }
        if was.safety.is_leased() && !self.is_leased() && self.state() == State::Backup {
            // With a lease, these timers meant nothing.
            self.restart_down_timers(now);
        }
        if !changes.is_empty() {
            self.note(now, message::Group::Reconfigured { changes }, out);
        }
        self.settle(now, out);
    }

    /// Gives the elections the settings of the group. A holder advertises them at once.
    pub(super) fn configure_elections(&mut self, now: Instant, out: &mut Out<'_>) {
        for election in &mut self.elections {
            let (addresses, template) = template(&self.config, self.password, election.family);
            election.configure(self.config.interval, self.config.checksum, addresses, template);
        }
        if self.is_active() {
            self.elections.iter_mut().for_each(|election| election.start_advert_timer(now));
            self.extend_gate(now, out);
            self.send_all(self.effective_priority(), out);
        }
    }

    /// Requests a run of the checks without a result. A check that ran before the group existed
    /// reports only changes by itself.
    pub(crate) fn run_missing_checks(&self, out: &mut Out<'_>) {
        let unknown: Vec<_> = self.health.not_run().map(Into::into).collect();
        if !unknown.is_empty() {
            out.push(Action::RunChecksNow(unknown));
        }
    }

    pub(super) fn replace(&mut self, now: Instant, out: &mut Out<'_>) {
        let Some(settings) = self.changes.take_replacement() else { return };
        if let Some(proxy) = &self.proxy
            && settings.config.proxy.as_ref() != Some(&proxy.config)
        {
            out.push(Action::Proxy(self.id, ProxyOrder::Unwatch));
        }
        let past =
            self.proxy.as_ref().and_then(|proxy| proxy.failure_history(now, &self.config.name));
        // The decisions of operators stay in force.
        let limits = std::mem::take(&mut self.limits);
        let old_proxy = self.proxy.take();
        let pairing = std::mem::take(&mut self.pairing);
        *self = Self::new(now, self.id, *settings, None);
        self.pairing = pairing;
        if let (Some(proxy), Some(old)) = (&mut self.proxy, old_proxy) {
            proxy.inherit_stop(&old);
        }
        if let (Some(proxy), Some(past)) = (&mut self.proxy, past) {
            proxy.restore_failures(now, &past);
        }
        self.limits = limits;
        self.update_proxy_control();
        if self.proxy.is_some() {
            out.push(Action::Proxy(self.id, ProxyOrder::Watch));
        }
        self.run_missing_checks(out);
    }
}

/// How long a lower penalty must last before it counts. By default this is twice the time that the
/// slowest check needs to pass, as the same failure may end later on other hosts.
pub(super) fn recovery_delay(config: &config::Group, checks: &[config::Check]) -> Duration {
    let counts =
        checks.iter().filter(|c| !matches!(c.effect, config::Effect::Warn | config::Effect::Role));
    let notice = counts.map(|c| (c.interval + c.timeout) * c.rise).max().unwrap_or_default();
    config.recovery_delay.unwrap_or(2 * notice)
}

/// The virtual router of one family.
pub(super) fn election(
    config: &config::Group,
    password: Option<[u8; 8]>,
    family: Family,
) -> Election {
    let (addresses, template) = template(config, password, family);
    Election::new(family, config.version, config.interval, config.checksum, addresses, template)
}

/// The addresses in the adverts of a family, and the prepared bytes.
fn template(
    config: &config::Group,
    password: Option<[u8; 8]>,
    family: Family,
) -> (Vec<IpAddr>, Template) {
    let addresses: Vec<_> = config
        .addresses
        .iter()
        .filter(|a| a.advertise && Family::of(a.ip) == family)
        .map(|a| a.ip)
        .take(usize::from(max_addresses(family, MTU)))
        .collect();
    let password = password.filter(|_| config.version == Version::V2);
    let template =
        Template::new(config.version, config.vrid, config.interval, &addresses, password).expect(
            "the configuration gives each family of a group an advertised address and fit timing",
        );
    (addresses, template)
}

/// The address to add to the kernel.
pub(crate) fn spec(address: &config::Address, index: IfIndex) -> AddressSpec {
    AddressSpec {
        index,
        ip: address.ip,
        prefix: address.prefix,
        label: address.label.as_deref().map(Into::into),
        preferred: address.preferred,
        shares_subnet: false,
    }
}
