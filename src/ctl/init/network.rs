//! Looks at the network before a file is written: who has the address, and which hosts already run.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use vipd_formats::config::{Config, Probe};
use vipd_linux::check::neighbour::{Owner, owner};
use vipd_linux::check::{ProbeError, Prober};
use vipd_linux::net::adverts::{self, Advertiser};

use crate::ctl::failure::Failure;
use crate::ctl::peers::{Peers, Port};

use super::Hosts;

/// How long to listen for existing virtual routers.
const LISTEN: Duration = Duration::from_millis(1200);
/// How long another machine may take to say that it has an address.
const ARP_LIMIT: Duration = Duration::from_millis(500);

pub(super) struct Network<'a> {
    hosts: &'a Hosts<'a>,
    /// The virtual address.
    address: IpAddr,
    routers: Vec<Advertiser>,
}

impl<'a> Network<'a> {
    pub(super) fn listen(hosts: &'a Hosts<'a>, address: IpAddr) -> Self {
        let index = nix::net::if_::if_nametoindex(hosts.own.interface.as_str());
        // Without the right to listen, no router is known. `vipctl doctor` finds a conflict.
        let routers = index.ok().and_then(|index| adverts::listen(index, LISTEN).ok());
        Self { hosts, address, routers: routers.unwrap_or_default() }
    }

    /// The number of a virtual router that is not in use, preferably the last byte of the address.
    pub(super) fn free_vrid(&self) -> u8 {
        let last = match self.address {
            IpAddr::V4(ip) => ip.octets()[3],
            IpAddr::V6(ip) => ip.octets()[15],
        };
        let is_free =
            |vrid: &u8| *vrid > 0 && !self.routers.iter().any(|router| router.vrid.get() == *vrid);
        (last..=u8::MAX).chain(1..last).find(is_free).unwrap_or(last.max(1))
    }

    /// Returns what the user should know. If vipd is to start at once, nobody could heed a warning
    /// about a second holder, so that is an error.
    pub(super) async fn examine(&self, config: &Config, starts: bool) -> Result<String, Failure> {
        let (Hosts { me, own, clients, .. }, address) = (self.hosts, self.address);
        let (peers, holder) = tokio::join!(Peers::ask(config, me), owner(address, &[], ARP_LIMIT));
        let running = peers.with(Port::Open);
        let join = format!(
            "To make this host part of that cluster, run `vipctl join` here instead. `vipctl node add {me} {}` \
             there prints the token",
            own.ip
        );

        let mut conflicts = Vec::new();
        if let Some(holder) = holder {
            if let Some(peer) = self.serving_peer(&holder, &running).await {
                return Err(Failure::Other(format!(
                    "{peer} already serves {address}, so nothing was written. {join}. If {peer} runs \
                     keepalived, use `vipctl migrate`"
                )));
            }
            conflicts.push(format!(
                "another machine has this address: {address} is at {} on {}. Once vipd starts, the clients \
                 of that machine come here. Correct the address, or take it from that machine first",
                holder.mac, holder.interface
            ));
        }
        conflicts
            .extend(running.first().map(|peer| format!("vipd already runs on {peer}. {join}")));
        if starts && !conflicts.is_empty() {
            return Err(Failure::Other(format!("{}\nNothing was written", conflicts.join("\n"))));
        }

        let mut remarks: Vec<_> =
            conflicts.iter().map(|text| format!("warning: {text}.\n\n")).collect();
        if own.interface != clients.interface {
            remarks.push(format!(
                "The hosts talk to each other on {}, and clients come on {}. Each host puts {address} \
                 on the card that has an address in its network.\n\n",
                own.interface, clients.interface
            ));
        }
        remarks.extend(self.silent_hosts().await);
        Ok(remarks.concat())
    }

    /// The named host that is the `holder`. An equal MAC address alone proves nothing, because some clouds
    /// answer for all addresses with one.
    async fn serving_peer(&self, holder: &Owner, running: &[&str]) -> Option<&str> {
        let Hosts { me, own, clients, nodes, .. } = self.hosts;
        for (name, ip) in nodes.iter().filter(|(name, _)| name != me) {
            let advertises = self.routers.iter().any(|router| router.from == *ip);
            if !advertises && !running.contains(&name.as_str()) {
                continue;
            }
            let is_holder = if own.interface == clients.interface {
                owner(*ip, &[], ARP_LIMIT).await.is_some_and(|peer| peer.mac == holder.mac)
            } else {
                advertises
            };
            if is_holder {
                return Some(name);
            }
        }
        None
    }

    /// A warning for each other host of this network at whose address nobody answers.
    async fn silent_hosts(&self) -> Vec<String> {
        let Hosts { own, nodes, .. } = self.hosts;
        let ask = async |(name, ip): &(String, IpAddr)| {
            let answer = Prober::new(&Probe::Neighbour(*ip)).probe(ARP_LIMIT).await;
            matches!(answer, Err(ProbeError::Failed(_))).then(|| {
                format!("warning: nobody answers at {ip}. If {name} is running, correct its address in the file.\n\n")
            })
        };
        let near = nodes.iter().filter(|(_, ip)| *ip != own.ip && own.has(*ip));
        join_all(near.map(ask)).await.into_iter().flatten().collect()
    }
}
