//! Lets `--finish` add the check that finds a hung proxy.
//!
//! Only this host's proxy can be seen from here, and a check that fails on the holder would cut its connections. So the
//! check first only warns, and counts once it has passed on every host.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use vipd_data::status::{NodeCheck, Status};
use vipd_formats::config::{self, Config};
use vipd_operations::rollout::file;

use crate::api::client::Client;
use crate::api::{ApplyRequest, view};
use crate::cli::Common;
use crate::cli::tools::MigrateArgs;
use crate::ctl::decisions::operator;
use crate::ctl::failure::Failure;
use crate::ctl::polling::poll_until;
use crate::ctl::terminal::confirmed;

use super::change::installed;
use super::{ignore_signals, rest, say};

/// How long the hosts may take to report their first results.
const LIMIT: Duration = Duration::from_secs(20);
/// With this line, a check moves nothing.
const ON_TRIAL: &str = "effect = \"warn\"";

pub(super) async fn add_check(common: &Common, args: &MigrateArgs) -> Result<(), Failure> {
    let (config, text) = installed()?;
    let tables = rest::checks_for_hang(&config).await;
    if tables.is_empty() {
        return Ok(());
    }

    say(common, &announcement(&tables));
    let needs_answer = !args.yes && io::stdin().is_terminal();
    if args.dry_run || (needs_answer && !confirmed("Add it?")?) {
        return Ok(());
    }

    let _signals = ignore_signals()?;
    let client = Client::new(common.socket());
    let trial = with_tables(&text, &tables, &format!("\n{ON_TRIAL}"));
    let names = new_names(&config, &trial)?;
    replace(&client, &text, &trial).await?;

    match try_checks(&client, &names).await {
        Ok(()) => {
            replace(&client, &trial, &with_tables(&text, &tables, "")).await?;
            say(common, "The check has passed on every host, and is in force.\n");
        }
        Err(why) => {
            replace(&client, &trial, &text).await?;
            let text = format!(
                "warning: the check was taken out again, because {why}. So a hung proxy still keeps the \
                 address. If the proxy should run on every host, repair that, and repeat this command.\n"
            );
            say(common, &text);
        }
    }
    Ok(())
}

/// The lines are indented, unlike those that are to be pasted.
fn announcement(tables: &[String]) -> String {
    format!(
        "\nSo that the address leaves a proxy that hangs or has ended, all hosts get this check. It is tried \
         first, and adding it cuts no connection:\n\n    {}\n\n",
        tables.join("\n").replace('\n', "\n    ")
    )
}

/// The file with these tables at its end, each followed by `more`.
fn with_tables(text: &str, tables: &[String], more: &str) -> String {
    tables.iter().fold(text.trim_end().to_owned(), |out, table| format!("{out}\n\n{table}{more}"))
        + "\n"
}

/// The checks of `changed` that `old` lacks.
fn new_names(old: &Config, changed: &str) -> Result<Vec<String>, Failure> {
    let (new, _) = config::parse(changed).map_err(|_| {
        Failure::Other(
            "that check does not fit at the end of the file. Add it with `vipctl edit`".to_owned(),
        )
    })?;
    let names = new.checks.into_iter().map(|check| check.name);
    Ok(names.filter(|name| old.checks.iter().all(|check| check.name != *name)).collect())
}

/// Waits until these checks have passed on every host, or one has failed.
async fn try_checks(client: &Client, names: &[String]) -> Result<(), String> {
    let mut missing = "vipd does not answer".to_owned();
    let ask = async || {
        let status = client.status().await.ok()?;
        let Some((node, check)) = worst_result(&status, names) else { return Some(Ok(())) };

        let found = check.map_or("", |check| check.found.trim_end_matches('.'));
        let found = view::clean(if found.is_empty() { "there is no result" } else { found });
        missing = format!("it does not pass on {node}: {found}");
        check.is_some_and(|check| check.verdict == Some(false)).then(|| Err(missing.clone()))
    };
    let ended = poll_until(LIMIT, ask).await;
    ended.unwrap_or(Err(missing))
}

/// A host on which one of these checks has not passed, with its result. A failure comes first.
fn worst_result<'a>(
    status: &'a Status,
    names: &[String],
) -> Option<(&'a str, Option<&'a NodeCheck>)> {
    let nodes = || status.groups.iter().flat_map(|group| &group.candidates);
    let result = |host: &str, name: &String| {
        let mut checks = nodes().filter(|node| node.node == host).flat_map(|node| &node.checks);
        checks.find(|check| check.name == *name)
    };

    let all =
        nodes().flat_map(|node| names.iter().map(|name| (&*node.node, result(&node.node, name))));
    let verdict = |(_, check): &(&str, Option<&NodeCheck>)| check.and_then(|check| check.verdict);
    all.filter(|one| verdict(one) != Some(true)).max_by_key(verdict)
}

/// Lets all hosts load `new` in place of `old`, without a report.
async fn replace(client: &Client, old: &str, new: &str) -> Result<(), Failure> {
    let asked =
        ApplyRequest { dry_run: false, overwrite: false, base: file::hash(old), by: operator() };
    let why = match client.apply(&asked, new).await {
        Ok(report) if !report.has_failed() => return Ok(()),
        Ok(_) => "a host has not loaded the file, as `vipctl config` shows".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::Other(format!(
        "the check is not in force, so a hung proxy still keeps the address: {why}\nRepair that. If the \
         file ends with that check and {ON_TRIAL}, delete the check. Then repeat this command"
    )))
}
