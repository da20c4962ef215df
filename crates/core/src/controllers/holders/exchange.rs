//! Tells the other nodes about moves, and takes their reports.

use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::status::moves::Move;
use vipd_formats::types::{GroupId, Instant, VoterIx};
use vipd_formats::wire::peer::decisions::Text;
use vipd_formats::wire::peer::moved::{Cause, LONGEST_DETAIL, Moved, Step, Taken};
use vipd_formats::wire::peer::{Entry, Message, Payload, name_hash};

use crate::controllers::fencing::Fencing;
use crate::group::Group;
use crate::host::Host;

use super::{Holder, Holders, MIN_OUTAGE, add_to_history, with_hold_time};

/// A move that is reported later than this is shown with its age.
pub(super) const RECENT: Duration = Duration::from_secs(10);

/// How many of the latest moves are repeated to the other nodes.
const MAX_REPEATED_MOVES: usize = 24;

pub(super) fn send_moved(host: &Host, moved: Moved, out: &mut Vec<Action>) {
    let entry = Entry::general(Payload::Moved(moved));
    out.extend(host.others().map(|to| Action::Send { to, entry }));
}

pub(super) fn moved_message(host: &Host, now: Instant, group: u64, last: &Move) -> Option<Moved> {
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

impl Holders {
    /// Tells another node, which may have just started, since when no node has held each group.
    pub(crate) fn tell_unserved(
        &self,
        host: &Host,
        now: Instant,
        to: VoterIx,
        out: &mut Vec<Action>,
    ) {
        let unserved = self.groups.iter().filter_map(|(id, known)| {
            let (group, since) = (host.groups().get(id)?, known.unserved?);
            // The lease of a dead holder outlasts its service.
            let last_sign = known.signs.answered.map(|at| at.max(known.signs.heard.unwrap_or(at)));
            let ago = now.since(last_sign.unwrap_or(since).min(since));
            let last = match known.holder {
                Some((Holder::Node(ix), _)) => Some(ix),
                Some((Holder::Router(_), _)) | None => known.held_before,
            };
            let (group, step) = (name_hash(&group.config.name), Step::Unserved { ago, last });
            let moved = Moved { group, cause: Cause::Free, detail: Text::new(""), step };
            (now >= since + MIN_OUTAGE).then(|| Entry::general(Payload::Moved(moved)))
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

    /// The moves of the groups that this node holds, for nodes that missed them.
    pub(crate) fn moves(&self, host: &Host, now: Instant) -> impl Iterator<Item = Payload> {
        // While a move is pending, the last one is about an earlier time as the holder.
        let held =
            self.groups.iter().filter(|(_, known)| known.held.is_some() && known.pending.is_none());
        let mut all: Vec<_> = held
            .filter_map(|(id, known)| Some((host.groups().get(id)?, known.last.as_ref()?)))
            // After a pause, the lease may have ended earlier in this very step.
            .filter(|(group, _)| group.is_active())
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

    pub(crate) fn receive(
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
                hold_time_ms: None,
                cause: moved.cause,
                detail: moved.detail.as_str().to_owned(),
                number: taken.number,
            };
            let last = with_hold_time(host, id, last);
            self.groups.entry(id).or_default().last = Some(last.clone());
            if last.cause != Cause::Resumed {
                add_to_history(host, now, id, last, out);
            }
        }
    }
}
