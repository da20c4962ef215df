//! A witness is a node without groups. It runs the lease and no other component: it does not
//! fence, keeps no decisions of operators, and knows no interfaces.

use vipd_data::status::{
    AddressStatus, CandidateStatus, GroupStatus, LeaseStatus, Readiness, Ready, Role, Status,
    VoteStatus,
};
use vipd_formats::config;
use vipd_formats::types::{FilePlace, Instant, Priority, VoterIx};

use crate::controllers::health::PeerHealth;
use crate::host::Host;

use super::lease_status::LeaseView;

pub(crate) fn witness_status(
    host: &Host,
    health: &PeerHealth,
    now: Instant,
    view: LeaseView<'_>,
) -> Status {
    let leased = FilePlace::all().zip(&host.config().groups).filter(|(_, g)| g.safety.is_leased());
    Status {
        cluster: host.config().cluster.clone(),
        node: host.name().to_owned(),
        now,
        started: host.started(),
        groups: leased
            .map(|(place, g)| {
                let mut group = voted_group(host, g, view.group(now, place, None));
                add_readiness(health, now, view, &mut group);
                GroupStatus { may_fail: may_fail(now, view, &group.candidates), ..group }
            })
            .collect(),
        conditions: view.conditions(now, host.started()),
        voting: Some(view.voting(now)),
        ..Status::default()
    }
}

/// The nodes also send a witness their answers. It takes no decisions of operators, but a node that one
/// keeps from serving sends no priority.
fn add_readiness(health: &PeerHealth, now: Instant, view: LeaseView<'_>, group: &mut GroupStatus) {
    for (voter, node) in VoterIx::all().zip(&mut group.candidates) {
        let is_able = node.can_serve();
        let is_compared = is_able && group.active.is_some() && view.lease.is_alive(now, voter);

        let answer = health.answer(now, voter, &group.name).filter(|_| is_compared);
        let answer = answer.map(|(answer, _)| answer);
        let readiness =
            node.readiness.insert(Readiness::of_backup(&node.node, is_able, answer.as_ref()));
        if readiness.ready == Ready::Yes && is_compared {
            readiness.untested = health.sent_untested(now, voter, &group.name);
        }
    }
}

/// How many more hosts can fail, by the reports of the nodes. `None` if no holder is known.
fn may_fail(now: Instant, view: LeaseView<'_>, nodes: &[CandidateStatus]) -> Option<usize> {
    let lease = view.lease;
    let holder = VoterIx::from_index(nodes.iter().position(|node| node.holds)?);
    let backups = VoterIx::all().zip(nodes).filter(|(voter, node)| {
        !node.holds
            && (node.priority > Some(Priority::LEAST)
                || node.awaits_role && lease.is_alive(now, *voter))
            && lease.hears_majority_without(now, *voter, Some(holder))
    });
    let spare_votes = lease.votes_within_reach(now, holder).saturating_sub(lease.majority());
    Some(spare_votes.min(backups.count()))
}

fn voted_group(host: &Host, group: &config::Group, lease: Option<LeaseStatus>) -> GroupStatus {
    let address = |a: &config::Address| AddressStatus {
        address: format!("{}/{}", a.ip, a.prefix),
        ..AddressStatus::default()
    };
    let follows_database = host.config().role_checks(group).next().is_some();
    GroupStatus {
        follows_database,
        unwatched: !host.config().watches(group),
        candidates: lease
            .iter()
            .flat_map(|lease| candidates(host, lease, follows_database))
            .collect(),
        name: group.name.clone(),
        role: Role::VotesOnly,
        since: host.started(),
        why: "a witness only votes".to_owned(),
        vrid: group.vrid,
        version: group.version,
        priority: Priority::LEAST,
        effective_priority: Priority::LEAST,
        active: lease.as_ref().and_then(|l| l.holder.clone()),
        addresses: group.addresses.iter().map(address).collect(),
        safety: group.safety.into(),
        lease,
        ..GroupStatus::default()
    }
}

/// The nodes, as far as their votes tell. A witness does not know their checks and proxies.
fn candidates(host: &Host, lease: &LeaseStatus, follows_database: bool) -> Vec<CandidateStatus> {
    let nodes = lease.votes.iter().filter(|vote| host.config().node_ix(&vote.voter).is_some());
    let candidate = |vote: &VoteStatus| CandidateStatus {
        node: vote.voter.clone(),
        holds: lease.holder.as_ref() == Some(&vote.voter),
        priority: vote.priority,
        awaits_role: follows_database && vote.priority.is_none(),
        words: "`vipctl explain` on a node has the reasons".to_owned(),
        ..CandidateStatus::default()
    };
    nodes.map(candidate).collect()
}
