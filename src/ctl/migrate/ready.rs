//! Notes what works while keepalived runs, and waits until the same works with vipd.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use jiff::Timestamp;
use vipd_core::monitoring::status::{GroupStatus, Role, Status};
use vipd_formats::config::{Check, Config, Effect};
use vipd_linux::check::neighbour::owner;
use vipd_linux::check::{ProbeError, Prober};
use vipd_linux::net::local::is_here;
use vipd_linux::system::clock;

use crate::api::client::Client;
use crate::api::summary::Summary;

use super::plan::Plan;
use super::ports::{self, Answering};
use super::units::{State, Unit, VIPD};
use super::verdicts::Verdicts;

/// The pause between two looks. A switch may limit ARP.
pub(super) const PAUSE: Duration = Duration::from_millis(250);
/// How long a machine may take to answer for an address.
pub(super) const ANSWER_TIME: Duration = Duration::from_millis(500);
/// The first address of so many groups is asked for.
pub(super) const MOST_ASKED: usize = 8;
/// The time for vipd to start, besides the delays in its configuration.
pub(super) const START_TIME: Duration = Duration::from_secs(30);
/// Two holders for longer than this are no handover.
pub(super) const LONGEST_OVERLAP: Duration = Duration::from_secs(3);

/// What has worked before the switch.
#[derive(Debug, Default)]
pub(super) struct Before {
    /// The groups that were served, each with an address that answered.
    served: Vec<(String, IpAddr)>,
    pub(super) ports: Vec<Answering>,
    passing: BTreeSet<String>,
    /// The passing checks that may fail once this host is a backup, because a notify script may stop
    /// the service then. They do not keep the host from taking over.
    for_holder: BTreeSet<String>,
    /// The checks that failed, each with the reason.
    pub(super) failing: Vec<(Check, ProbeError)>,
}

pub(super) async fn answers(ip: IpAddr) -> bool {
    is_here(ip) || owner(ip, &[], ANSWER_TIME).await.is_some()
}

impl Before {
    /// Asks for the addresses.
    async fn of_addresses(config: &Config) -> Self {
        let mut before = Self::default();
        for group in config.groups.iter().take(MOST_ASKED) {
            let Some(first) = group.addresses.iter().find(|address| !address.derived) else {
                continue;
            };
            if answers(first.ip).await {
                before.served.push((group.name.clone(), first.ip));
            }
        }
        before
    }

    /// Asks for the addresses, and runs each check of this host once.
    pub(super) async fn of(local: &Config) -> Self {
        let run = async |check: &Check| Prober::for_check(check).probe(check.timeout).await;
        let results = join_all(local.checks.iter().map(run)).await;
        let mut before = Self::of_addresses(local).await;
        for (check, result) in local.checks.iter().zip(results) {
            match result {
                Ok(_) => drop(before.passing.insert(check.name.clone())),
                Err(why) => before.failing.push((check.clone(), why)),
            }
        }

        for (group, ip) in &before.served {
            before.ports.extend(ports::answering(*ip).await);
            if is_here(*ip) && !local.hooks.is_empty() {
                let checks = local.checks_of(group).filter(|check| check.effect != Effect::Require);
                before.for_holder.extend(checks.map(|check| check.name.clone()));
            }
        }
        before
    }

    /// A failing check that shows that vipd would not do what keepalived does now.
    pub(super) fn obstacle(&self, plan: &Plan, of_keepalived: &Verdicts) -> Option<String> {
        self.failing.iter().find_map(|(check, why)| {
            let name = &check.name;
            let forbids = matches!(check.effect, Effect::Require | Effect::Disqualify);
            let has_check = |group: &str| plan.local.checks_of(group).any(|c| c.name == *name);
            if let (ProbeError::Unknown(_), true) = (why, check.effect != Effect::Warn) {
                return Some(format!("the check {name} cannot run: {why}"));
            }
            if check.effect == Effect::Warn || of_keepalived.fails(name) {
                return None;
            }

            let Some(held) = plan.held_groups().find(|group| forbids && has_check(&group.name)) else {
                return Some(format!(
                    "the check {name} fails under vipd, and keepalived has not logged that it fails \
                     there, so a failover could go wrong: {why}\nIf that is intended, as on the replica \
                     of a database, add --force"
                ));
            };
            Some(format!(
                "keepalived serves {} on this host, but with vipd it would not, because the check \
                 {name} fails: {why}",
                held.name
            ))
        })
    }

    /// The first address that has answered before, and does not now.
    pub(super) async fn unanswered(&self) -> Option<IpAddr> {
        for (_, ip) in &self.served {
            if !answers(*ip).await {
                return Some(*ip);
            }
        }
        None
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
        let was_served = self.served.iter().any(|(served, _)| served == name);
        (was_served && group.active.is_none()).then(|| format!("no host serves {name}"))
    }
}

/// How long a backup listens before it takes over, at most.
pub(super) fn takeover_time(config: &Config) -> Duration {
    let longest = config.groups.iter().map(|group| group.interval.duration()).max();
    3 * longest.unwrap_or_default() + Duration::from_secs(1).max(longest.unwrap_or_default())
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
    let delay = config.groups.iter().map(|group| group.start_delay).max().unwrap_or_default();
    let checks = config.checks.iter().map(|check| check.timeout).max().unwrap_or_default();
    let end = clock::now() + START_TIME + delay + checks + 3 * takeover_time(config);
    let restarts = Unit::read(VIPD).await?.restarts;
    let (mut ready_since, mut overlap_since) = (None, None);
    loop {
        let unit = Unit::read(VIPD).await?;
        if unit.state == State::Failed || unit.restarts > restarts {
            return Err("vipd does not start".to_owned());
        }
        let now = clock::now();
        let missing = match client.status().await {
            Err(error) => error.to_string(),
            Ok(status) => match look(&status, before).await {
                Ok(summary) if now >= *ready_since.get_or_insert(now) + takeover_time(config) => {
                    return Ok(summary);
                }
                Ok(_) => {
                    overlap_since = None;
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                Err(Missing::OneHolder(why))
                    if now >= *overlap_since.get_or_insert(now) + LONGEST_OVERLAP =>
                {
                    return Err(why);
                }
                Err(Missing::OneHolder(why) | Missing::Other(why)) => why,
            },
        };
        ready_since = None;
        if now >= end {
            return Err(missing);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Why vipd is not ready.
enum Missing {
    OneHolder(String),
    Other(String),
}

async fn look(status: &Status, before: &Before) -> Result<Summary, Missing> {
    let summary = Summary::new(status, Timestamp::now(), None);
    let summary = summary.ok_or_else(|| Missing::Other("vipd has no cluster".to_owned()))?;
    if let Some(why) = second_holder(&summary) {
        return Err(Missing::OneHolder(why));
    }
    if let Some(why) = status.groups.iter().find_map(|group| before.missing_in(group)) {
        return Err(Missing::Other(why));
    }
    match before.unanswered().await {
        Some(ip) => Err(Missing::Other(format!("no host answers for {ip}"))),
        None => Ok(summary),
    }
}

/// Waits until the addresses answer again after keepalived has started. Returns one that does not.
pub(super) async fn wait_for_keepalived(config: &Config, before: &Before) -> Option<IpAddr> {
    let end = clock::now() + START_TIME + takeover_time(config);
    loop {
        let ip = before.unanswered().await?;
        if clock::now() >= end {
            return Some(ip);
        }
        tokio::time::sleep(PAUSE).await;
    }
}
