//! `vipctl migrate --undo`: the way back to keepalived.

use std::fmt::Write as _;
use std::fs::{self, File};

use vipd_data::status::Status;
use vipd_formats::config::{self, Config, edit};

use crate::api::client::Client;
use crate::cli::tools::MigrateArgs;
use crate::cli::{self, Common, exit};
use crate::ctl::failure::Failure;
use crate::setup::options::SUCCESSOR_FILE;

use super::change::{apply, refuse_draft, wait_for};
use super::obstacles::Files;
use super::outcome::{Baseline, Fault};
use super::record::{self, Record};
use super::units::{self, State, Units};
use super::{confirm, ignore_signals, plan, required, say};

pub(super) async fn undo(common: &Common, args: &MigrateArgs) -> Result<u8, Failure> {
    let units = Units::read().await?;
    if units.is_unmigrated() {
        say(common, "This host already runs keepalived, and not vipd.\n");
        return Ok(exit::OK);
    }
    let record = Record::read()?;
    let converted = record.as_ref().and_then(|record| config::parse(&record.toml).ok());
    let (Some(record), Some((converted, _))) = (record, converted) else {
        return Err(Failure::Other(format!(
            "there is no {}, so this host was not migrated by this command. Stop vipd on all hosts, and \
             then start keepalived on all of them",
            record::PATH
        )));
    };

    let is_running = units.vipd.state == State::Running;
    let installed = if is_running { file_in_force(common, args).await? } else { plan::installed() };
    let config = installed.as_ref().map_or(&converted, |(config, _)| config);
    let host = &cli::host_name().unwrap_or_default();
    let files = Files { converted: &converted, installed: config, host };
    if !args.force {
        refuse_obstacles(&files.obstacles(&record, is_running).await)?;
    }

    let leased = installed.as_ref().filter(|(config, _)| is_running && config.needs_lease());
    if leased.is_some() {
        say(
            common,
            "keepalived cannot vote, so all hosts first give up the lease and use plain VRRP. If they then \
             lose contact, two hosts may serve.\n",
        );
    }
    let is_last = files.others_with_vipd().await.is_empty();
    let tightened = match &installed {
        Some((_, text)) if is_running && !is_last => required::tightened(text),
        _ => None,
    };
    if tightened.is_some() {
        say(common, required::REQUIRED_AGAIN);
    }
    let afterwards = Files { installed: tightened.as_ref().unwrap_or(config), ..files };
    let risks = if is_last { Vec::new() } else { afterwards.risks_beside_vipd() };
    say(common, &consequences(&files, &risks));
    if args.dry_run {
        return Ok(exit::OK);
    }
    confirm(args, "Go back to keepalived?")?;
    let _signals = ignore_signals()?;
    if let Some((_, text)) = leased {
        end_lease(common, args, text).await?;
    }
    if tightened.is_some() {
        required::tighten(common).await;
    }

    let baseline = Baseline::under_vipd(&converted, config).await;
    switch_without_alarm(common).await.map_err(|why| {
        Failure::Other(format!(
            "keepalived does not run again: {why}\nRepair that, and repeat this command"
        ))
    })?;
    match baseline.wait_for_keepalived(&converted).await {
        Ok(()) if is_last || !risks.is_empty() => say(common, "This host runs keepalived again.\n"),
        Ok(()) => say(
            common,
            "This host runs keepalived again. It works together with the hosts that still run vipd.\n",
        ),
        // The other hosts follow, which may be all that is missing.
        Err(Fault::TwoHolders(why) | Fault::Port(why)) if args.force => {
            say(common, &format!("warning: {why}.\n"));
        }
        Err(fault) => return Err(Failure::Other(fault.to_string())),
    }

    for witness in &config.witnesses {
        let text = format!(
            "keepalived does not use the witness {}. Unless it votes in another cluster, run `systemctl \
             disable --now vipd-witness` there.\n",
            witness.name
        );
        say(common, &text);
    }
    Ok(exit::OK)
}

/// What the switch means for clients.
fn consequences(files: &Files<'_>, risks: &[String]) -> String {
    let mut out = "vipd will be stopped and disabled on this host, and keepalived enabled and started. Addresses \
                   that this host serves move to another one, which cuts their connections.\n"
        .to_owned();

    let preferred: Vec<_> =
        files.preferred_groups().iter().map(|group| group.name.as_str()).collect();
    if !preferred.is_empty() {
        let _ = writeln!(
            out,
            "keepalived prefers this host for {}, so that address then comes here, which cuts its connections, too.",
            preferred.join(" and ")
        );
    }
    for risk in risks {
        let _ = writeln!(out, "warning: {risk}.");
    }
    out
}

/// The installed file, unless it is a draft. `--force` does without it if there is no lease to end.
async fn file_in_force(
    common: &Common,
    args: &MigrateArgs,
) -> Result<Option<(Config, String)>, Failure> {
    let client = Client::new(common.socket());
    let Err(refusal) = refuse_draft(&client).await else { return Ok(plan::installed()) };
    if !args.force {
        return Err(refusal);
    }

    if has_no_lease(&client.status().await?) {
        return Ok(None);
    }
    Err(Failure::Other(format!(
        "{refusal}. Or stop vipd on all hosts, which ends the lease, and then repeat it on each with --force"
    )))
}

fn refuse_obstacles(found: &[String]) -> Result<(), Failure> {
    if found.is_empty() {
        return Ok(());
    }

    Err(Failure::Other(format!(
        "this host cannot go back to keepalived yet, so nothing was changed.\n  - {}.\nIn an emergency, \
         --force goes back anyway. It is surest if you first stop vipd on every host",
        found.join(".\n  - ")
    )))
}

fn has_no_lease(status: &Status) -> bool {
    status.groups.iter().all(|group| group.lease.is_none())
}

/// Keeps the last vipd from sending DOWN when it stops. Nobody would send the OK, and this command
/// itself reports if keepalived does not serve.
async fn switch_without_alarm(common: &Common) -> Result<(), String> {
    let mark = common.runtime_dir.join(SUCCESSOR_FILE);
    // The directory belongs to vipd, so no link in it may be followed. It is missing if vipd does not run.
    let _ = File::create_new(&mark);

    let switched = units::switch_to_keepalived().await;
    // Usually systemd has removed it with the directory.
    let _ = fs::remove_file(&mark);
    switched
}

async fn end_lease(common: &Common, args: &MigrateArgs, text: &str) -> Result<(), Failure> {
    let plain = edit::without_lease(text).map_err(Failure::Other)?;
    let confirmed = MigrateArgs { yes: true, ..args.clone() };
    if apply(common, &confirmed, text, &plain).await? != exit::OK {
        return Err(Failure::Other(
            "not all hosts have given up the lease, so vipd still runs here. If a host has an edit, apply it \
             there or take it out. In an emergency, stop vipd on all hosts, and repeat this command on each \
             with --force".to_owned(),
        ));
    }
    wait_for(
        &Client::new(common.socket()),
        has_no_lease,
        "the lease has not ended, so vipd still runs here",
    )
    .await
}
