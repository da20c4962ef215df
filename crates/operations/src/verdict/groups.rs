//! Decides whether a group is served, and how many hosts it can lose.

use std::time::Duration;

use vipd_data::message::row::{About, Clients, Takeover};
use vipd_data::status::moves::Move;
use vipd_data::status::{
    AddressState, Cause, Condition, GroupStatus, Name, NodeCheck, Ready, Reported, Role, Severity,
    Standing, Status,
};
use vipd_formats::config::EffectKind;
use vipd_formats::types::Priority;

use super::hosts::{is_overdue, refuses_clients};
use super::{Backup, Group, Now, State};

/// After a start or a new file, the hosts have heard all of each other within this time.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// The checks that disqualify their host and fail on the holder. They move the group if another host
/// is better, so they probably fail on all hosts.
fn failing_checks(group: &GroupStatus) -> Vec<&NodeCheck> {
    let disqualifies = |name: &str| {
        group.checks.iter().any(|c| {
            c.name == name
                && (c.effect == EffectKind::Disqualify
                    || c.effect == EffectKind::Require && !group.follows_database)
        })
    };
    let checks = group.candidates.iter().filter(|s| s.holds).flat_map(|s| &s.checks);
    // A cloud goes on routing while its API is down.
    let checks =
        checks.filter(|c| group.attach.as_ref().is_none_or(|attach| attach.check != c.name));
    checks.filter(|c| c.verdict == Some(false) && disqualifies(&c.name)).collect()
}

/// Whether a check that fails on the holder may simply be wrong.
fn has_never_passed(group: &GroupStatus, check: &NodeCheck) -> bool {
    let mut results = group.candidates.iter().flat_map(|node| &node.checks);
    check.is_new && !results.any(|other| other.name == check.name && other.verdict == Some(true))
}

/// The check that has found the database of the holder refusing clients. That moves nothing, because no
/// other host has the role.
fn refusing_database(group: &GroupStatus) -> Option<String> {
    let holders = group.candidates.iter().filter(|node| node.holds && group.follows_database);
    let check = holders.flat_map(|node| &node.checks).find(|check| check.is_refused)?;
    Some(check.name.clone())
}

/// The machine that answers or advertises for a group that this host serves.
pub(super) fn second_holder(group: &GroupStatus) -> Option<String> {
    let shows_one = |c: &&Condition| c.name.meaning().clients == Clients::Divided;
    let mut found = group.conditions.iter().filter(shows_one).peekable();
    found.peek()?;
    Some(found.find_map(|c| c.about.clone()).unwrap_or_else(|| "another machine".to_owned()))
}

/// The backups that get no answer, unless another one does and the group is not `broken`.
fn unanswered(group: &GroupStatus, broken: bool) -> Vec<String> {
    let is_answered = !broken && group.probes.iter().any(|probe| probe.answered == Some(true));
    let silent = group.probes.iter().filter(|probe| probe.answered == Some(false) && !is_answered);
    silent.map(|probe| probe.node.clone()).collect()
}

fn backups(status: &Status, group: &GroupStatus) -> Vec<Backup> {
    let others = group.candidates.iter().filter(|node| !node.holds);
    others
        .map(|node| Backup { host: node.node.clone(), readiness: status.readiness(group, node) })
        .collect()
}

/// The condition that would keep a host from being back after a reboot, or the holder or its successor from
/// serving after a takeover.
fn obstacle(status: &Status, group: &GroupStatus) -> Option<Condition> {
    let is_passed_over = |host: &str| {
        let mut involved = group.candidates.iter().filter(|node| node.holds || node.next);
        group.candidates.iter().any(|node| node.next) && involved.all(|node| node.node != host)
    };
    let is_obstacle = |condition: &&Condition| {
        let host = condition.about.as_ref().unwrap_or(&status.node);
        let takeover = condition.name.meaning().takeover;
        takeover == Takeover::UntilReboot
            || (takeover == Takeover::NoService && !is_passed_over(host))
    };

    let warnings =
        status.conditions.iter().filter(|condition| condition.severity >= Severity::Warn);
    warnings.filter(|condition| condition.concerns(&group.name)).find(is_obstacle).cloned()
}

/// Whether the hosts are still taking a new file, or getting to know each other after one.
fn is_changing(status: &Status, group: &GroupStatus, may_fail: Option<usize>) -> bool {
    let mut conditions = status.conditions.iter().chain(&group.conditions);
    let has_new_difference = conditions
        .any(|c| c.name.meaning().about == About::Difference && c.severity < Severity::Warn);
    let is_new = status.now < status.changed_at() + SETTLING_TIME;
    has_new_difference || (is_new && may_fail == Some(0) && group.candidates.len() > 1)
}

/// Whether clients cannot reach an address, although the group has a holder.
fn has_lost_address(group: &GroupStatus) -> bool {
    let is_gone = |state| matches!(state, AddressState::Absent | AddressState::Failed);
    let is_missing_here =
        group.role == Role::Active && group.addresses.iter().any(|a| is_gone(a.state));

    let says_so = |condition: &Condition| {
        condition.name.meaning().clients == Clients::Unanswered
            && condition.severity == Severity::Error
    };
    is_missing_here || group.conditions.iter().any(says_so)
}

pub(super) fn group(status: &Status, group: &GroupStatus, now: Now, is_whole: bool) -> Group {
    let mut holders = group.candidates.iter().filter(|s| s.holds);
    let proxy = holders.find_map(|s| s.proxy.clone());
    let broken = has_lost_address(group) || proxy.as_ref().is_some_and(refuses_clients);
    let maintenance = status.maintenance(&group.name).is_some();
    let standing = group.candidates.iter().find(|s| s.holds).and_then(|s| s.standing.clone());
    let known_standing = standing.as_ref().and_then(Reported::known);
    // The holder knows which of its failing checks count.
    let may_be_unfit = known_standing.is_none_or(Standing::is_unfit);
    let failing = if may_be_unfit { failing_checks(group) } else { Vec::new() };
    // Any other standing is evidence of its own.
    let has_only_checks = known_standing == Some(Standing::CheckFailing);
    let (new, trusted): (Vec<_>, Vec<_>) =
        failing.into_iter().partition(|check| has_only_checks && has_never_passed(group, check));
    let refusal = refusing_database(group);
    let database_refuses = refusal.is_some();
    let failing_check = refusal.or_else(|| trusted.first().map(|check| check.name.clone()));

    // The standing of a holder with a failing check does not say that.
    let accepts_nobody = group.conditions.iter().any(|c| {
        c.name == Name::ClientsWaiting
            && c.severity == Severity::Error
            && c.is_about_holder(status, group)
    });
    let is_stalled = known_standing == Some(Standing::Stalled) || accepts_nobody;
    let unfit = group.candidates.iter().any(|s| s.holds && s.priority == Some(Priority::LEAST));

    let voting = group.lease.as_ref().and(status.voting.as_ref());
    let decides_alone = voting.and_then(|voting| voting.decides_alone.clone());
    let voters = voting.iter().flat_map(|voting| &voting.voters);
    let overdue = voters.filter(|v| v.alive && v.settled && is_overdue(status, v)).count();
    let backups = backups(status, group);
    let count = |ready| backups.iter().filter(|backup| backup.readiness.ready == ready).count();
    let obstacle = obstacle(status, group);
    let ready = if obstacle.is_some() { 0 } else { count(Ready::Yes) };
    let may_fail = group.may_fail.map(|count| count.saturating_sub(overdue).min(ready));
    // Two leased hosts can never lose one. That is by design, so it is no warning.
    let exposed = may_fail == Some(0) && (!is_whole || maintenance || decides_alone.is_some());

    let mut without_servers = group.conditions.iter().filter(|c| c.name == Name::NoServerUp);
    let lacks_servers = without_servers.any(|c| c.is_about_holder(status, group));
    let second_holder = second_holder(group);
    let attached = group.attach.as_ref().and_then(|attach| attach.attached);
    let is_wrong =
        broken || attached == Some(false) || failing_check.is_some() || second_holder.is_some();
    let state = if group.active.is_none() || is_wrong || lacks_servers || is_stalled {
        State::NotServed
    } else if unfit || exposed || !new.is_empty() {
        State::Warning
    } else {
        State::Ok
    };

    let reason = group.moved.as_ref().filter(|m| m.cause != Cause::Resumed).map(Move::words);
    Group {
        name: group.name.clone(),
        addresses: group
            .addresses
            .iter()
            .map(|a| a.address.split('/').next().unwrap_or_default().to_owned())
            .collect(),
        state,
        verdict: String::new(),
        outlook: String::new(),
        holder: group.active.clone(),
        second_holder,
        proxy,
        standing,
        failing_check,
        new_failing_check: new.first().map(|check| check.name.clone()),
        database_refuses,
        lacks_servers,
        unanswered: unanswered(group, broken),
        shut_out: group.probes.iter().filter(|p| p.is_shut_out).map(|p| p.node.clone()).collect(),
        since: group.served_since.map(|since| now.at(since)),
        reason,
        next: group.candidates.iter().find(|s| s.next).map(|s| s.node.clone()),
        may_fail,
        changing: count(Ready::NotYetKnown) > 0 || is_changing(status, group, may_fail),
        backups,
        has_borrowed_votes: decides_alone.is_some() && voting.is_some_and(|v| v.majority > 1),
        decides_alone,
        routers: group.routers.clone(),
        maintenance,
        epoch: group.lease.as_ref().map(|lease| lease.epoch),
        attached,
        drain: group.drain.clone(),
        follows_database: group.follows_database,
        unwatched: group.unwatched,
        obstacle,
    }
}
