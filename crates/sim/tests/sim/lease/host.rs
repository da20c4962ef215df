//! One machine: the host of the kit, with clocks, sessions and further faults.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use vipd_data::event::{Action, Event, Power, Task};
use vipd_data::votes::stored::StoredRecord;
use vipd_formats::config::{Config, Member};
use vipd_formats::types::{DeviceIx, Instant};
use vipd_formats::wire::peer::Message;
use vipd_formats::wire::peer::record::{Record, RecordMessage};
use vipd_formats::wire::vrrp::Meta;
use vipd_sim::host::Host;

use super::plan::{Real, own};

const BILLION: i128 = 1_000_000_000;

/// A clock that runs with a constant error since some moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    from: Real,
    local: u64,
    /// The error in ppb.
    pub(crate) wrong: i64,
    /// The error before `from`.
    before: i64,
}

impl Clock {
    pub(crate) fn new(from: Real, local: u64, wrong: i64) -> Self {
        Self { from, local, wrong, before: wrong }
    }

    pub(crate) fn local(&self, real: Real) -> Instant {
        let since = i128::from(real.saturating_sub(self.from));
        let local = i128::from(self.local) + since * (BILLION + i128::from(self.wrong)) / BILLION;
        Instant::from_nanos(u64::try_from(local).unwrap())
    }

    /// The first moment at which the clock shows `local` or later.
    pub(crate) fn real(&self, local: Instant) -> Real {
        if local.nanos() < self.local {
            let ago = i128::from(self.local - local.nanos()) * BILLION;
            let ago = ago / (BILLION + i128::from(self.before));
            return self.from.saturating_sub(u64::try_from(ago).unwrap_or(u64::MAX));
        }
        let ahead = i128::from(local.nanos() - self.local);
        let rate = BILLION + i128::from(self.wrong);
        let since = (ahead * BILLION + rate - 1) / rate;
        self.from.saturating_add(u64::try_from(since).unwrap_or(u64::MAX / 2))
    }

    /// Changes the error from now on.
    pub(crate) fn correct(&mut self, now: Real, wrong: i64) {
        let before = self.wrong;
        *self = Self { from: now, local: self.local(now).nanos(), wrong, before };
    }

    /// The clock stood still since `since`.
    pub(crate) fn stood_still(&mut self, since: Real, now: Real) {
        let (local, before) = (self.local(since).nanos(), self.wrong);
        *self = Self { from: now, local, before, ..*self };
    }
}

/// An event that reaches a host.
#[derive(Clone, Debug)]
pub(crate) enum Arrival {
    Event(Event<'static>),
    Peer {
        from: usize,
        incarnation: u32,
        to_incarnation: u32,
        message: Message,
        /// The voters of the sender's file.
        numbers: Arc<[usize]>,
    },
    Hello {
        from: usize,
        incarnation: u32,
        nonce: u64,
    },
    /// Contains the nonce that it answers, and a new one.
    Echo {
        from: usize,
        incarnation: u32,
        to_incarnation: u32,
        answers: u64,
        nonce: u64,
    },
    Confirm {
        from: usize,
        incarnation: u32,
        to_incarnation: u32,
        answers: u64,
    },
    Record {
        from: usize,
        incarnation: u32,
        to_incarnation: u32,
        message: Box<RecordMessage>,
    },
    /// The disk has stored who votes, or failed to.
    RecordStored(u64, Option<Box<StoredRecord>>),
    Advert {
        meta: Meta,
        bytes: Vec<u8>,
    },
    Link,
    Reload(usize),
    /// Time to greet voters without a session.
    Greet,
    /// A fence agent has finished.
    Agent {
        run: u64,
        voter: usize,
        device: DeviceIx,
        power: Power,
        mode: super::power::Mode,
    },
    /// A run of the check is due. An old number is ignored.
    CheckDue(u32),
    /// The run of the check that began then has finished.
    CheckDone(Instant),
    /// The disk has saved the borrower of this host's vote, or failed to save it.
    Lent(Option<String>),
    /// An operator checks which hosts are off.
    OperatorChecks,
    /// The kernel carries out a request, even if the daemon is gone.
    Effect(Task),
    /// The daemon starts.
    Start,
    PowerOn,
    /// The fence agent of another host switches an outlet of this one.
    Outlet {
        device: DeviceIx,
        on: bool,
        by: usize,
        incarnation: u32,
    },
    /// The machine runs again.
    Resume,
    /// Somebody presses the power button.
    PowerButton,
}

impl Arrival {
    /// Whether the event is for the kernel or the machine, not for one run of the daemon.
    pub(crate) fn outlives_the_daemon(&self) -> bool {
        matches!(
            self,
            Self::Effect(_)
                | Self::Start
                | Self::PowerOn
                | Self::Outlet { .. }
                | Self::Resume
                | Self::PowerButton
        )
    }
}

/// A session with a voter: the host, the run of its daemon, and when it was last heard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Session {
    pub(crate) host: usize,
    pub(crate) incarnation: u32,
    pub(crate) heard: Real,
}

pub(crate) struct Machine {
    host: Host,
    pub(crate) name: String,
    /// The number of its name among all voters. A duplicate has the number of the original.
    pub(crate) voter: usize,
    pub(crate) is_duplicate: bool,
    pub(crate) clock: Clock,
    /// The boot clock, which the kernel reads and a time service may correct.
    pub(crate) boot: Clock,
    pub(crate) powered: bool,
    pub(crate) file: usize,
    /// One for each voter.
    pub(crate) sessions: Vec<Option<Session>>,
    /// The nonces of the last greeting to each voter, and of the last answer to one. Older ones no
    /// longer count.
    pub(crate) nonces: Vec<[u64; 2]>,
    pub(crate) frozen_until: Real,
    pub(crate) queue: Vec<Arrival>,
    /// Actions that were decided before the daemon was frozen, and not yet carried out.
    pub(crate) pending_actions: Vec<Action>,
    /// Freezes the daemon in its next step: after how many actions, and for how long.
    pub(crate) freeze_in_step: Option<(usize, Real)>,
    pub(crate) frozen_since: Real,
    /// The machine stands still since then, including its clock.
    pub(crate) paused_since: Option<Real>,
    pub(crate) wake: Real,
    /// How long a frame that passed the gate may still be under way.
    pub(crate) frame_delay: Real,
    /// The disk is full, so no new vote file can be created.
    pub(crate) disk_full: bool,
    /// When the disk has stored the last record that it was given.
    pub(crate) disk_busy_until: Real,
    /// When the last event of the kernel arrives.
    pub(crate) last_kernel_event: Real,
    /// This run has no vote file.
    pub(crate) has_no_vote_file: bool,
    /// The kernel refuses to add addresses.
    pub(crate) refuses_addresses: bool,
    /// The record in force, and the one before.
    pub(crate) records: [Option<Record>; 2],
    /// The epoch of the last request for each group.
    pub(crate) epoch: BTreeMap<String, u64>,
    /// The gates do not close.
    pub(crate) gates_stuck: bool,
    /// Gates that vipd has closed, but that are still open.
    pub(crate) stuck_gates: BTreeSet<String>,
    /// Groups whose gates the current step has opened.
    pub(crate) just_opened: BTreeSet<String>,
    /// When the last daemon ended.
    pub(crate) ended: Option<Real>,
    /// The host does not reach its gateway.
    pub(crate) gateway_lost: bool,
    pub(crate) check: Option<super::checks::CheckState>,
    /// Since when the host runs without a fault.
    pub(crate) since: Real,
    /// When this run last heard each voter.
    pub(crate) last_heard: BTreeMap<usize, Real>,
    pub(crate) heard_in_this_boot: BTreeSet<usize>,
}

impl Deref for Machine {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

impl DerefMut for Machine {
    fn deref_mut(&mut self) -> &mut Host {
        &mut self.host
    }
}

impl Machine {
    pub(crate) fn new(number: usize, name: String, voter: usize, voters: usize) -> Self {
        Self {
            host: Host::new(number, own(voter)),
            name,
            voter,
            is_duplicate: false,
            clock: Clock::new(0, 0, 0),
            boot: Clock::new(0, 0, 0),
            powered: false,
            file: 0,
            sessions: vec![None; voters],
            nonces: vec![[0; 2]; voters],
            frozen_until: 0,
            queue: Vec::new(),
            pending_actions: Vec::new(),
            freeze_in_step: None,
            frozen_since: 0,
            paused_since: None,
            wake: Real::MAX,
            frame_delay: 0,
            disk_full: false,
            disk_busy_until: 0,
            last_kernel_event: 0,
            has_no_vote_file: false,
            refuses_addresses: false,
            records: [None, None],
            epoch: BTreeMap::new(),
            gates_stuck: false,
            stuck_gates: BTreeSet::new(),
            just_opened: BTreeSet::new(),
            ended: None,
            gateway_lost: false,
            check: None,
            since: 0,
            last_heard: BTreeMap::new(),
            heard_in_this_boot: BTreeSet::new(),
        }
    }

    pub(crate) fn local(&self, real: Real) -> Instant {
        self.clock.local(real)
    }

    /// Whether frames of a group may still leave the host: its gate is open, or was open a moment
    /// ago and frames are still under way.
    pub(crate) fn passes(&self, now: Real, group: &str) -> bool {
        let Some(gate) = self.gates.get(group) else { return false };
        self.gates_stuck || now < self.boot.real(gate.shuts).saturating_add(self.frame_delay)
    }

    pub(crate) fn is_open(&self, now: Real, group: &str) -> bool {
        self.gates.get(group).is_some_and(|gate| self.local(now) < gate.until)
    }

    /// Whether this host answers for `ip`.
    pub(crate) fn serves(&self, now: Real, ip: IpAddr) -> bool {
        self.powered
            && self.paused_since.is_none()
            && self.addresses.contains(&ip)
            && self.guard.get(&ip).is_none_or(|group| self.passes(now, group))
    }

    pub(crate) fn is_frozen(&self, now: Real) -> bool {
        now < self.frozen_until
    }

    pub(crate) fn member(&self, config: &Config) -> Option<Member> {
        let node = config.nodes.iter().position(|n| n.name == self.name);
        let witness = config.witnesses.iter().position(|w| w.name == self.name);
        node.map(Member::Node).or(witness.map(Member::Witness))
    }
}
