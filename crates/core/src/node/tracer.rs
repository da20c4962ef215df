//! Follows the steps of a node, and notes for how long it had each lease and each vote.
//!
//! Renewals only extend a period, so a quiet cluster makes a few entries a minute. The node that gets
//! a vote notes it, not the voter: a voter that crashes and forgets its vote would lose the entry, too.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::event::{Action, Event};
use vipd_data::votes::trace::{Entry, Period, Right};
use vipd_formats::types::{GateId, GroupId, Instant, ListId, VoterIx};
use vipd_formats::wire::peer::Payload;

use crate::Node;

/// How often periods are looked at that have not ended with a release.
const SWEEP: Duration = Duration::from_secs(1);
/// A period that lasts is noted again when its length has doubled, but at least this often.
const LONGEST_PAUSE: Duration = Duration::from_mins(1);

/// A list of addresses, and its voter. No voter stands for the lease itself.
type Key = (ListId, Option<VoterIx>);

/// The periods of one node that have not ended.
#[derive(Debug, Default)]
pub struct Tracer {
    /// Each period, and when it is next noted.
    open: BTreeMap<Key, (Period, Instant)>,
    /// For each list, the last round that this node has released. Later answers to it bind nobody.
    released: BTreeMap<ListId, u64>,
    /// The last message of each other node.
    heard: BTreeMap<VoterIx, Entry>,
    /// Whether the node had no lease before the reload that it handles now.
    had_no_lease: bool,
    sweep_at: Instant,
    entries: Vec<Entry>,
}

impl Tracer {
    /// Call this before the node handles an event.
    pub fn before(&mut self, now: Instant, node: &Node, event: &Event<'_>) {
        if matches!(event, Event::Reload(..)) {
            // The voters may get other numbers.
            self.end(now, |(_, voter), _| voter.is_some());
            self.had_no_lease = node.host().lease().is_none();
        }
        let Event::Peer(from, message) = event else { return };
        if let Some(gate) = message.head.gate {
            self.heard.insert(*from, Entry::Heard { gate, sent: message.head.clock, at: now });
        }
        for entry in &message.entries {
            if let Payload::Grant { gate, round } = entry.payload {
                self.vote(now, node, (entry.list, *from), (gate, round));
            }
        }
    }

    /// Call this with the actions of that step. Returns the new entries, with the gate of this node.
    pub fn after(
        &mut self,
        now: Instant,
        node: &Node,
        actions: &[Action],
    ) -> Option<(GateId, Vec<Entry>)> {
        if std::mem::take(&mut self.had_no_lease) && node.host().lease().is_some() {
            self.entries.push(Entry::VotesLost(now));
        }
        for action in actions {
            if let Action::Gate { group, until: Some(until) } = action {
                self.lease(now, node, *group, *until);
            } else if let Action::SaveVote { list, vote } = action
                && let Some(grant) = vote.grant
            {
                self.vote(now, node, (list.id(), grant.to), (grant.gate, grant.round));
            } else if let Action::Send { entry, .. } = action
                && let Payload::Release { round, .. } = entry.payload
            {
                self.release(now, entry.list, round);
            } else if let Action::Exit { .. } = action {
                self.end(now, |_, _| true);
            }
        }
        if now >= self.sweep_at {
            self.sweep(now);
        }
        if self.entries.is_empty() {
            return None;
        }
        self.entries.extend(std::mem::take(&mut self.heard).into_values());
        node.gate_id().zip(Some(std::mem::take(&mut self.entries)))
    }

    fn lease(&mut self, now: Instant, node: &Node, group: GroupId, until: Instant) -> Option<()> {
        let lease = node.host().lease()?;
        let place = node.host().place(group)?;
        let held = lease.held_until(now, place).and(lease.group_lease(place))?;
        let (list, epoch) = (held.active_list(), held.epoch());
        self.extend(now, (list.id(), None), until, || {
            let (right, addresses) = (Right::Lease { epoch }, list.addresses().into());
            Some(Period { right, addresses, from: now, until, is_over: false })
        })
    }

    fn vote(
        &mut self,
        now: Instant,
        node: &Node,
        (list, voter): (ListId, VoterIx),
        (gate, round): (GateId, u64),
    ) -> Option<()> {
        let lease = node.host().lease().filter(|lease| lease.gate() == Some(gate))?;
        // The number of a round is the time when it began.
        let asked = Instant::from_nanos(round);
        let until = asked + lease.terms().term;
        if now >= until || asked <= lease.digest_since() || self.released.get(&list) >= Some(&round)
        {
            return None;
        }
        self.extend(now, (list, Some(voter)), until, || {
            // A node without a majority asks again and again, and would fill the trace.
            let (list, _) = lease.vote_for(list).filter(|_| lease.reaches_majority(now))?;
            let (right, addresses) =
                (Right::Vote { of: node.host().voter_name(voter) }, list.addresses().into());
            Some(Period { right, addresses, from: now, until, is_over: false })
        })
    }

    fn extend(
        &mut self,
        now: Instant,
        key: Key,
        until: Instant,
        begin: impl FnOnce() -> Option<Period>,
    ) -> Option<()> {
        if let Some((period, _)) = self.open.get_mut(&key).filter(|(period, _)| now < period.until)
        {
            period.until = period.until.max(until);
        } else if let Some((expired, _)) = self.open.insert(key, (begin()?, now)) {
            self.entries.push(ended(now, expired));
        }
        Some(())
    }

    fn release(&mut self, now: Instant, list: ListId, round: u64) {
        let released = self.released.entry(list).or_default();
        *released = round.max(*released);
        let of_list =
            self.open.extract_if((list, None)..=(list, Some(VoterIx(u8::MAX))), |_, _| true);
        self.entries.extend(of_list.map(|(_, (period, _))| ended(now, period)));
    }

    fn end(&mut self, now: Instant, is_over: impl Fn(&Key, &Period) -> bool) {
        let over = self.open.extract_if(.., |key, (period, _)| is_over(key, period));
        self.entries.extend(over.map(|(_, (period, _))| ended(now, period)));
    }

    fn sweep(&mut self, now: Instant) {
        self.sweep_at = now + SWEEP;
        self.end(now, |_, period| now >= period.until);
        self.released.retain(|_, round| now < Instant::from_nanos(*round) + LONGEST_PAUSE);
        for (period, due) in self.open.values_mut().filter(|(_, due)| now >= *due) {
            *due = now + now.since(period.from).min(LONGEST_PAUSE);
            self.entries.push(Entry::Period(Period { until: now, ..period.clone() }));
        }
    }
}

fn ended(now: Instant, period: Period) -> Entry {
    Entry::Period(Period { until: period.until.min(now), is_over: true, ..period })
}
