//! Finds services that no check tests, and proposes checks that ask a proxy itself rather than the
//! application behind it.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use crate::config::{Config, Group, Postgresql, Probe, ProxyKind, Run};
use crate::io::check::{ProbeError, Prober};

use super::proxy_files::ProxyFiles;
use super::{Diagnosis, Verdict};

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

    /// A request that `unit` answers by itself. For an unknown unit, only a try can confirm it.
    pub(crate) fn request(unit: &str, at: SocketAddr) -> Self {
        if unit.starts_with("pgbouncer") {
            // Its console needs no database server.
            let probe = Probe::Postgresql(Postgresql::without_login(at, "pgbouncer", "pgbouncer"));
            let keys =
                format!("postgresql = \"{at}\"\nuser = \"pgbouncer\"\ndatabase = \"pgbouncer\"");
            Self { probe, keys }
        } else if at.port() == 53 || ["dns", "named", "unbound"].iter().any(|n| unit.contains(n)) {
            Self { probe: Probe::Dns(at), keys: format!("dns = \"{at}\"") }
        } else {
            Self { probe: Probe::WebServer(at), keys: format!("web-server = \"{at}\"") }
        }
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

/// How to add a check where none was found that notices a hung proxy.
pub(crate) const fn advice(is_haproxy: bool) -> &'static str {
    if is_haproxy {
        "[[check]]\n\
         # HAProxy needs `stats socket /run/haproxy/admin.sock mode 660 group haproxy` under `global`,\n\
         # and vipd needs `usermod -a -G haproxy vipd` and a restart.\n\
         haproxy = \"/run/haproxy/admin.sock\""
    } else {
        "[[check]]\n\
         # This is an example. Write the port of your service, and the kind of check that it\n\
         # answers: `web-server`, `http`, `dns`, `postgresql` or a script (`run`).\n\
         web-server = \"127.0.0.1:80\""
    }
}

/// A warning if a group has neither a proxy nor a check.
pub(super) fn nothing_watched(config: &Config) -> Option<Diagnosis> {
    let groups = config.groups.iter().filter(|group| !config.watches(group));
    let names: Vec<_> = groups.map(|group| group.name.as_str()).collect();
    let text = format!(
        "nothing is watched for {}: if the service fails, its host keeps the address, and clients \
         get no answer",
        names.join(" and ")
    );
    let fix = "give the group a `proxy`, such as `proxy = { unit = \"nginx.service\" }`, or add a \
               `[[check]]`";
    (!names.is_empty()).then(|| Diagnosis::new("check", Verdict::Warning, text).fix(fix))
}

/// A warning if a proxy could hang and go on holding the address.
pub async fn untested_proxy(config: &Config) -> Option<Diagnosis> {
    let mut groups: Vec<_> = config.untested_proxies().collect();
    let mut tests = "no check tests";
    if groups.is_empty() {
        (groups, tests) = (config.proxies_tested_by_tcp().collect(), "only `tcp` checks test");
    }
    let group = groups.first()?;
    let mut lines = check_of(group).await?;
    if config.groups.len() > 1 {
        let _ = write!(lines, "\ngroups = [\"{}\"]", group.name);
    }
    let names: Vec<_> = groups.iter().map(|group| group.name.as_str()).collect();
    let text = format!(
        "{tests} the proxy of {}: if it hangs, its host keeps the address, and clients get no answer",
        names.join(" and ")
    );
    let fix = format!("add a check of the proxy to the file on all hosts, and reload:\n{lines}");
    Some(Diagnosis::new("check", Verdict::Warning, text).fix(fix))
}

/// The lines of a check that notices when the proxy of `group` hangs.
async fn check_of(group: &Group) -> Option<String> {
    let proxy = group.proxy.as_ref()?;
    let unit = if let ProxyKind::Unit(unit) = &proxy.what { unit } else { "" };
    let haproxy = proxy.config.as_deref();
    let files = haproxy.map_or_else(|| ProxyFiles::of_unit(unit), ProxyFiles::of_haproxy);
    if let Some(socket) = &files.socket {
        return Some(format!("[[check]]\n{}", Proposal::haproxy(socket).keys));
    }
    for at in files.binds.iter().filter(|bind| bind.answers).map(|bind| local(bind.address)) {
        let check = Proposal::request(unit, at);
        let is_held = proxy.run == Run::Active && group.addresses.iter().any(|a| a.ip == at.ip());
        if is_held || (at.ip().is_loopback() && check.passes().await) {
            return Some(format!("[[check]]\n{}", check.keys));
        }
    }
    Some(advice(haproxy.is_some()).to_owned())
}
