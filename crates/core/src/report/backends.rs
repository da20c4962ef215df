//! Warns of a backend of HAProxy that has no server on the holder. Nothing moves for that, because only
//! the operator knows which backends matter.

use vipd_data::message::Fitness;
use vipd_data::status::Condition;
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::fact::Fact;

use crate::controllers::health::present;
use crate::group::Group;
use crate::parts::health::check::{CheckState, SERVERS_SPREAD};

use super::snapshot::View;

/// Ends a list that was too long for a message.
const CUT: &str = "...";

/// What HAProxy says on one node.
struct Backends<'a> {
    lost: Vec<&'a str>,
    is_complete: bool,
    since: Instant,
    /// `None` if only unchecked servers are left.
    has_server: Option<bool>,
}

impl View<'_> {
    pub(super) fn lost_backends(&self, now: Instant, group: &Group) -> Option<Condition> {
        let check = group.health.checks().iter().find(|check| check.counts_servers())?;
        let holder = self.host.active_node(now, group)?;
        let of_holder = self.backends(now, self.host.node_ix(Some(&holder))?, check)?;

        // A holder without any server has a condition of its own.
        if of_holder.has_server == Some(false) || of_holder.lost.is_empty() {
            return None;
        }

        for node in present(self.host, now).chain([self.host.me()]) {
            let Some(other) = self.backends(now, node, check).filter(|other| other.is_complete)
            else {
                continue;
            };
            let mut backends = of_holder.lost.clone();
            backends.retain(|backend| !other.lost.contains(backend));
            if !backends.is_empty() {
                let other = Some(&*self.host.voter_name(node));
                return Some(Condition::new(
                    of_holder.since,
                    Fitness::BackendDown { holder: &holder, backends, other },
                ));
            }
        }

        let fact = Fitness::BackendDown { holder: &holder, backends: of_holder.lost, other: None };
        of_holder.has_server.is_none().then(|| Condition::new(of_holder.since, fact))
    }

    /// The backends of a node, once all proxies have had time to notice their last change.
    fn backends<'a>(
        &'a self,
        now: Instant,
        node: VoterIx,
        own: &'a CheckState,
    ) -> Option<Backends<'a>> {
        let found = if node == self.host.me() {
            Backends {
                lost: own.known_lost_backends()?.iter().map(String::as_str).collect(),
                is_complete: true,
                since: own.lost_backends_since,
                has_server: own.has_server(),
            }
        } else {
            let check = &*own.name;
            let report = self.peer_health.fact(now, node, Fact::LostBackends { check });
            let report = report.filter(|report| report.verdict.is_some())?;
            Backends {
                lost: report.text.trim_end_matches(CUT).split_whitespace().collect(),
                is_complete: !report.text.ends_with(CUT),
                since: report.since,
                has_server: self.peer_health.fact(now, node, Fact::Servers { check })?.verdict,
            }
        };
        (now >= found.since + SERVERS_SPREAD).then_some(found)
    }
}
