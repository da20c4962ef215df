//! What a holder must know before its group may move with a drain: each successor has agreed, the
//! frames of each one arrive, and the drain would do no harm.

use std::time::Duration;

use vipd_formats::types::{VoterIx, Voters};
use vipd_formats::wire::peer::drain::{DrainPhase, Obstacle};

use super::links::{GroupLinks, token};
use super::{Drain, Step};

/// How long all of that may take.
pub(super) const PREPARE_LIMIT: Duration = Duration::from_secs(2);

/// What is still missing.
#[derive(Debug)]
pub(super) struct Preparation {
    successors: Voters,
    /// Those of them that have not agreed.
    unagreed: Voters,
    /// The last reason that one of them gave.
    refusal: Option<(VoterIx, Obstacle)>,
    /// The test frames that have not arrived, by sender and token.
    frames: Vec<(VoterIx, u64)>,
    pub(super) knows_local_use: bool,
    pub(super) is_transparent: bool,
}

impl Preparation {
    pub(super) fn new(drain: &Drain, successors: Voters, step: &Step<'_>) -> Self {
        let links = GroupLinks::of(drain.group, step);
        let addresses = links.map(|links| links.to_test()).unwrap_or_default();

        let mut frames = Vec::new();
        for node in successors.iter() {
            let name = step.host.voter_name(node);
            frames.extend(addresses.iter().map(|ip| (node, token(drain.id, &name, *ip))));
        }
        Self {
            successors,
            unagreed: successors,
            refusal: None,
            frames,
            knows_local_use: false,
            is_transparent: false,
        }
    }

    pub(super) fn record_grant(&mut self, from: VoterIx) {
        self.unagreed = self.unagreed.without(from);
        self.refusal.take_if(|(node, _)| *node == from);
    }

    pub(super) fn record_refusal(&mut self, from: VoterIx, why: Obstacle) {
        if self.unagreed.has(from) {
            self.refusal = Some((from, why));
        }
    }

    pub(super) fn record_frame(&mut self, token: u64) {
        self.frames.retain(|(_, expected)| *expected != token);
    }

    /// Only these nodes can still get the group, so nothing is expected of the others.
    pub(super) fn keep_only(&mut self, successors: Voters) {
        let is_known = self.successors.intersection(successors) == successors;
        if is_known {
            self.unagreed = self.unagreed.intersection(successors);
            self.frames.retain(|(node, _)| successors.has(*node));
        }
    }

    /// A successor that is not ready, and why.
    fn missing(&self) -> Option<(VoterIx, Obstacle)> {
        let silent = self.unagreed.iter().next().map(|node| (node, Obstacle::Silent));
        let filtered = self.frames.first().map(|(node, _)| (*node, Obstacle::FramesLost));
        self.refusal.or(silent).or(filtered)
    }
}

impl Drain {
    /// Ends the preparation if it has a result.
    pub(super) fn check_preparation(&mut self, step: &mut Step<'_>) {
        if let Some(why) = self.own_obstacle(step) {
            return self.refuse(step.host.me(), why, step);
        }
        let Some(preparation) = self.progress.as_ref().map(|own| &own.preparation) else { return };

        let is_overdue = step.now >= self.since + PREPARE_LIMIT;
        // A new file may be the cause of the move, and reach the other host a moment later.
        let may_pass =
            |why| matches!(why, Obstacle::Silent | Obstacle::FramesLost | Obstacle::OtherFile);
        match preparation.missing() {
            Some((node, why)) if is_overdue || !may_pass(why) => self.refuse(node, why, step),
            None if is_overdue || preparation.knows_local_use => {
                self.enter(DrainPhase::Ready, step);
            }
            Some(_) | None => {}
        }
    }

    fn own_obstacle(&self, step: &Step<'_>) -> Option<Obstacle> {
        // This looks at all addresses of the host, which is too much for each step and each group.
        let is_due = self.due.is_some_and(|at| step.now >= at);
        if is_due && let Err(why) = GroupLinks::of(self.group, step) {
            return Some(why);
        }
        if self.progress.as_ref().is_some_and(|own| own.preparation.is_transparent) {
            return Some(Obstacle::LocalClients);
        }
        if !self.details.is_automatic {
            return None;
        }

        if step.host.groups().get(&self.group)?.rank().is_unfit() {
            Some(Obstacle::Unfit)
        } else if self.details.has_local_clients {
            Some(Obstacle::LocalClients)
        } else {
            None
        }
    }
}
