//! Why a node cannot get any lease.

use vipd_formats::types::{Instant, VoterIx, Voters};

use crate::parts::lease::Lease;

use super::gate_state::GateState;

/// Why a node does not vote yet.
pub(crate) const UNSETTLED: &str = "the hosts in the file have not all been in contact yet";

/// Why this node cannot get any lease, for a reason that other nodes need not have.
pub(crate) fn own_obstacle(gate: &GateState, now: Instant, lease: &Lease) -> Option<String> {
    if !lease.is_settled() {
        return Some(UNSETTLED.to_owned());
    }
    if let Some(why) = gate.problem() {
        return Some(why.to_string());
    }

    let is_deaf = |voter: &VoterIx| lease.peers()[voter.index()].deaf_since().is_some();
    let all = Voters::first(lease.peers().len());
    let deaf = all.iter().filter(is_deaf).fold(Voters::NONE, Voters::with);
    if deaf != Voters::NONE && !lease.is_majority(Voters(all.0 & !deaf.0)) {
        return Some("too few other hosts hear it".to_owned());
    }
    (!lease.reaches_majority(now)).then(|| "it does not hear a majority of the voters".to_owned())
}
