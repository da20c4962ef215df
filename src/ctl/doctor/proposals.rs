//! Chooses the checks for a service. They must mean the same on every host.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use vipd_formats::config::{Postgresql, Probe, Product, UnitProgress};
use vipd_linux::check::{ProbeError, Prober};
use vipd_linux::net::local::is_here;
use vipd_linux::net::nat;

use super::service::{Service, takes_clients_of};

/// How many listeners of a service are tried.
const MAX_TRIED: usize = 8;
/// How long a service may take to answer.
const LIMIT: Duration = Duration::from_secs(1);

/// A check that could go into the file.
pub(crate) struct Proposal {
    pub(crate) probe: Probe,
    /// Its lines in the file.
    pub(crate) keys: String,
}

impl Proposal {
    pub(crate) fn haproxy(socket: &str) -> Self {
        let probe = Probe::Haproxy { socket: socket.into(), backend: None };
        Self { probe, keys: format!("haproxy = \"{socket}\"") }
    }

    pub(crate) fn tcp(at: SocketAddr) -> Self {
        Self { probe: Probe::Tcp(at), keys: format!("tcp = \"{at}\"") }
    }

    pub(crate) fn progress(what: UnitProgress) -> Self {
        let mut keys = format!("progress = {:?}", what.unit);
        keys.extend(what.port.map(|port| format!("\nport = {port}")));
        keys.extend(what.test_port.map(|port| format!("\ntest-port = {port}")));
        Self { probe: Probe::Progress(what), keys }
    }

    /// The console of `PgBouncer` needs no database server.
    pub(crate) fn pooler(at: SocketAddr) -> Self {
        let probe = Probe::Postgresql(Postgresql::without_login(at, "pgbouncer", "pgbouncer"));
        let keys = format!("postgresql = \"{at}\"\nuser = \"pgbouncer\"\ndatabase = \"pgbouncer\"");
        Self { probe, keys }
    }

    pub(crate) fn dns(at: SocketAddr) -> Self {
        Self { probe: Probe::Dns(at), keys: format!("dns = \"{at}\"") }
    }

    /// Runs the check once.
    pub(crate) async fn passes(&self) -> bool {
        match Prober::new(&self.probe).probe(LIMIT).await {
            Ok(_) => true,
            Err(ProbeError::Failed(_)) => false,
            // HAProxy has just started, and still checks its servers.
            Err(ProbeError::Unknown(_)) => {
                matches!(&self.probe, Probe::Haproxy { socket, .. } if socket.exists())
            }
        }
    }
}

/// The address under which a host reaches its own listener.
pub(crate) fn local(listener: SocketAddr) -> SocketAddr {
    match listener.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, listener.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, listener.port()).into(),
        IpAddr::V4(_) | IpAddr::V6(_) => listener,
    }
}

/// The checks for a service behind `address`. If it runs, they are tried first.
pub(crate) async fn propose(service: &Service, address: IpAddr) -> Vec<Proposal> {
    let product = Product::named(&service.unit);
    let has_dns_port = service.addresses(address).iter().any(|at| at.port() == 53);

    let mut found = Vec::new();
    if product == Product::Pooler {
        found.extend(first_passing(service, address, Proposal::pooler).await);
    } else if product == Product::Dns || has_dns_port {
        found.extend(first_passing(service, address, Proposal::dns).await);
    }

    // The kernel keeps no accept queue for UDP.
    let has_further_ports = matches!(product, Product::Haproxy | Product::Nginx);
    if (found.is_empty() && product != Product::Dns) || has_further_ports {
        found.extend(of_proxy(service, address).await);
    }
    if found.is_empty() {
        found.extend(first_passing(service, address, Proposal::tcp).await);
    }
    found
}

async fn of_proxy(service: &Service, address: IpAddr) -> Vec<Proposal> {
    let mut found = Vec::new();
    let only_warns = service.needs_as_source(address);
    if let Some(mut socket) = service.files.socket.as_deref().map(Proposal::haproxy)
        && (!service.is_running || socket.passes().await)
    {
        if only_warns {
            socket.keys += "\neffect = \"warn\"";
        }
        found.push(socket);
    }
    let finds_hang = !found.is_empty() && !only_warns;

    let mut all = service.addresses(address);
    if all.is_empty() && finds_hang {
        return found;
    }

    all.sort_by_key(|at| (at.ip().is_loopback(), !is_web_port(at), at.port()));
    let is_public = |at: &&SocketAddr| at.ip().is_unspecified() || at.ip() == address;
    // A service that binds single addresses gets its port all the same, so that the probe sees it refuse.
    // Behind NAT, its clients may well use another one.
    let needs_public = all.iter().any(|at| is_public(&at)) || nat::may_redirect();
    let is_meant =
        |at: &&SocketAddr| if needs_public { is_public(at) } else { !at.ip().is_loopback() };
    let of_clients = all.iter().filter(is_meant).filter(|at| !service.is_side_page(at.port()));
    // Beside HTTPS, port 80 usually only redirects.
    let merit = |at: &&SocketAddr| (!takes_clients_of(address, **at), at.port() != 443);
    let port = of_clients.min_by_key(merit).map(SocketAddr::port);

    let mut what = UnitProgress { unit: service.unit.clone(), port, test_port: None };
    if !finds_hang {
        let is_harmless =
            |at: &&SocketAddr| local(**at).ip().is_loopback() && service.answers_on(at.port());
        what.test_port = all.iter().find(is_harmless).map(SocketAddr::port);
    }

    let progress = Proposal::progress(what);
    if !service.is_running || progress.passes().await {
        found.push(progress);
    }
    found
}

/// The check that `make` gives for the best address of a service.
async fn first_passing(
    service: &Service,
    address: IpAddr,
    make: fn(SocketAddr) -> Proposal,
) -> Option<Proposal> {
    // A port on the loopback address alone is probably for administration.
    let mut all = service.addresses(address);
    let open: Vec<_> =
        all.iter().filter(|at| !at.ip().is_loopback()).map(SocketAddr::port).collect();
    all.sort_by_key(|at| (!open.contains(&at.port()), at.ip() == address));

    // Unless the service runs only on the holder, a check of the virtual address would ask another host.
    let is_own =
        |at: &SocketAddr| at.ip().is_loopback() || (at.ip() == address && service.needs(address));
    for at in all.into_iter().map(local).filter(is_own).take(MAX_TRIED) {
        let can_be_tried = service.is_running && (at.ip() != address || is_here(address));
        let check = make(at);
        if !can_be_tried || check.passes().await {
            return Some(check);
        }
    }
    None
}

pub(crate) fn is_web_port(at: &SocketAddr) -> bool {
    matches!(at.port(), 80 | 443)
}
