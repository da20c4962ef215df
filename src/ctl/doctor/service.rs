//! Finds the services of this host, and where they listen.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use vipd_formats::config::Product;
use vipd_linux::net::local::is_here;
use vipd_linux::net::sockdiag;
use vipd_linux::process::program::systemctl;
use vipd_linux::system::cgroup::Cgroup;

use super::nonlocal_bind::Setting;
use super::proxy_files::{PROPERTIES, ProxyFiles};
use crate::ctl::properties::Properties;

/// How long systemd and the kernel may take to answer.
const LIMIT: Duration = Duration::from_secs(5);
const UNIT_DIRS: [&str; 3] =
    ["/etc/systemd/system", "/lib/systemd/system", "/usr/lib/systemd/system"];

/// A systemd unit that clients may connect to.
pub(crate) struct Service {
    pub(crate) unit: String,
    pub(crate) is_installed: bool,
    pub(crate) is_running: bool,
    /// Where it listens now.
    listeners: Vec<SocketAddr>,
    pub(crate) files: ProxyFiles,
    /// Whether `ip_nonlocal_bind` is about to be set for it.
    pub(crate) gets_nonlocal_bind: bool,
}

impl Service {
    /// Looks at the unit with this name, which may be short or an alias.
    pub(crate) async fn named(name: &str) -> Self {
        let name = format!("{}.service", name.trim_end_matches(".service"));
        let names = format!("Id,LoadState,ActiveState,{PROPERTIES}");
        let shown = Properties::read(Some(&name), &names, LIMIT).await.unwrap_or_default();

        let unit = shown.values("Id").next().unwrap_or(&name).to_owned();
        let has_file = || UNIT_DIRS.iter().any(|dir| Path::new(dir).join(&unit).exists());
        Self {
            is_installed: shown
                .values("LoadState")
                .next()
                .map_or_else(has_file, |state| state == "loaded"),
            is_running: matches!(shown.get("ActiveState"), "active" | "reloading"),
            listeners: listeners_of_unit(&unit),
            files: ProxyFiles::of_unit(&unit, &shown),
            gets_nonlocal_bind: false,
            unit,
        }
    }

    pub(crate) fn is_haproxy(&self) -> bool {
        Product::named(&self.unit) == Product::Haproxy
    }

    /// Whether it begins to listen on an address when its host gets it, as BIND does.
    pub(crate) fn follows_addresses(&self) -> bool {
        self.unit == "named.service" || self.files.binds_new_addresses
    }

    /// Where it listens, or would listen once it runs on the holder of `address`.
    pub(crate) fn addresses(&self, address: IpAddr) -> Vec<SocketAddr> {
        let written = self.files.binds.iter().map(|bind| bind.address);
        let written = written.filter(|at| self.listeners.is_empty() || at.ip() == address);
        let all: BTreeSet<_> = written.chain(self.listeners.iter().copied()).collect();
        all.into_iter().collect()
    }

    /// Whether it is an HAProxy that reaches its servers only while its host has `address`, although it also
    /// runs on the backups.
    pub(crate) fn needs_as_source(&self, address: IpAddr) -> bool {
        self.has_as_source(address) && !self.needs(address)
    }

    /// Whether it is an HAProxy that connects to its servers from `address`.
    pub(crate) fn has_as_source(&self, address: IpAddr) -> bool {
        self.files.sources.contains(&address)
    }

    /// A warning if it listens only on other addresses than `address`.
    pub(crate) fn why_unreachable(&self, address: IpAddr) -> Option<String> {
        let all = self.addresses(address);
        let is_reached = |at: &SocketAddr| {
            let follows = self.follows_addresses() && !at.ip().is_loopback();
            follows || takes_clients_of(address, *at)
        };
        if all.is_empty() || all.iter().any(is_reached) {
            return None;
        }

        let list: Vec<_> = all.iter().map(ToString::to_string).collect();
        Some(format!(
            "{} listens only on {}, so clients cannot reach it at {address}",
            self.unit,
            list.join(", ")
        ))
    }

    /// Whether it listens on `address` only because this host had that when it started, as a service does
    /// that binds each address of an interface.
    pub(crate) fn has_bound_by_chance(&self, address: IpAddr) -> bool {
        let is_written = self.files.binds.iter().any(|bind| bind.address.ip() == address);
        let has_own_too = |floating: &SocketAddr| {
            let mut others = self.listeners.iter().filter(|at| at.port() == floating.port());
            others
                .any(|at| at.ip() != address && !at.ip().is_loopback() && !at.ip().is_unspecified())
        };

        let mut floating = self.listeners.iter().filter(|at| at.ip() == address);
        !is_written && self.needs(address) && floating.any(has_own_too)
    }

    /// Whether this port has only a page beside the service, such as statistics.
    pub(crate) fn is_side_page(&self, port: u16) -> bool {
        let mut binds =
            self.files.binds.iter().filter(|bind| bind.address.port() == port).peekable();
        binds.peek().is_some() && binds.all(|bind| bind.is_side_page)
    }

    /// Whether it listens for other machines, or only waits for `address` or for its first start.
    pub(crate) fn has_clients(&self, address: IpAddr) -> bool {
        let all = self.addresses(address);
        let is_taken = |port| listeners().any(|(at, _)| at.port() == port);
        let is_ready = |port| self.is_running || (self.is_haproxy() && !is_taken(port));
        all.iter().any(|at| at.ip() == address || (!at.ip().is_loopback() && is_ready(at.port())))
    }

    /// Whether it is an HAProxy or nginx whose files need `ip_nonlocal_bind` on a host without `address`.
    pub(crate) fn binds_floating(&self, address: IpAddr) -> bool {
        let binds = || self.files.binds.iter();
        let is_covered = |port| {
            let mut wildcards = binds().map(|b| b.address).filter(|at| at.ip().is_unspecified());
            wildcards.any(|at| at.port() == port && at.is_ipv4() == address.is_ipv4())
        };

        // nginx uses one socket for all addresses of a port if any `listen` asks for that.
        let is_nginx = Product::named(&self.unit) == Product::Nginx;
        let mut floating = binds().filter(|b| b.address.ip() == address && !b.is_transparent);
        floating.any(|b| self.is_haproxy() || (is_nginx && !is_covered(b.address.port())))
    }

    /// Whether it runs without listening on `address`, as after a reload that has failed.
    pub(crate) fn runs_without(&self, address: IpAddr) -> bool {
        !self.listeners.is_empty() && self.listeners.iter().all(|at| at.ip() != address)
    }

    /// Whether it can serve `address` only if the host has that address when it starts.
    pub(crate) fn needs(&self, address: IpAddr) -> bool {
        if self.gets_nonlocal_bind || Setting::of(address).is_on() || self.follows_addresses() {
            return false;
        }
        if self.listeners.iter().any(|at| at.ip() == address) && !is_here(address) {
            return false;
        }
        let is_covered = |port| {
            let mut wildcards = self.listeners.iter().filter(|at| at.ip().is_unspecified());
            wildcards.any(|at| at.port() == port && at.is_ipv4() == address.is_ipv4())
        };
        let binds: Vec<_> = self.files.binds.iter().filter(|b| b.address.ip() == address).collect();
        if binds.is_empty() {
            return is_here(address) && self.listeners.iter().any(|at| at.ip() == address);
        }
        // nginx and dnsmasq may use one socket for all addresses instead; HAProxy never does.
        binds
            .iter()
            .any(|b| !b.is_transparent && (self.is_haproxy() || !is_covered(b.address.port())))
    }

    /// Whether an empty connection to this port is known to end at the service itself.
    pub(crate) fn answers_on(&self, port: u16) -> bool {
        let binds: Vec<_> = self.files.binds.iter().filter(|b| b.address.port() == port).collect();
        if !binds.is_empty() {
            return binds.iter().all(|bind| bind.answers);
        }
        let speaks_only_http =
            matches!(Product::named(&self.unit), Product::Apache | Product::WebServer);
        speaks_only_http || (self.unit == "traefik.service" && port == 80)
    }
}

/// Whether clients of `address` reach the listener `at`.
pub(crate) fn takes_clients_of(address: IpAddr, at: SocketAddr) -> bool {
    if !at.ip().is_unspecified() {
        return at.ip() == address;
    }
    if at.is_ipv4() || address.is_ipv6() {
        return at.is_ipv4() == address.is_ipv4();
    }

    // Only the open socket shows whether one of IPv6 also takes IPv4.
    let open = sockdiag::proxy::listeners().unwrap_or_default();
    open.iter().find(|listener| listener.address == at).is_none_or(|found| found.is_dual_stack)
}

/// The names of the services that run on this host.
pub(crate) async fn running_units() -> Vec<String> {
    let arguments = ["list-units", "--type=service", "--state=running", "--plain", "--no-legend"];
    let listed = systemctl(&arguments, LIMIT).await.unwrap_or_default();
    listed.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

fn listeners() -> impl Iterator<Item = (SocketAddr, u32)> {
    sockdiag::listeners(LIMIT).unwrap_or_default().into_iter()
}

fn listeners_of_unit(unit: &str) -> Vec<SocketAddr> {
    let of_processes =
        listeners_of("cgroup", |text| text.split(['/', '\n']).any(|part| part == unit));
    if !of_processes.is_empty() {
        return of_processes;
    }

    // `doctor` has given up root's rights, but the kernel tells anybody in which unit a socket was opened.
    let Ok(cgroup) = Cgroup::of_unit(unit) else { return Vec::new() };
    let all = sockdiag::proxy::listeners().unwrap_or_default();
    all.iter().filter(|one| one.cgroup == Some(cgroup.id)).map(|one| one.address).collect()
}

/// Where Patroni listens, however it was started.
pub(crate) fn listeners_of_patroni() -> Vec<SocketAddr> {
    listeners_of("cmdline", |text| {
        let mut words = text.split(['\0', ' ']).filter_map(|word| word.rsplit('/').next());
        let program = words.find(|word| !word.starts_with("python") && !word.starts_with('-'));
        matches!(program, Some("patroni" | "patroni.py"))
    })
}

/// The TCP listeners of the processes whose `file` below /proc is wanted. Only root sees them all.
fn listeners_of(file: &str, is_wanted: impl Fn(&str) -> bool) -> Vec<SocketAddr> {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|e| e.path());
    let mut open = BTreeSet::new();
    for process in entries(Path::new("/proc")) {
        if fs::read_to_string(process.join(file)).is_ok_and(|text| is_wanted(&text)) {
            open.extend(entries(&process.join("fd")).filter_map(|fd| fs::read_link(fd).ok()));
        }
    }
    let own =
        listeners().filter(|(_, inode)| open.contains(Path::new(&format!("socket:[{inode}]"))));
    own.map(|(at, _)| at).collect()
}
