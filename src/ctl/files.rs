//! `vipctl config` and `vipctl apply`: the configuration files of all hosts.

use std::io::{self, Write as _};

use jiff::Timestamp;
use vipd_core::commands::rollout::report::{ApplyReport, FileState};
use vipd_formats::config;

use crate::api::client::{Client, ClientError};
use crate::api::output::{Apply, Files, Reload};
use crate::api::{ApplyRequest, view};
use crate::cli::tools::ApplyArgs;
use crate::cli::{CONFIG_FILE, Common, exit};

use super::decisions::operator;
use super::failure::Failure;
use super::removal::Removal;
use super::terminal::{confirmed, json, json_line, print, print_text, stderr_color};
use super::{check, file, settling};

/// Shows which host has which file, or prints the file of one host.
pub(super) async fn config(common: &Common, host: Option<&str>) -> Result<u8, Failure> {
    let hosts = Client::new(common.socket()).files().await?;
    let Some(name) = host else {
        let is_same = hosts.iter().all(|host| host.state == FileState::Same);
        let text = if common.json {
            json(&Files::new(hosts, Timestamp::now()))
        } else {
            view::files(&hosts, &super::terminal::view(common, true))
        };
        print(text.as_bytes())?;
        return Ok(if is_same { exit::OK } else { exit::FAILED });
    };
    let names: Vec<_> = hosts.iter().map(|host| host.name.as_str()).collect();
    let found = hosts.iter().find(|host| host.name == name).ok_or_else(|| {
        Failure::Usage(format!("there is no host {name}; the file has {}", names.join(", ")))
    })?;
    let text = found.text.as_ref().ok_or_else(|| {
        Failure::Other(if found.state == FileState::NoAnswer {
            let why = found.details.join("; ");
            format!(
                "{name} does not answer: {why}. Run `vipctl doctor`, or read the file on {name}"
            )
        } else {
            format!("{name} is a witness, which does not send its file. Read it on {name}")
        })
    })?;
    print(text.as_bytes()).map(|()| exit::OK)
}

pub(super) async fn apply(common: &Common, args: &ApplyArgs) -> Result<u8, Failure> {
    let (name, text) = file(&args.file)?;
    let warnings = match config::parse(&text) {
        Ok((_, warnings)) => warnings,
        Err(mistakes) => return check::refuse(common, &mistakes, &name, &text),
    };

    // A closed stderr is no reason to stop here, or below.
    let shown = config::render(&warnings, &name, &text, stderr_color(common.color));
    let _ = write!(io::stderr(), "{shown}");

    let client = Client::new(common.socket());
    let before = client.status().await.ok();
    let code = apply_text(common, args, &text, None).await?;

    let is_in_force = code == exit::OK && !args.dry_run;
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
    args: &ApplyArgs,
    text: &str,
    base: Option<u64>,
) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let mut asked = ApplyRequest { dry_run: true, overwrite: args.overwrite, base, by: operator() };
    let view = super::terminal::view(common, true);
    let show = |report: ApplyReport, text: fn(&ApplyReport, &view::View) -> String| {
        if common.json {
            print(json(&Apply::new(report, Timestamp::now())).as_bytes())
        } else {
            print_text(common, &text(&report, &view))
        }
    };
    if !args.yes {
        let plan = client.apply(&asked, text).await?;
        asked.base = base.or(Some(plan.base));
        show(plan, view::planned)?;
        if args.dry_run {
            return Ok(exit::OK);
        }
        if !confirmed("\nLet all hosts load this file?")? {
            return Err(Failure::Other("cancelled: nothing was changed".to_owned()));
        }
    }

    let removal = plan_removal(&client, text).await;
    if let Some(removal) = &removal {
        // A file that will be refused must move nothing.
        let plan = client.apply(&asked, text).await?;
        // Somebody may apply another file during the drain.
        asked.base.get_or_insert(plan.base);
        if plan.hosts.iter().all(|host| host.state != FileState::Edited) {
            removal.drain(common, &client).await.map_err(|why| {
                Failure::Other(format!("{why}\nThe file was not applied, so no host was removed"))
            })?;
        }
    }

    asked.dry_run = false;
    let report = client.apply(&asked, text).await;
    if let Some(removal) = &removal
        && !report.as_ref().is_ok_and(|report| !report.has_failed())
    {
        removal.call_off(&client).await;
    }

    let report = report?;
    let failed = report.has_failed();
    show(report, view::taken)?;
    Ok(if failed { exit::FAILED } else { exit::OK })
}

/// vipd reports a file with mistakes, and the client a vipd that does not answer.
async fn plan_removal(client: &Client, text: &str) -> Option<Removal> {
    let (new, _) = config::parse(text).ok()?;
    Removal::plan(&client.status().await.ok()?, |node| new.node_ix(node).is_some())
}

pub(super) async fn reload(common: &Common, yes: bool) -> Result<u8, Failure> {
    // vipd reports a key that it cannot read.
    let _ = vipd_linux::state::key_copies::refresh();
    // The same holds for the configuration.
    let _ = vipd_linux::container::prepare_file(CONFIG_FILE.as_ref());
    let report = match Client::new(common.socket()).reload(yes).await {
        Err(ClientError::Answer { status: hyper::StatusCode::UNPROCESSABLE_ENTITY, body }) => {
            let e = body.detail;
            let text =
                format!("vipd refused the new configuration and continues with the old one\n{e}");
            return Err(Failure::Other(text));
        }
        report => report?,
    };
    if common.json {
        print(json_line(&Reload::new(&report, Timestamp::now())).as_bytes())?;
        return Ok(exit::OK);
    }
    let mut text = report.warnings;
    if report.changes.is_empty() {
        text += "nothing changed: the file has the same meaning as before\n";
    }
    for change in report.changes {
        text += &change;
        text.push('\n');
    }
    print_text(common, &text)?;
    Ok(exit::OK)
}
