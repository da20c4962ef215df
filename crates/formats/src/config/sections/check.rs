//! `[[check]]`: checks that decide whether a host can serve. The configuration and the core know
//! the kinds of checks from this file.

use std::slice;

use super::prelude::*;
use crate::config::{
    Attach, Bgp, Config, Group, Identity, TlsClient, Trust, secrets, without_secrets,
};

/// The default time limit of a run, in tenths of its interval, and its bounds. Together with
/// [`FAST`] this detects a service that hangs within two intervals, including jitter, if `interval`
/// is at least 350 ms.
const TIMEOUT: (u32, u32) = (3, 10);
const TIMEOUTS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(300)];
/// An `http` check waits this much longer, because a page may take a second. With the default `fall`, a hang
/// is then found at most 2 s later.
const PAGE_TIME: Duration = Duration::from_millis(900);
const SHORTEST_PAGE_TIMEOUT: Duration = Duration::from_millis(1100);
/// How much shorter than `interval` the default of `fast-interval` is.
const FAST: u32 = 5;
/// Checks do not follow a patience up to that of the default times: such a pause fails only one run.
const BRIEF_PAUSE: Duration = Duration::from_millis(300);
/// With any times, a proxy may stand still for this long. Some wake up only once a second when they are full.
pub const SHORTEST_HANG: Duration = Duration::from_secs(2);
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default times of a check that requires a role. Clients wait for its next run after each
/// switchover, while a slow answer costs them nothing.
const ROLE_INTERVAL: Duration = Duration::from_millis(200);
const ROLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The roles of a Patroni member.
const ROLE_NAMES: [&str; 8] = [
    "primary",
    "replica",
    "read-only",
    "standby-leader",
    "synchronous",
    "asynchronous",
    "any",
    "alive",
];
/// The kinds of checks that can use TLS.
const WITH_TLS: &[&str] = &["http", "patroni", "postgresql"];

/// The values of the key `tls`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckTls {
    Verify,
    Unverified,
}

words!(CheckTls { "verify" => Verify, "unverified" => Unverified });

table! {
    /// A check that runs regularly on a node and decides whether that node can serve. It needs
    /// exactly one of the keys from `tcp` to `run`.
    static CHECK = "[[check]]";
    struct CheckKeys {
        /// Unique name for the status, events and metrics.
        name: Field<String> = key("name", Text(&NAME))
            .otherwise("the kind of check and its target").example("writes");
        /// Passes if a program accepts TCP connections at this address and port. The program does
        /// not notice the check. A hang is not detected, because the kernel still accepts
        /// connections.
        tcp: Field<SocketAddr> = key("tcp", Text(&SOCKET)).probe().example("127.0.0.1:5000");
        /// Passes if the proxy in this systemd unit does not hang. vipd asks only the kernel, so
        /// this works with any protocol over TCP, and the proxy notices nothing. A full proxy
        /// passes, with a warning.
        progress: Field<String> = key("progress", Text(&UNIT)).probe().example("nginx.service");
        /// For `progress`: a port on which the proxy must listen. The client probe asks for it.
        port: Field<u16> = key("port", int(1, 65_535)).only_for(&["progress"]).example("443");
        /// For `progress`: vipd opens an empty connection to this port once a minute, so that it
        /// also finds a hang on a host without clients. Choose a port for HTTP or TLS: one that only
        /// forwards TCP would pass the connection on.
        test_port: Field<u16> =
            key("test-port", int(1, 65_535)).only_for(&["progress"]).example("80");
        /// Passes if a web server answers GET over http or https, as `status` and `body` require.
        http: Field<String> =
            key("http", Text(&URL)).probe().example("http://127.0.0.1:7000/health");
        /// For `http`: the accepted status codes. A redirect to the same path under https tests nothing,
        /// and gets a warning unless its code is listed here.
        status: List<u16> = key("status", list(&int(100, 599), 1, 32))
            .only_for(&["http"]).otherwise("200 to 399").example("[200]");
        /// For `http`: a text that the first 64 KiB of the answer must contain.
        body: Field<String> =
            key("body", Text(&WORD)).only_for(&["http"]).otherwise("anything").example("ready");
        /// Passes if a web server or an HTTP proxy answers at this address, without TLS. The
        /// request is invalid, so the server refuses it by itself: a slow or dead application
        /// behind it does not matter. A full proxy on this host passes while it serves its clients.
        /// Each run is a line in its log.
        web_server: Field<SocketAddr> =
            key("web-server", Text(&SOCKET)).probe().example("127.0.0.1:80");
        /// Passes if a DNS server answers at this address over UDP. It is asked for its version,
        /// for which it needs no other server. A refusal counts as an answer.
        dns: Field<SocketAddr> = key("dns", Text(&SOCKET)).probe().example("127.0.0.1:53");
        /// Passes if HAProxy answers on this admin socket, and has finished its first round of
        /// checks. Before that, it considers every server up. Without `backend`, a node is also
        /// unhealthy if it has had no server up for 10 s while another node has had one.
        haproxy: Field<PathBuf> =
            key("haproxy", Text(&PATH)).probe().example("/run/haproxy/admin.sock");
        /// For `haproxy`: the backend that must have enough `servers`.
        backend: Field<String> = key("backend", Text(&NAME))
            .only_for(&["haproxy"]).otherwise("any").example("production");
        /// For `haproxy` with `backend`: how many of its servers must be up.
        servers: Field<u32> = key("servers", int(1, 10_000)).only_for(&["haproxy"]).default("1");
        /// Passes if PostgreSQL, or a pooler in front of it, answers a start-up packet. Check it
        /// through the proxy, as clients connect. Without `role` no password is needed: a request
        /// for a password counts as a good answer. A pooler gives that even without a database
        /// behind it, so set `role` there.
        postgresql: Field<SocketAddr> =
            key("postgresql", Text(&SOCKET)).probe().example("127.0.0.1:5000");
        /// For `postgresql`: the user in the start-up packet. For `run`: the user that runs the
        /// script, outside the sandbox. In the package, /etc/vipd/allowed must have the command.
        user: Field<String> = key("user", Text(&USER))
            .only_for(&["postgresql", "run"])
            .otherwise("for `postgresql` postgres; for `run` vipd-commands in the package, or \
                nobody if vipd runs as root")
            .example("vipd");
        /// For `postgresql`: the database in the start-up packet.
        database: Field<String> = key("database", Text(&WORD))
            .only_for(&["postgresql"]).otherwise("for `postgresql` postgres").example("app");
        /// The REST addresses of Patroni's members. At least one of them must have the `role`.
        patroni: List<String> = key("patroni", list(&Text(&URL), 1, 16))
            .probe().example(r#"["http://192.168.34.124:8008", "http://192.168.34.136:8008"]"#);
        /// For `patroni`: the required role of a member. "any": its PostgreSQL runs. "alive": its
        /// Patroni runs. For `postgresql`: "primary" or "replica"; the check then logs in and asks
        /// the server. For `run`: the same two; the script must end with 0 if its server has that role,
        /// with 1 if it has another one, and with any other status if it does not answer.
        role: Field<String> = key("role", Choice(&ROLE_NAMES))
            .only_for(&["patroni", "postgresql", "run"])
            .otherwise("for `patroni` primary")
            .example("replica");
        /// For `postgresql` with `role`: file with the password of `user`, read each time.
        password_file: Field<PathBuf> = key("password-file", Text(&PATH))
            .only_for(&["postgresql"]).example("/etc/vipd/postgresql.password");
        /// For `http` and `patroni` with https, and for `postgresql`. "verify": the server must show
        /// a trusted certificate for its name or address. "unverified": any certificate will do.
        tls: Field<CheckTls> = key("tls", CheckTls::WORDS)
            .only_for(WITH_TLS)
            .otherwise("verify; but `postgresql` without `ca` and `cert-file` uses TLS only if the \
                login for `role` needs it, and then unverified")
            .example("unverified");
        /// PEM file with the only certificates that the check trusts: authorities, or those of the
        /// servers themselves. It is read each time.
        ca: Field<PathBuf> = key("ca", Text(&PATH))
            .only_for(WITH_TLS).otherwise("those that the host trusts").example("/etc/vipd/ca.pem");
        /// PEM file with a client certificate, for a server that demands one. It is read each time.
        cert_file: Field<PathBuf> =
            key("cert-file", Text(&PATH)).only_for(WITH_TLS).example("/etc/vipd/client.pem");
        /// PEM file with the private key of `cert-file`, without a passphrase.
        key_file: Field<PathBuf> = key("key-file", Text(&SECRET))
            .only_for(WITH_TLS).otherwise("the key is in `cert-file`").example("/etc/vipd/client.key");
        /// Passes if this systemd unit is active. A change is seen at once.
        unit: Field<String> = key("unit", Text(&ANY_UNIT)).probe().example("pgbouncer.service");
        /// Passes if the process whose number is in this file exists. Its end is seen at once.
        process: Field<PathBuf> = key("process", Text(&PATH)).probe().example("/run/haproxy.pid");
        /// Passes if this file does not exist; or, with `value`, it contains that text. It is a
        /// switch for people and programs.
        file: Field<PathBuf> = key("file", Text(&PATH)).probe().example("/etc/vipd/offline");
        /// For `file`: its required content, without white space at both ends.
        value: Field<String> = key("value", Text(&WORD))
            .only_for(&["file"]).otherwise("the file must not exist").example("in-service");
        /// Passes if this network interface is up and has carrier. A change is seen at once.
        interface: Field<String> = key("interface", Text(&INTERFACE)).probe().example("eth1");
        /// Passes if the host with this address on the local network answers ARP or neighbour
        /// discovery.
        neighbour: Field<IpAddr> =
            key("neighbour", Text(&VOTER_IP)).probe().example("192.168.34.1");
        /// Passes if this address answers ICMP echo.
        ping: Field<IpAddr> = key("ping", Text(&VOTER_IP)).probe().example("192.168.35.1");
        /// Passes if a script ends with status 0. Write its absolute path and its arguments; there
        /// is no shell. The status shows what it prints last.
        run: List<String> =
            key("run", list(&Text(&WORD), 1, 64)).probe().example(r#"["/etc/vipd/healthy"]"#);
        /// What happens while the check fails. With "disqualify", the node gives way to any node
        /// that can serve. With "require", it stops serving even if no other one can. With "score",
        /// it gets a penalty of `weight`, and the node with the lowest penalty is preferred
        /// whatever its priority. With "warn", vipd only warns. A required check of one database
        /// server's role is expected to fail on the other nodes, and defaults to an `interval` of
        /// 200ms, a `timeout` of 2s, and 1 for `rise` and `fall`. A script with a `role` is always
        /// required, and keeps the usual times except for a `rise` of 1.
        effect: Field<EffectKind> = key("effect", EffectKind::WORDS)
            .default("disqualify").example("score");
        /// For effect "score": the penalty of the node while the check fails.
        weight: Field<u8> = key("weight", int(1, 253)).default("10").example("20");
        /// With true, vipd kills and restarts the proxy when the check fails, and moves the
        /// addresses only after `migration-threshold` failures. With false, the check never
        /// restarts it. Without this key, vipd moves the addresses first, and then restarts a unit
        /// that it sees hanging. If the proxy has `run = "active"`, its own checks default to true.
        restart_proxy: Field<bool> = key("restart-proxy", Bool).otherwise("after a move, if it hangs")
            .example("true");
        /// The groups that it concerns.
        groups: List<String> =
            key("groups", list(&Text(&NAME), 1, 256)).otherwise("all").example(r#"["postgres"]"#);
        /// The nodes on which it runs. The others serve without it.
        nodes: List<String> =
            key("nodes", super::NODES).otherwise("all").example(r#"["hap1"]"#);
        /// The time from the end of a run to the start of the next one.
        interval: Field<Duration> = key("interval", time(100, HOUR)).default("1s").example("2s");
        /// Replaces `interval` after a failed run, until a run succeeds or `fall` runs have failed.
        /// A hang is therefore detected after about one `interval`, `fall` timeouts, and the pauses
        /// between them, which vary by an eighth. If `lease` (or three advert intervals) is above
        /// 300 ms, timeouts are tolerated for at least that long. `vipctl check` prints the
        /// resulting time.
        fast_interval: Field<Duration> = key("fast-interval", time(10, HOUR))
            .otherwise("a fifth of `interval`").example("200ms");
        /// The time limit of a run. After that the run has failed, and a script is killed with
        /// its process group.
        timeout: Field<Duration> = key("timeout", time(10, HOUR))
            .otherwise("three tenths of `interval`, from 100ms to 300ms; for `http` from 1100ms to \
                1200ms; for `run` 5s")
            .example("1s");
        /// How many runs in a row must succeed before a failed check passes again.
        rise: Field<u32> = key("rise", int(1, 100)).default("2").example("3");
        /// How many runs in a row must fail before the check fails.
        fall: Field<u32> = key("fall", int(1, 100)).default("2").example("3");
        ..written: Written;
    }
}

/// Each kind of check: its key, and a line of the file as an example.
pub fn check_kinds() -> impl Iterator<Item = (&'static str, String)> {
    CHECK.keys.iter().filter(|key| key.is_probe).map(|key| (key.name, key.line()))
}

/// The keys that a check has in the file, valid or not, in their order.
#[derive(Debug)]
pub(crate) struct Written {
    /// Those that say what to check.
    pub(crate) kinds: Vec<At<&'static Key>>,
    pub(crate) options: Vec<At<&'static Key>>,
    /// The text of the first of `kinds`, or the first entry of its list.
    pub(crate) target: Option<At<String>>,
}

impl Written {
    fn new(map: &DeTable<'_>) -> Self {
        let place = |key: &'static Key| Some(At { at: map.get(key.name)?.span(), value: key });
        let mut keys: Vec<_> = CHECK.keys.iter().filter_map(place).collect();
        keys.sort_by_key(|key| key.at.start);
        let (kinds, options): (Vec<_>, _) = keys.into_iter().partition(|key| key.value.is_probe);
        let target = kinds.first().and_then(|At { value: key, .. }| {
            let value = map.get(key.name)?;
            At::read(value.get_ref().get(0).unwrap_or(value), &key.kind)
        });
        Self { kinds, options, target }
    }

    fn setting(&self) -> Setting {
        self.target.in_force()
    }
}

impl CheckKeys {
    /// What to check. If there are several keys for that, the first one counts.
    pub(crate) fn kind(&self) -> Option<&'static str> {
        self.written.kinds.first().map(|key| key.value.name)
    }

    /// Its name; by default its kind and its target.
    pub(crate) fn name(&self) -> Option<String> {
        if let Some(name) = self.name.get() {
            return Some(name);
        }
        let (kind, target) = (self.kind()?, &self.written.target.as_ref()?.value);
        let place = match (kind, self.backend.given()) {
            ("haproxy", Some(backend)) => &backend.value,
            ("haproxy", None) => return Some(kind.to_owned()),
            ("progress", _) => target.trim_end_matches(".service"),
            ("http" | "patroni", _) => secrets::host(target)?,
            _ => target.rsplit('/').next()?,
        };
        Some(format!("{kind}-{place}"))
    }

    /// Whether it asks one database server for its role.
    pub(crate) fn asks_for_role(&self) -> bool {
        match self.kind() {
            Some("patroni") => {
                self.patroni.entries().len() == 1 && !self.role.is("any") && !self.role.is("alive")
            }
            Some("postgresql" | "run") => self.role.is_written,
            _ => false,
        }
    }

    /// Whether a host serves only while it passes.
    pub(crate) fn is_required(&self) -> bool {
        self.effect.is(&EffectKind::Require) || (self.run.is_written && self.role.is_written)
    }

    fn default_timeout(&self, requires_role: bool) -> Duration {
        let usual = (self.interval.value() * TIMEOUT.0 / TIMEOUT.1).clamp(TIMEOUTS[0], TIMEOUTS[1]);
        if self.run.is_written {
            SCRIPT_TIMEOUT
        } else if requires_role {
            ROLE_TIMEOUT
        } else if self.http.is_written {
            (usual + PAGE_TIME).max(SHORTEST_PAGE_TIMEOUT)
        } else {
            usual
        }
    }

    pub(in crate::config) fn build(&mut self) -> Option<Check> {
        let requires_role = self.asks_for_role() && self.is_required();
        if requires_role {
            self.effect.or(EffectKind::Require);
            self.rise.or(1);
        }
        // Each run of a script costs a process, and it may take a passing error for another role.
        if requires_role && !self.run.is_written {
            self.interval.or(ROLE_INTERVAL);
            self.fall.or(1);
        }

        let (name, interval) = (self.name()?, self.interval.value());
        let timeout = self.default_timeout(requires_role);
        Some(Check {
            name: self.name.or(name),
            what: self.probe()?,
            effect: match self.effect.get()? {
                EffectKind::Score => Effect::Score(self.weight.value()),
                EffectKind::Warn => Effect::Warn,
                EffectKind::Require if requires_role => Effect::Role,
                EffectKind::Require => Effect::Require,
                EffectKind::Disqualify => Effect::Disqualify,
            },
            interval,
            fast_interval: self.fast_interval.or(interval / FAST),
            timeout: self.timeout.or(timeout),
            rise: self.rise.value(),
            fall: self.fall.value(),
            restart_proxy: self.restart_proxy.given().map(|written| written.value),
            groups: self.groups.values(),
            nodes: self.nodes.values(),
        })
    }

    /// `None` if the file has none of the keys for TLS.
    fn tls(&self) -> Option<TlsClient> {
        let mut tls = TlsClient::trusting(self.ca.get());
        if self.tls.is(&CheckTls::Unverified) {
            tls.trust = Trust::Any;
        }
        tls.identity = self.cert_file.get().map(|certificate| Identity {
            key: self.key_file.get().unwrap_or_else(|| certificate.clone()),
            certificate,
        });
        (self.tls.is_written || tls != TlsClient::default()).then_some(tls)
    }

    fn probe(&mut self) -> Option<Probe> {
        Some(match self.kind()? {
            "tcp" => Probe::Tcp(self.tcp.get()?),
            "progress" => Probe::Progress(UnitProgress {
                unit: self.progress.get()?,
                port: self.port.get(),
                test_port: self.test_port.get(),
            }),
            "http" => Probe::Http(Http {
                urls: vec![self.http.get()?],
                status: self.status.values(),
                body: self.body.get(),
                tls: self.tls().unwrap_or_default(),
            }),
            "web-server" => Probe::WebServer(self.web_server.get()?),
            "dns" => Probe::Dns(self.dns.get()?),
            "haproxy" => Probe::Haproxy {
                socket: self.haproxy.get()?,
                backend: self.backend.get().zip(self.servers.get()),
            },
            "postgresql" => Probe::Postgresql(Postgresql {
                address: self.postgresql.get()?,
                user: self.user.or("postgres".to_owned()),
                database: self.database.or("postgres".to_owned()),
                role: self.role.get().and_then(|role| ServerRole::named(&role)),
                password_file: self.password_file.get(),
                tls: self.tls(),
            }),
            "patroni" => {
                let role = self.role.or("primary".to_owned());
                let path = match role.as_str() {
                    "any" => "health",
                    "alive" => "liveness",
                    role => role,
                };
                let url = |member: &String| {
                    let (base, query) = member.split_at(member.find('?').unwrap_or(member.len()));
                    format!("{}/{path}{query}", base.trim_end_matches('/'))
                };
                Probe::Patroni(Http {
                    urls: self.patroni.values().iter().map(url).collect(),
                    status: vec![200],
                    body: None,
                    tls: self.tls().unwrap_or_default(),
                })
            }
            "unit" => Probe::Unit(self.unit.get()?),
            "process" => Probe::Process(self.process.get()?),
            "file" => Probe::File { path: self.file.get()?, value: self.value.get() },
            "interface" => Probe::Interface(self.interface.get()?),
            "neighbour" => Probe::Neighbour(self.neighbour.get()?),
            "ping" => Probe::Ping(self.ping.get()?),
            "run" => Probe::Run {
                argv: self.run.values(),
                user: self.user.get(),
                role: self.role.get().and_then(|role| ServerRole::named(&role)),
            },
            _ => return None,
        })
    }
}

/// A check that runs regularly on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Unique name.
    pub name: String,
    /// What is checked.
    pub what: Probe,
    /// The effect of a failure.
    pub effect: Effect,
    /// The time from the end of a run to the start of the next one, without jitter.
    pub interval: Duration,
    /// The same after a failed run of a passing check, until the check fails or a run succeeds.
    pub fast_interval: Duration,
    /// The time limit of a run. A run that reaches it has failed.
    pub timeout: Duration,
    /// How many runs in a row must succeed before a failed check passes again.
    pub rise: u32,
    /// How many runs in a row must fail before the check fails.
    pub fall: u32,
    /// Whether a failure means that the proxy has failed, so that vipd restarts it in place.
    /// `None` if the file does not say.
    pub restart_proxy: Option<bool>,
    /// The groups that it concerns; empty for all.
    pub groups: Vec<String>,
    /// The nodes on which it runs; empty for all.
    pub nodes: Vec<String>,
}

impl Check {
    /// What to do about an `http` check that only gets a redirect to HTTPS.
    pub const AFTER_REDIRECT: &str = "Write `https://` in its URL, and add `tls = \"unverified\"` unless the \
        certificate names that address. If the redirect is all that it should test, list that code in `status`";

    /// The check by which a failed agent or lost BGP sessions count against a node. No other check has
    /// its name, because names have no spaces.
    pub(in crate::config) fn of_routed(group: &Group) -> Option<Self> {
        let (name, what, interval) = match &group.attach {
            Some(attach) => (
                group.attach_check(),
                format!("the agent {} works", attach.agent),
                Attach::LONGEST_RETRY,
            ),
            None if group.bgp => {
                (group.bgp_check(), "a BGP router takes routes".to_owned(), Bgp::LONGEST_RETRY)
            }
            None => return None,
        };
        Some(Self {
            name,
            what: Probe::BuiltIn(what),
            effect: Effect::Disqualify,
            interval,
            fast_interval: interval,
            timeout: Duration::ZERO,
            rise: 1,
            fall: 1,
            restart_proxy: None,
            groups: vec![group.name.clone()],
            nodes: Vec::new(),
        })
    }

    /// Whether the check counts for this group.
    pub fn is_about(&self, group: &str) -> bool {
        self.groups.is_empty() || self.groups.iter().any(|name| name == group)
    }

    /// The longest time, without jitter, until the check fails when the service hangs. In the worst
    /// case it hangs just after a successful run, and each further run takes its full time.
    pub fn hung_after(&self) -> Duration {
        let falls = self.fall.max(1);
        self.interval + self.fast_interval * (falls - 1) + self.timeout * falls
    }

    /// The same if the runs go on until one has begun `patience` after the first.
    pub(crate) fn hung_after_patience(&self, patience: Duration) -> Duration {
        self.hung_after().max(self.interval + patience + self.timeout)
    }
}

impl Group {
    /// The name of the check that stands for the agent of a cloud.
    pub fn attach_check(&self) -> String {
        format!("attach {}", self.name)
    }

    /// The name of the check that stands for the sessions with routers.
    pub fn bgp_check(&self) -> String {
        format!("bgp {}", self.name)
    }
}

/// The effect of a failed check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// This host must not hold the group if another one can.
    Disqualify,
    /// This host gets that penalty. Hosts are ranked by penalty first, then by priority.
    Score(u8),
    /// vipd only warns.
    Warn,
    /// This host must not hold the group, even if no other one can.
    Require,
    /// The same for the role of a database server. A host without that role is healthy. A server
    /// that does not answer has not lost its role, so such a run has no result.
    Role,
}

/// An [`Effect`] as the file and the status name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EffectKind {
    /// See [`Effect::Disqualify`].
    Disqualify,
    /// See [`Effect::Score`].
    Score,
    /// See [`Effect::Warn`].
    Warn,
    /// See [`Effect::Require`] and [`Effect::Role`].
    Require,
}

words!(EffectKind {
    "disqualify" => Disqualify,
    "score" => Score,
    "warn" => Warn,
    "require" => Require,
});

/// What is checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Something accepts a TCP connection.
    Tcp(SocketAddr),
    /// The kernel shows that a proxy does not hang.
    Progress(UnitProgress),
    /// A web server gives the expected answer.
    Http(Http),
    /// A web server refuses an invalid request.
    WebServer(SocketAddr),
    /// A DNS server answers a question about itself.
    Dns(SocketAddr),
    /// At least one of these URLs of Patroni's REST interface confirms the role.
    Patroni(Http),
    /// HAProxy reports, through its admin socket, that it has servers.
    Haproxy {
        /// The admin socket.
        socket: PathBuf,
        /// A backend, and how many of its servers must be up. `None` checks only that HAProxy
        /// answers and has finished its first round of checks.
        backend: Option<(String, u32)>,
    },
    /// PostgreSQL, or a pooler in front of it, answers a start-up packet.
    Postgresql(Postgresql),
    /// A systemd unit is active.
    Unit(String),
    /// The process whose number is in this file exists.
    Process(PathBuf),
    /// A file, written by an administrator or another program, says that this host may serve.
    File {
        /// The file.
        path: PathBuf,
        /// Its required content, without white space at both ends; `None` if the file must not
        /// exist.
        value: Option<String>,
    },
    /// An interface is up and has carrier.
    Interface(String),
    /// A neighbour on the local network answers ARP or neighbour discovery.
    Neighbour(IpAddr),
    /// A host answers ICMP echo.
    Ping(IpAddr),
    /// The core itself finds out whether this holds.
    BuiltIn(String),
    /// A program ends with status 0.
    Run {
        /// Its path and arguments; no shell.
        argv: Vec<String>,
        /// The user that runs it.
        user: Option<String>,
        /// The role of the local database that this status stands for.
        role: Option<ServerRole>,
    },
}

impl Probe {
    /// Describes the condition that the check requires, without secrets.
    pub fn describe(&self) -> String {
        without_secrets(&self.condition())
    }

    fn condition(&self) -> String {
        match self {
            Self::Tcp(address) => format!("{address} accepts connections"),
            Self::Progress(what) => format!("{} attends to its clients", what.unit),
            Self::WebServer(address) => format!("a web server answers at {address}"),
            Self::Dns(address) => format!("a DNS server answers at {address}"),
            Self::Http(Http { urls, .. }) | Self::Patroni(Http { urls, .. }) => {
                match urls.as_slice() {
                    [url] => format!("{url} gives the expected answer"),
                    urls => format!("one of {} gives the expected answer", urls.join(", ")),
                }
            }
            Self::Haproxy { socket, backend: None } => {
                format!("HAProxy at {} answers and has checked its servers", socket.display())
            }
            Self::Haproxy { backend: Some((name, servers)), .. } => {
                let noun = if *servers == 1 { "server" } else { "servers" };
                format!("HAProxy has {servers} {noun} or more up in {name}")
            }
            Self::Postgresql(Postgresql { address, role: Some(role), .. }) => {
                format!("PostgreSQL at {address} is a {}", role.name())
            }
            Self::Postgresql(p) => format!("{} answers as PostgreSQL does", p.address),
            Self::Unit(unit) => format!("{unit} is active"),
            Self::Process(path) => format!("the process of {} exists", path.display()),
            Self::File { path, value: Some(value) } => {
                format!("{} contains {value:?}", path.display())
            }
            Self::File { path, value: None } => format!("{} does not exist", path.display()),
            Self::Interface(name) => format!("{name} is up and has carrier"),
            Self::Neighbour(ip) => format!("{ip} answers ARP/ND"),
            Self::BuiltIn(condition) => condition.clone(),
            Self::Ping(ip) => format!("{ip} answers ping"),
            Self::Run { argv, .. } => {
                format!("{} succeeds", argv.first().map_or("", String::as_str))
            }
        }
    }

    /// Its settings for TLS, if it has any.
    pub(crate) fn tls(&self) -> Option<&TlsClient> {
        if let Self::Http(http) | Self::Patroni(http) = self {
            return Some(&http.tls);
        }
        let Self::Postgresql(server) = self else { return None };
        server.tls.as_ref()
    }

    /// What a failure says something about.
    pub fn subject(&self) -> Subject {
        match self {
            Self::Tcp(address) | Self::WebServer(address) | Self::Dns(address) => {
                Subject::Service(Some(address.ip()))
            }
            Self::Progress(_)
            | Self::Http(_)
            | Self::Haproxy { backend: None, .. }
            | Self::Run { .. } => Subject::Service(None),
            Self::Postgresql(_) | Self::Haproxy { .. } => Subject::Database { via_proxy: true },
            Self::Patroni(_) => Subject::Database { via_proxy: false },
            Self::Neighbour(ip) | Self::Ping(ip) => Subject::Network(Some(*ip)),
            Self::Interface(_) => Subject::Network(None),
            Self::Unit(_) | Self::Process(_) | Self::File { .. } | Self::BuiltIn(_) => {
                Subject::Host
            }
        }
    }

    /// Where the probe connects, unless the file has a host name for that.
    pub fn target(&self) -> Option<SocketAddr> {
        if let Self::Http(http) = self {
            let url = http.urls.first()?;
            let host = secrets::host(url)?.replacen("localhost", "127.0.0.1", 1);
            let port = if url.starts_with("https:") { 443 } else { 80 };
            return host.parse().or_else(|_| format!("{host}:{port}").parse()).ok();
        }
        let (Self::Tcp(address)
        | Self::WebServer(address)
        | Self::Dns(address)
        | Self::Postgresql(Postgresql { address, .. })) = self
        else {
            return None;
        };
        Some(*address)
    }

    /// The name that the probe looks up to find its target.
    pub fn host_name(&self) -> Option<&str> {
        let Self::Http(http) = self else { return None };
        if self.target().is_some() {
            return None;
        }
        secrets::host(http.urls.first()?)?.split(':').next()
    }

    /// The port of the proxy on this host, if the probe names it or connects to it as clients do.
    pub fn client_port(&self) -> Option<u16> {
        if let Self::Progress(what) = self {
            return what.port;
        }
        let over_tcp = self.target().filter(|_| !matches!(self, Self::Dns(_)));
        over_tcp.filter(|address| address.ip().is_loopback()).map(|address| address.port())
    }
}

/// What a failed check says something about. Decisions depend on this, not on the kind of check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A service, which can be the proxy, with its address if that is known.
    Service(Option<IpAddr>),
    /// The databases.
    Database {
        /// The check can also notice a proxy that hangs.
        via_proxy: bool,
    },
    /// The network of this host, with the address that must answer.
    Network(Option<IpAddr>),
    /// Only the state of this host.
    Host,
}

/// A proxy that is watched through the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitProgress {
    /// Its systemd unit.
    pub unit: String,
    /// A port on which it must listen.
    pub port: Option<u16>,
    /// A port to which an empty connection does no harm.
    pub test_port: Option<u16>,
}

/// A request over HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Http {
    /// The URLs, `http` or `https`. One good answer is enough.
    pub urls: Vec<String>,
    /// The accepted status codes; empty for 200 to 399.
    pub status: Vec<u16>,
    /// A text that the body must contain.
    pub body: Option<String>,
    /// The settings for `https`.
    pub tls: TlsClient,
}

/// A start-up packet for PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Postgresql {
    /// The address of the server.
    pub address: SocketAddr,
    /// The user name.
    pub user: String,
    /// The database.
    pub database: String,
    /// The role that the server must have. Only with a role does the probe log in.
    pub role: Option<ServerRole>,
    /// The file with the password for that.
    pub password_file: Option<PathBuf>,
    /// With these settings, the probe connects only over TLS.
    pub tls: Option<TlsClient>,
}

impl Postgresql {
    /// A probe that does not log in.
    pub fn without_login(address: SocketAddr, user: &str, database: &str) -> Self {
        let (user, database) = (user.to_owned(), database.to_owned());
        Self { address, user, database, role: None, password_file: None, tls: None }
    }
}

/// The role of a database server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerRole {
    /// It accepts writes.
    Primary,
    /// It follows a primary.
    Replica,
}

impl ServerRole {
    /// The role with this name in the file.
    pub(crate) fn named(name: &str) -> Option<Self> {
        [Self::Primary, Self::Replica].into_iter().find(|role| role.name() == name)
    }

    /// Its name in the file.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
        }
    }
}

impl Config {
    /// Whether a failed check can cause a penalty: a check of the group, or of one with the same
    /// `sync`.
    pub fn has_scores(&self, group: &str) -> bool {
        let scores = |name| self.checks_of(name).any(|c| matches!(c.effect, Effect::Score(_)));
        let of = |name: &str| self.groups.iter().find(|g| g.name == name)?.sync.as_deref();
        let sync = of(group);
        let mates = self.groups.iter().filter(|g| sync.is_some() && g.sync.as_deref() == sync);
        scores(group) || mates.map(|g| g.name.as_str()).any(scores)
    }

    /// The checks of a database's role that a group follows: its own, and those of groups with the
    /// same `sync`.
    pub fn role_checks<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a Check> {
        let checks = self.kept_together(group).flat_map(|g| self.checks_of(&g.name));
        checks.filter(|check| check.effect == Effect::Role)
    }

    /// Whether one of those checks asks for the primary.
    pub fn follows_primary(&self, group: &Group) -> bool {
        let is_of_primary =
            |url: &String| url.split('?').next().is_some_and(|url| url.ends_with("/primary"));
        self.role_checks(group).any(|check| {
            matches!(&check.what, Probe::Patroni(http) if http.urls.iter().any(is_of_primary))
                || matches!(&check.what, Probe::Postgresql(what) if what.role == Some(ServerRole::Primary))
                || matches!(&check.what, Probe::Run { role: Some(ServerRole::Primary), .. })
        })
    }

    /// Whether vipd would notice a failed service of the group, or of one with the same `sync`.
    pub fn watches(&self, group: &Group) -> bool {
        let has_check =
            |g: &Group| self.checks_of(&g.name).any(|c| !matches!(c.what, Probe::BuiltIn(_)));
        self.kept_together(group).any(|g| g.proxy.is_some() || has_check(g))
    }

    /// The group, and those with the same `sync`.
    pub fn kept_together<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a Group> {
        // The status asks this for every group, so the usual case must not search them all.
        let candidates = if group.sync.is_some() { &self.groups } else { slice::from_ref(group) };
        candidates.iter().filter(|g| g.name == group.name || g.sync == group.sync)
    }

    /// The checks that concern a group.
    pub fn checks_of<'a>(&'a self, group: &'a str) -> impl Iterator<Item = &'a Check> {
        self.all_checks().filter(move |check| check.is_about(group))
    }

    /// For how long a passing check may get no answer: the patience of its most patient group.
    pub fn check_patience(&self, check: &Check) -> Duration {
        let is_about = |g: &&Group| check.is_about(&g.name);
        let longest = self.groups.iter().filter(is_about).map(|g| self.patience(g)).max();
        if matches!(check.what, Probe::Progress(_)) {
            return longest.unwrap_or_default().max(SHORTEST_HANG);
        }

        // The last run of a page waits for a part of that time by itself.
        let is_page = matches!(check.what, Probe::Http(_));
        let in_last_run =
            if is_page { check.timeout.saturating_sub(TIMEOUTS[1]) } else { Duration::ZERO };
        let patience = longest.filter(|patience| *patience > BRIEF_PAUSE).unwrap_or_default();
        patience.saturating_sub(in_last_run.min(PAGE_TIME))
    }

    /// The checks of the file, and those that come with `attach` and `bgp`.
    pub fn all_checks(&self) -> impl Iterator<Item = &Check> {
        self.checks.iter().chain(&self.built_in_checks)
    }
}
