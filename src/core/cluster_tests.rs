//! Three hosts that talk to each other: where the address moves, and what each host tells an
//! operator about it.

#![allow(clippy::wildcard_enum_match_arm, reason = "the rest does not matter here")]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::decisions::{About, Order, Topic};
use super::event::{Action, Event, Resume, Secrets};
use super::event::{FenceEvent, KernelAddress, Link, ProxyEvent, ProxyOrder, Task};
use super::group::Group;
use super::refused::Mismatch;
use super::status::{Cause, GroupStatus, Status};
use super::{MULTICAST_V4, Node, check, decisions, lease, status};
use crate::config::{self, Config};
use crate::types::{GateId, GroupId, IfIndex, Incarnation, Instant, Mac, Priority, VoterIx};
use crate::wire::peer::decisions::Text;
use crate::wire::peer::moved::{Moved, Step, Taken};
use crate::wire::peer::{Entry, Message, Payload};
use crate::wire::vrrp::{HOPS, Meta};

const S: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
const ETH0: IfIndex = IfIndex(1);
/// A network that the configuration names only by its interface.
const ETH1: IfIndex = IfIndex(2);
const PROXY: &str = "proxy = { unit = \"haproxy.service\" }\n";

/// A file with these nodes, and with one group that has further `lines`.
fn file(nodes: u8, lines: &str) -> Arc<Config> {
    let nodes = (1..=nodes)
        .map(|n| format!("[[node]]\nname = \"lb{n}\"\naddress = \"192.0.2.{n}\"\n"))
        .collect::<Vec<_>>()
        .concat();
    let text = format!(
        "cluster = {{ name = \"c\", secret = \"/s\" }}\n{nodes}[[group]]\nname = \"lb\"\nvrid = 1\n\
         addresses = [\"192.0.2.9/24\"]\n{lines}"
    );
    Arc::new(config::parse(&text).unwrap().0)
}

struct Host {
    /// `None` while vipd does not run.
    node: Option<Node>,
    has_power: bool,
    /// Whether the file of the proxy has a mistake.
    is_broken: bool,
    lent: Option<String>,
    /// Whether the kernel's gate can be opened.
    has_gate: bool,
    /// Who votes, as stored on the disk.
    record: lease::record::StoredRecord,
    /// Until when the kernel's gate is open.
    gate: Option<Instant>,
    notes: Vec<status::Note>,
    proxy_orders: Vec<ProxyOrder>,
}

struct Cluster {
    now: Instant,
    config: Arc<Config>,
    hosts: Vec<Host>,
    /// What will happen on each host.
    queue: BTreeMap<(Instant, u64), (usize, Event<'static>)>,
    number: u64,
    /// A host whose key differs from that of the others.
    other_key: Option<usize>,
    /// A host that receives nothing from the others.
    deaf: Option<usize>,
    /// How long a message between two hosts takes.
    distance: Duration,
}

impl Cluster {
    /// Three hosts that have run for a while, and which of them holds the address.
    fn new(lines: &str) -> (Self, usize) {
        let config = file(3, lines);
        let host = |host: usize| Host {
            node: None,
            has_power: true,
            is_broken: false,
            lent: None,
            has_gate: true,
            record: lease::Setup::new(&config, voter(host), Incarnation(0)).begun().record,
            gate: None,
            notes: Vec::new(),
            proxy_orders: Vec::new(),
        };
        let mut cluster = Self {
            now: Instant::from_nanos(10_000_000_000),
            hosts: (0..3).map(host).collect(),
            config,
            queue: BTreeMap::new(),
            number: 0,
            other_key: None,
            deaf: None,
            distance: Duration::ZERO,
        };
        (0..3).for_each(|host| cluster.start(host));
        cluster.run(20 * S);
        let holder = cluster.holder().unwrap();
        (cluster, holder)
    }

    /// vipd starts, after a boot or by itself.
    fn start(&mut self, host: usize) {
        self.number += 1;
        let run = u128::from(self.number);
        let addresses = self.config.groups[0].addresses.iter().map(|a| a.ip).collect();
        let open = self.hosts[host].gate.filter(|until| *until > self.now);
        let open = open.map(|until| ("lb".to_owned(), lease::OpenGate { addresses, until }));
        let moved = self.hosts[host].notes.iter().rev().find_map(|note| note.moved.clone());
        let past = |last: Box<status::Move>| {
            let ago = self.now.since(last.since);
            status::PastMove { group: "lb".to_owned(), ago, last: *last }
        };
        let start = Resume {
            gate: self.hosts[host].has_gate.then_some(GateId(host as u128 + 1)),
            open: open.into_iter().collect(),
            moves: moved.map(past).into_iter().collect(),
            votes: self.hosts[host].has_power.then(Vec::new),
            record: self.hosts[host].record.clone(),
            lent: self.hosts[host].lent.clone(),
            run: Incarnation(run),
            ..Resume::default()
        };
        let (secrets, mut out) = (Secrets(vec![None]), Vec::new());
        let node = Node::new(self.now, self.config.clone(), host, &secrets, &start, &mut out);
        self.hosts[host].node = Some(node);
        self.hosts[host].has_power = true;
        self.act(host, out);
        let mac = Mac([2; 6]);
        let gate = if self.hosts[host].has_gate { Ok(()) } else { Err("no file system".into()) };
        self.step(host, Event::Gate(gate));
        let own = self.config.nodes[host].address;
        for (index, name, ip) in [(ETH0, "eth0", own), (ETH1, "eth1", second_address(host))] {
            let link = Link { index, name: name.into(), mac, up: true, mtu: 1500 };
            self.step(host, Event::Link(link));
            self.step(host, Event::Address(KernelAddress { index, ip, prefix: 24, ours: false }));
        }
        for check in self.config.checks.clone() {
            self.check(host, &check.name, true);
        }
        for other in (0..3).filter(|other| *other != host) {
            if self.hosts[other].node.is_some() {
                self.step(other, Event::PeerUp(voter(host)));
                self.step(host, Event::PeerUp(voter(other)));
            }
        }
    }

    /// A check passes or fails.
    fn check(&mut self, host: usize, name: &str, passes: bool) {
        let result = check::CheckResult {
            name: name.into(),
            began: self.now,
            passed: Some(passes),
            verdict: Some(passes),
            found: "refused".into(),
        };
        self.step(host, Event::CheckResult(result));
    }

    fn power_off(&mut self, host: usize) {
        (self.hosts[host].node, self.hosts[host].has_power) = (None, false);
        self.hosts[host].gate = None;
    }

    fn later(&mut self, host: usize, event: Event<'static>) {
        self.number += 1;
        let way = if matches!(event, Event::Peer(..)) { self.distance } else { Duration::ZERO };
        self.queue.insert((self.now + way + MS / 10, self.number), (host, event));
    }

    fn step(&mut self, host: usize, event: Event<'_>) {
        let node = self.hosts.get_mut(host).and_then(|host| host.node.as_mut());
        let Some(node) = node else { return };
        let mut out = Vec::new();
        node.step(self.now, event, &mut out);
        self.act(host, out);
    }

    fn act(&mut self, host: usize, actions: Vec<Action>) {
        let mut sent: BTreeMap<VoterIx, Vec<Entry>> = BTreeMap::new();
        let mut exits = false;
        for action in actions {
            match action {
                Action::Send { to, entry } => sent.entry(to).or_default().push(entry),
                Action::Heartbeat { to } => drop(sent.entry(to).or_default()),
                Action::Kernel(task) => self.kernel(host, task),
                Action::Proxy(group, order) => {
                    self.hosts[host].proxy_orders.push(order);
                    let event = match order {
                        ProxyOrder::Start if self.hosts[host].is_broken => {
                            ProxyEvent::Failed { why: "exit status 1".into() }
                        }
                        ProxyOrder::Start => ProxyEvent::Running { pid: 1 },
                        _ => ProxyEvent::Stopped { how: "inactive".into() },
                    };
                    self.later(host, Event::Proxy(group, event));
                }
                Action::SaveLoan(to) => {
                    if to.is_some() {
                        self.later(host, Event::LoanSaved(true));
                    }
                    self.hosts[host].lent = to;
                }
                Action::SendRecord { to, message } => {
                    self.later(to.index(), Event::Record(voter(host), message));
                }
                Action::SaveRecord { number, state } => {
                    self.hosts[host].record = *state;
                    self.later(host, Event::RecordSaved(number, true));
                }
                Action::Probe { ifindex, target, .. } => {
                    let asked = self.config.nodes.iter().position(|node| node.address == target);
                    if asked.is_some_and(|asked| self.hosts[asked].has_power) {
                        let mac = Mac([3; 6]);
                        self.later(host, Event::Neighbour { ifindex, ip: target, mac });
                    }
                }
                Action::Note(note) => self.hosts[host].notes.push(note),
                Action::Gate { until, .. } => self.hosts[host].gate = until,
                Action::Exit { .. } => exits = true,
                _ => {}
            }
        }
        let head = self.hosts[host].node.as_ref().and_then(|node| node.head(self.now));
        for (to, entries) in sent {
            if self.deaf == Some(to.index()) {
                continue;
            }
            let message = Message { head: head.unwrap(), entries };
            let is_refused = self.other_key.is_some_and(|odd| odd == host || odd == to.index());
            self.later(
                to.index(),
                if is_refused {
                    Event::PeerRefused(voter(host), Mismatch::Key)
                } else {
                    Event::Peer(voter(host), message)
                },
            );
        }
        if exits {
            self.hosts[host].node = None;
        }
    }

    fn kernel(&mut self, host: usize, task: Task) {
        let (Task::AddAddress { spec, .. } | Task::DelAddress { spec, .. }) = &task else {
            if matches!(task, Task::OpenPort(_)) {
                self.later(host, Event::Done(task, Ok(())));
            }
            return;
        };
        let address =
            KernelAddress { index: spec.index, ip: spec.ip, prefix: spec.length(), ours: true };
        let is_new = matches!(task, Task::AddAddress { .. });
        self.later(host, Event::Done(task, Ok(())));
        self.later(
            host,
            if is_new { Event::Address(address) } else { Event::AddressGone(address) },
        );
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due = self.hosts.iter().enumerate().filter_map(|(host, is)| {
                Some((is.node.as_ref()?.deadline()?.max(self.now + MS / 100), host))
            });
            let due = due.min().filter(|(at, _)| *at <= end);
            let next = self.queue.first_key_value().map(|((at, _), _)| *at);
            if let Some(at) = next.filter(|at| *at <= end && due.is_none_or(|(due, _)| *at <= due))
            {
                self.now = self.now.max(at);
                let (_, (host, event)) = self.queue.pop_first().unwrap();
                self.step(host, event);
            } else if let Some((at, host)) = due {
                self.now = at;
                self.step(host, Event::Tick);
            } else {
                self.now = end;
                return;
            }
        }
    }

    fn status(&self, host: usize) -> Status {
        self.hosts[host].node.as_ref().unwrap().status(self.now)
    }

    fn group(&self, host: usize) -> GroupStatus {
        self.status(host).groups.swap_remove(0)
    }

    /// The text of a condition on a host.
    fn condition(&self, host: usize, name: &str) -> Option<String> {
        let mut status = self.status(host);
        let of_group = status.groups.swap_remove(0).conditions;
        let mut all = status.conditions.into_iter().chain(of_group);
        all.find(|condition| condition.name.as_str() == name).map(|condition| condition.text)
    }

    /// The one host that holds the address.
    fn holder(&self) -> Option<usize> {
        let holds = |host: &usize| {
            let node = self.hosts[*host].node.as_ref();
            node.is_some_and(|node| node.host().groups().values().any(Group::is_active))
        };
        let all: Vec<_> = (0..3).filter(holds).collect();
        assert!(all.len() < 2, "{all:?}");
        all.first().copied()
    }

    /// The last move that a host knows: its cause, and how long nobody served.
    fn last_move(&self, host: usize) -> (Cause, Option<Duration>) {
        let moved =
            self.hosts[host].notes.iter().rev().find_map(|note| note.moved.clone()).unwrap();
        (moved.cause, moved.gap_ms.map(Duration::from_millis))
    }
}

fn second_address(host: usize) -> IpAddr {
    [198, 51, 100, u8::try_from(host + 1).unwrap()].into()
}

fn voter(host: usize) -> VoterIx {
    VoterIx(u8::try_from(host).unwrap())
}

/// Both other hosts were shut down before the holder lost its power.
#[test]
fn every_host_says_whose_vote_is_lent_and_accepts_the_confirmation() {
    let (mut cluster, holder) = Cluster::new("");
    let (first, second) = ((holder + 1) % 3, (holder + 2) % 3);
    for host in [first, second] {
        cluster.step(host, Event::Stop);
        cluster.run(3 * S);
    }
    assert_eq!(cluster.holder(), Some(holder), "it serves on alone");
    let [me, one, two] = [holder, first, second].map(|n| cluster.config.nodes[n].name.clone());
    let text = cluster.condition(holder, "decides-alone").unwrap();
    assert!([&one, &two].iter().all(|name| text.contains(*name)), "{text}");
    assert!(text.contains(&format!("{me} decides alone")), "{text}");
    cluster.power_off(holder);
    cluster.start(first);
    cluster.start(second);
    cluster.run(5 * S);
    assert_eq!(cluster.holder(), None);

    let lost = cluster.config.nodes[holder].name.clone();
    let lender = cluster.config.nodes[second].name.clone();
    for host in [first, second] {
        let text = cluster.condition(host, "vote-lent").unwrap();
        assert!(text.contains(&format!("vipctl fence confirm {lost}")), "{text}");
        let reason = format!("{lender} lent its vote to {lost}");
        assert!(cluster.condition(host, "nobody-serves").unwrap().contains(&reason));
        assert_eq!(cluster.condition(host, "peer-unfit"), None, "they refer to each other");
        for candidate in cluster.group(host).candidates {
            assert!(!candidate.next && candidate.priority.is_none(), "{candidate:?}");
            assert!(candidate.words.contains(&reason), "{candidate:?}");
        }
        assert!(cluster.status(host).fencing.iter().any(|f| f.node == lost));
    }
    let lost = voter(holder);
    cluster.step(first, Event::Fence(FenceEvent::Confirm(lost)));
    cluster.run(S);
    assert!(cluster.holder().is_some());
    assert_eq!((&cluster.hosts[second].lent, cluster.condition(first, "vote-lent")), (&None, None));
}

/// An operator restarts the proxy with a mistake in its file.
fn break_proxy(cluster: &mut Cluster, host: usize) {
    cluster.hosts[host].is_broken = true;
    cluster.step(host, Event::Proxy(GroupId(0), ProxyEvent::Stopping));
    cluster.step(host, Event::Proxy(GroupId(0), ProxyEvent::Starting));
    cluster.run(100 * MS);
    cluster
        .step(host, Event::Proxy(GroupId(0), ProxyEvent::Failed { why: "exit status 1".into() }));
}

#[test]
fn the_address_moves_after_the_first_failed_start_of_the_proxy() {
    let (mut cluster, holder) = Cluster::new(PROXY);
    break_proxy(&mut cluster, holder);
    cluster.run(50 * MS);
    let next = cluster.holder().unwrap();
    assert_ne!(next, holder);
    cluster.run(S);
    let (cause, gap) = cluster.last_move(next);
    assert_eq!(cause, Cause::Unfit);
    assert!(gap.is_some_and(|gap| (100 * MS..150 * MS).contains(&gap)), "{gap:?}");

    cluster.run(60 * S);
    assert_eq!(cluster.group(holder).proxy.unwrap().failures, 1, "however often it is tried");
    cluster.hosts[holder].is_broken = false;
    cluster.run(60 * S);
    let healed = cluster.group(holder);
    assert_eq!(healed.effective_priority, healed.priority, "the host is as good as before");
}

#[test]
fn the_address_stays_if_no_other_proxy_starts() {
    let (mut cluster, holder) = Cluster::new(PROXY);
    for host in (0..3).filter(|host| *host != holder).chain([holder]) {
        break_proxy(&mut cluster, host);
    }
    cluster.run(10 * S);
    assert_eq!(cluster.holder(), Some(holder));
}

#[test]
fn the_proxy_is_left_alone_on_a_host_in_standby_and_on_a_banned_one() {
    for topic in [Topic::Standby, Topic::Ban] {
        let (mut cluster, holder) = Cluster::new(PROXY);
        let decide = |cluster: &mut Cluster, on| {
            let name = &cluster.config.nodes[holder].name;
            let is_ban = topic == Topic::Ban;
            let about = if is_ban { About::ban("lb", name) } else { About::standby(name) };
            let order =
                Order { about, on, left: None, at: 0, by: Text::new("root"), why: Text::new("") };
            cluster.step(holder, Event::Decide(order));
            cluster.run(S);
        };
        decide(&mut cluster, true);
        cluster.hosts[holder].proxy_orders.clear();
        cluster
            .step(holder, Event::Proxy(GroupId(0), ProxyEvent::Stopped { how: "inactive".into() }));
        cluster.run(60 * S);
        assert_eq!(cluster.hosts[holder].proxy_orders, [], "{topic:?}");
        let proxy = cluster.group(holder).proxy.unwrap();
        assert_eq!((proxy.failures, proxy.last_failure), (0, None));
        decide(&mut cluster, false);
        assert_eq!(cluster.hosts[holder].proxy_orders, [ProxyOrder::Start]);
    }
}

#[test]
fn a_host_serves_as_soon_as_the_gate_that_was_missing_at_its_start_is_there() {
    let (mut cluster, _) = Cluster::new("");
    for host in 0..3 {
        cluster.power_off(host);
        cluster.hosts[host].has_gate = false;
    }
    (0..3).for_each(|host| cluster.start(host));
    cluster.run(20 * S);
    assert_eq!(cluster.holder(), None);
    cluster.step(1, Event::GateOpened(GateId(9)));
    cluster.run(S);
    assert_eq!(cluster.holder(), None, "it is not on the interfaces yet");
    cluster.step(1, Event::Gate(Ok(())));
    cluster.run(S);
    assert_eq!(cluster.holder(), Some(1));
}

#[test]
fn a_silent_host_answers_only_if_it_is_on() {
    let (mut cluster, holder) = Cluster::new("");
    let lost = (holder + 1) % 3;
    for has_power in [false, true] {
        cluster.power_off(lost);
        cluster.hosts[lost].has_power = has_power;
        for pause in [500 * MS, 65 * S] {
            cluster.run(pause);
            for host in (0..3).filter(|host| *host != lost) {
                let text = cluster.condition(host, "voter-silent").unwrap();
                assert_eq!(text.contains("answers, but vipd on it does not"), has_power, "{text}");
            }
        }
        cluster.start(lost);
        cluster.run(S);
    }
}

/// The new run finds a mistake in the file and ends at once.
#[test]
fn a_failed_restart_of_vipd_is_told_apart_from_a_crash() {
    for is_restart in [true, false] {
        let (mut cluster, holder) = Cluster::new("");
        if is_restart {
            cluster.step(holder, Event::Restart);
            cluster.run(20 * MS);
        }
        cluster.hosts[holder].node = None;
        cluster.run(5 * S);
        let (cause, gap) = cluster.last_move(cluster.holder().unwrap());
        let expected = if is_restart { Cause::RestartFailed } else { Cause::DaemonSilent };
        assert_eq!(cause, expected);
        // The kernel served until the gate closed.
        assert!(gap.is_some_and(|gap| gap > 10 * MS && gap < 150 * MS), "{gap:?}");
    }
}

#[test]
fn a_restart_of_vipd_adds_no_move_to_the_history() {
    let (mut cluster, holder) = Cluster::new("");
    cluster.step(holder, Event::Restart);
    cluster.run(20 * MS);
    cluster.start(holder);
    cluster.run(20 * S);
    assert_eq!(cluster.holder(), Some(holder));
    cluster.hosts[holder].notes.clear();
    cluster.hosts[holder].node = None;
    cluster.run(S);
    cluster.start(holder);
    cluster.run(5 * S);
    let next = cluster.holder().unwrap();
    let moves = cluster.hosts[holder].notes.iter().filter_map(|note| note.moved.as_ref());
    let to: Vec<_> = moves.map(|moved| moved.to.clone()).collect();
    assert_eq!(to, [cluster.config.nodes[next].name.clone()]);
}

#[test]
fn a_file_with_another_voter_interrupts_nothing() {
    let (mut cluster, holder) = Cluster::new("");
    let moves = cluster.hosts[holder].notes.iter().filter(|note| note.moved.is_some()).count();
    cluster.step(holder, Event::Reload(file(4, ""), Secrets(vec![None])));
    cluster.run(5 * S);
    assert_eq!(cluster.holder(), Some(holder));
    let now = cluster.hosts[holder].notes.iter().filter(|note| note.moved.is_some()).count();
    assert_eq!(now, moves);
}

/// The other host has served for longer than this one has been on.
#[test]
fn a_host_that_has_just_booted_knows_since_when_another_serves() {
    let (mut cluster, holder) = Cluster::new("");
    let other = (holder + 1) % 3;
    let taken = Taken { number: 7, ago: 100 * S, from: None, gap: None };
    let (group, detail) = (decisions::name_hash("lb"), Text::new(""));
    let moved = Moved { group, cause: Cause::Free, detail, step: Step::Taken(taken) };
    let head = cluster.hosts[holder].node.as_ref().unwrap().head(cluster.now).unwrap();
    let message = Message { head, entries: vec![Entry::general(Payload::Moved(moved))] };
    cluster.step(other, Event::Peer(voter(holder), message));
    let since = cluster.group(other).served_since.unwrap();
    assert_eq!(cluster.now.since(since), 100 * S);
}

#[test]
fn a_recovered_host_says_whether_it_takes_the_address_back() {
    let check = "[[check]]\nname = \"front\"\ntcp = \"127.0.0.1:80\"\n";
    for (preempt, expected) in
        [("", "as `preempt` is off"), ("preempt = true\n", "takes the addresses back")]
    {
        let (mut cluster, holder) = Cluster::new(&format!("{preempt}{check}"));
        for passes in [false, true] {
            cluster.check((holder + 1) % 3, "front", passes);
            cluster.run(MS);
        }
        let text = cluster.condition((holder + 1) % 3, "recovering").unwrap();
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn every_host_names_a_broken_one_with_its_reason() {
    let lines = format!("{PROXY}[[check]]\nname = \"web\"\ntcp = \"127.0.0.1:80\"\n");
    let (mut cluster, holder) = Cluster::new(&lines);
    let (broken, other) = ((holder + 1) % 3, (holder + 2) % 3);
    let name = cluster.config.nodes[broken].name.clone();
    break_proxy(&mut cluster, broken);
    cluster.check(broken, "web", false);
    cluster.run(5 * S);
    let text = cluster.condition(broken, "proxy-failed").unwrap();
    assert!(text.contains("systemctl status haproxy.service"), "{text}");
    for host in [holder, other] {
        let text = cluster.condition(host, "peer-unfit").unwrap();
        assert!(text.starts_with(&format!("{name} cannot serve: haproxy.service")), "{text}");
        assert!(text.ends_with(&format!("Run `vipctl status` on {name}")), "{text}");
    }
    cluster.check(other, "web", false);
    assert_eq!(cluster.condition(other, "peer-unfit"), None, "the check fails here, too");
    cluster.check(other, "web", true);
    cluster.hosts[broken].is_broken = false;
    cluster.check(broken, "web", true);
    cluster.run(60 * S);
    assert_eq!(cluster.condition(other, "peer-unfit"), None);
    cluster.power_off(broken);
    cluster.run(S);
    assert_eq!(cluster.condition(other, "peer-unfit"), None, "it is silent, not unfit");
}

#[test]
fn a_host_with_another_key_is_not_called_silent() {
    let (mut cluster, holder) = Cluster::new("");
    let (odd, other) = ((holder + 1) % 3, (holder + 2) % 3);
    cluster.other_key = Some(odd);
    cluster.run(S);
    let names = [odd, holder, other].map(|host| cluster.config.nodes[host].name.clone());
    for (host, wrong) in [(holder, &*names[0]), (other, &*names[0]), (odd, "the others")] {
        let text = cluster.condition(host, "voter-refused").unwrap();
        let repair =
            format!("Copy /s from a host that works to {wrong}, and run `systemctl reload");
        assert!(text.contains("another key") && text.contains(&repair), "{text}");
        for condition in cluster.status(host).conditions {
            assert!(condition.name.as_str() != "voter-silent", "{condition:?}");
            let blames_network =
                ["network", "cable", "firewall"].map(|w| condition.text.contains(w));
            assert_eq!(blames_network, [false; 3], "{condition:?}");
        }
    }
    cluster.other_key = None;
    cluster.run(S);
    assert!((0..3).all(|host| cluster.condition(host, "voter-refused").is_none()));
}

#[test]
fn every_host_says_how_many_more_may_fail() {
    let (mut cluster, holder) = Cluster::new("[[check]]\nname = \"web\"\ntcp = \"127.0.0.1:80\"\n");
    let may_fail = |cluster: &Cluster| [0, 1, 2].map(|host| cluster.group(host).may_fail);
    assert_eq!(may_fail(&cluster), [Some(1); 3]);
    for broken in (0..3).filter(|host| *host != holder) {
        cluster.check(broken, "web", false);
    }
    cluster.run(S);
    assert_eq!(may_fail(&cluster), [Some(0); 3]);
}

#[test]
fn the_addresses_are_shown_in_the_order_of_the_file() {
    let (mut cluster, _) = Cluster::new("");
    let mut config = Config::clone(&cluster.config);
    let old = config.groups[0].addresses[0].clone();
    let new = |last| config::Address { ip: [192, 0, 2, last].into(), ..old.clone() };
    config.groups[0].addresses = vec![new(20), old.clone(), new(10)];
    let config = Arc::new(config);
    for host in 0..3 {
        cluster.step(host, Event::Reload(Arc::clone(&config), Secrets(vec![None])));
    }
    cluster.run(S);
    for host in 0..3 {
        let shown = cluster.group(host).addresses.into_iter().map(|address| address.address);
        let shown: Vec<_> = shown.collect();
        assert_eq!(shown, ["192.0.2.20/24", "192.0.2.9/24", "192.0.2.10/24"]);
    }
}

#[test]
fn ipv4_is_served_while_ipv6_is_disabled_on_all_hosts() {
    let (mut cluster, _) = Cluster::new("");
    let mut config = Config::clone(&cluster.config);
    let old = config.groups[0].addresses[0].clone();
    let ip = "2001:db8::9".parse().unwrap();
    config.groups[0].addresses.push(config::Address { ip, ..old });
    cluster.config = Arc::new(config);
    for host in 0..3 {
        let reload = Event::Reload(Arc::clone(&cluster.config), Secrets(vec![None]));
        cluster.step(host, reload);
    }
    cluster.run(S);
    assert!(cluster.holder().is_some());
}

#[test]
fn a_backup_that_receives_nothing_is_no_reserve() {
    let (mut cluster, holder) = Cluster::new("");
    let (deaf, other) = ((holder + 1) % 3, (holder + 2) % 3);
    cluster.deaf = Some(deaf);
    cluster.run(3 * S);
    for host in [holder, other] {
        let group = cluster.group(host);
        assert_eq!(group.may_fail, Some(0));
        assert!(!group.candidates[deaf].next);
    }
}

#[test]
fn the_holder_of_a_group_on_a_second_network_is_no_foreign_router() {
    let (mut cluster, holder) = Cluster::new("interface = \"eth1\"\n");
    let backup = (holder + 1) % 3;
    for (from, is_foreign) in
        [(second_address(holder), false), (IpAddr::from([198, 51, 100, 66]), true)]
    {
        let (mut bytes, dst) = (Vec::new(), MULTICAST_V4.into());
        let election =
            &cluster.hosts[holder].node.as_ref().unwrap().host().groups()[&GroupId(0)].elections[0];
        election.template.emit(Priority(100), election.flavour(), from, dst, &mut bytes);
        let meta = Meta { src: from, dst, hops: HOPS };
        cluster.step(backup, Event::Datagram { ifindex: ETH1, meta, bytes: &bytes });
        let found = cluster.condition(backup, "foreign-router");
        assert_eq!(found.is_some(), is_foreign, "{found:?}");
        let heard = cluster.group(backup).elections[0].heard.as_ref().map(|heard| heard.from);
        assert_eq!(heard, Some(from));
    }
}

/// The holder and another host lose their power, and the other one returns after 20 seconds.
#[test]
fn the_history_says_how_long_nobody_served() {
    for restarts_all in [false, true] {
        let (mut cluster, holder) = Cluster::new("");
        let (other, third) = ((holder + 1) % 3, (holder + 2) % 3);
        let lost = cluster.config.nodes[holder].name.clone();
        for host in [holder, other] {
            cluster.power_off(host);
        }
        cluster.run(20 * S);
        assert_eq!(cluster.holder(), None);
        if restarts_all {
            cluster.power_off(third);
            cluster.start(third);
            cluster.run(10 * S);
        }
        cluster.start(other);
        cluster.run(5 * S);
        let next = cluster.holder().unwrap();
        let moved = cluster.hosts[next].notes.iter().rev().find_map(|note| note.moved.clone());
        let moved = moved.unwrap();
        assert_eq!((moved.from.as_ref(), moved.cause), (Some(&lost), Cause::HostSilent));
        // After a restart of all hosts, nobody knows how long it was before.
        let outage = if restarts_all { 10_000 } else { 20_000 };
        // A host without power loses its votes, and grants none at first.
        let is_close = |gap: u64| gap.abs_diff(outage) < 1000;
        assert!(moved.gap_ms.is_some_and(is_close), "{moved:?}");
        assert!(moved.words().contains(&lost), "{}", moved.words());
    }
}

#[test]
fn a_distant_voter_helps_in_a_takeover_or_is_reported() {
    for (round_trip, is_too_far) in [(30, false), (60, false), (100, false), (140, true)] {
        let (mut cluster, holder) = Cluster::new("");
        cluster.distance = MS * round_trip / 2;
        cluster.run(10 * S);
        assert_eq!(cluster.condition(holder, "voter-far").is_some(), is_too_far, "{round_trip} ms");
        cluster.power_off(holder);
        cluster.run(2 * S);
        assert!(is_too_far || cluster.holder().is_some(), "{round_trip} ms");
    }
}

#[test]
fn the_first_start_of_a_cluster_is_no_outage() {
    let (cluster, holder) = Cluster::new("");
    assert_eq!(cluster.last_move(holder), (Cause::Free, None));
}

#[test]
fn every_host_says_how_vipd_is_started_where_it_was_stopped() {
    let (mut cluster, holder) = Cluster::new("");
    let (stopped, other) = ((holder + 1) % 3, (holder + 2) % 3);
    cluster.step(stopped, Event::Stop);
    cluster.run(3 * S);
    for host in [holder, other] {
        let text = cluster.condition(host, "voter-silent").unwrap();
        assert!(text.contains("`systemctl start vipd`") && text.contains("journalctl"), "{text}");
    }
}
