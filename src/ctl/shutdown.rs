//! `vipctl before-shutdown`, with which vipd-shutdown.service keeps the proxies running until vipd
//! has handed over and drained.

use std::time::Duration;

use crate::api::client::{Client, ClientError};
use crate::cli::{Common, exit};
use crate::ctl::polling::poll_until;
use crate::ctl::properties::Properties;

use super::failure::Failure;

const SYSTEMD_LIMIT: Duration = Duration::from_secs(5);
/// How long the stop of vipd may take after the drain. Its hooks have 10 s.
const STOP_LIMIT: Duration = Duration::from_secs(15);

pub(super) async fn before_shutdown(common: &Common) -> Result<u8, Failure> {
    // An operator or a package may stop the unit at any time.
    if !is_host_stopping().await {
        return Ok(exit::OK);
    }

    let client = Client::new(common.socket());
    let drain_time = match client.begin_shutdown().await {
        Ok(report) => Duration::from_secs(report.seconds),
        Err(error) if has_ended(&error) => return Ok(exit::OK),
        Err(error) => return Err(error.into()),
    };

    let ended =
        async || client.status().await.is_err_and(|error| has_ended(&error)).then_some(exit::OK);
    poll_until(drain_time + STOP_LIMIT, ended).await.ok_or_else(|| {
        Failure::Other(
            "vipd has not handed over in time. The shutdown goes on, and may cut connections. See \
             `journalctl -u vipd`"
                .to_owned(),
        )
    })
}

fn has_ended(error: &ClientError) -> bool {
    matches!(error, ClientError::NoSocket(_) | ClientError::NotListening(_))
}

async fn is_host_stopping() -> bool {
    let systemd = Properties::read(None, "SystemState", SYSTEMD_LIMIT).await;
    systemd.is_ok_and(|systemd| systemd.get("SystemState") == "stopping")
}
