//! `vipctl standby`, `maintenance`, `ban`, `cleanup` and the commands that end them.

use std::time::Duration;

use vipd_data::event::decisions::{About, Topic};
use vipd_data::status::Status;
use vipd_operations::requests::decisions::{DecisionRequest, groups_left_unserved};

use crate::api::client::Client;
use crate::api::output::Decision;
use crate::api::{DecisionReport, view};
use crate::cli::decisions::{DecisionCommand, Saying, Switch};
use crate::cli::{Common, exit};
use jiff::Timestamp;

use super::failure::Failure;
use super::flaws;
use super::graceful::{DrainWatch, say};
use super::terminal::{confirmed, json_line, print};

const MAINTENANCE_WARNING: &str = "\
    Until `vipctl maintenance off`, nobody takes over if the holder fails. After a reboot of the\n\
    holder nobody serves, not even that host. To work on one host, use `vipctl standby` instead.\n";

pub(super) async fn decide(common: &Common, command: &DecisionCommand) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let (mut asked, yes) = asked(command);
    asked.force = yes;
    if asked.departure().is_some() {
        return leave(common, &client, asked).await;
    }

    let report = client.decide(&asked).await?;
    let text = if common.json {
        json_line(&Decision::new(&report, Timestamp::now()))
    } else {
        view::decided(&report)
    };
    print(text.as_bytes())?;
    if asked.on && asked.topic == Topic::Maintenance && !common.json {
        print(MAINTENANCE_WARNING.as_bytes())?;
    }
    Ok(exit_status(&report))
}

/// A standby or a ban, which returns when the node has drained.
async fn leave(
    common: &Common,
    client: &Client,
    mut asked: DecisionRequest,
) -> Result<u8, Failure> {
    let status = client.status().await?;
    let node = asked.node.as_ref().unwrap_or(&status.node).clone();
    let group = asked.group.clone();
    let is_meant = |name: &str| group.as_ref().is_none_or(|group| group == name);

    let watch = DrainWatch::begin(client, asked.graceful, |found, _| {
        found.active.as_ref() == Some(&node) && is_meant(&found.name)
    })
    .await?;
    if !asked.force && !watch.is_demanded() {
        let about =
            group.as_ref().map_or_else(|| About::standby(&node), |group| About::ban(group, &node));
        asked.force = confirm_outage(&status, &about)?;
    }

    let report = client.decide(&asked).await?;
    let decision = Decision::new(&report, Timestamp::now());
    say(common, &view::decided(&report));

    let drains = watch
        .wait(|drain| drain.node == node && (is_meant(&drain.group) || watch.is_new(drain)))
        .await?;
    if drains.is_empty() && watch.is_demanded() {
        say(common, &format!("nothing had to move, so {node} has no connections to finish\n"));
    }
    if let Ok(status) = client.status().await {
        flaws::warn_of_holders(watch.before(), &status);
    }

    let drained = watch.report(common, &drains);
    let json = json_line(&Decision { drains, ..decision });
    drained.and(if common.json { print(json.as_bytes()) } else { Ok(()) })?;
    Ok(exit_status(&report))
}

/// Asks the operator if a group would be left unserved. Returns whether that was needed.
fn confirm_outage(status: &Status, about: &About) -> Result<bool, Failure> {
    let left = groups_left_unserved(status, about);
    if left.is_empty() {
        return Ok(false);
    }

    let question = format!(
        "No other node can serve {}, as far as this node knows: clients would get no answer. Continue?",
        left.join(", ")
    );
    if confirmed(&question)? {
        Ok(true)
    } else {
        Err(Failure::Other("cancelled: nothing was changed".to_owned()))
    }
}

/// A decision that a restart may lose counts as a failure.
fn exit_status(report: &DecisionReport) -> u8 {
    if report.not_kept.is_some() { exit::FAILED } else { exit::OK }
}

fn asked(command: &DecisionCommand) -> (DecisionRequest, bool) {
    let of = |topic, on, node: Option<&String>, group: Option<&String>, saying: &Saying| {
        DecisionRequest {
            topic,
            on,
            node: node.cloned(),
            group: group.cloned(),
            for_ms: None,
            why: saying.reason.clone(),
            by: operator(),
            force: false,
            graceful: None,
        }
    };
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    match command {
        DecisionCommand::Standby(args) => {
            let asked = of(Topic::Standby, true, args.node.as_ref(), None, &args.saying);
            (
                DecisionRequest { for_ms: args.lasts.map(ms), graceful: args.graceful, ..asked },
                args.yes,
            )
        }
        DecisionCommand::Resume { node, saying } => {
            (of(Topic::Standby, false, node.as_ref(), None, saying), false)
        }
        DecisionCommand::Maintenance(args) => {
            let on = args.state == Switch::On;
            let asked = of(Topic::Maintenance, on, None, args.group.as_ref(), &args.saying);
            (DecisionRequest { for_ms: args.lasts.map(ms), ..asked }, false)
        }
        DecisionCommand::Ban(args) => {
            let asked = of(Topic::Ban, true, Some(&args.node), Some(&args.group), &args.saying);
            (
                DecisionRequest { for_ms: Some(ms(args.lasts)), graceful: args.graceful, ..asked },
                args.yes,
            )
        }
        DecisionCommand::Unban { group, node, saying } => {
            (of(Topic::Ban, false, node.as_ref(), Some(group), saying), false)
        }
        DecisionCommand::Cleanup { group, node, saying } => {
            (of(Topic::Cleanup, false, node.as_ref(), group.as_ref(), saying), false)
        }
    }
}

/// The user who runs the command, also behind sudo.
pub(super) fn operator() -> Option<String> {
    let of = |name: &str| std::env::var(name).ok().filter(|user| !user.is_empty());
    of("SUDO_USER").or_else(|| of("USER")).or_else(|| of("LOGNAME"))
}
