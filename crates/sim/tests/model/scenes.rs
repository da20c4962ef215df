//! The scenes: small clusters, each with a few events that are dangerous together.

use super::leases::{self, File, Step};
use super::votes;

fn base_votes() -> votes::Scene {
    votes::Scene {
        name: "two candidates",
        hosts: vec![(1, 1), (1, 0), (0, 0)],
        term: 2,
        vote: 3,
        last_tick: 5,
        clock_difference: 0,
        restarts: 0,
        losses: 0,
        only: None,
        duplicates: 0,
        disconnected: true,
        repeated: false,
        successor: false,
        late_handling: false,
        longer_term: None,
        mutant: None,
    }
}

/// Two candidates and a witness.
pub(crate) fn two_candidates() -> votes::Scene {
    base_votes()
}

/// A candidate with two rounds under way steps down without a successor.
pub(crate) fn step_down() -> votes::Scene {
    votes::Scene {
        name: "a holder steps down",
        hosts: vec![(2, 1), (1, 0), (0, 0)],
        last_tick: 3,
        ..base_votes()
    }
}

/// The candidate steps down in favour of the second one.
fn handover() -> votes::Scene {
    votes::Scene { name: "handover", successor: true, last_tick: 3, ..step_down() }
}

/// Votes may arrive so late that the model notices a wrong begin of the term.
pub(crate) fn late_votes() -> votes::Scene {
    votes::Scene {
        name: "late votes",
        hosts: vec![(1, 0), (1, 0), (0, 0)],
        term: 3,
        vote: 4,
        last_tick: 6,
        ..base_votes()
    }
}

/// The daemon of the first candidate restarts, asks for votes and releases them.
pub(crate) fn holder_restart() -> votes::Scene {
    votes::Scene { name: "a holder restarts", only: Some(0), last_tick: 3, ..restart() }
}

fn three_candidates() -> votes::Scene {
    votes::Scene {
        name: "three candidates",
        hosts: vec![(1, 0), (1, 0), (1, 0)],
        last_tick: 4,
        ..base_votes()
    }
}

/// A daemon restarts. It still has its votes, and the kernel its gate.
pub(crate) fn restart() -> votes::Scene {
    votes::Scene {
        name: "a host restarts",
        restarts: 1,
        hosts: vec![(2, 1), (1, 0), (0, 0)],
        last_tick: 4,
        ..base_votes()
    }
}

/// A host loses its stored votes.
pub(crate) fn lost_votes() -> votes::Scene {
    votes::Scene {
        name: "a voter loses its votes",
        losses: 1,
        hosts: vec![(1, 0), (1, 0), (0, 0)],
        ..base_votes()
    }
}

/// Each host has its own clock. Two clocks differ by one tick at most, so two measured durations
/// differ by two at most.
pub(crate) fn clocks_differ() -> votes::Scene {
    votes::Scene {
        name: "clocks differ",
        hosts: vec![(1, 0), (1, 0), (0, 0)],
        clock_difference: 1,
        vote: 4,
        last_tick: 6,
        ..base_votes()
    }
}

/// Any amount of time may pass between receiving a datagram, reading the clock and handling the
/// datagram.
pub(crate) fn late_handling() -> votes::Scene {
    votes::Scene {
        name: "late handling",
        hosts: vec![(1, 0), (1, 0), (0, 0)],
        late_handling: true,
        ..base_votes()
    }
}

fn repeated() -> votes::Scene {
    votes::Scene {
        name: "repeated datagrams",
        hosts: vec![(1, 1), (1, 0), (0, 0)],
        repeated: true,
        last_tick: 4,
        ..base_votes()
    }
}

/// The host of the holder is disconnected and started again elsewhere.
pub(crate) fn duplicate() -> votes::Scene {
    votes::Scene {
        name: "host started elsewhere",
        hosts: vec![(1, 0), (1, 0), (0, 0)],
        duplicates: 1,
        last_tick: 4,
        ..base_votes()
    }
}

/// A reload with a longer term while a round is under way.
pub(crate) fn longer_term() -> votes::Scene {
    votes::Scene {
        name: "reload with a longer term",
        hosts: vec![(1, 0), (1, 0), (0, 0)],
        longer_term: Some(4),
        vote: 3,
        last_tick: 6,
        ..base_votes()
    }
}

pub(crate) fn vote_scenes() -> Vec<votes::Scene> {
    vec![
        two_candidates(),
        three_candidates(),
        late_votes(),
        step_down(),
        handover(),
        restart(),
        holder_restart(),
        lost_votes(),
        clocks_differ(),
        late_handling(),
        repeated(),
        duplicate(),
        longer_term(),
    ]
}

/// Scenes that violate an assumption of the lease, and end with two open gates.
pub(crate) fn unsafe_scenes() -> Vec<(votes::Scene, &'static str)> {
    let connected =
        votes::Scene { name: "two connected hosts, one name", disconnected: false, ..duplicate() };
    let fast =
        votes::Scene { name: "clocks differ too much", clock_difference: 2, ..clocks_differ() };
    vec![
        (connected, "two hosts have the same name, and both reach other voters"),
        (fast, "clocks differ by more than the margin between a term and a vote"),
    ]
}

fn file(voters: &[u8], term: u64, groups: &str, x: char) -> File {
    File { voters: voters.to_vec(), term, vote: term + 1, groups: groups.chars().collect(), x }
}

fn base_leases() -> leases::Scene {
    leases::Scene {
        name: "three nodes",
        files: vec![file(&[0, 1, 2], 2, "A", 'A')],
        hosts: 3,
        candidates: vec![1],
        restarts: vec![],
        losses: vec![],
        reloads: vec![],
        reverts: vec![],
        prelude: vec![],
        denials: true,
        ticks: 4,
        holder_stays: false,
        mutant: None,
    }
}

/// An address moves from one group to another by reloads, host by host.
pub(crate) fn address_changes_group() -> leases::Scene {
    leases::Scene {
        name: "address changes group",
        files: vec![file(&[0, 1, 2], 3, "A", 'A'), file(&[0, 1, 2], 3, "AB", 'B')],
        reloads: vec![0, 1, 2],
        denials: false,
        ticks: 1,
        ..base_leases()
    }
}

/// The same by restarts.
fn address_changes_group_by_restart() -> leases::Scene {
    leases::Scene {
        name: "address changes group, restart",
        reloads: vec![],
        restarts: vec![1, 1, 1],
        ..address_changes_group()
    }
}

/// An address is added to the group that is served.
fn address_added() -> leases::Scene {
    leases::Scene {
        name: "address added",
        files: vec![file(&[0, 1, 2], 3, "A", ' '), file(&[0, 1, 2], 3, "A", 'A')],
        ..address_changes_group()
    }
}

/// Every host has replaced a voter. Then two hosts go back to the old file.
fn back_to_old_voters() -> leases::Scene {
    let mut prelude = voter_replaced().prelude;
    prelude.extend(std::iter::repeat_n(Step::Tick, 5));
    prelude.extend([
        Step::ReceiveHeads(1),
        Step::ReceiveHeads(2),
        Step::ReceiveHeads(3),
        Step::ReceiveHeads(1),
        Step::ReceiveHeads(2),
    ]);
    prelude.extend(std::iter::repeat_n(Step::Tick, 5));
    prelude.extend([
        Step::ReceiveHeads(1),
        Step::ReceiveHeads(2),
        Step::ReceiveHeads(3),
        Step::BecomeCandidate(1),
        Step::DeliverAll,
    ]);
    leases::Scene {
        name: "back to the old voters",
        reverts: vec![2],
        restarts: vec![],
        prelude,
        ticks: 16,
        ..voter_replaced()
    }
}

/// Every host restarts with a shorter term, and one voter has lost its votes.
pub(crate) fn shorter_terms() -> leases::Scene {
    leases::Scene {
        name: "shorter terms",
        files: vec![file(&[0, 1, 2], 8, "A", 'A'), file(&[0, 1, 2], 1, "A", 'A')],
        restarts: vec![1, 1, 0],
        losses: vec![0, 0, 1],
        prelude: vec![Step::Restart(1), Step::Forget(2), Step::Restart(0)],
        denials: false,
        ticks: 3,
        holder_stays: true,
        ..base_leases()
    }
}

/// The same, later: a quiet period by the shorter term would be over.
pub(crate) fn shorter_terms_later() -> leases::Scene {
    let mut prelude = shorter_terms().prelude;
    prelude.extend([
        Step::ReceiveHeads(1),
        Step::ReceiveHeads(2),
        Step::Tick,
        Step::Tick,
        Step::BecomeCandidate(1),
    ]);
    leases::Scene { name: "shorter terms, later", candidates: vec![], prelude, ..shorter_terms() }
}

/// A host that ran before, and remembers its votes, replaces the holder as a voter.
pub(crate) fn voter_replaced() -> leases::Scene {
    leases::Scene {
        name: "voter replaced",
        files: vec![file(&[0, 1, 2], 3, "A", 'A'), file(&[1, 2, 3], 3, "A", 'A')],
        hosts: 4,
        reloads: vec![1, 2, 3],
        prelude: vec![Step::Reload(1), Step::Reload(2), Step::Reload(3)],
        denials: false,
        ticks: 2,
        ..base_leases()
    }
}

fn voter_replaced_by_restart() -> leases::Scene {
    leases::Scene {
        name: "voter replaced, restarts",
        reloads: vec![],
        restarts: vec![0, 1, 1, 1],
        prelude: vec![Step::Restart(1), Step::Restart(2), Step::Restart(3)],
        ..voter_replaced()
    }
}

/// Hosts restart with an unchanged file, and one voter loses its votes.
fn restarts() -> leases::Scene {
    leases::Scene {
        name: "three nodes, restarts",
        restarts: vec![1, 0, 0],
        losses: vec![0, 0, 1],
        denials: false,
        ..base_leases()
    }
}

/// The shortest lease, which is one tick, while the hosts get a file with less time for queues.
fn shortest_lease() -> leases::Scene {
    let short = file(&[0, 1, 2], 1, "A", 'A');
    leases::Scene {
        name: "shortest lease, less queue time",
        files: vec![File { vote: 3, ..short.clone() }, short],
        reloads: vec![0, 1],
        denials: false,
        ..base_leases()
    }
}

pub(crate) fn lease_scenes() -> Vec<leases::Scene> {
    vec![
        base_leases(),
        restarts(),
        address_changes_group(),
        address_changes_group_by_restart(),
        address_added(),
        back_to_old_voters(),
        shorter_terms(),
        shorter_terms_later(),
        shortest_lease(),
        voter_replaced(),
        voter_replaced_by_restart(),
    ]
}
