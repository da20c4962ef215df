//! The hosts of a schedule, their network and their clocks. Who hears whom follows from the network
//! and the files; the lease itself has its own simulator.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::task::Waker;

use jiff::Timestamp;
use vipd_data::message::Name;
use vipd_data::status::{BuildStatus, Majority, Status, VoterStatus, VotingStatus};
use vipd_formats::config::{self, Config};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::Keyring;
use vipd_operations::rollout::Rollout;
use vipd_operations::rollout::file::{Applied, Contact};
use vipd_operations::rollout::host::{Host as _, InForce};
use vipd_operations::rollout::witness::{self, Fetched};
use vipd_sim::schedule::Random;

use super::host::SimHost;
use super::tasks::{Millis, Runtime};

pub(super) const NAMES: [&str; 5] = ["hap1", "hap2", "hap3", "hap4", "tie"];
pub(super) const WITNESS: usize = 4;
/// The right time at the start of a schedule.
const START: i64 = 1_800_000_000_000;

/// What a file says.
#[derive(Clone, Debug)]
pub(super) struct File {
    pub(super) hosts: BTreeSet<usize>,
    pub(super) has_lease: bool,
    pub(super) port: u16,
    /// Tells it from all other files of the schedule.
    pub(super) mark: u8,
}

impl File {
    pub(super) fn of(config: &Config) -> Self {
        let hosts = (0..NAMES.len()).filter(|host| config.find(NAMES[*host]).is_ok()).collect();
        let std::net::IpAddr::V4(ip) = config.groups[0].addresses[0].ip else { panic!("IPv6") };
        Self { hosts, has_lease: config.needs_lease(), port: config.port, mark: ip.octets()[3] }
    }

    pub(super) fn text(&self) -> String {
        let Self { hosts, has_lease, port, mark } = self;
        let mut text = format!("cluster = {{ name = \"lb\", secret = \"/key\", port = {port} }}\n");
        for host in hosts {
            let (kind, name) = (if *host == WITNESS { "witness" } else { "node" }, NAMES[*host]);
            writeln!(text, "[[{kind}]]\nname = \"{name}\"\naddress = \"192.0.2.1{host}\"").unwrap();
        }
        let safety = if *has_lease { "lease" } else { "vrrp" };
        text + &format!(
            "[[group]]\nname = \"pg\"\nvrid = 1\nsafety = \"{safety}\"\naddresses = [\"10.0.0.{mark}/32\"]\n"
        )
    }
}

fn with_keys(config: Config, text: &str) -> Arc<InForce> {
    static KEYS: LazyLock<Keyring> =
        LazyLock::new(|| Keyring::parse(b"000102030405060708090a0b0c0d0e0f").unwrap());
    Arc::new(InForce { config: Arc::new(config), text: text.to_owned(), keys: Some(KEYS.clone()) })
}

pub(super) fn in_force(text: &str) -> Arc<InForce> {
    with_keys(config::parse(text).unwrap().0, text)
}

#[derive(Default)]
pub(super) struct Machine {
    /// The configuration file, and when it was written.
    pub(super) file: Option<(String, Timestamp)>,
    pub(super) last: Option<Applied>,
    pub(super) begun: Option<Applied>,
    /// By how many milliseconds its clock is wrong.
    pub(super) clock_error: i64,
    pub(super) is_cut_off: bool,
    /// An operator has confirmed here that all silent hosts are off.
    pub(super) has_confirmation: bool,
    pub(super) daemon: Option<Run>,
}

impl Machine {
    pub(super) fn run(&mut self) -> &mut Run {
        self.daemon.as_mut().unwrap()
    }
}

/// A run of vipd.
pub(super) struct Run {
    pub(super) in_force: Arc<InForce>,
    pub(super) rollout: Arc<Rollout<SimHost>>,
    pub(super) lock: Arc<futures_util::lock::Mutex<()>>,
    pub(super) conditions: BTreeSet<Name>,
    pub(super) waits_for_reload: Option<Waker>,
    started: Instant,
}

pub(super) struct State {
    pub(super) random: Random,
    pub(super) hosts: [Machine; NAMES.len()],
    /// Which host has recorded which file as taken, by its hash.
    pub(super) recorded: BTreeSet<(usize, u64)>,
    /// The hosts whose vipd is about to stop itself.
    pub(super) leaving: Vec<usize>,
    pub(super) trace: Option<String>,
}

impl State {
    pub(super) fn is_connected(&self, a: usize, b: usize) -> bool {
        a == b || !(self.hosts[a].is_cut_off || self.hosts[b].is_cut_off)
    }

    pub(super) fn config(&self, host: usize) -> Option<Arc<Config>> {
        self.hosts[host].daemon.as_ref().map(|run| Arc::clone(&run.in_force.config))
    }

    /// Whether the daemons of two hosts talk to each other.
    pub(super) fn hears(&self, a: usize, b: usize) -> bool {
        let Some((at_a, at_b)) = self.config(a).zip(self.config(b)) else { return false };
        let knows = |config: &Config, host: usize| config.voters().any(|v| v.name == NAMES[host]);
        self.is_connected(a, b) && at_a.port == at_b.port && knows(&at_a, b) && knows(&at_b, a)
    }
}

#[derive(Clone)]
pub(super) struct World {
    pub(super) runtime: Runtime,
    state: Arc<Mutex<State>>,
}

impl World {
    pub(super) fn new(seed: u64, is_traced: bool) -> Self {
        let state = State {
            random: Random::new(seed),
            hosts: Default::default(),
            recorded: BTreeSet::new(),
            leaving: Vec::new(),
            trace: is_traced.then(String::new),
        };
        Self { runtime: Runtime::new(), state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn log(&self, host: usize, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.state().trace {
            writeln!(trace, "{:7} {}: {}", self.runtime.now(), NAMES[host], text()).unwrap();
        }
    }

    pub(super) fn boot_clock(&self) -> Instant {
        Instant::from_nanos(self.runtime.now() * 1_000_000)
    }

    pub(super) fn wall_clock(&self, host: usize) -> Timestamp {
        let right = START + i64::try_from(self.runtime.now()).unwrap();
        Timestamp::from_millisecond(right + self.state().hosts[host].clock_error).unwrap()
    }

    pub(super) fn run(&self, time: Millis) {
        let until = self.runtime.now() + time;
        while self.runtime.step(until) {
            let leaving = self.state().leaving.pop();
            if let Some(host) = leaving {
                self.crash(host);
            }
        }
    }

    /// Puts a file on a host with an empty disk.
    pub(super) fn install(&self, host: usize, file: &File) {
        self.crash(host);
        let file = Some((file.text(), self.wall_clock(host)));
        let machine = &mut self.state().hosts[host];
        (machine.file, machine.last, machine.begun) = (file, None, None);
    }

    /// Starts vipd, if the host has a file that names it.
    pub(super) fn start(&self, ix: usize) {
        let mut state = self.state();
        let machine = &mut state.hosts[ix];
        let Some((text, written)) = machine.file.as_ref().filter(|_| machine.daemon.is_none())
        else {
            return;
        };
        let own = in_force(text);
        if own.config.find(NAMES[ix]).is_err() {
            return;
        }
        let stored = machine.last.as_ref().filter(|_| ix == WITNESS).and_then(|stored| {
            witness::stored_instead((&own.config, NAMES[ix]), Some(*written), stored)
        });
        let rollout = Arc::new(Rollout::new(SimHost { world: self.clone(), ix }));
        machine.daemon = Some(Run {
            in_force: stored.map_or_else(|| Arc::clone(&own), |config| with_keys(config, "")),
            rollout: Arc::clone(&rollout),
            lock: Arc::default(),
            conditions: BTreeSet::new(),
            waits_for_reload: None,
            started: self.boot_clock(),
        });
        drop(state);
        self.log(ix, || "starts".to_owned());
        if ix == WITNESS {
            self.runtime.spawn(ix, self.clone().follow_as_witness(rollout.host.clone(), own));
        } else {
            self.runtime.spawn(ix, async move { rollout.follow().await });
        }
    }

    async fn follow_as_witness(self, host: SimHost, own: Arc<InForce>) {
        loop {
            self.runtime.sleep(2000).await;
            if !witness::must_fetch(&self.status(WITNESS)) {
                continue;
            }
            let config = self.state().config(WITNESS).unwrap();
            if let Some(Fetched::File(new)) = witness::fetch(&host, &own.config, &config).await {
                self.state().hosts[WITNESS].run().in_force = with_keys(*new, "");
            }
        }
    }

    pub(super) fn crash(&self, host: usize) {
        self.runtime.kill(host);
        let run = self.state().hosts[host].daemon.take();
        if run.is_some() {
            self.log(host, || "ends".to_owned());
        }
    }

    /// The node that answers `from` at these addresses.
    pub(super) fn listener(&self, from: usize, to: &Contact) -> Option<Arc<Rollout<SimHost>>> {
        let (state, host) = (self.state(), NAMES.iter().position(|name| *name == to.node)?);
        let run = state.hosts[host].daemon.as_ref().filter(|_| state.is_connected(from, host))?;
        let own = Contact::of(&run.in_force.config, run.rollout.host.name())?;
        to.addresses.contains(&own.addresses[0]).then(|| Arc::clone(&run.rollout))
    }

    pub(super) fn status(&self, me: usize) -> Status {
        let state = self.state();
        let (machine, config) = (&state.hosts[me], state.config(me).unwrap());
        let voter = |host: &usize| VoterStatus {
            name: NAMES[*host].to_owned(),
            witness: *host == WITNESS,
            me: *host == me,
            alive: state.hears(me, *host),
            same_configuration: state.config(*host).map(|c| c.file_hash() == config.file_hash()),
            ..VoterStatus::default()
        };
        let voters: Vec<_> = File::of(&config).hosts.iter().map(voter).collect();
        let present: Vec<_> = voters.iter().filter(|v| v.alive).map(|v| v.name.clone()).collect();
        let needed = if machine.has_confirmation { present.len() } else { config.majority() };
        let voting = config.needs_lease().then(|| VotingStatus {
            voters,
            settled: machine.last.is_some() || me != 3,
            needs_confirmation: present.len() < needed,
            majorities: vec![Majority { present, needed }],
            ..VotingStatus::default()
        });
        let started = machine.daemon.as_ref().unwrap().started;
        let now = self.boot_clock();
        let build = |host: usize| BuildStatus {
            host: NAMES[host].to_owned(),
            version: String::new(),
            commit: None,
            heard: Some(now),
        };
        let heard = (0..NAMES.len()).filter(|host| *host != me && state.hears(me, *host));
        Status { now, started, voting, builds: heard.map(build).collect(), ..Status::default() }
    }

    /// Frees the hosts and the tasks, which refer to this world. Returns the trace.
    pub(super) fn end(&self) -> String {
        let trace = self.state().trace.take();
        (0..NAMES.len()).for_each(|host| self.crash(host));
        self.runtime.end();
        trace.unwrap_or_default()
    }
}
