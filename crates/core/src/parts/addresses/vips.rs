//! The virtual addresses of a group: compares what the kernel has with what it should have, and
//! plans the announcements.
//!
//! There is at most one open request for an address. Changes in the meantime take effect when its
//! answer arrives. So an answer that is late or repeated only costs time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use vipd_data::event::{Action, AddressSpec, Failure, KernelAddress, Task};
use vipd_data::status::faults::Trouble;
use vipd_formats::config::Announce;
use vipd_formats::types::{AddressIx, GroupId, IfIndex, Instant};

use crate::parts::addresses::links::arp::{ArpBudget, Occasion, Request, Subject};

use super::gap::GapMeter;
use super::removal::Removal;

/// The pause before a refused request is repeated.
const RETRY: Duration = Duration::from_secs(1);
/// The pause before an address is restored that another program keeps deleting. It is short because
/// clients need the address, but long enough not to keep the host busy.
const CONTENDED: Duration = Duration::from_millis(50);
/// `ip address flush` deletes until it finds no address, and fails after ten rounds. So after this
/// many deletions that follow each other within [`QUICK`], the address is restored after a pause.
const FLUSH_ROUNDS: u8 = 3;
const QUICK: Duration = Duration::from_millis(100);
/// How long an address that could not be added counts against this host after the group was
/// released.
const PROBLEM_LIFETIME: Duration = Duration::from_secs(30);
/// The time over which restorations are limited.
const RESTORE_WINDOW: Duration = Duration::from_mins(1);
/// The kernel may report a deletion this long after it answered the request.
const ECHO: Duration = Duration::from_secs(1);
/// How often a holder asks whether another machine answers for its addresses, and for how many of
/// them at a time.
const CONFLICT_PROBE_INTERVAL: Duration = Duration::from_secs(10);
const CONFLICT_PROBES: usize = 8;
/// How often it asks while another node answers, so that it soon notices the end of that.
const URGENT_CONFLICT_PROBE: Duration = Duration::from_millis(500);
/// After two questions without an answer, the other machine does not have the address any more.
pub(crate) const CONFLICT_LIFETIME: Duration = Duration::from_secs(25);
/// A conflict does not restart a round of announcements that is younger than this.
const FRESH_ROUND: Duration = Duration::from_millis(100);
/// Without room for it, a repetition before this time is omitted. Other announcements wait.
const EARLY: Duration = Duration::from_secs(1);
const WAIT_FOR_ROOM: Duration = Duration::from_millis(50);
/// By this time of a round, the first announcement has been repeated.
const REPEATED: Duration = Duration::from_secs(2);

/// A virtual address on this host.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug)]
pub(crate) struct Slot {
    /// The address to add. Interface 0 means that the interface does not exist yet.
    pub(crate) spec: AddressSpec,
    /// Whether the adverts contain it.
    pub(crate) advertise: bool,
    /// Whether it left the configuration. It is removed, and the slot is reused then.
    pub(crate) retired: bool,
    pub(crate) have: bool,
    pub(crate) pending: Option<Op>,
    pub(crate) trouble: Option<Trouble>,
    pub(crate) restored: u64,
    /// The prefix length with which it was added. If the host's own address leaves the subnet, a /32
    /// is added again with the real one: the host would otherwise have no route to the clients.
    added_length: u8,
    /// It may stand before an address of the host itself. Adding it again puts it behind that.
    may_be_first: bool,
    retry_at: Option<Instant>,
    echo: Echo,
    window: Instant,
    in_window: u32,
    /// When another program last deleted it, and how often it did so in quick succession.
    deleted_at: Instant,
    quick_deletions: u8,
    round: Option<Round>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Add,
    Del,
}

/// Whether the next report of a deletion may be caused by our own request, and whether the last
/// request must be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Echo {
    /// No: another program deleted the address.
    None,
    /// Yes, until this time.
    Until(Instant),
    /// Unclear: while the address was being added or deleted, a report said the opposite.
    Unclear,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    occasion: Occasion,
    began: Instant,
    step: usize,
    due: Instant,
}

impl Slot {
    pub(crate) fn new(spec: AddressSpec, advertise: bool) -> Self {
        Self {
            added_length: spec.length(),
            may_be_first: false,
            spec,
            advertise,
            retired: false,
            have: false,
            pending: None,
            trouble: None,
            restored: 0,
            retry_at: None,
            echo: Echo::None,
            window: Instant::BOOT,
            in_window: 0,
            deleted_at: Instant::BOOT,
            quick_deletions: 0,
            round: None,
        }
    }

    /// The request that makes the kernel match `want`, if it may be made now.
    fn next(&self, want: bool, now: Instant) -> Option<Op> {
        if self.pending.is_some()
            || self.spec.index == IfIndex(0)
            || self.retry_at.is_some_and(|at| now < at)
        {
            return None;
        }
        match (want && !self.retired, self.have) {
            (true, false) => Some(Op::Add),
            (true, true) if self.added_length > self.spec.length() => Some(Op::Add),
            (true, true) if self.may_be_first => Some(Op::Add),
            (false, true) => Some(Op::Del),
            (true, true) | (false, false) => None,
        }
    }

    fn begin_round(&mut self, now: Instant, occasion: Occasion) {
        self.round = Some(Round { occasion, began: now, step: 0, due: now });
    }

    fn set_have(&mut self, have: bool, counts: &mut Counts) {
        counts.have = counts.have + usize::from(have) - usize::from(self.have);
        self.have = have;
        counts.revision += 1;
        if !have {
            self.round = None;
            // It is gone, whatever the kernel answered.
            if matches!(self.trouble, Some(Trouble::NotRemoved(_))) {
                self.set_trouble(None, counts);
            }
        }
    }

    fn set_pending(&mut self, pending: Option<Op>, counts: &mut Counts) {
        counts.pending =
            counts.pending + usize::from(pending.is_some()) - usize::from(self.pending.is_some());
        self.pending = pending;
    }

    fn set_trouble(&mut self, trouble: Option<Trouble>, counts: &mut Counts) {
        counts.trouble =
            counts.trouble + usize::from(trouble.is_some()) - usize::from(self.trouble.is_some());
        self.trouble = trouble;
    }

    fn retry(&mut self, at: Instant, counts: &mut Counts) {
        self.retry_at = Some(at);
        counts.wake_at(at);
    }

    /// Counts a deletion by another program, and lets a flush of the interface come to an end.
    fn yield_to_flush(&mut self, now: Instant, counts: &mut Counts) {
        if now > self.deleted_at + QUICK {
            self.quick_deletions = 0;
        }
        self.deleted_at = now;
        self.quick_deletions += 1;
        if self.quick_deletions == FLUSH_ROUNDS {
            self.quick_deletions = 0;
            self.retry(now + CONTENDED, counts);
        }
    }

    /// The address is in place. If another program kept deleting it, the problem remains until that
    /// has stopped for a while.
    fn recover(&mut self, now: Instant, counts: &mut Counts) {
        let calm = self.window + RESTORE_WINDOW;
        if self.trouble == Some(Trouble::Contended) && now < calm {
            counts.wake_at(calm);
        } else {
            self.set_trouble(None, counts);
        }
    }
}

/// Counts over all addresses, so that an event does not need to look at thousands of them.
#[derive(Debug, Default)]
struct Counts {
    have: usize,
    pending: usize,
    trouble: usize,
    revision: u64,
    /// No later than the earliest `retry_at` or end of a problem.
    retry_at: Option<Instant>,
}

impl Counts {
    fn wake_at(&mut self, at: Instant) {
        self.retry_at = Some(self.retry_at.map_or(at, |t| t.min(at)));
    }
}

/// What a kernel event means for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressChange {
    /// Nothing.
    Expected,
    /// A needed address is in place, so earlier problems are over.
    Arrived,
    /// Another program added an address that this node does not hold; it is being removed.
    Unwanted,
    /// Another program deleted it; it is being restored.
    Deleted,
    /// Another program keeps deleting it.
    Contended,
}

#[derive(Debug, Default)]
pub(crate) struct Addresses {
    slots: Vec<Slot>,
    /// The slots of the configured addresses, in the order of the file.
    configured: Vec<usize>,
    want: bool,
    /// They are only wanted for the connections of a drain, and are not announced.
    is_draining: bool,
    counts: Counts,
    queue: VecDeque<AddressIx>,
    /// When to announce which address first in a round, and when again. An entry whose round has
    /// another time is outdated.
    due: BTreeSet<(Instant, AddressIx)>,
    repeats: BTreeSet<(Instant, AddressIx)>,
    forget_problems_at: Option<Instant>,
    /// When to ask next for other machines with one of the addresses, and for which address first.
    conflict_probe: (Instant, usize),
    muted: Muted,
    /// Since when an announcement waits for a renewal of the lease.
    rival_seen_at: Option<Instant>,
    removal: Removal,
    pub(crate) gap: GapMeter,
}

/// Which announcements are left out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Muted {
    #[default]
    No,
    /// All but the first one for an address that was just added.
    Repeats,
    All,
}

impl Addresses {
    /// The addresses of a new group. `want` is whether it holds them already.
    pub(crate) fn new(want: bool) -> Self {
        Self { want, ..Self::default() }
    }

    pub(crate) fn mute(&mut self, muted: Muted) {
        self.muted = muted;
    }

    pub(crate) fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// The configured addresses in the order of the file, which the slots do not keep.
    pub(crate) fn in_file_order(&self) -> impl Iterator<Item = &Slot> {
        self.configured.iter().filter_map(|ix| self.slots.get(*ix))
    }

    pub(crate) fn wanted(&self) -> bool {
        self.want
    }

    /// Changes whether the addresses are needed. A problem with adding them remains for a while
    /// after the release, so that this host does not claim the group again at once.
    pub(crate) fn set_wanted(&mut self, now: Instant, want: bool) {
        (self.want, self.is_draining) = (want, false);
        self.forget_problems_at = if want { None } else { Some(now + PROBLEM_LIFETIME) };
        self.conflict_probe.0 = now + CONFLICT_PROBE_INTERVAL;
        for slot in &mut self.slots {
            slot.retry_at = None;
            if matches!(slot.trouble, Some(Trouble::NotRemoved(_))) {
                slot.set_trouble(None, &mut self.counts);
            }
            slot.in_window = 0;
            if !want {
                slot.round = None;
            }
        }
        self.queue_all();
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// Keeps the addresses on this host although it gives the group away.
    pub(crate) fn begin_drain(&mut self) {
        self.is_draining = true;
    }

    /// A draining host has got the group back. For clients, its addresses are as good as new.
    pub(crate) fn serve_again(&mut self, now: Instant) {
        self.is_draining = false;
        for (ix, slot) in AddressIx::all().zip(&mut self.slots).filter(|(_, slot)| slot.have) {
            slot.begin_round(now, Occasion::Added);
            self.due.insert((now, ix));
        }
    }

    /// Whether no address is on this host and no request is open.
    pub(crate) fn all_gone(&self) -> bool {
        self.counts.have == 0 && self.counts.pending == 0
    }

    /// Whether all configured addresses are on this host.
    pub(crate) fn all_present(&self) -> bool {
        self.counts.have == self.configured.len()
    }

    /// Whether all addresses that can be added are on this host and no request is open.
    pub(crate) fn settled(&self) -> bool {
        self.counts.have > 0 && self.counts.pending == 0 && self.queue.is_empty()
    }

    /// The addresses that are on this host, and shall stay.
    pub(crate) fn held(&self) -> impl Iterator<Item = &AddressSpec> {
        let stays = |slot: &&Slot| slot.have && !slot.retired && slot.pending != Some(Op::Del);
        self.slots.iter().take_while(|_| self.want).filter(stays).map(|slot| &slot.spec)
    }

    /// Rises whenever an address comes or goes.
    pub(crate) fn revision(&self) -> u64 {
        self.counts.revision
    }

    pub(crate) fn has(&self, ip: IpAddr) -> bool {
        self.slots.iter().any(|slot| slot.spec.ip == ip && slot.have && !slot.retired)
    }

    /// Replaces the configured addresses. Common ones are not touched, old ones are removed.
    /// `exists` says whether the kernel already has a new one. Returns how many of the new ones it
    /// has.
    pub(crate) fn configure(
        &mut self,
        wanted: Vec<(AddressSpec, bool)>,
        exists: impl Fn(&AddressSpec) -> bool,
    ) -> usize {
        let mut found = 0;
        self.configured.clear();
        let specs: BTreeMap<IpAddr, &AddressSpec> =
            wanted.iter().map(|(spec, _)| (spec.ip, spec)).collect();
        let (mut kept, mut vacant) = (BTreeMap::new(), Vec::new());
        for (ix, slot) in self.slots.iter_mut().enumerate() {
            let is_vacant = !slot.have && slot.pending.is_none();
            // A vacant slot that was retired missed the reports about its address, so it does not
            // know whether the kernel has it.
            slot.retired = (slot.retired && is_vacant)
                || specs.get(&slot.spec.ip).is_none_or(|spec| !spec.is_configured_like(&slot.spec));
            if !slot.retired {
                kept.insert(slot.spec.ip, ix);
            } else if is_vacant {
                vacant.push(ix);
            }
        }
        for (spec, advertise) in wanted {
            if let Some(ix) = kept.get(&spec.ip) {
                let slot = &mut self.slots[*ix];
                slot.advertise = advertise;
                slot.spec.shares_subnet = spec.shares_subnet;
                self.configured.push(*ix);
                continue;
            }
            let mut new = Slot::new(spec, advertise);
            let here = exists(&new.spec);
            found += usize::from(here);
            new.set_have(here, &mut self.counts);
            self.configured.push(vacant.last().copied().unwrap_or(self.slots.len()));
            match vacant.pop() {
                Some(ix) => {
                    self.slots[ix].set_trouble(None, &mut self.counts);
                    self.slots[ix] = new;
                }
                None => self.slots.push(new),
            }
        }
        self.queue_all();
        found
    }

    /// The host has got an IPv4 address of its own on this interface, which the kernel lists last.
    pub(crate) fn make_way(&mut self, index: IfIndex) {
        for (ix, slot) in AddressIx::all().zip(&mut self.slots) {
            let is_there = slot.have || slot.pending == Some(Op::Add);
            if is_there && slot.spec.index == index && slot.spec.ip.is_ipv4() {
                slot.may_be_first = true;
                self.queue.push_back(ix);
            }
        }
    }

    fn queue_all(&mut self) {
        self.queue.clear();
        self.queue.extend(AddressIx::all().take(self.slots.len()));
    }

    /// Sends the kernel the missing requests, as many as `allowance` permits.
    pub(crate) fn reconcile(
        &mut self,
        now: Instant,
        group: GroupId,
        allowance: &mut usize,
        out: &mut Vec<Action>,
    ) {
        while *allowance > 0
            && let Some(ix) = self.queue.pop_front()
        {
            let Some(slot) = self.slots.get_mut(ix.index()) else { continue };
            let Some(op) = slot.next(self.want, now) else { continue };
            slot.set_pending(Some(op), &mut self.counts);
            slot.retry_at = None;
            slot.may_be_first = false;
            *allowance -= 1;
            let spec = slot.spec.clone();
            out.push(Action::Kernel(match op {
                Op::Add => Task::AddAddress { group, slot: ix, spec },
                Op::Del => Task::DelAddress { group, slot: ix, spec },
            }));
        }
    }

    pub(crate) fn done(
        &mut self,
        now: Instant,
        ix: AddressIx,
        op: Op,
        spec: &AddressSpec,
        result: Result<(), Failure>,
    ) {
        let Self { slots, want, counts, queue, due, .. } = self;
        let Some(slot) = slots.get_mut(ix.index()) else { return };
        if slot.pending != Some(op) || !slot.spec.is_configured_like(spec) {
            return;
        }
        slot.set_pending(None, counts);
        match (op, result) {
            // The kernel may or may not have the address. So it is requested once more that it has
            // what is wanted by now, which does no harm if that was not necessary.
            (_, Ok(())) if slot.echo == Echo::Unclear => {
                slot.echo = Echo::None;
                slot.set_have(!*want || slot.retired, counts);
            }
            (Op::Add, Ok(())) => {
                // It is now there twice, and the copy with the shorter prefix has to go.
                slot.may_be_first |= slot.have && slot.added_length < spec.length();
                slot.added_length = spec.length();
                slot.set_have(true, counts);
                slot.recover(now, counts);
                if *want && !slot.retired {
                    slot.begin_round(now, Occasion::Added);
                    due.insert((now, ix));
                }
            }
            (Op::Del, Ok(())) => {
                slot.set_have(false, counts);
                slot.set_trouble(None, counts);
                slot.echo = Echo::Until(now + ECHO);
            }
            (Op::Add, Err(why)) => {
                slot.set_trouble(Some(Trouble::NotAdded(why)), counts);
                slot.retry(now + RETRY, counts);
            }
            // The kernel did not answer in time, but reported the deletion.
            (Op::Del, Err(_)) if !slot.have => slot.set_trouble(None, counts),
            (Op::Del, Err(why)) => {
                slot.set_trouble(Some(Trouble::NotRemoved(why)), counts);
                slot.retry(now + RETRY, counts);
            }
        }
        queue.push_back(ix);
    }

    pub(crate) fn seen(
        &mut self,
        now: Instant,
        ix: AddressIx,
        address: &KernelAddress,
    ) -> AddressChange {
        let Self { slots, want, counts, queue, due, .. } = self;
        let Some(slot) = slots.get_mut(ix.index()) else { return AddressChange::Expected };
        if slot.spec.index != address.index || slot.have || slot.pending == Some(Op::Add) {
            return AddressChange::Expected;
        }
        slot.set_have(true, counts);
        if slot.pending.is_some() {
            // Another program has added it again since it was deleted.
            slot.echo = Echo::Unclear;
            return AddressChange::Expected;
        }
        queue.push_back(ix);
        if *want && !slot.retired {
            slot.set_trouble(None, counts);
            slot.begin_round(now, Occasion::Added);
            due.insert((now, ix));
            return AddressChange::Arrived;
        }
        AddressChange::Unwanted
    }

    /// The kernel reports that it no longer has the address. Up to `limit` restorations a minute
    /// are no problem.
    pub(crate) fn gone(
        &mut self,
        now: Instant,
        ix: AddressIx,
        address: &KernelAddress,
        limit: u32,
    ) -> AddressChange {
        let Self { slots, want, counts, queue, .. } = self;
        let Some(slot) = slots.get_mut(ix.index()) else { return AddressChange::Expected };
        if slot.spec.index != address.index {
            return AddressChange::Expected;
        }
        if slot.pending == Some(Op::Del) {
            slot.set_have(false, counts);
            return AddressChange::Expected;
        }
        if !slot.have {
            if slot.pending == Some(Op::Add) {
                slot.echo = Echo::Unclear;
            }
            return AddressChange::Expected;
        }
        slot.set_have(false, counts);
        queue.push_back(ix);
        // The address may have been added again since our own deletion. It is added once more,
        // which does no harm if it is there.
        let echo = matches!(slot.echo, Echo::Until(until) if now < until);
        slot.echo = Echo::None;
        if echo || !*want || slot.retired {
            return AddressChange::Expected;
        }
        slot.restored += 1;
        if now > slot.window + RESTORE_WINDOW {
            slot.window = now;
            slot.in_window = 0;
        }
        slot.in_window += 1;
        if slot.in_window <= limit {
            slot.yield_to_flush(now, counts);
            return AddressChange::Deleted;
        }
        slot.retry(now + CONTENDED, counts);
        slot.set_trouble(Some(Trouble::Contended), counts);
        AddressChange::Contended
    }

    /// An interface was removed, and with it its addresses and the open requests for them.
    pub(crate) fn interface_gone(&mut self, index: IfIndex) {
        for slot in self.slots.iter_mut().filter(|s| s.spec.index == index) {
            slot.set_have(false, &mut self.counts);
            slot.set_pending(None, &mut self.counts);
            slot.set_trouble(None, &mut self.counts);
            slot.echo = Echo::None;
        }
    }

    /// The first problem that prevents serving.
    pub(crate) fn trouble(&self) -> Option<(&AddressSpec, Trouble)> {
        if self.counts.trouble == 0 {
            return None;
        }
        self.slots.iter().find_map(|s| s.trouble.map(|t| (&s.spec, t)))
    }

    /// Restarts the announcements of all present addresses, for example after a conflict.
    pub(crate) fn announce_again(&mut self, now: Instant) {
        if !self.want || self.muted != Muted::No {
            return;
        }
        for (ix, slot) in
            AddressIx::all().zip(&mut self.slots).filter(|(_, s)| s.have && !s.retired)
        {
            if slot.round.is_none_or(|r| r.step > 0 && now >= r.began + FRESH_ROUND) {
                slot.begin_round(now, Occasion::Doubt);
                self.due.insert((now, ix));
            }
        }
    }

    /// Sends the due announcements, as many as `allowance` permits.
    pub(crate) fn announce(
        &mut self,
        now: Instant,
        schedule: &Announce,
        allowance: &mut u32,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) {
        while *allowance > 0
            && let Some((at, ix)) = self.next_announcement()
            && at <= now
        {
            self.due.remove(&(at, ix));
            self.repeats.remove(&(at, ix));
            let slot = self.slots.get_mut(ix.index()).filter(|s| s.have && !s.retired);
            let Some(slot) = slot.filter(|_| !schedule.schedule.is_empty()) else { continue };
            let Some(round) = slot.round.as_mut().filter(|r| r.due == at) else { continue };
            let planned = schedule.schedule.get(round.step).copied().unwrap_or(Duration::MAX);
            let occasion = match round.step {
                0 => round.occasion,
                _ if planned < REPEATED => Occasion::Repeat,
                _ => Occasion::Reminder,
            };
            if self.is_draining
                || self.muted == Muted::All
                || (self.muted == Muted::Repeats && occasion != Occasion::Added)
            {
                slot.round = None;
                continue;
            }
            if arp.announce(now, slot.spec.ip, occasion, schedule) {
                *allowance -= 1;
                out.push(Action::Announce { ifindex: slot.spec.index, ip: slot.spec.ip });
            } else if round.step == 0 || planned >= EARLY {
                round.due = now + WAIT_FOR_ROOM;
                if round.step == 0 {
                    round.began = round.due;
                    out.push(Action::Routed(vec![slot.spec.ip]));
                }
                self.repeats.insert((round.due, ix));
                continue;
            }
            if round.advance(now, schedule) {
                self.repeats.insert((round.due, ix));
            } else {
                slot.round = None;
            }
        }
    }

    /// Asks now and then whether another machine answers for the IPv4 addresses of this holder. A
    /// machine that got an address by hand need not announce it. For IPv6, the kernel of that
    /// machine asks first, and does not use the address.
    pub(crate) fn probe_conflicts(
        &mut self,
        now: Instant,
        me: u64,
        is_urgent: bool,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) {
        let (at, first) = self.conflict_probe;
        let due =
            if is_urgent { at.before(CONFLICT_PROBE_INTERVAL) + URGENT_CONFLICT_PROBE } else { at };
        if now < due {
            return;
        }
        let held = |slot: &&Slot| slot.have && !slot.retired && slot.spec.ip.is_ipv4();
        let held = self.slots.iter().filter(held);
        let count = held.clone().count();
        let next = first % count.max(1);
        for slot in held.cycle().skip(next).take(count.min(CONFLICT_PROBES)) {
            let request = Request {
                ifindex: slot.spec.index,
                source: Ipv4Addr::UNSPECIFIED.into(),
                target: slot.spec.ip,
                mac: None,
                host: Some(me),
                subject: Subject::Conflict,
            };
            arp.ask(now, request, out);
        }
        self.conflict_probe = (now + CONFLICT_PROBE_INTERVAL, next + CONFLICT_PROBES);
    }

    pub(crate) fn announce_at(&self) -> Option<Instant> {
        self.next_announcement().map(|(at, _)| at)
    }

    /// No announcement is repeated while addresses wait for their turn to be added: their clients
    /// have no answer yet.
    fn next_announcement(&self) -> Option<(Instant, AddressIx)> {
        let has_backlog = self.want && self.counts.pending > 0 && !self.queue.is_empty();
        let repeat = self.repeats.first().filter(|_| !has_backlog);
        self.due.first().into_iter().chain(repeat).min().copied()
    }

    /// Queues the requests that are due to be repeated.
    pub(crate) fn requeue_due(&mut self, now: Instant) {
        if self.forget_problems_at.is_some_and(|at| now >= at) {
            self.forget_problems_at = None;
            self.slots.iter_mut().for_each(|s| s.set_trouble(None, &mut self.counts));
        }
        if self.counts.retry_at.is_none_or(|at| now < at) {
            return;
        }
        self.counts.retry_at = None;
        for (ix, slot) in AddressIx::all().zip(&mut self.slots) {
            if slot.have && slot.trouble == Some(Trouble::Contended) {
                slot.recover(now, &mut self.counts);
            }
            match slot.retry_at {
                Some(at) if now >= at => {
                    slot.retry_at = None;
                    self.queue.push_back(ix);
                }
                Some(at) => slot.retry(at, &mut self.counts),
                None => {}
            }
        }
    }

    /// When a request is repeated or a problem ends.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        let forget_problems_at = self.forget_problems_at.filter(|_| self.counts.trouble > 0);
        [self.counts.retry_at, forget_problems_at].into_iter().flatten().min()
    }

    /// Adds or removes the addresses after the group has changed its state. Those of a drain stay.
    pub(crate) fn follow_group(&mut self, now: Instant, is_active: bool) {
        if self.is_draining() && is_active {
            self.serve_again(now);
        } else if !self.is_draining() && self.wanted() != is_active {
            self.set_wanted(now, is_active);
        }

        if !is_active {
            self.gap.forget();
            self.rival_seen_at = None;
        }
    }

    /// Whether the next holder may serve. The addresses of a drain are behind a closed gate.
    pub(crate) fn are_released(&self) -> bool {
        self.all_gone() || self.is_draining()
    }

    pub(crate) fn track_removal(&mut self, now: Instant) {
        self.removal.track(now, !self.wanted() && !self.all_gone());
    }

    pub(crate) fn removal_deadline(&self) -> Option<Instant> {
        self.removal.deadline()
    }

    /// Whether the kernel has not removed the addresses in time.
    pub(crate) fn are_stuck(&self) -> bool {
        self.removal == Removal::Overdue
    }

    /// Holds an announcement back until [`Addresses::announce_as_confirmed`].
    pub(crate) fn announce_after_renewal(&mut self, now: Instant) {
        // If the clock has stood still, a request that has this very time was sent before the pause.
        self.rival_seen_at.get_or_insert(now + Duration::from_nanos(1));
    }

    pub(crate) fn rival_seen_at(&self) -> Option<Instant> {
        self.rival_seen_at
    }

    /// Announces the addresses, now that the voters have renewed the lease.
    pub(crate) fn announce_as_confirmed(&mut self, now: Instant) {
        self.rival_seen_at = None;
        self.announce_again(now);
    }
}

impl Round {
    /// Plans the next announcement and skips those whose time has passed. Returns `false` after the
    /// last.
    fn advance(&mut self, now: Instant, schedule: &Announce) -> bool {
        loop {
            self.step += 1;
            match (schedule.schedule.get(self.step), schedule.refresh) {
                (Some(step), _) => self.due = self.began + *step,
                (None, Some(refresh)) => self.due = now + refresh,
                (None, None) => return false,
            }
            if self.due > now {
                return true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNT: u32 = 100;
    /// The requests that the kernel answers in a millisecond.
    const AT_ONCE: usize = 2;

    #[test]
    fn a_takeover_adds_every_address_before_it_repeats_an_announcement() {
        let spec = |n: u32| AddressSpec {
            index: IfIndex(2),
            ip: (0x0a00_0001 + n).to_be_bytes().into(),
            prefix: 32,
            label: None,
            preferred: false,
            shares_subnet: false,
        };
        let mut addresses = Addresses::new(true);
        addresses.configure((0..COUNT).map(|n| (spec(n), true)).collect(), |_| false);
        let schedule = [0, 10, 200].map(Duration::from_millis).to_vec();
        let schedule = Announce { schedule, refresh: None, is_written: true };
        let (mut requests, mut announced) = (Vec::new(), BTreeMap::<IpAddr, u32>::new());
        for ms in 0..300 {
            let now = Instant::BOOT + Duration::from_millis(ms);
            let mut added = Vec::new();
            for request in std::mem::take(&mut requests) {
                if let Action::Kernel(Task::AddAddress { slot, spec, .. }) = request {
                    addresses.done(now, slot, Op::Add, &spec, Ok(()));
                    added.push(spec.ip);
                }
            }
            let (mut tasks, mut frames, mut out) = (AT_ONCE, u32::MAX, Vec::new());
            addresses.reconcile(now, GroupId::FIRST, &mut tasks, &mut requests);
            addresses.announce(now, &schedule, &mut frames, &mut ArpBudget::default(), &mut out);
            for action in out {
                if let Action::Announce { ip, .. } = action {
                    *announced.entry(ip).or_default() += 1;
                }
            }
            assert!(added.iter().all(|ip| announced.contains_key(ip)), "each at once, {ms} ms");
            let is_repeated = announced.values().any(|count| *count > 1);
            assert!(requests.is_empty() || !is_repeated, "{ms} ms");
            assert!(addresses.announce_at().is_none_or(|at| at > now), "{ms} ms");
        }
        assert_eq!(announced, (0..COUNT).map(|n| (spec(n).ip, 3)).collect());
    }
}
