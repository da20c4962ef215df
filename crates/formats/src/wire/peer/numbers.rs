//! Messages refer to voters by their position in the sender's file. The receiver may have another
//! file, so it replaces these numbers by its own.

use super::drain::{DrainContent, DrainEntry};
use super::moved::Step;
use super::{Denial, Message, Payload, Report, Unresolved};
use crate::types::{VoterIx, Voters};

impl Message {
    /// Replaces the number of each voter; `numbers` has the new ones, or is empty if all stay.
    /// Voters that this host does not know become [`VoterIx::UNKNOWN`], or leave their set.
    pub fn renumber(&mut self, numbers: &[VoterIx]) {
        if numbers.is_empty() {
            return;
        }
        let one = |voter: &mut VoterIx| {
            *voter = numbers.get(voter.index()).copied().unwrap_or(VoterIx::UNKNOWN);
        };
        let set = |voters: &mut Voters| {
            let known = voters.iter().filter_map(|voter| numbers.get(voter.index()));
            *voters = known.fold(Voters::NONE, |all, voter| all.with(*voter));
        };
        set(&mut self.head.heard);
        for entry in &mut self.entries {
            match &mut entry.payload {
                Payload::Release { successor: Some(voter), .. }
                | Payload::Fenced { node: voter, .. }
                | Payload::ConfirmedOff { node: voter }
                | Payload::PowerGoal { node: voter, .. }
                | Payload::FencingNote { node: voter, .. }
                | Payload::Move { to: voter }
                | Payload::Deny {
                    why:
                        Denial::Held { by: voter, .. }
                        | Denial::Reserved { to: voter }
                        | Denial::Unresolved { node: voter },
                    ..
                } => one(voter),
                Payload::Decision(decision) => one(&mut decision.origin),
                Payload::Moved(moved) => match &mut moved.step {
                    Step::Taken(taken) => taken.from.iter_mut().for_each(one),
                    Step::Unserved { last, .. } => last.iter_mut().for_each(one),
                    Step::Released { .. } => {}
                },
                Payload::Drain(DrainEntry { content: DrainContent::Order(order), .. }) => {
                    set(&mut order.successors);
                }
                Payload::Unresolved(unresolved) => set(&mut unresolved.nodes),
                Payload::Report(Report { vote, unresolved, .. }) => {
                    vote.iter_mut().map(|(voter, _)| voter).for_each(one);
                    if let Some(Unresolved { nodes, .. }) = unresolved {
                        set(nodes);
                    }
                }
                Payload::Request { .. }
                | Payload::Grant { .. }
                | Payload::Deny { .. }
                | Payload::Release { successor: None, .. }
                | Payload::Stopped
                | Payload::ConfigHash { .. }
                | Payload::DecisionsHash { .. }
                | Payload::ProxyHealth(_)
                | Payload::CheckHealth(_)
                | Payload::Drill
                | Payload::ListQuery
                | Payload::Addresses(_)
                | Payload::Lend
                | Payload::Borrowed
                | Payload::Restarting
                | Payload::LongRestarts
                | Payload::AdvertSource(_)
                | Payload::ClientProbe(_)
                | Payload::Hiccup { .. }
                | Payload::Pair(_)
                | Payload::Drain(_)
                | Payload::Intent(_)
                | Payload::Notice(_)
                | Payload::Offer(_)
                | Payload::FencingTurn { .. } => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::decisions::Text;
    use super::super::moved::{Cause, Moved};
    use super::super::{Entry, Head};
    use super::*;
    use crate::types::{Digest, Instant};

    fn unserved(last: VoterIx) -> Message {
        let head = Head {
            active: Digest(0),
            next: Digest(0),
            file: 0,
            votes: true,
            heard: Voters::NONE,
            clock: Instant::BOOT,
            gate: None,
            watchdog: None,
        };
        let step = Step::Unserved { ago: Duration::ZERO, last: Some(last) };
        let moved = Moved { group: 1, cause: Cause::Free, detail: Text::new(""), step };
        Message { head, entries: vec![Entry::general(Payload::Moved(moved))] }
    }

    #[test]
    fn the_last_holder_of_an_unserved_group_is_renumbered() {
        // The receiver's file no longer has the sender's first node.
        for (sent, received) in [(VoterIx(0), VoterIx::UNKNOWN), (VoterIx(2), VoterIx(1))] {
            let mut message = unserved(sent);
            message.renumber(&[VoterIx::UNKNOWN, VoterIx(0), VoterIx(1)]);
            assert_eq!(message, unserved(received));
        }
    }
}
