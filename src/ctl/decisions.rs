//! `vipctl standby`, `maintenance`, `ban`, `cleanup` and the commands that end them.

use std::time::Duration;

use crate::api::client::Client;
use crate::api::output::Decision;
use crate::api::view;
use crate::cli::decisions::{DecisionCommand, Saying, Switch};
use crate::cli::{Common, exit};
use crate::core::model::decisions::{About, Topic};
use crate::core::requests::decisions::{DecisionRequest, groups_left_unserved};
use jiff::Timestamp;

use super::failure::Failure;
use super::graceful::warn_of_drains;
use super::terminal::{confirmed, json_line, print};

const MAINTENANCE_WARNING: &str = "\
    Until `vipctl maintenance off`, nobody takes over if the holder fails. After a reboot of the\n\
    holder nobody serves, not even that host. To work on one host, use `vipctl standby` instead.\n";

pub(super) async fn decide(common: &Common, command: &DecisionCommand) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let (mut asked, yes) = asked(command);
    asked.force = yes;
    if asked.on && !yes && matches!(asked.topic, Topic::Standby | Topic::Ban) {
        let status = client.status().await?;
        let node = asked.node.as_deref().unwrap_or(&status.node);
        let group = asked.group.as_deref();
        let about = group.map_or_else(|| About::standby(node), |group| About::ban(group, node));
        warn_of_drains(&status, |found, _| {
            found.active.as_deref() == Some(node) && group.is_none_or(|name| name == found.name)
        });
        let left = groups_left_unserved(&status, &about);
        if !left.is_empty() {
            let question = format!(
                "No other node can serve {}, as far as this node knows: clients would get no \
                 answer. Continue?",
                left.join(", ")
            );
            if !confirmed(&question)? {
                return Err(Failure::Other("cancelled: nothing was changed".to_owned()));
            }
            asked.force = true;
        }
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
    // A decision that a restart may lose counts as a failure.
    Ok(if report.not_kept.is_some() { exit::FAILED } else { exit::OK })
}

pub(super) fn asked(command: &DecisionCommand) -> (DecisionRequest, bool) {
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
            (DecisionRequest { for_ms: Some(ms(args.lasts)), ..asked }, args.yes)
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
