//! Parses the configuration. PURE: takes the text, and returns a [`Config`] or all mistakes.
//!
//! A [`Config`] is always valid. `sections` declares every key once, with the means of `table`.
//! [`parse`] has four steps: `walk` checks each value against its declaration, `value` reads the
//! values with their places, `rules` compares them with each other, and each section builds its part
//! of the [`Config`]. [`schema()`], [`reference()`] and [`changes()`] follow from the same declarations.

mod allowed;
mod body;
mod build;
mod changes;
mod diag;
mod digest;
pub mod edit;
mod explain;
mod form;
mod former_keys;
mod graceful;
mod host;
mod lease;
pub mod lint;
mod local;
mod product;
pub mod redact;
mod rules;
mod schema;
mod secrets;
mod sections;
mod syntax;
mod table;
pub mod times;
mod value;
mod virtual_mac;
mod walk;
mod watched_port;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use toml::de::DeTable;

pub use allowed::Script;
pub use body::Body;
pub use changes::{Change, changes};
pub use diag::{Diagnostic, Severity, Span, position, render};
pub use digest::name_id;
pub use form::{PasswordError, is_host_name, password};
pub use graceful::Graceful;
pub use host::HostError;
pub use lease::{Lease, Member, Voter};
pub use product::Product;
pub use rules::same_host;
pub use schema::{manual, reference, schema};
pub use secrets::{is_secret, json_without_secrets, without_secrets};
pub use sections::attach::Attach;
pub use sections::bgp::{Bgp, BgpPeer};
pub use sections::check::SHORTEST_HANG;
pub use sections::check::{
    Check, Effect, EffectKind, Http, Postgresql, Probe, ServerRole, UnitProgress, check_kinds,
};
pub use sections::cluster::{Node, Witness};
pub use sections::fence::{
    Device, FenceAction, Fencing, KDUMP, PING_TEST, POWER_TIMEOUT, Secret, SecretSource, When,
};
pub use sections::group::{Address, Announce, Checksum, Group, Router, Safety, Transport};
pub use sections::hook::{Hook, HookKind, On, Style};
pub(crate) use sections::http::HttpServer;
pub use sections::proxy::{Proxy, ProxyKind, Run};
pub use sections::routing::{Net, Route, RouteKind, Rule};
pub use sections::sessions::{Sessions, Tls};
pub use sections::tls::{Identity, TlsClient, Trust};
pub use sections::watchdog::Watchdog;
pub use sections::{check::Subject, fence::TICK};
pub use virtual_mac::VirtualMac;
pub use watched_port::{PortKind, WatchedPort};

/// The maximum size of a file, in bytes.
const LONGEST: usize = 4 << 20;

/// Parses a configuration file. Returns the configuration with the warnings, in the order of the
/// file.
///
/// # Errors
/// All mistakes and warnings, in the order of the file. At least one is an error.
pub fn parse(text: &str) -> Result<(Config, Vec<Diagnostic>), Vec<Diagnostic>> {
    if text.len() > LONGEST {
        return Err(vec![Diagnostic::error(0..0, "the file is longer than 4 MiB")]);
    }
    let (written, syntax) = DeTable::parse_recoverable(text);
    let doc = former_keys::renamed(written.get_ref());
    let mut walk = walk::Walk { text, broken: !syntax.is_empty(), found: Vec::new() };
    walk.table(&sections::FILE, &doc, &(0..0));
    let mut found = walk.found;
    let file = sections::FileKeys::new(0..0, &doc);
    if syntax.is_empty() {
        found.extend(rules::check(&file));
    } else {
        found = syntax::beside(syntax, found, text);
    }
    let mut found: Vec<_> = found.into_iter().map(|d| d.fit(text)).collect();
    found.sort_by_key(|d| (d.span.start, d.severity));
    let is_valid = found.iter().all(|d| d.severity == Severity::Warning);
    let graceful_keys = file.groups.iter().map(|g| Some(g.graceful.given()?.at.clone())).collect();
    let Some(mut config) = is_valid.then(|| file.build()).flatten() else { return Err(found) };
    config.hashes = digest::FileHashes::new(written.get_ref(), &config);
    found.extend(graceful::warnings(&config, graceful_keys));
    Ok((config, found))
}

/// One cluster's configuration, the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The cluster's name.
    pub cluster: String,
    /// File with the cluster's key. It always exists if [`Config::needs_lease`].
    pub secret: Option<PathBuf>,
    /// Port between the hosts: UDP for votes, TCP for configuration files.
    pub port: u16,
    /// The terms of the majority lease.
    pub lease: Lease,
    /// How long a silent host keeps its vote; `None` with `voters = "fixed"`.
    pub voter_timeout: Option<std::time::Duration>,
    /// The hosts that run vipd, in the order of the file.
    pub nodes: Vec<Node>,
    /// Hosts that only vote, in the order of the file.
    pub witnesses: Vec<Witness>,
    /// The groups of virtual addresses, in the order of the file.
    pub groups: Vec<Group>,
    /// When a node's power is cut, and how.
    pub fencing: Fencing,
    /// The checks, in the order of the file.
    pub checks: Vec<Check>,
    /// The hooks, in the order of the file.
    pub hooks: Vec<Hook>,
    /// The servers on which the sessions of a failed host are ended.
    pub sessions: Option<Sessions>,
    /// The hardware watchdog.
    pub watchdog: Option<Watchdog>,
    /// Metrics, health checks and a status page.
    pub http: Option<HttpServer>,
    /// The BGP speaker.
    pub bgp: Option<Bgp>,
    built_in_checks: Vec<Check>,
    /// To compare the file with that of another host.
    hashes: digest::FileHashes,
    /// The value of every key, for [`changes()`].
    settings: Arc<value::Setting>,
}

impl Config {
    /// All files with keys and passwords that the configuration names, each once.
    pub fn secret_files(&self) -> Vec<&Path> {
        let groups = self.groups.iter().filter_map(|group| group.password_file.as_deref());
        let hooks = self.hooks.iter().filter_map(|hook| match &hook.what {
            HookKind::Post { token_file, .. } => token_file.as_deref(),
            HookKind::Run { .. } => None,
        });
        let devices = self.nodes.iter().flat_map(|node| &node.fence).flat_map(|d| &d.secrets);
        let devices = devices.filter_map(Secret::file).chain(self.reach_secrets());
        let all = self.secret.as_deref().into_iter().chain(groups).chain(self.database_passwords());
        let mut all: Vec<_> = all.chain(hooks).chain(devices).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The files with secrets for clouds and BGP routers.
    pub fn reach_secrets(&self) -> impl Iterator<Item = &Path> {
        let agents = self.groups.iter().flat_map(|group| &group.attach).flat_map(|a| &a.secrets);
        agents.filter_map(Secret::file).chain(self.bgp_passwords().map(PathBuf::as_path))
    }

    /// The TLS settings of checks and webhooks that name files.
    pub fn tls_with_files(&self) -> impl Iterator<Item = &TlsClient> {
        let checks = self.checks.iter().filter_map(|check| check.what.tls());
        let hooks = self.hooks.iter().filter_map(|hook| match &hook.what {
            HookKind::Post { tls, .. } => Some(tls),
            HookKind::Run { .. } => None,
        });
        let has_files =
            |tls: &&TlsClient| tls.identity.is_some() || matches!(tls.trust, Trust::File(_));
        checks.chain(hooks).filter(has_files)
    }

    /// The files with passwords for PostgreSQL.
    pub fn database_passwords(&self) -> impl Iterator<Item = &Path> {
        let checks = self.checks.iter().filter_map(|check| {
            let Probe::Postgresql(probe) = &check.what else { return None };
            probe.password_file.as_deref()
        });
        self.sessions.iter().filter_map(|s| s.password_file.as_deref()).chain(checks)
    }
}
