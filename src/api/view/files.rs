//! `vipctl config` and `vipctl apply`: the files of all hosts.

use vipd_core::commands::rollout::report::{ApplyReport, FileOfHost, FileState};

use super::View;
use super::text::{Line, Row, Tone, cell, table};

/// Which host has which file.
pub fn files(hosts: &[FileOfHost], view: &View) -> String {
    hosts_table(
        hosts,
        |state| match state {
            FileState::Same => ("same", Tone::Good),
            FileState::Differs => ("DIFFERS from the file here", Tone::Warn),
            FileState::Edited => ("EDITED and not loaded", Tone::Warn),
            FileState::Takes
            | FileState::Leaves
            | FileState::Witness
            | FileState::Failed
            | FileState::NoAnswer => ("NO ANSWER", Tone::Bad),
        },
        view,
    )
}

/// What a new file would change.
pub fn planned(report: &ApplyReport, view: &View) -> String {
    let ApplyReport { changes, costs, hosts, base: _ } = report;
    let mut out = if changes.is_empty() {
        "The file has the same meaning as the one in force here.\n".to_owned()
    } else {
        changes.iter().flat_map(|change| [change, "\n"]).collect()
    };
    out += "\nFor clients: ";
    if costs.is_empty() {
        out += "no connection is cut, unless a check of this file fails on the holder";
    } else {
        out += &costs.join(".\n");
    }
    out += ".\n\n";
    out + &hosts_table(hosts, |state| outcome(state, "will load it"), view)
}

/// What became of an applied file.
pub fn taken(report: &ApplyReport, view: &View) -> String {
    let costs = report.costs.iter().map(|cost| format!("\nFor clients: {cost}.\n"));
    hosts_table(&report.hosts, |state| outcome(state, "loaded"), view) + &costs.collect::<String>()
}

fn outcome(state: FileState, taken: &'static str) -> (&'static str, Tone) {
    match state {
        FileState::Takes | FileState::Same => (taken, Tone::Good),
        FileState::Leaves => ("is not in the file: vipd stops there", Tone::Warn),
        FileState::Edited | FileState::Differs => {
            ("KEEPS ITS FILE, which was edited there; --overwrite replaces it", Tone::Warn)
        }
        FileState::Witness => ("is a witness", Tone::Plain),
        FileState::Failed => ("FAILED", Tone::Bad),
        FileState::NoAnswer => ("NO ANSWER: loads it when it returns", Tone::Warn),
    }
}

fn hosts_table(
    hosts: &[FileOfHost],
    words: impl Fn(FileState) -> (&'static str, Tone),
    view: &View,
) -> String {
    let row = |host: &FileOfHost| {
        let (text, tone) = words(host.state);
        let below = host.details.iter().map(|line| Line::new(line.as_str(), Tone::Plain)).collect();
        let cells = vec![cell(host.name.as_str(), Tone::Plain), cell(text, tone)];
        Row { cells, below, prose: None }
    };
    let rows: Vec<_> = hosts.iter().map(row).collect();
    table(&["HOST", "FILE"], &rows, view.width, view.color)
}
