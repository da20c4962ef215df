//! Judges a switch in either direction: what has answered before must answer afterwards.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::config::{Config, Group};
use vipd_linux::check::neighbour::{is_duplicate, owner};
use vipd_linux::net::local::is_here;
use vipd_linux::system::clock;

use crate::ctl::init::{own, watch};

use super::ports::{self, Answering};
use super::units::{KEEPALIVED, State, Unit};

/// The pause between two looks. A switch may limit ARP.
const PAUSE: Duration = Duration::from_millis(250);
/// How long a machine may take to answer for an address.
const ANSWER_TIME: Duration = Duration::from_millis(500);
/// The first address of so many groups is asked for.
const MOST_ASKED: usize = 8;
/// The time for a program to start, besides the delays in its configuration.
const START_TIME: Duration = Duration::from_secs(30);
/// Two holders for longer than this are no handover.
const LONGEST_OVERLAP: Duration = Duration::from_secs(3);

/// What must work after a switch. It is taken before.
#[derive(Debug, Default)]
pub(super) struct Baseline {
    pub(super) addresses: Vec<Address>,
    pub(super) ports: Vec<Answering>,
}

#[derive(Debug)]
pub(super) struct Address {
    pub(super) group: String,
    pub(super) ip: IpAddr,
    /// In a cloud or with proxy ARP, a router answers for an address of this host, too.
    was_duplicate: bool,
}

/// What does not work, in words.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    /// The program has ended, and will not come back.
    Ended(String),
    /// Clients may not be served.
    Unserved(String),
    TwoHolders(String),
    Port(String),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Ended(why) | Self::Unserved(why) | Self::TwoHolders(why) | Self::Port(why)) =
            self;
        f.write_str(why)
    }
}

impl Baseline {
    /// The addresses that answer, with all ports on which this host listens for them.
    pub(super) async fn under_keepalived(config: &Config) -> Self {
        let mut baseline = Self::default();
        for (group, ip) in first_addresses(config) {
            if answers(ip).await {
                baseline.addresses.push(Address::new(group, ip).await);
                baseline.ports.extend(ports::of_host(ip).await);
            }
        }
        baseline
    }

    /// The addresses that keepalived has in `converted`, with the ports of the proxies.
    pub(super) async fn under_vipd(converted: &Config, installed: &Config) -> Self {
        let networks = own::all().unwrap_or_default();
        // Outside the networks of this host, nobody can be asked for an address.
        let is_near = |ip: IpAddr| networks.iter().any(|own| own.ip != ip && own.has(ip));
        let in_use = installed.written_addresses();

        let mut baseline = Self::default();
        for (group, ip) in first_addresses(converted) {
            if is_near(ip) && in_use.contains(&ip) {
                baseline.addresses.push(Address::new(group, ip).await);
            }
        }

        let services = watch::installed().await;
        for (_, ip) in first_addresses(installed) {
            baseline.ports.extend(ports::of_services(&services, ip).await);
        }
        baseline
    }

    /// The first address for which no host answers.
    pub(super) async fn unanswered(&self) -> Option<IpAddr> {
        for address in &self.addresses {
            if !answers(address.ip).await {
                return Some(address.ip);
            }
        }
        None
    }

    /// Waits until `judge` has found no fault for so long that the new program cannot be about to take an
    /// address by mistake, and then for the ports. The program may first be silent for `delay`.
    pub(super) async fn wait<T>(
        &self,
        calm: Duration,
        delay: Duration,
        mut judge: impl AsyncFnMut() -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let end = clock::now() + START_TIME + delay + 3 * calm;
        let (mut good_since, mut overlap_since) = (None, None);
        loop {
            let (found, now) = (judge().await, clock::now());
            good_since = found.is_ok().then(|| good_since.unwrap_or(now));
            let is_overlap = matches!(found, Err(Fault::TwoHolders(_)));
            overlap_since = is_overlap.then(|| overlap_since.unwrap_or(now));

            let is_final = matches!(found, Err(Fault::Ended(_)))
                || overlap_since.is_some_and(|since| now >= since + LONGEST_OVERLAP)
                || now >= end;
            match found {
                Ok(good) if good_since.is_some_and(|since| now >= since + calm) => {
                    return ports::wait_for(&self.ports).await.map(|()| good).map_err(Fault::Port);
                }
                Err(fault) if is_final => return Err(fault),
                Ok(_) | Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    /// Waits until keepalived does what was done before. `converted` has its times.
    pub(super) async fn wait_for_keepalived(&self, converted: &Config) -> Result<(), Fault> {
        // keepalived does not say when it has begun to take part.
        let calm = start_delay(converted) + takeover_time(converted) + LONGEST_OVERLAP;

        match self.wait(calm, Duration::ZERO, async || self.judge_keepalived().await).await {
            Err(Fault::Port(why)) => Err(Fault::Port(format!(
                "keepalived runs, but {why}. Start the proxy on the holder, and make sure that it starts \
                 there without vipd"
            ))),
            other => other,
        }
    }

    async fn judge_keepalived(&self) -> Result<(), Fault> {
        if Unit::read(KEEPALIVED).await.is_ok_and(|unit| unit.state != State::Running) {
            // systemd may be about to start it again.
            return Err(Fault::Unserved(
                "keepalived has stopped again, so this host cannot serve. See `journalctl -u keepalived`, \
                 repair the cause, and start it"
                    .to_owned(),
            ));
        }
        if let Some(ip) = self.unanswered().await {
            return Err(Fault::Unserved(format!(
                "keepalived runs, but no host answers for {ip}. See `journalctl -u keepalived`"
            )));
        }

        for Address { ip, was_duplicate, .. } in &self.addresses {
            if !was_duplicate && has_second_holder(*ip).await {
                return Err(Fault::TwoHolders(format!(
                    "keepalived runs, but another machine also answers for {ip}, so connections may break. \
                     Check that VRRP passes between the hosts. Until it does, run `systemctl stop \
                     keepalived` here"
                )));
            }
        }
        Ok(())
    }
}

impl Address {
    async fn new(group: &Group, ip: IpAddr) -> Self {
        Self { group: group.name.clone(), ip, was_duplicate: has_second_holder(ip).await }
    }
}

/// How long a backup listens before it takes over, at most.
pub(super) fn takeover_time(config: &Config) -> Duration {
    let longest =
        config.groups.iter().map(|group| group.interval.duration()).max().unwrap_or_default();
    3 * longest + longest.max(Duration::from_secs(1))
}

pub(super) fn start_delay(config: &Config) -> Duration {
    config.groups.iter().map(|group| group.start_delay).max().unwrap_or_default()
}

async fn answers(ip: IpAddr) -> bool {
    is_here(ip) || owner(ip, &[], ANSWER_TIME).await.is_some()
}

async fn has_second_holder(ip: IpAddr) -> bool {
    is_here(ip) && is_duplicate(ip, ANSWER_TIME).await.unwrap_or(false)
}

fn first_addresses(config: &Config) -> impl Iterator<Item = (&Group, IpAddr)> {
    config.groups.iter().take(MOST_ASKED).filter_map(|group| {
        let first = group.addresses.iter().find(|address| !address.derived)?;
        Some((group, first.ip))
    })
}
