//! Connects groups without a lease to the channel.

use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::range::{EVERY_GROUP, GroupRange, range_of};
use vipd_formats::types::{GroupId, Instant, VoterIx};
use vipd_formats::wire::peer::intent::Intent;
use vipd_formats::wire::peer::pair::PairEntry;
use vipd_formats::wire::peer::{Message, Payload};

use crate::controllers::lease::refused::RefusedVoters;
use crate::host::Host;
use crate::host::contacts::Contact;
use crate::parts::pair::SILENCE;

/// How often a node sends the states of its groups.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Pairs {
    /// `None` if no group follows the rules for pairs.
    round_at: Option<Instant>,
}

impl Pairs {
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.round_at
    }

    /// Passes the entries of a message to their groups. Returns these groups.
    pub(crate) fn receive(
        host: &mut Host,
        now: Instant,
        from: VoterIx,
        message: &Message,
        out: &mut Vec<Action>,
    ) -> GroupRange {
        let mut touched = range_of([].iter());
        for entry in &message.entries {
            let Some(id) = receive_entry(host, now, from, entry.payload, out) else { continue };
            touched = id.min(*touched.start())..=id.max(*touched.end());
        }
        touched
    }

    /// Lets all groups repeat their states, if that is due. Returns whether it was.
    pub(crate) fn begin_round(
        &mut self,
        host: &mut Host,
        refused: &RefusedVoters,
        now: Instant,
    ) -> bool {
        if self.round_at.take_if(|at| now >= *at).is_none() {
            return false;
        }
        for node in host.others() {
            let is_steady = |c: Contact| c.is_running(now) && c.last >= c.since + SILENCE;
            let last = host.contacts.of(node).filter(|c| is_steady(*c)).map(|c| c.last);
            if let Some(at) = last.or(refused.get(now, node).map(|_| now)) {
                host.groups_mut(&EVERY_GROUP)
                    .for_each(|group| group.pair.expect_state_of(at, node));
            }
        }
        host.groups_mut(&EVERY_GROUP).for_each(|group| group.repeat_state(INTERVAL));
        true
    }

    /// Sends the states that are due. Returns whether a group waits for the client probe.
    pub(crate) fn send(
        &mut self,
        host: &mut Host,
        now: Instant,
        touched: &GroupRange,
        out: &mut Vec<Action>,
    ) -> bool {
        let mut needs_probe = false;
        for group in host.groups_mut(touched) {
            group.send_to_peers(now, out);
            needs_probe |= group.pair.take_probe_request();
            if !group.pair.peers().is_empty() {
                self.round_at.get_or_insert(now.next_multiple(INTERVAL));
            }
        }
        needs_probe
    }
}

/// Passes a state, an order or an intent to its group. Returns that group if it may have changed.
fn receive_entry(
    host: &mut Host,
    now: Instant,
    from: VoterIx,
    payload: Payload,
    out: &mut Vec<Action>,
) -> Option<GroupId> {
    let (Payload::Pair(PairEntry { group: hash, .. })
    | Payload::Intent(Intent { group: hash, .. })) = payload
    else {
        return None;
    };
    let (groups, mut out) = host.groups_and_out(out);
    let group =
        groups.values_mut().find(|group| group.pair.is_named(hash) && !group.is_retired())?;

    if let Payload::Pair(entry) = payload {
        group.receive_pair(now, from, entry.content, &mut out);
    } else if let Payload::Intent(intent) = payload
        && group.pair.set_intent_of(now, from, Some(intent))
    {
        group.settle(now, &mut out);
    } else {
        return None;
    }
    Some(group.id)
}
