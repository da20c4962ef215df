//! `vipctl migrate --undo`: the way back to keepalived.

use std::fs::{self, File};

use vipd_core::monitoring::status::Status;
use vipd_formats::config::{self, Config, edit};

use crate::api::client::Client;
use crate::cli::tools::MigrateArgs;
use crate::cli::{Common, exit};
use crate::ctl::failure::Failure;
use crate::ctl::peers::{Peers, Port};
use crate::setup::options::SUCCESSOR_FILE;

use super::change::{apply, wait_for};
use super::ready::{Before, wait_for_keepalived};
use super::record::{self, Record};
use super::units::{self, State, Units};
use super::{confirm, ignore_signals, plan, say};

pub(super) async fn undo(common: &Common, args: &MigrateArgs) -> Result<u8, Failure> {
    let units = Units::read().await?;
    if units.is_unmigrated() {
        say(common, "This host already runs keepalived, and not vipd.\n");
        return Ok(exit::OK);
    }
    let converted = Record::read()?.and_then(|record| config::parse(&record.toml).ok());
    let Some((converted, _)) = converted else {
        return Err(Failure::Other(format!(
            "there is no {}, so this host was not migrated by this command. Stop vipd on all hosts, and \
             then start keepalived on all of them",
            record::PATH
        )));
    };
    let installed = plan::installed();
    let config = installed.as_ref().map_or(&converted, |(config, _)| config);
    if !args.force {
        check_undo(&converted, config, &units)?;
        check_ipv6(&converted).await?;
    }
    let leased =
        installed.as_ref().filter(|(c, _)| c.needs_lease() && units.vipd.state == State::Running);
    if leased.is_some() {
        say(
            common,
            "keepalived cannot vote, so all hosts first give up the lease and use plain VRRP. If they then \
             lose contact, two hosts may serve.\n",
        );
    }
    say(
        common,
        "vipd will be stopped and disabled on this host, and keepalived enabled and started. Addresses that \
         this host serves move to another one, which cuts their connections.\n",
    );
    if args.dry_run {
        return Ok(exit::OK);
    }
    confirm(args, "Go back to keepalived?")?;
    let _signals = ignore_signals()?;
    if let Some((_, text)) = leased {
        end_lease(common, args, text).await?;
    }
    let before = Before::of_addresses(config).await;
    switch_without_alarm(common).await.map_err(|why| {
        Failure::Other(format!(
            "keepalived does not run again: {why}\nRepair that, and repeat this command"
        ))
    })?;
    if let Some(ip) = wait_for_keepalived(config, &before).await {
        let text = format!(
            "keepalived runs, but no host answers for {ip}. See `journalctl -u keepalived`"
        );
        return Err(Failure::Other(text));
    }
    say(
        common,
        "This host runs keepalived again. It works together with the hosts that still run vipd.\n",
    );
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

/// Refuses to start a keepalived that would serve beside the other hosts.
fn check_undo(converted: &Config, config: &Config, units: &Units) -> Result<(), Failure> {
    let is_changed = |was: &&config::Group| {
        let ips = |group: &config::Group| group.addresses.iter().map(|a| a.ip).collect::<Vec<_>>();
        let mut same = config.groups.iter().filter(|is| ips(is) == ips(was));
        !same.any(|is| !was.ignores_adverts_of(is))
    };
    if let Some(group) = converted.groups.iter().find(is_changed) {
        return Err(Failure::Other(format!(
            "the addresses or the adverts of {} have changed since the migration, so keepalived would \
             serve beside vipd. Nothing was changed. Stop vipd on all hosts, and then repeat this command \
             on each with --force",
            group.name
        )));
    }
    if config.needs_lease() && units.vipd.state != State::Running {
        return Err(Failure::Other(
            "the hosts use a lease, and keepalived would serve beside its holder. vipd does not run here, \
             so this host cannot end the lease. Nothing was changed. Run this command first on a host \
             where vipd runs, or stop vipd on all hosts. Then repeat it here with --force"
                .to_owned(),
        ));
    }
    Ok(())
}

/// keepalived drops adverts with a link-local address that its own file lacks.
async fn check_ipv6(converted: &Config) -> Result<(), Failure> {
    let differs = |group: &&config::Group| {
        let mut ipv6 = group.addresses.iter().filter(|a| a.advertise && a.ip.is_ipv6());
        ipv6.clone().any(|a| a.derived) && ipv6.any(|a| !a.derived)
    };
    let Some(group) = converted.groups.iter().find(differs) else { return Ok(()) };

    let peers = Peers::ask(converted, &crate::cli::host_name().unwrap_or_default()).await;
    let others = [peers.with(Port::Open), peers.with(Port::Unreachable)].concat();
    if others.is_empty() {
        return Ok(());
    }
    Err(Failure::Other(format!(
        "keepalived would ignore the IPv6 adverts that vipd on {} sends for {}, so two hosts would serve. \
         Nothing was changed. Stop vipd on all other hosts, and then repeat this command with --force, \
         first here and then there",
        others.join(" and "),
        group.name
    )))
}

async fn end_lease(common: &Common, args: &MigrateArgs, text: &str) -> Result<(), Failure> {
    let plain = edit::without_lease(text).map_err(Failure::Other)?;
    let confirmed = MigrateArgs { yes: true, ..args.clone() };
    if apply(common, &confirmed, &plain).await? != exit::OK {
        return Err(Failure::Other(
            "not all hosts have given up the lease, so vipd still runs here".to_owned(),
        ));
    }
    let has_ended = |status: &Status| status.groups.iter().all(|group| group.lease.is_none());
    wait_for(
        &Client::new(common.socket()),
        has_ended,
        "the lease has not ended, so vipd still runs here",
    )
    .await
}
