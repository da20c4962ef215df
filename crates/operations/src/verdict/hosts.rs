//! Decides what each host does, and whether it could take over.

use std::time::Duration;

use vipd_data::event::decisions::Topic;
use vipd_data::message::row::Takeover;
use vipd_data::status::{
    CandidateStatus, Condition, DaemonState, DecisionStatus, FenceState, GroupStatus, Name,
    NodeCheck, ProxyState, Ready, Reported, Severity, Status, VoterStatus,
};
use vipd_formats::config::{EffectKind, Lease};
use vipd_formats::types::Priority;

use super::groups::second_holder;
use super::{Host, HostState, Now};

/// A voter whose report is this late may have died.
const OVERDUE: Duration = Duration::from_millis(500);
/// After a restart, vipd has the first results of its checks within this time.
pub(super) const RESTART: Duration = Duration::from_secs(2);
/// A host that is silent for longer after it was switched on has failed to boot.
const BOOT: Duration = Duration::from_mins(10);

/// Whether another voter has stopped or missed its reports. A long lease waits for it for seconds,
/// but an operator must not count on it meanwhile.
pub(super) fn is_overdue(status: &Status, voter: &VoterStatus) -> bool {
    let Some(voting) = &status.voting else { return false };
    if voter.me {
        return false;
    }

    let period = (Duration::from_micros(voting.renew_us) * 2).min(Lease::SLOW_INTERVAL);
    let limit = period + OVERDUE;
    voter.stopped || voter.heard.is_some_and(|at| status.now.since(at) > limit)
}

/// Whether a host is missing only for a moment: its vipd has just been restarted, or it is late
/// with its reports, but not later than in a pause that the lease tolerates.
pub(super) fn is_briefly_away(status: &Status, host: &Host) -> bool {
    let restarted = status.peer(&host.name).and_then(|peer| peer.restarted);
    let is_restarting =
        host.state == HostState::NotReady && restarted.is_some_and(|at| status.now < at + RESTART);

    let is_late = status.voting.as_ref().is_some_and(|voting| {
        let term = Duration::from_micros(voting.term_us);
        let Some(voter) = voting.voters.iter().find(|v| v.name == host.name) else { return false };
        let is_tolerated = voter.heard.is_none_or(|at| status.now.since(at) <= term);
        voter.settled && is_overdue(status, voter) && is_tolerated
    });
    is_restarting || (is_late && matches!(host.state, HostState::NotReady | HostState::Serves))
}

/// Whether a host is not ready only because vipd has yet to see it work.
pub(super) fn is_awaited(status: &Status, groups: &[&GroupStatus], host: &Host) -> bool {
    let is_unknown = |group: &&GroupStatus| {
        let mut own = group.candidates.iter().filter(|node| node.node == host.name);
        own.any(|node| status.readiness(group, node).ready == Ready::NotYetKnown)
    };
    host.state == HostState::NotReady && groups.iter().any(is_unknown)
}

/// Whether a host would vote if it were asked now.
pub fn votes_now(status: &Status, voter: &VoterStatus) -> bool {
    voter.alive && voter.settled && !is_overdue(status, voter)
}

/// Every host of the file: the nodes of the groups, and the witnesses.
pub(super) fn hosts(status: &Status, groups: &[&GroupStatus], now: Now) -> Vec<Host> {
    let voters = status.voting.as_ref().map(|v| v.voters.as_slice()).unwrap_or_default();
    let mut names: Vec<&str> = Vec::new();
    let candidates = groups.iter().flat_map(|g| &g.candidates).map(|s| s.node.as_str());
    for name in candidates.chain(voters.iter().map(|v| v.name.as_str())) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names.into_iter().map(|name| host(status, groups, voters, name, now)).collect()
}

fn host(
    status: &Status,
    groups: &[&GroupStatus],
    voters: &[VoterStatus],
    name: &str,
    now: Now,
) -> Host {
    let voter = voters.iter().find(|v| v.name == name);
    let all: Vec<(&GroupStatus, &CandidateStatus)> = groups
        .iter()
        .flat_map(|g| g.candidates.iter().map(move |s| (*g, s)))
        .filter(|(_, s)| s.node == name)
        .collect();
    let named = |is: fn(&CandidateStatus) -> bool| {
        let those = all.iter().filter(|(_, s)| is(s));
        those.map(|(g, _)| g.name.clone()).collect::<Vec<_>>()
    };
    let mut checks: Vec<(&str, Option<bool>)> = Vec::new();
    // A replica is healthy.
    let counted = all.iter().flat_map(|(group, s)| {
        s.checks.iter().filter(|check| !(s.awaits_role && fails_requirement(group, check)))
    });
    for check in counted {
        if !checks.iter().any(|(known, _)| *known == check.name) {
            checks.push((&check.name, check.verdict));
        }
    }
    let state = state(status, voter, &all, name);
    // The last report of a host that is gone is out of date.
    let is_gone = state.is_gone();
    let proxies = all.iter().filter(|_| !is_gone).filter_map(|(_, s)| s.proxy.as_ref());
    checks.retain(|_| !is_gone);
    let build = status.build(name).filter(|_| !is_gone);
    let heard = match voter {
        Some(voter) if !voter.alive => voter.heard,
        None if is_gone => status.last_heard(name),
        Some(_) | None => None,
    };

    Host {
        name: name.to_owned(),
        state,
        heard: heard.map(|at| now.at(at)),
        serves: named(|s| s.holds),
        next_for: if matches!(state, HostState::Ready | HostState::Recovering | HostState::Serves) {
            named(|s| s.next)
        } else {
            Vec::new()
        },
        proxy: proxies.max_by_key(|state| badness(state)).cloned(),
        proxy_failures: all.iter().map(|(_, s)| s.failures).max().unwrap_or(0),
        checks_passing: checks.iter().filter(|(_, verdict)| *verdict == Some(true)).count(),
        checks: checks.len(),
        same_file: has_same_file(status, voter, name),
        version: build.map(|(version, _)| version.to_owned()),
        commit: build.and_then(|(_, commit)| commit.map(str::to_owned)),
    }
}

fn has_same_file(status: &Status, voter: Option<&VoterStatus>, name: &str) -> Option<bool> {
    match voter {
        Some(voter) if voter.alive => voter.same_configuration,
        None if name == status.node => {
            status.peers.iter().any(|peer| peer.daemon.is_some()).then_some(true)
        }
        None => status.peer(name)?.same_configuration,
        Some(_) => None,
    }
}

/// The state of a host from which no messages are accepted.
fn absence(status: &Status, voter: Option<&VoterStatus>, name: &str) -> Option<HostState> {
    match voter {
        Some(voter) if voter.alive && !voter.stopped => None,
        Some(voter) if voter.refused => Some(HostState::Refused),
        Some(voter) if voter.stopped => Some(HostState::Stopped),
        Some(_) => Some(HostState::Silent),
        None => match status.peer(name)?.daemon? {
            DaemonState::Running => None,
            DaemonState::Refused => Some(HostState::Refused),
            DaemonState::Stopped => Some(HostState::Stopped),
            DaemonState::Silent => Some(HostState::Silent),
        },
    }
}

fn is_well(group: &GroupStatus, node: &CandidateStatus) -> bool {
    let says_unfit = |condition: &Condition| {
        let is_own = node.me && condition.name == Name::Unfit;
        is_own
            || (condition.name == Name::PeerUnfit && condition.about.as_ref() == Some(&node.node))
    };
    if group.conditions.iter().any(says_unfit) {
        return false;
    }

    let works = node.proxy.as_ref().is_none_or(is_as_intended);
    let has_failed_too_often =
        group.proxy.as_ref().is_some_and(|proxy| node.failures >= proxy.migration_threshold);
    works && !has_failed_too_often && node.checks.iter().all(|check| check.verdict == Some(true))
}

/// Whether a required check fails on a node, where that is not normal.
fn is_barred(group: &GroupStatus, node: &CandidateStatus) -> bool {
    !group.follows_database && node.checks.iter().any(|check| fails_requirement(group, check))
}

fn fails_requirement(group: &GroupStatus, check: &NodeCheck) -> bool {
    // The effect of a check that runs only on other hosts is not known here.
    let own = group.checks.iter().find(|own| own.name == check.name);
    check.verdict == Some(false)
        && own.map_or(group.follows_database, |own| own.effect == EffectKind::Require)
}

/// Whether clients are refused while the proxy is in this state.
pub fn refuses_clients(state: &Reported<ProxyState>) -> bool {
    !matches!(state.known(), Some(ProxyState::Running | ProxyState::Unknown))
}

/// Whether a proxy runs, or was stopped on purpose.
pub fn is_as_intended(state: &Reported<ProxyState>) -> bool {
    matches!(state.known(), Some(ProxyState::Running | ProxyState::Stopped))
}

fn badness(state: &Reported<ProxyState>) -> usize {
    use ProxyState::{Failed, Running, Starting, Stopped, Stopping, Stuck, Unknown};
    let order = [Running, Stopped, Starting, Stopping, Unknown, Failed, Stuck];
    order.iter().position(|known| state == known).unwrap_or(order.len())
}

fn state(
    status: &Status,
    voter: Option<&VoterStatus>,
    all: &[(&GroupStatus, &CandidateStatus)],
    name: &str,
) -> HostState {
    let is_standby =
        |d: &&DecisionStatus| d.topic == Topic::Standby && d.node.as_deref() == Some(name);
    let unfit = |s: &CandidateStatus| s.priority == Some(Priority::LEAST);
    // Without a majority, a host cannot take over, even if it is healthy.
    let bars = |c: &Condition| {
        c.name.meaning().takeover == Takeover::Unheard && c.severity == Severity::Error
    };
    let in_maintenance =
        |(group, _): &(&GroupStatus, &CandidateStatus)| status.maintenance(&group.name).is_some();
    let is_banned = |(group, _): &(&GroupStatus, &CandidateStatus)| {
        status.decisions.iter().any(|d| {
            let (node, of) = (d.node.as_deref(), d.group.as_deref());
            d.topic == Topic::Ban && node == Some(name) && of == Some(&*group.name)
        })
    };
    let is = |ready, group, s| status.readiness(group, s).ready == ready;
    let is_cut_off = name == status.node && status.conditions.iter().any(bars);
    let fencing = status.fencing.iter().find(|f| f.node == name);
    let switched_on = fencing.filter(|f| !f.heard).and_then(|f| f.switched_on);
    let is_second = |group: &GroupStatus| second_holder(group).as_deref() == Some(name);
    if all.iter().any(|(group, s)| s.holds || is_second(group)) {
        HostState::Serves
    } else if switched_on.is_some_and(|at| status.now < at + BOOT) {
        HostState::Booting
    } else if fencing.is_some_and(|f| f.state == FenceState::Off) && switched_on.is_none() {
        HostState::Off
    } else if let Some(state) = absence(status, voter, name) {
        state
    } else if is_cut_off {
        HostState::NotReady
    } else if let Some(witness) = voter.filter(|v| v.witness) {
        if votes_now(status, witness) { HostState::Votes } else { HostState::NotReady }
    } else if status.decisions.iter().any(|d| is_standby(&d)) {
        HostState::Standby
    } else if !all.is_empty() && all.iter().all(is_banned) {
        HostState::Banned
    } else if voter.is_some_and(|v| !votes_now(status, v)) {
        HostState::NotReady
    } else if !all.is_empty() && all.iter().all(in_maintenance) {
        HostState::Maintenance
    } else if all.iter().any(|(g, s)| s.can_serve() && is(Ready::Yes, g, s)) {
        HostState::Ready
    } else if all.iter().any(|(g, s)| s.can_serve() || is(Ready::NotYetKnown, g, s)) {
        HostState::NotReady
    } else if all
        .iter()
        .any(|(g, s)| unfit(s) && !s.checks.is_empty() && is_well(g, s) && is(Ready::Yes, g, s))
    {
        HostState::Recovering
    } else if all.iter().any(|(group, s)| unfit(s) || is_barred(group, s)) {
        HostState::Unfit
    } else if voter.is_some() || all.iter().any(|(g, s)| s.me || status.is_paired(&g.name, name)) {
        HostState::NotReady
    } else {
        match status.peer(name).and_then(|peer| peer.reachable) {
            Some(false) => HostState::Silent,
            Some(true) | None => HostState::Unknown,
        }
    }
}
