//! Decides what a new file watches, and tells the user.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;
use vipd_formats::config::{Http, Probe, Run, TlsClient, Trust};
use vipd_formats::types::Family;
use vipd_linux::process::root::list::{List, OWN_FILE};
use vipd_linux::proxy::without_process;
use vipd_linux::system::image;

use crate::ctl::doctor::nonlocal_bind::Setting;
use crate::ctl::doctor::proposals::{Proposal, is_web_port, local, propose};
use crate::ctl::doctor::proxy_check::ADVICE;
use crate::ctl::doctor::proxy_files::HAPROXY_FILE;
use crate::ctl::doctor::service::{Service, listeners_of_patroni};

const AGAIN: &str = "stop vipd if it runs, remove vipd.toml, and run `vipctl init` again";

/// What is watched.
#[derive(Default)]
pub(super) struct Watch {
    /// The end of the group in the file, and the checks.
    pub(super) lines: String,
    /// The same for the user, with warnings.
    pub(super) report: String,
    /// The unit that needs `ip_nonlocal_bind` to run on every host.
    pub(super) binds_floating: Option<String>,
}

impl Watch {
    fn nothing(why: &str) -> Self {
        let report = format!(
            "warning: nothing is watched. If the service fails, its host keeps the address, and \
             clients get no answer.\n{why}\n"
        );
        Self { report, ..Self::default() }
    }

    fn say(&mut self, text: &str) {
        self.report.extend([text, "\n"]);
    }
}

/// Refuses a unit that only starts others. It stays active whatever becomes of them.
pub(super) async fn refuse_empty_unit(name: &str) -> Result<(), String> {
    let unit = format!("{}.service", name.trim_end_matches(".service"));
    let parts = without_process(&unit).await.unwrap_or_default();
    if parts.is_empty() {
        return Ok(());
    }

    let options: Vec<_> = parts.iter().map(|part| format!("`--proxy {part}`")).collect();
    Err(format!(
        "{unit} has no process, and only starts other units, so vipd would not notice if the service \
         ended. Nothing was written. Use {} instead",
        options.join(" or ")
    ))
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
        Some(name) => return proxy(name, address).await,
        None if image::is_inside() => {
            return Watch::nothing(
                "A container cannot see the services of its host. Add a `[[check]]` of your \
                 service's port, as containers.md shows.",
            );
        }
        None => {}
    }
    let found = installed().await;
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
    let mut watch = match candidates(found.iter(), address).as_slice() {
        // HAProxy leads clients to the primary on any host; PgBouncer only to its own server.
        [one] if !has_patroni || (one.is_haproxy() && one.has_clients(address)) => {
            proxy(&one.unit, address).await
        }
        _ if has_patroni => patroni(hosts).await,
        _ => return Watch::nothing(&choice),
    };
    if names.len() > 1 {
        watch.say(&choice);
    }
    watch
}

/// The services of this host that vipd may manage.
pub(in crate::ctl) async fn installed() -> Vec<Service> {
    let mut found = join_all(List::with_packaged().units().map(Service::named)).await;
    found.retain(|service| service.is_installed);
    found.sort_by(|a, b| a.unit.cmp(&b.unit));
    found.dedup_by(|a, b| a.unit == b.unit);
    found
}

/// The services that clients could mean.
pub(in crate::ctl) fn candidates<'a>(
    all: impl Iterator<Item = &'a Service> + Clone,
    address: IpAddr,
) -> Vec<&'a Service> {
    // Among equals, HAProxy stands in front of the others.
    let merit = |service: &Service| {
        let has_web_port = service.addresses(address).iter().any(is_web_port);
        (service.has_clients(address), service.is_running, service.is_haproxy(), has_web_port)
    };
    let is_usable = |s: &&Service| s.has_clients(address) || s.is_running || s.is_haproxy();

    let best = all.clone().filter(is_usable).map(merit).max();
    all.filter(|service| Some(merit(service)) == best).collect()
}

/// The line of a group that lets vipd manage a unit.
pub(in crate::ctl) fn proxy_line(service: &Service, run: Run) -> String {
    let unit = &service.unit;
    let mut keys = format!("unit = {unit:?}");
    if let Some(file) = service.files.main.as_ref().and_then(|path| path.to_str())
        && (unit != "haproxy.service" || file != HAPROXY_FILE)
    {
        let _ = write!(keys, ", config = {file:?}");
    }
    if run == Run::Active {
        keys += ", run = \"active\"";
    }
    format!("proxy = {{ {keys} }}")
}

/// Lets vipd manage and check a unit.
async fn proxy(name: &str, address: IpAddr) -> Watch {
    let (mut service, setting) = (Service::named(name).await, Setting::of(address));
    // With that address as its source, a backup would take over with all servers marked down.
    let binds_floating = service.binds_floating(address) && !service.has_as_source(address);
    service.gets_nonlocal_bind = binds_floating && (setting.is_on() || setting.can_change());

    let (service, unit) = (&service, &service.unit);
    let mut watch = Watch {
        binds_floating: service.gets_nonlocal_bind.then(|| unit.clone()),
        ..Watch::default()
    };

    let run = if service.needs(address) { Run::Active } else { Run::Always };
    if run == Run::Active {
        watch.say(&format!(
            "vipd watches {unit}. It cannot start without {address}, so vipd runs it only on the \
             holder. On every host, run:\n  systemctl disable {unit}"
        ));
    } else {
        watch.say(&format!("vipd watches {unit}, and keeps it running on every host."));
    }
    if run == Run::Active && binds_floating {
        watch.say(&format!(
            "note: with {} = 1 it could run on every host, but this host does not let vipctl set that.",
            setting.name()
        ));
    } else if binds_floating && service.runs_without(address) {
        watch.say(&format!(
            "warning: {unit} does not listen on {address} yet, although its files say so. On every host that \
             has {} = 1, run:\n  systemctl restart {unit}",
            setting.name()
        ));
    }
    watch.lines = proxy_line(service, run) + "\n";

    let checks = propose(service, address).await;
    for check in &checks {
        let condition = check.probe.describe();
        let _ = writeln!(watch.lines, "\n# Tests that {condition}.\n[[check]]\n{}", check.keys);
        let tried = if service.is_running {
            "This host passes that check."
        } else {
            "That follows from its configuration, and cannot be tried before it runs there."
        };
        watch.say(&format!("It checks that {condition}. {tried}"));
    }

    if service.needs_as_source(address)
        && checks.iter().any(|check| matches!(check.probe, Probe::Haproxy { .. }))
    {
        watch.say(&format!(
            "note: HAProxy has {address} as its `source`, so it reaches those servers only on the holder. Its \
             `haproxy` check therefore only warns, and a host without servers keeps the address."
        ));
    }
    if let Some(port) = checks.iter().find_map(|check| check.probe.client_port()) {
        watch.say(&format!(
            "It watches port {port}. If your clients use another one, change that in the check."
        ));
    }
    if checks.iter().any(|check| matches!(check.probe, Probe::Postgresql(_))) {
        watch.say(
            "note: PgBouncer logs this check each second, also as \"no such user: pgbouncer\". That is \
             harmless. To silence it, set `log_connections`, `log_disconnections` and \
             `log_pooler_errors` to 0.",
        );
    }
    if without_process(unit).await.is_some() {
        watch.say(&format!(
            "warning: {unit} has no process, so its state does not show whether the service runs."
        ));
    }

    for remark in blind_spots(service, address, &checks) {
        watch.say(&remark);
    }
    for warning in obstacles(service, address) {
        watch.say(&format!("warning: {warning}"));
    }
    watch
}

/// What the checks cannot see, and how to change that.
pub(in crate::ctl) fn blind_spots(
    service: &Service,
    address: IpAddr,
    checks: &[Proposal],
) -> Vec<String> {
    let (unit, mut found) = (&service.unit, Vec::new());
    let needs_clients = |check: &Proposal| matches!(&check.probe, Probe::Progress(what) if what.test_port.is_none());

    if checks.iter().all(|check| matches!(check.probe, Probe::Tcp(_))) {
        found.push(format!(
            "warning: no way was found to see whether {unit} works. If it hangs, its host keeps the \
             address, and clients get no answer. Add a check to the file:\n  {}",
            ADVICE.replace('\n', "\n  ")
        ));
    } else if checks.iter().all(needs_clients) && !service.needs(address) {
        found.push(format!(
            "note: if {unit} hangs on a backup, vipd notices that only when clients arrive there. \
             \"A hang on a backup\" in proxies.md shows how to change that."
        ));
    }

    if let Some(socket) = &service.files.closed_socket
        && nix::unistd::Group::from_name("haproxy").is_ok_and(|group| group.is_some())
    {
        found.push(format!(
            "note: with HAProxy's socket, vipd would also notice a host that reaches no server. To \
             allow that, let the line `stats socket {socket}` have `mode 660 group haproxy`, and run \
             `usermod -a -G haproxy vipd; systemctl try-restart haproxy vipd`, on every host. Then \
             add to vipd.toml:\n  [[check]]\n  haproxy = \"{socket}\""
        ));
    }
    found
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
    if let Some(why) = service.why_unreachable(address) {
        found.push(format!("{why}. Let it listen on all addresses of {}.", Family::of(address)));
    }
    let all = service.addresses(address);
    if service.files.loses_source && !all.iter().any(|at| at.ip() == address) {
        found.push(format!(
            "{unit} would not answer from {address} over UDP, so clients would get no answer. Add \
             `interface-automatic: yes` under `server:`, on every host, and restart it."
        ));
    }
    found
}

/// Lets the address follow Patroni's primary.
async fn patroni(hosts: &[(String, IpAddr)]) -> Watch {
    let answers = join_all(listeners_of_patroni().into_iter().map(local).map(rest_api)).await;
    let answers: Vec<_> = answers.into_iter().flatten().collect();
    let by_hand = "write the check as postgresql.md shows";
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
    let is_standby = gets(format!("{scheme}://{at}/cluster"), &[200], Some("standby_leader")).await;
    let (leader, role) = if is_standby {
        ("standby leader", "role = \"standby-leader\"\n")
    } else {
        ("primary", "")
    };
    let check = |name: &str, ip| {
        let url = format!("{scheme}://{}", SocketAddr::new(ip, at.port()));
        format!(
            "[[check]]\nname = \"{name}\"\npatroni = [\"{url}\"]\n{tls}{role}effect = \"require\"\n"
        )
    };
    let mut lines =
        format!("\n# A host serves only while its Patroni says that it is the {leader}.\n");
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
         {leader} serves the address.\n"
    );
    let mut watch = Watch { lines, report, binds_floating: None };
    if is_standby {
        watch.say("warning: this is a standby cluster. When you promote it, remove `role` from the check, or no host serves.");
    }
    watch
}

/// Whether a page has one of these status codes, and contains `body`.
async fn gets(url: String, status: &[u16], body: Option<&str>) -> bool {
    let probe = Probe::Http(Http {
        urls: vec![url],
        status: status.to_vec(),
        body: body.map(str::to_owned),
        tls: TlsClient { trust: Trust::Any, identity: None },
    });
    Proposal { probe, keys: String::new() }.passes().await
}

/// `at` and its scheme, if Patroni's REST API answers there.
async fn rest_api(at: SocketAddr) -> Option<(SocketAddr, &'static str)> {
    for scheme in ["http", "https"] {
        if gets(format!("{scheme}://{at}/primary"), &[200, 503], None).await {
            return Some((at, scheme));
        }
    }
    None
}

fn listed(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
