//! Notes on which TCP ports the virtual addresses answer, and tests them again after the switch.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use vipd_linux::net::local::is_here;
use vipd_linux::net::sockdiag;

use crate::ctl::peers::Port;

/// Of each address, so many ports are tested.
pub(super) const MOST_PORTS: usize = 32;
/// Empty connections to ssh can get a host banned.
const SSH: u16 = 22;
/// From here on, the kernel picks ports at random, so they differ between the hosts.
const FIRST_RANDOM: u16 = 32768;
/// A notify script may still be starting the service.
const ATTEMPTS: u32 = 8;
const PAUSE: Duration = Duration::from_secs(2);

/// A port that has answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answering {
    at: SocketAddr,
    /// Whether this host had the address.
    was_here: bool,
}

/// The ports on which this host listens for clients of `ip`.
fn listening(ip: IpAddr) -> BTreeSet<u16> {
    let all = sockdiag::listeners(Duration::from_secs(2)).unwrap_or_default().into_iter();
    let all = all.filter(|(at, _)| at.ip().is_unspecified() || at.ip() == ip);
    all.map(|(at, _)| at.port()).filter(|port| *port != SSH && *port < FIRST_RANDOM).collect()
}

pub(super) async fn answering(ip: IpAddr) -> Vec<Answering> {
    let was_here = is_here(ip);
    let ask = async |port| {
        let at = SocketAddr::new(ip, port);
        (Port::at(at).await == Port::Open).then_some(Answering { at, was_here })
    };
    join_all(listening(ip).into_iter().take(MOST_PORTS).map(ask))
        .await
        .into_iter()
        .flatten()
        .collect()
}

impl Answering {
    async fn loss(self) -> Option<String> {
        let Self { at, was_here } = self;
        if !was_here && !listening(at.ip()).contains(&at.port()) {
            return Some(format!(
                "this host no longer listens on port {}, so it could not take over",
                at.port()
            ));
        }

        match Port::at(at).await {
            Port::Open => None,
            // The first connection passed no firewall, so the port may never have been open to clients.
            Port::Unreachable if was_here && !is_here(at.ip()) => None,
            Port::Closed | Port::Unreachable => {
                Some(format!("{at} answered before, but does not now"))
            }
        }
    }
}

/// Waits until all of them answer again.
pub(super) async fn wait_for(ports: &[Answering]) -> Result<(), String> {
    let mut attempts = 1..ATTEMPTS;
    for port in ports {
        while let Some(why) = port.loss().await {
            if attempts.next().is_none() {
                return Err(format!("{why}. If no client needs that port, add --force"));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
    Ok(())
}
