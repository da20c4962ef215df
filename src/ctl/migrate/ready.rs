//! Notes what works while keepalived runs, and waits until the same works with vipd.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use jiff::Timestamp;
use vipd_data::status::{GroupStatus, Role, Status};
use vipd_formats::config::{Check, Config, Effect, Group, Probe};
use vipd_linux::check::{ProbeError, Prober};
use vipd_linux::net::local::is_here;

use crate::api::client::Client;
use vipd_operations::verdict::Summary;

use super::outcome::{Address, Baseline, Fault, start_delay, takeover_time};
use super::units::{State, Unit, VIPD};
use super::verdicts::{Logged, Verdicts};

/// What has worked before the switch.
#[derive(Debug, Default)]
pub(super) struct Before {
    pub(super) baseline: Baseline,
    passing: BTreeSet<String>,
    /// The passing checks that may fail once this host is a backup, because a notify script may stop
    /// the service then. They do not keep the host from taking over.
    for_holder: BTreeSet<String>,
    /// The checks that failed, each with the reason.
    pub(super) failing: Vec<(Check, ProbeError)>,
}

impl Before {
    /// Asks for the addresses, and runs each check of this host once.
    pub(super) async fn of(local: &Config) -> Self {
        let run = async |check: &Check| Prober::for_check(check).probe(check.timeout).await;
        let results = join_all(local.checks.iter().map(run)).await;
        let mut before =
            Self { baseline: Baseline::under_keepalived(local).await, ..Self::default() };
        for (check, result) in local.checks.iter().zip(results) {
            match result {
                Ok(_) => drop(before.passing.insert(check.name.clone())),
                Err(why) => before.failing.push((check.clone(), why)),
            }
        }

        for Address { group, ip, .. } in &before.baseline.addresses {
            if is_here(*ip) && !local.hooks.is_empty() {
                let checks = local.checks_of(group).filter(|check| check.effect != Effect::Require);
                before.for_holder.extend(checks.map(|check| check.name.clone()));
            }
        }
        before
    }

    /// A failing check that shows that vipd would not do what keepalived does now. This host serves `held`.
    pub(super) fn obstacle(&self, held: &[&Group], of_keepalived: &Verdicts) -> Option<String> {
        let mut counting = self.failing.iter().filter(|(check, _)| check.effect != Effect::Warn);
        counting.find_map(|(check, why)| {
            let (name, logged) = (&check.name, of_keepalived.failure(&check.name));
            if matches!(why, ProbeError::Unknown(_)) {
                return Some(format!("the check {name} cannot run: {why}"));
            }
            if check.effect == Effect::Disqualify && logged == Some(Logged::TimedOut) {
                return Some(format!(
                    "the check {name} times out under keepalived, too. With vipd, this host would count as \
                     unhealthy for as long as that lasts, and a real failure might move nothing: {why}\nGive \
                     the script a longer `timeout` on all hosts. To do without that check, add --force"
                ));
            }

            // keepalived cannot be serving with a failure that forbids it, whatever its log says.
            let forbids = check.effect == Effect::Require
                || (check.effect == Effect::Disqualify && logged.is_none());
            if let Some(group) = held.iter().find(|group| forbids && check.is_about(&group.name)) {
                return Some(format!(
                    "keepalived serves {} on this host, but with vipd it would not, because the check \
                     {name} fails: {why}",
                    group.name
                ));
            }

            (logged.is_none() && !is_of_process(check)).then(|| {
                format!(
                    "the check {name} fails under vipd, and keepalived has not logged that it fails \
                     there, so a failover could go wrong: {why}\nIf that is intended, as on the replica \
                     of a database, add --force"
                )
            })
        })
    }

    /// What does not work yet in a group.
    fn missing_in(&self, group: &GroupStatus) -> Option<String> {
        let name = &group.name;
        let is_excused =
            |check: &str| group.role == Role::Backup && self.for_holder.contains(check);
        let mut expected = group
            .checks
            .iter()
            .filter(|check| self.passing.contains(&check.name) && !is_excused(&check.name));
        if let Some(check) = expected.find(|check| check.verdict != Some(true)) {
            return Some(format!(
                "the check {} does not pass under vipd: {}",
                check.name, check.found
            ));
        }
        if !matches!(group.role, Role::Active | Role::Backup) {
            return Some(format!("{name} is not ready: {}", group.why));
        }
        let was_served = self.baseline.addresses.iter().any(|address| address.group == *name);
        (was_served && group.active.is_none()).then(|| format!("no host serves {name}"))
    }
}

/// Whether a check comes from `track_process`, and so sees what keepalived sees. A script has a user.
fn is_of_process(check: &Check) -> bool {
    matches!(&check.what, Probe::Run { argv, user: None, .. } if argv[0].ends_with("/pgrep"))
}

fn second_holder(summary: &Summary) -> Option<String> {
    let group = summary.groups.iter().find(|group| group.second_holder.is_some())?;
    let other = group.second_holder.as_deref().unwrap_or_default();
    let cause = summary.problems.first().map_or("", |problem| &problem.text);
    Some(format!("two hosts serve {}, one of them {other}: {cause}", group.name))
}

/// Waits until vipd has been ready for so long that it cannot be about to take an address by mistake.
///
/// # Errors
/// What does not work.
pub(super) async fn wait_for_vipd(
    client: &Client,
    config: &Config,
    before: &Before,
) -> Result<Summary, String> {
    let slowest_check = config.checks.iter().map(|check| check.timeout).max().unwrap_or_default();
    let restarts = Unit::read(VIPD).await?.restarts;

    let judge = async || {
        let unit = Unit::read(VIPD).await.map_err(Fault::Ended)?;
        if unit.state == State::Failed || unit.restarts > restarts {
            return Err(Fault::Ended("vipd does not start".to_owned()));
        }
        let status = client.status().await.map_err(|error| Fault::Unserved(error.to_string()))?;
        judge_status(&status, before).await
    };

    let delay = start_delay(config) + slowest_check;
    before.baseline.wait(takeover_time(config), delay, judge).await.map_err(|fault| match fault {
        Fault::Port(why) => format!("{why}. If no client needs that port, add --force"),
        Fault::Ended(why) | Fault::Unserved(why) | Fault::TwoHolders(why) => why,
    })
}

async fn judge_status(status: &Status, before: &Before) -> Result<Summary, Fault> {
    let summary = Summary::new(status, Timestamp::now(), None);
    let summary = summary.ok_or_else(|| Fault::Unserved("vipd has no cluster".to_owned()))?;

    if let Some(why) = second_holder(&summary) {
        return Err(Fault::TwoHolders(why));
    }
    if let Some(why) = status.groups.iter().find_map(|group| before.missing_in(group)) {
        return Err(Fault::Unserved(why));
    }
    match before.baseline.unanswered().await {
        Some(ip) => Err(Fault::Unserved(format!("no host answers for {ip}"))),
        None => Ok(summary),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCRIPT: &str = "run = ['/usr/bin/pgrep', 'a']\nuser = 'root'";
    const PROCESS: &str = "run = ['/usr/bin/pgrep', '-x', 'a']";

    /// What speaks against a host on which this check fails, if keepalived has logged this about it.
    fn obstacle(check: &str, effect: &str, logged: &str, holds: bool) -> String {
        let file = format!(
            "cluster = {{ name = 'c' }}\n[[node]]\nname = 'a'\naddress = '192.0.2.1'\n\
             [[group]]\nname = 'lb'\nvrid = 1\naddresses = ['192.0.2.9/24']\n\
             [[check]]\nname = 'c'\n{check}\neffect = '{effect}'\n"
        );
        let (config, _) = vipd_formats::config::parse(&file).unwrap();
        let failing = vec![(config.checks[0].clone(), ProbeError::Failed("no".into()))];

        let held: Vec<_> = config.groups.iter().filter(|_| holds).collect();
        let verdicts = Verdicts::of_log(&format!("VRRP_Script(c) {logged}"));
        Before { failing, ..Before::default() }.obstacle(&held, &verdicts).unwrap_or_default()
    }

    #[test]
    fn a_failure_that_would_cost_the_address_is_an_obstacle() {
        for (check, effect, logged, holds, expected) in [
            (SCRIPT, "require", "failed", true, "keepalived serves lb"),
            (SCRIPT, "require", "timed_out", true, "keepalived serves lb"),
            (PROCESS, "require", "", true, "keepalived serves lb"),
            (SCRIPT, "disqualify", "succeeded", true, "keepalived serves lb"),
            (SCRIPT, "disqualify", "timed_out", true, "a longer `timeout`"),
            (SCRIPT, "disqualify", "timed_out", false, "a longer `timeout`"),
            (SCRIPT, "require", "succeeded", false, "fails under vipd"),
        ] {
            let found = obstacle(check, effect, logged, holds);
            assert!(found.contains(expected), "{effect}, {logged}, {holds}: {found}");
        }
    }

    #[test]
    fn a_failure_that_keepalived_shares_is_none() {
        for (check, effect, logged, holds) in [
            (SCRIPT, "require", "failed", false),
            (SCRIPT, "require", "timed_out", false),
            (SCRIPT, "disqualify", "failed", true),
            (PROCESS, "require", "", false),
            (PROCESS, "disqualify", "", false),
        ] {
            assert_eq!(obstacle(check, effect, logged, holds), "", "{effect}, {logged}, {holds}");
        }
    }
}
