//! Tells the core what the proxies of this host listen for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use vipd_data::event::{Event, ProbeEvent};
use vipd_data::progress::Listener;
use vipd_data::status::{CheckStatus, Status};
use vipd_formats::config::{Config, Group, Probe, Proxy, Run};
use vipd_formats::types::Instant;
use vipd_formats::wire::offer::Listing;
use vipd_linux::net::sockdiag;
use vipd_linux::nginx::SiteReader;
use vipd_linux::proxy::RELOAD_TIME;
use vipd_linux::system::cgroup::Cgroup;
use vipd_linux::system::clock;

use super::shared::Shared;

const INTERVAL: Duration = Duration::from_secs(5);
/// The interval while a proxy starts or changes, or somebody keeps asking for the status.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);

/// Lets `vipctl wait` see a reload of the proxy that came just before it.
#[derive(Default)]
pub(crate) struct Freshness {
    is_asked: Notify,
    /// When the last listing began.
    listed_at: watch::Sender<Instant>,
}

impl Freshness {
    /// Says in the status how old the offer of this host is, and has it listed again.
    pub(crate) fn complete(&self, config: &Config, status: &mut Status) {
        self.is_asked.notify_one();

        let asks_haproxy = |name: &str| {
            let mut checks = config.checks.iter().filter(|check| check.name == name);
            checks.any(|check| matches!(check.what, Probe::Haproxy { backend: None, .. }))
        };
        let checks = status.groups.iter().flat_map(|group| &group.checks);
        let runs = checks.filter(|check| !check.idle && asks_haproxy(&check.name));

        let listed_at = is_needed(config).then(|| *self.listed_at.borrow());
        // A new HAProxy gives no result until it has checked its servers.
        let read_at = |check: &CheckStatus| {
            check.last.filter(|_| check.passed.is_some()).unwrap_or(Instant::BOOT)
        };
        status.offer_read = runs.map(read_at).chain(listed_at).min();
    }
}

fn is_needed(config: &Config) -> bool {
    let is_compared = |group: &Group| config.nodes.len() > 1 || config.probes(group);
    config.groups.iter().any(|group| is_compared(group) && config.watches(group))
}

/// It never ends.
pub(crate) async fn follow_proxies(shared: Arc<Shared>) {
    let mut lister = Lister::default();
    let mut files = shared.in_force.subscribe();
    loop {
        let (config, began, before) = (shared.config(), clock::now(), lister.listing.clone());
        let mut is_steady = true;

        if is_needed(&config) {
            let result = spawn_blocking(move || (lister.list(&config), lister)).await;
            let round;
            (round, lister) = result.unwrap_or_default();

            if let Some(Round { ports, is_whole }) = round {
                is_steady = is_whole && lister.listing == before;
                shared.inbox.report(Event::ClientProbe(ProbeEvent::ProxyPorts(ports))).await;
            }
            if lister.listing != before {
                shared.inbox.report(Event::Listing(lister.listing.clone())).await;
            }
            if clock::now() >= lister.may_reload_until {
                shared.freshness.listed_at.send_replace(began);
            } else {
                is_steady = false;
            }
        }

        let is_wanted_sooner = async {
            tokio::time::sleep(SHORT_INTERVAL / 2).await;
            tokio::select! {
                () = shared.freshness.is_asked.notified() => {}
                Ok(()) = files.changed() => {}
            }
        };
        tokio::select! {
            () = clock::next_period(if is_steady { INTERVAL } else { SHORT_INTERVAL }) => {}
            () = is_wanted_sooner => {}
        }
    }
}

#[derive(Default)]
struct Lister {
    /// A proxy that does not run keeps its entries. Otherwise every backup would be the equal of a holder
    /// that has just failed.
    listing: Listing,
    nginx: SiteReader,
    /// A file of nginx has just changed, so new workers may be about to start.
    may_reload_until: Instant,
}

/// The other results of a listing.
struct Round {
    /// The ports that the hosts try on each other, by the name of the group. That of its check comes first.
    ports: BTreeMap<String, Vec<u16>>,
    /// Whether all proxies run that should.
    is_whole: bool,
}

impl Lister {
    fn list(&mut self, config: &Config) -> Option<Round> {
        let listeners = sockdiag::proxy::listeners().ok()?;
        self.listing.ports.retain(|name, _| config.groups.iter().any(|group| group.name == *name));

        let mut round = Round { ports: BTreeMap::new(), is_whole: true };
        for group in &config.groups {
            let checked = config.client_port(&group.name);
            let unit = group.proxy.as_ref().and_then(Proxy::unit);
            let cgroup = unit.and_then(|unit| Cgroup::of_unit(unit).ok()).map(|cgroup| cgroup.id);
            let is_of_proxy = |listener: &&Listener| {
                // An FTP server opens a port for each transfer, which awaits a single client.
                let is_lasting = listener.backlog > 1;
                Some(listener.address.port()) == checked
                    || (cgroup.is_some() && listener.cgroup == cgroup && is_lasting)
            };
            let own: Vec<_> = listeners.iter().filter(is_of_proxy).collect();

            let open = open_to_clients(group, &own);
            let mut ports: Vec<_> = open.iter().map(SocketAddr::port).collect();
            ports.retain(|port| Some(*port) == checked || group.compares(&port.to_string()));
            ports.sort_by_key(|port| (Some(*port) != checked, *port));
            ports.dedup();
            round.ports.insert(group.name.clone(), ports);

            if cgroup.is_some() || !own.is_empty() {
                self.listing.ports.insert(group.name.clone(), Arc::new(open));
            } else if group.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Always) {
                round.is_whole &= unit.is_none() && checked.is_none();
            }
        }

        self.list_sites(config);
        Some(round)
    }

    fn list_sites(&mut self, config: &Config) {
        let proxies = config.groups.iter().filter_map(|group| group.proxy.as_ref());
        let compared: BTreeMap<_, _> = proxies
            .filter(|proxy| proxy.run == Run::Always)
            .map(|proxy| (proxy.name(), proxy))
            .collect();
        self.listing.sites.retain(|name, _| compared.contains_key(name.as_str()));

        for (name, proxy) in compared {
            if proxy.unit().is_some_and(|unit| Cgroup::of_unit(unit).is_err()) {
                continue;
            }
            let Some(sites) = self.nginx.read(proxy) else { continue };
            if self.listing.sites.get(name).is_none_or(|known| **known != sites) {
                self.may_reload_until =
                    clock::now() + if sites.doubt.is_some() { RELOAD_TIME } else { Duration::ZERO };
                self.listing.sites.insert(name.to_owned(), Arc::new(sites));
            }
        }
    }
}

/// The floating addresses and ports on which these sockets accept clients.
fn open_to_clients(group: &Group, listeners: &[&Listener]) -> BTreeSet<SocketAddr> {
    let accepts = |listener: &Listener, floating: IpAddr| {
        let ip = listener.address.ip().to_canonical();
        let has_family =
            ip.is_ipv4() == floating.is_ipv4() || listener.is_dual_stack && ip.is_ipv6();
        ip == floating || (ip.is_unspecified() && has_family)
    };

    let mut open = BTreeSet::new();
    for address in group.addresses.iter().filter(|address| !address.derived) {
        let accepting = listeners.iter().filter(|listener| accepts(listener, address.ip));
        open.extend(accepting.map(|listener| SocketAddr::new(address.ip, listener.address.port())));
    }
    open
}
