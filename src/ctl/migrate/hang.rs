//! Lets `--finish` add the check that finds a hung proxy.
//!
//! Only this host's proxy can be seen from here, and a check that fails on the holder would cut its connections. So the
//! check first only warns, and counts once it has passed on every host.

use std::time::Duration;

use vipd_data::status::{NodeCheck, Status};
use vipd_formats::config::{self, Config};

use crate::api::client::Client;
use crate::api::view;
use crate::cli::Common;
use crate::cli::tools::MigrateArgs;
use crate::ctl::failure::Failure;
use crate::ctl::polling::poll_until;

use super::change::{apply_quietly, installed, is_wanted};
use super::{ignore_signals, rest, say};

/// How long the hosts may take to report their first results.
const LIMIT: Duration = Duration::from_secs(20);
/// With this line, a check moves nothing.
const ON_TRIAL: &str = "effect = \"warn\" # until `vipctl migrate --finish` has tried it";

pub(super) async fn add_check(common: &Common, args: &MigrateArgs) -> Result<(), Failure> {
    let (installed_config, in_force) = installed()?;
    let text = without_trial(&in_force);
    let config = config::parse(&text).map_or(installed_config, |(config, _)| config);
    let tables = rest::checks_for_hang(&config).await;
    if tables.is_empty() {
        return Ok(());
    }

    say(common, &announcement(&tables));
    if !is_wanted(args, "Add it?")? {
        return Ok(());
    }

    let _signals = ignore_signals()?;
    let client = Client::new(common.socket());
    let trial = with_tables(&text, &tables, &format!("\n{ON_TRIAL}"));
    let names = new_names(&config, &trial)?;
    replace(&client, &in_force, &trial).await?;

    let ask = async || judge(&client.status().await.ok()?, &names);
    let silent = || Err("not every host has reported a result".to_owned());
    match poll_until(LIMIT, ask).await.unwrap_or_else(silent) {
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

/// The file without the checks that an interrupted run has left on trial.
fn without_trial(text: &str) -> String {
    let mut text = text.to_owned();
    while text.trim_end().ends_with(ON_TRIAL)
        && let Some(start) = text.rfind("\n[[check]]")
    {
        text.truncate(start);
    }
    text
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

/// Whether these checks pass on every host; `None` until that is known.
fn judge(status: &Status, names: &[String]) -> Option<Result<(), String>> {
    let is_tried = |check: &&NodeCheck| names.contains(&check.name);
    let nodes = || status.groups.iter().flat_map(|group| &group.candidates);
    let results = || {
        nodes().flat_map(|node| {
            node.checks.iter().filter(is_tried).map(move |check| (&node.node, check))
        })
    };

    if let Some((node, check)) = results().find(|(_, check)| check.verdict == Some(false)) {
        let found = view::clean(check.found.trim_end_matches('.'));
        return Some(Err(format!("it fails on {node}: {found}")));
    }
    let passes = |node: &String, name: &String| {
        results()
            .any(|(on, check)| on == node && check.name == *name && check.verdict == Some(true))
    };
    let mut wanted = nodes().flat_map(|node| names.iter().map(move |name| (&node.node, name)));
    (nodes().next().is_some() && wanted.all(|(node, name)| passes(node, name))).then_some(Ok(()))
}

async fn replace(client: &Client, old: &str, new: &str) -> Result<(), Failure> {
    let Err(why) = apply_quietly(client, old, new).await else { return Ok(()) };
    Err(Failure::Other(format!(
        "the check is not in force, so a hung proxy still keeps the address: {why}\nRepair that, and \
         repeat this command"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_run_begins_without_the_checks_that_were_left_on_trial() {
        let text = "[[check]]\nname = \"own\"\neffect = \"warn\"\n";
        let tables = ["[[check]]\nname = \"a\"".to_owned(), "[[check]]\nname = \"b\"".to_owned()];

        assert_eq!(without_trial(&with_tables(text, &tables, &format!("\n{ON_TRIAL}"))), text);
        assert_eq!(without_trial(text), text);
    }
}
