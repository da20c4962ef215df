//! This node as a VRRP router for one group: its elections, one for each family, and what it knows
//! about the other routers.

mod reception;
mod rivals;

use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::config;
use vipd_formats::types::{Family, IfIndex, Instant, Priority, Version};
use vipd_formats::wire::vrrp::{Template, max_addresses};

use super::anomalies::{Anomalies, Anomaly};
use super::dispute::Disputes;
use super::election::Election;

/// For how many intervals after an advert the gate of a plain VRRP router stays open. No other
/// router takes over earlier (RFC 9568 §6.1, without the skew time).
pub(crate) const GATE_INTERVALS: u32 = 3;
/// The time between the takeovers of nodes that have the same priority.
const STAGGER: Duration = Duration::from_millis(5);
/// Adverts must fit into one Ethernet frame, as they are never fragmented.
const MTU: u32 = 1500;

/// The settings that differ between the nodes, or that are not in the file.
#[derive(Clone, Debug)]
pub(crate) struct RouterSettings {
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
}

#[derive(Debug)]
pub(crate) struct Router {
    /// The name of the group, for the log.
    name: String,
    settings: RouterSettings,
    elections: Vec<Election>,
    /// Nodes that stay Active although this node considers itself better.
    disputes: Disputes,
    pub(crate) anomalies: Anomalies,
    /// The interface for adverts, once known.
    port: Option<IfIndex>,
    /// Priority 0 must be sent as soon as the gate is closed.
    owes_release: bool,
}

impl Router {
    pub(crate) fn new(config: &config::Group, settings: RouterSettings) -> Self {
        let election = |family| {
            let (addresses, template) = template(config, settings.password, family);
            Election::new(
                family,
                config.version,
                config.interval,
                config.checksum,
                addresses,
                template,
            )
        };
        Self {
            name: config.name.clone(),
            elections: config.families().map(election).collect(),
            settings,
            disputes: Disputes::default(),
            anomalies: Anomalies::default(),
            port: None,
            owes_release: false,
        }
    }

    pub(crate) fn settings(&self) -> &RouterSettings {
        &self.settings
    }

    /// Takes new settings. Returns whether they change the adverts or their receivers.
    pub(crate) fn configure(&mut self, settings: RouterSettings) -> bool {
        self.disputes = Disputes::default();
        self.anomalies.priorities = Anomaly::default();

        let old = std::mem::replace(&mut self.settings, settings);
        old.priority != self.settings.priority || old.destinations != self.settings.destinations
    }

    pub(crate) fn configure_elections(&mut self, config: &config::Group) {
        for election in &mut self.elections {
            let (addresses, template) = template(config, self.settings.password, election.family);
            election.configure(config.interval, config.checksum, addresses, template);
        }
    }

    /// The priority of this node in the file.
    pub(crate) fn priority(&self) -> Priority {
        self.settings.priority
    }

    /// Whether no other node or router may hold the group.
    pub(crate) fn is_alone(&self) -> bool {
        self.settings.destinations.is_empty()
    }

    pub(crate) fn port(&self) -> Option<IfIndex> {
        self.port
    }

    pub(crate) fn set_port(&mut self, port: Option<IfIndex>) {
        self.port = port;
    }

    pub(crate) fn elections(&self) -> &[Election] {
        &self.elections
    }

    pub(crate) fn election(&mut self, family: Family) -> Option<&mut Election> {
        self.elections.iter_mut().find(|e| e.family == family)
    }

    /// The families of the elections. The router may be changed while they are visited.
    pub(crate) fn families(&self) -> impl Iterator<Item = Family> + use<> {
        let family = |place: usize| self.elections.get(place).map(|election| election.family);
        [family(0), family(1)].into_iter().flatten()
    }

    // ---- timers ----

    /// Starts or stops a timer in all elections.
    pub(crate) fn each_election(&mut self, act: impl FnMut(&mut Election)) {
        self.elections.iter_mut().for_each(act);
    }

    pub(crate) fn restart_down_timers(&mut self, from: Instant) {
        for election in &mut self.elections {
            election.start_down_timer(from, election.learned);
        }
    }

    /// The interval of the Active router. A group that BGP or a cloud leads to has no election.
    pub(crate) fn learned_interval(&self, config: &config::Group) -> Duration {
        self.elections.first().map_or(config.interval, |election| election.learned).duration()
    }

    /// When all elections will consider their Active router down.
    pub(crate) fn down_at(&self, own: Priority) -> Option<Instant> {
        self.elections.iter().filter_map(|election| election.down_at(own)).max()
    }

    /// How much later than that this node takes over. Nodes with the same priority, such as all unfit
    /// ones, take over in the order of the configuration.
    pub(crate) fn stagger(&self, config: &config::Group, own: Priority) -> Duration {
        let index = self.settings.node_index;
        if own == Priority::LEAST {
            return STAGGER * index;
        }
        self.equal_nodes(config).filter(|node| *node < index).map(|_| STAGGER).sum()
    }

    /// The other nodes that the file gives the priority of this one, so that `preempt` does not apply
    /// between them.
    fn equal_nodes(&self, config: &config::Group) -> impl Iterator<Item = u32> {
        let nodes = (0..).zip(&config.priorities);
        let equal = nodes.filter(|(node, priority)| {
            config.preempt && *node != self.settings.node_index && **priority == self.priority()
        });
        equal.map(|(node, _)| node)
    }

    // ---- sending ----

    pub(crate) fn advert_at(&self) -> Option<Instant> {
        self.elections.iter().filter_map(Election::advert_at).min()
    }

    /// Whether an advert of this family is due. If so, the next one is scheduled.
    pub(crate) fn take_due_advert(&mut self, now: Instant, family: Family) -> bool {
        let Some(election) = self.election(family) else { return false };
        let is_due = election.advert_at().is_some_and(|at| now >= at);
        if is_due {
            election.schedule_next_advert(now);
        }
        is_due
    }

    pub(crate) fn become_active(&mut self, now: Instant) {
        for election in &mut self.elections {
            election.start_advert_timer(now);
            election.counters.activations += 1;
        }
    }

    pub(crate) fn count_sent(&mut self, family: Family, priority: Priority) {
        if let Some(election) = self.election(family) {
            election.counters.sent += 1;
            election.counters.releases_sent += u64::from(priority == Priority::RELEASE);
        }
    }

    pub(crate) fn set_owes_release(&mut self, owes_release: bool) {
        self.owes_release = owes_release;
    }

    /// Whether priority 0 still has to be sent. Returns that once.
    pub(crate) fn take_owed_release(&mut self) -> bool {
        std::mem::take(&mut self.owes_release)
    }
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

#[cfg(test)]
mod tests;
