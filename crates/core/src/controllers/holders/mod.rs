//! Which node holds each group, since when, and why the group moved there.
//!
//! A node that gives up a group sends the reason. The node that takes the group sends the complete
//! move to all others. So every node has the same history, and a node that was away receives the
//! last moves later.

mod causes;
mod exchange;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::range::{GroupRange, within};
use vipd_data::message;
use vipd_data::status::moves::{Move, PastMove};
use vipd_data::status::{Note, PeerKind};
use vipd_formats::config::{Config, Lease};
use vipd_formats::types::{FilePlace, GateId, GroupId, Instant, VoterIx};
use vipd_formats::wire::peer::decisions::Text;
use vipd_formats::wire::peer::moved::{Cause, Moved, Step};
use vipd_formats::wire::peer::name_hash;

use crate::controllers::fencing::Fencing;
use crate::group::Group;
use crate::host::Host;
use crate::parts::addresses::links::peer::Peer;
use crate::parts::vrrp::router::GATE_INTERVALS;

use exchange::{RECENT, send_moved};

/// How much later than its votes the last holder's reason may arrive.
const REASON_DELAY: Duration = Duration::from_millis(50);
/// The time it takes at least to find out whether a silent holder's host still answers.
const MIN_PROBE_TIME: Duration = Duration::from_secs(1);
/// A reason explains a move only if it is at most this much older than the move.
const REASON_AGE: Duration = Duration::from_secs(5);
/// If no node held a group for longer than this, that was an outage and not a part of a move.
const MIN_OUTAGE: Duration = Duration::from_secs(1);

/// The holders of all groups, by group id.
#[derive(Debug, Default)]
pub(crate) struct Holders {
    groups: BTreeMap<GroupId, GroupHistory>,
    /// When the next pending move is completed.
    due: Option<Instant>,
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
    signs: LastSigns,
    /// The history on the disk had a move when this run began.
    was_served_before: bool,
}

/// The last signs that another node served a group. They outlast its return, which voids its reports.
#[derive(Clone, Copy, Debug, Default)]
struct LastSigns {
    /// When it was heard as the holder of the lease, and its gate, which is new after each boot.
    heard: Option<Instant>,
    gate: Option<GateId>,
    /// When an address of the group answered the client probe.
    answered: Option<Instant>,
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
    /// When it had last renewed its lease, if that has lapsed.
    renewed: Option<Instant>,
    /// Since when no node had held the group, if that was long ago.
    unserved: Option<Instant>,
    signs: LastSigns,
    /// Whether no node that runs has seen the last holder, nor the end of its service.
    is_cold_start: bool,
    cause: Cause,
    detail: String,
    until: Instant,
    /// Whether the last holder's daemon has had more time to be heard.
    is_extended: bool,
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
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    pub(crate) fn restore(&mut self, host: &Host, now: Instant, past: &[PastMove]) {
        for PastMove { group, ago, last } in past {
            let known = host.groups().iter().find(|(_, g)| g.config.name == *group);
            if let Some((id, _)) = known {
                let last = Move { since: now.before(*ago), ..last.clone() };
                let known = self.groups.entry(*id).or_default();
                (known.last, known.was_served_before) = (Some(last), true);
            }
        }
    }

    pub(crate) fn was_served_before(&self, id: GroupId) -> bool {
        self.groups.get(&id).is_some_and(|known| known.was_served_before)
    }

    /// Adapts the holders to a new configuration, which may have other nodes and groups.
    pub(crate) fn renumber(&mut self, host: &Host, old: &Config) {
        self.groups.retain(|id, _| host.groups().contains_key(id));
        for (id, known) in &mut self.groups {
            known.renumber(old, host.config());
            // Only a lease keeps these up to date.
            if !host.groups()[id].is_leased() {
                known.unserved = None;
                known.signs = LastSigns::default();
            }
        }
    }

    /// Another node reports that it holds a group by lease.
    pub(crate) fn record_holder(
        &mut self,
        host: &Host,
        now: Instant,
        id: GroupId,
        holder: VoterIx,
    ) {
        let known = self.groups.entry(id).or_default();
        if let Some(node) = host.config().nodes.get(holder.index()) {
            known.record_holder(now, Holder::Node(holder), &node.name);
            if let Some(lease) = host.lease() {
                known.signs.heard = lease.heard_at(holder);
                known.signs.gate = causes::gate_of(host, holder);
            }
            // It has got its lease back, so the lapse explains no later move.
            known.given.take_if(|(at, by, moved)| {
                *by == holder && *at < now && moved.cause == Cause::LeaseLost
            });
        }
    }

    /// An address of a group has answered the client probe.
    pub(crate) fn record_answer(&mut self, now: Instant, id: GroupId) {
        self.groups.entry(id).or_default().signs.answered = Some(now);
    }

    /// The last holder of a group, if that is another node.
    pub(crate) fn last_holder<'a>(&self, host: &'a Host, id: GroupId) -> Option<&'a str> {
        match self.groups.get(&id)?.holder?.0 {
            Holder::Node(ix) if ix != host.me() => Some(&host.config().nodes.get(ix.index())?.name),
            Holder::Node(_) | Holder::Router(_) => None,
        }
    }

    /// When the last holder of a group was first seen as that.
    pub(crate) fn holder_since(&self, id: GroupId) -> Option<Instant> {
        Some(self.groups.get(&id)?.holder?.1)
    }

    /// Since when `holder` has a group, and its move there.
    pub(crate) fn served(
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
    pub(crate) fn update(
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
            let successor = heard.filter(|_| is_new && !is_claim);
            if known.held != held || successor.is_some() {
                changed.push((*id, known.held, held, successor));
            }
        }
        for (id, before, held, successor) in changed {
            if before != held {
                self.groups.entry(id).or_default().held = held;
                match held {
                    Some(since) => self.record_takeover(host, fencing, now, id, since, out),
                    None => self.record_release(host, fencing, now, id, before, out),
                }
            }
            self.record_other_router(host, now, id, successor, out);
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
            Some(group) if was_here => group.lifecycle.why().cause(),
            Some(_) | None => (Cause::Unknown, String::new()),
        };
        let from = before.map(|(holder, _)| holder_name(host, holder));
        let last = Move {
            to: name,
            from,
            since: now,
            gap_ms: None,
            hold_time_ms: None,
            cause,
            detail,
            number: 0,
        };
        add_to_history(host, now, id, last, out);
    }

    /// The kernel of the last holder stopped serving a group at `at`, if only vipd had ended there.
    pub(crate) fn record_closed_gate(&mut self, id: GroupId, at: Instant) {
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
        let (cause, detail) = group.lifecycle.why().cause();
        let name = host.name();
        let known = self.groups.entry(id).or_default();
        let (gate_closed, signs) = (known.gate_closed.take(), std::mem::take(&mut known.signs));
        let is_outage = |at: &Instant| cause != Cause::Resumed && since >= *at + MIN_OUTAGE;
        let unserved = known.unserved.take().filter(|at| group.is_leased() && is_outage(at));
        let previous = known.holder.replace((me, since));
        known.previous = previous.filter(|(holder, _)| *holder != me).or(known.previous);
        let is_cold_start = previous.is_none() && known.held_before.is_none();

        // A reason explains only one move.
        let last = previous.map_or(Instant::BOOT, |(_, since)| since);
        known.given = known.given.filter(|(at, ..)| *at >= last);
        let before = previous.map(|(holder, _)| holder);
        let goes_on = cause == Cause::Resumed || group.lifecycle.is_regained();
        if goes_on && known.last.as_ref().is_some_and(|last| last.to == *name) {
            return;
        }

        let before = before.filter(|holder| *holder != me && cause != Cause::Free);
        let heard = match before {
            Some(Holder::Node(ix)) => {
                host.lease().filter(|_| group.is_leased()).and_then(|lease| lease.heard_at(ix))
            }
            Some(Holder::Router(_)) | None => None,
        };
        let advert = group.router.last_advert().filter(|_| before.is_some());
        let gate_closed = gate_closed.or_else(|| {
            let open = GATE_INTERVALS * group.config.interval.duration();
            advert.filter(|_| !group.is_leased()).map(|at| at + Lease::gate_share(open))
        });
        let heard = heard.or(advert);
        let is_free = matches!(cause, Cause::Free | Cause::Resumed) && unserved.is_none();
        let recorded = || self.recorded_holder(host, id).filter(|last| last != name && !is_free);
        let from = before.map(|holder| holder_name(host, holder)).or_else(recorded);

        let until = since + time_to_learn_cause(group, cause);
        let lapsed = host.lease().zip(host.place(id)).and_then(|(l, place)| l.lapsed_holder(place));
        let pending = PendingMove {
            from,
            since,
            heard,
            gate_closed,
            renewed: lapsed.map(|(_, at)| at),
            unserved,
            signs,
            is_cold_start,
            cause,
            detail,
            until,
            is_extended: false,
        };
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
        let (cause, detail) = group.lifecycle.why().cause();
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
}

/// How long the new holder waits before it says why a group has moved.
fn time_to_learn_cause(group: &Group, assumed: Cause) -> Duration {
    if matches!(assumed, Cause::Free | Cause::Resumed) {
        return Duration::ZERO;
    }
    if !matches!(assumed, Cause::HostSilent | Cause::LeaseLost) {
        return REASON_DELAY;
    }

    // Without a lease, only missing adverts show that a holder is silent.
    let adverts = if group.is_leased() { Duration::ZERO } else { group.config.interval.duration() };
    MIN_PROBE_TIME.max(4 * adverts)
}

fn holder_name(host: &Host, holder: Holder) -> String {
    match holder {
        Holder::Node(ix) => host.config().nodes.get(ix.index()).map(|n| n.name.clone()),
        Holder::Router(ip) => Some(ip.to_string()),
    }
    .unwrap_or_default()
}

/// Puts the hold time of BGP in place of a shorter gap, if the last holder could not withdraw its
/// route and routers may still prefer it. The times of a routing daemon are unknown, and so is its gap.
fn with_hold_time(host: &Host, id: GroupId, moved: Move) -> Move {
    let is_dead = matches!(
        moved.cause,
        Cause::HostSilent | Cause::DaemonSilent | Cause::Fenced | Cause::RestartFailed
    );
    let Some(group) = host.groups().get(&id).filter(|_| is_dead) else { return moved };
    if host.config().has_routing_daemon(&group.config) {
        return Move { gap_ms: None, ..moved };
    }
    if !group.config.bgp {
        return moved;
    }
    let nodes = host.node_ix(moved.from.as_deref()).zip(host.node_ix(Some(&moved.to)));
    let wait = nodes.and_then(|(old, new)| host.config().bgp_wait(old.index(), new.index()));
    let hold_time_ms = wait.and_then(|wait| u64::try_from(wait.as_millis()).ok());
    if hold_time_ms > moved.gap_ms { Move { gap_ms: None, hold_time_ms, ..moved } } else { moved }
}

/// Adds a move to this node's events.
fn add_to_history(host: &Host, now: Instant, id: GroupId, last: Move, out: &mut Vec<Action>) {
    let Some(group) = host.groups().get(&id).map(|g| g.config.name.clone()) else { return };
    let ago = Some(now.since(last.since)).filter(|ago| *ago >= RECENT);
    let note = Note::new(now, message::Group::Moved { last: &last, ago });
    out.push(Action::Note(Note { group: Some(group), moved: Some(Box::new(last)), ..note }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::with_nodes;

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
