//! The sections of the file. Each module declares the keys of a section, the public type that they
//! become, and `build`, which makes that type from a file without errors.

pub(super) mod attach;
pub(super) mod bgp;
pub(super) mod check;
pub(super) mod cluster;
pub(super) mod fence;
pub(super) mod group;
pub(super) mod hook;
pub(super) mod http;
pub(super) mod proxy;
pub(super) mod routing;
pub(super) mod sessions;
pub(super) mod tls;
pub(super) mod watchdog;

/// What a declaration of keys needs.
mod prelude {
    pub(super) use std::net::{IpAddr, Ipv6Addr, SocketAddr};
    pub(super) use std::path::PathBuf;
    pub(super) use std::time::Duration;

    pub(super) use toml::de::{DeTable, DeValue};

    pub(super) use crate::config::diag::Span;
    pub(super) use crate::config::form::{
        AGENT, ANY_UNIT, BODY, CREDENTIAL, DESTINATION, HOST, INTERFACE, LABEL, LINK_LOCAL, LISTEN,
        NAME, NETWORK, NODE_IP, NODE_IP6, PATH, SECRET, SOCKET, UNIT, URL, USER, VIRTUAL, VOTER_IP,
        WORD,
    };
    pub(super) use crate::config::table::Kind::{self, Bool, Choice, Text};
    pub(super) use crate::config::table::{
        HOUR, Key, MINUTE, Table, int, key, list, table, tables, time,
    };
    pub(super) use crate::config::value::{
        At, Field, List, Map, Setting, Slot, Toml, Value, words,
    };
}

use bgp::{BGP, BgpKeys};
use check::{CHECK, CheckKeys};
use cluster::{CLUSTER, ClusterKeys, NODE, NodeKeys, WITNESS, WitnessKeys};
use fence::{FENCING, FencingKeys};
use group::{GROUP, GroupKeys};
use hook::{HOOK, HookKeys};
use http::{HTTP, HttpKeys};
use prelude::*;
use sessions::{SESSIONS, SessionsKeys};
use watchdog::{WATCHDOG, WatchdogKeys};

const PRIORITY: Kind = int(1, 255);
static NODE_NAME: Kind = Text(&HOST);
const NODES: Kind = list(&NODE_NAME, 1, 16);
/// Internal indexes of groups have 16 bits.
const MANY: usize = 65_535;

table! {
    /// One file, byte-identical on every node.
    static FILE = "the file";
    struct FileKeys {
        /// Settings that all nodes share.
        cluster: Option<ClusterKeys> =
            key("cluster", Kind::Table(&CLUSTER)).required().example(r#"{ name = "lb" }"#);
        /// The hosts that run vipd, the preferred one first.
        nodes: Vec<NodeKeys> = key("node", tables(&NODE, 16))
            .required().example(r#"[{ name = "hap1", address = "192.168.34.132" }]"#);
        /// Hosts that only vote, for `safety = "lease"`.
        witnesses: Vec<WitnessKeys> = key("witness", tables(&WITNESS, 8))
            .default("[]").example(r#"[{ name = "tie", address = "192.168.34.140" }]"#);
        /// Addresses that move together, and their proxy.
        groups: Vec<GroupKeys> = key("group", tables(&GROUP, MANY))
            .required()
            .example(r#"[{ name = "postgres", vrid = 85, addresses = ["192.168.34.85/24"] }]"#);
        /// When a node's power is cut, and how.
        fencing: Option<FencingKeys> = key("fencing", Kind::Table(&FENCING))
            .otherwise("the defaults below").example(r#"{ action = "off" }"#);
        /// Checks that decide whether a node can serve.
        checks: Vec<CheckKeys> = key("check", tables(&CHECK, 1000))
            .default("[]").example(r#"[{ tcp = "127.0.0.1:5000" }]"#);
        /// Scripts and webhooks that are called for events.
        hooks: Vec<HookKeys> = key("hook", tables(&HOOK, 1000))
            .default("[]").example(r#"[{ run = ["/etc/vipd/notify"] }]"#);
        /// PostgreSQL servers on which the sessions of a failed host are ended.
        sessions: Option<SessionsKeys> = key("sessions", Kind::Table(&SESSIONS))
            .otherwise("none are ended").example(r#"{ servers = ["192.168.34.140:5432"] }"#);
        /// The hardware watchdog of each node.
        watchdog: Option<WatchdogKeys> = key("watchdog", Kind::Table(&WATCHDOG))
            .otherwise("no watchdog").example(r#"{ device = "/dev/watchdog0" }"#);
        /// Metrics, health checks and a status page.
        http: Option<HttpKeys> = key("http", Kind::Table(&HTTP))
            .otherwise("no HTTP port is open").example("{ port = 8113 }");
        /// How the groups with `bgp = true` are announced.
        bgp: Option<BgpKeys> = key("bgp", Kind::Table(&BGP)).otherwise("no BGP")
            .example(r#"{ as = 65100, peers = [{ address = "10.1.1.1", as = 65000 }] }"#);
    }
}

impl FileKeys {
    /// The number of voters.
    pub(super) fn voters(&self) -> usize {
        self.nodes.len() + self.witnesses.len()
    }

    /// The additional addresses of all voters.
    pub(super) fn paths(&self) -> impl Iterator<Item = &At<IpAddr>> {
        let nodes = self.nodes.iter().map(|n| &n.paths);
        nodes.chain(self.witnesses.iter().map(|w| &w.paths)).flat_map(Field::entries)
    }
}
