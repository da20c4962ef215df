//! The lease part of `vipctl status`: who holds each lease, until when, who granted it, and what
//! each voter says.

use std::time::Duration;

use vipd_data::message::duration::{format_duration, format_precisely};
use vipd_data::status::{
    GateStatus, GroupStatus, LeaseStatus, RenewalStatus, Status, VoteStatus, VoterStatus,
    VotingStatus,
};

use super::View;
use super::text::{Cell, Row, Tone, cell, indented, table};
use super::time::Clocks;

/// Up to this number of groups, all votes are shown.
const FEW: usize = 4;

/// The leases, the voters, the terms and the gate.
pub(super) fn voting(
    status: &Status,
    shown: &[&GroupStatus],
    view: &View,
    clocks: &Clocks,
) -> String {
    let mut out = String::new();
    let leased: Vec<_> = shown.iter().filter_map(|g| Some((*g, g.lease.as_ref()?))).collect();
    if let Some(voting) = &status.voting {
        if !leased.is_empty() {
            let all = leased.len() <= FEW;
            let rows: Vec<Row> =
                leased.iter().map(|(g, l)| lease(g, l, voting, &status.node, all)).collect();
            let heads = ["LEASE", "HOLDER", "FOR", "EPOCH", "GRANTED BY"];
            out += &table(&heads, &rows, view.width, view.color);
            out.push('\n');
        }
        let rows: Vec<Row> = voting.voters.iter().map(|v| voter(v, voting, clocks)).collect();
        let heads = ["VOTER", "HEARD", "HEARS US", "CONFIGURATION", "VOTES"];
        out += &table(&heads, &rows, view.width, view.color);
        out += &indented(&terms(voting, clocks), Tone::Dim, 0, view.width, view.color);
        if let Some(renewals) = &voting.renewals {
            out += &indented(&renewals_text(renewals), Tone::Dim, 0, view.width, view.color);
        }
    }
    if let Some(gate) = &status.gate {
        out += &indented(&gate_text(gate), Tone::Dim, 0, view.width, view.color);
    }
    out
}

fn lease(
    group: &GroupStatus,
    lease: &LeaseStatus,
    voting: &VotingStatus,
    me: &str,
    all: bool,
) -> Row {
    let holder = match &lease.holder {
        Some(name) if name == me => cell("this node", Tone::Good),
        Some(name) => cell(name, Tone::Plain),
        None => cell("unknown", Tone::Warn),
    };
    let left = lease.left_us.map_or_else(|| "-".to_owned(), micros);
    let granted = if lease.granted_by.is_empty() {
        cell("-", Tone::Dim)
    } else {
        let count = format!("{} of {}: ", lease.granted_by.len(), voting.voters.len());
        cell(count + &lease.granted_by.join(", "), Tone::Plain)
    };
    let cells = vec![
        cell(&group.name, Tone::Plain),
        holder,
        cell(left, Tone::Plain),
        cell(lease.epoch.to_string(), Tone::Plain),
        granted,
    ];
    let votes: Vec<String> = lease.votes.iter().filter(|_| all).map(vote).collect();
    let prose = (!votes.is_empty()).then(|| ("EACH VOTE", votes.join("; ")));
    Row { cells, prose, ..Row::default() }
}

fn vote(vote: &VoteStatus) -> String {
    match (&vote.to, vote.left_us) {
        _ if !vote.known => format!("{} unknown", vote.voter),
        (Some(to), Some(left)) => format!("{} for {to}, {}", vote.voter, micros(left)),
        (Some(_) | None, _) => format!("{} for nobody", vote.voter),
    }
}

fn voter(voter: &VoterStatus, voting: &VotingStatus, clocks: &Clocks) -> Row {
    let name = format!("{}{}", voter.name, if voter.witness { " (witness)" } else { "" });
    let heard: Cell = match (voter.me, voter.alive, voter.heard) {
        (true, ..) => cell("this node", Tone::Plain),
        (false, true, Some(at)) => cell(clocks.ago(at), Tone::Plain),
        (false, _, Some(at)) => {
            cell(format!("NO, for {}", format_duration(clocks.boot.since(at))), Tone::Bad)
        }
        (false, _, None) => cell("NEVER", Tone::Bad),
    };
    let both = match (voter.me, voter.alive, voter.hears_us) {
        (true, ..) | (_, false, _) => cell("-", Tone::Dim),
        (false, true, true) => cell("yes", Tone::Plain),
        (false, true, false) => cell("NO", Tone::Bad),
    };
    let same = match voter.same_configuration {
        _ if voter.twin.is_some() => cell("DUPLICATE", Tone::Bad),
        Some(true) => cell("same", Tone::Plain),
        Some(false) => cell("DIFFERENT", Tone::Bad),
        None => cell("unknown", Tone::Warn),
    };
    let counts = match (voter.alive, voter.settled) {
        _ if voting.without_vote.contains(&voter.name) => cell("no", Tone::Warn),
        (true, true) => cell("yes", Tone::Plain),
        (true, false) => cell("not yet", Tone::Warn),
        (false, _) => cell("-", Tone::Dim),
    };
    Row { cells: vec![cell(name, Tone::Plain), heard, both, same, counts], ..Row::default() }
}

fn renewals_text(renewals: &RenewalStatus) -> String {
    let RenewalStatus { granted, late, expired, longest_delay_us, .. } = renewals;
    format!(
        "renewals of this node: {granted} granted, {late} of them so late that clients waited, \
         {expired} missed; the longest delay of the last day was {}",
        format_precisely(Duration::from_micros(*longest_delay_us))
    )
}

fn terms(voting: &VotingStatus, clocks: &Clocks) -> String {
    let mut text = format!(
        "{} of {} votes are a majority; the holder renews every {} and serves for at most {} after \
         a renewal; a vote lasts {}",
        voting.majority,
        voting.voters.len().saturating_sub(voting.without_vote.len()),
        micros(voting.renew_us),
        micros(voting.term_us),
        micros(voting.vote_us)
    );
    if let Some(until) = voting.quiet_until {
        let left = format_duration(until.since(clocks.boot));
        text.push_str("; this node does not vote for another ");
        text.push_str(&left);
    }
    if let Some(missing) = &voting.waits_for {
        let names = if missing.is_empty() { "nobody".to_owned() } else { missing.join(", ") };
        text.push_str("; a new configuration is waiting for ");
        text.push_str(&names);
    }
    text
}

fn gate_text(gate: &GateStatus) -> String {
    format!(
        "the gate in the kernel ({}) covers {} interfaces; while closed it dropped {} incoming and \
         {} outgoing frames",
        gate.mode, gate.interfaces, gate.dropped_in, gate.dropped_out
    )
}

/// `172 ms`, `240.5 ms`, `1.0s`.
fn micros(us: u64) -> String {
    format_precisely(Duration::from_micros(us))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenths_of_milliseconds_where_there_are_any() {
        for (us, text) in
            [(0, "0 ms"), (172_000, "172 ms"), (240_461, "240.5 ms"), (1_022_100, "1.0s")]
        {
            assert_eq!(micros(us), text);
        }
    }
}
