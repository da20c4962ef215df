//! `vipctl move --graceful` and `vipctl standby --graceful`. The daemons carry a drain out by
//! themselves, so vipctl only watches it. It succeeds only if the old host may now be rebooted.

use std::io::{self, Write as _};
use std::time::Duration;

use jiff::Timestamp;

use crate::api::client::Client;
use crate::api::output::{Decision, Handover};
use crate::api::{DecisionRequest, view};
use crate::cli::{Common, exit};
use crate::core::model::drain::{DrainPhase, DrainStatus};
use crate::core::model::status::{GroupStatus, Status};
use crate::io::system::clock;

use super::failure::Failure;
use super::terminal::{json_line, print};

/// How often the status is read, and how often a new number of connections is printed.
const LOOK: Duration = Duration::from_millis(200);
const PROGRESS: Duration = Duration::from_secs(2);
/// How long vipd may say nothing about a drain. That is enough for a restart.
const PATIENCE: Duration = Duration::from_secs(10);

pub(super) async fn hand_over(
    common: &Common,
    group: &str,
    node: &str,
    seconds: u32,
) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let before = drains(client.status().await?);
    let report = client.hand_over_gracefully(group, node, seconds).await?;
    let handover = Handover::new(&report, Timestamp::now());
    say(common, &view::moved(&report));
    // Groups that are kept together with this one have moved, too.
    let is_new = |drain: &DrainStatus| before.iter().all(|old| old.id != drain.id);
    let is_ours =
        |drain: &DrainStatus| drain.group == group || drain.node == report.from && is_new(drain);
    let drains = watch(&client, &before, is_ours).await?;
    finish(common, &drains, &json_line(&Handover { drains: drains.clone(), ..handover }))
}

pub(super) async fn standby(common: &Common, asked: &DecisionRequest) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let status = client.status().await?;
    let node = asked.node.as_ref().unwrap_or(&status.node).clone();
    let report = client.decide(asked).await?;
    let decision = Decision::new(&report, Timestamp::now());
    say(common, &view::decided(&report));
    let drains = watch(&client, &drains(status), |drain| drain.node == node).await?;
    if drains.is_empty() {
        say(common, &format!("{node} serves no group, so it has no connections to finish\n"));
    }
    finish(common, &drains, &json_line(&Decision { drains: drains.clone(), ..decision }))?;
    Ok(if report.not_kept.is_some() { exit::FAILED } else { exit::OK })
}

/// Says which drains an ordinary move or standby is about to break.
pub(super) fn warn_of_drains(
    status: &Status,
    moves_on: impl Fn(&GroupStatus, &DrainStatus) -> bool,
) {
    for group in &status.groups {
        if let Some(drain) = group.draining().filter(|drain| moves_on(group, drain)) {
            let _ = writeln!(io::stderr(), "warning: {}. Another move cuts them", drain.text);
        }
    }
}

/// A closed output must not end the waiting, nor hide a failure.
fn say(common: &Common, text: &str) {
    if !common.json {
        let _ = print(text.as_bytes());
    }
}

fn drains(status: Status) -> Vec<DrainStatus> {
    status.groups.into_iter().filter_map(|group| group.drain).collect()
}

/// Waits for the end of the drains that are ours, unless they had ended `before` the command.
async fn watch(
    client: &Client,
    before: &[DrainStatus],
    is_ours: impl Fn(&DrainStatus) -> bool,
) -> Result<Vec<DrainStatus>, Failure> {
    let mut watched = drains(client.status().await?);
    let was_over =
        |drain: &DrainStatus| before.iter().any(|old| old.id == drain.id && old.is_over());
    watched.retain(|drain| is_ours(drain) && !was_over(drain));
    let interrupted = "the waiting was interrupted, but the old host goes on finishing its \
                       connections. Repeat the command to wait again";
    tokio::select! {
        ended = wait(client, watched) => ended,
        Ok(()) = tokio::signal::ctrl_c() => Err(Failure::Other(interrupted.to_owned())),
    }
}

async fn wait(client: &Client, mut watched: Vec<DrainStatus>) -> Result<Vec<DrainStatus>, Failure> {
    let (mut seen_at, mut print_at) = (clock::now(), clock::now() + 2 * LOOK);
    let mut printed = Vec::new();
    while !watched.iter().all(DrainStatus::is_over) {
        let counts: Vec<_> = watched.iter().map(|drain| drain.connections).collect();
        if counts != printed && clock::now() >= print_at {
            (printed, print_at) = (counts, clock::now() + PROGRESS);
            for drain in watched.iter().filter(|drain| !drain.is_over()) {
                let _ = writeln!(io::stderr(), "{}", drain.text);
            }
        }
        tokio::time::sleep(LOOK).await;
        let latest = client.status().await.map(drains).unwrap_or_default();
        for drain in watched.iter_mut().filter(|drain| !drain.is_over()) {
            if let Some(new) = latest.iter().find(|new| new.id == drain.id) {
                (*drain, seen_at) = (new.clone(), clock::now());
            } else if clock::now() >= seen_at + PATIENCE {
                return Err(Failure::Other(format!(
                    "vipd on this host has stopped or restarted, so it is not known whether {} has \
                     finished its connections. Check `vipctl events`",
                    drain.node
                )));
            }
        }
    }
    Ok(watched)
}

/// Prints the result, and fails if a drain did not end as planned.
fn finish(common: &Common, drains: &[DrainStatus], json: &str) -> Result<u8, Failure> {
    let printed = if common.json { print(json.as_bytes()) } else { Ok(()) };
    let mut failures = Vec::new();
    for drain in drains {
        if drain.phase == DrainPhase::Finished || drain.phase == DrainPhase::TimeUp {
            say(common, &format!("{}\n", drain.text));
        } else {
            failures.push(drain.text.as_str());
        }
    }
    if failures.is_empty() {
        printed.map(|()| exit::OK)
    } else {
        Err(Failure::Other(failures.join("\n")))
    }
}
