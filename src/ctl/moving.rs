//! `vipctl move`.

use std::io::{self, Write as _};
use std::time::Duration;

use jiff::Timestamp;
use vipd_data::message::duration::format_duration;
use vipd_formats::wire::peer::health::ProxyState;
use vipd_linux::system::clock;

use crate::api::client::Client;
use crate::api::output::Handover;
use crate::api::{draining, view};
use crate::cli::{Common, exit};
use crate::ctl::polling::poll_until;
use vipd_data::status::GroupStatus;

use super::failure::Failure;
use super::flaws;
use super::graceful::{DrainWatch, say};
use super::terminal::{json_line, print};

/// How long a cloud may take to follow.
const CLOUD_LIMIT: Duration = Duration::from_mins(1);
/// For how long the start of a proxy that runs only on the holder is watched.
const START_LIMIT: Duration = Duration::from_secs(5);

/// Moves a group, if requested after its connections have ended, and prints how long that took.
pub(super) async fn hand_over(
    common: &Common,
    group: &str,
    node: &str,
    drain: Option<Duration>,
    graceful: Option<u32>,
) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    if let Some(limit) = drain {
        // A closed stderr must not stop the move.
        let report = |text: &str| drop(io::stderr().write_all(text.as_bytes()));
        let waited = draining::drain(&client, (group, node), limit, report).await?;
        waited.map_err(Failure::Other)?;
    }

    let watch = DrainWatch::begin(&client, graceful, |found, drain| {
        // Without a drain of its own, the way back only cuts the clients that it is meant to.
        let is_plain_return = drain.node == node && graceful.or(found.graceful_seconds) <= Some(0);
        found.name == group && found.active.as_deref() != Some(node) && !is_plain_return
    })
    .await?;
    let began = clock::now();
    let report = client.hand_over(group, node, graceful).await?;
    let handover = Handover::new(&report, Timestamp::now());

    // The group has moved, whether or not the status can be read.
    let status = client.status().await.ok();
    let more = status.as_ref().and_then(|status| view::proxy_start(&report, status));
    let starts_proxy = more.is_some();
    say(common, &(view::moved(&report) + &more.unwrap_or_default()));
    if let Some(status) = &status {
        flaws::warn_of_holders(watch.before(), status);
    }

    let moved_on = if starts_proxy { watch_proxy_start(&client, group, node).await } else { None };

    let is_in_cloud =
        status.iter().flat_map(|s| &s.groups).any(|g| g.name == group && g.attach.is_some());
    let attached =
        if is_in_cloud { Some(wait_for_cloud(&client, group, node).await) } else { None };
    if attached == Some(true) {
        let took = format_duration(clock::now().since(began));
        say(
            common,
            &format!("{group} is attached to {node}: the cloud confirmed that after {took}\n"),
        );
    }

    // Groups that are kept together with this one have moved, too.
    let drains = watch
        .wait(|drain| drain.group == group || drain.node == report.from && watch.is_new(drain))
        .await?;
    let drained = watch.report(common, &drains);
    let json = json_line(&Handover { attached, drains, ..handover });
    drained.and(if common.json { print(json.as_bytes()) } else { Ok(()) })?;

    if let Some(holder) = moved_on {
        return Err(Failure::Other(format!(
            "{group} did not stay on {node}, and is now on {holder}. Its proxy probably does not start \
             on {node}: see `vipctl events`"
        )));
    }
    if attached == Some(false) {
        return Err(Failure::Other(format!(
            "the cloud has not attached {group} to {node}, so clients may get no answer. vipd keeps \
             trying, also on other hosts: see `vipctl status`, and `vipctl events` on {node}"
        )));
    }
    Ok(exit::OK)
}

/// Waits until the proxy runs on `node`. Returns the next holder if the group leaves that host first.
async fn watch_proxy_start(client: &Client, group: &str, node: &str) -> Option<String> {
    let ask = async || {
        let Some(found) = group_status(client, group).await else { return Some(None) };
        if let Some(holder) = found.active.filter(|holder| holder != node) {
            return Some(Some(holder));
        }

        let target = found.candidates.into_iter().find(|candidate| candidate.node == node);
        let is_over = target
            .is_none_or(|target| target.proxy.is_some_and(|proxy| proxy == ProxyState::Running));
        is_over.then_some(None)
    };
    poll_until(START_LIMIT, ask).await.flatten()
}

async fn group_status(client: &Client, name: &str) -> Option<GroupStatus> {
    client.status().await.ok()?.groups.into_iter().find(|group| group.name == name)
}

/// Whether the cloud follows in time, and while `node` holds the group.
async fn wait_for_cloud(client: &Client, group: &str, node: &str) -> bool {
    let ask = async || {
        let found = group_status(client, group).await?;
        if found.active? != node {
            return Some(false);
        }
        found.attach?.attached.filter(|is_attached| *is_attached)
    };
    poll_until(CLOUD_LIMIT, ask).await == Some(true)
}
