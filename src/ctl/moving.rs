//! `vipctl move`.

use std::io::{self, Write as _};
use std::time::Duration;

use jiff::Timestamp;

use crate::api::client::Client;
use crate::api::output::Handover;
use crate::api::{draining, view};
use crate::cli::{Common, exit};

use super::failure::Failure;
use super::terminal::{json_line, print};

/// Moves a group, if requested after its connections have ended, and prints how long that took.
pub(super) async fn hand_over(
    common: &Common,
    group: &str,
    node: &str,
    drain: Option<Duration>,
) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    if let Some(limit) = drain {
        // A closed stderr must not stop the move.
        let report = |text: &str| drop(io::stderr().write_all(text.as_bytes()));
        let waited = draining::drain(&client, (group, node), limit, report).await?;
        waited.map_err(Failure::Other)?;
    }
    let report = client.hand_over(group, node).await?;
    let text = if common.json {
        json_line(&Handover::new(&report, Timestamp::now()))
    } else {
        // The group has moved, whether or not the status can be read.
        let more =
            client.status().await.ok().and_then(|status| view::proxy_start(&report, &status));
        view::moved(&report) + &more.unwrap_or_default()
    };
    print(text.as_bytes())?;
    Ok(exit::OK)
}
