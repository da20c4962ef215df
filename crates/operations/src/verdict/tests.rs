//! What a status amounts to for an operator.

use vipd_data::status::{
    CandidateStatus, CheckStatus, LeaseStatus, NodeCheck, ProxyStatus, Role, Severity, VoterStatus,
    VotingStatus,
};
use vipd_formats::types::{Instant, Priority};

use super::*;

/// A condition about the host `about`, unless that is empty.
pub(super) fn condition(name: &str, severity: Severity, about: &str) -> Condition {
    let (text, since) = (format!("text of {name} {about}"), Instant::BOOT);
    let about = (!about.is_empty()).then(|| about.to_owned());
    Condition { name: name.into(), severity, text, since, about, subject: None, groups: Vec::new() }
}

/// Hap1 serves, and a check has these results on the two hosts.
fn status(effect: &str, passes: [bool; 2]) -> Status {
    let candidate = |name: &str, passes: bool| CandidateStatus {
        node: name.into(),
        me: name == "hap1",
        holds: name == "hap1",
        next: name != "hap1",
        priority: Some(Priority(100)),
        penalty: Some(0),
        proxy: Some("running".into()),
        checks: vec![NodeCheck {
            name: "web".into(),
            verdict: Some(passes),
            found: "status 503".into(),
            ..NodeCheck::default()
        }],
        ..CandidateStatus::default()
    };
    let check = CheckStatus {
        name: "web".into(),
        effect: effect.into(),
        verdict: Some(passes[0]),
        ..CheckStatus::default()
    };
    let group = GroupStatus {
        name: "lb".into(),
        role: Role::Active,
        active: Some("hap1".into()),
        checks: vec![check],
        candidates: vec![candidate("hap1", passes[0]), candidate("hap2", passes[1])],
        ..GroupStatus::default()
    };
    Status { cluster: "lb".into(), node: "hap1".into(), groups: vec![group], ..Status::default() }
}

fn summary(status: &Status) -> Summary {
    Summary::new(status, Timestamp::UNIX_EPOCH, None).unwrap()
}

#[test]
fn a_group_is_not_served_if_its_check_fails_on_the_holder() {
    for (effect, passes, expected) in [
        ("disqualify", [false, false], State::NotServed),
        ("disqualify", [true, false], State::Ok),
        ("warn", [false, false], State::Ok),
    ] {
        let group = summary(&status(effect, passes)).groups.remove(0);
        assert_eq!(group.state, expected, "{effect} {passes:?}");
        assert_eq!(group.failing_check.is_some(), expected == State::NotServed);
    }
}

#[test]
fn a_failing_holder_is_not_called_the_best_host_while_moves_are_paused() {
    let mut status = status("disqualify", [false, true]);
    status.groups[0].conditions.push(condition("moves-paused", Severity::Warn, ""));
    let verdict = summary(&status).groups.remove(0).verdict;
    assert!(verdict.ends_with("fails there, and a move has not helped"), "{verdict}");
}

#[test]
fn a_host_that_works_again_is_recovering_unless_its_proxy_has_failed_too_often() {
    for (failures, expected) in [(1, HostState::Recovering), (3, HostState::Unfit)] {
        let mut status = status("disqualify", [true, true]);
        let group = &mut status.groups[0];
        group.proxy = Some(ProxyStatus { migration_threshold: 3, ..ProxyStatus::default() });
        group.candidates[1].priority = Some(Priority::LEAST);
        group.candidates[1].failures = failures;
        assert_eq!(summary(&status).hosts[1].state, expected, "{failures}");
    }
}

#[test]
fn a_decision_is_shown_with_its_author_its_reason_and_its_end() {
    let mut status = status("warn", [true, true]);
    let decide = |topic, node: Option<&str>, ends_with: &str| DecisionStatus {
        topic,
        node: node.map(str::to_owned),
        by: "anna on hap2".to_owned(),
        why: "new disk".to_owned(),
        ends_with: ends_with.to_owned(),
        ..DecisionStatus::default()
    };
    status.decisions = vec![decide(Topic::Standby, Some("hap2"), "vipctl resume hap2")];
    let shown = summary(&status);
    assert_eq!(shown.hosts[1].state, HostState::Standby);
    assert_eq!(
        shown.problems[0].text,
        "hap2 is in standby, decided by anna on hap2: new disk. To end that, run `vipctl resume \
         hap2`"
    );
    let ban = decide(Topic::Ban, Some("hap2"), "vipctl unban lb hap2");
    status.decisions = vec![DecisionStatus { group: Some("lb".to_owned()), ..ban }];
    assert_eq!(summary(&status).hosts[1].state, HostState::Banned);
    status.decisions = vec![decide(Topic::Maintenance, None, "vipctl maintenance off")];
    let shown = summary(&status);
    assert_eq!((shown.hosts[1].state, shown.state), (HostState::Maintenance, State::Ok));
    assert!(shown.problems[0].text.contains("`vipctl maintenance off`"), "{shown:?}");
}

#[test]
fn the_groups_the_problems_and_the_whole_have_the_same_level() {
    let mut status = status("warn", [true, true]);
    let mut other = status.groups[0].clone();
    other.name = "web".to_owned();
    status.groups.push(other);
    let levels = |status: &Status| {
        let shown = summary(status);
        (shown.state, shown.groups.iter().map(|group| group.state).collect::<Vec<_>>())
    };
    assert_eq!(levels(&status), (State::Ok, vec![State::Ok, State::Ok]));
    let problem = condition("hook-failed", Severity::Warn, "");
    status.groups[1].conditions = vec![problem.clone()];
    assert_eq!(levels(&status), (State::Warning, vec![State::Ok, State::Warning]));
    status.groups[1].conditions.clear();
    status.conditions = vec![problem];
    assert_eq!(levels(&status), (State::Warning, vec![State::Warning, State::Warning]));
}

#[test]
fn a_second_holder_is_as_bad_as_none() {
    for (name, about, second) in
        [("two-holders", "", "another machine"), ("address-conflict", "hap2", "hap2")]
    {
        let mut status = status("disqualify", [true; 2]);
        status.groups[0].conditions.push(condition(name, Severity::Error, about));
        let summary = Summary::new(&status, Timestamp::UNIX_EPOCH, None).unwrap();
        assert_eq!(summary.worst(), State::NotServed, "{name}");
        assert_eq!(summary.groups[0].second_holder.as_deref(), Some(second));
        assert_eq!(summary.hosts[1].state == HostState::Serves, second == "hap2");
    }
}

#[test]
fn a_host_with_late_reports_does_not_count_for_the_rest_of_a_long_lease() {
    for (silent_ms, state, may_fail) in
        [(400, HostState::Ready, 1), (800, HostState::NotReady, 0), (3200, HostState::NotReady, 0)]
    {
        let mut status = status("warn", [true, true]);
        let heard = Some(status.now);
        status.now += Duration::from_millis(silent_ms);
        let voters = vec![VoterStatus {
            name: "hap2".into(),
            alive: true,
            settled: true,
            heard,
            ..VoterStatus::default()
        }];
        status.voting = Some(VotingStatus {
            voters,
            term_us: 3_000_000,
            renew_us: 100_000,
            ..VotingStatus::default()
        });
        status.groups[0].lease = Some(LeaseStatus::default());
        status.groups[0].may_fail = Some(1);
        let summary = summary(&status);
        assert_eq!((summary.hosts[1].state, summary.groups[0].may_fail), (state, Some(may_fail)));

        // A silence that has outlasted the lease is no mere pause.
        assert_eq!(summary.groups[0].state == State::Ok, silent_ms < 3000, "{silent_ms}");
    }
}

#[test]
fn a_holder_whose_database_refuses_clients_is_down() {
    for (is_refused, expected) in [(true, State::NotServed), (false, State::Ok)] {
        let mut status = status("require", [true, false]);
        status.groups[0].follows_database = true;
        status.groups[0].candidates[0].checks[0] = NodeCheck {
            name: "web".into(),
            found: "no answer".into(),
            is_refused,
            ..NodeCheck::default()
        };
        assert_eq!(summary(&status).groups[0].state, expected, "{is_refused}");
    }
}

#[test]
fn an_obstacle_on_any_host_is_not_safe_but_a_mere_edit_is() {
    for (name, severity, outlook) in [
        ("would-not-serve", Severity::Warn, "NOT SAFE: hap2 may not serve"),
        ("file-not-loaded", Severity::Warn, "NOT SAFE: vipd on hap2 would not start"),
        ("file-not-loaded", Severity::Info, "Safe if 1"),
        ("hook-failed", Severity::Warn, "Safe if 1"),
    ] {
        let mut status = status("warn", [true, true]);
        status.groups[0].may_fail = Some(1);
        status.conditions = vec![condition(name, severity, "hap2")];
        let group = summary(&status).groups.remove(0);
        assert!(group.outlook.starts_with(outlook), "{name}: {}", group.outlook);
    }
}

#[test]
fn a_script_that_one_group_lacks_leaves_the_others_safe() {
    let mut status = status("warn", [true, true]);
    status.groups[0].may_fail = Some(1);
    status.groups.push(GroupStatus { name: "mail".into(), ..status.groups[0].clone() });
    status.conditions =
        vec![condition("would-not-serve", Severity::Warn, "hap2").for_groups(&["mail".into()])];

    let groups = summary(&status).groups;
    assert_eq!((groups[0].state, &*groups[0].outlook), (State::Ok, "Safe if 1 more host fails"));
    assert_eq!(groups[1].outlook, "NOT SAFE: hap2 may not serve after a failover");
}

#[test]
fn a_script_that_one_backup_lacks_is_safe_only_if_another_backup_goes_first() {
    for (faulty, is_safe) in [("hap3", true), ("hap2", false), ("hap1", false)] {
        let mut status = status("warn", [true, true]);
        let group = &mut status.groups[0];
        group.may_fail = Some(2);
        group.candidates.push(CandidateStatus {
            node: "hap3".into(),
            next: false,
            ..group.candidates[1].clone()
        });
        status.conditions = vec![condition("would-not-serve", Severity::Warn, faulty)];

        assert_eq!(summary(&status).groups[0].may_fail, Some(usize::from(is_safe)), "{faulty}");
    }
}

#[test]
fn a_backup_that_does_not_hear_the_holder_is_not_ready() {
    for name in ["not-heard", "peer-unreachable"] {
        let mut status = status("warn", [true, true]);
        status.groups[0].may_fail = Some(1);
        status.conditions = vec![condition(name, Severity::Warn, "hap2")];

        let summary = summary(&status);
        assert_eq!(
            (summary.groups[0].may_fail, summary.hosts[1].state),
            (Some(0), HostState::NotReady)
        );
    }
}
