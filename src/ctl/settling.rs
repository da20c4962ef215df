//! The end of `vipctl apply`: waits until the status shows what the new file does, and names the checks that
//! have begun to fail with it.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::status::{CandidateStatus, GroupStatus, NodeCheck, Ready, Status};
use vipd_formats::types::Instant;
use vipd_linux::system::clock;

use crate::api::client::Client;
use crate::api::view;

/// By how much this may delay the end of the command.
const LIMIT: Duration = Duration::from_millis(9500);
/// The pause before each question. A host reports a change within this time.
const PAUSE: Duration = Duration::from_millis(300);
/// A reload forgets the reports of the other hosts, and they send the next ones within this time.
const REPORT_TIME: Duration = Duration::from_millis(2500);

/// Returns the warnings for the operator. `before` is the status with the old file.
pub(super) async fn wait(client: &Client, before: &Status) -> Vec<String> {
    let began = clock::now();
    let mut last = None;
    let settle = async {
        loop {
            tokio::time::sleep(PAUSE).await;
            let Ok(status) = client.status().await else { return };

            let awaits_reports = clock::now() < began + REPORT_TIME;
            let is_settled = |group| has_settled(before, &status, group, awaits_reports);
            let is_over = status.groups.iter().all(is_settled);
            last = Some(status);
            if is_over {
                // The other hosts have yet to hear the last result.
                return tokio::time::sleep(PAUSE).await;
            }
        }
    };

    // What has not settled by then shows in the status.
    let _ = tokio::time::timeout(LIMIT, settle).await;
    last.map(|status| warnings(&status, before.now)).unwrap_or_default()
}

fn has_settled(
    before: &Status,
    status: &Status,
    group: &GroupStatus,
    awaits_reports: bool,
) -> bool {
    let was_unserved =
        before.groups.iter().any(|old| old.name == group.name && old.active.is_none());
    if group.active.is_none() && !was_unserved {
        return false;
    }

    let is_awaited = |node: &CandidateStatus| {
        let is_unreported =
            !node.me && node.standing.is_none() && status.has_just_heard(&node.node);
        let mut checks = node.checks.iter().filter(|check| check.since >= before.now);

        (awaits_reports && is_unreported)
            || checks.any(NodeCheck::is_awaited)
            || (!node.holds && status.readiness(group, node).ready == Ready::NotYetKnown)
    };
    !group.candidates.iter().any(is_awaited)
}

/// One warning for each check that is new or has changed its result `since`, and does not pass everywhere.
fn warnings(status: &Status, since: Instant) -> Vec<String> {
    let mut failures: BTreeMap<&str, BTreeMap<&str, &str>> = BTreeMap::new();
    for node in status.groups.iter().flat_map(|group| &group.candidates) {
        for check in &node.checks {
            // A replica is healthy.
            let has_other_role = node.awaits_role && check.verdict == Some(false);
            let passes = check.verdict == Some(true) || check.is_awaited() || has_other_role;
            if !passes && (check.is_new || check.since >= since) {
                failures.entry(&check.name).or_default().insert(&node.node, &check.found);
            }
        }
    }

    let warning = |(check, hosts): (&&str, &BTreeMap<&str, &str>)| {
        let found = hosts.values().next().copied().unwrap_or_default();
        let hosts = hosts.keys().copied().collect::<Vec<_>>().join(" and ");
        format!(
            "the file is in force, but check {check} fails on {hosts}: {}. Correct the check with \
             `vipctl edit`, or repair what it tests. `vipctl status` says what this means for clients",
            view::clean(found.trim_end_matches('.'))
        )
    };
    failures.iter().map(warning).collect()
}
