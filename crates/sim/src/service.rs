//! The service on the hosts of a [`World`]: a proxy under systemd, checks that look at what is really
//! there, and the clients. A world without it has one flag for all checks of a host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use vipd_core::parts::health::runs::{CheckRun, CheckRuns, RunOutcome};
use vipd_data::event::{Action, Event, ProxyEvent, ProxyOrder, Task, UnitJob};
use vipd_data::progress::{Clues, Sign};
use vipd_formats::config::{Check, Probe};
use vipd_formats::types::{GroupId, Instant};
use vipd_formats::wire::offer::{Backend, Backends, ServerState};

use super::host::proxy_crash;
use super::world::{Arrival, World};

const MS: Duration = Duration::from_millis(1);

/// Checks whose names begin with this ask the proxy. All others test something of their own.
pub const OF_PROXY: &str = "proxy";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Process {
    #[default]
    Stopped,
    Starting,
    Running,
    /// It answers nobody until it is continued or restarted.
    Hung,
}

/// The proxy of one host, and whatever else its checks test.
#[derive(Debug, Default)]
pub struct Machine {
    pub process: Process,
    /// Counts the starts, so that the end of a cancelled one is ignored.
    pid: u32,
    /// The proxy's file has a mistake, so it does not start.
    pub has_typo: bool,
    pub failed_start_at: Option<Instant>,
    pub is_stopped_by_hand: bool,
    pub has_no_server: bool,
    /// What the checks with these names find while the proxy runs, and whether they then pass.
    pub clues: BTreeMap<String, (bool, Clues)>,
    /// The names of the checks whose subject is broken.
    pub broken: BTreeSet<String>,
    tasks: BTreeMap<String, CheckTask>,
}

/// A check as the daemon runs it.
#[derive(Debug)]
struct CheckTask {
    check: Check,
    runs: CheckRuns,
    /// Identifies the only timer of this task that still counts.
    timer: u64,
    began: Option<Instant>,
    is_asked: bool,
}

/// More clients than one proxy can take. They go wherever the address goes.
#[derive(Clone, Copy, Debug)]
pub struct Overload {
    /// How long a proxy works after it has got the clients.
    pub fills_after: Duration,
    /// Whether it then still serves those that it has accepted.
    pub serves_some: bool,
    /// Whether further clients wait, as with HAProxy. nginx closes their connections.
    pub is_silent: bool,
    /// If they wait, how much later the kernel's queue is full, too, and drops each SYN.
    pub queue_lasts: Duration,
}

/// What a new client of a proxy gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    Good,
    Refused,
    Silence,
}

pub(crate) enum Timer {
    /// The next run of a check begins, or its current one ends.
    Check {
        name: String,
        timer: u64,
    },
    ProxyStarted {
        pid: u32,
    },
}

#[derive(Debug, Default)]
pub struct Service {
    pub machines: [Machine; 3],
    pub overload: Option<Overload>,
    /// The host whose announcement the clients have heard last.
    pub used: Option<usize>,
    /// How often the clients were drawn to another host.
    pub moves: usize,
    /// How often they lost their connections, for that or any other reason.
    pub cuts: usize,
    pub connected_since: Instant,
    timers: u64,
}

impl World {
    pub fn service(&self) -> &Service {
        self.service.as_ref().unwrap()
    }

    pub fn service_mut(&mut self) -> &mut Service {
        self.service.as_mut().unwrap()
    }

    pub fn machine(&mut self, host: usize) -> &mut Machine {
        &mut self.service_mut().machines[host]
    }

    /// Carries out an action for the service. Returns whether nothing else is left to do for it.
    pub(crate) fn run_service_action(&mut self, host: usize, action: &Action) -> bool {
        match action {
            Action::Proxy(_, order) => self.order_unit(host, *order),
            Action::RunChecksNow(names) => names.iter().for_each(|name| self.run_now(host, name)),
            Action::Kernel(Task::Disconnect { .. }) => {
                self.cut_clients_of(host);
                return false;
            }
            Action::Announce { ip, .. } => {
                let network = &self.clients_network;
                if self.serves(host, *ip) && !network.blocked[host] && !network.mute[host] {
                    self.attract_clients(host);
                }
                return false;
            }
            _ => return false,
        }
        true
    }

    pub(crate) fn handle_timer(&mut self, host: usize, timer: Timer) {
        match timer {
            Timer::Check { name, timer } => self.continue_check(host, &name, timer),
            Timer::ProxyStarted { pid } => self.finish_start(host, pid),
        }
    }

    // ---- the clients ----

    fn attract_clients(&mut self, host: usize) {
        if self.service_mut().used.replace(host) != Some(host) {
            self.service_mut().moves += 1;
            self.cut_clients_of(host);
        }
    }

    fn cut_clients_of(&mut self, host: usize) {
        if self.service().used == Some(host) {
            self.service_mut().cuts += 1;
            self.service_mut().connected_since = self.now;
        }
    }

    /// The overload that has filled the proxy of this host.
    fn overload_of(&self, host: usize) -> Option<Overload> {
        let service = self.service();
        let overload = service.overload?;
        let is_full = self.now >= service.connected_since + overload.fills_after;
        (service.used == Some(host) && is_full).then_some(overload)
    }

    pub(crate) fn is_proxy_listening(&self, host: usize) -> bool {
        let process = self.service.as_ref().map(|service| service.machines[host].process);
        matches!(process, Some(Process::Running | Process::Hung))
    }

    pub(crate) fn is_queue_full(&self, host: usize) -> bool {
        let Some(service) = &self.service else { return false };
        self.overload_of(host).is_some_and(|overload| {
            let full_at = service.connected_since + overload.fills_after + overload.queue_lasts;
            overload.is_silent && self.now >= full_at
        })
    }

    fn proxy_reply(&self, host: usize) -> Reply {
        match (self.service().machines[host].process, self.overload_of(host)) {
            (Process::Running, None) => Reply::Good,
            (Process::Hung, _) => Reply::Silence,
            (Process::Running, Some(overload)) if overload.is_silent => Reply::Silence,
            _ => Reply::Refused,
        }
    }

    /// Whether the proxy of this host serves at least some clients.
    pub fn serves_clients(&self, host: usize) -> bool {
        self.service().used == Some(host)
            && self.holders_of(0).contains(&host)
            && self.service().machines[host].process == Process::Running
            && self.overload_of(host).is_none_or(|overload| overload.serves_some)
            && !self.lacks_dependency(host)
    }

    // ---- the proxy ----

    fn order_unit(&mut self, host: usize, order: ProxyOrder) {
        match (order, self.machine(host).process) {
            (ProxyOrder::Start, _) => self.start_unit(host),
            (ProxyOrder::Stop | ProxyOrder::Kill, _) => self.end_unit(host, inactive()),
            (ProxyOrder::Watch, Process::Stopped) => self.report_unit(host, inactive()),
            (ProxyOrder::Watch, Process::Starting) => self.report_unit(host, ProxyEvent::Starting),
            (ProxyOrder::Watch, _) => self.report_running(host),
            _ => {}
        }
    }

    pub fn start_unit(&mut self, host: usize) {
        let machine = self.machine(host);
        machine.is_stopped_by_hand = false;
        match machine.process {
            Process::Stopped => {
                machine.process = Process::Starting;
                machine.pid += 1;
                let started = Timer::ProxyStarted { pid: machine.pid };
                let time = self.micros(20_000, 150_000);
                self.report_unit(host, ProxyEvent::Starting);
                self.later(host, time, Arrival::Service(started));
            }
            Process::Starting => {}
            Process::Running | Process::Hung => self.report_running(host),
        }
    }

    fn finish_start(&mut self, host: usize, pid: u32) {
        let now = self.now;
        let machine = self.machine(host);
        if machine.process != Process::Starting || machine.pid != pid {
            return;
        }

        if machine.has_typo {
            machine.process = Process::Stopped;
            machine.failed_start_at = Some(now);
            self.report_unit(host, ProxyEvent::Failed { why: "exit status 1".into() });
        } else {
            machine.process = Process::Running;
            machine.failed_start_at = None;
            self.cut_clients_of(host);
            self.report_running(host);
        }
    }

    pub fn crash_unit(&mut self, host: usize) {
        if self.machine(host).process != Process::Stopped {
            self.end_unit(host, proxy_crash());
        }
    }

    /// Somebody runs `systemctl stop` or `systemctl try-restart`.
    pub fn run_unit_job(&mut self, host: usize, job: UnitJob) {
        if self.machine(host).process == Process::Stopped {
            return;
        }

        self.report_unit(host, ProxyEvent::Ordered(job));
        if job == UnitJob::Stop {
            self.end_unit(host, inactive());
            self.machine(host).is_stopped_by_hand = true;
        } else {
            self.end_unit(host, ProxyEvent::Stopping);
            self.start_unit(host);
        }
    }

    fn end_unit(&mut self, host: usize, how: ProxyEvent) {
        self.machine(host).process = Process::Stopped;
        self.cut_clients_of(host);
        self.report_unit(host, how);
    }

    fn report_running(&mut self, host: usize) {
        let pid = self.machine(host).pid;
        self.report_unit(host, ProxyEvent::Running { pid });
    }

    fn report_unit(&mut self, host: usize, event: ProxyEvent) {
        self.later(host, 3 * MS, Arrival::Event(Event::Proxy(GroupId(0), event)));
    }

    // ---- the checks ----

    /// Whether something is broken on this host without which it cannot serve.
    pub fn lacks_dependency(&self, host: usize) -> bool {
        let machine = &self.service().machines[host];
        let mut broken = machine.broken.iter();
        broken.any(|name| name.starts_with("disqualify") || name.starts_with("require"))
            || machine.clues.values().any(|(passes, _)| !passes)
    }

    /// A new daemon runs all checks anew.
    pub(crate) fn start_checks(&mut self, host: usize) {
        self.machine(host).tasks.clear();
        self.configure_checks(host);
    }

    /// Starts the checks that the file has changed.
    pub fn configure_checks(&mut self, host: usize) {
        if self.hosts[host].node().is_none() {
            return;
        }

        for check in &Arc::clone(&self.config).checks {
            let tasks = &mut self.machine(host).tasks;
            if tasks.get(&check.name).is_none_or(|task| task.check != *check) {
                let runs = CheckRuns::new(check);
                let task = CheckTask {
                    check: check.clone(),
                    runs,
                    timer: 0,
                    began: None,
                    is_asked: false,
                };
                tasks.insert(check.name.clone(), task);
                self.set_timer(host, &check.name, MS);
            }
        }
    }

    fn task(&mut self, host: usize, name: &str) -> &mut CheckTask {
        self.machine(host).tasks.get_mut(name).unwrap()
    }

    fn set_timer(&mut self, host: usize, name: &str, delay: Duration) {
        self.service_mut().timers += 1;
        let timer = self.service().timers;
        self.task(host, name).timer = timer;
        self.later(host, delay, Arrival::Service(Timer::Check { name: name.to_owned(), timer }));
    }

    fn run_now(&mut self, host: usize, name: &str) {
        let task = self.task(host, name);
        task.is_asked = true;
        if task.began.is_none() {
            self.set_timer(host, name, Duration::ZERO);
        }
    }

    fn continue_check(&mut self, host: usize, name: &str, timer: u64) {
        let now = self.local(host);
        let reply = self.check_reply(host, name);
        let task = self.task(host, name);
        if task.timer != timer {
            return;
        }

        let Some(began) = task.began else {
            task.began = Some(now);
            task.runs.begin(std::mem::take(&mut task.is_asked));
            let time = self.micros(500, 20_000);
            return self.set_timer(host, name, time);
        };

        let left = (began + task.check.timeout).since(now);
        if reply == Reply::Silence && !left.is_zero() {
            return self.set_timer(host, name, left);
        }

        let sign = self.sign(host, name, reply);
        let backends = self.backends(host, name).filter(|_| reply == Reply::Good && sign.is_none());
        let usual = (
            reply == Reply::Good || sign == Some(Sign::Full),
            Clues { sign, backends, ..Clues::default() },
        );
        let given = self.machine(host).clues.get(name).filter(|_| reply == Reply::Good);
        let (passed, clues) = given.cloned().unwrap_or(usual);

        let passed = Some(passed);
        let found = format!("{reply:?}").into();
        self.end_run(host, name, &CheckRun { began, took: now.since(began), passed, found, clues });
    }

    /// What a run shows about the proxy. Checks with `restart-proxy` stand for those that cannot see it.
    fn sign(&self, host: usize, name: &str, reply: Reply) -> Option<Sign> {
        let machine = &self.service().machines[host];
        let check = &machine.tasks[name].check;
        if !name.starts_with(OF_PROXY) || check.restart_proxy.is_some() {
            return None;
        }

        match (machine.process, reply, &check.what) {
            (Process::Hung, ..) => Some(Sign::Hung),
            (_, Reply::Good, Probe::Haproxy { .. }) => None,
            (Process::Running, ..) => self.overload_of(host)?.serves_some.then_some(Sign::Full),
            _ => None,
        }
    }

    /// What a check finds in an HAProxy that answers.
    fn backends(&self, host: usize, name: &str) -> Option<Arc<Backends>> {
        let machine = &self.service().machines[host];
        let check = &machine.tasks[name].check;
        let asks_haproxy =
            matches!(check.what, Probe::Haproxy { .. }) && check.restart_proxy.is_none();

        let (working, lost): (&[_], &[_]) =
            if machine.has_no_server { (&[], &["app"]) } else { (&["app"], &[]) };
        (name.starts_with(OF_PROXY) && asks_haproxy).then(|| backends(working, lost))
    }

    fn check_reply(&self, host: usize, name: &str) -> Reply {
        let machine = &self.service().machines[host];
        let is_remote = matches!(machine.tasks[name].check.what, Probe::Tcp(_));
        let has_network = self.hosts[host].carrier && !self.clients_network.blocked[host];

        if name.starts_with(OF_PROXY) {
            self.proxy_reply(host)
        } else if is_remote && !has_network {
            Reply::Silence
        } else if machine.broken.contains(name) {
            Reply::Refused
        } else {
            Reply::Good
        }
    }

    fn end_run(&mut self, host: usize, name: &str, run: &CheckRun) {
        let config = Arc::clone(&self.config);
        let percent = u32::try_from(self.random.between(90, 110)).unwrap();
        let task = self.task(host, name);
        task.began = None;
        let outcome = task.runs.end(run, config.check_patience(&task.check));

        let is_urgent = task.is_asked || matches!(outcome, RunOutcome::Discarded);
        let pause = if is_urgent { Duration::ZERO } else { task.runs.pause() * percent / 100 };
        self.set_timer(host, name, pause);

        if let RunOutcome::Reported(result) = outcome {
            self.step(host, Event::CheckResult(result));
        }
    }
}

fn inactive() -> ProxyEvent {
    ProxyEvent::Stopped { how: "inactive".into() }
}

/// The backends of an HAProxy. Each has one server, which is up or has failed.
pub fn backends(working: &[&str], lost: &[&str]) -> Arc<Backends> {
    let backend = |name: &&str| {
        let was_served = lost.contains(name);
        let state = if was_served { ServerState::Failed } else { ServerState::Up };
        let servers = [("a".to_owned(), state)].into();
        ((*name).to_owned(), Backend { servers, was_served, ..Backend::default() })
    };
    Arc::new(working.iter().chain(lost).map(backend).collect())
}
