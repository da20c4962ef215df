//! `[http]`: metrics, health checks and a status page.

use super::prelude::*;

table! {
    /// Metrics for Prometheus, a health check for each group, and a status page. Everybody who can
    /// reach the port can read them, but not change anything. Without this table, vipd serves
    /// none of them.
    static HTTP = "[http]";
    struct HttpKeys {
        /// TCP port, the same on every node.
        port: Field<u16> = key("port", int(1, 65_535)).required().example("8113");
        /// The address to listen on: "127.0.0.1" for programs on the host itself, "0.0.0.0" or "::"
        /// for every address.
        address: Field<IpAddr> = key("address", Text(&LISTEN))
            .otherwise("the node's own `address`").example("127.0.0.1");
        /// Whether `/metrics` also has the names of the keepalived exporter, for dashboards and
        /// alerts that use them.
        keepalived_names: Field<bool> =
            key("keepalived-names", Bool).default("false").example("true");
    }
}

impl HttpKeys {
    pub(in crate::config) fn build(&self) -> HttpServer {
        HttpServer {
            port: self.port.value(),
            address: self.address.get(),
            keepalived_names: self.keepalived_names.value(),
        }
    }
}

/// Metrics, health checks and a status page. Everybody who can reach the port can read them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpServer {
    /// The port.
    pub port: u16,
    /// The address to listen on; `None` for the node's own address.
    pub address: Option<IpAddr>,
    /// Whether the metrics also have the names of the keepalived exporter.
    pub keepalived_names: bool,
}
