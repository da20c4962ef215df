//! `[group.proxy]`: the proxy behind the addresses.

use super::prelude::*;

table! {
    /// The proxy behind the addresses: either a `unit` or a `command`.
    static PROXY = "[group.proxy]";
    struct ProxyKeys {
        /// A systemd unit to watch, start and stop. Several groups may name it, unless `run` is "active".
        unit: Field<String> = key("unit", Text(&UNIT)).example("haproxy.service");
        /// A program and its arguments to run in the foreground; no shell.
        command: List<String> = key("command", list(&Text(&WORD), 1, 256))
            .example(r#"["/usr/sbin/haproxy", "-db", "-f", "/etc/haproxy/haproxy.cfg"]"#);
        /// User that runs `command`.
        user: Field<String> = key("user", Text(&USER))
            .otherwise("vipd-commands in the package, or nobody if vipd runs as root")
            .example("haproxy");
        /// "always": on every node all the time. "active": only on the holder, which starts it after
        /// it has added the addresses and the old holder has stopped it. Clients wait for both,
        /// and the gap that vipd reports for a move does not include them.
        run: Field<Run> = key("run", Run::WORDS).default("always").example("active");
        /// HAProxy's configuration, read for its `maxconn` and to warn about binds that would fail.
        config: Field<PathBuf> = key("config", Text(&PATH))
            .otherwise("/etc/haproxy/haproxy.cfg for haproxy.service, the argument of `-f` for a \
                haproxy command")
            .example("/etc/haproxy/haproxy.cfg");
        /// How long it may take to start.
        start_timeout: Field<Duration> = key("start-timeout", time(100, HOUR)).default("30s");
        /// How long it may take to stop before it is killed.
        stop_timeout: Field<Duration> = key("stop-timeout", time(100, HOUR)).default("30s");
        /// After this number of failures within `failure-expiry`, the addresses move, and the node
        /// is not preferred until the failures have expired or `vipctl cleanup` has removed them.
        /// Before that, the proxy is restarted in place.
        migration_threshold: Field<u32> = key("migration-threshold", int(1, 1000)).default("3");
        /// How long a failure counts.
        failure_expiry: Field<Duration> =
            key("failure-expiry", time(1000, 24 * HOUR)).default("10m");
        /// Another way to write `migration-threshold`: how often the proxy is restarted in place.
        restarts: Field<u32> = key("restarts", int(0, 999))
            .otherwise("one less than `migration-threshold`").example("2");
    }
}

words!(Run { "always" => Always, "active" => Active });

impl ProxyKeys {
    pub(super) fn build(&mut self) -> Proxy {
        let what = match self.unit.get() {
            Some(unit) => ProxyKind::Unit(unit),
            None => ProxyKind::Command { argv: self.command.values(), user: self.user.get() },
        };
        if let Some(path) = guess(&what) {
            self.config.or(path);
        }
        if let Some(restarts) = self.restarts.take() {
            self.migration_threshold.or(restarts + 1);
        }
        Proxy {
            what,
            run: self.run.value(),
            config: self.config.get(),
            start_timeout: self.start_timeout.value(),
            stop_timeout: self.stop_timeout.value(),
            migration_threshold: self.migration_threshold.value(),
            failure_expiry: self.failure_expiry.value(),
        }
    }
}

/// The usual path of HAProxy's configuration; `None` for other proxies.
fn guess(what: &ProxyKind) -> Option<PathBuf> {
    match what {
        ProxyKind::Unit(unit) => {
            (unit == "haproxy.service").then(|| PathBuf::from("/etc/haproxy/haproxy.cfg"))
        }
        ProxyKind::Command { argv, .. } => {
            let haproxy = argv.first()?.ends_with("/haproxy");
            let f = argv.iter().position(|a| a == "-f").filter(|_| haproxy)?;
            argv.get(f + 1).filter(|path| path.starts_with('/')).map(PathBuf::from)
        }
    }
}

/// The proxy behind the addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proxy {
    /// The unit or the command.
    pub what: ProxyKind,
    /// When it runs.
    pub run: Run,
    /// HAProxy's configuration, for [`crate::config::lint::haproxy`].
    pub config: Option<PathBuf>,
    /// The time limit of a start.
    pub start_timeout: Duration,
    /// The time limit of a stop. After that, the proxy is killed.
    pub stop_timeout: Duration,
    /// After this number of failures within `failure_expiry`, the addresses move; at least 1.
    pub migration_threshold: u32,
    /// How long a failure counts.
    pub failure_expiry: Duration,
}

impl Proxy {
    /// Its unit, or its program.
    pub fn name(&self) -> &str {
        match &self.what {
            ProxyKind::Unit(unit) => unit,
            ProxyKind::Command { argv, .. } => argv.first().map_or("", String::as_str),
        }
    }
}

/// How the proxy is run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProxyKind {
    /// As a systemd unit, controlled over D-Bus.
    Unit(String),
    /// As a child process of vipd.
    Command {
        /// Program and arguments; no shell.
        argv: Vec<String>,
        /// The user that runs it. vipd may lack the right to change the user.
        user: Option<String>,
    },
}

/// On which hosts the proxy runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Run {
    /// On all hosts. vipd starts it again if it ends.
    #[default]
    Always,
    /// Only on the holder.
    Active,
}
