//! Nodes tell each other the [signs](Sign) of their proxies. These travel as further checks with
//! reserved names, which older releases ignore.

use std::collections::BTreeMap;

use vipd_formats::config::Probe;
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::decisions::Text;
use vipd_formats::wire::peer::health::CheckHealth;
use vipd_formats::wire::peer::{Payload, name_hash};

use crate::health::progress::Sign;
use crate::node::group::Group;
use crate::node::host::Host;

use super::{MAX_ENTRIES, PeerHealth, is_present};

/// This entry fails while the proxy is full, and is not sent otherwise.
const FULL: &str = "full ";
/// This one passes while a server is up.
const SERVERS: &str = "servers ";

/// The reserved names that belong to a check.
pub(super) fn names(check: &str) -> [String; 2] {
    [FULL, SERVERS].map(|prefix| format!("{prefix}{check}"))
}

pub(super) fn entries(host: &Host, now: Instant) -> impl Iterator<Item = Payload> {
    let mut all = BTreeMap::new();
    for check in host.groups().values().flat_map(|group| group.health.checks()) {
        let counts_servers = matches!(check.probe(), Probe::Haproxy { backend: None, .. });
        let (prefix, verdict, words) = match check.sign {
            Some(Sign::Full) => (FULL, Some(false), &*check.found),
            Some(Sign::NoServerUp) => (SERVERS, Some(false), ""),
            Some(Sign::ServerUp) => (SERVERS, Some(true), ""),
            _ if counts_servers => (SERVERS, None, ""),
            Some(Sign::Hung | Sign::Slow | Sign::Stalled | Sign::PortGone) | None => continue,
        };

        let hash = name_hash(&format!("{prefix}{}", check.name));
        let since = now.since(check.sign_since);
        all.insert(hash, CheckHealth { check: hash, verdict, since, words: Text::new(words) });
    }
    all.into_values().take(MAX_ENTRIES).map(Payload::CheckHealth)
}

impl PeerHealth {
    /// For each check, since when one and the same other node has had a server up.
    pub(super) fn servers_elsewhere(&self, host: &Host, now: Instant) -> BTreeMap<&str, Instant> {
        let nodes = VoterIx::all().take(self.nodes.len()).filter(|n| is_present(host, now, *n));

        let mut found = BTreeMap::new();
        for (name, entry, since) in nodes.flat_map(|node| self.checks(now, node)) {
            if let (Some(check), Some(true)) = (name.strip_prefix(SERVERS), entry.verdict) {
                let earliest = found.entry(check).or_insert(since);
                *earliest = since.min(*earliest);
            }
        }
        found
    }

    /// Since when the HAProxy of a node has had no server up.
    pub(crate) fn without_servers(
        &self,
        now: Instant,
        node: VoterIx,
        group: &Group,
    ) -> Option<Instant> {
        let mut checks = group.health.checks().iter();
        let found =
            checks.find_map(|check| self.failure(now, node, &format!("{SERVERS}{}", check.name)));
        found.map(|(_, since)| since)
    }

    /// What a node has found about its full proxy, and since when.
    pub(crate) fn full_proxy(
        &self,
        now: Instant,
        node: VoterIx,
        group: &Group,
    ) -> Option<(&str, Instant)> {
        let mut checks = group.health.checks().iter();
        checks.find_map(|check| self.failure(now, node, &format!("{FULL}{}", check.name)))
    }
}
