//! The votes and open gates that a run of the daemon leaves to the next one.

use std::collections::BTreeSet;
use std::net::IpAddr;

use vipd_formats::types::{GateId, Instant, VoterIx, Voters};

use super::list::AddressList;
use super::voter::{Grant, Voter};

/// The part of a vote that must survive a restart.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct StoredVote {
    /// The vote, if it was not released.
    pub grant: Option<Grant>,
    /// The highest epoch voted for, and the gate that requested it.
    pub epoch: (u64, GateId),
    /// The nodes that may have a vote that this voter forgot.
    pub possible_holders: Voters,
}

impl StoredVote {
    /// The part of `voter`'s state that must survive a restart.
    pub(crate) fn of(voter: &Voter) -> Self {
        Self {
            grant: voter.unfenced_grant(),
            epoch: voter.epoch(),
            possible_holders: voter.possible_holders(),
        }
    }
}

/// The votes of a run whose file had other voters, or the same in another order. A simple vote is
/// bound to a gate, so it does not matter who holds it. Strict votes are lost: `None`.
pub fn without_holders(
    mut votes: Vec<(AddressList, StoredVote)>,
) -> Option<Vec<(AddressList, StoredVote)>> {
    for (list, vote) in &mut votes {
        if list.is_strict() {
            return None;
        }
        vote.grant = vote.grant.map(|grant| Grant { to: VoterIx::UNKNOWN, ..grant });
    }
    Some(votes)
}

/// A gate that an earlier run of this daemon left open.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct OpenGate {
    /// The addresses that it is open for.
    pub addresses: BTreeSet<IpAddr>,
    /// When it closes; this may be in the past.
    pub until: Instant,
}
