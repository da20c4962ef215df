//! Notes on which TCP ports the virtual addresses answer, and tests them again after the switch.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use vipd_linux::net::local::is_here;
use vipd_linux::net::sockdiag;

use crate::ctl::doctor::service::{Service, takes_clients_of};
use crate::ctl::peers::Port;

/// Of each address, so many ports are tested.
const MOST_PORTS: usize = 32;
/// Empty connections to ssh can get a host banned.
const SSH: u16 = 22;
/// From here on, the kernel picks ports at random, so they differ between the hosts.
const FIRST_RANDOM: u16 = 32768;
/// A notify script may still be starting the service.
const ATTEMPTS: u32 = 8;
/// After `--undo`, nothing is rolled back, so a service that runs only on the holder gets half a minute.
const ATTEMPTS_FOR_HOLDER: u32 = 16;
const PAUSE: Duration = Duration::from_secs(2);

/// A port that has answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answering {
    at: SocketAddr,
    owner: Owner,
}

/// What is known about who has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    /// This host, which had the address.
    ThisHost,
    /// Another host, and this one listened, too.
    Both,
    /// A service that may run only on the holder.
    Holder,
}

/// The ports on which this host listens for clients of `ip`.
fn listening(ip: IpAddr) -> BTreeSet<u16> {
    let all = sockdiag::listeners(Duration::from_secs(2)).unwrap_or_default().into_iter();
    let all = all.filter(|(at, _)| at.ip().is_unspecified() || at.ip() == ip);
    all.map(|(at, _)| at.port()).filter(|port| *port != SSH && *port < FIRST_RANDOM).collect()
}

/// The ports on which this host listens, and which accept at `ip`.
pub(super) async fn of_host(ip: IpAddr) -> Vec<Answering> {
    answering(ip, listening(ip), if is_here(ip) { Owner::ThisHost } else { Owner::Both }).await
}

/// The ports of these services that accept at `ip`.
pub(super) async fn of_services(services: &[Service], ip: IpAddr) -> Vec<Answering> {
    let all = services.iter().flat_map(|service| service.addresses(ip));
    let ports = all.filter(|at| takes_clients_of(ip, *at)).map(|at| at.port());
    answering(ip, ports.collect(), Owner::Holder).await
}

async fn answering(ip: IpAddr, ports: BTreeSet<u16>, owner: Owner) -> Vec<Answering> {
    let ask = async |port| {
        let at = SocketAddr::new(ip, port);
        (Port::at(at).await == Port::Open).then_some(Answering { at, owner })
    };
    join_all(ports.into_iter().take(MOST_PORTS).map(ask)).await.into_iter().flatten().collect()
}

impl Answering {
    async fn loss(self) -> Option<String> {
        let Self { at, owner } = self;
        if owner == Owner::Both && !listening(at.ip()).contains(&at.port()) {
            return Some(format!(
                "this host no longer listens on port {}, so it could not take over",
                at.port()
            ));
        }

        // A connection of the holder to itself passed no firewall, so the port may never have been open.
        let may_be_filtered =
            owner == Owner::Holder || (owner == Owner::ThisHost && !is_here(at.ip()));
        match Port::at(at).await {
            Port::Open => None,
            Port::Unreachable if may_be_filtered => None,
            Port::Closed if owner == Owner::Holder => Some(format!("{at} now refuses clients")),
            Port::Closed | Port::Unreachable => {
                Some(format!("{at} answered before, but does not now"))
            }
        }
    }
}

/// Waits until all of them answer again.
pub(super) async fn wait_for(ports: &[Answering]) -> Result<(), String> {
    let is_of_holder = ports.iter().any(|port| port.owner == Owner::Holder);
    let mut attempts = 1..if is_of_holder { ATTEMPTS_FOR_HOLDER } else { ATTEMPTS };
    for port in ports {
        while let Some(why) = port.loss().await {
            if attempts.next().is_none() {
                return Err(why);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
    Ok(())
}
