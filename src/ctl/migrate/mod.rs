//! `vipctl migrate`: replaces keepalived with vipd on this host.
//!
//! All hosts get the same file, with plain VRRP, so that they work together with those that still run
//! keepalived. `sources` converts the files, and `record` passes them on to the other hosts. `plan`
//! shows the steps, `install` and `units` carry them out, and `ready` tests vipd. `finish` ends
//! the migration, `hang` adds a check for a hung proxy, and `rest` says what is left to do. `undo` goes back,
//! unless `obstacles` finds a reason against it. `outcome` judges both switches. The command keeps no state of its
//! own, so it can be repeated at any step.

mod change;
mod finish;
mod hang;
mod install;
mod obstacles;
mod outcome;
mod plan;
mod ports;
mod ready;
mod record;
mod required;
mod rest;
mod sources;
mod ties;
mod undo;
mod units;
mod verdicts;

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use vipd_formats::config::{Config, Effect};
use vipd_linux::state::secret;
use vipd_operations::rollout::report::FileState;

use crate::api::client::Client;
use crate::api::output::Verdict;
use crate::cli::tools::MigrateArgs;
use crate::cli::{self, CONFIG_FILE, Common, exit};
use vipd_operations::verdict::{Level, Summary};

use vipd_linux::process::program;

use super::failure::{Failure, cannot};
use super::firewall;
use super::peers::{Peers, Port};
use super::terminal::{confirmed, json_line, print, print_text};
use plan::Plan;
use ready::Before;
use record::Record;
use sources::Here;
use units::{KEEPALIVED, State, Unit, Units};

const LOCK: &str = "/run/vipd-migrate.lock";
/// How long `vipctl check` may take.
const CHECK_LIMIT: Duration = Duration::from_mins(2);

pub(super) async fn migrate(common: &Common, args: &MigrateArgs) -> Result<u8, Failure> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Failure::Other("only root can do that: use sudo".to_owned()));
    }
    if args.send {
        let here = here(&Units::read().await?, None)?;
        return print(json_line(&sources::describe(&here)?).as_bytes()).map(|()| exit::OK);
    }
    let _lock = lock()?;
    if args.receive {
        receive()
    } else if args.finish {
        finish::finish(common, args).await
    } else if args.undo {
        undo::undo(common, args).await
    } else {
        replace_keepalived(common, args).await
    }
}

fn lock() -> Result<File, Failure> {
    // Whoever can open the file can lock it.
    let file = File::options().append(true).create(true).mode(0o600).open(LOCK);
    let file = file.map_err(|e| cannot(&format!("create {LOCK}"), &e))?;
    let busy =
        |_| Failure::Other("another `vipctl migrate` runs on this host. Wait for it".to_owned());
    file.try_lock().map_err(busy)?;
    Ok(file)
}

/// Stores the record that the first host sends.
fn receive() -> Result<u8, Failure> {
    let mut bytes = Vec::new();
    let read = io::stdin().take(record::LONGEST).read_to_end(&mut bytes);
    read.map_err(|e| cannot("read the record", &e))?;
    Record::parse(&bytes)?.store().map(|()| exit::OK)
}

fn here(units: &Units, record: Option<&Record>) -> Result<Here, Failure> {
    let name = cli::host_name().map_err(|e| Failure::Other(e.to_string()))?;
    let recorded = || record?.hosts.get(&name).cloned();
    let file = units.keepalived_file(&name)?.or_else(recorded);
    Ok(Here { file: file.unwrap_or_else(|| sources::USUAL_FILE.to_owned()), name })
}

async fn replace_keepalived(common: &Common, args: &MigrateArgs) -> Result<u8, Failure> {
    let (units, record) = (Units::read().await?, Record::read()?);
    if units.vipd.state == State::Running && units.vipd.is_enabled && !units.keepalived_serves() {
        return confirm_earlier_run(common).await;
    }
    check_start(&units, record.as_ref())?;
    let here = here(&units, record.as_ref())?;
    let plan = make_plan(common, args, &here, record).await?;
    let mut tests = plan.test_host();
    // With LVS, keepalived goes on running, and vipd watches it.
    if !plan.has_lvs() {
        tests.extend(ties::find(args.force).await.map_err(Failure::Other)?);
    }
    plan.show(common, &tests, args.dry_run)?;
    if tests.iter().any(|finding| finding.verdict == Verdict::Error) {
        let text =
            "vipd could not work on this host, so nothing was changed. Repair the errors above";
        return Err(Failure::Other(text.to_owned()));
    }
    if plan.has_losses() && !args.force {
        let text = "some settings are not converted, so nothing was changed. Deal with them as the \
                    report says, or add --force to do without them";
        return Err(Failure::Other(text.to_owned()));
    }
    let routers = plan::routers(&plan.config);
    if !routers.is_empty() && !args.hosts.is_empty() && !args.force {
        return Err(Failure::Other(format!(
            "keepalived also sends its adverts to {routers}, which you have not named. Nothing was \
             changed. Name all hosts. To keep a router that cannot run vipd, add --force: its groups \
             then stay with plain VRRP"
        )));
    }

    say(common, &format!("\n{}", firewall::advice(&plan.config, plan.name()).await));
    say(common, &unreachable(&Peers::ask(&plan.config, plan.name()).await, &plan.config));
    if args.dry_run {
        return Ok(exit::OK);
    }
    let has_scripts = !plan.local.scripts_with_user().is_empty();
    confirm(
        args,
        if has_scripts {
            "Allow these scripts, and replace keepalived?"
        } else {
            "Replace keepalived?"
        },
    )?;
    install::install(&plan)?;
    let before = test_installed(common, args, &plan).await?;
    let without_record = send_record(common, &plan).await;
    let summary = switch(common, &units, &plan, &before).await?;
    say(common, &success(&summary, &before));
    say(common, &next_step(&plan.config, &summary.node, &without_record).await);
    Ok(exit::OK)
}

/// Refuses a host that is neither before a migration nor in the middle of one.
fn check_start(units: &Units, record: Option<&Record>) -> Result<(), Failure> {
    let installed = plan::installed().map(|(_, text)| text);
    let is_interrupted = record.is_some_and(|record| Some(&record.toml) == installed.as_ref());
    let text = if is_interrupted {
        return Ok(());
    } else if units.vipd.is_enabled || units.vipd.state == State::Running {
        format!(
            "vipd is already set up on this host, with {CONFIG_FILE}. See `systemctl status vipd`"
        )
    } else if !units.keepalived_serves() {
        "keepalived.service does not run on this host. Start it, so that the migration can compare \
         the two programs. If keepalived runs in another way, convert its files with `vipctl import`"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::Other(format!("{text}\nNothing was changed")))
}

async fn make_plan(
    common: &Common,
    args: &MigrateArgs,
    here: &Here,
    earlier: Option<Record>,
) -> Result<Plan, Failure> {
    if args.hosts.is_empty() {
        let record = earlier.ok_or_else(|| {
            Failure::Usage(format!(
                "on the first host, name the other hosts, as in `vipctl migrate hap2 hap3`. On a further \
                 host, copy {} from the first one",
                record::PATH
            ))
        })?;
        return Plan::new(sources::repeat(common, here, record)?, &here.name);
    }
    let mut record = Record::new(match &earlier {
        Some(earlier) => earlier.key.clone(),
        None => secret::new_key()?.to_string(),
    });
    record.addresses = args.address.iter().cloned().collect();
    let plan = Plan::new(sources::begin(common, here, &args.hosts, record).await?, &here.name)?;
    if earlier.is_some_and(|earlier| earlier.toml == plan.conversion.record.toml) {
        return Ok(plan);
    }
    let peers = Peers::ask(&plan.config, plan.name()).await;
    match peers.with(Port::Open).first() {
        None => Ok(plan),
        Some(name) => Err(Failure::Other(format!(
            "{name} already runs vipd, and all hosts need the same file and key. Nothing was changed. Copy \
             {} from there, and run `vipctl migrate` without hosts. To convert changed files, first run \
             `vipctl migrate --undo` there",
            record::PATH
        ))),
    }
}

/// Tests the installed files while keepalived still runs.
async fn test_installed(
    common: &Common,
    args: &MigrateArgs,
    plan: &Plan,
) -> Result<Before, Failure> {
    let stop = |why: String| {
        Failure::Other(format!(
            "{why}\nkeepalived was left as it is. Repair that, and repeat this command"
        ))
    };
    let own = std::env::current_exe().map_err(|e| cannot("find vipctl", &e))?;
    let checked = program::run(&[&own.to_string_lossy(), "check", CONFIG_FILE], CHECK_LIMIT).await;
    checked.map_err(|printed| stop(format!("`vipctl check` has found errors:\n{printed}")))?;
    let mut before = Before::of(&plan.local).await;
    let held: Vec<_> = plan.held_groups().collect();
    if args.force {
        before.baseline.ports.clear();
    } else if let Some(why) = before.obstacle(&held, &verdicts::Verdicts::read().await) {
        return Err(stop(why));
    }
    for (check, why) in &before.failing {
        say(
            common,
            &format!("warning: the check {} fails on this host already: {why}\n", check.name),
        );
    }
    Ok(before)
}

/// Sends the record to the hosts that were asked by ssh. Returns the hosts that do not have it.
async fn send_record(common: &Common, plan: &Plan) -> Vec<String> {
    let mut without = Vec::new();
    for (host, target) in &plan.conversion.others {
        let Some(target) = target else {
            without.push(host.clone());
            continue;
        };
        if let Err(why) = sources::ssh(target, "--receive", &plan.conversion.record.bytes()).await {
            say(common, &format!("warning: cannot copy {} to {target}: {why}\n", record::PATH));
            without.push(host.clone());
        }
    }
    without
}

/// Replaces keepalived, and brings it back if vipd does not become ready.
async fn switch(
    common: &Common,
    units: &Units,
    plan: &Plan,
    before: &Before,
) -> Result<Summary, Failure> {
    let _signals = ignore_signals()?;
    say(
        common,
        "Replacing keepalived. From here on, Ctrl-C or a lost connection does not stop this command.\n",
    );
    let client = Client::new(common.socket());
    let switched = async {
        units.switch_to_vipd(plan.has_lvs()).await?;
        let summary = ready::wait_for_vipd(&client, &plan.local, before).await?;
        check_surroundings(&client, plan).await.map(|()| summary)
    };
    let why = match switched.await {
        Ok(summary) => return Ok(summary),
        Err(why) => why,
    };
    let log = units::log_of_vipd().await;
    let outcome = match units::switch_to_keepalived().await {
        Err(why) => format!(
            "keepalived does not run either, so this host cannot serve: {why}\nRepair that, and run \
             `vipctl migrate --undo`"
        ),
        Ok(()) => match before.baseline.wait_for_keepalived(&plan.local).await {
            Err(fault) => fault.to_string(),
            Ok(()) => "keepalived runs again, as before. Repair the cause, and repeat this command"
                .to_owned(),
        },
    };
    Err(Failure::Other(format!("{why}\nThe end of vipd's log:\n{log}\n{outcome}")))
}

/// Besides vipd itself, LVS must work, and the other hosts that run vipd must accept this one.
async fn check_surroundings(client: &Client, plan: &Plan) -> Result<(), String> {
    if plan.has_lvs() && Unit::read(KEEPALIVED).await?.state != State::Running {
        return Err(
            "keepalived does not run with LVS alone. See `journalctl -u keepalived`".to_owned()
        );
    }
    let peers = Peers::ask(&plan.config, plan.name()).await;
    let runs_vipd = |name: &str| peers.with(Port::Open).contains(&name);
    if peers.with(Port::Open).is_empty() {
        return Ok(());
    }
    let hosts = client.files().await.map_err(|error| error.to_string())?;
    match hosts.iter().find(|host| host.state == FileState::NoAnswer && runs_vipd(&host.name)) {
        None => Ok(()),
        Some(host) => Err(format!(
            "vipd on {} does not accept this host. It is probably part of another migration, with \
             another key. Copy {} from there",
            host.name,
            record::PATH
        )),
    }
}

/// On a host that runs vipd already, only looks whether it is ready.
async fn confirm_earlier_run(common: &Common) -> Result<u8, Failure> {
    let (config, _) = plan::installed().ok_or_else(|| {
        Failure::Other(format!(
            "vipd runs, but {CONFIG_FILE} is missing or has mistakes. Run `vipctl check`"
        ))
    })?;
    let client = Client::new(common.socket());
    let summary = ready::wait_for_vipd(&client, &config, &Before::default()).await.map_err(|why| {
        Failure::Other(format!(
            "this host already runs vipd, but {why}\nSee `vipctl status`. To go back to keepalived, run \
             `vipctl migrate --undo`"
        ))
    })?;
    say(common, &success(&summary, &Before::of(&config.on_host(&summary.node)).await));
    say(common, &next_step(&config, &summary.node, &[]).await);
    Ok(exit::OK)
}

fn success(summary: &Summary, before: &Before) -> String {
    let node = &summary.node;
    let mut lines =
        vec![match before.failing.iter().find(|(check, _)| check.effect == Effect::Require) {
            Some((check, _)) => format!(
                "{node} runs vipd, but cannot take over while the check {} fails.\n",
                check.name
            ),
            None => format!("{node} runs vipd and is ready.\n"),
        }];
    for group in &summary.groups {
        let holder = group.holder.as_deref().unwrap_or("no host");
        lines.push(format!(
            "{} {} is served by {holder}.\n",
            group.name,
            group.addresses.join(" ")
        ));
    }
    // Hosts that still run keepalived do not answer vipd, which is expected.
    let own = summary.problems.iter().filter(|p| p.severity >= Level::Warn && p.host.is_none());
    lines.extend(own.map(|problem| format!("warning: {}\n", problem.text)));
    lines.concat()
}

/// A warning if vipd's port cannot be reached on other hosts.
fn unreachable(peers: &Peers, config: &Config) -> String {
    let names = peers.with(Port::Unreachable).join(" and ");
    if names.is_empty() {
        return String::new();
    }
    format!(
        "warning: TCP port {0} of {names} cannot be reached, so it is unknown whether vipd runs there. \
         Clients are not affected, but the migration cannot be finished until the firewalls let UDP and \
         TCP port {0} pass.\n",
        config.port
    )
}

async fn next_step(config: &Config, me: &str, without_record: &[String]) -> String {
    if config.needs_lease() {
        return "The migration is complete.\n".to_owned();
    }

    let peers = Peers::ask(config, me).await;
    let mut lines = vec!["\n".to_owned(), unreachable(&peers, config)];
    if !without_record.is_empty() {
        lines.push(format!(
            "Copy {} to {}, with mode 600, because it contains the key. migrate.md shows how.\n",
            record::PATH,
            without_record.join(" and ")
        ));
    }

    let left = peers.with(Port::Closed);
    lines.push(if !peers.with(Port::Unreachable).is_empty() {
        "Next, open that port. Migrate any host that still runs keepalived, the holder last, and then run \
         `vipctl migrate --finish`.\n".to_owned()
    } else if left.is_empty() {
        "All hosts run vipd. Next, run `vipctl migrate --finish` on one of them.\n".to_owned()
    } else {
        format!(
            "Next, run `vipctl migrate` on {}; the holder should come last. Until then, `vipctl status` \
             warns that vipd does not run there.\n",
            left.join(" and ")
        )
    });
    lines.concat()
}

fn confirm(args: &MigrateArgs, question: &str) -> Result<(), Failure> {
    if args.yes || confirmed(question)? {
        Ok(())
    } else {
        Err(Failure::Other("cancelled: nothing was changed".to_owned()))
    }
}

/// Keeps this process alive until it ends by itself. An operator's ssh session may use the very address
/// that moves.
fn ignore_signals() -> Result<Vec<Signal>, Failure> {
    let kinds = [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::terminate()];
    kinds.into_iter().map(|kind| signal(kind).map_err(|e| cannot("handle signals", &e))).collect()
}

/// Prints progress. A terminal that has gone must not stop the work.
fn say(common: &Common, text: &str) {
    if common.json {
        let _ = io::stderr().write_all(text.as_bytes());
    } else {
        let _ = print_text(common, text);
    }
}
