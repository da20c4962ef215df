//! The start of a schedule: the random numbers, the cluster and its configuration.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use vipd_formats::config::{self, Config, Lease, Safety};

use vipd_sim::parse;
pub(crate) use vipd_sim::schedule::Random;

/// Nanoseconds of real time in the simulation.
pub(crate) type Real = u64;
pub(crate) const US: Real = 1_000;
pub(crate) const MS: Real = 1_000_000;

/// The largest allowed error of a clock in ppb.
pub(crate) const MAX_DRIFT: i64 = 1_000_000_000 / Lease::DRIFT as i64;

pub(crate) fn nanos(duration: Duration) -> Real {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// A fault outside of the core, injected on purpose. The oracle must notice the consequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    None,
    /// A vote ends before the term that it is for.
    ShortVote,
    /// Frames wait longer in a queue than the file says.
    ShortQueueTime,
    /// A vote for a restart lasts no longer than any other.
    ShortRestart,
    /// A voter forgets that it has lent its vote.
    ForgottenLoan,
    /// A voter without its votes votes at once.
    NoQuiet,
    /// The votes count as complete as soon as the daemon has started, although its quiet period is
    /// not over.
    VotesKnownTooEarly,
    /// The kernel ignores the order to close a gate, which then stays open until its deadline.
    GateIgnoresClose,
    /// A duplicate host has the gate id of the original.
    SameGateId,
    /// Clocks are five times as wrong as allowed.
    FastClocks,
    /// The clock of a paused machine stands still.
    StoppedClock,
    /// Queued messages are handled with a clock that was read before they came.
    StaleClock,
    /// Votes are released before the gate is closed.
    ReleaseBeforeClosing,
    /// Only the first vote for each address list is saved.
    SaveFirstVoteOnly,
    /// A fence device reports "off" and does nothing.
    FalseFenceReport,
    /// Votes that need a proof end without it.
    VoteExpires,
    /// A voter without its votes assumes that it knows them all.
    NoProofAfterLoss,
    /// The kernel's gate gets the full remaining term, although its clock may be slow.
    GateFullTerm,
    /// The next run uses an outdated vote file that could not be replaced.
    OutdatedVoteFile,
    /// A holder assumes that every voter reaches every other.
    AssumeAllConnected,
    /// Voters do not report which other voters they hear.
    HideOtherVoters,
    /// A node that stops in order does not announce it.
    HideStop,
    /// A node is fenced as soon as it is silent.
    FenceAtOnce,
    /// A host assumes that it reaches its gateway.
    IgnoreGateway,
    /// Nodes believe that their fence devices are fast.
    NoDeviceTime,
    /// No device reports that a host has no power.
    NoPowerReport,
    /// An agent reports its end at once, and switches later.
    AgentOutlivesRun,
    /// A watchdog never resets its host.
    NoWatchdogReset,
    /// An operator may confirm that a running host is off.
    ConfirmRunningHost,
    /// Hosts that were confirmed off return, and stop listening before they hear the holder.
    ReturnUnheard,
    /// A host that has booted believes that it has heard a majority of its file.
    MetMajorityAtBoot,
    /// A silent host loses its vote sooner than a reboot takes.
    ShortVoterTimeout,
    /// A witness that stops does not lend its vote.
    WitnessJustEnds,
    /// The gate lets an address pass as soon as the file assigns it to a group that is held.
    UncoveredAddress,
    /// A holder ends its connections as soon as its lease lapses.
    EndConnectionsAtLapse,
    /// The backups do not learn who holds a group, so they give no host the first chance.
    NoFirstChance,
}

/// How the file demands that groups are placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Affinity {
    None,
    /// All groups are on one host.
    Together,
    /// Each group is on its own host.
    Apart,
    /// Each group is on its own host, and all priorities are equal.
    ApartEqual,
}

/// The properties of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Shape {
    pub(crate) nodes: usize,
    pub(crate) witnesses: usize,
    pub(crate) groups: usize,
    pub(crate) preempt: bool,
    pub(crate) proxy: bool,
    pub(crate) equal: bool,
    /// The interval of the adverts in centiseconds.
    pub(crate) interval: u64,
    pub(crate) term: u64,
    /// How long a frame may wait behind the gate, in ms.
    pub(crate) queue: u64,
    /// Whether the voters have a second network.
    pub(crate) two_paths: bool,
    /// Whether adverts are delivered. With a lease they decide nothing, and cost time.
    pub(crate) adverts: bool,
    /// The longest delay of a daemon's timers.
    pub(crate) load: Real,
    pub(crate) drift: i64,
    /// The first so many groups need a proof that a lost holder is off.
    pub(crate) strict: usize,
    /// The levels of each node's fence devices.
    pub(crate) levels: Vec<u8>,
    /// Clocks may stand still, and gates may stay open.
    pub(crate) untrusted_clocks: bool,
    /// Fenced hosts are not switched on again.
    pub(crate) stays_off: bool,
    /// How long a new node waits in ms before it fences a node that it has never heard.
    pub(crate) startup: u64,
    pub(crate) limit: u32,
    /// Whether the watchdog resets a disconnected holder.
    pub(crate) watchdog: bool,
    /// Whether every host runs a check.
    pub(crate) checks: bool,
    pub(crate) affinity: Affinity,
    /// How long a silent host keeps its vote; `None` for fixed voters.
    pub(crate) voter_timeout: Option<Duration>,
}

impl Shape {
    /// Three nodes with one group, correct clocks and a good network.
    pub(crate) fn three() -> Self {
        Self {
            nodes: 3,
            witnesses: 0,
            groups: 1,
            preempt: false,
            proxy: false,
            equal: false,
            interval: 10,
            term: 220,
            queue: 20,
            two_paths: false,
            adverts: true,
            load: 0,
            drift: MAX_DRIFT,
            strict: 0,
            levels: Vec::new(),
            untrusted_clocks: false,
            stays_off: false,
            startup: 1000,
            limit: 100,
            watchdog: false,
            checks: false,
            affinity: Affinity::None,
            // Short, so that schedules of some seconds see hosts lose their votes.
            voter_timeout: Some(Duration::from_secs(10)),
        }
    }

    pub(crate) fn draw(random: &mut Random) -> Self {
        let (nodes, witnesses) = random.pick(&[
            (3, 0),
            (3, 0),
            (3, 0),
            (2, 1),
            (2, 1),
            (5, 0),
            (3, 2),
            (4, 0),
            (2, 3),
            (7, 0),
            (1, 0),
            (2, 0),
            (1, 2),
        ]);
        Self {
            nodes,
            witnesses,
            groups: random.pick(&[1, 1, 1, 2, 2, 3, 4]),
            preempt: random.chance(40),
            proxy: random.chance(20),
            equal: random.chance(15),
            interval: random.pick(&[10, 50, 100]),
            term: random.pick(&[100, 220, 220, 220, 400, 1000]),
            two_paths: random.chance(20),
            adverts: random.chance(25),
            load: random.pick(&[0, 0, 500 * US, 5 * MS, 40 * MS]),
            ..Self::three()
        }
    }

    /// A random cluster in which some or all groups need a proof that a lost holder is off.
    pub(crate) fn draw_strict(random: &mut Random) -> Self {
        let drawn = Self::draw(random);
        let (nodes, witnesses) =
            random.pick(&[(3, 0), (3, 0), (2, 0), (2, 0), (2, 1), (2, 1), (4, 0), (5, 0), (3, 2)]);
        let mixed = drawn.groups > 1 && random.chance(30);
        Self {
            nodes,
            witnesses,
            strict: if mixed { drawn.groups - 1 } else { drawn.groups },
            levels: random.pick(&[&[1][..], &[1], &[1, 1], &[1, 2], &[2, 1, 1]]).to_vec(),
            untrusted_clocks: !mixed && random.chance(80),
            stays_off: random.chance(25),
            startup: random.pick(&[300, 1000, 3000]),
            limit: random.pick(&[3, 100, 100]),
            ..drawn
        }
    }

    /// The names of all voters.
    pub(crate) fn names(&self) -> Vec<String> {
        let nodes = (1..=self.nodes).map(|n| format!("hap{n}"));
        nodes.chain((1..=self.witnesses).map(|n| format!("tie{n}"))).collect()
    }

    fn toml(&self) -> String {
        let mut text = "[cluster]\nname = \"sim\"\nsecret = \"/s\"\n".to_owned();
        for n in 1..=self.nodes {
            let priority = if self.equal { 100 } else { 150 - n };
            let _ = write!(
                text,
                "[[node]]\nname = \"hap{n}\"\naddress = \"10.0.0.{n}\"\npriority = {priority}\n"
            );
        }
        for n in 1..=self.witnesses {
            let _ =
                writeln!(text, "[[witness]]\nname = \"tie{n}\"\naddress = \"10.0.0.{}\"", n + 20);
        }
        for g in 0..self.groups {
            let _ = write!(
                text,
                "[[group]]\nname = \"g{g}\"\nsafety = \"vrrp\"\nvrid = {}\ninterval = \"{}ms\"\n\
                 preempt = {}\naddresses = [\"10.0.0.{}/32\", \"10.0.0.{}/32\"]\n",
                g + 1,
                self.interval * 10,
                self.preempt,
                100 + 2 * g,
                101 + 2 * g,
            );
            if self.proxy {
                text += "[group.proxy]\ncommand = [\"/bin/proxy\"]\n";
            }
        }
        text
    }

    /// The configuration of the cluster. The file uses `safety = "vrrp"`, because a valid file
    /// cannot have a lease with fewer than three voters. The safety is changed afterwards.
    pub(crate) fn config(&self) -> Config {
        self.edited_config("")
    }

    /// What the file itself says, with the defaults of all other keys.
    pub(crate) fn config_of_file(&self) -> Config {
        parse(&self.toml())
    }

    /// As [`config`](Self::config), with further lines at the end of the file.
    pub(crate) fn edited_config(&self, lines: &str) -> Config {
        thread_local! {
            static READ: RefCell<BTreeMap<String, Config>> = const { RefCell::new(BTreeMap::new()) };
        }
        let mut config = READ.with_borrow_mut(|read| {
            read.entry(self.toml() + lines).or_insert_with_key(|text| parse(text)).clone()
        });
        config.lease =
            Lease::new(Duration::from_millis(self.term), Duration::from_millis(self.queue));
        config.voter_timeout = self.voter_timeout;
        for (ix, group) in config.groups.iter_mut().enumerate() {
            group.safety = if ix < self.strict { Safety::LeaseFence } else { Safety::Lease };
        }
        for node in &mut config.nodes {
            node.fence = super::power::devices(&self.levels);
        }
        super::affinity::set_affinity(&mut config, self.affinity);
        if self.checks {
            super::checks::add_to(&mut config);
        }
        if self.checks && self.affinity != Affinity::None {
            // Only the last group needs the check.
            let name = config.groups[self.groups - 1].name.clone();
            config.checks.iter_mut().for_each(|c| c.groups = vec![name.clone()]);
        }
        if !self.levels.is_empty() {
            config.fencing = super::power::fencing(self);
        }
        if self.watchdog {
            config.watchdog = Some(config::Watchdog {
                device: "/dev/watchdog0".into(),
                timeout: super::power::WATCHDOG,
                reboot: true,
                fence: true,
            });
        }
        config
    }
}

/// The fixed address of a node.
pub(crate) fn own(node: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, u8::try_from(node).unwrap() + 1))
}

/// A new version of the file with one random change.
pub(crate) fn successor(old: &Config, random: &mut Random) -> Config {
    let mut new = old.clone();
    let groups = new.groups.len();
    match random.draw(8) {
        // An address moves from one group to another.
        0..=2 if groups > 1 => {
            let (from, to) = (random.below(groups), random.below(groups));
            if from != to && new.groups[from].addresses.len() > 1 {
                let moved = new.groups[from].addresses.remove(0);
                new.groups[to].addresses.push(moved);
            }
        }
        3 => {
            let is_short = old.lease.queue() < Lease::QUEUE;
            let terms = if is_short { [20, 20, 30, 50, 220] } else { [100, 160, 220, 300, 500] };
            new.lease = Lease::new(Duration::from_millis(random.pick(&terms)), old.lease.queue());
        }
        4 if groups > 1 => new.groups.rotate_left(1),
        5 if groups > 1 => {
            new.groups.remove(random.below(groups));
        }
        6 if new.groups[0].addresses.len() > 1 => {
            new.groups[0].addresses.pop();
        }
        // A removed host may serve for as long as its clock stands still, so this needs a cluster
        // without fencing.
        7 if new.nodes.len() + new.witnesses.len() > 3 && !new.has_devices() => {
            if new.witnesses.is_empty() {
                let gone = new.nodes.len() - 1;
                new.nodes.remove(gone);
                new.groups.iter_mut().for_each(|g| g.priorities.truncate(gone));
            } else {
                new.witnesses.pop();
            }
        }
        _ => {
            let group = random.below(groups);
            new.groups[group].priorities.reverse();
            new.groups[group].preempt = random.chance(50);
        }
    }
    new
}
