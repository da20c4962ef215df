//! Converts keepalived's files of all hosts into one `vipd.toml`, and reports the result for each
//! setting. PURE.
//!
//! `syntax` splits the text into statements, `host` reads the settings of one host, and `probe`
//! recognizes common scripts. `merge` creates the groups, `checks_and_hooks` the checks and hooks,
//! and `write` the file.

mod checks_and_hooks;
mod host;
mod interfaces;
mod merge;
mod notes;
mod probe;
mod syntax;
mod write;

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::api::output::{Finding, Verdict};

use merge::Node;
use notes::Notes;
pub use syntax::Include;

/// keepalived's file of one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The name of the host.
    pub host: String,
    /// The host's own address; `None` if it must be found in the files.
    pub address: Option<IpAddr>,
    /// Whether the host keeps running keepalived for now. Then it becomes a router, not a node.
    pub keeps_keepalived: bool,
    /// The file name for the report.
    pub name: String,
    /// The content of the file.
    pub text: String,
}

/// The result of a conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// The text of `vipd.toml`.
    pub toml: String,
    /// The password files that `vipd.toml` names: path and content.
    pub secrets: Vec<(String, String)>,
    /// The result for each setting.
    pub findings: Vec<Finding>,
}

/// The reason why the files could not be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// The files do not contain the own address of these hosts. Each comes with one of its virtual
    /// addresses, which shows the network of the host.
    #[error("the files do not contain the address of a host")]
    UnknownAddresses(Vec<(String, Option<IpAddr>)>),
    /// All hosts keep keepalived.
    #[error("all hosts are listed with --keep, so no host is left for vipd: leave one out")]
    NoNodes,
    /// No file contains a virtual router.
    #[error("no file has a vrrp_instance with an address")]
    NoGroups(Vec<Finding>),
}

/// Converts the files. `dir` is the directory for `vipd.toml` and its password files.
///
/// # Errors
/// See [`ImportError`].
pub fn import(sources: &[Source], dir: &str, include: &Include<'_>) -> Result<Import, ImportError> {
    let mut notes = Notes::default();
    let files = sources.iter().map(|source| {
        let (statements, errors) =
            syntax::read(&source.host, (&source.name, &source.text), include);
        notes.syntax_errors(errors);
        host::read(&statements, &mut notes)
    });
    let files: Vec<_> = files.collect();
    let hosts = with_addresses(sources, files)?;
    if hosts.iter().all(|node| node.keeps_keepalived) {
        return Err(ImportError::NoNodes);
    }
    let virtual_routers = merge::virtual_routers(&hosts, &mut notes);
    let mut groups: Vec<_> = virtual_routers
        .into_iter()
        .filter_map(|members| Some((merge::merge(&hosts, &members, &mut notes)?, members)))
        .collect();
    if groups.is_empty() {
        return Err(ImportError::NoGroups(notes.0));
    }
    merge::align_syncs(&mut groups, &mut notes);
    let checks = checks_and_hooks::checks(&hosts, &groups, &mut notes);
    let hooks = checks_and_hooks::hooks(&groups, &mut notes);
    let groups: Vec<_> = groups.into_iter().map(|(group, _)| group).collect();
    let (toml, secrets) = write::file(&hosts, &groups, &checks, &hooks, dir);
    // Many findings are the same for several files or groups. They are reported once.
    let mut known = BTreeSet::new();
    let mut findings = notes.0;
    findings.retain(|f| f.verdict == Verdict::Ok || known.insert(f.text.clone()));
    Ok(Import { toml, secrets, findings })
}

/// Adds the own address of each host: the given one, or the one in its file.
fn with_addresses(sources: &[Source], files: Vec<host::Host>) -> Result<Vec<Node>, ImportError> {
    let own = |source: &Source, host: &host::Host| {
        let mut sources =
            host.instances.iter().flat_map(|instance| instance.sources.iter().copied());
        source.address.or_else(|| sources.find(IpAddr::is_ipv4)).or_else(|| sources.next())
    };
    let mut addresses: Vec<_> = sources.iter().zip(&files).map(|(s, h)| own(s, h)).collect();
    let peers = files.iter().flat_map(|host| &host.instances).flat_map(|i| &i.peers).copied();
    let unknown: BTreeSet<_> = peers.filter(|ip| !addresses.contains(&Some(*ip))).collect();
    let missing = addresses.iter().filter(|address| address.is_none()).count();
    // If one host has no address, and one peer address has no host, they belong together.
    if let (1, 1, Some(ip)) = (missing, unknown.len(), unknown.first()) {
        for address in &mut addresses {
            *address = address.or(Some(*ip));
        }
    }
    let mut hosts = Vec::new();
    let mut missing = Vec::new();
    for ((source, host), address) in sources.iter().zip(files).zip(addresses) {
        let Some(address) = address else {
            let mut all = host.instances.iter().flat_map(|instance| &instance.addresses);
            missing.push((source.host.clone(), all.next().map(|address| address.ip)));
            continue;
        };
        let mut sources =
            host.instances.iter().flat_map(|instance| instance.sources.iter().copied());
        let address6 = sources.find(|ip| ip.is_ipv6() && address.is_ipv4());
        let (name, keeps_keepalived) = (source.host.clone(), source.keeps_keepalived);
        hosts.push(Node { name, address, address6, keeps_keepalived, host });
    }
    if missing.is_empty() { Ok(hosts) } else { Err(ImportError::UnknownAddresses(missing)) }
}
