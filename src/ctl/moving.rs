//! `vipctl move`.

use std::io::{self, Write as _};
use std::time::Duration;

use jiff::Timestamp;
use vipd_core::monitoring::message::duration::format_duration;
use vipd_linux::system::clock;

use crate::api::client::Client;
use crate::api::output::Handover;
use crate::api::{draining, view};
use crate::cli::{Common, exit};

use super::failure::Failure;
use super::graceful::{DrainWatch, say};
use super::terminal::{json_line, print};

/// How long a cloud may take to follow, and how often the status is read meanwhile.
const CLOUD_LIMIT: Duration = Duration::from_mins(1);
const CLOUD_LOOK: Duration = Duration::from_millis(100);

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
    let report = match graceful {
        Some(seconds) => client.hand_over_gracefully(group, node, seconds).await?,
        None => client.hand_over(group, node).await?,
    };
    let handover = Handover::new(&report, Timestamp::now());

    // The group has moved, whether or not the status can be read.
    let status = client.status().await.ok();
    let more = status.as_ref().and_then(|status| view::proxy_start(&report, status));
    say(common, &(view::moved(&report) + &more.unwrap_or_default()));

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

    if attached == Some(false) {
        return Err(Failure::Other(format!(
            "the cloud has not attached {group} to {node}, so clients may get no answer. vipd keeps \
             trying, also on other hosts: see `vipctl status`, and `vipctl events` on {node}"
        )));
    }
    Ok(exit::OK)
}

/// Whether the cloud follows in time, and while `node` holds the group.
async fn wait_for_cloud(client: &Client, group: &str, node: &str) -> bool {
    let end = clock::now() + CLOUD_LIMIT;
    while clock::now() < end {
        let mut groups = client.status().await.into_iter().flat_map(|status| status.groups);
        match groups.find(|found| found.name == group).and_then(|g| g.active.zip(g.attach)) {
            Some((holder, _)) if holder != node => return false,
            Some((_, attach)) if attach.attached == Some(true) => return true,
            _ => tokio::time::sleep(CLOUD_LOOK).await,
        }
    }
    false
}
