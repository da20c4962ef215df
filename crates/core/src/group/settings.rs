//! The settings of a group, and how they change while it runs.

use std::net::IpAddr;

use vipd_data::event::{Action, AddressSpec, ProxyOrder};
use vipd_data::message;
use vipd_data::status::reason::Reason;
use vipd_formats::config;
use vipd_formats::types::{IfIndex, Instant};

use crate::parts::out::Out;
use crate::parts::pair::PairPeer;
use crate::parts::vrrp::router::RouterSettings;

use crate::parts::health::damping::Streak;

use super::{Group, State};

/// The settings of a group.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) config: config::Group,
    pub(crate) checks: Vec<config::Check>,
    pub(crate) graceful: config::Graceful,
    pub(crate) router: RouterSettings,
    /// The address of this node in the configuration.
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
        self.pair.configure(&settings.config.name, settings.own_address, &settings.pair_peers);
        self.changes.take_awaited();

        let needs_restart = self.config.needs_restart(&settings.config)
            || self.router.settings().password != settings.router.password;
        if needs_restart || self.lifecycle.is_stopping() {
            self.changes.replace_with(settings);
            self.stop(now, Reason::Reconfigured, out);
            self.close_gate_for_lease(out);
            return;
        }

        let Settings { config, checks, router, .. } = settings;
        let was = std::mem::replace(&mut self.config, config);
        self.pair.set_leased(self.is_leased());

        if !was.safety.is_leased() {
            self.postpone_lease(was.interval);
        }
        let advertises_anew = self.router.configure(router) || self.config != was;

        if self.health.configure(now, &checks) {
            // The earlier failures may have been mistakes in the file.
            self.fitness.streak = Streak::default();
        }
        self.health.tie_to_proxy(&self.config, settings.own_address);
        self.fitness.configure(&self.config, &checks);
        self.departure.configure(settings.graceful);

        if was.safety.is_leased() {
            self.pair.leave_lease(now);
        }
        if advertises_anew {
            self.configure_elections(now, out);
        }
        if was.safety.is_leased() && !self.is_leased() && self.state() == State::Backup {
            // With a lease, these timers meant nothing.
            self.router.restart_down_timers(now);
        }

        if !changes.is_empty() {
            self.note(now, message::Group::Reconfigured { changes }, out);
        }
        self.settle(now, out);
    }

    /// Gives the elections the settings of the group. A holder advertises them at once.
    pub(super) fn configure_elections(&mut self, now: Instant, out: &mut Out<'_>) {
        self.router.configure_elections(&self.config);
        if self.is_active() {
            self.router.each_election(|election| election.start_advert_timer(now));
            self.extend_gate(now, out);
            self.send_all(self.effective_priority(), out);
        }
    }

    /// Requests a run of the checks without a result. A check that ran before the group existed
    /// reports only changes by itself.
    pub(crate) fn run_missing_checks(&self, out: &mut Out<'_>) {
        out.run_checks(self.health.not_run().map(Into::into).collect());
    }

    pub(super) fn replace(&mut self, now: Instant, out: &mut Out<'_>) {
        let Some(settings) = self.changes.take_replacement() else { return };
        if let Some(proxy) = &self.proxy
            && settings.config.proxy.as_ref() != Some(&proxy.config)
        {
            out.push(Action::Proxy(self.id, ProxyOrder::Unwatch));
        }

        // The decisions of operators stay in force, and so does what is known about the other nodes.
        let old = std::mem::replace(self, Self::new(now, self.id, *settings, None));
        self.limits = old.limits;
        self.pair = old.pair;
        self.pair.set_leased(self.is_leased());

        if let Some(proxy) = &mut self.proxy {
            if let Some(old) = &old.proxy {
                proxy.inherit(now, old, &self.config.name);
            }
            proxy.follow_limits(&self.limits);
            out.push(Action::Proxy(self.id, ProxyOrder::Watch));
        }
        self.run_missing_checks(out);
    }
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
