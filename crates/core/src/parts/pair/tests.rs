//! Tests of the rules for pairs without a group.

use vipd_data::status::reason::{Better, Reason};
use vipd_formats::types::IfIndex;
use vipd_formats::wire::peer::pair::PairState;

use crate::fixtures::{at, with_nodes};
use crate::parts::addresses::vips::Addresses;

use super::*;

/// A holder that has taken the group at time 0 for this reason.
fn holder(why: &Reason) -> (Pair, Own) {
    let config = with_nodes(&["a", "b"]);
    let group = &config.groups[0];
    let own = Own {
        state: State::Active,
        since: at(0),
        transition: Transition::Ordinary,
        is_resuming: false,
        is_suspended: false,
        may_take: true,
        has_client_probe: true,
        priority: Priority(100),
        rank: Rank::new(Priority(100), 0),
        policy: TakeoverPolicy { stickiness: group.stickiness, preempt_after: None },
        families: [Some(Family::V4), None],
        interval: group.interval,
        learned_interval: group.interval.duration(),
        silent_since: at(0),
        down_at: None,
    };

    let mut pair = Pair::default();
    pair.configure("lb", config.nodes[0].address, &[PairPeer::new(VoterIx(1), &config.nodes[1])]);
    pair.begin_claim(at(0), why, &own, &mut Addresses::default());
    pair.record_open_gate(at(0), at(3000), false, &mut Addresses::default());
    (pair, own)
}

#[test]
fn the_holder_that_the_clients_use_stays() {
    let rows = [
        (Reason::NobodyHeard, at(100), Ruling::GiveWay(Better::Clients)),
        (Reason::Owner, at(100), Ruling::Stay),
        // Its gate has closed during a pause.
        (Reason::Owner, at(4000), Ruling::GiveWay(Better::Clients)),
    ];
    for (why, now, expected) in rows {
        let (mut pair, own) = holder(&why);
        let alike = pair.state_for(now, &pair.peers[0], &own);
        let other = PairState { claim: Claim::Established, gets_messages: true, ..alike };

        let ranks = (own.rank, own.rank);
        assert_eq!(
            pair.contest_by_state(now, 0, &other, &own, ranks, &mut Addresses::default()),
            expected
        );
    }
}

#[test]
fn only_a_prompt_answer_ends_the_quiet_after_a_takeover() {
    for (answered_at, stays_quiet) in [(at(50), false), (at(500), true)] {
        let (mut pair, _) = holder(&Reason::NobodyHeard);
        assert!(pair.record_answer(answered_at, IfIndex(2), true, &mut Addresses::default()));
        assert_eq!(pair.is_quiet(), stays_quiet);
    }
}
