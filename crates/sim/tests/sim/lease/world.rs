//! The simulated world around the daemons: real time, network, kernels.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use vipd_data::event::{Action, Event};
use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::StoredRecord;
use vipd_formats::config::{Config, Lease, Member};
use vipd_formats::types::{Incarnation, ListId, VoterIx};
use vipd_formats::wire::peer::Message;
use vipd_formats::wire::peer::record::RecordMessage;
use vipd_sim::host::{ETH0, Stored, voter_names};
use vipd_sim::schedule::Queue;

use super::host::{Arrival, Clock, Machine};
use super::oracle::Oracle;
use super::plan::{MAX_DRIFT, MS, Mutant, Random, Real, Shape, US, nanos};

/// The highest number of hosts, including duplicates.
const MAX_HOSTS: usize = 8;

/// A version of the configuration file.
pub(crate) struct File {
    pub(crate) config: Arc<Config>,
    /// The number of each voter in the simulation.
    voters: Arc<[usize]>,
    /// The name of each group, by its address list.
    groups: BTreeMap<ListId, String>,
}

/// Notices whether a datagram from one host to another overtakes an earlier one.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchedPath {
    pub(crate) ends: (usize, usize),
    pub(crate) last_arrival: Real,
    pub(crate) has_reordered: bool,
}

/// The state of the network.
#[derive(Clone, Debug, Default)]
pub(crate) struct Net {
    pub(crate) watched: Option<WatchedPath>,
    pub(crate) loss: u64,
    pub(crate) twice: u64,
    /// The percentage of slow datagrams, and their longest delay.
    pub(crate) slow: (u64, Real),
    /// For each path: whether datagrams from a to b are lost.
    pub(crate) cut: [[[bool; MAX_HOSTS]; MAX_HOSTS]; 2],
}

/// Totals, printed for long runs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Count {
    pub(crate) steps: u64,
    pub(crate) datagrams: u64,
    pub(crate) faults: u64,
}

/// The whole simulation.
pub(crate) struct World {
    pub(crate) shape: Shape,
    pub(crate) mutant: Mutant,
    pub(crate) random: Random,
    pub(crate) now: Real,
    pub(crate) hosts: Vec<Machine>,
    pub(crate) names: Vec<String>,
    pub(crate) files: Vec<File>,
    pub(crate) net: Net,
    /// The percentage of requests at which the kernel fails.
    pub(crate) kernel_fails: u64,
    pub(crate) oracle: Oracle,
    pub(crate) trace: Option<Vec<String>>,
    pub(crate) count: Count,
    /// Everything is repaired. Daemons that end are started again.
    pub(crate) is_repaired: bool,
    pending: Queue<Real, (usize, u32, Arrival)>,
    pub(crate) sequence: u64,
    runs: u64,
    pub(crate) grid: super::power::Grid,
    pub(crate) cloud: super::cloud::Cloud,
    pub(crate) clients: super::hiccups::Clients,
    pub(crate) router: super::router::Router,
    pub(crate) unserved: super::served::Unserved,
    /// A host that stays broken although everything else is repaired.
    pub(crate) gone: Option<usize>,
}

impl World {
    pub(crate) fn new(seed: u64, shape: Shape, mutant: Mutant, traced: bool) -> Self {
        let names = shape.names();
        let random = Random::new(seed);
        let mut world = Self {
            oracle: Oracle::new(names.len()),
            now: MS,
            hosts: Vec::new(),
            files: Vec::new(),
            net: Net::default(),
            kernel_fails: 0,
            trace: traced.then(Vec::new),
            count: Count::default(),
            is_repaired: false,
            pending: Queue::new(),
            sequence: 0,
            runs: 0,
            grid: super::power::Grid::default(),
            cloud: super::cloud::Cloud::default(),
            clients: super::hiccups::Clients::default(),
            router: super::router::Router::default(),
            unserved: super::served::Unserved::default(),
            gone: None,
            names,
            random,
            mutant,
            shape,
        };
        world.build_grid();
        let mut config = world.shape.config();
        if mutant == Mutant::VoteExpires {
            for group in &mut config.groups {
                group.safety = vipd_formats::config::Safety::Lease;
            }
        }
        if mutant == Mutant::FenceAtOnce {
            config.fencing.wait = Duration::ZERO;
        }
        if mutant == Mutant::ShortVote {
            config.lease.vote = config.lease.term.saturating_sub(Duration::from_millis(60));
            config.lease.quiet = config.lease.vote;
        }
        if mutant == Mutant::ShortQueueTime {
            config.lease = Lease::new(config.lease.term, Duration::from_millis(1));
        }
        if mutant == Mutant::ShortVoterTimeout {
            config.voter_timeout = Some(Duration::from_secs(1));
        }
        if mutant == Mutant::ShortRestart {
            config.lease = config.lease.with_long_restart();
            config.lease.quiet = config.lease.vote;
        }
        world.write_file(config);
        for (voter, name) in world.names.clone().into_iter().enumerate() {
            world.hosts.push(Machine::new(voter, name, voter, world.names.len()));
            let boot = world.random.draw(30 * MS);
            world.schedule(voter, boot, Arrival::PowerOn);
        }
        world
    }

    /// Three nodes with a lease of `term` ms, whose only group ends with `lines`.
    pub(crate) fn routed(seed: u64, term: u64, lines: &str) -> Self {
        let node = |n| format!("{{ name = 'hap{n}', address = '10.0.0.{n}' }}");
        let text = format!(
            "cluster = {{ name = 'sim', secret = '/s', lease = '{term}ms' }}\nnode = [{}]\n\
             [[group]]\nname = 'g0'\naddresses = ['192.0.2.85/32']\n{lines}",
            [1, 2, 3].map(node).join(", ")
        );
        let mut world = Self::new(seed, Shape { term, ..Shape::three() }, Mutant::None, false);
        world.files.clear();
        world.write_file(vipd_formats::config::parse(&text).unwrap().0);
        world.run(10_000 * MS);
        world
    }

    pub(crate) fn note(&mut self, host: usize, what: impl FnOnce() -> String) {
        let now = self.now;
        if let Some(trace) = &mut self.trace {
            let name = self.hosts.get(host).map_or("world", |h| h.name.as_str());
            let mark = if self.hosts.get(host).is_some_and(|h| h.is_duplicate) { "'" } else { "" };
            trace.push(format!("{:>12.6} {name}{mark}: {}", now as f64 / 1e9, what()));
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.oracle.violation.is_some()
    }

    /// Records a violation. Only the first one counts.
    pub(crate) fn fail(&mut self, what: impl Into<String>) {
        let what = what.into();
        if self.oracle.violation.is_none() {
            self.note(usize::MAX, || format!("VIOLATION: {what}"));
            self.oracle.violation = Some(what);
        }
    }

    // ---- configurations ----

    pub(crate) fn write_file(&mut self, config: Config) -> usize {
        let number = |name: &str| self.names.iter().position(|n| n == name).unwrap();
        let voters = config.voters().map(|v| number(v.name)).collect();
        let groups =
            config.groups.iter().map(|g| (AddressList::of(g).id(), g.name.clone())).collect();
        self.files.push(File { config: Arc::new(config), voters, groups });
        self.files.len() - 1
    }

    pub(crate) fn latest(&self) -> usize {
        self.files.len() - 1
    }

    /// The file that a daemon uses.
    fn file_of(&self, host: usize) -> Option<&File> {
        let config = self.hosts[host].daemon.as_ref()?.config();
        let file = self.files.iter().rev().find(|f| Arc::ptr_eq(&f.config, config));
        // A daemon that waits to give up a lease uses a changed copy.
        file.or_else(|| {
            self.files.iter().rev().find(|f| f.config.file_hash() == config.file_hash())
        })
    }

    /// The group of the host's file that has exactly these addresses.
    pub(crate) fn group_of(&self, host: usize, list: ListId) -> Option<&String> {
        self.file_of(host)?.groups.get(&list)
    }

    pub(crate) fn voter_of(&self, host: usize, ix: VoterIx) -> Option<usize> {
        self.file_of(host)?.voters.get(ix.index()).copied()
    }

    pub(crate) fn ix_of(&self, host: usize, voter: usize) -> Option<VoterIx> {
        let place = self.file_of(host)?.voters.iter().position(|v| *v == voter)?;
        Some(VoterIx(u8::try_from(place).unwrap()))
    }

    // ---- time ----

    pub(crate) fn run(&mut self, long: Real) {
        let end = self.now + long;
        self.run_to(end, |_| false);
    }

    /// Runs until `stop`, or for `long`. Returns whether `stop` is true at the end.
    pub(crate) fn run_until(&mut self, long: Real, stop: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + long;
        self.run_to(end, &stop);
        stop(self)
    }

    /// Runs until `stop`. If that takes longer than `long`, `what` is a violation.
    pub(crate) fn expect(&mut self, long: Real, stop: impl Fn(&Self) -> bool, what: &str) {
        if !self.run_until(long, stop) {
            self.fail(what);
        }
    }

    fn run_to(&mut self, end: Real, stop: impl Fn(&Self) -> bool) {
        let (mut turns, mut since) = (0, self.now);
        while !self.has_failed() && !stop(self) {
            turns += 1;
            if self.now > since + MS {
                (turns, since) = (0, self.now);
            }
            if turns > 50_000 {
                return self.fail("the daemons never become idle");
            }
            let arrival = self.pending.next_time().unwrap_or(Real::MAX);
            let (host, wake) = self.next_wake();
            let next = arrival.min(wake);
            if next > end {
                self.now = end;
                return;
            }
            self.now = self.now.max(next);
            self.watch_service();
            if arrival <= wake {
                self.arrive();
            } else {
                self.wake(host);
            }
        }
    }

    fn next_wake(&self) -> (usize, Real) {
        let wakes = self.hosts.iter().enumerate().map(|(ix, h)| (ix, h.wake));
        wakes.min_by_key(|(_, at)| *at).unwrap_or((0, Real::MAX))
    }

    /// Plans when the host's daemon runs next without an event.
    pub(crate) fn plan_wake(&mut self, host: usize) {
        let late = if self.shape.load > 0 { self.random.draw(self.shape.load) } else { 0 };
        let this = &mut self.hosts[host];
        if !this.powered || this.paused_since.is_some() {
            this.wake = Real::MAX;
            return;
        }
        let deadline = this.deadline();
        let due = deadline.map_or(Real::MAX, |at| this.clock.real(at).saturating_add(late));
        this.wake = if this.is_frozen(self.now) { this.frozen_until } else { due };
    }

    /// Runs the daemon. It first carries out earlier decisions, then handles queued events, and
    /// only then its timers.
    fn wake(&mut self, host: usize) {
        self.thaw(host);
        if self.hosts[host].is_frozen(self.now) {
            return self.plan_wake(host);
        }
        let local = self.hosts[host].local(self.now);
        let due = self.hosts[host].deadline();
        if due.is_some_and(|at| at <= local) {
            self.step(host, Event::Tick);
            let due = self.hosts[host].deadline();
            if due.is_some_and(|at| at < local) && self.hosts[host].pending_actions.is_empty() {
                let name = self.hosts[host].name.clone();
                self.fail(format!("{name} does not handle its deadline"));
            }
        }
        self.plan_wake(host);
    }

    pub(crate) fn thaw(&mut self, host: usize) {
        let pending_actions = std::mem::take(&mut self.hosts[host].pending_actions);
        if !pending_actions.is_empty() {
            self.note(host, || format!("continues with {} actions", pending_actions.len()));
            self.run_actions(host, pending_actions, true);
        }
        let queue = std::mem::take(&mut self.hosts[host].queue);
        let mut queue = queue.into_iter();
        while let Some(what) = queue.next() {
            self.handle_arrival(host, what);
            if self.hosts[host].is_frozen(self.now) {
                self.hosts[host].queue.extend(queue);
                return;
            }
        }
    }

    fn arrive(&mut self) {
        let (host, incarnation, what) = self.pending.pop();
        let this = &self.hosts[host];
        if what.outlives_the_daemon() {
            return match what {
                Arrival::Effect(task) => self.effect(host, &task),
                Arrival::Start => self.start(host),
                Arrival::Outlet { device, on, by, incarnation } => {
                    self.switched(host, device, on, (by, incarnation));
                }
                Arrival::Resume => self.resume(host),
                Arrival::PowerButton => self.press_power_button(host),
                _ => self.power_on(host),
            };
        }
        if this.incarnation != incarnation || this.daemon.is_none() {
            return;
        }
        let what = self.agent_done(what);
        let this = &mut self.hosts[host];
        if this.paused_since.is_some()
            || this.is_frozen(self.now)
            || !this.pending_actions.is_empty()
        {
            this.queue.push(what);
        } else {
            self.handle_arrival(host, what);
        }
        self.plan_wake(host);
    }

    pub(crate) fn schedule(&mut self, host: usize, delay: Real, what: Arrival) {
        self.pending.push(self.now + delay, (host, self.hosts[host].incarnation, what));
    }

    pub(crate) fn later(&mut self, host: usize, delay: Real, event: Event<'static>) {
        self.schedule(host, delay, Arrival::Event(event));
    }

    // ---- events for a daemon ----

    fn handle_arrival(&mut self, host: usize, what: Arrival) {
        match what {
            Arrival::Peer { from, incarnation, to_incarnation, mut message, numbers } => {
                let ix = |voter: &usize| self.ix_of(host, *voter).unwrap_or(VoterIx::UNKNOWN);
                let numbers: Vec<_> = numbers.iter().map(ix).collect();
                message.renumber(&numbers);
                self.receive_message(host, from, incarnation, to_incarnation, message);
            }
            Arrival::Record { from, incarnation, to_incarnation, message } => {
                let session = self.hosts[host].sessions[self.hosts[from].voter];
                let ends = session.map(|s| (s.host, s.incarnation, self.hosts[host].incarnation));
                if ends == Some((from, incarnation, to_incarnation))
                    && let Some(ix) = self.ix_of(host, self.hosts[from].voter)
                {
                    self.step(host, Event::Record(ix, message));
                }
            }
            Arrival::RecordStored(number, state) => {
                if let Some(state) = &state {
                    self.hosts[host].store_record(number, state);
                }
                self.step(host, Event::RecordSaved(number, state.is_some()));
            }
            Arrival::Event(event) => self.step(host, event),
            Arrival::Greet => self.greet(host),
            Arrival::Hello { .. } | Arrival::Echo { .. } | Arrival::Confirm { .. } => {
                self.handle_handshake(host, &what);
            }
            Arrival::Advert { meta, bytes } => {
                self.step(host, Event::Datagram { ifindex: ETH0, meta, bytes: &bytes });
            }
            // The current state of the link: netlink never reports an older state after a newer
            // one.
            Arrival::Link => self.step(host, self.hosts[host].link(ETH0)),
            Arrival::Reload(file) => self.reload(host, file),
            Arrival::OperatorChecks => self.confirm_borrower(host),
            Arrival::Lent(to) => {
                if to.is_some() {
                    self.set_loan(host, to.as_deref());
                }
                self.step(host, Event::LoanSaved(to.is_some()));
            }
            Arrival::CheckDue(run) => self.check_due(host, run),
            Arrival::CheckDone(began) => self.check_done(host, began),
            Arrival::Effect(_)
            | Arrival::Start
            | Arrival::PowerOn
            | Arrival::Outlet { .. }
            | Arrival::Resume
            | Arrival::PowerButton
            | Arrival::Agent { .. } => {}
        }
    }

    fn reload(&mut self, host: usize, file: usize) {
        let file = if self.is_repaired { self.latest() } else { file };
        let config = Arc::clone(&self.files[file].config);
        if self.hosts[host].member(&config).is_none() {
            return;
        }
        self.hosts[host].file = file;
        self.note(host, || format!("loads file {file}, {:?}", config.digest()));
        let old = self.hosts[host].daemon.as_ref().map(|daemon| Arc::clone(daemon.config()));
        if old.is_some_and(|old| voter_names(&old) != voter_names(&config)) {
            // The daemon opens another channel.
            self.hosts[host].sessions.iter_mut().for_each(|session| *session = None);
            self.schedule(host, 0, Arrival::Greet);
        }
        self.step(host, vipd_sim::reload(config));
    }

    fn receive_message(
        &mut self,
        host: usize,
        from: usize,
        incarnation: u32,
        to_incarnation: u32,
        mut message: Message,
    ) {
        let (now, voter) = (self.now, self.hosts[from].voter);
        let this = &mut self.hosts[host];
        let own = this.incarnation;
        let Some(session) = &mut this.sessions[voter] else { return };
        if (session.host, session.incarnation, own) != (from, incarnation, to_incarnation) {
            return;
        }
        session.heard = now;
        this.last_heard.insert(voter, now);
        this.heard_in_this_boot.insert(voter);
        if self.mutant == Mutant::AssumeAllConnected && self.holder() == Some(host) {
            message.head.heard = vipd_formats::types::Voters::first(self.names.len());
        }
        if let Some(ix) = self.ix_of(host, voter) {
            if let (Mutant::HideOtherVoters, Some(me)) =
                (self.mutant, self.ix_of(host, self.hosts[host].voter))
            {
                message.head.heard = vipd_formats::types::Voters::NONE.with(me).with(ix);
            }
            self.step(host, Event::Peer(ix, message));
        }
    }

    // ---- the network ----

    pub(crate) fn send(&mut self, from: usize, to: usize, what: &Arrival) {
        for path in 0..=usize::from(self.shape.two_paths) {
            self.send_on(path, from, to, what);
        }
    }

    pub(crate) fn send_on(&mut self, path: usize, from: usize, to: usize, what: &Arrival) {
        let carried = path == 1 || (self.hosts[from].carrier && self.hosts[to].carrier);
        if self.net.cut[path][from][to] || !carried {
            return;
        }
        let copies = 1 + usize::from(self.net.twice > 0 && self.random.chance(self.net.twice));
        for _ in 0..copies {
            if self.net.loss > 0 && self.random.chance(self.net.loss) {
                continue;
            }
            let (often, longest) = self.net.slow;
            let mut delay = 50 * US + self.random.draw(300 * US);
            if often > 0 && self.random.chance(often) {
                delay += self.random.draw(longest);
            }
            self.count.datagrams += 1;
            if let Some(path) = self.net.watched.as_mut().filter(|path| path.ends == (from, to))
                && matches!(what, Arrival::Peer { .. })
            {
                path.has_reordered |= self.now + delay < path.last_arrival;
                path.last_arrival = self.now + delay;
            }
            // The receiver checks whether the message is for its current run.
            self.schedule(to, delay, what.clone());
        }
    }

    /// All messages of one step to one voter are sent in one datagram.
    pub(crate) fn post(&mut self, host: usize, to: VoterIx, message: Message) {
        let Some(voter) = self.voter_of(host, to) else { return };
        let Some(session) = self.hosts[host].sessions[voter] else { return };
        let incarnation = self.hosts[host].incarnation;
        let numbers = self.file_of(host).map(|file| file.voters.clone()).unwrap_or_default();
        let to_incarnation = session.incarnation;
        let peer = Arrival::Peer { from: host, incarnation, to_incarnation, message, numbers };
        self.send(host, session.host, &peer);
    }

    pub(crate) fn post_record(&mut self, host: usize, to: VoterIx, message: Box<RecordMessage>) {
        let Some(voter) = self.voter_of(host, to) else { return };
        let Some(session) = self.hosts[host].sessions[voter] else { return };
        let (incarnation, to_incarnation) = (self.hosts[host].incarnation, session.incarnation);
        let record = Arrival::Record { from: host, incarnation, to_incarnation, message };
        self.send(host, session.host, &record);
    }

    /// The disk of a host begins to store who votes. That may fail.
    pub(crate) fn save_record(&mut self, host: usize, number: u64, state: Box<StoredRecord>) {
        let fails = self.hosts[host].disk_full || self.kernel_fails > 0;
        let fails = fails && self.random.chance(50);
        // Longer than a lease, now and then.
        let slowest = if self.random.chance(10) { 400 } else { 60 };
        let late = self.random.draw(slowest * MS);
        if !fails && self.random.chance(50) {
            // The daemon may end before it knows.
            self.hosts[host].store_record(number, &state);
        }
        let state = Some(state).filter(|_| !fails);
        let busy_until = &mut self.hosts[host].disk_busy_until;
        *busy_until = (self.now + late).max(*busy_until);
        self.schedule(host, late, Arrival::RecordStored(number, state));
    }

    // ---- start and end of a daemon ----

    pub(crate) fn step(&mut self, host: usize, event: Event<'_>) {
        let this = &mut self.hosts[host];
        let mut now = this.local(self.now);
        if self.mutant == Mutant::StaleClock
            && this.frozen_since > 0
            && matches!(event, Event::Peer(..))
        {
            now = this.local(this.frozen_since);
        }
        if this.daemon.is_none() {
            return;
        }
        if matches!(event, Event::Stop | Event::Gate(Err(_))) {
            self.clients.excuse(host, self.now);
        }
        let mut out = this.step(now, event);
        if this.records[0].as_ref() != this.running().record() {
            this.records = [this.running().record().cloned(), this.records[0].take()];
        }
        self.count.steps += 1;
        if out.len() > 2000 {
            return self.fail("too many actions in one step");
        }
        if let Some((at, long)) = self.hosts[host].freeze_in_step
            && out.iter().any(|a| !matches!(a, Action::Note(_) | Action::Heartbeat { .. }))
        {
            let this = &mut self.hosts[host];
            this.freeze_in_step = None;
            this.frozen_until = self.now + long;
            this.pending_actions = out.split_off(at.min(out.len()));
            let pending_actions = this.pending_actions.len();
            self.note(host, || format!("is frozen before its last {pending_actions} actions"));
            self.run_actions(host, out, false);
            return self.plan_wake(host);
        }
        self.run_actions(host, out, false);
    }

    /// Whether the host no longer belongs to the cluster.
    pub(crate) fn is_out(&self, host: usize) -> bool {
        let this = &self.hosts[host];
        this.is_duplicate || this.member(&self.files[self.latest()].config).is_none()
    }

    pub(crate) fn power_on(&mut self, host: usize) {
        let is_on = self.hosts[host].powered || !self.has_power(host);
        if is_on || (self.is_repaired && self.is_out(host)) {
            return;
        }
        let drift = match self.mutant {
            Mutant::FastClocks => 5 * MAX_DRIFT,
            _ => self.shape.drift,
        };
        // Clocks with the largest errors matter most, so they are chosen more often.
        let wrong = match self.random.draw(4) {
            0 => drift,
            1 => -drift,
            _ => i64::try_from(self.random.draw(drift.unsigned_abs() * 2 + 1)).unwrap() - drift,
        };
        let offset = 1_000_000_000 + self.random.draw(1_000_000_000_000);
        let frame_delay = self.random.draw(self.shape.queue * MS + 1);
        let this = &mut self.hosts[host];
        this.powered = true;
        this.clock = Clock::new(self.now, offset, wrong);
        this.boot = Clock::new(self.now, offset, wrong);
        this.frame_delay = frame_delay;
        self.start(host);
    }

    pub(crate) fn power_off(&mut self, host: usize) {
        self.kill(host);
        self.note(host, || "loses its power".to_owned());
        let this = &mut self.hosts[host];
        this.powered = false;
        this.paused_since = None;
        this.gates_stuck = false;
        this.stuck_gates.clear();
        this.refuses_addresses = false;
        this.lose_memory();
        this.heard_in_this_boot.clear();
        self.random.draw(2);
        self.oracle.votes_lost(host);
        self.plan_wake(host);
    }

    /// The host is reinstalled, so its disk is empty.
    pub(crate) fn lose_disk(&mut self, host: usize) {
        self.runs += 1;
        let stored = &mut self.hosts[host].stored;
        *stored = Stored::default();
        stored.record.disk = 1000 + self.runs;
    }

    /// Ends the daemon. The kernel keeps its state.
    pub(crate) fn kill(&mut self, host: usize) {
        let this = &mut self.hosts[host];
        this.kill();
        this.ended = Some(self.now);
        this.last_heard.clear();
        this.queue.clear();
        this.pending_actions.clear();
        this.freeze_in_step = None;
        this.frozen_until = 0;
        this.sessions.iter_mut().for_each(|s| *s = None);
        this.wake = Real::MAX;
    }

    /// Starts a daemon. The kernel may still have addresses and open gates.
    pub(crate) fn start(&mut self, host: usize) {
        let this = &self.hosts[host];
        if !this.powered || this.daemon.is_some() || this.paused_since.is_some() {
            return;
        }
        // A new process does not start at the same moment in which the last one ended.
        if this.ended.is_some_and(|at| self.now < at + MS / 2) {
            return self.schedule(host, MS, Arrival::Start);
        }
        let config = Arc::clone(&self.files[this.file].config);
        let Some(member) = this.member(&config) else { return };
        if self.mutant == Mutant::NoProofAfterLoss && self.hosts[host].stored.votes.is_none() {
            // The mutant waits for the time of one vote, and then assumes that it knows all votes.
            self.hosts[host].stored.votes = Some(BTreeMap::new());
            let quiet = nanos(config.lease.vote) * 11 / 10;
            return self.schedule(host, quiet, Arrival::Start);
        }
        self.kill(host);
        let now = self.hosts[host].local(self.now);
        let mut stored = self.hosts[host].stored.clone();
        if stored.votes.is_none() && self.mutant == Mutant::NoQuiet {
            stored.votes = Some(BTreeMap::new());
        }
        if stored.votes.is_none() {
            self.oracle.votes_lost(host);
        }
        // A vote file that cannot be replaced is removed, because it would be outdated for the next
        // run.
        self.hosts[host].has_no_vote_file = self.hosts[host].disk_full;
        if self.hosts[host].disk_full && self.mutant != Mutant::OutdatedVoteFile {
            self.hosts[host].stored.votes = None;
        }
        self.note(host, || {
            format!(
                "starts {}",
                if stored.votes.is_some() { "with its votes" } else { "without votes" }
            )
        });
        if stored.votes.is_none() && self.mutant == Mutant::VotesKnownTooEarly {
            self.hosts[host].stored.votes = Some(BTreeMap::new());
        }
        let run = self.next_run();
        let this = &mut self.hosts[host];
        this.has_gate = matches!(member, Member::Node(_));
        let mut resume = this.resume(now, this.boot.local(self.now), &config, run);
        resume.votes = stored.votes_for(&config);
        resume.lent.take_if(|_| self.mutant == Mutant::ForgottenLoan);
        resume.memory.has_met_majority |= self.mutant == Mutant::MetMajorityAtBoot;
        // The next run must not continue a gate that should have been closed.
        resume.open.retain(|group, _| !this.stuck_gates.contains(group));
        let me = config.voter_ix(member).index();
        let out = this.start(now, config, me, &resume);
        self.hosts[host].since = self.now;
        self.run_actions(host, out, false);
        if matches!(member, Member::Node(_)) {
            self.hosts[host].resync().into_iter().for_each(|event| self.step(host, event));
            let soon = self.random.draw(5 * MS);
            self.later(host, soon, Event::Gate(Ok(())));
            if let Some(armed) = super::rules::armed(&self.shape) {
                self.step(host, armed);
            }
            self.step(host, super::rules::device_time(40));
        }
        let soon = self.random.draw(2 * MS);
        self.schedule(host, soon, Arrival::Greet);
        if matches!(member, Member::Node(_)) {
            self.begin_checks(host);
        }
        self.plan_wake(host);
    }

    /// A unique id for a run of a daemon, different from every gate id.
    fn next_run(&mut self) -> Incarnation {
        self.runs += 1;
        let chance = Random::new(self.runs).draw(1 << 16);
        Incarnation((1 << 64) | u128::from(self.runs << 16 | chance))
    }
}
