//! Decides what a new file watches, and tells the user.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;

use crate::config::{Http, Probe, TlsClient, Trust};
use crate::ctl::doctor::proxy_check::{Proposal, advice, local};
use crate::io::process::root::list::{List, OWN_FILE};
use crate::io::system::image;

use super::own;
use super::service::{Service, listeners_of_patroni};

/// How many listeners of a service are tried.
const MAX_TRIED: usize = 8;
const AGAIN: &str = "remove vipd.toml, and run `vipctl init` again";

/// What is watched.
#[derive(Default)]
pub(super) struct Watch {
    /// The end of the group in the file, and the checks.
    pub(super) lines: String,
    /// The same for the user, with warnings.
    pub(super) report: String,
}

impl Watch {
    fn nothing(why: &str) -> Self {
        let report = format!(
            "warning: nothing is watched. If the service fails, its host keeps the address, and \
             clients get no answer.\n{why}\n"
        );
        Self { lines: String::new(), report }
    }

    fn say(&mut self, text: &str) {
        self.report.extend([text, "\n"]);
    }
}

/// Looks at this host. `wanted` is the value of `--proxy`.
pub(super) async fn find(
    wanted: Option<&str>,
    address: IpAddr,
    hosts: &[(String, IpAddr)],
) -> Watch {
    match wanted {
        Some("none") => return Watch::nothing("You can add a `proxy` or a `[[check]]` later."),
        Some("patroni") => return patroni(hosts).await,
        Some(name) => return proxy(&Service::named(name).await, address).await,
        None if image::is_inside() => {
            return Watch::nothing(
                "A container cannot see the services of its host. Add a `[[check]]` of your \
                 service's port, as containers.md shows.",
            );
        }
        None => {}
    }
    let mut found = join_all(List::with_packaged().units().map(Service::named)).await;
    found.retain(|service| service.is_installed);
    found.sort_by(|a, b| a.unit.cmp(&b.unit));
    found.dedup_by(|a, b| a.unit == b.unit);
    let has_patroni = !listeners_of_patroni().is_empty();
    let state = |service: &Service| if service.is_running { "runs" } else { "does not run" };
    let mut names: Vec<_> = found.iter().map(|s| format!("{} ({})", s.unit, state(s))).collect();
    names.extend(has_patroni.then(|| "patroni (runs)".to_owned()));
    let list = if names.is_empty() {
        "no proxy that vipd may manage".to_owned()
    } else {
        names.join(", ")
    };
    let choice =
        format!("This host has {list}. To choose what is watched, {AGAIN} with `--proxy NAME`.");
    let mut watch = match candidates(&found, address).as_slice() {
        // HAProxy leads clients to the primary on any host; PgBouncer only to its own server.
        [one] if !has_patroni || (one.is_haproxy() && one.has_clients(address)) => {
            proxy(one, address).await
        }
        _ if has_patroni => patroni(hosts).await,
        _ => return Watch::nothing(&choice),
    };
    if names.len() > 1 {
        watch.say(&choice);
    }
    watch
}

/// The services that clients could mean. Among equals, HAProxy stands in front of the others.
fn candidates(all: &[Service], address: IpAddr) -> Vec<&Service> {
    let mut best: Vec<_> = all.iter().filter(|service| service.has_clients(address)).collect();
    if best.is_empty() {
        best.extend(all.iter().filter(|service| service.is_running || service.is_haproxy()));
    }
    if best.iter().any(|service| service.is_haproxy()) {
        best.retain(|service| service.is_haproxy());
    }
    best
}

/// Lets vipd manage and check a unit.
async fn proxy(service: &Service, address: IpAddr) -> Watch {
    let (unit, mut watch) = (&service.unit, Watch::default());
    let check = best_check(service, address).await;
    // On a backup, a check of the virtual address would ask the holder.
    let is_active = service.needs(address) || check.as_ref().is_some_and(|c| c.asks_address);
    if is_active {
        watch.lines = format!("proxy = {{ unit = {unit:?}, run = \"active\" }}\n");
        watch.say(&format!(
            "vipd watches {unit}. It binds to {address}, so vipd runs it only on the holder. On \
             every host, run:\n  systemctl disable {unit}"
        ));
    } else {
        watch.lines = format!("proxy = {{ unit = {unit:?} }}\n");
        watch.say(&format!("vipd watches {unit}, and keeps it running on every host."));
    }
    if let Some(Chosen { proposal, is_tried, .. }) = &check {
        let why = "vipd notices by itself that the proxy has ended. A check tests that it works.";
        let restart = if is_active { "restart-proxy = true\n" } else { "" };
        let _ = write!(watch.lines, "\n# {why}\n[[check]]\n{}\n{restart}", proposal.keys);
        let tried = if *is_tried {
            "This host passes that check."
        } else {
            "That follows from its configuration, and cannot be tried before it runs there."
        };
        watch.say(&format!("It checks that {}. {tried}", proposal.probe.describe()));
    }
    if check.is_none_or(|check| matches!(check.proposal.probe, Probe::Tcp(_))) {
        watch.say(&format!(
            "warning: no request was found that {unit} answers by itself. If it hangs, its host \
             keeps the address, and clients get no answer. Add a check to the file:\n  {}",
            advice(service.is_haproxy()).replace('\n', "\n  ")
        ));
    }
    for warning in obstacles(service, address) {
        watch.say(&format!("warning: {warning}"));
    }
    watch
}

/// What would keep a unit from serving clients.
fn obstacles(service: &Service, address: IpAddr) -> Vec<String> {
    let (unit, mut found) = (&service.unit, Vec::new());
    if !service.is_installed {
        found
            .push(format!("this host has no {unit}. Install it, or correct its name in the file."));
    }
    if !List::with_packaged().has_unit(unit) {
        found.push(format!(
            "vipd may not start {unit} yet. On every host, run:\n  echo 'unit {unit}' >>{OWN_FILE}"
        ));
    }
    let all = service.addresses(address);
    let is_reached = |at: &SocketAddr| {
        let follows = service.follows_addresses() && !at.ip().is_loopback();
        follows || at.ip().is_unspecified() || at.ip() == address
    };
    if !all.is_empty() && !all.iter().any(is_reached) {
        found.push(format!(
            "{unit} listens only on {}, so clients cannot reach it at {address}. Let it listen on \
             all addresses.",
            listed(&all)
        ));
    }
    found
}

/// The check of a proxy.
struct Chosen {
    proposal: Proposal,
    /// Whether it is run before it is written. Otherwise it follows from the configuration.
    is_tried: bool,
    /// Whether it connects to the virtual address.
    asks_address: bool,
}

/// The check that says most about a service, among those that are the same on every host.
async fn best_check(service: &Service, address: IpAddr) -> Option<Chosen> {
    let mut all = service.addresses(address);
    // A port on the loopback address alone is for administration, and may change with each start.
    let open: Vec<_> =
        all.iter().filter(|at| !at.ip().is_loopback()).map(SocketAddr::port).collect();
    all.retain(|at| {
        open.is_empty() || open.contains(&at.port()) || !service.files.binds.is_empty()
    });
    all.sort_by_key(|at| (at.ip() == address, !open.contains(&at.port())));
    let targets =
        all.into_iter().map(local).filter(|at| at.ip().is_loopback() || at.ip() == address);
    let chosen = |proposal, asks_address: bool| {
        let is_tried = service.is_running && (!asks_address || own::is_here(address));
        Chosen { proposal, is_tried, asks_address }
    };
    let socket = service.files.socket.iter();
    let mut checks: Vec<_> = socket.map(|path| chosen(Proposal::haproxy(path), false)).collect();
    for at in targets.clone().filter(|at| service.answers_on(at.port())).take(MAX_TRIED) {
        checks.push(chosen(Proposal::request(&service.unit, at), at.ip() == address));
    }
    // Without its files, only a try shows what a service speaks.
    checks.retain(|c| c.is_tried || !c.asks_address || !service.files.binds.is_empty());
    for at in targets.filter(|at| at.ip() != address || service.needs(address)).take(MAX_TRIED) {
        checks.push(chosen(Proposal::tcp(at), at.ip() == address));
    }
    for check in checks {
        if !check.is_tried || check.proposal.passes().await {
            return Some(check);
        }
    }
    None
}

/// Lets the address follow Patroni's primary.
async fn patroni(hosts: &[(String, IpAddr)]) -> Watch {
    let answers = join_all(listeners_of_patroni().into_iter().map(local).map(rest_api)).await;
    let answers: Vec<_> = answers.into_iter().flatten().collect();
    let by_hand = "write the check as postgresql-variants.md shows";
    let (at, scheme) = match *answers.as_slice() {
        [one] => one,
        [] => {
            return Watch::nothing(&format!(
                "Patroni does not run here, or its REST API does not answer without a client \
                 certificate. Start it, {AGAIN} as root; or {by_hand}."
            ));
        }
        _ => {
            let all = listed(&answers.iter().map(|(at, _)| *at).collect::<Vec<_>>());
            return Watch::nothing(&format!(
                "Patroni answers on {all}. Choose one, and {by_hand}."
            ));
        }
    };
    let tls = if scheme == "https" { "tls = \"unverified\"\n" } else { "" };
    let check = |name: &str, ip| {
        let url = format!("{scheme}://{}", SocketAddr::new(ip, at.port()));
        format!("[[check]]\nname = \"{name}\"\npatroni = [\"{url}\"]\n{tls}effect = \"require\"\n")
    };
    let mut lines =
        "\n# A host serves only while its Patroni says that it is the primary.\n".to_owned();
    if at.ip().is_loopback() {
        lines += &check("primary", at.ip());
    } else if hosts.iter().any(|(_, ip)| *ip == at.ip()) {
        lines += "# Each host asks at its own address. A further host needs its own check.";
        for (name, ip) in hosts {
            let _ =
                writeln!(lines, "\n{}nodes = [\"{name}\"]", check(&format!("primary-{name}"), *ip));
        }
    } else {
        return Watch::nothing(&format!(
            "Patroni listens on {at}, so its addresses on the other hosts are unknown. To name \
             them, {AGAIN} with each host as NAME=ADDRESS; or {by_hand}."
        ));
    }
    let report = format!(
        "vipd watches Patroni, which answers at {scheme}://{at} on this host. Only the host of the \
         primary serves the address.\n"
    );
    Watch { lines, report }
}

/// `at` and its scheme, if Patroni's REST API answers there.
async fn rest_api(at: SocketAddr) -> Option<(SocketAddr, &'static str)> {
    for scheme in ["http", "https"] {
        let probe = Probe::Http(Http {
            urls: vec![format!("{scheme}://{at}/primary")],
            status: vec![200, 503],
            body: None,
            tls: TlsClient { trust: Trust::Any, identity: None },
        });
        if (Proposal { probe, keys: String::new() }).passes().await {
            return Some((at, scheme));
        }
    }
    None
}

fn listed(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
