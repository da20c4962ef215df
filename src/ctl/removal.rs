//! Drains the hosts that a new file removes, before it is applied. The others forget such a host with
//! that file, and could no longer pass its connections on. So it goes into standby first.

use std::io::{self, Write as _};

use vipd_data::event::decisions::Topic;
use vipd_data::event::drain::DrainStatus;
use vipd_data::status::{GroupStatus, Status};
use vipd_operations::requests::decisions::DecisionRequest;

use crate::api::client::Client;
use crate::cli::Common;

use super::decisions::operator;
use super::failure::Failure;
use super::graceful::{DrainWatch, wait_for_earlier};

/// The standby outlasts the drain by this many seconds, and ends by itself if the command is interrupted.
const MARGIN: u64 = 60;

pub(super) struct Removal {
    /// The nodes that leave and are not in standby yet. Those that serve are last, so that no group moves
    /// to another one of them.
    nodes: Vec<String>,
    /// The longest drain.
    seconds: u32,
    /// The drains of leaving nodes that are under way.
    running: Vec<DrainStatus>,
}

impl Removal {
    /// `None` unless the new file, which has the nodes that `stays` accepts, removes a host that drains, or would.
    pub(super) fn plan(status: &Status, stays: impl Fn(&str) -> bool) -> Option<Self> {
        let moving = status.groups.iter().filter(|g| g.active.as_ref().is_some_and(|h| !stays(h)));
        let draining = status.groups.iter().filter_map(GroupStatus::draining);
        let running: Vec<_> = draining.filter(|drain| !stays(&drain.node)).cloned().collect();

        let planned = moving.filter_map(|group| group.graceful_seconds);
        let seconds = planned.chain(running.iter().map(|drain| drain.seconds_left)).max()?;

        let is_in_standby = |node: &str| {
            let mut decisions = status.decisions.iter();
            decisions.any(|d| d.topic == Topic::Standby && d.node.as_deref() == Some(node))
        };
        let all = status.groups.iter().flat_map(|group| &group.candidates);
        let mut nodes: Vec<_> = all.map(|candidate| candidate.node.clone()).collect();
        nodes.retain(|node| !stays(node) && !is_in_standby(node));

        let serves = |node: &String| status.groups.iter().any(|g| g.active.as_ref() == Some(node));
        nodes.sort_by_key(|node| (serves(node), node.clone()));
        nodes.dedup();
        Some(Self { nodes, seconds, running })
    }

    /// Returns when the connections have finished. A host that cannot drain is removed all the same.
    pub(super) async fn drain(&self, common: &Common, client: &Client) -> Result<(), Failure> {
        if !self.running.is_empty() {
            wait_for_earlier(client, self.running.clone()).await?;
        }

        let leaves = |node: &String| self.nodes.contains(node);
        let watch =
            DrainWatch::begin(client, None, |group, _| group.active.as_ref().is_some_and(leaves))
                .await?;

        for node in &self.nodes {
            if let Err(why) = client.decide(&self.standby(node, true)).await {
                let _ = writeln!(io::stderr(), "warning: {node} does not drain: {why}");
            }
        }
        let drains = watch.wait(|drain| leaves(&drain.node)).await?;
        watch.report(common, &drains)
    }

    /// Lets the hosts take over again, because they stay after all.
    pub(super) async fn call_off(&self, client: &Client) {
        for node in &self.nodes {
            // Otherwise the standby ends by itself.
            let _ = client.decide(&self.standby(node, false)).await;
        }
    }

    fn standby(&self, node: &str, on: bool) -> DecisionRequest {
        DecisionRequest {
            topic: Topic::Standby,
            on,
            node: Some(node.to_owned()),
            group: None,
            for_ms: Some((u64::from(self.seconds) + MARGIN) * 1000),
            why: on.then(|| "it is being removed".to_owned()),
            by: operator(),
            force: false,
            graceful: None,
        }
    }
}
