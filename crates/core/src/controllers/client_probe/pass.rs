//! When this host asks the other nodes for the ports of a group's proxy, and what they reply.
//!
//! A firewall may limit new connections, so the ports are asked in passes with long pauses. Those end at
//! multiples of a period, so that groups with the same port share their questions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_formats::types::Instant;
use vipd_formats::wire::peer::notice::Reply;

/// The time between two passes.
const INTERVAL: Duration = Duration::from_mins(1);
/// A pass asks each port in up to so many rounds of the probe.
const ATTEMPTS: u8 = 3;
/// The pause while a difference is reported, so that its repair shows soon. An open service port of a backup
/// is asked as often, which is still rarely enough for `ufw limit`.
const SHORT_INTERVAL: Duration = Duration::from_secs(10);

/// At which of its own addresses a node is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Way {
    /// That of its presence, which is an IPv4 address if it has one.
    Usual,
    Ipv6,
}

impl Way {
    pub(super) const ALL: [Self; 2] = [Self::Usual, Self::Ipv6];
}

/// A port at an own address of a node. The same one of all nodes sorts together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Door {
    pub(super) port: u16,
    pub(super) way: Way,
    /// The hash of the node's name.
    pub(super) node: u64,
}

/// When the next pass is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Haste {
    Usual,
    Soon,
    AtOnce,
}

#[derive(Clone, Copy, Debug)]
struct Try {
    reply: Reply,
    attempts: u8,
}

impl Try {
    const NEW: Self = Self { reply: Reply::Nothing, attempts: 0 };

    fn is_open(self) -> bool {
        self.reply == Reply::Nothing && self.attempts < ATTEMPTS
    }
}

#[derive(Debug, Default)]
pub(super) struct Pass {
    /// The latest pass, which may still be under way.
    tries: BTreeMap<Door, Try>,
    ended_at: Option<Instant>,
    /// The replies of the last complete pass.
    found: BTreeMap<Door, Reply>,
    /// The ports that have ever replied to this host.
    replied: BTreeSet<Door>,
    /// When the service's port was last asked, in a pass or between two.
    service_asked_at: Instant,
    is_rechecking: bool,
}

impl Pass {
    pub(super) fn found(&self) -> &BTreeMap<Door, Reply> {
        &self.found
    }

    /// A new pass begins in the next round.
    pub(super) fn restart(&mut self) {
        self.tries.clear();
    }

    pub(super) fn forget(&mut self, node: u64) {
        self.found.retain(|door, _| door.node != node);
        self.restart();
    }

    pub(super) fn record(&mut self, door: Door, reply: Reply) {
        if let Some(known) = self.tries.get_mut(&door) {
            known.reply = reply;
            self.replied.insert(door);
        }
    }

    /// Whether a port that used to reply has fallen silent on all other nodes, in either family.
    pub(super) fn is_closed_elsewhere(&self, port: u16) -> bool {
        let is_closed = |(door, tried): (&Door, &Try)| {
            let has_had_time = tried.attempts > 1 || self.found.get(door) == Some(&Reply::Nothing);
            tried.reply == Reply::Nothing && has_had_time && self.replied.contains(door)
        };
        Way::ALL.into_iter().any(|way| {
            let mut others = of_all_nodes(&self.tries, port, way).peekable();
            others.peek().is_some() && others.all(is_closed)
        })
    }

    /// Between two passes, asks the backups again on the service's port, where that has replied. The
    /// holder is asked on its floating address all the time.
    pub(super) fn recheck_if_due(
        &mut self,
        now: Instant,
        service: Option<u16>,
        holder: Option<u64>,
    ) {
        let is_due = now >= self.service_asked_at.next_multiple(SHORT_INTERVAL);
        if self.ended_at.is_none() || self.is_rechecking || !is_due {
            return;
        }

        self.service_asked_at = now;
        for (door, tried) in &mut self.tries {
            if Some(door.port) == service
                && Some(door.node) != holder
                && tried.reply != Reply::Nothing
            {
                *tried = Try::NEW;
                self.is_rechecking = true;
            }
        }
    }

    /// Takes what is to be compared, and begins a new pass if that has changed or the pause is over.
    pub(super) fn plan(&mut self, now: Instant, wanted: &BTreeSet<Door>, haste: Haste) {
        self.found.retain(|door, _| wanted.contains(door));
        self.replied.retain(|door| wanted.contains(door));

        let is_due = self.ended_at.is_some_and(|at| match haste {
            Haste::Usual => now >= at.next_multiple(INTERVAL),
            Haste::Soon => now >= at + SHORT_INTERVAL,
            Haste::AtOnce => true,
        });
        if is_due || !wanted.iter().eq(self.tries.keys()) {
            self.tries = wanted.iter().map(|door| (*door, Try::NEW)).collect();
            self.ended_at = None;
            self.is_rechecking = false;
            self.service_asked_at = now;
        }
    }

    /// Asks what has not replied yet, the `service` first. `send` returns whether this round had room for it.
    pub(super) fn ask(
        &mut self,
        now: Instant,
        service: Option<u16>,
        mut send: impl FnMut(Door) -> bool,
    ) {
        if self.ended_at.is_some() && !self.is_rechecking {
            return;
        }

        let mut open: Vec<_> = self.tries.iter_mut().filter(|(_, tried)| tried.is_open()).collect();
        if open.is_empty() {
            self.found = self.tries.iter().map(|(door, tried)| (*door, tried.reply)).collect();
            self.ended_at.get_or_insert(now);
            self.is_rechecking = false;
            return;
        }

        open.sort_by_key(|(door, tried)| (Some(door.port) != service, tried.attempts));
        for (door, tried) in open {
            tried.attempts += u8::from(send(*door));
        }
    }
}

/// What a map has about one port in one family.
pub(super) fn of_all_nodes<T>(
    all: &BTreeMap<Door, T>,
    port: u16,
    way: Way,
) -> impl Iterator<Item = (&Door, &T)> {
    all.range(Door { port, way, node: 0 }..=Door { port, way, node: u64::MAX })
}
