//! `vipctl move --drain`: waits until the existing connections to a group have ended.
//!
//! The client polls and the daemon keeps no state, so the operator can stop waiting at any time.

use std::time::Duration;

use vipd_linux::system::clock;
use vipd_operations::requests::moving::check_move;

use super::client::{Client, ClientError};
use super::view;

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long it takes until every node knows of a new connection. The holder lists its connections
/// twice a second, and then tells the others.
const KNOWN_AFTER: Duration = Duration::from_millis(1500);

/// Waits until every connection to `group` that exists now has ended, for `limit` at most. Those that
/// begin more than a second later are ignored, because there would always be some. Returns at once if
/// `node` holds the group already. `report` receives the progress as text.
///
/// # Errors
/// See [`ClientError`]; the inner error says why waiting is pointless.
pub(crate) async fn drain(
    client: &Client,
    (group, node): (&str, &str),
    limit: Duration,
    mut report: impl FnMut(&str),
) -> Result<Result<(), String>, ClientError> {
    match check_move(&client.status().await?, group, node) {
        Ok(from) if from == node => return Ok(Ok(())),
        Ok(_) => {}
        Err(why) => return Ok(Err(why)),
    }
    let until = clock::now() + limit;
    tokio::time::sleep(KNOWN_AFTER.min(limit)).await;
    let first = client.connections(group, None).await?;
    let (mut latest, mut reported) = (first.clone(), None);
    loop {
        let (left, rest) = (latest.left(), until.since(clock::now()));
        if latest.node != first.node {
            return Ok(Err(format!(
                "{group} moved to {} while vipctl waited, so vipctl did not move it. Check \
                 `vipctl status`, and repeat the command if you still need it",
                latest.node
            )));
        }
        if left == 0 || rest.is_zero() {
            report(&view::drained(&latest));
            return Ok(Ok(()));
        }
        if reported.replace(left) != Some(left) {
            report(&view::draining(&latest, rest));
        }
        tokio::time::sleep(POLL_INTERVAL.min(rest)).await;
        latest = client.connections(group, Some(first.now)).await?;
    }
}
