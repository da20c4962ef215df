//! Finds out why a group moved, and how long nobody served it.

use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::fencing::Phase;
use vipd_data::status::moves::Move;
use vipd_formats::types::{GateId, GroupId, Instant, Priority, VoterIx};
use vipd_formats::wire::peer::health::ProxyState;
use vipd_formats::wire::peer::moved::{Cause, Moved, Step};
use vipd_formats::wire::peer::name_hash;

use crate::controllers::fencing::Fencing;
use crate::host::Host;

use super::exchange::{moved_message, send_moved};
use super::{
    Holder, Holders, LastSigns, PendingMove, REASON_AGE, add_to_history, holder_name,
    with_hold_time,
};

/// Whether vipd on a node was restarted after the node had lost a group at `since`.
fn has_restarted(host: &Host, since: Instant, node: Option<&str>) -> bool {
    let ix = host.node_ix(node);
    let peer = ix.zip(host.lease()).and_then(|(ix, lease)| lease.peers().get(ix.index()));
    peer.and_then(crate::parts::lease::Peer::started).is_some_and(|at| at + REASON_AGE > since)
}

pub(super) fn gate_of(host: &Host, node: VoterIx) -> Option<GateId> {
    host.lease()?.peers().get(node.index())?.head()?.gate
}

/// Whether a node has booted since it gave these signs.
fn has_booted(host: &Host, node: Option<VoterIx>, signs: LastSigns) -> bool {
    let gates = signs.gate.zip(node.and_then(|node| gate_of(host, node)));
    gates.is_some_and(|(old, new)| old != new)
}

/// An address that works answers the client probe at least this often.
const PROBE_PAUSE: Duration = Duration::from_millis(1300);
/// A holder whose fault began so soon after its takeover has probably served nobody.
const FIRST_CHECKS: Duration = Duration::from_secs(2);

/// Whether vipd was being restarted on a node when it last held a group.
fn announced_restart(host: &Host, node: VoterIx) -> bool {
    let peer = host.lease().and_then(|lease| lease.peers().get(node.index()));
    peer.is_some_and(crate::parts::lease::Peer::announced_restart)
}

/// When a network returns, a host answers ARP at once. Its vipd is heard within this time.
const RETURN_TIME: Duration = Duration::from_millis(500);

/// Whether vipd on a node was heard after `since`.
fn is_heard_since(host: &Host, since: Instant, node: Option<&str>) -> bool {
    let voter = host.lease().zip(host.node_ix(node));
    let peers = host.peers.iter().filter(|peer| Some(&*peer.name) == node);
    let paired =
        host.groups().values().filter_map(|group| group.pair.heard_at(host.node_ix(node)?));
    let adverts = peers.filter_map(|peer| peer.last_advert).chain(paired);
    adverts.chain(voter.and_then(|(lease, voter)| lease.heard_at(voter))).any(|at| at > since)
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
    if answers.any(|at| at > since) && !is_heard_since(host, since, node) {
        return (Cause::DaemonSilent, String::new());
    }
    // After a cold start, nobody has seen how it ended.
    let voter = host.node_ix(node).zip(host.lease());
    let was_heard = voter.is_none_or(|(voter, lease)| lease.was_heard(voter));
    (Cause::HostSilent, if was_heard { "" } else { "or was shut down" }.to_owned())
}

/// A lease ends before its holder counts as silent, so the cause that was `assumed` at the takeover is
/// checked later. If the holder is heard again, its daemon may have crashed.
fn cause_of_expiry(
    host: &Host,
    now: Instant,
    since: Instant,
    from: Option<&str>,
    assumed: Cause,
) -> Cause {
    if from.is_none() {
        Cause::Free
    } else if !is_reachable(host, now, from) || !is_heard_since(host, since, from) {
        Cause::HostSilent
    } else if has_restarted(host, since, from) {
        Cause::DaemonSilent
    } else {
        assumed
    }
}

/// Why and when the service of a holder ended whose host answers, while its vipd does not.
fn end_of_daemon(
    host: &Host,
    node: Option<VoterIx>,
    pending: &PendingMove,
) -> (Cause, String, Option<Instant>) {
    let PendingMove { heard, gate_closed, signs, .. } = *pending;
    if node.is_some_and(|node| announced_restart(host, node)) {
        return (Cause::RestartFailed, String::new(), gate_closed);
    }

    // If only vipd had ended, the address would have answered until the gate closed.
    if signs.answered.is_some_and(|at| Some(at + PROBE_PAUSE) < gate_closed) {
        let detail = "fell silent; the host answers again, but its vipd does not".to_owned();
        return (Cause::DaemonSilent, detail, signs.heard.or(heard).max(signs.answered));
    }
    (Cause::DaemonSilent, String::new(), gate_closed)
}

impl Holders {
    /// Completes the moves whose cause is known by now, and sends them to the other nodes.
    pub(super) fn finish_moves(
        &mut self,
        host: &Host,
        fencing: &Fencing,
        now: Instant,
        out: &mut Vec<Action>,
    ) {
        for known in self.groups.values_mut().filter(|known| known.held.is_some()) {
            if let Some(pending) = &mut known.pending
                && now >= pending.until
                && !pending.is_extended
                && matches!(pending.cause, Cause::HostSilent | Cause::LeaseLost)
                && silence_cause(host, fencing, pending.from.as_deref(), pending.since).0
                    == Cause::DaemonSilent
            {
                (pending.until, pending.is_extended) = (now + RETURN_TIME, true);
            }
        }
        let all = &mut self.groups;
        let done = all.iter_mut().filter(|(_, known)| {
            known.pending.as_ref().is_some_and(|pending| now >= pending.until)
        });
        let done: Vec<_> = done
            .filter_map(|(id, known)| Some((*id, known.pending.take()?, known.given)))
            .collect();
        self.due = self.groups.values().filter_map(|k| Some(k.pending.as_ref()?.until)).min();
        for (id, pending, given) in done {
            let last = self.finished_move(host, fencing, now, id, &pending, given);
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
    pub(super) fn record_missed_move(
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
        // A move to another router was recorded at its first advert.
        let Some((Holder::Node(_), since)) = seen else { return };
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
        let last = Move {
            to,
            from,
            since,
            gap_ms: None,
            hold_time_ms: None,
            cause,
            detail,
            number: since.nanos(),
        };
        self.groups.entry(id).or_default().last = Some(last.clone());
        add_to_history(host, now, id, last, out);
    }

    fn finished_move(
        &self,
        host: &Host,
        fencing: &Fencing,
        now: Instant,
        id: GroupId,
        pending: &PendingMove,
        given: Option<(Instant, VoterIx, Moved)>,
    ) -> Move {
        let PendingMove { since, heard, unserved, signs, mut cause, .. } = *pending;
        let (from, mut detail) = (pending.from.clone(), pending.detail.clone());
        let before = host.node_ix(from.as_deref());
        let ended = unserved.unwrap_or(since);
        // The reason must come from the previous holder, and explain why its service ended.
        let is_said = |at: Instant, by: VoterIx| {
            ended <= at + REASON_AGE && before.is_none_or(|before| before == by)
        };
        let mut given = given.filter(|(at, by, _)| is_said(*at, *by));
        if matches!(cause, Cause::LeaseLost | Cause::HostSilent) {
            // A VRRP holder that returns and gives way has a reason, too, but not that of this move.
            given.take_if(|(_, _, moved)| moved.cause == Cause::Preferred);
            cause = cause_of_expiry(host, now, since, from.as_deref(), cause);
        }
        if unserved.is_some() && matches!(cause, Cause::Free | Cause::GivenUp) {
            let is_lost = from.is_some() && !is_reachable(host, now, from.as_deref());
            (cause, detail) = if is_lost {
                silence_cause(host, fencing, from.as_deref(), ended)
            } else {
                (Cause::Free, String::new())
            };
        }
        let measured = host.groups().get(&id).and_then(|group| group.addresses.gap.last());
        let gap = if let Some((at, _, moved)) = given
            && let Step::Released { down } = moved.step
        {
            (cause, detail) = (moved.cause, moved.detail.as_str().to_owned());
            Some(measured.unwrap_or(since.since(at)) + down)
        } else if has_booted(host, before, signs) {
            (cause, detail) = (Cause::HostSilent, "and has booted since".to_owned());
            signs.heard.max(signs.answered).map(|at| since.since(at))
        } else {
            let is_silent = cause == Cause::HostSilent;
            if is_silent {
                (cause, detail) = silence_cause(host, fencing, from.as_deref(), since);
            }
            let mut ended = heard.filter(|_| is_silent);
            if cause == Cause::DaemonSilent {
                (cause, detail, ended) = end_of_daemon(host, before, pending);
            }
            measured.or(ended.map(|at| since.since(at)))
        };
        // A holder that was paused or cut off may have served nobody since its last renewal.
        let lapsed = if cause == Cause::LeaseLost { pending.renewed.or(heard) } else { None };
        let gap = gap.max(lapsed.map(|at| since.since(at)));
        // If no node has ever held the group, nobody has missed it.
        let is_first = self.groups.get(&id).is_none_or(|known| known.last.is_none());
        let outage = unserved.filter(|_| from.is_some() || !is_first).map(|at| since.since(at));
        let gap = gap.filter(|_| from.is_some()).max(outage);
        let is_whole = !pending.is_cold_start && !self.had_begun_earlier(host, id, given);
        let gap_ms =
            if is_whole { gap.and_then(|gap| gap_of_clients(host, id, since, gap)) } else { None };
        let to = host.name().to_owned();
        let number = since.nanos();
        let moved = Move { to, from, since, gap_ms, hold_time_ms: None, cause, detail, number };
        with_hold_time(host, id, moved)
    }

    /// Whether the outage is older than all that this move shows of it.
    fn had_begun_earlier(
        &self,
        host: &Host,
        id: GroupId,
        given: Option<(Instant, VoterIx, Moved)>,
    ) -> bool {
        let Some((at, _, Moved { step: Step::Released { down }, .. })) = given else {
            // A holder that vanished may have been unable to serve before.
            let mut adverts =
                host.groups().get(&id).into_iter().flat_map(|group| group.router.elections());
            return adverts.any(|election| {
                election.heard.is_some_and(|last| last.priority == Priority::LEAST)
            });
        };

        let last = self.groups.get(&id).and_then(|known| known.last.as_ref());
        !down.is_zero()
            && last.is_some_and(|last| {
                last.is_failover() && at.before(down) < last.since + FIRST_CHECKS
            })
    }
}

/// The gap of the service in milliseconds, if that of the address ended at `since`. It is not known while
/// this host cannot serve, nor if clients also wait for a cloud: the event `attached` has that time.
fn gap_of_clients(host: &Host, id: GroupId, since: Instant, mut gap: Duration) -> Option<u64> {
    let group = host.groups().get(&id)?;
    let has_other_addresses = group.router.anomalies.list.recent(since).is_some();
    if group.config.attach.is_some() || !group.is_fit() || has_other_addresses {
        return None;
    }

    if let Some(proxy) = &group.proxy {
        if proxy.state().kind() != ProxyState::Running {
            return None;
        }
        gap += proxy.since().since(since);
    }
    u64::try_from(gap.as_millis()).ok()
}
