//! `vipctl apply`: lets all hosts load a file. Each command that changes the file ends here.

use std::io::{self, Write as _};
use std::time::Duration;

use jiff::Timestamp;
use vipd_formats::config::{self, Config};
use vipd_linux::process::program;
use vipd_operations::rollout::report::{ApplyReport, FileState};

use crate::api::client::{Client, ClientError};
use crate::api::output::{Apply, Finding, Findings, Verdict};
use crate::api::{ApplyRequest, view};
use crate::cli::tools::{ApplyArgs, ApplyOptions};
use crate::cli::{CONFIG_FILE, Common, exit};

use super::decisions::operator;
use super::failure::Failure;
use super::removal::Removal;
use super::terminal::{self, confirmed, json, print, print_text, stderr_color};
use super::{check, file, firewall, settling};

pub(super) async fn apply(common: &Common, args: &ApplyArgs) -> Result<u8, Failure> {
    let (name, text) = file(&args.file)?;
    if parse_or_refuse(common, &name, &text)?.is_none() {
        return Ok(exit::FAILED);
    }
    apply_and_settle(common, args.how, &text, None).await
}

/// Shows the mistakes of a file, or its warnings. Returns its meaning if it has no mistakes.
pub(super) fn parse_or_refuse(
    common: &Common,
    name: &str,
    text: &str,
) -> Result<Option<Config>, Failure> {
    match config::parse(text) {
        Ok((config, warnings)) => {
            // A closed stderr is no reason to stop here, or below.
            let shown = config::render(&warnings, name, text, stderr_color(common.color));
            let _ = write!(io::stderr(), "{shown}");
            Ok(Some(config))
        }
        Err(mistakes) => check::refuse(common, &mistakes, name, text).map(|_| None),
    }
}

/// Like [`apply_text`], and then waits until the status shows what the file does.
pub(super) async fn apply_and_settle(
    common: &Common,
    how: ApplyOptions,
    text: &str,
    base: Option<u64>,
) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let before = client.status().await.ok();
    let code = apply_text(common, how, text, base).await?;

    let is_in_force = code == exit::OK && !how.dry_run;
    if is_in_force && let Some(before) = &before {
        for warning in settling::wait(&client, before).await {
            let _ = writeln!(io::stderr(), "warning: {warning}");
        }
    }
    Ok(code)
}

/// Shows what a file changes, asks for confirmation, and lets all hosts load it. `base` is the hash of
/// the file that `text` was made from, if that is known.
pub(super) async fn apply_text(
    common: &Common,
    how: ApplyOptions,
    text: &str,
    base: Option<u64>,
) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let mut asked = ApplyRequest { dry_run: true, overwrite: how.overwrite, base, by: operator() };

    if let Some(advice) = firewall_advice(&client, text).await {
        let _ = write!(io::stderr(), "{advice}");
    }

    let found_here = new_findings(&client, text).await;
    let send = async |asked: &ApplyRequest| {
        let answer = client.apply(asked, text).await;
        with_findings(answer, &found_here)
    };

    if !how.yes {
        let plan = send(&asked).await?;
        asked.base = base.or(Some(plan.base));
        show(common, plan, view::planned)?;
        if how.dry_run {
            return Ok(exit::OK);
        }
        if !confirmed("\nLet all hosts load this file?")? {
            return Err(Failure::Other("cancelled: nothing was changed".to_owned()));
        }
    }

    let removal = plan_removal(&client, text).await;
    if let Some(removal) = &removal {
        // A file that will be refused must move nothing.
        let plan = send(&asked).await?;
        // Somebody may apply another file during the drain.
        asked.base.get_or_insert(plan.base);
        if plan.hosts.iter().all(|host| host.state != FileState::Edited) {
            removal.drain(common, &client).await.map_err(|why| {
                Failure::Other(format!("{why}\nThe file was not applied, so no host was removed"))
            })?;
        }
    }

    asked.dry_run = false;
    let report = send(&asked).await;
    if let Some(removal) = &removal
        && !report.as_ref().is_ok_and(|report| !report.has_failed())
    {
        removal.call_off(&client).await;
    }

    let report = report?;
    let failed = report.has_failed();
    show(common, report, if how.yes { view::taken_with_changes } else { view::taken })?;
    Ok(if failed { exit::FAILED } else { exit::OK })
}

fn show(
    common: &Common,
    report: ApplyReport,
    words: fn(&ApplyReport, &view::View) -> String,
) -> Result<(), Failure> {
    if common.json {
        print(json(&Apply::new(report, Timestamp::now())).as_bytes())
    } else {
        print_text(common, &words(&report, &terminal::view(common, true)))
    }
}

/// vipd reports a file with mistakes, and the client a vipd that does not answer.
async fn plan_removal(client: &Client, text: &str) -> Option<Removal> {
    let (new, _) = config::parse(text).ok()?;
    Removal::plan(&client.status().await.ok()?, |node| new.node_ix(node).is_some())
}

async fn firewall_advice(client: &Client, text: &str) -> Option<String> {
    let (_, installed) = file(CONFIG_FILE.as_ref()).ok()?;
    let ((old, _), (new, _)) = (config::parse(&installed).ok()?, config::parse(text).ok()?);
    firewall::advice_for_change(&old, &new, &client.status().await.ok()?.node).await
}

/// The warnings and errors that `vipctl check` finds on this host for `text`, and not for the file in force.
async fn new_findings(client: &Client, text: &str) -> Vec<Finding> {
    let Ok(status) = client.status().await else { return Vec::new() };
    let mut found = findings(&status.node, text).await;

    // If the installed file was edited in place, the one in force cannot be examined.
    let installed = file(CONFIG_FILE.as_ref()).ok().filter(|(_, installed)| installed != text);
    if let Some((_, installed)) = installed.filter(|_| !found.is_empty()) {
        let known = findings(&status.node, &installed).await;
        found.retain(|new| known.iter().all(|old| old.text != new.text));
    }
    found
}

/// `vipctl check` gives up root's rights, so it needs a process of its own. If that cannot run, it has found
/// nothing.
async fn findings(node: &str, text: &str) -> Vec<Finding> {
    const INPUT: &str = "/dev/stdin";
    const LIMIT: Duration = Duration::from_secs(15);

    let own = std::env::current_exe().unwrap_or_default();
    let argv = [&own.to_string_lossy(), "check", "--json", "--node", node, INPUT];
    let output = program::run_in_foreground(&argv, text.as_bytes(), LIMIT).await;

    // With errors, the command fails, and prints the same.
    let output = output.unwrap_or_else(String::into_bytes);
    let mut found =
        serde_json::from_slice::<Findings>(&output).map_or(Vec::new(), |all| all.findings);

    // The daemon reports the warnings about the text itself.
    found.retain(|one| one.verdict >= Verdict::Warning && one.about != INPUT);
    found.into_iter().map(|one| Finding { about: node.to_owned(), ..one }).collect()
}

/// Adds what only `vipctl` has found. It may also explain a refusal.
fn with_findings(
    answer: Result<ApplyReport, ClientError>,
    found_here: &[Finding],
) -> Result<ApplyReport, ClientError> {
    let mut report = answer.inspect_err(|error| {
        let is_news = |one: &&Finding| error.is_refusal() && !error.to_string().contains(&one.text);
        for finding in found_here.iter().filter(is_news) {
            let _ = write!(io::stderr(), "{}", check::finding_text(finding, false));
        }
    })?;

    for finding in found_here {
        if report.warnings.iter().all(|known| known.text != finding.text) {
            report.warnings.push(finding.clone());
        }
    }
    Ok(report)
}
