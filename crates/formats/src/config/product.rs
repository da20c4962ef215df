//! What vipd knows about particular programs. It recognises them by the names of their units.

use super::{Proxy, ProxyKind};

/// A kind of program behind the addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Product {
    /// HAProxy.
    Haproxy,
    /// nginx.
    Nginx,
    /// The Apache web server.
    Apache,
    /// Another server that speaks only HTTP.
    WebServer,
    /// A proxy that may speak HTTP or forward TCP.
    OtherProxy,
    /// `PgBouncer`.
    Pooler,
    /// A DNS server.
    Dns,
    /// A server with data that a kill could damage.
    Database,
    /// Anything else.
    Unknown,
}

/// The first match counts, so `haproxy@postgres` is HAProxy.
const NAMES: [(Product, &[&str]); 8] = [
    (Product::Haproxy, &["haproxy", "hapee"]),
    (Product::Nginx, &["nginx", "openresty"]),
    (Product::Apache, &["apache2", "httpd"]),
    (Product::WebServer, &["caddy", "varnish"]),
    (Product::OtherProxy, &["envoy", "traefik"]),
    (Product::Pooler, &["pgbouncer"]),
    (Product::Dns, &["dns", "named", "unbound"]),
    (
        Product::Database,
        &["postgres", "patroni", "mysql", "mariadb", "redis", "valkey", "mongo", "etcd"],
    ),
];

/// Programs that are named after a database, and only stand beside one.
const BESIDE_DATABASES: [&str; 8] =
    ["exporter", "router", "proxy", "pool", "maxscale", "mongos", "sentinel", "postgrest"];

impl Product {
    /// The product that a unit or a program with this name runs.
    pub fn named(name: &str) -> Self {
        let found = NAMES.iter().find(|(_, words)| words.iter().any(|word| name.contains(word)));
        found.map_or(Self::Unknown, |(product, _)| *product)
    }

    /// Whether the unit with this name is a database server itself.
    pub fn is_database_server(unit: &str) -> bool {
        Self::named(unit) == Self::Database
            && !BESIDE_DATABASES.iter().any(|word| unit.contains(word))
    }

    /// The settings that end its long connections before a drain has to.
    pub const fn connection_age(self) -> &'static str {
        match self {
            Self::Haproxy => {
                "give HAProxy a short `timeout http-keep-alive`, or `option httpclose` for busy \
                 clients. In TCP mode, limit their age in the client's pool"
            }
            Self::Nginx => {
                "give nginx a `keepalive_time` and a `keepalive_timeout` below the time of the \
                 drain. Before nginx 1.19.10, lower `keepalive_requests` in place of the first"
            }
            Self::Apache => "lower Apache's `MaxKeepAliveRequests` and `KeepAliveTimeout`",
            Self::Pooler => "set `client_idle_timeout`, or limit their age in the client's pool",
            Self::WebServer | Self::OtherProxy | Self::Dns | Self::Database | Self::Unknown => {
                "limit their age in the proxy or in the client's pool"
            }
        }
    }

    /// The setting that limits its clients.
    pub const fn limit(self) -> &'static str {
        match self {
            Self::Haproxy => "`maxconn`",
            Self::Nginx => "`worker_connections` and `worker_rlimit_nofile`",
            Self::Apache => "`MaxRequestWorkers`",
            Self::Pooler => "`max_client_conn`",
            Self::WebServer | Self::OtherProxy | Self::Dns | Self::Database | Self::Unknown => {
                "its limit of connections, or of open files (`LimitNOFILE=`)"
            }
        }
    }
}

impl Proxy {
    /// Its systemd unit, unless it is a command.
    pub fn unit(&self) -> Option<&str> {
        if let ProxyKind::Unit(unit) = &self.what { Some(unit) } else { None }
    }

    /// Whether vipd knows what its clients do. Postfix needs no rule of its own, and so is no product.
    pub(super) fn is_known(&self) -> bool {
        self.product() != Product::Unknown
            || self.unit().is_some_and(|unit| unit.contains("postfix"))
    }

    /// Whether it is the unit of a database server, whose files an operator may be at work on.
    pub fn is_database_server(&self) -> bool {
        self.unit().is_some_and(Product::is_database_server)
    }

    /// Which program the proxy is.
    pub fn product(&self) -> Product {
        match &self.what {
            ProxyKind::Unit(unit) => Product::named(unit),
            ProxyKind::Command { argv, .. } => {
                Product::named(argv.first().map_or("", String::as_str))
            }
        }
    }
}
