//! Messages refer to voters by their position in the sender's file. The receiver may have another
//! file, so it replaces these numbers by its own.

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
                Payload::Moved(moved) => {
                    if let Step::Taken(taken) = &mut moved.step {
                        taken.from.iter_mut().for_each(one);
                    }
                }
                Payload::Unresolved(unresolved) => set(&mut unresolved.nodes),
                Payload::Report(Report { vote, unresolved, .. }) => {
                    if let Some((voter, _)) = vote {
                        one(voter);
                    }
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
                | Payload::FencingTurn { .. } => {}
            }
        }
    }
}
