//! What failed fence devices mean for a failover. A host never asks its own device, so the others tell it.

use std::collections::BTreeSet;

use vipd_data::event::notice::Notice;
use vipd_data::message::Monitoring;
use vipd_data::status::{Condition, FencingStatus, GroupStatus, Name, Status};
use vipd_formats::config::Safety;
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::fact::Fact;

/// Since when this host could not fence a node that runs, because a device has failed on each level.
fn failing_since(status: &Status, node: &FencingStatus) -> Option<Instant> {
    let is_failure = |condition: &&Condition| {
        condition.name == Name::DeviceFailed && condition.about.as_ref() == Some(&node.node)
    };
    let since = status.conditions.iter().filter(is_failure).map(|failure| failure.since).max()?;

    let levels: BTreeSet<_> = node.devices.iter().map(|device| device.level).collect();
    let has_failed = |level: &u8| {
        let mut devices = node.devices.iter().filter(|device| device.level == *level);
        devices.any(|device| device.answer.as_ref().is_some_and(|answer| !answer.good))
    };
    // A device that falsely says "off" has failed, too, although it answers.
    let has_no_level = levels.len() == 1 || levels.iter().all(has_failed);
    (node.heard && has_no_level).then_some(since)
}

pub(super) fn notices(status: &Status) -> impl Iterator<Item = Notice> {
    let nodes = status.fencing.iter();
    nodes.filter_map(|node| {
        Some(Notice::new(Fact::CannotFence { node: &node.node }, failing_since(status, node)?))
    })
}

/// Warns of each node that a host could not fence, and corrects how many hosts may fail.
pub(super) fn complete(status: &mut Status) {
    let is_strict = |group: &GroupStatus| group.safety == Safety::LeaseFence;
    let strict = status.groups.iter().filter(|group| is_strict(group));
    let nodes: BTreeSet<_> = strict.flat_map(|g| &g.candidates).map(|c| c.node.clone()).collect();

    for node in nodes {
        let own = status.fencing.iter().find(|of| of.node == node);
        let own = own.and_then(|of| Some((&status.node, failing_since(status, of)?)));
        let told = status
            .notices
            .about(Fact::CannotFence { node: &node })
            .map(|(by, notice)| (by, notice.since));
        let Some((by, since)) = own.into_iter().chain(told).next() else { continue };

        let condition = Condition::new(since, Monitoring::CannotFence { node: &node, by });
        status.conditions.push(condition);
        for group in status.groups.iter_mut().filter(|group| is_strict(group)) {
            // A backup matters only once it has become the holder.
            let most = usize::from(group.active.as_ref() != Some(&node));
            group.may_fail = group.may_fail.map(|count| count.min(most));
        }
    }
}
