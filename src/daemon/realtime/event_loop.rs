//! The core thread's loop: wait for events, read the clock, step the core, carry out its actions.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollTimeout};
use tokio::sync::oneshot;
use vipd_data::event::{Action, Event, Failure, PortSpec, Resume, Secrets, Task};
use vipd_data::message;
use vipd_data::status::{GateStatus, Note};
use vipd_formats::config::Config;
use vipd_formats::types::{IfIndex, Instant};
use vipd_formats::wire::announce;
use vipd_formats::wire::peer::Keyring;
use vipd_linux::net::client_probe::Answers;
use vipd_linux::net::netlink::{self, Monitor};
use vipd_linux::net::packet::Announcer;
use vipd_linux::net::port::{Buffers, Filters, Port, Received, Source};
use vipd_linux::net::worker::{Completion, Gatekeeper, Setup, Worker};
use vipd_linux::state::name_list::NameList;
use vipd_linux::state::vote_store::VoteStore;
use vipd_linux::system::clock::{self, Timer};
use vipd_linux::system::pacing::Pacer;
use vipd_linux::system::{realtime, wake};

use crate::daemon::kernel::gatekeeper::{Deadlines, OpenedGate};
use crate::daemon::mailbox::client_events::ClientEvents;
use crate::daemon::mailbox::messages::{Devices, Input};
use crate::daemon::mailbox::outbox::Outbox;

use super::actions::Adverts;
use super::keepalive::Keepalive;
use super::last_lists::LastLists;
use super::recorder::{Node, Recorder};
use super::routing::RoutingHandle;
use super::token::Token;
use super::voter::Voter;

/// Answers of the worker that may wait: more than the core ever has outstanding.
const COMPLETIONS: usize = 1024;
/// Netlink events that may wait. If there are more, the kernel's state is read again.
const KERNEL_EVENTS: usize = 1024;
/// Size of the core thread's stack, which is locked in memory.
pub(crate) const STACK: usize = 512 * 1024;

/// `SCHED_RR` priority of the core thread; the worker's is one less.
const PRIORITY: i32 = 50;
/// Packets read from one socket before the others have their turn.
pub(crate) const BUDGET: usize = 256;
/// Reports of the kernel that are handled before a renewal that is due has its turn.
const KERNEL_BUDGET: usize = 32;
/// If a timer is at most this late, the thread was not paused, so there is no need to read queued
/// packets first.
const PROMPT: Duration = Duration::from_millis(2);
/// Event sources that one wait reports, at most.
pub(crate) const READY: usize = 32;
/// After this many packets within a window, no socket is read until the window ends, and the kernel
/// drops what does not fit into its buffers. So a packet flood uses only a fraction of one core.
const FLOOD: usize = 500;
const WINDOW: Duration = Duration::from_millis(10);
/// If the core thread runs for so long without waiting, it is stuck, and the kernel kills the
/// process. One that is merely busy is saved by its [`Pacer`].
const RUNAWAY: Duration = Duration::from_secs(2);
/// How long the end of the daemon waits for the removal of the kernel's gate.
const REMOVAL_LIMIT: Duration = Duration::from_secs(3);
/// Rounds over all sockets before a late timer is handled. They empty a full receive buffer, so a
/// daemon that was paused first reads all queued packets.
const ROUNDS: usize = 16;

/// The core thread's sockets, queues and handles.
pub(crate) struct Shell {
    pub(super) epoll: Epoll,
    timer: Timer,
    armed: Option<Instant>,
    /// The clock, as read after the last wait.
    pub(super) now: Instant,
    kernel: wake::Receiver<Event<'static>>,
    pub(super) worker: Worker,
    completions: wake::Receiver<Completion>,
    inbox: wake::Receiver<Input>,
    pub(super) announcer: Announcer,
    /// Receives the answers to the client probe, once a group has it.
    pub(super) answers: Option<Answers>,
    pub(super) ports: BTreeMap<IfIndex, Port>,
    /// The last reported reason why a port could not be opened.
    port_error: Option<String>,
    /// When the current window began, and how many packets were read since.
    pub(super) window: (Instant, usize),
    pacer: Pacer,
    pub(super) exit: bool,
    pub(super) last_lists: LastLists,
    /// Whether it was reported that this kernel cannot close connections.
    pub(super) close_error_reported: bool,
    /// Until when the gate of each group is open.
    pub(super) deadlines: Option<Deadlines>,
    /// The state of the gate.
    pub(super) gate: Option<GateStatus>,
    /// The configuration that the gate knows.
    gate_config: Option<Arc<Config>>,
    /// The thread that keeps the routes and rules.
    pub(super) router: RoutingHandle,
    /// The watchdog of this host.
    pub(super) keepalive: Keepalive,
    /// Events about client connections, for the service runtime.
    pub(super) client_events: ClientEvents,
    pub(crate) voter: Voter,
    /// The votes that other nodes have lent to this one.
    pub(super) loans: NameList,
    /// The groups with plain VRRP.
    pub(super) plain_groups: NameList,
    /// What this boot has learned about the other hosts, as one line of JSON.
    pub(super) memory: NameList,
}

pub(crate) struct Start {
    pub(crate) config: Arc<Config>,
    pub(crate) me: usize,
    pub(crate) secrets: Secrets,
    pub(crate) resume: Resume,
    pub(crate) keeper: Option<Box<dyn Gatekeeper>>,
    pub(crate) deadlines: Option<Deadlines>,
    /// Why the gate could not be opened.
    pub(crate) no_gate: Option<Box<str>>,
    pub(crate) vote_store: Option<VoteStore>,
    pub(crate) loans: NameList,
    /// The groups with plain VRRP.
    pub(crate) plain_groups: NameList,
    /// What this boot has learned about the other hosts, as one line of JSON.
    pub(crate) memory: NameList,
    pub(crate) keys: Option<Keyring>,
    /// The file with the routes and rules that an earlier run may have left.
    pub(crate) leftovers: PathBuf,
    /// Writes the trace, if one is wanted.
    pub(crate) recorder: Option<Recorder>,
    pub(crate) lease_trace: vipd_linux::state::lease_trace::LeaseTrace,
}

/// Buffers that every turn uses again.
pub(crate) struct Scratch {
    pub(super) actions: Vec<Action>,
    pub(super) spare: Vec<Action>,
    pub(super) packets: Buffers,
    pub(super) adverts: Adverts,
}

impl Shell {
    /// Opens the sockets of the core thread, and starts the threads that talk to the kernel.
    pub(crate) fn open(
        start: &mut Start,
        inbox: wake::Receiver<Input>,
        (outbox, client_events): (Outbox, ClientEvents),
    ) -> io::Result<Self> {
        let (answers, completions) = wake::mailbox(COMPLETIONS)?;
        let worker = Worker::spawn(Setup {
            priority: Some(PRIORITY - 1),
            filters: Box::new(filters),
            gate: start.keeper.take(),
            completions: answers,
        })?;
        let (events, kernel) = wake::mailbox(KERNEL_EVENTS)?;
        let router = RoutingHandle::spawn(start.leftovers.clone(), events.clone())?;
        let mut report = outbox.note_sender();
        netlink::watch(Monitor::open()?, Some(PRIORITY - 1), events, move |trouble| {
            report(Note::new(clock::now(), message::Host::Netlink(&trouble)));
        })?;
        let (keys, vote_store) = (start.keys.take(), start.vote_store.take());
        let voter = Voter::new(keys, start.resume.run, vote_store, outbox);
        let shell = Self {
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            timer: Timer::new()?,
            armed: None,
            now: Instant::BOOT,
            kernel,
            worker,
            completions,
            inbox,
            announcer: Announcer::open()?,
            answers: None,
            ports: BTreeMap::new(),
            port_error: None,
            window: (Instant::BOOT, 0),
            pacer: Pacer::default(),
            exit: false,
            last_lists: LastLists::default(),
            close_error_reported: false,
            deadlines: start.deadlines.take(),
            gate: None,
            gate_config: None,
            router,
            keepalive: Keepalive::default(),
            client_events,
            voter,
            loans: start.loans.clone(),
            plain_groups: start.plain_groups.clone(),
            memory: start.memory.clone(),
        };
        Token::Timer.watch(&shell.epoll, shell.timer.as_fd())?;
        Token::Kernel.watch(&shell.epoll, shell.kernel.as_fd())?;
        Token::Completions.watch(&shell.epoll, shell.completions.as_fd())?;
        Token::Inbox.watch(&shell.epoll, shell.inbox.as_fd())?;
        Ok(shell)
    }
}

/// Packet filters of a port: answers to this host's probes, and other hosts' claims of watched
/// addresses.
fn filters(spec: &PortSpec) -> Filters {
    let v4 = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => Some(*ip),
        IpAddr::V6(_) => None,
    };
    let watched: Vec<_> = spec.watch.iter().filter_map(v4).collect();
    Filters {
        arp: spec.v4.map(|own| announce::arp_filter(own, &watched)),
        nd: spec.v6.map(announce::nd_filter),
    }
}

/// Runs the core thread until [`Action::Exit`].
/// Returns whether the kernel is left as it is for the next run.
pub(crate) fn run(mut shell: Shell, start: Start) -> bool {
    let now = clock::now();
    if let Err(refused) = realtime::enter(PRIORITY) {
        shell.voter.outbox.note(Note::new(now, message::Host::NoRealtime(&refused)));
    }
    if let Err(error) = realtime::limit_running(RUNAWAY) {
        shell.voter.outbox.note(Note::new(now, message::Host::NoTimeLimit(&error)));
    }
    if let Err(error) = realtime::lock_memory() {
        shell.voter.outbox.note(Note::new(now, message::Host::MemoryNotLocked(&error)));
    }
    let mut scratch = Scratch {
        actions: Vec::new(),
        spare: Vec::new(),
        packets: Buffers::default(),
        adverts: Adverts::default(),
    };
    let Start { config, me, secrets, resume, no_gate, mut recorder, lease_trace, .. } = start;
    let name = config.nodes[me].name.clone();
    let core = vipd_core::Node::new(now, config, me, &secrets, &resume, &mut scratch.actions);
    if let Some(recorder) = &mut recorder {
        recorder.start(now, &name, &resume, &scratch.actions);
    }
    if let (None, Some(gate)) = (&resume.votes, resume.gate) {
        lease_trace.add(gate, vec![vipd_data::votes::trace::Entry::VotesLost(now)]);
    }
    let mut node = Node::new(core, recorder, lease_trace);
    if let Some(why) = no_gate {
        node.step(now, Event::Gate(Err(why)), &mut scratch.actions);
    }
    shell.voter.follow_config(&node, &shell.epoll);
    shell.execute(now, &mut node, &mut scratch);
    shell.open_client_probe(now, &mut node, &mut scratch);
    while !shell.exit {
        shell.turn(&mut node, &mut scratch);
        shell.rest_client_probe(&node);
        shell.keep_watchdog_alive(&mut node, &mut scratch);
        shell.finish_stop(&node);
    }
    shell.keepalive.end();
    shell.voter.outbox.finish();
    shell.router.finish();
    if !shell.keepalive.left {
        shell.worker.remove_gate(REMOVAL_LIMIT);
    }
    shell.keepalive.left
}

impl Shell {
    /// Waits for events and handles them, then handles a timer that is due.
    ///
    /// If the timer is late, all queued packets are read first. So a daemon that was paused hears
    /// its peers before it concludes that they were silent.
    fn turn(&mut self, node: &mut Node, scratch: &mut Scratch) {
        let peer_tick = self.voter.deadline();
        let keepalive = self.keepalive.deadline();
        // A deadline that a tick has not ended is a defect. It must not keep this thread busy.
        let due = node.deadline().map(|at| if at < self.now { self.now + PROMPT / 2 } else { at });
        self.arm(
            due.into_iter()
                .chain(peer_tick)
                .chain(keepalive)
                .chain(self.last_lists.deadline())
                .min(),
        );
        self.pause_in_flood();
        let mut patience = EpollTimeout::NONE;
        for _ in 0..ROUNDS {
            self.pacer.pause_if_busy(self.now);
            let mut ready = [EpollEvent::empty(); READY];
            let waited = self.epoll.wait(&mut ready, patience);
            if waited == Ok(0) {
                return self.step(self.now, Event::Tick, node, scratch);
            }
            self.now = clock::now();
            // After an interrupted wait there may be more.
            let mut more = !waited.is_ok_and(|count| count < READY);
            // The timer stays readable until it is armed again.
            let mut has_read = false;
            for event in ready.iter().take(waited.unwrap_or(0)) {
                if let Some(token) = Token::from_bits(event.data()) {
                    has_read |= !matches!(token, Token::Timer);
                    more |= self.handle(self.now, token, node, scratch);
                }
            }
            self.voter.tick(self.now, &self.epoll);
            let Some(due) = node.deadline().filter(|at| self.now >= *at) else { return };
            let is_drained = !has_read && patience == EpollTimeout::ZERO;
            if !more && (is_drained || self.now < due + PROMPT) {
                return self.step(self.now, Event::Tick, node, scratch);
            }
            patience = EpollTimeout::ZERO;
        }
        self.step(self.now, Event::Tick, node, scratch);
    }

    /// Sets the timer to the deadline. Each advert received moves the deadline, and one system call
    /// costs less than a needless wake-up.
    fn arm(&mut self, deadline: Option<Instant>) {
        // If this fails, the last deadline stays armed.
        if deadline != self.armed && self.timer.arm(deadline).is_ok() {
            self.armed = deadline;
        }
    }

    /// If the window is full, waits until it ends or the deadline is due.
    fn pause_in_flood(&mut self) {
        let (began, taken) = self.window;
        let end = began + WINDOW;
        if self.now >= end {
            self.window = (self.now, 0);
        } else if taken >= FLOOD {
            let until = self.armed.map_or(end, |at| at.min(end));
            let left = until.since(clock::now()).as_millis();
            let left = i32::try_from(left).ok().and_then(|ms| PollTimeout::try_from(ms).ok());
            let mut timer = [PollFd::new(self.timer.as_fd(), PollFlags::POLLIN)];
            // The next turn handles what is due, also after an interrupted wait.
            let _ = poll(&mut timer, left.unwrap_or(PollTimeout::ZERO));
        }
    }

    pub(crate) fn step(
        &mut self,
        now: Instant,
        event: Event<'_>,
        node: &mut Node,
        scratch: &mut Scratch,
    ) {
        node.step(now, event, &mut scratch.actions);
        self.configure_gate(node);
        self.execute(now, node, scratch);
        self.voter.follow_config(node, &self.epoll);
    }

    /// Tells the gate the node's configuration, if that has changed.
    fn configure_gate(&mut self, node: &Node) {
        let config = node.config();
        let is_known = self.gate_config.as_ref().is_some_and(|known| Arc::ptr_eq(known, config));
        if !is_known && self.worker.configure_gate(Arc::clone(config), node.me()).is_ok() {
            self.gate_config = Some(Arc::clone(config));
        }
    }

    /// Handles the events of one source; returns whether there may be more.
    fn handle(
        &mut self,
        now: Instant,
        token: Token,
        node: &mut Node,
        scratch: &mut Scratch,
    ) -> bool {
        match token {
            // The next call of `arm` clears it.
            Token::Timer => {}
            Token::Kernel => {
                let mut events = Vec::new();
                self.kernel.drain(KERNEL_BUDGET, &mut |event| events.push(event));
                for event in events {
                    if matches!(event, Event::Link(_) | Event::LinkGone(_) | Event::ResyncEnd) {
                        self.worker.check_gate();
                    }
                    self.step(now, event, node, scratch);
                }
            }
            Token::Completions => {
                let mut completions = Vec::new();
                self.completions.drain(BUDGET, &mut |completion| completions.push(completion));
                for completion in completions {
                    self.handle_completion(now, completion, node, scratch);
                }
            }
            Token::Inbox => {
                let mut inputs = Vec::new();
                self.inbox.drain(BUDGET, &mut |input| inputs.push(input));
                for input in inputs {
                    self.handle_request(now, input, node, scratch);
                }
            }
            Token::Answers => return self.receive_answers(now, node, scratch),
            Token::Peers(path) => return self.receive_from_peers(usize::from(path), node, scratch),
            Token::Port(index, source) => return self.receive(now, index, source, node, scratch),
        }
        false
    }

    fn handle_completion(
        &mut self,
        now: Instant,
        completion: Completion,
        node: &mut Node,
        scratch: &mut Scratch,
    ) {
        let (task, result) = match completion {
            Completion::Done(task, result) => (task, result),
            Completion::Port(spec, Ok(port)) => {
                self.port_error = None;
                let result = self.use_port(port).map_err(|e| failure(&e));
                (Task::OpenPort(spec), result)
            }
            Completion::Port(spec, Err(error)) => {
                let why = failure(&error.source);
                let text = error.to_string();
                if self.port_error.as_deref() != Some(&text) {
                    self.voter.outbox.note(Note::new(now, message::Port::Vrrp(&error)));
                    self.port_error = Some(text);
                }
                (Task::OpenPort(spec), Err(why))
            }
            Completion::Listed(addresses, clients) => {
                return self.client_events.last_clients(addresses, clients);
            }
            Completion::Closed(group, count) => {
                self.last_lists.closing = self.last_lists.closing.saturating_sub(1);
                return self.report_closed(now, node.group_name(group), &count);
            }
            Completion::Gate(status) => {
                let ready = status.as_ref().map(|_| ()).map_err(Clone::clone);
                self.gate = status.ok();
                return self.step(now, Event::Gate(ready), node, scratch);
            }
            Completion::Refused(refused) => {
                self.voter.outbox.note(Note::new(now, message::Host::NoRealtime(&refused)));
                return;
            }
        };
        self.step(now, Event::Done(task, result), node, scratch);
    }

    /// Uses a port from now on. The worker closes the port that it replaces.
    fn use_port(&mut self, port: Port) -> io::Result<()> {
        for (source, fd) in port.fds() {
            Token::Port(port.index(), source).watch(&self.epoll, fd)?;
        }
        if let Some(old) = self.ports.insert(port.index(), port) {
            self.close_port(old);
        }
        Ok(())
    }

    /// Lets the worker close a port that is not used any more.
    pub(crate) fn close_port(&self, port: Port) {
        for (_, fd) in port.fds() {
            // Epoll itself forgets a socket only when its last copy is closed, for example in a
            // child process. Until then it would report packets that nobody reads.
            let _ = self.epoll.delete(fd);
        }
        // If the worker's queue is full, the port is closed at once.
        let _ = self.worker.close(port);
    }

    fn handle_request(
        &mut self,
        now: Instant,
        input: Input,
        node: &mut Node,
        scratch: &mut Scratch,
    ) {
        match input {
            // The requester may be gone.
            Input::Status(to) => {
                let status = self.complete_status(now, node.status(now));
                drop(to.send(self.voter.outbox.lend_status(status)));
            }
            Input::Ping(to) => drop(to.send(now)),
            Input::Event(event) => self.step(now, event.into_copy(), node, scratch),
            Input::Reload(mut new, to) => {
                node.set_text(std::mem::take(&mut new.text));
                let event = self.voter.begin_reload(*new, to, node);
                self.step(now, event, node, scratch);
                self.open_client_probe(now, node, scratch);
            }
            Input::Connections(list) => {
                if let Some(channel) = &mut self.voter.channel {
                    channel.send_connections(&list);
                }
            }
            Input::LastListSent => self.last_lists.record_sent(),
            Input::Devices(to) => drop(to.send(Devices::of(node.config(), node.me()))),
            Input::Gate(gate, taken) => self.use_gate(now, *gate, taken, node, scratch),
            Input::Vrfs(vrfs) => self.voter.set_vrfs(vrfs),
            Input::VoteStore(vote_store) => self.voter.move_votes(vote_store, node),
            Input::Decide(order, to) => {
                self.step(now, Event::Decide(*order), node, scratch);
                drop(to.send(node.decisions(now)));
            }
            Input::Decisions(to) => drop(to.send(node.decisions(now))),
            Input::Watchdog(arming, taken) => {
                self.arm_watchdog(*arming, node, scratch);
                // The requester may be gone.
                let _ = taken.send(());
            }
        }
    }

    /// Uses the gate, which was missing at the start.
    fn use_gate(
        &mut self,
        now: Instant,
        gate: OpenedGate,
        taken: oneshot::Sender<()>,
        node: &mut Node,
        scratch: &mut Scratch,
    ) {
        let OpenedGate { keeper, deadlines, id, .. } = gate;
        if self.worker.use_gate(Box::new(keeper)).is_err() {
            // Without an answer the service runtime tries again.
            return;
        }
        (self.deadlines, self.gate_config) = (Some(deadlines), None);
        self.loans.set_boot(id.0);
        self.plain_groups.set_boot(id.0);
        self.memory.set_boot(id.0);
        self.step(now, Event::GateOpened(id), node, scratch);
        // The service runtime may be gone.
        let _ = taken.send(());
    }

    /// Hands the messages of the other voters to the core; returns whether there may be more.
    fn receive_from_peers(&mut self, path: usize, node: &mut Node, scratch: &mut Scratch) -> bool {
        let Some(channel) = &mut self.voter.channel else { return false };
        let mut step = |now, event: Event<'_>| {
            self.now = now;
            node.step(now, event, &mut scratch.actions);
        };
        let mut aside = |event| self.client_events.send(event);
        let taken = channel.receive(path, &mut scratch.packets, &mut step, &mut aside);
        self.window.1 += taken;
        self.execute(self.now, node, scratch);
        taken >= BUDGET
    }

    fn receive(
        &mut self,
        now: Instant,
        index: IfIndex,
        source: Source,
        node: &mut Node,
        scratch: &mut Scratch,
    ) -> bool {
        let Some(port) = self.ports.get_mut(&index) else { return false };
        let Scratch { actions, packets, .. } = scratch;
        let result = port.receive(source, packets, BUDGET, &mut |received| match received {
            Received::Advert { ifindex, meta, bytes } => {
                node.step(now, Event::Datagram { ifindex, meta, bytes }, actions);
            }
            Received::Arp { ifindex, frame } => {
                if let Some(n) = announce::parse_arp(frame) {
                    node.step(now, Event::Neighbour { ifindex, ip: n.ip, mac: n.mac }, actions);
                }
            }
            Received::Nd { ifindex, frame } => {
                if let Some(n) = announce::parse_nd(frame) {
                    node.step(now, Event::Neighbour { ifindex, ip: n.ip, mac: n.mac }, actions);
                }
            }
        });
        // Receiving fails if the interface is down, which netlink reports, too.
        let taken = result.unwrap_or(0);
        self.window.1 += taken;
        self.execute(now, node, scratch);
        taken >= BUDGET
    }
}

fn failure(error: &io::Error) -> Failure {
    Failure::Errno(error.raw_os_error().unwrap_or(0))
}
