//! Asks the network whether another machine has an address.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;

use crate::config::{Config, Probe};
use crate::io::check::Prober;

/// How many new addresses are asked for at most.
const MOST: usize = 64;
/// How long a machine may take to answer.
const LIMIT: Duration = Duration::from_millis(500);

/// Which machine answers ARP or neighbour discovery for `ip`, in words.
pub(crate) async fn answer(ip: IpAddr) -> Option<String> {
    Prober::new(&Probe::Neighbour(ip)).probe(LIMIT).await.ok()
}

/// A warning for each address that `new` adds, and for which a machine answers.
pub(crate) async fn warnings(old: &Config, new: &Config) -> Vec<String> {
    let ask = async |ip: IpAddr| {
        let found = answer(ip).await?;
        Some(format!(
            "a new address is in use: {found}. Remove it from that machine first, or clients reach \
             either of the two"
        ))
    };
    let (old, new) = (old.written_addresses(), new.written_addresses());
    join_all(new.difference(&old).copied().take(MOST).map(ask))
        .await
        .into_iter()
        .flatten()
        .collect()
}
