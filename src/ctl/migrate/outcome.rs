//! Judges an undo: keepalived must serve what vipd has served, and no second host may.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;
use vipd_formats::config::{Config, Group};
use vipd_linux::check::neighbour::is_duplicate;
use vipd_linux::net::local::is_here;
use vipd_linux::system::clock;

use crate::ctl::doctor::service::{Service, takes_clients_of};
use crate::ctl::init::{own, watch};
use crate::ctl::peers::Port;

use super::ports::MOST_PORTS;
use super::ready::{
    ANSWER_TIME, LONGEST_OVERLAP, MOST_ASKED, PAUSE, START_TIME, answers, takeover_time,
};
use super::units::{KEEPALIVED, State, Unit};

/// What must work once keepalived runs.
pub(super) struct Expected {
    addresses: Vec<Address>,
    /// The ports of the proxies that have answered.
    ports: Vec<SocketAddr>,
}

struct Address {
    ip: IpAddr,
    /// In a cloud or with proxy ARP, a router answers for an address of this host, too.
    was_duplicate: bool,
}

/// What does not work.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Stopped,
    Unanswered(IpAddr),
    TwoHolders(IpAddr),
    Refused(SocketAddr),
}

impl Fault {
    pub(super) fn describe(self) -> String {
        match self {
            Self::Stopped => {
                "keepalived has stopped again, so this host cannot serve. See `journalctl -u \
                              keepalived`, repair the cause, and start it"
                    .to_owned()
            }
            Self::Unanswered(ip) => {
                format!(
                    "keepalived runs, but no host answers for {ip}. See `journalctl -u keepalived`"
                )
            }
            Self::TwoHolders(ip) => format!(
                "keepalived runs, but another machine also answers for {ip}, so connections may break. Check \
                 that VRRP passes between the hosts. Until it does, run `systemctl stop keepalived` here"
            ),
            Self::Refused(at) => format!(
                "keepalived runs, but {at} now refuses clients. Start the proxy on the holder, and make sure \
                 that it starts there without vipd"
            ),
        }
    }
}

impl Expected {
    /// Looks before the switch. keepalived serves the addresses of `converted`.
    pub(super) async fn now(converted: &Config, installed: &Config) -> Self {
        let networks = own::all().unwrap_or_default();
        // Outside the networks of this host, nobody can be asked for an address.
        let is_near = |ip: &IpAddr| networks.iter().any(|own| own.ip != *ip && own.has(*ip));
        let in_use = installed.written_addresses();

        let mut addresses = Vec::new();
        for ip in converted.groups.iter().take(MOST_ASKED).filter_map(first_address).filter(is_near)
        {
            if in_use.contains(&ip) {
                addresses.push(Address { ip, was_duplicate: has_second_holder(ip).await });
            }
        }

        let (services, mut ports) = (watch::installed().await, Vec::new());
        for ip in installed.groups.iter().take(MOST_ASKED).filter_map(first_address) {
            ports.extend(open_ports(&services, ip).await);
        }
        Self { addresses, ports }
    }

    async fn fault(&self) -> Option<Fault> {
        if Unit::read(KEEPALIVED).await.is_ok_and(|unit| unit.state != State::Running) {
            return Some(Fault::Stopped);
        }
        for Address { ip, was_duplicate } in &self.addresses {
            if !answers(*ip).await {
                return Some(Fault::Unanswered(*ip));
            }
            if !was_duplicate && has_second_holder(*ip).await {
                return Some(Fault::TwoHolders(*ip));
            }
        }
        for at in &self.ports {
            if Port::at(*at).await == Port::Closed {
                return Some(Fault::Refused(*at));
            }
        }
        None
    }

    /// Waits until all has worked for so long that keepalived cannot be about to take an address by
    /// mistake. `converted` has its times.
    pub(super) async fn wait(&self, converted: &Config) -> Result<(), Fault> {
        let delay =
            converted.groups.iter().map(|group| group.start_delay).max().unwrap_or_default();
        let settled_at = clock::now() + delay + takeover_time(converted) + LONGEST_OVERLAP;
        let end = settled_at + START_TIME;

        let mut overlap_since = None;
        loop {
            let (fault, now) = (self.fault().await, clock::now());
            let is_overlap = matches!(fault, Some(Fault::TwoHolders(_)));
            overlap_since = is_overlap.then(|| overlap_since.unwrap_or(now));
            let has_lasted = overlap_since.is_some_and(|since| now >= since + LONGEST_OVERLAP);

            match fault {
                None if now >= settled_at => return Ok(()),
                Some(fault) if has_lasted || now >= end => return Err(fault),
                None | Some(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }
}

async fn has_second_holder(ip: IpAddr) -> bool {
    is_here(ip) && is_duplicate(ip, ANSWER_TIME).await.unwrap_or(false)
}

fn first_address(group: &Group) -> Option<IpAddr> {
    group.addresses.iter().find(|address| !address.derived).map(|address| address.ip)
}

/// The ports of these services that accept at `ip`. A service may run only on the holder.
async fn open_ports(services: &[Service], ip: IpAddr) -> Vec<SocketAddr> {
    let all = services.iter().flat_map(|service| service.addresses(ip));
    let ports: BTreeSet<_> =
        all.filter(|at| takes_clients_of(ip, *at)).map(|at| at.port()).collect();

    let ask = async |port| {
        let at = SocketAddr::new(ip, port);
        (Port::at(at).await == Port::Open).then_some(at)
    };
    join_all(ports.into_iter().take(MOST_PORTS).map(ask)).await.into_iter().flatten().collect()
}
