//! The three hosts of a file on an unreliable network, with clients and faults. If the file has
//! only two voters, the third machine is their client.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use vipd_data::event::drain::DrainEvent;
use vipd_data::event::{Action, Event, FenceEvent, Power, ProbeEvent, ProxyOrder, Resume, Task};
use vipd_data::status::faults::Mismatch;
use vipd_data::status::moves::{Move, PastMove};
use vipd_data::status::{GroupStatus, Role, Status};
use vipd_formats::config::Config;
use vipd_formats::types::{Family, GroupId, Incarnation, Instant, Priority, VoterIx};
use vipd_formats::wire::test_frame;
use vipd_formats::wire::vrrp::Meta;

use super::client_network::{CLIENT, ClientNetwork, Drops};
use super::host::{ETH0, Host, Proxy, Sent, is_answered, proxy_crash};
use super::schedule::{Queue, Random};
use super::service::{Service, Timer};
use super::{check_result, trace};

/// A fault, or its repair.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The host loses its power.
    PowerLoss(usize),
    PowerOn(usize),
    /// The daemon gets SIGTERM.
    Stop(usize),
    /// The daemon is killed and started again. The kernel keeps the addresses.
    Restart(usize),
    /// The host neither sends nor receives.
    Isolate(usize),
    /// The host receives, but does not send.
    Mute(usize),
    /// The host sends, but does not receive.
    Deaf(usize),
    Heal,
    Loss(u64),
    /// The daemon does not run for this long. Everything that arrives is queued.
    Stall(usize, Duration),
    /// Somebody deletes an address.
    Delete(usize, usize),
    CarrierDown(usize),
    CarrierUp(usize),
    /// The proxy ends after each start.
    BreakProxy(usize),
    /// The checks fail on this host from their next run on.
    CheckFails(usize),
    /// They pass again.
    CheckPasses(usize),
}

/// What the clock of a paused machine does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clock {
    Runs,
    Stops,
}

/// The last pause of a whole machine.
#[derive(Clone, Copy, Debug, Default)]
struct Pause {
    until: Instant,
    /// Whether the hypervisor drops the packets that arrive meanwhile.
    drops_packets: bool,
    /// By how much the clock is behind after this pause and all earlier ones.
    lag: Duration,
    /// Until then a lease may last by that clock, although it has ended.
    stale_lease_until: Instant,
}

pub(crate) enum Arrival {
    Service(Timer),
    Event(Event<'static>),
    /// An advert and its source.
    Advert(IpAddr, Sent),
    /// This host asks for the hardware address.
    Probe(usize),
    /// The checks run: at their interval (`true`), or because the core asked for it.
    Check(bool),
}

/// The state of one run of a daemon.
#[derive(Default)]
struct Run {
    stalled_until: Option<Instant>,
    queue: Vec<Arrival>,
    /// The last result of the checks that the core got.
    reported: Option<bool>,
    last_advert: Option<Instant>,
    longest_silence: Duration,
}

/// What the firewall of each host does not let in.
#[derive(Debug, Default)]
pub struct Filters {
    pub adverts: [bool; 3],
    pub messages: [bool; 3],
    /// The messages of a pair also take another network than that of the clients.
    pub has_second_path: bool,
    /// The channel of a pair needs a handshake, and so both directions.
    pub lacks_session: bool,
    /// The switch drops packets from an address that their sender does not have.
    pub foreign_sources: bool,
}

/// The fence device of a host.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outlet {
    pub is_dead: bool,
    pub is_off: bool,
}

/// Falsifies what a daemon is told, to show that a test notices the consequences.
pub type Mutant = fn(&mut World, usize, &mut Event<'_>);

pub struct World {
    pub seed: u64,
    pub random: Random,
    pub now: Instant,
    pub config: Arc<Config>,
    pub hosts: [Host; 3],
    runs: [Run; 3],
    pauses: [Pause; 3],
    pub service: Option<Service>,
    pub mutant: Option<Mutant>,
    pending: Queue<Instant, (usize, u32, Arrival)>,
    loss: u64,
    /// `cut[a][b]`: datagrams from a to b are lost.
    cut: [[bool; 3]; 3],
    /// The additional delay of each datagram.
    pub distance: Duration,
    /// How much longer than usual a proxy takes to stop.
    pub stop_time: Duration,
    /// A host whose key differs from that of the others.
    pub other_key: Option<usize>,
    /// For the client next to each host: the host that it uses for the first address.
    clients: [Option<usize>; 3],
    pub clients_network: ClientNetwork,
    pub filters: Filters,
    pub outlets: [Outlet; 3],
    /// The last move on the disk of each host, for tests that take its notes away.
    pub history: [Option<Move>; 3],
    /// What each daemon knew when it was stopped.
    pub last_status: [Option<Status>; 3],
    /// How often the client of a pair was drawn to the other host, which cuts its connections.
    pub client_moves: usize,
    /// Whether an advert was delivered since the network was repaired.
    pub advert_delivered: bool,
    pub held_twice: Duration,
    pub held: Duration,
}

impl World {
    /// Starts the three nodes of a file, after `prepare` has seen each host.
    pub fn new(seed: u64, config: Config, prepare: impl Fn(u8, &mut Host)) -> Self {
        let mut world = Self::switched_off(seed, config);
        (0..).zip(&mut world.hosts).for_each(|(n, host)| prepare(n, host));
        (0..3).for_each(|host| world.start(host));
        world
    }

    /// Starts the hosts of a file with their proxies, their checks and the client probe.
    pub fn with_service(seed: u64, config: Config) -> Self {
        let mut world = Self::switched_off(seed, config);
        world.service = Some(Service::default());
        world.clients_network.asks = [true; 3];
        (0..3).for_each(|host| world.start(host));
        world
    }

    fn switched_off(seed: u64, config: Config) -> Self {
        Self {
            seed,
            pauses: Default::default(),
            service: None,
            mutant: None,
            random: Random::new(seed),
            now: Instant::from_nanos(1_000_000_000),
            hosts: [0, 1, 2].map(|n| {
                Host::new(n, config.voters().nth(n).map_or(CLIENT.0, |voter| voter.address))
            }),
            config: Arc::new(config),
            runs: Default::default(),
            pending: Queue::new(),
            loss: 0,
            cut: [[false; 3]; 3],
            distance: Duration::ZERO,
            stop_time: Duration::ZERO,
            other_key: None,
            clients: [None; 3],
            clients_network: ClientNetwork::default(),
            filters: Filters::default(),
            outlets: Default::default(),
            history: Default::default(),
            last_status: Default::default(),
            client_moves: 0,
            advert_delivered: false,
            held_twice: Duration::ZERO,
            held: Duration::ZERO,
        }
    }

    // ---- state ----

    pub fn name(&self, host: usize) -> String {
        self.config.nodes[host].name.clone()
    }

    fn is_pair(&self) -> bool {
        self.config.nodes.len() == 2 && self.config.witnesses.is_empty()
    }

    /// What the clock of a host shows.
    pub fn local(&self, host: usize) -> Instant {
        self.now.before(self.pauses[host].lag)
    }

    pub fn is_paused(&self, host: usize) -> bool {
        self.now < self.pauses[host].until
    }

    fn are_clocks_trusted(&self) -> bool {
        self.pauses.iter().all(|pause| self.now >= pause.stale_lease_until)
    }

    fn has_gates(&self) -> bool {
        self.is_leased() || self.is_pair()
    }

    /// The host that the client of a pair uses.
    pub fn client(&self) -> Option<usize> {
        self.clients[2]
    }

    pub(crate) fn has_own_address(&self, host: usize, ip: IpAddr) -> bool {
        self.config.voters().nth(host).is_some_and(|voter| voter.address == ip)
    }

    pub fn is_leased(&self) -> bool {
        self.config.groups[0].safety.is_leased()
    }

    /// An IPv4 address of the groups, by its place in the file.
    fn address(&self, place: usize) -> IpAddr {
        let all = self.config.groups.iter().flat_map(|group| &group.addresses);
        all.map(|address| address.ip).filter(IpAddr::is_ipv4).nth(place).unwrap()
    }

    /// The hosts that have this address and a link, and with a lease also an open gate.
    pub fn holders_of(&self, address: usize) -> Vec<usize> {
        let ip = self.address(address);
        (0..3).filter(|host| self.serves(*host, ip)).collect()
    }

    pub fn serves(&self, host: usize, ip: IpAddr) -> bool {
        if self.is_paused(host) {
            return false;
        }

        let now = self.local(host);
        let host = &self.hosts[host];
        let is_open = || host.gates.get(&host.guard[&ip]).is_some_and(|g| now < g.until);
        host.carrier && host.addresses.contains(&ip) && (!self.has_gates() || is_open())
    }

    /// The holder of the first address, if there is exactly one.
    pub fn holder(&self) -> Option<usize> {
        let [one] = *self.holders_of(0) else { return None };
        Some(one)
    }

    /// How many notes of a kind all hosts have written.
    pub fn notes(&self, kind: &str) -> usize {
        self.hosts
            .iter()
            .flat_map(|host| &host.notes)
            .filter(|note| note.kind.as_str() == kind)
            .count()
    }

    pub fn moves(&self) -> usize {
        self.notes("active")
    }

    /// The last move in the history of a host.
    pub fn last_move(&self, host: usize) -> Option<Move> {
        self.hosts[host].notes.iter().rev().find_map(|note| note.moved.as_deref().cloned())
    }

    pub fn longest_silence(&self, host: usize) -> Duration {
        self.runs[host].longest_silence
    }

    pub fn status(&self, host: usize) -> Status {
        self.hosts[host].running().status(self.local(host))
    }

    pub fn group(&self, host: usize) -> GroupStatus {
        self.status(host).groups.swap_remove(0)
    }

    /// The text of a condition on a host.
    pub fn condition(&self, host: usize, name: &str) -> Option<String> {
        let mut status = self.status(host);
        let of_group = status.groups.swap_remove(0).conditions;
        let mut all = status.conditions.into_iter().chain(of_group);
        all.find(|condition| condition.name.as_str() == name).map(|condition| condition.text)
    }

    pub fn assert_one_holder(&self) {
        let (seed, holders) = (self.seed, self.holders_of(0));
        assert_eq!(holders.len(), 1, "seed {seed}: holders {holders:?} at {:?}", self.now);
        let mut wanted = [0; 3];
        wanted[holders[0]] = self.config.groups.iter().map(|g| g.addresses.len()).sum();
        let counts = self.hosts.each_ref().map(|host| host.addresses.len());
        assert_eq!(counts, wanted, "seed {seed}: the holder alone has all addresses");
    }

    pub fn assert_clients_follow(&self) {
        for host in (0..3).filter(|host| self.hosts[*host].daemon.is_some()) {
            assert_eq!(self.clients[host], self.holder(), "seed {}: client {host}", self.seed);
        }
    }

    // ---- time ----

    pub fn run(&mut self, duration: Duration) {
        self.run_to(self.now + duration, |_| false);
    }

    pub fn run_random(&mut self, longest: Duration) {
        let duration = self.micros(0, u64::try_from(longest.as_micros()).unwrap());
        self.run(duration);
    }

    pub fn run_until(&mut self, longest: Duration, stop: impl Fn(&Self) -> bool) {
        self.run_to(self.now + longest, &stop);
        assert!(stop(self), "seed {}: not within {longest:?}", self.seed);
    }

    pub(crate) fn micros(&mut self, least: u64, spread: u64) -> Duration {
        Duration::from_micros(least + self.random.draw(spread))
    }

    fn run_to(&mut self, end: Instant, stop: impl Fn(&Self) -> bool) {
        let (seed, mut turns, mut last) = (self.seed, 0, self.now);
        while !stop(self) {
            turns += 1;
            if self.now > last + Duration::from_millis(1) {
                (turns, last) = (0, self.now);
            }
            assert!(turns < 20_000, "seed {seed}: the daemons never become idle, at {last:?}");
            let arrival = self.pending.next_time().map(|at| (at, None));
            let timers = (0..3).filter_map(|h| Some((self.wakes_at(h)?.max(self.now), Some(h))));
            let next = timers.chain(arrival).min().filter(|(at, _)| *at <= end);
            let until = next.map_or(end, |(at, _)| at);
            match self.holders_of(0).len() {
                0 => {}
                1 => self.held += until.since(self.now),
                _ if self.is_leased() && self.are_clocks_trusted() => {
                    panic!("seed {seed}: two hosts serve at {last:?}")
                }
                _ => self.held_twice += until.since(self.now),
            }
            self.now = until;
            match next {
                Some((_, Some(host))) => self.wake(host),
                Some((_, None)) => self.arrive(),
                None => return,
            }
        }
    }

    fn wakes_at(&self, host: usize) -> Option<Instant> {
        let deadline = self.hosts[host].daemon.as_ref()?.deadline();
        let deadline = deadline.map(|at| at + self.pauses[host].lag);
        let run = &self.runs[host];
        if run.queue.is_empty() {
            Some(deadline?).max(run.stalled_until)
        } else {
            run.stalled_until
        }
    }

    /// Runs the daemon. It first handles queued events, then its timer.
    fn wake(&mut self, host: usize) {
        for what in std::mem::take(&mut self.runs[host].queue) {
            self.handle(host, what);
        }
        // An action of a group, of the lease or of the probe may make another one due at once, or a
        // report to the other nodes.
        let more =
            usize::from(self.config.has_channel()) + usize::from(self.clients_network.asks[host]);
        let mut ticks = 0..self.config.groups.len() + more;
        while self.hosts[host].deadline().is_some_and(|at| at <= self.local(host)) {
            assert!(ticks.next().is_some(), "seed {}: host {host} ignores its deadline", self.seed);
            self.step(host, Event::Tick);
        }
    }

    pub(crate) fn later(&mut self, host: usize, delay: Duration, what: Arrival) {
        self.pending.push(self.now + delay, (host, self.hosts[host].incarnation, what));
    }

    fn arrive(&mut self) {
        let (host, incarnation, what) = self.pending.pop();
        if let Arrival::Service(timer @ Timer::ProxyStarted { .. }) = what {
            // systemd does not depend on vipd.
            return self.handle_timer(host, timer);
        }
        if self.hosts[host].incarnation != incarnation {
            return;
        }
        // The kernel answers a probe, even if the daemon does not run.
        let is_for_kernel = matches!(what, Arrival::Probe(_)) && !self.is_paused(host);
        if Some(self.now) < self.runs[host].stalled_until && !is_for_kernel {
            self.runs[host].queue.push(what);
        } else {
            self.handle(host, what);
        }
    }

    fn handle(&mut self, host: usize, what: Arrival) {
        match what {
            Arrival::Event(event) => self.step(host, event),
            Arrival::Service(timer) => self.handle_timer(host, timer),
            Arrival::Advert(src, Sent { port, dst, bytes }) => {
                self.advert_delivered = true;
                let meta = Meta { src, dst, hops: 255 };
                self.step(host, Event::Datagram { ifindex: port, meta, bytes: &bytes });
            }
            Arrival::Probe(asker) => self.claim(host, asker, self.hosts[host].own[0].1),
            Arrival::Check(in_turn) => {
                let passes = !self.hosts[host].check_fails;
                if in_turn {
                    let pause = self.micros(90_000, 20_000);
                    self.later(host, pause, what);
                }
                if !in_turn || self.runs[host].reported != Some(passes) {
                    self.check(host, passes);
                }
            }
        }
    }

    /// The checks of a host pass or fail from now on, and the daemon learns that at once.
    pub fn check(&mut self, host: usize, passes: bool) {
        (self.hosts[host].check_fails, self.runs[host].reported) = (!passes, Some(passes));
        for check in &Arc::clone(&self.config).checks {
            self.step(host, check_result(&check.name, self.now, passes));
        }
    }

    // ---- actions of the core ----

    pub fn step(&mut self, host: usize, mut event: Event<'_>) {
        if let Some(mutant) = self.mutant
            && self.hosts[host].daemon.is_some()
        {
            mutant(self, host, &mut event);
        }

        let now = self.local(host);
        let actions = self.hosts[host].step(now, event);
        assert!(actions.len() < 5000, "seed {}: {} actions in one step", self.seed, actions.len());
        self.run_actions(host, actions);
    }

    fn run_actions(&mut self, host: usize, actions: Vec<Action>) {
        let messages = self.hosts[host].messages(self.local(host), &actions);
        for action in actions {
            trace::action(self.now.nanos(), host, self.hosts[host].node(), &action);
            self.run_action(host, action);
        }
        for (to, message) in messages {
            self.send_sealed(host, to, Event::Peer(VoterIx::from_index(host), message));
        }
    }

    fn run_action(&mut self, host: usize, action: Action) {
        if self.service.is_some() && self.run_service_action(host, &action) {
            return;
        }
        if let Some(answer) = self.probe_answer(host, &action) {
            self.later(
                host,
                Duration::from_micros(200),
                Arrival::Event(Event::ClientProbe(answer)),
            );
        }
        match action {
            Action::Advertise { group, family, priority } => {
                self.advertise(host, group, family, priority);
            }
            // A closed gate drops it.
            Action::Announce { ip, .. } if self.is_pair() && !self.serves(host, ip) => {}
            Action::Announce { ip, .. } => self.announce(host, ip),
            Action::Probe { target, .. } => {
                if self.is_pair()
                    && self.serves(1 - host, target)
                    && self.clients_network.firewalls[1 - host] != Drops::Arp
                {
                    self.claim(1 - host, host, target);
                }
                let blocked = self.clients_network.blocked;
                if let Some(peer) = others(host).find(|p| self.has_own_address(*p, target))
                    && !blocked[host]
                    && !blocked[peer]
                {
                    self.send(host, peer, Arrival::Probe(host));
                }
            }
            Action::SendRecord { to, message } => {
                self.send_sealed(host, to, Event::Record(VoterIx::from_index(host), message));
            }
            Action::SendTestFrame(_, frame) if !self.filters.foreign_sources => {
                let to = others(host).find(|to| self.hosts[*to].mac == frame.to).unwrap();
                let arrived = DrainEvent::FrameArrived(test_frame::token(&frame.bytes()).unwrap());
                self.send(host, to, Arrival::Event(Event::Drain(arrived)));
            }
            Action::Kernel(task) => self.kernel(host, task),
            Action::RunChecksNow(_) => self.later(host, Duration::ZERO, Arrival::Check(false)),
            Action::Proxy(group, order) => {
                let more = if order == ProxyOrder::Stop { self.stop_time } else { Duration::ZERO };
                let delays = [20, 60].map(|ms| Duration::from_millis(ms) + more);
                for (state, delay) in self.hosts[host].order_proxy(order).into_iter().zip(delays) {
                    self.later(host, delay, Arrival::Event(Event::Proxy(group, state)));
                }
            }
            Action::Fence { run, node, power, .. } => {
                let answer = Event::Fence(self.switch_outlet(run, node.index(), power));
                self.later(host, Duration::from_secs(1), Arrival::Event(answer));
            }
            Action::Exit { left } => {
                if !left && self.service.is_some() {
                    self.last_status[host] = Some(self.status(host));
                }
                self.hosts[host].daemon = None;
            }
            action => {
                if let Some(answer) = self.hosts[host].apply(action) {
                    self.later(host, Duration::from_micros(100), Arrival::Event(answer));
                }
            }
        }
    }

    fn switch_outlet(&mut self, run: u64, node: usize, power: Power) -> FenceEvent {
        let Outlet { is_dead, is_off } = self.outlets[node];
        if power == Power::Query {
            return FenceEvent::PowerReported {
                run,
                off: is_off && !is_dead,
                on: !is_off && !is_dead,
            };
        }
        if is_dead {
            return FenceEvent::DeviceFinished { run, result: Err(("no answer".into(), true)) };
        }

        self.outlets[node].is_off = power == Power::Off;
        if power == Power::Off {
            self.power_off(node);
            self.crash_unit(node);
        }
        FenceEvent::DeviceFinished { run, result: Ok(true) }
    }

    fn kernel(&mut self, host: usize, task: Task) {
        // The kernel's answer and its report are independent: either may come first.
        let (answer, report) = (self.micros(10, 2000), self.micros(10, 4000));
        if let Some(event) = self.hosts[host].run_task(&task) {
            self.later(host, report, Arrival::Event(event));
        }
        if is_answered(&task) {
            self.later(host, answer, Arrival::Event(Event::Done(task, Ok(()))));
        }
    }

    fn advertise(&mut self, host: usize, group: GroupId, family: Family, priority: Priority) {
        let packets = self.hosts[host].adverts(group, family, priority);
        if !self.is_leased() {
            assert!(!packets.is_empty(), "an advert without a packet");
            self.check_advert(host, group, priority);
        }
        let run = &mut self.runs[host];
        if let Some(last) = run.last_advert {
            run.longest_silence = run.longest_silence.max(self.now.since(last));
        }
        run.last_advert = (priority != Priority::RELEASE).then_some(self.now);
        for sent in packets {
            let mut own = self.hosts[host].own.iter().filter(|(port, _)| *port == sent.port);
            let (_, src) = *own.find(|(_, ip)| ip.is_ipv4() == sent.dst.is_ipv4()).unwrap();
            let filtered = self.filters.adverts;
            for peer in others(host).filter(|peer| !filtered[*peer]) {
                self.send(host, peer, Arrival::Advert(src, sent.clone()));
            }
        }
    }

    /// A stopping host removes its addresses before it sends priority 0. Only a holder advertises.
    fn check_advert(&self, host: usize, group: GroupId, priority: Priority) {
        let (seed, addresses) = (self.seed, &self.config.groups[usize::from(group.0)].addresses);
        if priority != Priority::RELEASE {
            // A holder that loses sends its last advert as Backup.
            let role = self.status(host).groups[usize::from(group.0)].role;
            assert_ne!(role, Role::Init, "seed {seed}: host {host} advertises");
        } else if self.is_draining(host, group) {
            let serves = addresses.iter().any(|a| self.serves(host, a.ip));
            assert!(!serves, "seed {seed}: host {host} sent priority 0 with an open gate");
        } else if addresses.iter().all(|a| a.ip.is_ipv4()) {
            let has_any = addresses.iter().any(|a| self.hosts[host].addresses.contains(&a.ip));
            assert!(!has_any, "seed {seed}: host {host} sent priority 0 too early");
        }
    }

    /// Such a host keeps the addresses behind its gate, also while its connections are stalled.
    fn is_draining(&self, host: usize, group: GroupId) -> bool {
        let status = self.status(host);
        let drain = status.groups[usize::from(group.0)].drain.as_ref();
        let is_stalled = drain.is_some_and(|drain| drain.node == status.node && !drain.is_over());
        is_stalled || self.now < self.hosts[host].drain.finishes_until
    }

    // ---- the network ----

    fn reaches(&self, from: usize, to: usize) -> bool {
        let blocked = self.clients_network.blocked;
        if self.is_pair() && (blocked[from] || blocked[to]) {
            return false;
        }
        if self.is_paused(to) && self.pauses[to].drops_packets {
            return false;
        }
        !self.cut[from][to] && self.hosts[from].carrier && self.hosts[to].carrier
    }

    fn passes_messages(&self, from: usize, to: usize) -> bool {
        !self.filters.messages[to] && (self.filters.has_second_path || self.reaches(from, to))
    }

    /// Whether the messages of the other host of a pair reach this one.
    pub fn has_channel_to(&self, host: usize) -> bool {
        !self.filters.lacks_session && self.passes_messages(1 - host, host)
    }

    fn try_handshake(&mut self) {
        let works = |n: usize| self.hosts[n].daemon.is_some() && self.passes_messages(n, 1 - n);
        if self.filters.lacks_session && works(0) && works(1) {
            self.filters.lacks_session = false;
            for host in 0..2 {
                self.later(
                    host,
                    Duration::ZERO,
                    Arrival::Event(Event::PeerUp(VoterIx::from_index(1 - host))),
                );
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, what: Arrival) {
        if !self.random.chance(self.loss) && self.reaches(from, to) {
            let delay = self.distance + self.micros(50, 400);
            self.later(to, delay, what);
        }
    }

    /// Sends a message that only a voter with the same key accepts. Messages keep their order here;
    /// the simulator of the lease reorders them.
    fn send_sealed(&mut self, from: usize, to: VoterIx, mut event: Event<'static>) {
        if self.other_key.is_some_and(|odd| odd == from || odd == to.index()) {
            event = Event::PeerRefused(VoterIx::from_index(from), Mismatch::Key);
        }
        let to = to.index();
        self.try_handshake();
        if to < self.hosts.len()
            && !self.random.chance(self.loss)
            && self.passes_messages(from, to)
            && !self.filters.lacks_session
        {
            self.later(to, self.distance + Duration::from_micros(100), Arrival::Event(event));
        }
    }

    /// Tells another host the hardware address of `ip`.
    fn claim(&mut self, from: usize, to: usize, ip: IpAddr) {
        let mac = self.hosts[from].mac;
        self.send(from, to, Arrival::Event(Event::Neighbour { ifindex: ETH0, ip, mac }));
    }

    fn announce(&mut self, host: usize, ip: IpAddr) {
        for near in 0..3 {
            if ip == self.address(0) && self.reaches(host, near) {
                self.client_moves += usize::from(near == 2 && self.client() != Some(host));
                self.clients[near] = Some(host);
            }
        }
        others(host).for_each(|peer| self.claim(host, peer, ip));
    }

    // ---- faults ----

    pub fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::PowerLoss(host) => self.power_off(host),
            Fault::PowerOn(host) => self.start(host),
            Fault::Stop(host) => self.step(host, Event::Stop),
            Fault::Restart(host) if self.hosts[host].daemon.is_some() => self.restart(host),
            Fault::Restart(_) => {}
            Fault::Isolate(host) => {
                self.inject(Fault::Mute(host));
                self.inject(Fault::Deaf(host));
            }
            Fault::Mute(host) => others(host).for_each(|other| self.cut[host][other] = true),
            Fault::Deaf(host) => others(host).for_each(|other| self.cut[other][host] = true),
            Fault::Heal => (self.cut, self.advert_delivered) = ([[false; 3]; 3], false),
            Fault::Loss(percent) => self.loss = percent,
            Fault::Stall(host, time) => self.runs[host].stalled_until = Some(self.now + time),
            Fault::Delete(host, address) => {
                let ip = self.address(address);
                if let Some(report) = self.hosts[host].delete_address(ip) {
                    let delay = self.micros(0, 500);
                    self.later(host, delay, Arrival::Event(report));
                }
            }
            Fault::CarrierDown(host) => self.carrier(host, false),
            Fault::CarrierUp(host) => self.carrier(host, true),
            Fault::CheckFails(host) => self.hosts[host].check_fails = true,
            Fault::CheckPasses(host) => self.hosts[host].check_fails = false,
            Fault::BreakProxy(host) => {
                self.hosts[host].proxy = Proxy::Crashes;
                let crash = Event::Proxy(GroupId(0), proxy_crash());
                self.later(host, Duration::ZERO, Arrival::Event(crash));
            }
        }
    }

    pub fn draw_fault(&mut self) -> Fault {
        let host = self.random.below(3);
        match self.random.draw(14) {
            0 => Fault::PowerLoss(host),
            1 | 2 => Fault::PowerOn(host),
            3 => Fault::Stop(host),
            4 => Fault::Restart(host),
            5 => Fault::Isolate(host),
            6 => Fault::Mute(host),
            7 => Fault::Heal,
            8 => Fault::Loss(self.random.draw(60)),
            9 => Fault::Stall(host, Duration::from_millis(self.random.draw(3000))),
            10 | 11 => Fault::Delete(host, self.random.below(2)),
            12 => Fault::CarrierDown(host),
            _ => Fault::CarrierUp(host),
        }
    }

    /// Repairs everything, and switches every host on.
    pub fn repair(&mut self) {
        self.loss = 0;
        self.inject(Fault::Heal);
        for host in 0..3 {
            self.runs[host].stalled_until = self.runs[host].stalled_until.min(Some(self.now));
            self.hosts[host].check_fails = false;
            self.start(host);
            self.carrier(host, true);
        }
    }

    /// The whole machine stands still for this time, unless it does already.
    pub fn pause(&mut self, host: usize, time: Duration, clock: Clock) {
        if self.is_paused(host) {
            return;
        }

        self.inject(Fault::Stall(host, time));
        let pause = &mut self.pauses[host];
        pause.until = self.now + time;
        pause.drops_packets = self.random.chance(50);
        if clock == Clock::Stops {
            pause.lag += time;
            pause.stale_lease_until = pause.until + self.config.lease.with_long_restart().restart;
        }
    }

    fn carrier(&mut self, host: usize, up: bool) {
        if self.hosts[host].carrier != up && self.hosts[host].daemon.is_some() {
            self.hosts[host].carrier = up;
            let delay = self.micros(0, 500);
            self.later(host, delay, Arrival::Event(self.hosts[host].link(ETH0)));
        }
    }

    pub fn power_off(&mut self, host: usize) {
        let this = &mut self.hosts[host];
        this.kill();
        this.lose_memory();
        (this.carrier, this.check_fails, this.proxy) = (false, false, Proxy::Runs);
        self.clients[host] = None;
    }

    /// Switches a host on and starts its daemon, unless that runs.
    pub fn start(&mut self, host: usize) {
        if self.hosts[host].daemon.is_none() && host < self.config.voters().count() {
            self.hosts[host].carrier = true;
            self.restart(host);
        }
    }

    /// Starts the client probe of a host that has it.
    pub fn open_client_probe(&mut self, host: usize) {
        if self.clients_network.asks[host] {
            self.step(host, Event::ClientProbe(ProbeEvent::Opened(Ok(()))));
        }
    }

    fn restart(&mut self, host: usize) {
        let (now, config) = (self.local(host), Arc::clone(&self.config));
        self.hosts[host].kill();
        self.runs[host] = Run::default();
        let mut resume = Resume::default();
        if self.has_gates() {
            let run = Incarnation(self.random.draw(u64::MAX).into());
            resume = self.hosts[host].resume(now, now, &config, run);
            let group = config.groups[0].name.clone();
            let past = |last: Move| PastMove { group, ago: now.since(last.since), last };
            let last = self.last_move(host).or_else(|| self.history[host].clone());
            resume.moves.extend(last.map(past));
        }
        if self.service.is_some() {
            resume.decisions.clone_from(&self.hosts[host].stored.decisions);
        }
        let actions = self.hosts[host].start(now, config, host, &resume);
        if self.service.is_some() {
            self.start_checks(host);
        }
        self.run_actions(host, actions);
        self.open_client_probe(host);
        self.hosts[host].resync().into_iter().for_each(|event| self.step(host, event));
        if !self.config.checks.is_empty() && self.service.is_none() {
            let soon = self.micros(0, 100_000);
            self.later(host, soon, Arrival::Check(true));
        }
        if self.has_gates() {
            self.step(host, Event::Gate(resume.gate.map(drop).ok_or("no file system".into())));
        }
        if self.is_pair() {
            self.filters.lacks_session = true;
        } else if self.is_leased() || self.clients_network.asks[host] {
            for other in others(host) {
                if self.is_paused(other) {
                    let up = Event::PeerUp(VoterIx::from_index(host));
                    self.later(other, Duration::ZERO, Arrival::Event(up));
                } else if self.hosts[other].daemon.is_some() {
                    self.step(other, Event::PeerUp(VoterIx::from_index(host)));
                    self.step(host, Event::PeerUp(VoterIx::from_index(other)));
                }
            }
        }
    }
}

/// The other two hosts.
pub fn others(host: usize) -> impl Iterator<Item = usize> {
    (0..3).filter(move |other| *other != host)
}
