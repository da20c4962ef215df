//! A witness is a node without groups. It runs the lease and no other component: it does not
//! fence, keeps no decisions of operators, and knows no interfaces.

use std::sync::Arc;

use crate::config::{self, Config};
use crate::types::{FilePlace, Instant, Priority};

use super::Node;
use super::event::{Action, Event};
use super::lease_status::LeaseView;
use super::status::{AddressState, AddressStatus, GroupStatus, LeaseStatus, Role, Status};

impl Node {
    /// Whether this host only votes.
    pub fn is_witness(&self) -> bool {
        self.me >= self.config.nodes.len()
    }

    /// The name of this host in the configuration.
    pub fn name(&self) -> &str {
        self.config.voters().nth(self.me).map_or("", |voter| voter.name)
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "all other events are about groups")]
    pub(super) fn step_witness(&mut self, now: Instant, event: Event<'_>, out: &mut Vec<Action>) {
        let Some(lease) = &mut self.lease else { return };
        match event {
            Event::Tick => lease.tick(now, out),
            Event::Peer(from, message) => drop(lease.receive(now, from, &message, out)),
            Event::Record(from, message) => lease.receive_record(now, from, *message, out),
            Event::RecordSaved(number, is_saved) => {
                lease.record_saved(now, (number, is_saved), out);
            }
            Event::PeerUp(from) => lease.session_started(now, from, out),
            Event::DuplicatePeer(from) => self.on_duplicate_peer(now, from, out),
            Event::PeerRefused(from, why) => self.peer_health.refused.add(now, from, why),
            Event::Reload(config, _) => self.reload_witness(now, config, out),
            _ => {}
        }
    }

    fn reload_witness(&mut self, now: Instant, config: Arc<Config>, out: &mut Vec<Action>) {
        let changes = config::changes(&self.config, &config);
        // The daemon refuses a file without this witness, so it is found.
        self.me = config.find(self.name()).map_or(self.me, |me| config.voter_ix(me).index());
        let old = std::mem::replace(&mut self.config, config);
        self.switch_lease(now, &old, out);
        self.reset_peer_health(now);
        out.push(Action::Reloaded(changes.iter().map(ToString::to_string).collect()));
    }

    pub(super) fn witness_status(&self, now: Instant, view: LeaseView<'_>) -> Status {
        let leased =
            FilePlace::all().zip(&self.config.groups).filter(|(_, g)| g.safety.is_leased());
        Status {
            cluster: self.config.cluster.clone(),
            node: self.name().to_owned(),
            now,
            started: self.started,
            peers: Vec::new(),
            groups: leased
                .map(|(place, g)| self.voted_group(g, view.group(now, place, None)))
                .collect(),
            conditions: view.conditions(now, self.started),
            voting: Some(view.voting(now)),
            fencing: Vec::new(),
            decisions: Vec::new(),
            gate: None,
            watchdog: None,
            dropped: Vec::new(),
            hooks: Vec::new(),
            connections: Vec::new(),
            further: Vec::new(),
        }
    }

    fn voted_group(&self, group: &config::Group, lease: Option<LeaseStatus>) -> GroupStatus {
        let address = |a: &config::Address| AddressStatus {
            address: format!("{}/{}", a.ip, a.prefix),
            interface: None,
            state: AddressState::Absent,
            restored: 0,
        };
        GroupStatus {
            name: group.name.clone(),
            role: Role::VotesOnly,
            since: self.started,
            why: "a witness only votes".to_owned(),
            vrid: group.vrid,
            version: group.version,
            interface: None,
            priority: Priority::LEAST,
            effective_priority: Priority::LEAST,
            active: lease.as_ref().and_then(|l| l.holder.clone()),
            served_since: None,
            moved: None,
            may_fail: None,
            routers: Vec::new(),
            addresses: group.addresses.iter().map(address).collect(),
            elections: Vec::new(),
            proxy: None,
            safety: group.safety.name().to_owned(),
            lease,
            checks: Vec::new(),
            recovering: None,
            candidates: Vec::new(),
            outlook: String::new(),
            routing: Vec::new(),
            conditions: Vec::new(),
        }
    }
}
