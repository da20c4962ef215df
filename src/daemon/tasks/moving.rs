//! `vipctl move` and `vipctl drill`: passes the request to the core, and waits for the result.

use std::time::Duration;

use vipd_data::event::Event;
use vipd_formats::types::VoterIx;
use vipd_operations::requests::moving::{check_drill, check_move, describe_failure};

use crate::api::{MoveReport, ReloadError};
use crate::daemon::mailbox::inbox::Inbox;

/// How long a move may take, and how often its progress is checked.
const MOVE_LIMIT: Duration = Duration::from_secs(3);
const MOVE_LOOK: Duration = Duration::from_millis(10);
/// After the move, how many more times to check for the length of the interruption.
const MOVE_LOOKS_FOR_GAP: u128 = 60;

/// Moves a group to a node and waits until it has arrived.
pub(crate) async fn hand_over(
    inbox: &Inbox,
    group: &str,
    node: &str,
) -> Result<MoveReport, ReloadError> {
    let status = inbox.status().await?;
    let from = check_move(&status, group, node).map_err(ReloadError::Refused)?;
    let report = |gap_us| MoveReport {
        group: group.to_owned(),
        from: from.clone(),
        to: node.to_owned(),
        gap_us,
    };
    if from == node {
        return Ok(report(None));
    }
    let mut nodes = status.groups.iter().filter(|g| g.name == group).flat_map(|g| &g.candidates);
    let to =
        nodes.position(|candidate| candidate.node == node).and_then(|ix| u8::try_from(ix).ok());
    let began = status.now;
    let order = Event::Move(group.into(), VoterIx(to.unwrap_or(u8::MAX)));
    inbox.try_report(order)?;
    let mut tries = MOVE_LIMIT.as_millis() / MOVE_LOOK.as_millis();
    let mut arrived = None;
    while tries > 0 {
        tokio::time::sleep(MOVE_LOOK).await;
        tries -= 1;
        let status = inbox.status().await?;
        let Some(found) = status.groups.iter().find(|g| g.name == group) else { continue };
        let (holder, gap_us) = if let Some(lease) = &found.lease {
            // The lease knows only the gap of the address, and not how long a proxy takes to start.
            let starts_proxy = found.proxy.as_ref().is_some_and(|proxy| proxy.only_on_holder);
            (&lease.holder, if starts_proxy { None } else { lease.gap_us })
        } else {
            let moved = found.moved.as_ref().filter(|moved| moved.since >= began);
            (&found.active, moved.and_then(|moved| moved.gap_ms).map(|ms| ms.saturating_mul(1000)))
        };
        if holder.as_deref() != Some(node) {
            continue;
        }
        arrived = Some(gap_us);
        if gap_us.is_some() {
            break;
        }
        // The new holder reports the interruption a little later.
        tries = tries.min(MOVE_LOOKS_FOR_GAP);
    }
    if let Some(gap_us) = arrived {
        return Ok(report(gap_us));
    }
    let status = inbox.status().await?;
    Err(ReloadError::Refused(describe_failure(&status, group, node, MOVE_LIMIT)))
}

/// Lets the holder of a group fall silent, to test a takeover; returns its name.
pub(crate) async fn drill(inbox: &Inbox, group: &str) -> Result<String, ReloadError> {
    let status = inbox.status().await?;
    let holder = check_drill(&status, group).map_err(ReloadError::Refused)?;
    let order = Event::Drill(group.into());
    inbox.try_report(order)?;
    Ok(holder)
}
