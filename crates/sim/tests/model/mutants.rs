//! The rules of the lease, each broken by a mutant.

use super::{changes, lapses, leases, records, scenes, strict, votes};

/// A mutant breaks one rule. The shipped code is not changed: the model gives it wrong input, or
/// does something wrong with its output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    NoMargin,
    ShortVote,
    TermFromGrant,
    NewTermForOldRound,
    EarlyClock,
    GrantTwice,
    Minority,
    CountTwice,
    KeepRounds,
    ReleaseBeforeClosing,
    ReleaseLaterRounds,
    ForgetRelease,
    IgnoreOpenGate,
    VoteForHostName,
    SameGateId,
    NoQuiet,
    ShortQuiet,
    SendBeforeSaving,
    AnyEpoch,
    OnlyLastRound,
    VoteForGroupName,
    IgnoreRecord,
    AnswerBeforeStoring,
    HideAccepted,
    ChangeInOneStep,
    ChangeAgainAtOnce,
    ConfirmAtOnce,
    VoteAfterBoot,
    IgnoreOtherEras,
    ServeAloneAfterBoot,
    FalseFenceReport,
    VoteExpires,
    ProofForNode,
    FenceTooMuch,
    SecondHostEndsVote,
    NoProofAfterLoss,
    KeepForgottenVotes,
    StartAlone,
    LapseDeposes,
    NoFirstChance,
}

/// The scene in which the mutant must be found.
pub(crate) enum AnyScene {
    Votes(votes::Scene),
    Strict(strict::Scene),
    Leases(leases::Scene),
    Records(records::Scene),
    Lapses(lapses::Scene),
    Changes(changes::Scene),
}

/// A row of the table in crates/sim/tests/model/safety-mutants.md.
pub(crate) struct Row {
    pub(crate) mutant: Mutant,
    /// What the mutant does.
    pub(crate) behaviour: &'static str,
    /// The design flaw that the mutant brings back, by its name in crates/sim/tests/model/safety-mutants.md.
    pub(crate) flaw: &'static str,
    pub(crate) property: &'static str,
    pub(crate) scene: AnyScene,
}

fn vote_row(
    mutant: Mutant,
    flaw: &'static str,
    behaviour: &'static str,
    property: &'static str,
    scene: votes::Scene,
) -> Row {
    let scene = AnyScene::Votes(votes::Scene { mutant: Some(mutant), ..scene });
    Row { mutant, behaviour, flaw, property, scene }
}

fn lease_row(
    mutant: Mutant,
    flaw: &'static str,
    behaviour: &'static str,
    scene: leases::Scene,
) -> Row {
    let scene = AnyScene::Leases(leases::Scene { mutant: Some(mutant), ..scene });
    Row { mutant, behaviour, flaw, property: leases::ONE_GATE, scene }
}

/// Every mutant that a search can find.
pub(crate) fn rows() -> Vec<Row> {
    let mut rows = votes_rows();
    rows.extend(strict_rows());
    rows.extend(lease_rows());
    rows.extend(record_rows());
    rows.extend(change_rows());
    rows.extend(confirmation_rows());
    rows.extend(lapse_rows());
    rows
}

#[allow(clippy::too_many_lines, reason = "a table")]
fn votes_rows() -> Vec<Row> {
    use Mutant::*;
    use votes::{EPOCHS, NO_VOTE_AFTER_RELEASE, ONE_GATE};
    let one = ONE_GATE;
    vec![
        vote_row(
            NoMargin,
            "H8",
            "a vote lasts only as long as a term, although clocks differ",
            one,
            scenes::clocks_differ(),
        ),
        vote_row(ShortVote, "H8", "a vote is shorter than a term", one, scenes::two_candidates()),
        vote_row(
            TermFromGrant,
            "S1",
            "a term begins with the last vote, not with the request",
            one,
            scenes::late_votes(),
        ),
        vote_row(
            NewTermForOldRound,
            "H8",
            "after a reload, a running round uses the new term",
            one,
            scenes::longer_term(),
        ),
        vote_row(
            EarlyClock,
            "H10",
            "a vote begins before its request was received",
            one,
            scenes::late_handling(),
        ),
        vote_row(
            GrantTwice,
            "S2",
            "a voter votes for a second host during its first vote",
            one,
            scenes::two_candidates(),
        ),
        vote_row(Minority, "S1", "one vote of three is enough", one, scenes::two_candidates()),
        vote_row(CountTwice, "S1", "a vote counts twice", one, scenes::two_candidates()),
        vote_row(
            KeepRounds,
            "H1",
            "votes still count after the gate was closed",
            one,
            scenes::step_down(),
        ),
        vote_row(
            ReleaseBeforeClosing,
            "S4",
            "votes are released before the gate is closed",
            one,
            scenes::two_candidates(),
        ),
        vote_row(
            ReleaseLaterRounds,
            "S4",
            "a release also ends votes of later rounds",
            one,
            scenes::step_down(),
        ),
        vote_row(
            ForgetRelease,
            "T2",
            "a voter forgets a release that came before its request",
            NO_VOTE_AFTER_RELEASE,
            scenes::two_candidates(),
        ),
        vote_row(
            IgnoreOpenGate,
            "H2",
            "after a restart, vipd does not ask the kernel for open gates",
            one,
            scenes::holder_restart(),
        ),
        vote_row(
            VoteForHostName,
            "H3",
            "a vote is for a host name, not for a gate",
            one,
            scenes::duplicate(),
        ),
        vote_row(
            SameGateId,
            "H14",
            "two hosts with the same name have the same gate id",
            one,
            scenes::duplicate(),
        ),
        vote_row(
            NoQuiet,
            "H13",
            "a voter that lost its votes votes at once",
            one,
            scenes::lost_votes(),
        ),
        vote_row(
            ShortQuiet,
            "H8",
            "the quiet period is shorter than a vote",
            one,
            scenes::lost_votes(),
        ),
        vote_row(
            SendBeforeSaving,
            "H13",
            "a vote is sent before it is saved",
            one,
            scenes::restart(),
        ),
        vote_row(
            AnyEpoch,
            "H16",
            "a voter accepts an epoch that is not higher than the last",
            EPOCHS,
            scenes::two_candidates(),
        ),
    ]
}

fn strict_rows() -> Vec<Row> {
    use Mutant::*;
    let row = |mutant, behaviour, scene: strict::Scene| {
        let scene = AnyScene::Strict(strict::Scene { mutant: Some(mutant), ..scene });
        Row { mutant, behaviour, flaw: "H12", property: votes::ONE_GATE, scene }
    };
    vec![
        row(VoteExpires, "a vote that needs a proof ends without it", strict::fenced()),
        row(FalseFenceReport, "a fence device reports `off` for a running host", strict::fenced()),
        row(
            ProofForNode,
            "a proof counts for every vote of a node, not for one gate",
            strict::fenced_and_lost_again(),
        ),
        row(
            FenceTooMuch,
            "a proof counts for votes granted after fencing began",
            strict::fenced_and_lost_again(),
        ),
        row(
            SecondHostEndsVote,
            "a second host with the same name ends a vote during its term",
            strict::duplicate(),
        ),
        row(
            NoProofAfterLoss,
            "a voter that lost its votes does not ask for a proof",
            strict::loses_votes(),
        ),
        row(
            StartAlone,
            "one of two nodes starts to serve with only its own vote",
            strict::two_nodes(),
        ),
    ]
}

fn lease_rows() -> Vec<Row> {
    use Mutant::*;
    vec![lease_row(
        VoteForGroupName,
        "V2",
        "a vote is for the name of a group, not for its addresses",
        scenes::address_changes_group(),
    )]
}

fn lapse_rows() -> [Row; 2] {
    let row = |mutant, behaviour, property| {
        let scene = AnyScene::Lapses(lapses::Scene { mutant: Some(mutant) });
        Row { mutant, behaviour, flaw: "L1", property, scene }
    };
    [
        row(
            Mutant::LapseDeposes,
            "a holder whose lease has lapsed assumes that another host serves",
            lapses::KEEPS_CONNECTIONS,
        ),
        row(
            Mutant::NoFirstChance,
            "backups that lost contact do not wait for the last holder",
            lapses::FIRST_CHANCE,
        ),
    ]
}

fn record_rows() -> Vec<Row> {
    let row = |mutant, behaviour, scene| {
        let scene = AnyScene::Records(records::Scene { mutant: Some(mutant), ..scene });
        Row { mutant, behaviour, flaw: "H9", property: records::ONE_RECORD, scene }
    };
    vec![
        row(
            Mutant::AnswerBeforeStoring,
            "a voter promises or accepts a record before that is on its disk",
            records::restart(),
        ),
        row(
            Mutant::HideAccepted,
            "a proposer ignores that a voter has accepted another record",
            records::three_voters(),
        ),
    ]
}

fn change_rows() -> [Row; 3] {
    [
        (Mutant::ChangeInOneStep, "the voters change without a record that needs both majorities"),
        (Mutant::ChangeAgainAtOnce, "a voter agrees to the next change while its old vote lasts"),
        (Mutant::IgnoreRecord, "a voter answers requests that were made under another record"),
    ]
    .map(|(mutant, behaviour)| change_row(mutant, "H9", behaviour, &changes::any_changes(3)))
}

fn confirmation_rows() -> [Row; 4] {
    [
        (Mutant::ConfirmAtOnce, "an era begins while votes of the hosts that are off still last"),
        (
            Mutant::VoteAfterBoot,
            "a host that was confirmed off votes before it has heard the others",
        ),
        (Mutant::IgnoreOtherEras, "a host that returns votes while a gate of another era is open"),
        (
            Mutant::ServeAloneAfterBoot,
            "a host that has booted serves by its own vote, and has heard no majority",
        ),
    ]
    .map(|(mutant, behaviour)| change_row(mutant, "O3", behaviour, &changes::confirmations(2, 1)))
}

fn change_row(
    mutant: Mutant,
    flaw: &'static str,
    behaviour: &'static str,
    scene: &changes::Scene,
) -> Row {
    let scene = AnyScene::Changes(changes::Scene { mutant: Some(mutant), ..*scene });
    Row { mutant, behaviour, flaw, property: votes::ONE_GATE, scene }
}
