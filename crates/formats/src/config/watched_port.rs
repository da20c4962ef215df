//! The TCP port on which the client probe asks for a group's service.

use super::{Check, Config, Effect, Probe, Product};

const DNS: u16 = 53;
const POSTGRESQL: u16 = 5432;

/// That port, and where it comes from.
#[derive(Clone, Copy, Debug)]
pub struct WatchedPort<'a> {
    /// Its number.
    pub port: u16,
    /// The check that passes while the service runs.
    pub check: &'a Check,
    /// What that check says about the clients.
    pub kind: PortKind,
}

/// What is known about the service on a [`WatchedPort`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    /// The file names the port as that of the clients.
    Named,
    /// A check connects to it. The program there may serve only the loopback address.
    Checked,
    /// A name server, whose clients may need only UDP.
    NameServer,
    /// PostgreSQL, whose role the address follows. Its clients may come through a pooler instead.
    Database,
}

impl Config {
    /// The port of the group's first check that names one, or that connects as clients do.
    pub fn checked_port(&self, group: &str) -> Option<u16> {
        self.checks_of(group).find_map(|check| check.what.client_port())
    }

    /// The port that the clients of a group use, as far as the file shows.
    pub fn client_port(&self, group: &str) -> Option<u16> {
        self.watched_port(group).map(|watched| watched.port)
    }

    /// The [checked port](Self::checked_port), or else the usual one of a name server or of PostgreSQL.
    pub fn watched_port<'a>(&'a self, group: &'a str) -> Option<WatchedPort<'a>> {
        let has_role = || self.checks_of(group).any(|check| check.effect == Effect::Role);
        let checked = self.checks_of(group).find_map(|check| {
            let port = check.what.client_port()?;
            let kind = if matches!(check.what, Probe::Progress(_)) {
                PortKind::Named
            } else if matches!(check.what, Probe::Postgresql(_)) && has_role() {
                PortKind::Database
            } else {
                PortKind::Checked
            };
            Some(WatchedPort { port, check, kind })
        });
        checked.or_else(|| self.checks_of(group).find_map(|check| self.usual_port(group, check)))
    }

    /// Behind another kind of proxy, such a check asks something that the proxy needs.
    fn usual_port<'a>(&self, group: &str, check: &'a Check) -> Option<WatchedPort<'a>> {
        let is_name_server =
            matches!(check.what, Probe::Dns(at) if at.ip().is_loopback() && at.port() == DNS);
        let is_own_patroni = matches!(&check.what, Probe::Patroni(http) if http.urls.len() == 1);
        let (port, kind, product) = if is_name_server {
            (DNS, PortKind::NameServer, Product::Dns)
        } else if is_own_patroni && check.effect == Effect::Role {
            (POSTGRESQL, PortKind::Database, Product::Database)
        } else {
            return None;
        };

        let proxy = self.groups.iter().find(|one| one.name == group)?.proxy.as_ref();
        let is_service = proxy.is_none_or(|it| [product, Product::Unknown].contains(&it.product()));
        is_service.then_some(WatchedPort { port, check, kind })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usual_port_is_watched_only_if_no_check_shows_one_and_no_other_proxy_serves() {
        const NAMES: &str = "[[check]]\ndns = '127.0.0.1:53'\n";
        const PRIMARY: &str = "[[check]]\npatroni = ['http://127.0.0.1:8008']\n";
        const REQUIRED: &str = "effect = 'require'\n";

        for (parts, expected) in [
            (&[NAMES][..], Some((53, PortKind::NameServer))),
            (&["proxy = { unit = 'dnsmasq.service' }\n", NAMES], Some((53, PortKind::NameServer))),
            (&["proxy = { unit = 'haproxy.service' }\n", NAMES], None),
            (&[NAMES, "[[check]]\ntcp = '127.0.0.1:80'\n"], Some((80, PortKind::Checked))),
            (&["[[check]]\ndns = '127.0.0.1:5353'\n"], None),
            (&["[[check]]\ndns = '192.0.2.53:53'\n"], None),
            (&[PRIMARY, REQUIRED], Some((5432, PortKind::Database))),
            (
                &[PRIMARY, REQUIRED, "[[check]]\npostgresql = '127.0.0.1:5433'\n"],
                Some((5433, PortKind::Database)),
            ),
            (&["proxy = { unit = 'pgbouncer.service' }\n", PRIMARY, REQUIRED], None),
            (&[PRIMARY, "effect = 'warn'\n"], None),
        ] {
            let text = format!(
                "cluster = {{ name = 'lb' }}\n[[node]]\nname = 'a'\naddress = '10.0.0.1'\n\
                 [[group]]\nname = 'lb'\nvrid = 1\naddresses = ['10.0.0.9/24']\n{}",
                parts.concat()
            );
            let (config, _) = crate::config::parse(&text).unwrap();
            let found = config.watched_port("lb").map(|watched| (watched.port, watched.kind));
            assert_eq!(found, expected, "{text}");
        }
    }
}
