//! Makes a [`Config`] from a file without errors.

use crate::config::sections::cluster::VoterMode;
use std::sync::Arc;
use std::time::Duration;

use super::Config;
use super::digest::FileHashes;
use super::rules::{assign, overrides, safety};
use super::sections::FileKeys;
use super::sections::bgp::BgpKeys;
use super::sections::check::{Check, CheckKeys};
use super::sections::cluster::WitnessKeys;
use super::sections::hook::HookKeys;
use super::sections::http::HttpKeys;
use super::sections::sessions::SessionsKeys;
use super::sections::watchdog::WatchdogKeys;
use super::value::Value as _;

impl FileKeys {
    pub(super) fn written_lease(&self) -> Option<Duration> {
        Some(self.cluster.as_ref()?.lease.given()?.value)
    }

    pub(super) fn build(mut self) -> Option<Config> {
        super::rules::patience::derive_times(&mut self);
        let explicit: Vec<_> = self.nodes.iter().map(|n| n.priority.get()).collect();
        let derive = |g| Some((assign(&overrides(&self, g)).ok()?, safety(&self, g)));
        let derived: Vec<_> = self.groups.iter().map(derive).collect::<Option<_>>()?;
        let lease = self.written_lease();
        let groups = self.groups.iter_mut().zip(derived);
        let groups: Vec<_> = groups
            .map(|(g, (all, safety))| g.build(&self.nodes, all, safety, lease))
            .collect::<Option<_>>()?;
        let nodes = self.nodes.iter_mut().zip(assign(&explicit).ok()?);
        let cluster = self.cluster.as_ref()?;
        Some(Config {
            cluster: cluster.name.value(),
            secret: cluster.secret.get(),
            port: cluster.port.value(),
            lease: cluster.terms(),
            voter_timeout: (!cluster.voters.is(&VoterMode::Fixed))
                .then(|| cluster.voter_timeout.value()),
            nodes: nodes.map(|(node, priority)| node.build(priority)).collect::<Option<_>>()?,
            witnesses: self.witnesses.iter().map(WitnessKeys::build).collect::<Option<_>>()?,
            built_in_checks: groups.iter().filter_map(Check::of_routed).collect(),
            groups,
            fencing: self.fencing.get_or_insert_default().build(),
            checks: self.checks.iter_mut().map(CheckKeys::build).collect::<Option<_>>()?,
            hooks: self.hooks.iter_mut().map(HookKeys::build).collect::<Option<_>>()?,
            sessions: self.sessions.as_ref().map(SessionsKeys::build),
            watchdog: self.watchdog.as_ref().map(WatchdogKeys::build),
            http: self.http.as_ref().map(HttpKeys::build),
            bgp: self.bgp.as_ref().map(BgpKeys::build),
            hashes: FileHashes::default(),
            // This comes last, because the lines above set the defaults that depend on other keys.
            settings: Arc::new(self.setting()),
        })
    }
}
