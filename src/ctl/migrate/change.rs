//! Changes the file of a running cluster, for `--finish` and `--undo`.

use std::time::Duration;

use vipd_core::monitoring::status::Status;
use vipd_formats::config;
use vipd_linux::system::clock;

use crate::api::client::Client;
use crate::cli::tools::{ApplyArgs, MigrateArgs};
use crate::cli::{CONFIG_FILE, Common};
use crate::ctl::failure::Failure;
use crate::ctl::files::apply_text;

/// How long the hosts may take to agree, besides the term of the lease.
const LIMIT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

pub(super) async fn apply(common: &Common, args: &MigrateArgs, text: &str) -> Result<u8, Failure> {
    let (file, yes, dry_run) = (CONFIG_FILE.into(), args.yes, args.dry_run);
    apply_text(common, &ApplyArgs { file, yes, overwrite: false, dry_run }, text, None).await
}

pub(super) async fn wait_for(
    client: &Client,
    is_done: impl Fn(&Status) -> bool,
    missing: &str,
) -> Result<(), Failure> {
    let end = clock::now() + LIMIT + config::Lease::LONGEST;
    while !is_done(&client.status().await?) {
        if clock::now() >= end {
            return Err(Failure::Other(format!("{missing}. `vipctl status` says more")));
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}
