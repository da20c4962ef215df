//! Changes the file of a running cluster, for `--finish` and `--undo`.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use vipd_data::status::Status;
use vipd_formats::config::{self, Config};
use vipd_operations::rollout::file;
use vipd_operations::rollout::report::FileState;

use crate::api::ApplyRequest;
use crate::api::client::Client;
use crate::cli::tools::{ApplyOptions, MigrateArgs};
use crate::cli::{CONFIG_FILE, Common};
use crate::ctl::apply::apply_text;
use crate::ctl::decisions::operator;
use crate::ctl::failure::Failure;
use crate::ctl::polling::poll_until;
use crate::ctl::terminal::confirmed;

/// How long the hosts may take to agree, besides the term of the lease.
const LIMIT: Duration = Duration::from_secs(30);

/// The installed file, with its text.
pub(super) fn installed() -> Result<(Config, String), Failure> {
    super::plan::installed().ok_or_else(|| {
        Failure::Other(format!("{CONFIG_FILE} is missing or has mistakes. Run `vipctl check`"))
    })
}

/// Refuses an installed file that is not the one in force. The commands start from that file, so they
/// would pass somebody's draft on to all hosts.
pub(super) async fn refuse_draft(client: &Client) -> Result<(), Failure> {
    // If vipd cannot tell, `apply` still refuses a text that was made from another file.
    let (Ok(status), Ok(hosts)) = (client.status().await, client.files().await) else {
        return Ok(());
    };
    let own = hosts.iter().find(|host| host.name == status.node);
    if own.is_none_or(|host| host.state != FileState::Edited) {
        return Ok(());
    }

    Err(Failure::Other(format!(
        "{CONFIG_FILE} has an edit that vipd has not loaded, which `vipctl config` shows. Nothing was \
         changed. Load it with `vipctl apply {CONFIG_FILE}`, or take it out. Then repeat this command"
    )))
}

/// Lets all hosts load `changed`, if `installed` is the file in force.
pub(super) async fn apply(
    common: &Common,
    args: &MigrateArgs,
    installed: &str,
    changed: &str,
) -> Result<u8, Failure> {
    let how = ApplyOptions { yes: args.yes, overwrite: false, dry_run: args.dry_run };
    apply_text(common, how, changed, file::hash(installed)).await
}

/// The same without a question or a report. The error is its reason.
pub(super) async fn apply_quietly(client: &Client, old: &str, new: &str) -> Result<(), String> {
    let asked =
        ApplyRequest { dry_run: false, overwrite: false, base: file::hash(old), by: operator() };
    match client.apply(&asked, new).await {
        Ok(report) if !report.has_failed() => Ok(()),
        Ok(_) => Err("a host has not loaded the file, as `vipctl config` shows".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Whether to take a step without which the command can go on. Only a terminal is asked.
pub(super) fn is_wanted(args: &MigrateArgs, question: &str) -> Result<bool, Failure> {
    let needs_answer = !args.yes && io::stdin().is_terminal();
    Ok(!args.dry_run && (!needs_answer || confirmed(question)?))
}

pub(super) async fn wait_for(
    client: &Client,
    is_done: impl Fn(&Status) -> bool,
    missing: &str,
) -> Result<(), Failure> {
    let ask =
        async || client.status().await.map(|status| is_done(&status).then_some(())).transpose();
    let done = poll_until(LIMIT + config::Lease::LONGEST, ask).await;
    Ok(done.ok_or_else(|| Failure::Other(format!("{missing}. `vipctl status` says more")))??)
}
