//! The record, the votes and the open gates that a run of the daemon leaves to the next one.

use std::collections::BTreeSet;
use std::net::IpAddr;

use vipd_formats::types::{GateId, Instant, VoterIx, Voters};
use vipd_formats::wire::peer::record::{Ballot, Record};

use super::list::AddressList;

/// The part of a voter's state that must survive everything but the loss of its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct StoredRecord {
    /// A random number. With the name it identifies the voter.
    pub disk: u64,
    /// The record in force; `None` on a new host.
    pub record: Option<Record>,
    /// No next record with a lower ballot is accepted.
    pub promised: Ballot,
    /// The accepted next record with the highest ballot.
    pub accepted: Option<(Ballot, Record)>,
}

/// A granted vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct Grant {
    /// The node that requested it.
    pub to: VoterIx,
    /// The gate that the vote is bound to.
    pub gate: GateId,
    /// The last round that it was granted for.
    pub round: u64,
    /// When it ends by this voter's clock.
    pub until: Instant,
}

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
