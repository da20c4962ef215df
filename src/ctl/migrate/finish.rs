//! `vipctl migrate --finish` and `--undo`: the changes between plain VRRP and the lease, and the way back
//! to keepalived.

use std::fs::{self, File};
use std::time::Duration;

use vipd_core::commands::rollout::report::FileState;
use vipd_core::monitoring::status::Status;
use vipd_formats::config::{self, Config, edit};
use vipd_import::{LeaseAdvice, NO_LEASE_COMMENT};
use vipd_linux::system::clock;

use crate::api::client::Client;
use crate::cli::tools::{ApplyArgs, MigrateArgs};
use crate::cli::{CONFIG_FILE, Common, exit};
use crate::ctl::doctor::proxy_check;
use crate::ctl::failure::Failure;
use crate::ctl::files::apply_text;
use crate::ctl::peers::{Peers, Port};
use crate::setup::options::SUCCESSOR_FILE;

use super::ready::{Before, wait_for_keepalived};
use super::record::{self, Record};
use super::units::{self, State, Units};
use super::{confirm, ignore_signals, plan, say};

/// How long the hosts may take to agree, besides the term of the lease.
const LIMIT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

const WITH_LEASE: &str =
    "The migration is complete: a host now serves only with the votes of a majority.\n";
const AS_PAIR: &str = "The migration is complete: both hosts run vipd, and follow the rules for two hosts. \
    If they lose all contact, both serve, as with keepalived. A witness or a third host would prevent \
    that: see hosts.md.\n";

pub(super) async fn finish(common: &Common, args: &MigrateArgs) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    client.status().await?;
    let (config, text) = plan::installed().ok_or_else(|| {
        Failure::Other(format!("{CONFIG_FILE} is missing or has mistakes. Run `vipctl check`"))
    })?;
    check_hosts(&client, &config).await?;

    let has_majority = config.voters().count() >= 3 || config.needs_lease();
    if !has_majority {
        wait_for_pair(&client, &config).await?;
    }

    if let Some(advice) = LeaseAdvice::of(&config) {
        if !config.needs_lease() {
            let status = allow_lease(common, args, &config, &text, advice).await?;
            if args.dry_run || status != exit::OK {
                return Ok(status);
            }
        }
        if has_majority {
            wait_for_lease(&client).await?;
        }
        say(common, if has_majority { WITH_LEASE } else { AS_PAIR });
    }

    report_routers(common, &config);
    recommend_graceful(common, &config);
    recommend_watching(common, &config).await;
    Ok(exit::OK)
}

/// Applies a file in which three voters have a lease. Returns the exit status.
async fn allow_lease(
    common: &Common,
    args: &MigrateArgs,
    config: &Config,
    text: &str,
    advice: LeaseAdvice,
) -> Result<u8, Failure> {
    let changed = edit::with_lease(text, &advice.term()).map_err(Failure::Other)?;
    if changed == text {
        return Ok(exit::OK);
    }
    let changed = changed.replace(NO_LEASE_COMMENT, "");

    // In a pair, the new file changes nothing yet, so there is nothing to confirm.
    let is_pair = config.voters().count() < 3;
    if !is_pair {
        say(common, &format!("{}.\n\n", advice.describe()));
    }
    let yes = args.yes || (is_pair && !args.dry_run);
    apply(common, &MigrateArgs { yes, ..args.clone() }, &changed).await.map_err(|why| {
        Failure::Other(format!(
            "{why}\nTo make this change by hand, remove `safety = \"vrrp\"` from the groups, write \
             `lease = \"{}\"` under [cluster], and reload each host",
            advice.term()
        ))
    })
}

async fn wait_for_lease(client: &Client) -> Result<(), Failure> {
    let has_begun = |status: &Status| {
        status.groups.iter().all(|group| group.lease.is_some() || !group.routers.is_empty())
    };
    let missing = "the lease has not begun, so two hosts may still serve if the network is cut. It \
                   begins when vipd has run on every host, also on a witness";
    wait_for(client, has_begun, missing).await
}

/// All hosts must run vipd, and must be able to exchange files.
async fn check_hosts(client: &Client, config: &Config) -> Result<(), Failure> {
    if config.secret.is_none() {
        return Err(Failure::Other(
            "the hosts have no cluster key. Create one with `vipctl keygen /etc/vipd/secret`, copy it to \
             every host, name it as `secret` under [cluster], and run `vipctl reload` on each"
                .to_owned(),
        ));
    }
    let hosts = client.files().await?;
    // Without a lease, the nodes do not hear a witness.
    let mut nodes = hosts.iter().filter(|host| config.node_ix(&host.name).is_some());
    let Some(silent) = nodes.find(|host| host.state == FileState::NoAnswer) else {
        return Ok(());
    };
    Err(Failure::Other(format!(
        "vipd does not answer on {}: {}\nNothing was changed. Run `vipctl migrate` there. If you have, \
         let UDP and TCP port {} pass between the hosts; `vipctl doctor` tests that",
        silent.name,
        silent.details.join("; "),
        config.port
    )))
}

async fn wait_for_pair(client: &Client, config: &Config) -> Result<(), Failure> {
    let is_paired = |status: &Status| {
        let others = || config.nodes.iter().filter(|node| node.name != status.node);
        let mut groups = config.groups.iter().filter(|group| group.routers.is_empty());
        groups.all(|group| others().all(|node| status.is_paired(&group.name, &node.name)))
    };
    let missing =
        format!("the hosts exchange no heartbeats. Let UDP port {} pass between them", config.port);
    wait_for(client, is_paired, &missing).await
}

/// Shows the lines with which `vipctl init` would watch the proxy.
async fn recommend_watching(common: &Common, config: &Config) {
    if let Some(advice) = proxy_check::unmanaged_proxy(config).await {
        say(common, &advice);
    }
}

fn recommend_graceful(common: &Common, config: &Config) {
    for group in config.groups.iter().filter(|group| group.graceful.is_zero()) {
        let advice = match config.why_not_recommend_drain(group) {
            None => "To let them finish, add `graceful = \"30s\"` to it with `vipctl apply`, unless its \
                     clients open a second connection, as in FTP"
                .into(),
            Some(why) => format!("The key `graceful` does not suit it: {why}"),
        };
        let name = &group.name;
        say(
            common,
            &format!("A reboot still cuts the connections of the group {name}. {advice}.\n"),
        );
    }
}

fn report_routers(common: &Common, config: &Config) {
    let routers = plan::routers(config);
    if !routers.is_empty() {
        let text = format!(
            "vipd does not run on {routers}. The groups that list these `routers` keep plain VRRP, \
             which does not prevent split brain.\n"
        );
        say(common, &text);
    }
}

async fn apply(common: &Common, args: &MigrateArgs, text: &str) -> Result<u8, Failure> {
    let (file, yes, dry_run) = (CONFIG_FILE.into(), args.yes, args.dry_run);
    apply_text(common, &ApplyArgs { file, yes, overwrite: false, dry_run }, text, None).await
}

async fn wait_for(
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
