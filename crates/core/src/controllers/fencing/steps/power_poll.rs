//! A node without a majority asks the devices whether all silent nodes are off. It switches nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_formats::types::{Instant, VoterIx};

/// The time before the first round of questions. Most losses of a majority end sooner.
const FIRST_DELAY: Duration = Duration::from_secs(2);

/// The questions of one round. Answers of different rounds do not count together, because a node may
/// have been switched on between them.
#[derive(Debug, Default)]
pub(crate) struct PowerPoll {
    next_round: Option<Instant>,
    /// The node that each run of a device asks about.
    runs: BTreeMap<u64, VoterIx>,
    off: BTreeSet<VoterIx>,
}

impl PowerPoll {
    /// Returns whether a round begins now; `is_needed` is whether this node waits for the answers.
    pub(crate) fn begin_round(&mut self, now: Instant, is_needed: bool) -> bool {
        if !is_needed {
            *self = Self::default();
            return false;
        }
        let is_due = now >= *self.next_round.get_or_insert(now + FIRST_DELAY);
        if is_due {
            *self = Self { next_round: Some(now + super::QUERY_INTERVAL), ..Self::default() };
        }
        is_due
    }

    /// A device of `node` is asked in this round.
    pub(crate) fn asked(&mut self, run: u64, node: VoterIx) {
        self.runs.insert(run, node);
    }

    /// A device reports that its node is off. Returns the nodes of the round once all of them are.
    pub(crate) fn reported_off(&mut self, run: u64) -> Option<BTreeSet<VoterIx>> {
        self.off.insert(*self.runs.get(&run)?);
        self.runs.values().all(|node| self.off.contains(node)).then(|| {
            self.runs.clear();
            std::mem::take(&mut self.off)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_count_as_off_only_if_all_are_off_in_the_same_round() {
        let (mut poll, at) = (PowerPoll::default(), |s| Instant::BOOT + Duration::from_secs(s));
        assert!(!poll.begin_round(at(0), true) && poll.begin_round(at(2), true));
        poll.asked(1, VoterIx(1));
        poll.asked(2, VoterIx(2));
        assert_eq!(poll.reported_off(1), None);
        assert!(poll.begin_round(at(12), true));
        poll.asked(3, VoterIx(1));
        poll.asked(4, VoterIx(2));
        assert_eq!((poll.reported_off(2), poll.reported_off(4)), (None, None));
        assert_eq!(poll.reported_off(3), Some(BTreeSet::from([1, 2].map(VoterIx))));
    }
}
