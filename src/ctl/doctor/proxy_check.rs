//! Finds proxies that no check tests, and writes a check that works on this host.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::config::{Config, Group, Http, Postgresql, Probe, lint};
use crate::io::check::Prober;
use crate::io::system::file;

use super::{Diagnosis, Verdict};

/// How long the proxy may take to answer.
const LIMIT: Duration = Duration::from_millis(500);
/// The port of the proxy if its configuration does not show it.
const PORT: u16 = 80;

/// A warning if a proxy could hang and go on holding the address.
pub async fn untested_proxy(config: &Config) -> Option<Diagnosis> {
    let mut groups: Vec<_> = config.untested_proxies().collect();
    let mut tests = "no check tests";
    if groups.is_empty() {
        (groups, tests) = (config.proxies_tested_by_tcp().collect(), "only `tcp` checks test");
    }
    let lines = check_of(config, groups.first()?).await?;
    let names: Vec<_> = groups.iter().map(|group| group.name.as_str()).collect();
    let text = format!(
        "{tests} the proxy of {}: if it hangs, its host keeps the address, and clients get no answer",
        names.join(" and ")
    );
    let fix = format!(
        "add a check of what clients do to the file on all hosts, and reload:\n{}",
        lines.trim_end()
    );
    Some(Diagnosis::new("check", Verdict::Warning, text).fix(fix))
}

/// The lines of a check for the first proxy that no check tests; `None` if there is none. If the
/// proxy runs on this host, it passes the check.
pub async fn missing_check(config: &Config) -> Option<String> {
    check_of(config, config.untested_proxies().next()?).await
}

async fn check_of(config: &Config, group: &Group) -> Option<String> {
    let haproxy = group.proxy.as_ref()?.config.as_deref();
    let text = haproxy.and_then(|path| file::read_text(path, file::STATE).ok());
    let port = text.as_deref().and_then(lint::haproxy_port);
    let socket = text.as_deref().and_then(lint::haproxy_socket);
    let check = working_check(port.unwrap_or(PORT), socket).await;
    let mut lines = format!("[[check]]\n{check}\n");
    if config.groups.len() > 1 {
        let _ = writeln!(lines, "groups = [\"{}\"]", group.name);
    }
    Some(lines)
}

/// The check that says most about what answers on this port, or else one of the `socket` of HAProxy.
async fn working_check(port: u16, socket: Option<String>) -> String {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let answers = async |probe: Probe| Prober::new(&probe).probe(LIMIT).await.is_ok();
    let url = format!("http://{address}/");
    let http = Http { urls: vec![url.clone()], ..Http::default() };
    if answers(Probe::Http(http)).await {
        return format!("http = \"{url}\"");
    }
    if answers(Probe::Postgresql(Postgresql::without_login(address, "postgres", "postgres"))).await
    {
        return format!("postgresql = \"{address}\"");
    }
    if let Some(socket) = socket {
        return format!(
            "# If vipd may not use this socket: `usermod -a -G haproxy vipd`, then\n\
             # `systemctl restart vipd`.\nhaproxy = \"{socket}\""
        );
    }
    format!(
        "# Fails if the proxy accepts no connections. To notice one that hangs, too, test what\n\
         # clients do, with `http`, `postgresql` or a script (`run`).\ntcp = \"{address}\""
    )
}
