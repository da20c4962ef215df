//! `vipctl migrate --finish`: the change from plain VRRP to the lease.

use vipd_data::status::Status;
use vipd_formats::config::{Config, edit};
use vipd_import::{LeaseAdvice, NO_LEASE_COMMENT};
use vipd_operations::rollout::report::FileState;

use crate::api::client::Client;
use crate::cli::tools::MigrateArgs;
use crate::cli::{Common, exit};
use crate::ctl::failure::Failure;

use super::change::{apply, installed, refuse_draft, wait_for};
use super::{hang, plan, required, rest, say};

const WITH_LEASE: &str =
    "The migration is complete: a host now serves only with the votes of a majority.\n";
const AS_PAIR: &str = "The migration is complete: both hosts run vipd, and follow the rules for two hosts. \
    If they lose all contact, both serve, as with keepalived. A witness or a third host would prevent \
    that: see hosts.md.\n";

pub(super) async fn finish(common: &Common, args: &MigrateArgs) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    client.status().await?;
    refuse_draft(&client).await?;
    let (config, text) = installed()?;
    check_hosts(&client, &config).await?;

    let has_majority = config.voters().count() >= 3 || config.needs_lease();
    if !has_majority {
        wait_for_pair(&client, &config).await?;
    }

    if let Some(advice) = LeaseAdvice::of(&config) {
        if !config.needs_lease() {
            let status = allow_lease(common, args, &config, &text, advice).await?;
            if status != exit::OK {
                return Ok(status);
            }
            if args.dry_run {
                required::loosen(common, args).await?;
                return hang::add_check(common, args).await.map(|()| exit::OK);
            }
        }
        if has_majority {
            wait_for_lease(&client).await?;
        }
        say(common, if has_majority { WITH_LEASE } else { AS_PAIR });
    }

    required::loosen(common, args).await?;
    report_routers(common, &config);
    hang::add_check(common, args).await?;
    say(common, &rest::advice(&installed()?.0).await);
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
    apply(common, &MigrateArgs { yes, ..args.clone() }, text, &changed).await.map_err(|why| {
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
