//! After a reload, a node must behave as one that has started with the new file, and the report must
//! name the changed key.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]
#![allow(clippy::wildcard_enum_match_arm, reason = "each test matches only what it needs")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use vipd_core::node::tracer::Tracer;
use vipd_data::event::decisions::{About, Decisions};
use vipd_data::event::{Event, FenceEvent, Resume};
use vipd_data::message::Name;
use vipd_data::status::{AddressStatus, Role, Status};
use vipd_data::votes::stored::OpenGate;
use vipd_data::votes::trace::Entry;
use vipd_formats::config::Config;
use vipd_formats::types::{GateId, Instant, VoterIx};
use vipd_formats::wire::peer::{self, Message, Payload};
use vipd_linux::system::clock;
use vipd_operations::requests::reloading::check_reload;
use vipd_sim::rig::{ETH0, Effect, OWN, Packet, Rig, ms, parse};
use vipd_sim::{order, reload};

const FILE: &str = r#"
[cluster]
name = "lb"
secret = "/etc/vipd/secret"
#cluster
[[node]]
name = "hap1"
address = "192.0.2.11"
#node
[[node]]
name = "hap2"
address = "192.0.2.12"
#other
[[node]]
name = "hap3"
address = "192.0.2.13"
#witness
[[group]]
name = "web"
vrid = 7
safety = "vrrp"
addresses = ["192.0.2.100/24"]
#group
[group.announce]
#announce
#proxy
[[check]]
name = "db"
tcp = "127.0.0.1:5000"
#check
[[hook]]
name = "notify"
run = ["/etc/vipd/notify"]
#hook
[fencing]
#fencing
#sessions
#watchdog
"#;

const SIX: &str = "addresses = [\"192.0.2.100/24\"]=>addresses = [\"2001:db8::100/64\"]";
const PROXY: &str = "#proxy=>[group.proxy]\nunit = \"haproxy.service\"\n#proxy";
const COMMAND: &str = "#proxy=>[group.proxy]\ncommand = [\"/usr/sbin/haproxy\", \"-db\"]\n#proxy";
const FENCE: &str = "#other=>[[node.fence]]\nagent = \"fence_ipmilan\"\nip = \"10.0.0.1\"\n#other";
const LEASE: &str = "safety = \"vrrp\"=>safety = \"lease\"";
const WITNESS: &str = "#witness=>[[witness]]\nname = \"tie\"\naddress = \"192.0.2.20\"\n#witness";
const ROUTE: &str = "#group=>routes = [{ to = \"10.0.0.0/8\", via = \"192.0.2.1\" }]\n#group";
const RULE: &str =
    "#group=>rules = [{ priority = 1000, from = \"192.0.2.100\", table = 100 }]\n#group";
const SESSIONS: &str = "#sessions=>[sessions]\nservers = [\"192.0.2.40:5432\"]\n#sessions";
const WATCHDOG: &str = "#watchdog=>[watchdog]\ndevice = \"/dev/watchdog0\"\n#watchdog";
const HTTP_SERVER: &str = "#watchdog=>[http]\nport = 8113\n#watchdog";
const ATTACH: &str = "#group=>attach = { agent = \"aws\" }\n#group";
const BGP: &str =
    "#watchdog=>[bgp]\nas = 65100\npeers = [{ address = \"10.1.1.1\", as = 65000 }]\n#watchdog";
const PEERS: &str = "#node=>bgp-peers = [{ address = \"10.2.2.1\", as = 65002 }]";
const ROUTERS: &str = "#group=>routers = [{ address = \"192.0.2.30\" }]\n#group";

/// A key of the reference; edits for both files; the edit for the new file; and the text expected
/// in the report, if it is not the key.
type Row = (&'static str, &'static [&'static str], &'static str, &'static str);

#[rustfmt::skip]
const ROWS: &[Row] = &[
    ("cluster.name", &[], "name = \"lb\"=>name = \"other\"", ""),
    ("cluster.secret", &[], "/etc/vipd/secret=>/etc/vipd/key", ""),
    ("cluster.port", &[], "#cluster=>port = 9000", ""),
    ("cluster.voters", &[], "#cluster=>voters = \"fixed\"", ""),
    ("cluster.voter-timeout", &[], "#cluster=>voter-timeout = \"1h\"", ""),
    ("cluster.lease", &[], "#cluster=>lease = \"500ms\"", ""),
    ("cluster.queue-time", &[], "#cluster=>queue-time = \"5ms\"", ""),
    ("node", &[], "#witness=>[[node]]\nname = \"hap4\"\naddress = \"192.0.2.14\"", "+ node hap4"),
    ("node.name", &[], "name = \"hap2\"=>name = \"hap9\"", "+ node hap9"),
    ("node.address", &[], "192.0.2.12=>192.0.2.19", ""),
    ("node.address6", &[], "#other=>address6 = \"2001:db8::12\"", ""),
    ("node.paths", &["#node=>paths = [\"10.0.0.1\"]", "#witness=>paths = [\"10.0.0.3\"]"], "#other=>paths = [\"10.0.0.2\"]", ""),
    ("node.priority", &[], "#node=>priority = 200", ""),
    ("node.interfaces", &["#group=>interface = \"lan\""], "#node=>interfaces = { lan = \"eth0\" }", "interface"),
    ("node.unicast", &["#group=>interface = \"eth0\"\ntransport = \"unicast\"", "#node=>unicast = { eth0 = \"192.0.2.11\" }", "#other=>unicast = { eth0 = \"192.0.2.22\" }", "#witness=>unicast = { eth0 = \"192.0.2.23\" }"], "192.0.2.22=>192.0.2.32", ""),
    ("node.fence", &[], FENCE, ""),
    ("node.fence.agent", &[FENCE], "fence_ipmilan=>fence_apc", "fence"),
    ("node.fence.level", &[FENCE], "#other=>level = 2", "fence"),
    ("node.fence.timeout", &[FENCE], "#other=>timeout = \"10s\"", "fence"),
    ("node.fence.attempts", &[FENCE], "#other=>attempts = 3", "fence"),
    ("node.fence.delay", &[FENCE], "#other=>delay = \"1s\"", "fence"),
    ("node.fence.password-file", &[FENCE], "#other=>password-file = \"/etc/vipd/bmc\"", "fence"),
    ("node.fence.password-credential", &[FENCE], "#other=>password-credential = \"bmc\"", "fence"),
    ("witness", &[LEASE], WITNESS, "+ witness tie"),
    ("witness.name", &[LEASE, WITNESS], "name = \"tie\"=>name = \"tie2\"", "+ witness tie2"),
    ("witness.address", &[LEASE, WITNESS], "192.0.2.20=>192.0.2.21", ""),
    ("witness.paths", &[LEASE, WITNESS], "#witness=>paths = [\"10.0.0.20\"]", ""),
    ("group", &[], "#sessions=>[[group]]\nname = \"two\"\nvrid = 8\nsafety = \"vrrp\"\naddresses = [\"192.0.2.101/24\"]", "+ group two"),
    ("group.name", &[], "name = \"web\"=>name = \"www\"", "+ group www"),
    ("group.vrid", &[], "vrid = 7=>vrid = 8", ""),
    ("group.addresses", &[], "addresses = [=>addresses = [\"192.0.2.101/24\", ", "+ address"),
    ("group.addresses.address", &[], "192.0.2.100/24=>192.0.2.101/24", "+ address"),
    ("group.addresses.interface", &[], "\"192.0.2.100/24\"=>{ address = \"192.0.2.100/24\", interface = \"eth1\" }", "address"),
    ("group.addresses.label", &[], "\"192.0.2.100/24\"=>{ address = \"192.0.2.100/24\", label = \"eth0:vip\" }", "address"),
    ("group.addresses.advertise", &[], "addresses = [=>addresses = [{ address = \"192.0.2.101/24\", advertise = false }, ", "address"),
    ("group.addresses.preferred", &[SIX], "\"2001:db8::100/64\"=>{ address = \"2001:db8::100/64\", preferred = true }", "address"),
    ("group.safety", &[], "safety = \"vrrp\"=>safety = \"lease\"", ""),
    ("group.interface", &[], "#group=>interface = \"eth0\"", ""),
    ("group.version", &[], "#group=>version = 2\ninterval = \"1s\"", ""),
    ("group.interval", &[], "#group=>interval = \"200ms\"", ""),
    ("group.priorities", &[], "#group=>priorities = { hap1 = 180 }", "priority of hap1"),
    ("group.preempt", &[], "#group=>preempt = true", ""),
    ("group.preempt-delay", &["#group=>preempt = true\n#group"], "#group=>preempt-delay = \"3s\"", ""),
    ("group.graceful", &[], "#group=>graceful = \"30s\"", ""),
    ("group.start-delay", &[], "#group=>start-delay = \"1s\"", ""),
    ("group.checksum", &[], "#group=>checksum = \"rfc9568\"", ""),
    ("group.transport", &[], "#group=>transport = \"unicast\"", ""),
    ("group.min-ttl", &["#group=>transport = \"unicast\"\n#group"], "#group=>min-ttl = 64", ""),
    ("group.routers", &[], ROUTERS, ""),
    ("group.routers.address", &[ROUTERS], "192.0.2.30=>192.0.2.31", "routers"),
    ("group.routers.name", &[ROUTERS], "{ address = \"192.0.2.30\"=>{ name = \"gw\", address = \"192.0.2.30\"", "routers"),
    ("group.password-file", &["#group=>version = 2\ninterval = \"1s\"\n#group"], "#group=>password-file = \"/etc/vipd/password\"", ""),
    ("group.link-local", &[SIX], "#group=>link-local = \"fe80::7\"", ""),
    ("group.virtual-mac", &[], "#group=>virtual-mac = true", ""),
    ("group.sync", &[], "#group=>sync = \"s\"", ""),
    ("group.spread", &[], "#group=>spread = \"s\"", ""),
    ("group.stickiness", &[], "#group=>stickiness = 10", ""),
    ("group.recovery-delay", &[], "#group=>recovery-delay = \"7s\"", ""),
    ("group.client-probe", &[], "#group=>client-probe = false", ""),
    ("group.not-compared", &[], "#group=>not-compared = [\"8404\"]", ""),
    ("group.restore-limit", &[], "#group=>restore-limit = 3", ""),
    ("group.announce", &[], "#announce=>refresh = \"never\"", ""),
    ("group.announce.schedule", &[], "#announce=>schedule = [\"0ms\", \"20ms\"]", ""),
    ("group.announce.refresh", &[], "#announce=>refresh = \"20s\"", ""),
    ("group.proxy", &[], PROXY, ""),
    ("group.proxy.unit", &[PROXY], "haproxy.service=>nginx.service", ""),
    ("group.proxy.command", &[COMMAND], "\"-db\"=>\"-W\"", ""),
    ("group.proxy.user", &[COMMAND], "#proxy=>user = \"haproxy\"", ""),
    ("group.proxy.run", &[PROXY], "#proxy=>run = \"active\"", ""),
    ("group.proxy.config", &[PROXY], "#proxy=>config = \"/etc/other.cfg\"", ""),
    ("group.proxy.start-timeout", &[PROXY], "#proxy=>start-timeout = \"5s\"", ""),
    ("group.proxy.stop-timeout", &[PROXY], "#proxy=>stop-timeout = \"5s\"", ""),
    ("group.proxy.migration-threshold", &[PROXY], "#proxy=>migration-threshold = 2", ""),
    ("group.proxy.failure-expiry", &[PROXY], "#proxy=>failure-expiry = \"5m\"", ""),
    ("group.proxy.restarts", &[PROXY], "#proxy=>restarts = 5", "migration-threshold"),
    ("group.routes", &[], ROUTE, "+ route"),
    ("group.routes.to", &[ROUTE], "10.0.0.0/8=>10.1.0.0/16", "+ route"),
    ("group.routes.via", &[ROUTE], "192.0.2.1\"=>192.0.2.2\"", "+ route"),
    ("group.routes.type", &[ROUTE], "to = \"10.0.0.0/8\", via = \"192.0.2.1\"=>to = \"10.0.0.0/8\", type = \"blackhole\"", "+ route"),
    ("group.routes.onlink", &[ROUTE], "to = \"10=>onlink = true, to = \"10", "+ route"),
    ("group.routes.interface", &[ROUTE], "to = \"10=>interface = \"eth1\", to = \"10", "+ route"),
    ("group.routes.source", &[ROUTE], "to = \"10=>source = \"192.0.2.100\", to = \"10", "+ route"),
    ("group.routes.table", &[ROUTE], "to = \"10=>table = 100, to = \"10", "+ route"),
    ("group.routes.metric", &[ROUTE], "to = \"10=>metric = 5, to = \"10", "+ route"),
    ("group.routes.nodes", &[ROUTE], "to = \"10=>nodes = [\"hap2\"], to = \"10", "- route"),
    ("group.rules", &[], RULE, "+ rule"),
    ("group.rules.priority", &[RULE], "1000=>1001", "+ rule"),
    ("group.rules.from", &[RULE], "from = \"192.0.2.100\"=>from = \"192.0.2.0/24\"", "+ rule"),
    ("group.rules.to", &[RULE], "table = 100=>to = \"10.0.0.0/8\", table = 100", "+ rule"),
    ("group.rules.interface", &[RULE], "table = 100=>interface = \"eth1\", table = 100", "+ rule"),
    ("group.rules.fwmark", &[RULE], "table = 100=>fwmark = 5, table = 100", "+ rule"),
    ("group.rules.table", &[RULE], "table = 100=>table = 101", "+ rule"),
    ("group.rules.nodes", &[RULE], "table = 100=>nodes = [\"hap2\"], table = 100", "- rule"),
    ("fencing", &[], "#fencing=>limit = 5", ""),
    ("fencing.when", &[], "#fencing=>when = [\"stuck\"]", ""),
    ("fencing.action", &[], "#fencing=>action = \"off\"", ""),
    ("fencing.wait", &[], "#fencing=>wait = \"2s\"", ""),
    ("fencing.head-start", &[], "#fencing=>head-start = \"7s\"", ""),
    ("fencing.random-delay", &[], "#fencing=>random-delay = \"1s\"", ""),
    ("fencing.startup-wait", &[], "#fencing=>startup-wait = \"1m\"", ""),
    ("fencing.limit", &[], "#fencing=>limit = 4", ""),
    ("fencing.check", &[], "#fencing=>check = \"never\"", ""),
    ("check", &[], "#hook=>[[check]]\nname = \"disk\"\nfile = \"/run/full\"", "+ check disk"),
    ("check.name", &[], "name = \"db\"=>name = \"pg\"", "+ check pg"),
    ("check.port", &[PROGRESS], "#check=>port = 80", ""),
    ("check.test-port", &[PROGRESS], "#check=>test-port = 80", ""),
    ("check.status", &[HTTP], "#check=>status = [200]", ""),
    ("check.body", &[HTTP], "#check=>body = \"ready\"", ""),
    ("check.backend", &["tcp = \"127.0.0.1:5000\"=>haproxy = \"/run/haproxy/admin.sock\""], "#check=>backend = \"pg\"", ""),
    ("check.servers", &["tcp = \"127.0.0.1:5000\"=>haproxy = \"/run/haproxy/admin.sock\"\nbackend = \"pg\""], "#check=>servers = 2", ""),
    ("check.user", &["tcp = \"=>postgresql = \""], "#check=>user = \"vipd\"", ""),
    ("check.database", &["tcp = \"=>postgresql = \""], "#check=>database = \"app\"", ""),
    ("check.password-file", &["tcp = \"=>role = \"primary\"\npostgresql = \""], "#check=>password-file = \"/etc/vipd/db\"", ""),
    ("check.role", &["tcp = \"127.0.0.1:5000\"=>patroni = [\"http://192.0.2.50:8008\"]"], "#check=>role = \"replica\"", ""),
    ("check.tls", &[HTTPS], "#check=>tls = \"unverified\"", ""),
    ("check.ca", &[HTTPS], "#check=>ca = \"/etc/vipd/ca.pem\"", ""),
    ("check.cert-file", &[HTTPS], "#check=>cert-file = \"/etc/vipd/a.pem\"", ""),
    ("check.key-file", &[HTTPS, "#check=>cert-file = \"/etc/vipd/a.pem\"\n#check"], "#check=>key-file = \"/etc/vipd/a.key\"", ""),
    ("check.value", &["tcp = \"127.0.0.1:5000\"=>file = \"/run/a\""], "#check=>value = \"in\"", ""),
    ("check.effect", &[], "#check=>effect = \"score\"", ""),
    ("check.weight", &["#check=>effect = \"score\"\n#check"], "#check=>weight = 20", ""),
    ("check.restart-proxy", &[PROXY], "#check=>restart-proxy = true", ""),
    ("check.groups", &[], "#check=>groups = [\"web\"]", ""),
    ("check.nodes", &[], "#check=>nodes = [\"hap2\"]", "check db"),
    ("check.interval", &[], "#check=>interval = \"2s\"", ""),
    ("check.fast-interval", &[], "#check=>fast-interval = \"150ms\"", ""),
    ("check.timeout", &[], "#check=>timeout = \"250ms\"", ""),
    ("check.rise", &[], "#check=>rise = 4", ""),
    ("check.fall", &[], "#check=>fall = 4", ""),
    ("hook", &[], "#fencing=>[[hook]]\nname = \"b\"\nrun = [\"/etc/vipd/b\"]", "+ hook b"),
    ("hook.name", &[], "name = \"notify\"=>name = \"n\"", "+ hook n"),
    ("hook.run", &[], "/etc/vipd/notify=>/etc/vipd/other", ""),
    ("hook.url", &[], "run = [\"/etc/vipd/notify\"]=>url = \"http://127.0.0.1:9093/vipd\"", ""),
    ("hook.body", &["run = [\"/etc/vipd/notify\"]=>url = \"http://127.0.0.1:9093/vipd\""], "#hook=>body = \"${text}\"", ""),
    ("hook.token-file", &["run = [\"/etc/vipd/notify\"]=>url = \"http://127.0.0.1:9093/vipd\""], "#hook=>token-file = \"/etc/vipd/token\"", ""),
    ("hook.ca", &["run = [\"/etc/vipd/notify\"]=>url = \"https://127.0.0.1:9093/vipd\""], "#hook=>ca = \"/etc/vipd/ca.pem\"", ""),
    ("hook.user", &[], "#hook=>user = \"notify\"", ""),
    ("hook.style", &[], "#hook=>style = \"pacemaker\"", ""),
    ("hook.on", &[], "#hook=>on = [\"active\"]", ""),
    ("hook.groups", &[], "#hook=>groups = [\"web\"]", ""),
    ("hook.nodes", &[], "#hook=>nodes = [\"hap2\"]", "hook notify"),
    ("hook.timeout", &[], "#hook=>timeout = \"5s\"", ""),
    ("hook.background", &[], "#hook=>background = true", ""),
    ("hook.recipient", &["#hook=>style = \"pacemaker\"\n#hook"], "#hook=>recipient = \"ops\"", ""),
    ("hook.instance-name", &["#hook=>style = \"keepalived\"\n#hook"], "#hook=>instance-name = \"VI_1\"", ""),
    ("sessions", &[LEASE], SESSIONS, ""),
    ("sessions.servers", &[LEASE, SESSIONS], "192.0.2.40=>192.0.2.41", ""),
    ("sessions.user", &[LEASE, SESSIONS], "#sessions=>user = \"vipd2\"", ""),
    ("sessions.database", &[LEASE, SESSIONS], "#sessions=>database = \"app\"", ""),
    ("sessions.password-file", &[LEASE, SESSIONS], "#sessions=>password-file = \"/etc/vipd/pg\"", ""),
    ("sessions.tls", &[LEASE, SESSIONS], "#sessions=>tls = \"verify\"", ""),
    ("sessions.ca", &[LEASE, SESSIONS, "#sessions=>tls = \"verify\"\n#sessions"], "#sessions=>ca = \"/etc/vipd/ca.pem\"", ""),
    ("watchdog", &[], WATCHDOG, ""),
    ("watchdog.device", &[WATCHDOG], "watchdog0=>watchdog1", ""),
    ("watchdog.timeout", &[WATCHDOG], "#watchdog=>timeout = \"9s\"", ""),
    ("watchdog.reboot", &[WATCHDOG], "#watchdog=>reboot = false", ""),
    ("watchdog.fence", &[WATCHDOG], "#watchdog=>fence = true", ""),
    ("group.expire", &[], "#group=>expire = false", ""),
    ("group.attach", &[LEASE], ATTACH, ""),
    ("group.attach.agent", &[LEASE, ATTACH], "aws=>hetzner", "attach"),
    ("group.attach.timeout", &[LEASE, ATTACH], "{ agent=>{ timeout = '5s', agent", "attach"),
    ("group.attach.nat", &[LEASE, ATTACH], "{ agent=>{ nat = true, agent", "attach"),
    ("group.bgp", &[LEASE, BGP], "#group=>bgp = true", ""),
    ("bgp", &[], BGP, ""),
    ("bgp.as", &[BGP], "65100=>65101", ""),
    ("bgp.hold-time", &[BGP], "#watchdog=>hold-time = '9s'", ""),
    ("bgp.password-file", &[BGP], "#watchdog=>password-file = '/etc/vipd/bgp'", ""),
    ("bgp.communities", &[BGP], "#watchdog=>communities = ['65000:100']", ""),
    ("node.bgp-as", &[BGP], "#node=>bgp-as = 65101", ""),
    ("bgp.peers.source", &[BGP, "10.1.1.1=>127.0.0.1"], "65000=>65000, source = '127.0.0.2'", "peers"),
    ("node.bgp-peers.source", &[BGP, PEERS], "65002=>65002, source = '10.2.2.2'", "peers"),
    ("bgp.peers", &[BGP], "65000 }=>65000 }, { address = '10.1.1.2', as = 65000 }", ""),
    ("node.bgp-peers", &[BGP], PEERS, ""),
    ("bgp.peers.address", &[BGP], "10.1.1.1=>10.9.9.9", "peers"),
    ("bgp.peers.as", &[BGP], "65000=>65009", "peers"),
    ("bgp.peers.port", &[BGP], "65000=>65000, port = 1179", "peers"),
    ("bgp.peers.password-file", &[BGP], "65000=>65000, password-file = '/etc/vipd/bgp'", "peers"),
    ("node.bgp-peers.address", &[BGP, PEERS], "10.2.2.1=>10.9.9.9", "peers"),
    ("node.bgp-peers.as", &[BGP, PEERS], "65002=>65009", "peers"),
    ("node.bgp-peers.port", &[BGP, PEERS], "65002=>65002, port = 1179", "peers"),
    ("node.bgp-peers.password-file", &[BGP, PEERS], "65002=>65002, password-file = '/etc/vipd/bgp'", "peers"),
    ("http", &[], HTTP_SERVER, ""),
    ("http.port", &[HTTP_SERVER], "port = 8113=>port = 8114", ""),
    ("http.address", &[HTTP_SERVER], "#watchdog=>address = \"127.0.0.1\"", ""),
    ("http.keepalived-names", &[HTTP_SERVER], "#watchdog=>keepalived-names = true", ""),
];
const PROGRESS: &str = "tcp = \"127.0.0.1:5000\"=>progress = \"nginx.service\"";
const HTTP: &str = "tcp = \"127.0.0.1:5000\"=>http = \"http://127.0.0.1:7000/\"";
const HTTPS: &str = "tcp = \"127.0.0.1:5000\"=>http = \"https://127.0.0.1:7000/\"";

/// [`ROWS`], and a row for each kind of check, made from its example.
fn rows() -> Vec<(String, &'static [&'static str], String, &'static str)> {
    let kinds = vipd_formats::config::check_kinds().map(|(kind, example)| {
        let other: &[_] = &[":5000=>:5001"];
        (format!("check.{kind}"), other, format!("tcp = \"127.0.0.1:5001\"=>{example}"), "")
    });
    let written = ROWS.iter().map(|&(key, both, new, word)| (key.into(), both, new.into(), word));
    written.chain(kinds).collect()
}

/// The fields of the status that tell times or the past, in which a reloaded node may differ.
const PAST: &[&str] = &["now", "since", "why", "counters", "moved", "served-since", "restored"];

fn edit_text(text: &str, edit: &str) -> String {
    let (from, to) = edit.split_once("=>").unwrap();
    assert!(text.contains(from), "{from}");
    text.replacen(from, to, 1)
}

/// Runs the checks as the daemon does: each check reports its first result, and later results only
/// if the core asks for them.
fn run_checks(rig: &mut Rig, before: &Config, now: &Config) {
    let mut pending: BTreeSet<_> = now
        .checks
        .iter()
        .filter(|check| !before.checks.contains(check))
        .map(|check| check.name.clone())
        .collect();
    // A group without a lease listens for three seconds before it starts its proxy.
    for _ in 0..16 {
        pass_checks(rig, now, &Vec::from_iter(std::mem::take(&mut pending)));
        rig.wait(ms(500));
        let requested = rig.take().into_iter().filter_map(|effect| match effect {
            Effect::RunChecksNow(names) => Some(names),
            _ => None,
        });
        pending.extend(requested.flatten().map(String::from));
    }
    if now.bgp.is_some() {
        // No router answers, and the first attempt to connect ends.
        rig.wait(ms(4000));
    }
}

/// The daemon runs only the checks of the file.
fn pass_checks(rig: &mut Rig, config: &Config, names: &[impl AsRef<str>]) {
    for check in config.checks.iter().filter(|check| names.iter().any(|n| n.as_ref() == check.name))
    {
        rig.check(&check.name, true);
    }
}

fn start_node(text: &str) -> Rig {
    let config = parse(text);
    let mut rig = Rig::of(config.clone());
    run_checks(
        &mut rig,
        &parse(
            "cluster = { name = \"lb\" }\nnode = [{ name = \"hap1\", address = \"192.0.2.11\" }]\n[[group]]\nname = \"web\"\nvrid = 7\naddresses = [\"192.0.2.100/24\"]\n",
        ),
        &config,
    );
    rig
}

/// About half a minute after the start of a [`Rig`], with or without a reload.
const STORY_BEGINS: Instant = Instant::from_nanos(1_030_000_000_000);

/// The addresses that a node or a router has in one of the files.
const SENDERS: [&str; 7] = [
    "192.0.2.12",
    "192.0.2.14",
    "192.0.2.19",
    "192.0.2.22",
    "192.0.2.30",
    "192.0.2.31",
    "192.0.2.32",
];

/// What a node does and reports in a short story: it is left alone, hears its own messages from the
/// second node, meets other holders, fails its checks, loses its link, and stops.
fn behaviour_of(mut rig: Rig, config: &Config) -> String {
    const SETTLE: Duration = Duration::from_secs(6);
    let mut story = String::new();

    rig.wait(STORY_BEGINS.since(rig.now));
    rig.take();
    rig.sent = Some(Vec::new());
    rig.wait(SETTLE);
    story += &observe("alone", &mut rig);

    for sender in SENDERS {
        echo_messages(&mut rig);
        rig.receive(&Packet::v3(sender, 250));
        rig.wait(ms(50));
        story += &observe(sender, &mut rig);
    }

    rig.wait(SETTLE);
    rig.take();
    for check in &config.checks {
        rig.check(&check.name, false);
    }
    rig.wait(SETTLE);
    story += &observe("failing", &mut rig);

    rig.link(ETH0, false);
    story += &observe("unplugged", &mut rig);

    rig.step(Event::Stop);
    story + &observe("stopping", &mut rig)
}

/// Lets the second node say what this one has last said to it about the pair.
fn echo_messages(rig: &mut Rig) {
    let is_of_pair = |(to, entry): &&(VoterIx, peer::Entry)| {
        *to == VoterIx(1) && matches!(entry.payload, Payload::Pair(_))
    };
    let entries = rig.sent.iter().flatten().rfind(is_of_pair).map(|(_, entry)| *entry);
    if let Some(head) = rig.host.running().head(rig.now) {
        rig.step(Event::Peer(VoterIx(1), Message { head, entries: Vec::from_iter(entries) }));
    }
}

/// The effects since the last call, and the status. When a periodic packet leaves depends on the past, so
/// neither the order nor the number of the effects counts.
fn observe(scene: &str, rig: &mut Rig) -> String {
    let is_short = SENDERS.contains(&scene);
    let is_compared = |effect: &Effect| match effect {
        Effect::Note(..) | Effect::Announce(_) | Effect::Ping(_) => false,
        Effect::Probe(ip) => scene == "alone" && SENDERS.contains(&ip.to_string().as_str()),
        Effect::Advert { .. } => !is_short,
        _ => true,
    };
    let effects = rig.take().into_iter().filter(is_compared);
    let effects: BTreeSet<_> = effects.map(|effect| format!("{effect:?}")).collect();

    let mut status = serde_json::to_value(rig.status()).unwrap();
    forget_past(&mut status);
    format!("{scene}: {effects:?} {status}\n")
}

fn forget_past(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !PAST.contains(&name.as_str()));
            fields.values_mut().for_each(forget_past);
        }
        Value::Array(items) => items.iter_mut().for_each(forget_past),
        _ => {}
    }
}

/// Shows where two texts begin to differ.
fn difference(reloaded: &str, fresh: &str) -> Option<String> {
    if reloaded == fresh {
        return None;
    }
    let same = reloaded.bytes().zip(fresh.bytes()).take_while(|(a, b)| a == b).count();
    let part = |text: &str| {
        let bytes = &text.as_bytes()[same.saturating_sub(120)..(same + 80).min(text.len())];
        String::from_utf8_lossy(bytes).into_owned()
    };
    Some(format!("  reloaded ...{}...\n  started  ...{}...", part(reloaded), part(fresh)))
}

#[test]
#[ignore = "plays a story for every key: make test-system"]
fn a_reload_gives_the_same_node_as_a_start_and_reports_the_key() {
    let mut wrong = Vec::new();
    let mut fresh = BTreeMap::new();
    for (key, base_edits, edit, word) in &rows() {
        let old = base_edits.iter().fold(FILE.to_owned(), |text, edit| edit_text(&text, edit));
        let new = edit_text(&old, edit);
        // `settings` and `hashes` are the last fields, and follow the text.
        let built =
            |text| format!("{:?}", parse(text)).split(" hashes: ").next().unwrap().to_owned();
        assert_ne!(built(&old), built(&new), "{key} is declared, but `build` does not use it");
        let word = if word.is_empty() { key.rsplit('.').next().unwrap() } else { word };
        for (from, to, is_back) in [(&old, &new, false), (&new, &old, true)] {
            let mut rig = start_node(from);
            rig.take();
            rig.reload(to);
            let answer: Vec<_> = rig.take().into_iter().collect();
            let lines = answer.iter().find_map(|effect| match effect {
                Effect::Reloaded(lines) => Some(lines.join("\n")),
                _ => None,
            });
            let lines = lines.unwrap();
            let word = if is_back {
                word.trim_start_matches("+ ").split(' ').next().unwrap()
            } else {
                word
            };
            if !lines.contains(word) {
                wrong.push(format!("{key}: the answer does not name {word:?}: {lines:?}"));
            }
            for effect in answer {
                if let Effect::RunChecksNow(names) = effect {
                    pass_checks(&mut rig, &parse(to), &names);
                }
            }
            run_checks(&mut rig, &parse(from), &parse(to));
            let status = rig.status();
            let waits = status.voting.is_some_and(|v| v.waits_for.is_some())
                || status.conditions.iter().any(|c| c.name == Name::SafetyWaits);
            // A group with another name is a new group with a new number.
            if waits || *key == "group.name" {
                continue;
            }
            let config = parse(to);
            let started =
                fresh.entry(to.clone()).or_insert_with(|| behaviour_of(start_node(to), &config));
            if let Some(difference) = difference(&behaviour_of(rig, &config), started) {
                wrong.push(format!("{key}{}:\n{difference}", if is_back { " (back)" } else { "" }));
            }
        }
    }
    assert!(wrong.is_empty(), "{} differ\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn the_story_would_show_a_setting_that_a_reload_has_ignored() {
    let behaviour = |text: &str| behaviour_of(start_node(text), &parse(text));
    let keys = ["node.address", "node.priority", "group.vrid", "group.addresses", "group.interval"];
    for (key, _, edit, _) in ROWS.iter().filter(|(key, ..)| keys.contains(key)) {
        assert_ne!(behaviour(FILE), behaviour(&edit_text(FILE, edit)), "{key}");
    }
}

#[test]
fn the_report_has_derived_defaults_and_no_secrets() {
    let report = |old: &str, edit| -> Vec<_> {
        let changes = vipd_formats::config::changes(&parse(old), &parse(&edit_text(old, edit)));
        changes.iter().map(ToString::to_string).collect()
    };
    let two_nodes = "[[node]]\nname = \"hap3\"\naddress = \"192.0.2.13\"=>";
    assert_eq!(
        report(&edit_text(FILE, "safety = \"vrrp\"=>"), two_nodes),
        ["- node hap3", "web: safety lease -> vrrp"]
    );
    let preempting = edit_text(FILE, "#group=>preempt = true\n#group");
    assert_eq!(
        report(&preempting, "#group=>preempt-delay = \"30s\""),
        ["web: preempt-delay 0s -> 30s"]
    );
    assert_eq!(report(FILE, "#check=>interval = \"1000ms\"\ntimeout = \"0.3s\""), [""; 0]);
    assert_eq!(report(&edit_text(FILE, HTTP), "7000/=>7000/s3cret"), ["check db: http changed"]);
    assert_eq!(report(&edit_text(FILE, FENCE), "10.0.0.1=>10.0.0.2"), ["node hap2: fence changed"]);
}

#[test]
fn every_key_of_the_reference_has_a_row() {
    fn walk(value: &Value, path: &str, all: &mut BTreeSet<String>) {
        for (name, inner) in value["properties"].as_object().into_iter().flatten() {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            walk(inner, &path, all);
            all.insert(path);
        }
        walk_all(value, path, all);
    }
    fn walk_all(value: &Value, path: &str, all: &mut BTreeSet<String>) {
        if value["items"].is_object() {
            walk(&value["items"], path, all);
        }
        for inner in value["anyOf"].as_array().into_iter().flatten() {
            walk(inner, path, all);
        }
    }
    let mut keys = BTreeSet::new();
    walk(&serde_json::from_str(&vipd_formats::config::schema()).unwrap(), "", &mut keys);
    keys.remove("cluster");
    let tested: BTreeSet<_> = rows().into_iter().map(|(key, ..)| key).collect();
    assert_eq!(keys.difference(&tested).collect::<Vec<_>>(), Vec::<&String>::new());
}

#[test]
fn a_host_is_fit_again_when_its_failing_check_is_removed() {
    let without = FILE.replace("[[check]]\nname = \"db\"\ntcp = \"127.0.0.1:5000\"\n", "");
    let mut rig = start_node(FILE);
    rig.check("db", false);
    assert!(rig.has_condition("unfit"));
    rig.reload(&without);
    rig.wait(Duration::from_secs(1));
    assert!(!rig.has_condition("unfit"));
}

/// A running check reports only changes, so a new group has to ask for the current result.
#[test]
fn a_group_restarted_by_a_reload_gets_the_results_of_its_checks() {
    let mut rig = start_node(FILE);
    let new = FILE.replace("vrid = 7", "vrid = 8");
    rig.reload(&new);
    run_checks(&mut rig, &parse(FILE), &parse(&new));
    assert_eq!(rig.role(), Role::Active);
}

#[test]
fn a_host_in_standby_takes_no_address_when_a_reload_restarts_its_group() {
    let mut rig = start_node(FILE);
    rig.step(Event::Decide(order(About::standby("hap1"), true)));
    rig.wait(ms(500));
    assert_ne!(rig.role(), Role::Active);
    let new = FILE.replace("vrid = 7", "vrid = 8");
    rig.reload(&new);
    run_checks(&mut rig, &parse(FILE), &parse(&new));
    rig.wait(ms(5000));
    assert_ne!(rig.role(), Role::Active);
}

/// The restart took longer than the gate stayed open.
#[test]
fn a_holder_restarted_under_maintenance_takes_its_address_back() {
    let file = FILE.split("[[check]]").next().unwrap();
    let now = Instant::from_nanos(1_000_000_000);
    let mut decisions = Decisions::default();
    let decision =
        decisions.record(now, VoterIx(0), &order(About::maintenance(None), true)).unwrap();
    let leftover = OpenGate { until: now, ..OpenGate::default() };
    let leftover = BTreeMap::from([("web".to_owned(), leftover)]);
    for (open, role) in [(leftover, Role::Active), (BTreeMap::new(), Role::Backup)] {
        let start = Resume { open, decisions: vec![decision.clone()], ..Resume::default() };
        let mut rig = Rig::after(&start, parse(file), None);
        rig.address(ETH0, OWN, 24);
        rig.link(ETH0, true);
        rig.wait(ms(5000));
        assert_eq!(rig.role(), role, "{start:?}");
    }
}

/// The lease must be renewed during a reload, so the time for a reload must not grow with the
/// square of the number of addresses.
#[test]
#[ignore = "measures speed: make bench-limits"]
fn a_reload_of_many_addresses_is_quick() {
    let file = |count: u32, first: u32| {
        let address = |n: u32| format!("\"10.{}.{}.{}/8\"", n >> 16, (n >> 8) & 255, n & 255);
        let all: Vec<_> = (first..first + count).map(address).collect();
        let addresses = format!("addresses = [{}]", all.join(", "));
        parse(&FILE.replace("addresses = [\"192.0.2.100/24\"]", &addresses))
    };
    let time_for = |count| {
        let mut rig = Rig::of(file(count, 1));
        let times = (0..3).map(|n| {
            let new = reload(file(count, 2 + n));
            let began = clock::now();
            rig.host.step(rig.now, new);
            clock::now().since(began)
        });
        times.min().unwrap()
    };
    let (few, many) = (time_for(2000), time_for(16_000));
    eprintln!("2000 addresses: {few:?}, 16,000: {many:?}");
    assert!(many < few * 30, "{few:?} for 2000 addresses, {many:?} for 16,000");
}

// ---- reloads that need --yes ----

fn status(text: &str) -> Status {
    Rig::of(parse(text)).status()
}

#[test]
fn a_confirmed_node_leaves_no_deadline_behind_when_it_is_removed() {
    let leased = edit_text(FILE, LEASE);
    let mut rig = start_node(&leased);
    rig.step(Event::Fence(FenceEvent::Confirm(VoterIx(2))));
    rig.reload(&leased.replace("hap3", "hap4"));
    for _ in 0..1000 {
        rig.now = rig.host.deadline().unwrap().max(rig.now);
        rig.step(Event::Tick);
    }
    assert!(rig.host.deadline() > Some(rig.now));
}

/// Otherwise the audit would take its first epochs for a violation.
#[test]
fn the_trace_shows_that_a_new_lease_knows_no_earlier_votes() {
    let start = Resume { gate: Some(GateId(1)), ..Resume::default() };
    let (mut rig, mut tracer) = (Rig::after(&start, parse(FILE), None), Tracer::default());
    for is_new in [true, false] {
        let event = reload(Arc::new(parse(&edit_text(FILE, LEASE))));
        tracer.before(rig.now, rig.host.running(), &event);
        let actions = rig.host.step(rig.now, event);
        let (_, entries) = tracer.after(rig.now, rig.host.running(), &actions).unwrap_or_default();
        assert_eq!(entries.iter().any(|entry| matches!(entry, Entry::VotesLost(_))), is_new);
    }
}

#[test]
fn a_reload_with_new_voters_needs_no_confirmation() {
    let leased = edit_text(FILE, LEASE);
    let replaced = leased.replace("hap3", "hap4");
    assert_eq!(check_reload(&status(&leased), &parse(&replaced)), Ok(()));
}

#[test]
fn plain_vrrp_is_refused_only_if_this_host_cannot_wait_for_another_one() {
    let replaced = parse(&FILE.replace("hap3", "hap4"));
    // hap2 is heard, hap3 is stopped, hap3 is in the new file, the reload is accepted
    for (is_heard, is_stopped, stays, expected) in [
        (true, true, false, true),
        (true, true, true, false),
        (true, false, false, true),
        (true, false, true, false),
        (false, true, false, false),
    ] {
        let mut leased = status(&edit_text(FILE, LEASE));
        let voters = &mut leased.voting.as_mut().unwrap().voters;
        (voters[1].alive, voters[2].stopped) = (is_heard, is_stopped);
        leased.voting.as_mut().unwrap().needs_confirmation = !is_heard;
        let new = if stays { &parse(FILE) } else { &replaced };
        assert_eq!(check_reload(&leased, new).is_ok(), expected, "{is_heard} {is_stopped} {stays}");
    }
    let mut leased = status(&edit_text(FILE, LEASE));
    leased.voting.iter_mut().flat_map(|voting| &mut voting.voters).for_each(|v| v.alive = true);
    let mut new = parse(FILE);
    assert_eq!(check_reload(&leased, &new), Ok(()));
    new.secret = None;
    assert!(check_reload(&leased, &new).is_err(), "it could not hear the others any more");
}

#[test]
fn a_reload_that_would_let_two_hosts_serve_needs_confirmation() {
    let mut leased = status(&edit_text(FILE, LEASE));
    let refusal = check_reload(&leased, &parse(FILE)).unwrap_err();
    assert!(refusal.contains("hap2, hap3") && refusal.contains("--yes"), "{refusal}");
    leased.groups[0].addresses =
        vec![AddressStatus { address: "192.0.2.100/24".into(), ..AddressStatus::default() }];
    let renamed = FILE.replace("name = \"web\"", "name = \"other\"");
    assert!(check_reload(&leased, &parse(&renamed)).is_err(), "the same address elsewhere");
    assert_eq!(check_reload(&leased, &parse(&edit_text(FILE, LEASE))), Ok(()));
    assert_eq!(check_reload(&status(FILE), &parse(FILE)), Ok(()), "there is no lease to give up");
}
