//! Runs one node with simulated time, network and kernel. The kernel answers at once, or only when
//! the test says so.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use vipd_core::Node;
use vipd_data::event::{Action, Event, Failure, KernelAddress, PortSpec, Resume, Task};
use vipd_data::status::{GroupStatus, Role, Status};
use vipd_formats::config::Config;
use vipd_formats::types::{Family, IfIndex, Instant, VoterIx};
use vipd_formats::wire::peer::Entry;
use vipd_formats::wire::vrrp::Meta;

pub use super::host::{ETH0, ETH1, Sent};
use super::host::{Host, address_report};
pub use super::parse;

pub const V4: Family = Family::V4;
pub const V6: Family = Family::V6;

/// This node's address is between those of its peers, so that a tie can go either way.
pub const LOWER: &str = "192.0.2.10";
pub const OWN: &str = "192.0.2.11";
pub const HIGHER: &str = "192.0.2.12";
/// A router of another vendor on the same link.
pub const ROUTER: &str = "192.0.2.13";
pub const LOWER6: &str = "fe80::10";
pub const OWN6: &str = "fe80::11";
pub const HIGHER6: &str = "fe80::12";
/// This node's address on the other interface.
pub const OWN_ETH1: &str = "198.51.100.11";
pub const VIP: &str = "192.0.2.100";
pub const VIP6: &str = "2001:db8::100";
/// The link-local address of IPv6 virtual router 7.
pub const VIP6_LOCAL: &str = "fe80::200:5eff:fe00:207";
pub const GROUP: &str = "224.0.0.18";
pub const GROUP6: &str = "ff02::12";

/// `Active_Adver_Interval`, `Skew_Time` and `Active_Down_Interval` for version 3, 100 ms and
/// priority 100.
pub const INTERVAL: Duration = Duration::from_millis(100);
pub const SKEW: Duration = Duration::from_nanos(60_937_500);
pub const DOWN: Duration = Duration::from_nanos(360_937_500);

pub fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

pub fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// A file with one group with VRID 7, in which this node has priority 100. `lines` are more keys of
/// the group, and may replace its addresses.
pub fn file(lines: &str) -> String {
    let mut text = nodes("");
    text += &group("web", 7, lines);
    text
}

pub fn nodes(own_lines: &str) -> String {
    format!(
        "cluster = {{ name = \"lb\" }}\n\
         [[node]]\nname = \"hap1\"\naddress = \"{OWN}\"\npriority = 100\n{own_lines}\n\
         [[node]]\nname = \"hap2\"\naddress = \"{LOWER}\"\npriority = 90\n\
         [[node]]\nname = \"hap3\"\naddress = \"{HIGHER}\"\npriority = 80\n"
    )
}

pub fn group(name: &str, vrid: u8, lines: &str) -> String {
    let addresses = if lines.contains("addresses =") {
        String::new()
    } else {
        format!("addresses = [\"{VIP}/24\"]\n")
    };
    let lines = with_fast_adverts(lines);
    format!("[[group]]\nname = \"{name}\"\nsafety = \"vrrp\"\nvrid = {vrid}\n{addresses}{lines}\n")
}

/// The keys of a group without a lease. It gets the `interval` of `vipctl init --fast`, if it can
/// and has none.
pub fn with_fast_adverts(lines: &str) -> String {
    let mut of_group = lines.lines().take_while(|line| !line.starts_with('['));
    if of_group.any(|line| line.starts_with("interval") || line == "version = 2") {
        return lines.to_owned();
    }
    format!("interval = \"100ms\"\n{lines}")
}

/// Addresses of both families, as a line of the file.
pub fn both_families() -> String {
    format!("addresses = [\"{VIP}/24\", \"{VIP6}/64\"]\n")
}

pub fn only_ipv6() -> String {
    format!("addresses = [\"{VIP6}/64\"]\n")
}

/// An action of the node, as the tests compare it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Advert { family: Family, priority: u8, packets: Vec<Sent> },
    Add(IpAddr),
    Del(IpAddr),
    Announce(IpAddr),
    Probe(IpAddr),
    Ping(IpAddr),
    Open(PortSpec),
    Note(String, String),
    Reloaded(Vec<String>),
    Reset(String),
    RunChecksNow(Vec<Box<str>>),
    Exit,
}

pub struct Rig {
    pub now: Instant,
    pub host: Host,
    /// Requests that the kernel has not answered, because `delay_answers` is set.
    pub delayed: Vec<Task>,
    pub delay_answers: bool,
    /// How often vipd ended connections to removed addresses.
    pub disconnects: usize,
    /// What was sent to other voters, if a test has set this to `Some`.
    pub sent: Option<Vec<(VoterIx, Entry)>>,
    effects: Vec<Effect>,
    todo: VecDeque<Task>,
}

impl Rig {
    /// A node with the [`file()`] of these `lines`, whose interfaces are up.
    pub fn new(lines: &str) -> Self {
        Self::of(parse(&file(lines)))
    }

    /// A node that has become Active.
    pub fn active(lines: &str) -> Self {
        let mut rig = Self::new(lines);
        rig.wait_until_active();
        rig.wait(ms(5));
        rig.take();
        rig
    }

    pub fn of(config: Config) -> Self {
        Self::with(config, None)
    }

    pub fn with(config: Config, password: Option<[u8; 8]>) -> Self {
        let mut rig = Self::without_interfaces(config, password);
        for ip in [OWN, OWN6] {
            rig.address(ETH0, ip, 24);
        }
        rig.address(ETH1, OWN_ETH1, 24);
        rig.link(ETH1, true);
        rig.link(ETH0, true);
        rig
    }

    /// A node that knows no interface yet.
    pub fn without_interfaces(config: Config, password: Option<[u8; 8]>) -> Self {
        Self::after(&Resume::default(), config, password)
    }

    /// A node that continues an earlier run.
    pub fn after(start: &Resume, config: Config, password: Option<[u8; 8]>) -> Self {
        let now = Instant::from_nanos(1_000_000_000_000);
        let mut host = Host { password, ..Host::new(0, ip(OWN)) };
        let out = host.start(now, Arc::new(config), 0, start);
        let mut rig = Self {
            now,
            host,
            delayed: Vec::new(),
            delay_answers: false,
            disconnects: 0,
            sent: None,
            effects: Vec::new(),
            todo: VecDeque::new(),
        };
        rig.record(out);
        rig
    }

    /// The bare node and its time, to measure single steps.
    pub fn into_node(self) -> (Node, Instant) {
        (*self.host.daemon.unwrap(), self.now)
    }

    // ---- inputs ----

    pub fn step(&mut self, event: Event<'_>) {
        let out = self.host.step(self.now, event);
        self.record(out);
        while let Some(task) = self.todo.pop_front() {
            self.answer(task, Ok(()));
        }
    }

    /// The kernel answers a request. If it succeeded, the kernel also reports the changed address.
    pub fn answer(&mut self, task: Task, result: Result<(), Failure>) {
        let report = address_report(&task).filter(|_| result.is_ok());
        if result.is_ok() {
            self.host.run_task(&task);
        }
        self.step(Event::Done(task, result));
        if let Some(report) = report {
            self.step(report);
        }
    }

    /// The kernel answers all delayed requests.
    pub fn answer_delayed(&mut self) {
        self.delay_answers = false;
        for task in std::mem::take(&mut self.delayed) {
            self.answer(task, Ok(()));
        }
    }

    pub fn link(&mut self, index: IfIndex, up: bool) {
        self.host.carrier = up;
        self.step(self.host.link(index));
    }

    pub fn check(&mut self, name: &str, passes: bool) {
        self.step(super::check_result(name, self.now, passes));
    }

    pub fn address(&mut self, index: IfIndex, text: &str, prefix: u8) {
        let address = KernelAddress { index, ip: ip(text), prefix, ours: false };
        self.step(Event::Address(address));
    }

    pub fn receive(&mut self, packet: &Packet) {
        let bytes = packet.bytes();
        self.step(Event::Datagram { ifindex: packet.port, meta: packet.meta(), bytes: &bytes });
    }

    /// Lets time pass, with a tick at each deadline.
    pub fn wait(&mut self, duration: Duration) {
        let end = self.now + duration;
        while let Some(at) = self.host.deadline().filter(|at| *at <= end) {
            self.now = at.max(self.now);
            self.step(Event::Tick);
        }
        self.now = end;
        self.step(Event::Tick);
    }

    /// Waits until the node is Active, and returns how long that took.
    pub fn wait_until_active(&mut self) -> Duration {
        let start = self.now;
        while self.role() != Role::Active {
            let at = self.host.deadline().expect("a node that is not Active has a deadline");
            assert!(at < start + Duration::from_mins(20), "never Active: {:?}", self.effects);
            self.now = at.max(self.now);
            self.step(Event::Tick);
        }
        self.now.since(start)
    }

    /// Sends `packets` to the node every `pace` until it is Active, which must happen within
    /// `limit`. Returns how long that took.
    pub fn wait_until_active_with(
        &mut self,
        packets: &[Packet],
        pace: Duration,
        limit: Duration,
    ) -> Duration {
        let start = self.now;
        while self.role() != Role::Active {
            assert!(self.now.since(start) <= limit, "not Active within {limit:?}");
            for packet in packets {
                self.receive(packet);
            }
            self.wait(pace);
        }
        self.now.since(start)
    }

    pub fn reload(&mut self, text: &str) {
        self.step(super::reload(parse(text)));
    }

    // ---- outputs ----

    fn record(&mut self, out: Vec<Action>) {
        for action in out {
            let effect = match action {
                Action::Advertise { group, family, priority } => {
                    let packets = self.host.adverts(group, family, priority);
                    Effect::Advert { family, priority: priority.0, packets }
                }
                Action::Announce { ip, .. } => Effect::Announce(ip),
                Action::Probe { target, .. } => Effect::Probe(target),
                Action::ProbeIp(_, packet) if packet.port.is_none() => Effect::Ping(packet.target),
                Action::Note(note) => Effect::Note(note.kind.into(), note.text),
                Action::Reloaded(lines) => Effect::Reloaded(lines),
                Action::ResetHost { why } => Effect::Reset(why),
                Action::RunChecksNow(checks) => Effect::RunChecksNow(checks),
                Action::Exit { .. } => Effect::Exit,
                Action::Kernel(Task::Disconnect { .. }) => {
                    self.disconnects += 1;
                    continue;
                }
                Action::Kernel(task) => {
                    let effect = match &task {
                        Task::OpenPort(spec) => Effect::Open(spec.clone()),
                        Task::AddAddress { spec, .. } => Effect::Add(spec.ip),
                        Task::DelAddress { spec, .. } => Effect::Del(spec.ip),
                        Task::ClosePort(_) | Task::Disconnect { .. } | Task::SetLifetimes(_) => {
                            continue;
                        }
                    };
                    if self.delay_answers {
                        self.delayed.push(task);
                    } else {
                        self.todo.push_back(task);
                    }
                    effect
                }
                action => {
                    if let (Action::Send { to, entry }, Some(sent)) = (&action, &mut self.sent) {
                        sent.push((*to, *entry));
                    }
                    self.host.apply(action);
                    continue;
                }
            };
            self.effects.push(effect);
        }
    }

    /// All effects since the last call.
    pub fn take(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// All effects since the last call, except notes, probes and opened sockets.
    pub fn effects(&mut self) -> Vec<Effect> {
        let mut all = self.take();
        all.retain(|e| {
            !matches!(e, Effect::Probe(_) | Effect::Ping(_) | Effect::Open(_) | Effect::Note(..))
        });
        all
    }

    /// The priorities of the adverts of one family since the last call.
    pub fn adverts(&mut self, of: Family) -> Vec<u8> {
        let all = self.take();
        all.iter()
            .filter_map(|d| match d {
                Effect::Advert { family, priority, .. } if *family == of => Some(*priority),
                _ => None,
            })
            .collect()
    }

    /// The packets of one family since the last call.
    pub fn packets(&mut self, of: Family) -> Vec<Sent> {
        let all = self.take();
        all.into_iter()
            .filter_map(|d| match d {
                Effect::Advert { family, packets, .. } if family == of => Some(packets),
                _ => None,
            })
            .flatten()
            .collect()
    }

    // ---- state ----

    pub fn status(&self) -> Status {
        self.host.running().status(self.now)
    }

    pub fn group(&self) -> GroupStatus {
        self.status().groups.swap_remove(0)
    }

    pub fn role(&self) -> Role {
        self.group().role
    }

    /// All error counters that are not zero.
    pub fn errors(&self, family: Family) -> Vec<(String, u64)> {
        const ORDINARY: [&str; 3] =
            ["advertisements-received", "advertisements-sent", "active-transitions"];
        let group = self.group();
        let election = group.elections.into_iter().find(|e| e.family == family).unwrap();
        let all = election.counters.into_iter();
        all.filter(|(name, n)| *n > 0 && !ORDINARY.contains(&name.as_str())).collect()
    }

    pub fn counter(&self, family: Family, name: &str) -> u64 {
        let group = self.group();
        let election = group.elections.iter().find(|e| e.family == family).unwrap();
        election.counters.iter().find(|(n, _)| n == name).expect(name).1
    }

    pub fn learned_ms(&self, family: Family) -> u64 {
        self.group().elections.iter().find(|e| e.family == family).unwrap().learned_interval_ms
    }

    /// The names of all current conditions.
    pub fn conditions(&self) -> Vec<String> {
        let status = self.status();
        let groups = status.groups.into_iter().flat_map(|g| g.conditions);
        status.conditions.into_iter().chain(groups).map(|c| c.name.into()).collect()
    }

    pub fn has_condition(&self, condition: &str) -> bool {
        self.conditions().iter().any(|c| c == condition)
    }
}

/// The form of a checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sum {
    Plain,
    Pseudo,
    Wrong,
}

/// An advert in which every field can be wrong. It does not use `vipd_formats::wire`.
#[derive(Clone, Debug)]
pub struct Packet {
    pub first: u8,
    pub vrid: u8,
    pub priority: u8,
    /// The count field, if it is not the number of addresses.
    pub count: Option<u8>,
    /// The two bytes between the count and the checksum.
    pub word: u16,
    pub sum: Sum,
    pub addresses: Vec<IpAddr>,
    pub auth: Option<[u8; 8]>,
    /// Truncates the packet to this length.
    pub truncate_to: Option<usize>,
    /// Adds this many bytes of padding.
    pub padding: usize,
    pub src: IpAddr,
    pub dst: IpAddr,
    pub hops: u8,
    pub port: IfIndex,
}

impl Packet {
    /// An advert of version 3 over IPv4 from `src`, with 100 ms and the group's address.
    pub fn v3(src: &str, priority: u8) -> Self {
        Self {
            first: 0x31,
            vrid: 7,
            priority,
            count: None,
            word: 10,
            sum: Sum::Plain,
            addresses: vec![ip(VIP)],
            auth: None,
            truncate_to: None,
            padding: 0,
            src: ip(src),
            dst: ip(GROUP),
            hops: 255,
            port: ETH0,
        }
    }

    /// An advert of version 3 over IPv6.
    pub fn v6(src: &str, priority: u8) -> Self {
        let addresses = vec![ip(VIP6_LOCAL), ip(VIP6)];
        Self { addresses, dst: ip(GROUP6), sum: Sum::Pseudo, ..Self::v3(src, priority) }
    }

    /// An advert of version 2 with an interval of one second.
    pub fn v2(src: &str, priority: u8) -> Self {
        Self { first: 0x21, word: 1, auth: Some([0; 8]), ..Self::v3(src, priority) }
    }

    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    pub fn meta(&self) -> Meta {
        Meta { src: self.src, dst: self.dst, hops: self.hops }
    }

    pub fn bytes(&self) -> Vec<u8> {
        let count = self.count.unwrap_or_else(|| u8::try_from(self.addresses.len()).unwrap());
        let mut b = vec![self.first, self.vrid, self.priority, count];
        b.extend(self.word.to_be_bytes());
        b.extend([0, 0]);
        self.addresses.iter().for_each(|ip| push(&mut b, *ip));
        b.extend(self.auth.into_iter().flatten());
        let sum = checksum(self.sum, self.src, self.dst, &b);
        b[6..8].copy_from_slice(&sum.to_be_bytes());
        b.truncate(self.truncate_to.unwrap_or(usize::MAX));
        b.resize(b.len() + self.padding, 0xee);
        b
    }
}

fn push(bytes: &mut Vec<u8>, ip: IpAddr) {
    match ip {
        IpAddr::V4(ip) => bytes.extend(ip.octets()),
        IpAddr::V6(ip) => bytes.extend(ip.octets()),
    }
}

/// The checksum of RFC 1071, in a simple and independent implementation.
pub fn checksum(kind: Sum, src: IpAddr, dst: IpAddr, message: &[u8]) -> u16 {
    let mut all = Vec::new();
    if kind == Sum::Pseudo {
        push(&mut all, src);
        push(&mut all, dst);
        let length = u16::try_from(message.len()).unwrap().to_be_bytes();
        match src {
            IpAddr::V4(_) => all.extend([0, 112, length[0], length[1]]),
            IpAddr::V6(_) => all.extend([0, 0, length[0], length[1], 0, 0, 0, 112]),
        }
    }
    all.extend(message);
    let mut sum = 0_u32;
    for pair in all.chunks(2) {
        sum += u32::from(pair[0]) << 8 | u32::from(*pair.get(1).unwrap_or(&0));
        sum = (sum & 0xffff) + (sum >> 16);
    }
    let sum = !u16::try_from(sum).unwrap();
    if kind == Sum::Wrong { sum ^ 0x0101 } else { sum }
}

/// The form of checksum in a sent packet.
pub fn checksum_form(packet: &Sent) -> Sum {
    let mut message = packet.bytes.clone();
    let got = u16::from_be_bytes([message[6], message[7]]);
    message[6..8].fill(0);
    let (src, dst) = match packet.dst {
        IpAddr::V4(_) => (ip(OWN), packet.dst),
        IpAddr::V6(_) => (ip(OWN6), packet.dst),
    };
    let is = |kind| checksum(kind, src, dst, &message) == got;
    match (is(Sum::Plain), is(Sum::Pseudo)) {
        (true, false) => Sum::Plain,
        (false, true) => Sum::Pseudo,
        (false, false) => Sum::Wrong,
        (true, true) => panic!("cannot tell"),
    }
}

pub fn v4(text: &str) -> [u8; 4] {
    text.parse::<Ipv4Addr>().unwrap().octets()
}
