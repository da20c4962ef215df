//! `vipctl fence confirm`: an operator states that hosts are off, and is responsible for that.

use std::io::{self, Write as _};
use std::pin::pin;
use std::time::Duration;

use vipd_data::status::Status;
use vipd_operations::requests::fencing::{FenceOrder, check_fence};

use crate::api::client::{Client, STATUS_LIMIT};
use crate::cli::{Common, exit};
use crate::ctl::polling::poll_until;

use super::RETRY;
use super::failure::Failure;
use super::terminal::{confirmed, print};

/// How long the hosts that run may take to agree on new voters, besides waiting for old votes.
const LIMIT: Duration = Duration::from_secs(10);

pub(super) async fn confirm(
    common: &Common,
    hosts: &[String],
    order: FenceOrder,
    yes: bool,
) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let status = client.status().await?;
    let replaces_majority = needs_confirmation(&status);
    let names = hosts.join(" and ");
    let mut risk = format!(
        "If {} is still running, two hosts will serve the same address.",
        hosts.join(" or ")
    );
    if order == FenceOrder::Overrule {
        risk += "\nvipd will not ask the fence device, so only your word prevents that.";
    }
    if replaces_majority {
        check_hosts(&status, hosts).map_err(Failure::Other)?;
        risk += "\nThe same can happen if a host is switched on again and cannot reach this one.";
    }
    let question = format!("{risk}\nHave you verified that the power of {names} is off?");
    if yes {
        print(format!("{risk}\n").as_bytes())?;
    } else if !confirmed(&question)? {
        return Err(Failure::Other("cancelled: nothing was confirmed".to_owned()));
    }
    for host in hosts {
        confirm_one(&client, host, order).await?;
    }
    if replaces_majority {
        let ask = async || {
            client.status().await.map(|now| (!needs_confirmation(&now)).then_some(())).transpose()
        };
        poll_until(LIMIT + 2 * status.vote_time(), ask).await.ok_or_else(|| {
            Failure::Other("this host still has no majority. `vipctl status` says why".to_owned())
        })??;
        let text =
            format!("The cluster goes on without {names}. A host that returns needs no command.\n");
        print(text.as_bytes())?;
    }
    Ok(exit::OK)
}

fn needs_confirmation(status: &Status) -> bool {
    status.voting.as_ref().is_some_and(|voting| voting.needs_confirmation)
}

/// Without a majority, a confirmation helps only if it names all silent hosts.
fn check_hosts(status: &Status, hosts: &[String]) -> Result<(), String> {
    for host in hosts {
        check_fence(status, host, FenceOrder::Confirm)?;
    }
    let voters = status.voting.iter().flat_map(|voting| &voting.voters);
    let silent: Vec<_> = voters.filter(|voter| !voter.alive).map(|v| v.name.clone()).collect();
    match silent.iter().find(|name| !hosts.contains(name)) {
        None => Ok(()),
        Some(other) => Err(format!(
            "{other} does not answer either, so nothing was confirmed. Start vipd there. If it is \
             off, too, run `vipctl fence confirm {}`",
            silent.join(" ")
        )),
    }
}

async fn confirm_one(client: &Client, host: &str, order: FenceOrder) -> Result<(), Failure> {
    let mut order = pin!(client.fence(host, order));
    if let Ok(done) = tokio::time::timeout(RETRY, &mut order).await {
        done?;
    } else {
        let text = format!(
            "asking the fence devices of {host} whether it has power; they have {} s to answer\n",
            STATUS_LIMIT.as_secs()
        );
        let _ = io::stderr().write_all(text.as_bytes());
        order.await?;
    }
    print(format!("{host} is now treated as powered off\n").as_bytes())
}
