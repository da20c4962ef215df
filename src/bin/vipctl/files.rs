//! `vipctl config` and `vipctl apply`: the configuration files of all hosts.

use jiff::Timestamp;
use vipd::api::client::Client;
use vipd::api::files::{ApplyReport, FileState};
use vipd::api::output::{Apply, Files};
use vipd::api::{ApplyRequest, view};
use vipd::cli::tools::ApplyArgs;
use vipd::cli::{Common, exit};
use vipd::config;

use super::decisions::operator;
use super::{Failure, check, confirmed, file, json, print, print_text};

/// Shows which host has which file, or prints the file of one host.
pub(super) async fn config(common: &Common, host: Option<&str>) -> Result<u8, Failure> {
    let hosts = Client::new(common.socket()).files().await?;
    let Some(name) = host else {
        let is_same = hosts.iter().all(|host| host.state == FileState::Same);
        let text = if common.json {
            json(&Files::new(hosts, Timestamp::now()))
        } else {
            view::files(&hosts, &super::view(common, true))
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
    if let Err(mistakes) = config::parse(&text) {
        return check::refuse(common, &mistakes, &name, &text);
    }
    apply_text(common, args, &text, None).await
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
    let view = super::view(common, true);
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
    asked.dry_run = false;
    let report = client.apply(&asked, text).await?;
    let failed = report.has_failed();
    show(report, view::taken)?;
    Ok(if failed { exit::FAILED } else { exit::OK })
}
