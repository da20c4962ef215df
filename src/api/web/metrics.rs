//! Converts a status into metrics for Prometheus. `docs/reference/api.md` lists all names.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use serde::Serialize;
use vipd_data::event::drain::DrainPhase;
use vipd_data::status::moves::Move;
use vipd_data::status::{
    AddressState, Cause, GroupStatus, Name, ProxyState, Role, Severity, Status,
};
use vipd_formats::types::{Instant, Priority};

use vipd_operations::verdict::{self, Level, Now, State, Summary};

use super::serves;

type LabelList = Vec<(&'static str, String)>;

/// The labels of a series. Many series of a group share them.
type Labels = Arc<LabelList>;

/// Bounds in seconds for outages: from a planned move to the wait for another host's reboot.
const GAPS: [f64; 10] = [0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0];

/// Counts the groups that this host has taken over since vipd started.
#[derive(Debug)]
pub struct Takeovers {
    /// Every group starts at zero: Prometheus sees no increase in the first value of a series.
    count: Family<LabelList, Counter>,
    causes: Family<LabelList, Counter>,
    gap: Family<LabelList, Histogram, fn() -> Histogram>,
}

impl Default for Takeovers {
    fn default() -> Self {
        Self {
            count: Family::default(),
            causes: Family::default(),
            gap: Family::new_with_constructor(|| Histogram::new(GAPS)),
        }
    }
}

impl Takeovers {
    /// Counts a takeover by this host.
    pub fn add(&self, group: &str, moved: &Move) {
        // A restart of vipd is no takeover.
        if moved.cause == Cause::Resumed {
            return;
        }
        let group = ("group", group.to_owned());
        self.count.get_or_create(&vec![group.clone()]).inc();
        self.causes.get_or_create(&vec![group.clone(), ("cause", word(&moved.cause))]).inc();
        if let Some(gap) = moved.gap_ms {
            let gap = Duration::from_millis(gap).as_secs_f64();
            self.gap.get_or_create(&vec![group]).observe(gap);
        }
    }
}

/// The name that a value has in JSON.
fn word(value: &impl Serialize) -> String {
    let json = serde_json::to_value(value).ok();
    json.as_ref().and_then(serde_json::Value::as_str).unwrap_or_default().to_owned()
}

fn labels<const N: usize>(all: [(&'static str, &str); N]) -> Labels {
    Arc::new(all.into_iter().map(|(name, value)| (name, value.to_owned())).collect())
}

fn flag(is: bool) -> f64 {
    f64::from(u8::from(is))
}

fn number(n: usize) -> f64 {
    f64::from(u32::try_from(n).unwrap_or(u32::MAX))
}

#[derive(Default)]
struct MetricSheet(Registry);

impl MetricSheet {
    fn gauges(&mut self, name: &str, help: &str, rows: impl IntoIterator<Item = (Labels, f64)>) {
        let mut rows: Vec<_> = rows.into_iter().collect();
        rows.sort_by(|(a, _), (b, _)| a.cmp(b));
        rows.dedup_by(|(a, _), (b, _)| a == b);
        self.add(name, help, Rows::Gauges(rows));
    }

    fn counters(&mut self, name: &str, help: &str, rows: impl IntoIterator<Item = (Labels, u64)>) {
        let mut rows: Vec<_> = rows.into_iter().collect();
        rows.sort_by(|(a, _), (b, _)| a.cmp(b));
        rows.dedup_by(|(a, more), (b, sum)| {
            let is_same = a == b;
            *sum += if is_same { *more } else { 0 };
            is_same
        });
        self.add(name, help, Rows::Counters(rows));
    }

    fn add(&mut self, name: &str, help: &str, rows: Rows) {
        let (name, help) = (name.to_owned(), format!("{help}."));
        self.0.register_collector(Box::new(Metric { name, help, rows }));
    }
}

/// A metric with its current values. The metrics of the library are made for updates by many
/// threads, which is more expensive.
#[derive(Debug)]
struct Metric {
    name: String,
    help: String,
    rows: Rows,
}

#[derive(Debug)]
enum Rows {
    Gauges(Vec<(Labels, f64)>),
    Counters(Vec<(Labels, u64)>),
}

impl Collector for Metric {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let kind = match self.rows {
            Rows::Gauges(_) => MetricType::Gauge,
            Rows::Counters(_) => MetricType::Counter,
        };
        let mut metric = encoder.encode_descriptor(&self.name, &self.help, None, kind)?;
        match &self.rows {
            Rows::Gauges(rows) => rows.iter().try_for_each(|(labels, value)| {
                metric.encode_family(&**labels)?.encode_gauge(value)
            }),
            Rows::Counters(rows) => rows.iter().try_for_each(|(labels, n)| {
                metric.encode_family(&**labels)?.encode_counter::<NoLabelSet, _, u64>(n, None)
            }),
        }
    }
}

/// The status at `now` in Prometheus' text format.
pub fn text(
    status: &Status,
    takeovers: &Takeovers,
    (now, wall): (Instant, Timestamp),
    keepalived_names: bool,
) -> String {
    let mut sheet = MetricSheet::default();
    let summary = Summary::new(status, wall, None);
    host(&mut sheet, status, Now { boot: now, wall });
    if let Some(summary) = &summary {
        overview(&mut sheet, summary);
    }
    groups(&mut sheet, status, now);
    for group in &status.groups {
        drop(takeovers.count.get_or_create(&vec![("group", group.name.clone())]));
    }
    let help = "Takeovers of a group by this host";
    sheet.0.register("vipd_takeovers", help, takeovers.count.clone());
    let help = "Takeovers of a group by this host, by cause";
    sheet.0.register("vipd_takeovers_by_cause", help, takeovers.causes.clone());
    sheet.0.register(
        "vipd_takeover_gap_seconds",
        "How long no host served a group before this host took it over",
        takeovers.gap.clone(),
    );
    drains(&mut sheet, status);
    voters(&mut sheet, status);
    checks(&mut sheet, status);
    fencing(&mut sheet, status);
    network(&mut sheet, status);
    reach(&mut sheet, status);
    if keepalived_names {
        keepalived(&mut sheet, status);
    }
    let mut out = String::new();
    // Writing to a string cannot fail.
    let _ = prometheus_text::encode(&mut out, &sheet.0);
    out
}

fn host(sheet: &mut MetricSheet, status: &Status, now: Now) {
    let build = labels([
        ("version", crate::cli::VERSION),
        ("commit", crate::cli::COMMIT),
        ("cluster", &status.cluster),
        ("host", &status.node),
    ]);
    sheet.gauges("vipd_build_info", "The running version and its commit; always 1", [(build, 1.0)]);
    let started = now.at(status.started).as_duration().as_secs_f64();
    let help = "The start time of vipd, in seconds since 1970";
    sheet.gauges("vipd_start_time_seconds", help, [(labels([]), started)]);
    let topics = status.decisions.iter().map(|decision| {
        let (host, group) = (&decision.node, &decision.group);
        let all = labels([
            ("topic", &word(&decision.topic)),
            ("host", host.as_deref().unwrap_or_default()),
            ("group", group.as_deref().unwrap_or_default()),
        ]);
        (all, 1.0)
    });
    let help = "Decisions of operators that are in force: standby, ban, maintenance";
    sheet.gauges("vipd_decision", help, topics);
}

/// The summary, as in `vipctl status`.
fn overview(sheet: &mut MetricSheet, summary: &Summary) {
    let level = match summary.worst() {
        State::Ok => 0.0,
        State::Warning => 1.0,
        State::NotServed => 2.0,
    };
    let help = "0: healthy; 1: something needs attention; 2: clients of an address are not served";
    sheet.gauges("vipd_state", help, [(labels([]), level)]);
    let states =
        summary.groups.iter().map(|group| (labels([("group", &group.name)]), group_state(group)));
    let help = "0: healthy; 1: something needs attention; 2: clients get errors; 3: this host knows \
                no host that serves the group";
    sheet.gauges("vipd_group_state", help, states);
    // The host that has a warning reports it under its own name, and a copy would be a second alert.
    let own = summary.problems.iter().filter(|problem| problem.name != Name::PeerWarns.as_str());
    let problems = own.map(|problem| {
        // A fault that names no other host is a fault of this one.
        let own = if problem.severity >= Level::Warn { summary.node.as_str() } else { "" };
        let all = labels([
            ("name", &problem.name),
            ("severity", &word(&problem.severity)),
            ("group", &problem.groups.join(",")),
            ("host", problem.host.as_deref().unwrap_or(own)),
        ]);
        (all, 1.0)
    });
    let help = "Problems, one for each cause; conditions.md explains each name";
    sheet.gauges("vipd_problem", help, problems);
    let may_fail = summary
        .groups
        .iter()
        .filter_map(|group| Some((labels([("group", &group.name)]), number(group.may_fail?))));
    let help = "How many more hosts can fail, whichever they are, without an outage of the group";
    sheet.gauges("vipd_hosts_that_may_fail", help, may_fail);
    let files = summary
        .hosts
        .iter()
        .filter_map(|host| Some((labels([("host", &host.name)]), flag(host.same_file?))));
    let help = "Whether a host has the same configuration as this one";
    sheet.gauges("vipd_same_configuration", help, files);
    let failures = summary
        .hosts
        .iter()
        .filter(|host| host.proxy.is_some())
        .map(|host| (labels([("host", &host.name)]), f64::from(host.proxy_failures)));
    sheet.gauges("vipd_proxy_failures", "Recent failures of a host's proxy", failures);
}

/// Distinguishes a group without a holder from one whose holder fails. The alerts need that.
fn group_state(group: &verdict::Group) -> f64 {
    match (group.state, &group.holder) {
        (State::Ok, _) => 0.0,
        (State::Warning, _) => 1.0,
        (State::NotServed, Some(_)) => 2.0,
        (State::NotServed, None) => 3.0,
    }
}

fn groups(sheet: &mut MetricSheet, status: &Status, now: Instant) {
    let of = |group: &GroupStatus| labels([("group", &group.name)]);
    let all = || status.groups.iter();
    let serving = all().map(|group| (of(group), flag(serves(group, now))));
    let help = "1 while this host serves the group, else 0";
    sheet.gauges("vipd_serving", help, serving);
    let priorities = all().map(|group| (of(group), f64::from(group.effective_priority.0)));
    let help = "The effective priority of this host; 1 if it cannot serve";
    sheet.gauges("vipd_priority", help, priorities);
    let leases = all().filter_map(|group| Some((of(group), group.lease.as_ref()?)));
    let leases: Vec<_> = leases.collect();
    let left = leases.iter().map(|(group, lease)| {
        let left = lease.until.map(|until| until.since(now)).unwrap_or_default();
        (group.clone(), left.as_secs_f64())
    });
    let help = "How long this host may still serve without a renewal of its lease";
    sheet.gauges("vipd_lease_remaining_seconds", help, left);
    let epochs = leases.iter().map(|(group, lease)| {
        (group.clone(), number(usize::try_from(lease.epoch).unwrap_or(usize::MAX)))
    });
    let help = "Rises with every new holder, so it can serve as a fencing token";
    sheet.gauges("vipd_lease_epoch", help, epochs);
    let restored = all().map(|group| (of(group), group.addresses.iter().map(|a| a.restored).sum()));
    let help = "Addresses that vipd restored after something else had deleted them";
    sheet.counters("vipd_addresses_restored", help, restored);
    let connections = status.connections.iter().map(|c| {
        (
            labels([("group", &c.group), ("host", &c.node)]),
            number(c.known.saturating_add(c.left_out)),
        )
    });
    sheet.gauges("vipd_connections", "TCP connections to the group's holder", connections);
}

fn drains(sheet: &mut MetricSheet, status: &Status) {
    let all = status.groups.iter().filter_map(|group| group.drain.as_ref());
    let all = all.map(|drain| (labels([("group", &drain.group), ("host", &drain.node)]), drain));
    let draining = all.clone().map(|(of, drain)| (of, flag(drain.phase == DrainPhase::Draining)));
    sheet.gauges(
        "vipd_draining",
        "1 while a host finishes its connections after a graceful move",
        draining,
    );
    let left = all.filter_map(|(of, drain)| {
        Some((of, if drain.is_over() { 0.0 } else { drain.connections?.into() }))
    });
    sheet.gauges(
        "vipd_draining_connections",
        "TCP connections that a draining host has left",
        left,
    );
}

fn voters(sheet: &mut MetricSheet, status: &Status) {
    let Some(voting) = &status.voting else { return };
    let heard = voting
        .voters
        .iter()
        .map(|voter| (labels([("voter", &voter.name)]), flag(voter.me || voter.alive)));
    sheet.gauges("vipd_voter_heard", "Whether this host receives messages from a voter", heard);
    let majority = [(labels([]), number(voting.majority))];
    sheet.gauges("vipd_voters_needed", "How many votes are a majority", majority);
    let seconds = |us| [(labels([]), Duration::from_micros(us).as_secs_f64())];
    sheet.gauges("vipd_lease_seconds", "The lease in force", seconds(voting.term_us));
    let renewals = voting.renewals.unwrap_or_default();
    let help = "The longest time in the last day from when a renewal was due until it was granted";
    sheet.gauges("vipd_renewal_longest_delay_seconds", help, seconds(renewals.longest_delay_us));
    let results = [
        ("in-time", renewals.granted.saturating_sub(renewals.late)),
        ("late", renewals.late),
        ("expired", renewals.expired),
    ];
    let results = results.map(|(result, count)| (labels([("result", result)]), count));
    sheet.counters("vipd_renewals", "Renewals of this host's lease, by their result", results);
}

fn reach(sheet: &mut MetricSheet, status: &Status) {
    let attached = status.groups.iter().filter_map(|group| {
        Some((labels([("group", &group.name)]), flag(group.attach.as_ref()?.attached?)))
    });
    sheet.gauges("vipd_group_attached", "Whether the cloud sends a group to its holder", attached);
    let sessions = || status.bgp.iter().map(|s| (labels([("router", &s.router.to_string())]), s));
    let up = sessions().map(|(of, session)| (of, flag(session.established)));
    sheet.gauges("vipd_bgp_session_up", "Whether a BGP session of this host is established", up);
    let announced = sessions().map(|(of, session)| (of, number(session.announced)));
    sheet.gauges("vipd_bgp_announced", "Addresses that this host announces to a router", announced);
    let losses = sessions().map(|(of, session)| (of, session.losses));
    sheet.counters("vipd_bgp_session_losses", "Ends of an established BGP session", losses);
}

fn checks(sheet: &mut MetricSheet, status: &Status) {
    let all: Vec<_> = status
        .groups
        .iter()
        .flat_map(|group| group.checks.iter().map(move |check| (group, check)))
        .map(|(group, check)| (labels([("group", &group.name), ("check", &check.name)]), check))
        .collect();
    let passing = all.iter().filter_map(|(of, check)| Some((of.clone(), flag(check.verdict?))));
    let help = "Whether a check passes on this host; absent while unknown";
    sheet.gauges("vipd_check_passing", help, passing);
    let took = all.iter().filter_map(|(of, check)| {
        Some((of.clone(), Duration::from_micros(check.took_us?).as_secs_f64()))
    });
    sheet.gauges("vipd_check_duration_seconds", "Duration of a check's last run", took);
    let runs = all.iter().map(|(of, check)| (of.clone(), check.runs));
    sheet.counters("vipd_check_runs", "Runs of a check", runs);
    let failures = all.iter().map(|(of, check)| (of.clone(), check.failures));
    sheet.counters("vipd_check_failures", "Failed runs of a check", failures);
    let proxies = status.groups.iter().filter_map(|group| {
        let is_running = group.proxy.as_ref()?.state == ProxyState::Running;
        Some((labels([("group", &group.name)]), flag(is_running)))
    });
    sheet.gauges("vipd_proxy_running", "Whether the proxy of a group runs on this host", proxies);
    let hooks = || status.hooks.iter().map(|hook| (labels([("hook", &hook.name)]), hook));
    let help = "Calls of a hook";
    sheet.counters("vipd_hook_calls", help, hooks().map(|(of, hook)| (of, hook.calls)));
    let help = "Failed calls of a hook";
    sheet.counters("vipd_hook_failures", help, hooks().map(|(of, hook)| (of, hook.failures)));
}

fn fencing(sheet: &mut MetricSheet, status: &Status) {
    let nodes = status
        .fencing
        .iter()
        .map(|node| (labels([("host", node.node.as_str()), ("state", node.state.as_str())]), 1.0));
    let help = "The fencing state of a host: waiting, asking, fencing, off, failed, limited";
    sheet.gauges("vipd_fencing", help, nodes);
    let devices = status.fencing.iter().flat_map(|node| {
        node.devices.iter().filter_map(move |device| {
            let good = device.answer.as_ref()?.good;
            Some((labels([("host", &node.node), ("agent", &device.agent)]), flag(good)))
        })
    });
    let help = "Whether a fence device gave a correct answer when it was last checked";
    sheet.gauges("vipd_fence_device_good", help, devices);
}

fn network(sheet: &mut MetricSheet, status: &Status) {
    let dropped = status.dropped.iter().map(|(why, n)| (labels([("reason", why)]), *n));
    sheet.counters("vipd_packets_dropped", "Dropped packets that belong to no group", dropped);
    if let Some(gate) = &status.gate {
        let both = [("in", gate.dropped_in), ("out", gate.dropped_out)];
        let both = both.map(|(way, n)| (labels([("direction", way)]), n));
        let help = "Frames for or from virtual addresses that the kernel dropped because this host \
                    did not serve them";
        sheet.counters("vipd_gate_dropped_frames", help, both);
    }
    let mut counters: BTreeMap<&str, Vec<(Labels, u64)>> = BTreeMap::new();
    for group in &status.groups {
        for election in &group.elections {
            let of = labels([("group", &group.name), ("family", &word(&election.family))]);
            for (name, n) in &election.counters {
                counters.entry(name).or_default().push((of.clone(), *n));
            }
        }
    }
    for (name, rows) in counters {
        let help = format!("VRRP counter {name}");
        sheet.counters(&format!("vipd_vrrp_{}", name.replace('-', "_")), &help, rows);
    }
}

/// The names that dashboards for keepalived use, with vipd's name of the same counter.
const KEEPALIVED: [(&str, &str); 14] = [
    ("keepalived_advertisements_received", "advertisements-received"),
    ("keepalived_advertisements_sent", "advertisements-sent"),
    ("keepalived_become_master", "active-transitions"),
    ("keepalived_priority_zero_received", "priority-zero-packets-received"),
    ("keepalived_priority_zero_sent", "priority-zero-packets-sent"),
    ("keepalived_packet_length_errors", "packet-length-errors"),
    ("keepalived_advertisements_interval_errors", "interval-discards"),
    ("keepalived_ip_ttl_errors", "ip-ttl-errors"),
    ("keepalived_invalid_type_received", "invalid-type-errors"),
    ("keepalived_address_list_errors", "address-list-mismatches"),
    ("keepalived_authentication_invalid", "auth-type-errors"),
    ("keepalived_authentication_mismatch", "auth-errors"),
    // Without a counterpart: vipd never delays an announcement, and has no third authentication
    // error.
    ("keepalived_gratuitous_arp_delay", ""),
    ("keepalived_authentication_failure", ""),
];

/// The number of a state in keepalived's exporter. A host that cannot serve is in FAULT.
fn state(group: &GroupStatus) -> f64 {
    let is_unfit = group.effective_priority == Priority::LEAST && group.priority != Priority::LEAST;
    let has_error = group.conditions.iter().any(|c| c.severity == Severity::Error);
    match group.role {
        Role::Active => 2.0,
        Role::Backup | Role::Releasing if is_unfit => 3.0,
        Role::Backup | Role::Releasing => 1.0,
        Role::Init if has_error => 3.0,
        Role::Init | Role::VotesOnly => 0.0,
    }
}

fn keepalived(sheet: &mut MetricSheet, status: &Status) {
    let on = |group: &GroupStatus, interface: Option<&str>| {
        labels([
            ("iname", &group.name),
            ("intf", interface.unwrap_or_default()),
            ("vrid", &group.vrid.get().to_string()),
        ])
    };
    let of = |group: &GroupStatus| on(group, group.interface.as_deref());
    sheet.gauges("keepalived_up", "Always 1: vipd answers", [(labels([]), 1.0)]);
    let roles = status.groups.iter().flat_map(|group| {
        group.addresses.iter().map(move |address| {
            let interface = address.interface.as_deref().or(group.interface.as_deref());
            let mut labels = LabelList::clone(&on(group, interface));
            labels.push(("ip_address", address.address.clone()));
            (Arc::new(labels), state(group))
        })
    });
    sheet.gauges("keepalived_vrrp_state", "0 init, 1 backup, 2 master, 3 fault", roles);
    let excluded = std::iter::empty::<(Labels, f64)>();
    sheet.gauges("keepalived_vrrp_excluded_state", "vipd has no excluded addresses", excluded);
    for (theirs, ours) in KEEPALIVED {
        let rows = status.groups.iter().map(|group| {
            let counters = group.elections.iter().flat_map(|election| &election.counters);
            (of(group), counters.filter(|(name, _)| name == ours).map(|(_, n)| n).sum())
        });
        sheet.counters(theirs, "As keepalived counts it", rows);
    }
    let released = status.groups.iter().map(|group| {
        let taken = group.elections.iter().flat_map(|election| &election.counters);
        let taken: u64 = taken.filter(|(n, _)| n == "active-transitions").map(|(_, n)| n).sum();
        let holds = group.addresses.iter().any(|a| a.state == AddressState::Present);
        (of(group), taken.saturating_sub(u64::from(holds)))
    });
    sheet.counters("keepalived_release_master", "As keepalived counts it", released);
    let checks = || status.groups.iter().flat_map(|group| &group.checks);
    let good =
        checks().map(|check| (labels([("name", &check.name)]), flag(check.verdict == Some(true))));
    sheet.gauges("keepalived_script_status", "1: the check passes", good);
    let run = checks().map(|check| (labels([("name", &check.name)]), 0.0));
    sheet.gauges("keepalived_script_state", "0: no run is under way", run);
}
