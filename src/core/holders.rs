//! Which node holds each group, since when, and why the group moved there.
//!
//! A node that gives up a group sends the reason. The node that takes the group sends the complete
//! move to all others. So every node has the same history, and a node that was away receives the
//! last moves later.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::GroupRange;
use super::decisions::name_hash;
use super::event::Action;
use super::fence::Phase;
use super::fencing::Fencing;
use super::group::{GATE_INTERVALS, Group};
use super::host::Host;
use super::message;
use super::presence::Peer;
use super::status::{Note, PeerKind};
use super::{why, within};
use crate::config::{Config, Lease};
use crate::types::{FilePlace, GroupId, Instant, VoterIx};
use crate::wire::peer::decisions::Text;
use crate::wire::peer::moved::{Cause, LONGEST_DETAIL, Moved, Step, Taken};
use crate::wire::peer::{Entry, Message, Payload};

/// How much later than its votes the last holder's reason may arrive.
const REASON_DELAY: Duration = Duration::from_millis(50);
/// The time it takes at least to find out whether a silent holder's host still answers.
const MIN_PROBE_TIME: Duration = Duration::from_secs(1);
/// A reason explains a move only if it is at most this much older than the move.
const REASON_AGE: Duration = Duration::from_secs(5);
/// A move that is reported later than this is shown with its age.
const RECENT: Duration = Duration::from_secs(10);
/// If no node held a group for longer than this, that was an outage and not a part of a move.
const MIN_OUTAGE: Duration = Duration::from_secs(1);
/// How many of the latest moves are repeated to the other nodes.
const MAX_REPEATED_MOVES: usize = 24;

/// The last move of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Move {
    /// The node that holds it now.
    pub to: String,
    /// The previous holder, if known.
    pub from: Option<String>,
    /// When the move happened.
    pub since: Instant,
    /// How long no node served the group, in milliseconds, if known.
    pub gap_ms: Option<u64>,
    /// Why it moved.
    pub cause: Cause,
    /// Details: the check that failed, or the operator's comment.
    pub detail: String,
    /// Identifies the move among those to the same node.
    pub number: u64,
}

impl Move {
    /// The move as a sentence.
    pub fn words(&self) -> String {
        let words = why::describe_move(&self.to, self.from.as_deref(), self.cause, &self.detail);
        match self.gap_ms {
            Some(gap) => {
                format!(
                    "{words}; no service for about {}",
                    why::format_duration(Duration::from_millis(gap))
                )
            }
            None => words,
        }
    }
}

/// A move from before this run of vipd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastMove {
    /// The group's name.
    pub group: String,
    /// How long ago.
    pub ago: Duration,
    /// The move.
    pub last: Move,
}

/// The holders of all groups, by group id.
#[derive(Default)]
pub(super) struct Holders {
    groups: BTreeMap<GroupId, GroupHistory>,
    /// When the next pending move is completed.
    due: Option<Instant>,
}

/// Hides the history, because tests compare nodes by their debug output, and two equal nodes may
/// have different histories.
impl std::fmt::Debug for Holders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Holders")
    }
}

#[derive(Debug, Default)]
struct GroupHistory {
    /// The node that was last seen as the holder, and since when.
    holder: Option<(Holder, Instant)>,
    previous: Option<(Holder, Instant)>,
    /// Since when this node holds the group, as of the last update.
    held: Option<Instant>,
    last: Option<Move>,
    pending: Option<PendingMove>,
    /// When the kernel of the last holder stopped serving, if only vipd had ended there.
    gate_closed: Option<Instant>,
    /// Since when no node has held the group; `None` while a node holds it.
    unserved: Option<Instant>,
    /// The node that held it before that, by the report of another node.
    held_before: Option<VoterIx>,
    /// The reason that the last holder sent when it gave up the group.
    given: Option<(Instant, VoterIx, Moved)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holder {
    Node(VoterIx),
    Router(IpAddr),
}

/// A move to this node whose cause is not known yet.
#[derive(Debug)]
struct PendingMove {
    from: Option<String>,
    since: Instant,
    /// When the last holder was last heard.
    heard: Option<Instant>,
    /// When its kernel stopped serving, if only vipd had ended there.
    gate_closed: Option<Instant>,
    /// Since when no node had held the group, if that was long ago.
    unserved: Option<Instant>,
    cause: Cause,
    detail: String,
    until: Instant,
}

impl GroupHistory {
    fn record_holder(&mut self, now: Instant, holder: Holder, name: &str) {
        if self.holder.is_none_or(|(known, _)| known != holder) {
            // The first holder that is seen may have had the group for long.
            let is_first = self.holder.is_none();
            let last = self.last.as_ref().filter(|last| is_first && last.to == name);
            let since = last.map_or(now, |last| last.since);
            self.previous = self.holder.replace((holder, since));
        }
    }

    /// Applies the node numbers of a new configuration.
    fn renumber(&mut self, old: &Config, new: &Config) {
        (self.given, self.held_before) = (None, None);
        for seen in [&mut self.holder, &mut self.previous] {
            *seen = seen.and_then(|(holder, since)| match holder {
                Holder::Node(ix) => Some((Holder::Node(new.renumber(old, ix)?), since)),
                Holder::Router(_) => Some((holder, since)),
            });
        }
    }
}

/// The node or router that advertises from an address.
fn holder_at(from: IpAddr, peers: &[Peer], config: &Config) -> Holder {
    let peer = peers.iter().find(|peer| peer.has_address(from));
    let node = peer.and_then(|peer| config.node_ix(&peer.name)).map(VoterIx::from_index);
    node.map_or(Holder::Router(from), Holder::Node)
}

/// Whether the known holder has advertised within `patience`.
fn is_advertising(
    now: Instant,
    holder: Option<(Holder, Instant)>,
    patience: Duration,
    peers: &[Peer],
    config: &Config,
) -> bool {
    let Some((Holder::Node(ix), _)) = holder else { return false };
    let name = config.nodes.get(ix.index()).map(|node| &node.name);
    let mut adverts = peers.iter().filter(|p| Some(&p.name) == name).filter_map(|p| p.last_advert);
    adverts.any(|at| now <= at + patience)
}

impl Holders {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    pub(super) fn restore(&mut self, host: &Host, now: Instant, past: &[PastMove]) {
        for PastMove { group, ago, last } in past {
            let known = host.groups().iter().find(|(_, g)| g.config.name == *group);
            if let Some((id, _)) = known {
                let last = Move { since: now.before(*ago), ..last.clone() };
                self.groups.entry(*id).or_default().last = Some(last);
            }
        }
    }

    /// Adapts the holders to a new configuration, which may have other nodes and groups.
    pub(super) fn renumber(&mut self, host: &Host, old: &Config) {
        self.groups.retain(|id, _| host.groups().contains_key(id));
        self.groups.values_mut().for_each(|known| known.renumber(old, host.config()));
    }

    /// Another node reports that it holds a group by lease.
    pub(super) fn record_holder(
        &mut self,
        host: &Host,
        now: Instant,
        id: GroupId,
        holder: VoterIx,
    ) {
        let known = self.groups.entry(id).or_default();
        if let Some(node) = host.config().nodes.get(holder.index()) {
            known.record_holder(now, Holder::Node(holder), &node.name);
        }
    }

    /// The last holder of a group, if that is another node.
    pub(super) fn last_holder<'a>(&self, host: &'a Host, group: &Group) -> Option<&'a str> {
        match self.groups.get(&group.id)?.holder?.0 {
            Holder::Node(ix) if ix != host.me() => Some(&host.config().nodes.get(ix.index())?.name),
            Holder::Node(_) | Holder::Router(_) => None,
        }
    }

    /// When the last holder of a group was first seen as that.
    pub(super) fn holder_since(&self, id: GroupId) -> Option<Instant> {
        Some(self.groups.get(&id)?.holder?.1)
    }

    /// Since when `holder` has a group, and its move there.
    pub(super) fn served(
        &self,
        host: &Host,
        id: GroupId,
        holder: Option<&str>,
    ) -> (Option<Instant>, Option<Move>) {
        let (Some(known), Some(holder)) = (self.groups.get(&id), holder) else {
            return (None, None);
        };
        let is_me = host.node_ix(Some(holder)) == Some(host.me());
        if let Some(pending) = known.pending.as_ref().filter(|_| is_me) {
            return (Some(pending.since), None);
        }
        // The first holder that is seen may have had the group for long.
        let seen = known.holder.filter(|_| known.previous.is_some()).map(|(_, at)| at);
        // The holder may have lost the group since that move, and taken it again.
        let is_last = |last: &&Move| {
            last.to == holder && (is_me || seen.is_none_or(|seen| seen <= last.since + REASON_AGE))
        };
        let last = known.last.as_ref().filter(is_last);
        (last.map(|last| last.since).or(known.held).or(seen), last.cloned())
    }

    /// Records the groups that this node took or gave up in this step, and new holders elsewhere.
    pub(super) fn update(
        &mut self,
        host: &Host,
        fencing: &Fencing,
        now: Instant,
        touched: &GroupRange,
        out: &mut Vec<Action>,
    ) {
        self.update_unserved(host, now, touched);
        let mut changed = Vec::new();
        for (id, group) in host.groups().range(within(touched)) {
            let known = self.groups.entry(*id).or_default();
            let held = group.is_active().then_some(group.since());
            let heard = if group.is_leased() { None } else { group.advertisers(now).next() };
            let heard = heard.map(|heard| heard.from);
            let elsewhere = heard.map(|from| holder_at(from, &host.peers, host.config()));
            let is_new = elsewhere.is_some() && elsewhere != known.holder.map(|(holder, _)| holder);
            // A router that is no node cannot replace a holder that still advertises: it may send
            // as many adverts as it likes.
            let patience = 4 * group.config.interval.duration();
            let is_stranger = matches!(elsewhere, Some(Holder::Router(_)));
            let is_claim = is_stranger
                && is_advertising(now, known.holder, patience, &host.peers, host.config());
            if known.held != held || (is_new && !is_claim) {
                changed.push((*id, known.held, held, heard));
            }
        }
        for (id, before, held, heard) in changed {
            if before == held {
                self.record_other_router(host, now, id, heard, out);
                continue;
            }
            self.groups.entry(id).or_default().held = held;
            match held {
                Some(since) => self.record_takeover(host, fencing, now, id, since, out),
                None => self.record_release(host, fencing, now, id, before, out),
            }
        }
        if self.due.is_some() {
            self.finish_moves(host, fencing, now, out);
        }
    }

    /// Another router advertises a plain VRRP group. If the nodes have no channel, this is the only
    /// sign of a move.
    fn record_other_router(
        &mut self,
        host: &Host,
        now: Instant,
        id: GroupId,
        from: Option<IpAddr>,
        out: &mut Vec<Action>,
    ) {
        let Some(from) = from else { return };
        let peer = host.peers.iter().find(|peer| peer.has_address(from));
        let holder = holder_at(from, &host.peers, host.config());
        let known = self.groups.entry(id).or_default();
        let before = known.holder;
        let name = peer.map_or_else(|| from.to_string(), |peer| peer.name.clone());
        known.record_holder(now, holder, &name);
        let is_told = host.config().has_channel() && peer.is_some_and(|p| p.kind == PeerKind::Node);
        if is_told || known.last.as_ref().is_some_and(|last| last.to == name) {
            return;
        }
        let was_here = before.is_some_and(|(holder, _)| holder == Holder::Node(host.me()));
        let (cause, detail) = match host.groups().get(&id) {
            Some(group) if was_here => group.why().cause(),
            Some(_) | None => (Cause::Unknown, String::new()),
        };
        let from = before.map(|(holder, _)| holder_name(host, holder));
        let last = Move { to: name, from, since: now, gap_ms: None, cause, detail, number: 0 };
        add_to_history(host, now, id, last, out);
    }

    /// The kernel of the last holder stopped serving a group at `at`, if only vipd had ended there.
    pub(super) fn record_closed_gate(&mut self, id: GroupId, at: Instant) {
        self.groups.entry(id).or_default().gate_closed = Some(at);
    }

    fn record_takeover(
        &mut self,
        host: &Host,
        fencing: &Fencing,
        now: Instant,
        id: GroupId,
        since: Instant,
        out: &mut Vec<Action>,
    ) {
        let (me, Some(group)) = (Holder::Node(host.me()), host.groups().get(&id)) else { return };
        let (cause, detail) = group.why().cause();
        // Without a lease, only missing adverts show that a holder is silent.
        let adverts =
            if group.is_leased() { Duration::ZERO } else { group.config.interval.duration() };
        let patience = MIN_PROBE_TIME.max(4 * adverts);
        let name = host.name();
        let known = self.groups.entry(id).or_default();
        let gate_closed = known.gate_closed.take();
        let is_outage = |at: &Instant| cause != Cause::Resumed && since >= *at + MIN_OUTAGE;
        let unserved = known.unserved.take().filter(is_outage);
        let previous = known.holder.replace((me, since));
        known.previous = previous.filter(|(holder, _)| *holder != me).or(known.previous);
        // A reason explains only one move.
        let last = previous.map_or(Instant::BOOT, |(_, since)| since);
        known.given = known.given.filter(|(at, ..)| *at >= last);
        let before = previous.map(|(holder, _)| holder);
        if cause == Cause::Resumed && known.last.as_ref().is_some_and(|last| last.to == *name) {
            return;
        }
        let before = before.filter(|holder| *holder != me && cause != Cause::Free);
        let heard = match before {
            Some(Holder::Node(ix)) => {
                host.lease().filter(|_| group.is_leased()).and_then(|lease| lease.heard_at(ix))
            }
            Some(Holder::Router(_)) | None => None,
        };
        let advert = group.last_advert().filter(|_| before.is_some());
        let gate_closed = gate_closed.or_else(|| {
            let open = GATE_INTERVALS * group.config.interval.duration();
            advert.filter(|_| !group.is_leased()).map(|at| at + Lease::gate_share(open))
        });
        let heard = heard.or(advert);
        let is_free = matches!(cause, Cause::Free | Cause::Resumed) && unserved.is_none();
        let recorded = || self.recorded_holder(host, id).filter(|last| last != name && !is_free);
        let from = before.map(|holder| holder_name(host, holder)).or_else(recorded);
        let until = if matches!(cause, Cause::HostSilent | Cause::LeaseLost) {
            since + patience
        } else if matches!(cause, Cause::Free | Cause::Resumed) {
            since
        } else {
            since + REASON_DELAY
        };
        let pending =
            PendingMove { from, since, heard, gate_closed, unserved, cause, detail, until };
        self.groups.entry(id).or_default().pending = Some(pending);
        self.due = self.due.into_iter().chain([until]).min();
        self.finish_moves(host, fencing, now, out);
    }

    /// The last holder of a group that this node has not seen since it started: by the report of
    /// another node, or by the history.
    fn recorded_holder(&self, host: &Host, id: GroupId) -> Option<String> {
        let known = self.groups.get(&id)?;
        let told = known.held_before.map(|node| holder_name(host, Holder::Node(node)));
        told.or_else(|| known.last.as_ref().map(|last| last.to.clone()))
    }

    /// This node gave up a group, which it had held since `held`. Sends the reason to the other
    /// nodes.
    fn record_release(
        &mut self,
        host: &Host,
        fencing: &Fencing,
        now: Instant,
        id: GroupId,
        held: Option<Instant>,
        out: &mut Vec<Action>,
    ) {
        // Completes the move to this node first, with what is known by now.
        if let Some(pending) = self.groups.get_mut(&id).and_then(|known| known.pending.as_mut()) {
            pending.until = now;
            self.finish_moves(host, fencing, now, out);
        }
        let Some(group) = host.groups().get(&id) else { return };
        let (cause, detail) = group.why().cause();
        // What failed before this node held the group cost no service.
        let down = group.down_since().zip(held).map(|(down, held)| now.since(down.max(held)));
        let down = down.unwrap_or_default();
        let (group, step) = (name_hash(&group.config.name), Step::Released { down });
        let moved = Moved { group, cause, detail: Text::new(&detail), step };
        send_moved(host, moved, out);
    }

    /// Updates since when no node has held each leased group.
    fn update_unserved(&mut self, host: &Host, now: Instant, touched: &GroupRange) {
        let Some(lease) = host.lease() else { return };
        for (place, id) in
            FilePlace::all().zip(host.order()).filter(|(_, id)| touched.contains(*id))
        {
            // A takeover needs the time, and a release sets it.
            if host.groups().get(id).is_none_or(|group| !group.is_leased() || group.is_active()) {
                continue;
            }
            let known = self.groups.entry(*id).or_default();
            let restart_ends = lease.restarting_holder(place).map(|(_, until)| until);
            if lease.holder(now, place).is_some() || restart_ends > Some(now) {
                (known.unserved, known.held_before) = (None, None);
            } else if known.unserved.is_none() {
                // The lease of a silent holder ended earlier.
                let began = known.holder.map_or(Instant::BOOT, |(_, since)| since);
                let ends = lease.peers().iter().filter_map(|peer| peer.holds_until(place));
                let ended = ends.chain(restart_ends).filter(|at| *at > began && *at <= now).max();
                known.unserved = Some(ended.unwrap_or(now));
            }
        }
    }

    /// Tells another node, which may have just started, since when no node has held each group.
    pub(super) fn tell_unserved(
        &self,
        host: &Host,
        now: Instant,
        to: VoterIx,
        out: &mut Vec<Action>,
    ) {
        let unserved = self.groups.iter().filter_map(|(id, known)| {
            let (group, ago) = (host.groups().get(id)?, now.since(known.unserved?));
            let last = match known.holder {
                Some((Holder::Node(ix), _)) => Some(ix),
                Some((Holder::Router(_), _)) | None => known.held_before,
            };
            let (group, step) = (name_hash(&group.config.name), Step::Unserved { ago, last });
            let moved = Moved { group, cause: Cause::Free, detail: Text::new(""), step };
            (ago >= MIN_OUTAGE).then(|| Entry::general(Payload::Moved(moved)))
        });
        out.extend(unserved.take(MAX_REPEATED_MOVES).map(|entry| Action::Send { to, entry }));
    }

    /// Another node knows longer than this one that no node holds a group.
    fn receive_unserved(
        &mut self,
        host: &Host,
        id: GroupId,
        since: Instant,
        last: Option<VoterIx>,
    ) {
        let known = self.groups.entry(id).or_default();
        if known.unserved.is_none_or(|own| own <= since) {
            return;
        }
        let last = last.filter(|last| last.index() < host.config().nodes.len());
        (known.unserved, known.held_before) = (Some(since), last.or(known.held_before));
    }

    /// Completes the moves whose cause is known by now, and sends them to the other nodes.
    fn finish_moves(
        &mut self,
        host: &Host,
        fencing: &Fencing,
        now: Instant,
        out: &mut Vec<Action>,
    ) {
        let all = &mut self.groups;
        let done = all.iter_mut().filter(|(_, known)| {
            known.pending.as_ref().is_some_and(|pending| now >= pending.until)
        });
        let done: Vec<_> = done
            .filter_map(|(id, known)| Some((*id, known.pending.take()?, known.given)))
            .collect();
        self.due = self.groups.values().filter_map(|k| Some(k.pending.as_ref()?.until)).min();
        for (id, pending, given) in done {
            let last = self.finished_move(host, fencing, now, id, pending, given);
            self.record_missed_move(host, fencing, now, id, last.from.as_deref(), out);
            let Some(group) = host.groups().get(&id) else { continue };
            let mark = name_hash(&group.config.name);
            if last.cause != Cause::Resumed {
                add_to_history(host, now, id, last.clone(), out);
            }
            if let Some(moved) = moved_message(host, now, mark, &last) {
                send_moved(host, moved, out);
            }
            self.groups.entry(id).or_default().last = Some(last);
        }
    }

    /// `holder` lost a group before it reported how it had got it. Records that move from what this
    /// node saw.
    fn record_missed_move(
        &mut self,
        host: &Host,
        fencing: &Fencing,
        now: Instant,
        id: GroupId,
        holder: Option<&str>,
        out: &mut Vec<Action>,
    ) {
        let (Some(holder), Some(known)) = (holder, self.groups.get(&id)) else { return };
        let seen = known.previous.filter(|(seen, _)| holder_name(host, *seen) == holder);
        let Some((_, since)) = seen else { return };
        // A holder that is still running reports the move itself.
        let goes_on =
            is_reachable(host, now, Some(holder)) && !has_restarted(host, since, Some(holder));
        if goes_on || known.last.as_ref().is_none_or(|last| last.to == holder) {
            return;
        }
        let from = known.last.as_ref().map(|last| last.to.clone());
        let is_silent = !is_reachable(host, now, from.as_deref())
            && from.as_ref().is_some_and(|from| *from != host.name());
        let (cause, detail) = if is_silent {
            silence_cause(host, fencing, from.as_deref(), since)
        } else {
            (Cause::Unknown, String::new())
        };
        let to = holder.to_owned();
        let last = Move { to, from, since, gap_ms: None, cause, detail, number: since.nanos() };
        self.groups.entry(id).or_default().last = Some(last.clone());
        add_to_history(host, now, id, last, out);
    }

    fn finished_move(
        &self,
        host: &Host,
        fencing: &Fencing,
        now: Instant,
        id: GroupId,
        pending: PendingMove,
        given: Option<(Instant, VoterIx, Moved)>,
    ) -> Move {
        let PendingMove {
            from, since, heard, gate_closed, unserved, mut cause, mut detail, ..
        } = pending;
        let before = host.node_ix(from.as_deref());
        let ended = unserved.unwrap_or(since);
        // The reason must come from the previous holder, and explain why its service ended.
        let is_said = |at: Instant, by: VoterIx| {
            ended <= at + REASON_AGE && before.is_none_or(|before| before == by)
        };
        let given = given.filter(|(at, by, _)| is_said(*at, *by));
        if matches!(cause, Cause::LeaseLost | Cause::HostSilent) {
            // A lease ends before its holder counts as silent. If the holder is reachable again,
            // its daemon may have crashed.
            cause = match is_reachable(host, now, from.as_deref()) {
                _ if from.is_none() => Cause::Free,
                false => Cause::HostSilent,
                true if has_restarted(host, since, from.as_deref()) => Cause::DaemonSilent,
                true => cause,
            };
        }
        if unserved.is_some() && matches!(cause, Cause::Free | Cause::GivenUp) {
            let is_lost = from.is_some() && !is_reachable(host, now, from.as_deref());
            (cause, detail) = if is_lost {
                silence_cause(host, fencing, from.as_deref(), ended)
            } else {
                (Cause::Free, String::new())
            };
        }
        let measured = host.groups().get(&id).and_then(|group| group.gap.last());
        let gap = if let Some((at, _, moved)) = given
            && let Step::Released { down } = moved.step
        {
            (cause, detail) = (moved.cause, moved.detail.as_str().to_owned());
            Some(measured.unwrap_or(since.since(at)) + down)
        } else {
            let is_silent = cause == Cause::HostSilent;
            if is_silent {
                (cause, detail) = silence_cause(host, fencing, from.as_deref(), since);
            }
            let mut ended = heard.filter(|_| is_silent);
            if cause == Cause::DaemonSilent {
                ended = gate_closed;
                if before.is_some_and(|node| announced_restart(host, node)) {
                    cause = Cause::RestartFailed;
                }
            }
            measured.or(ended.map(|at| since.since(at)))
        };
        // If no node has ever held the group, nobody has missed it.
        let is_first = self.groups.get(&id).is_none_or(|known| known.last.is_none());
        let outage = unserved.filter(|_| from.is_some() || !is_first).map(|at| since.since(at));
        let gap = gap.filter(|_| from.is_some()).max(outage);
        let gap_ms = gap.and_then(|gap| u64::try_from(gap.as_millis()).ok());
        let to = host.name().to_owned();
        Move { to, from, since, gap_ms, cause, detail, number: since.nanos() }
    }

    /// The moves of the groups that this node holds, for nodes that missed them.
    pub(super) fn moves(&self, host: &Host, now: Instant) -> impl Iterator<Item = Payload> {
        let held = self.groups.iter().filter(|(_, known)| known.held.is_some());
        let mut all: Vec<_> = held
            .filter_map(|(id, known)| Some((host.groups().get(id)?, known.last.as_ref()?)))
            .collect();
        all.sort_by_key(|(_, last)| std::cmp::Reverse(last.since));
        all.truncate(MAX_REPEATED_MOVES);
        let moved_message = |(group, last): (&Group, &Move)| {
            moved_message(host, now, name_hash(&group.config.name), last)
        };
        all.into_iter()
            .filter_map(moved_message)
            .map(Payload::Moved)
            .collect::<Vec<_>>()
            .into_iter()
    }

    pub(super) fn receive(
        &mut self,
        host: &Host,
        fencing: &Fencing,
        now: Instant,
        from: VoterIx,
        message: &Message,
        out: &mut Vec<Action>,
    ) {
        for entry in &message.entries {
            let Payload::Moved(moved) = entry.payload else { continue };
            let named =
                host.groups().iter().find(|(_, g)| name_hash(&g.config.name) == moved.group);
            let Some(id) = named.map(|(id, _)| *id) else { continue };
            let Some(to) = host.config().nodes.get(from.index()).map(|n| n.name.clone()) else {
                continue;
            };
            let known = self.groups.entry(id).or_default();
            let taken = match moved.step {
                Step::Taken(taken) => taken,
                Step::Released { .. } => {
                    known.given = Some((now, from, moved));
                    continue;
                }
                Step::Unserved { ago, last } => {
                    self.receive_unserved(host, id, now.before(ago), last);
                    continue;
                }
            };
            let is_known = |last: &Move| last.to == to && last.number == taken.number;
            if known.held.is_some() || known.last.as_ref().is_some_and(is_known) {
                continue;
            }
            let since = now.before(taken.ago);
            // A reason from before this move does not explain the next one.
            known.given = known.given.filter(|(at, ..)| *at > since);
            let holder = Holder::Node(from);
            if known.holder.is_none_or(|(known, _)| known != holder) {
                known.previous = known.holder;
            }
            known.holder = Some((holder, since));
            let before = taken.from.and_then(|v| host.config().nodes.get(v.index()));
            let before = before.map(|node| node.name.clone());
            self.record_missed_move(host, fencing, now, id, before.as_deref(), out);
            let last = Move {
                to,
                from: before,
                since,
                gap_ms: taken.gap.and_then(|gap| u64::try_from(gap.as_millis()).ok()),
                cause: moved.cause,
                detail: moved.detail.as_str().to_owned(),
                number: taken.number,
            };
            self.groups.entry(id).or_default().last = Some(last.clone());
            if last.cause != Cause::Resumed {
                add_to_history(host, now, id, last, out);
            }
        }
    }
}

fn holder_name(host: &Host, holder: Holder) -> String {
    match holder {
        Holder::Node(ix) => host.config().nodes.get(ix.index()).map(|n| n.name.clone()),
        Holder::Router(ip) => Some(ip.to_string()),
    }
    .unwrap_or_default()
}

fn send_moved(host: &Host, moved: Moved, out: &mut Vec<Action>) {
    let entry = Entry::general(Payload::Moved(moved));
    out.extend(host.others().map(|to| Action::Send { to, entry }));
}

/// Whether vipd on a node was restarted after the node had lost a group at `since`.
fn has_restarted(host: &Host, since: Instant, node: Option<&str>) -> bool {
    let ix = host.node_ix(node);
    let peer = ix.zip(host.lease()).and_then(|(ix, lease)| lease.peers().get(ix.index()));
    peer.and_then(super::lease::Peer::started).is_some_and(|at| at + REASON_AGE > since)
}

/// Whether vipd was being restarted on a node when it last held a group.
fn announced_restart(host: &Host, node: VoterIx) -> bool {
    let peer = host.lease().and_then(|lease| lease.peers().get(node.index()));
    peer.is_some_and(super::lease::Peer::announced_restart)
}

/// Whether a node is heard as a voter.
fn is_reachable(host: &Host, now: Instant, node: Option<&str>) -> bool {
    let voter = host.node_ix(node);
    let lease = host.lease();
    lease.zip(voter).is_some_and(|(lease, voter)| lease.is_alive(now, voter))
}

/// Why a node that held a group until `since` is silent, with details.
fn silence_cause(
    host: &Host,
    fencing: &Fencing,
    node: Option<&str>,
    since: Instant,
) -> (Cause, String) {
    let phase = host.node_ix(node).and_then(|ix| fencing.phase(ix));
    if let Some(Phase::Down { proof, .. }) = phase {
        return (Cause::Fenced, proof.words().to_owned());
    }
    // Since then this node probes its hardware address. The kernel answers that even if vipd
    // does not run.
    let peer = host.peers.iter().filter(|peer| Some(&*peer.name) == node);
    let mut answers = peer.filter_map(|peer| peer.answered);
    let is_on = answers.any(|at| at > since);
    (if is_on { Cause::DaemonSilent } else { Cause::HostSilent }, String::new())
}

/// Adds a move to this node's events.
fn add_to_history(host: &Host, now: Instant, id: GroupId, last: Move, out: &mut Vec<Action>) {
    let Some(group) = host.groups().get(&id).map(|g| g.config.name.clone()) else { return };
    let ago = Some(now.since(last.since)).filter(|ago| *ago >= RECENT);
    let note = Note::new(now, message::Group::Moved { last: &last, ago });
    out.push(Action::Note(Note { group: Some(group), moved: Some(Box::new(last)), ..note }));
}

fn moved_message(host: &Host, now: Instant, group: u64, last: &Move) -> Option<Moved> {
    let from = host.node_ix(last.from.as_deref());
    let taken = Taken {
        number: last.number,
        ago: now.since(last.since),
        from,
        gap: last.gap_ms.map(Duration::from_millis),
    };
    let detail = Text::<LONGEST_DETAIL>::new(&last.detail);
    let is_ours = last.to == host.name();
    is_ours.then_some(Moved { group, cause: last.cause, detail, step: Step::Taken(taken) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::with_nodes;

    #[test]
    fn the_holders_are_the_same_hosts_after_a_reload_with_another_order() {
        let (old, new) = (with_nodes(&["a", "b", "c"]), with_nodes(&["c", "a"]));
        let seen = |node| Some((Holder::Node(VoterIx(node)), Instant::BOOT));
        let mut known = GroupHistory { holder: seen(0), previous: seen(2), ..Default::default() };
        known.renumber(&old, &new);
        assert_eq!((known.holder, known.previous), (seen(1), seen(0)));
        known.previous = seen(0);
        known.renumber(&new, &with_nodes(&["a", "b"]));
        assert_eq!(
            (known.holder, known.previous),
            (seen(0), None),
            "c is not in the file any more"
        );
    }
}
