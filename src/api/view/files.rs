//! `vipctl config`, `vipctl apply` and `vipctl history`: the files of all hosts.

use std::fmt::Write as _;

use vipd_data::finding::Finding;
use vipd_operations::rollout::history::EarlierFile;
use vipd_operations::rollout::report::{ApplyReport, FileOfHost, FileState};

use super::View;
use super::text::{Line, Row, Tone, cell, clean, table};

/// Which host has which file.
pub(crate) fn files(hosts: &[FileOfHost], view: &View) -> String {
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
pub(crate) fn planned(report: &ApplyReport, view: &View) -> String {
    let mut effects = report.costs.clone();
    if !report.warnings.is_empty() {
        effects.push("the warnings above may concern them".to_owned());
    }
    if effects.is_empty() {
        effects.push(
            "no connection is cut, unless a check of this file fails on the holder".to_owned(),
        );
    }

    let hosts = hosts_table(&report.hosts, |state| outcome(state, "will load it"), view);
    format!("{}For clients: {}.\n\n{hosts}", changes_and_warnings(report), effects.join(".\n"))
}

/// What became of a file whose changes have not been shown yet.
pub(crate) fn taken_with_changes(report: &ApplyReport, view: &View) -> String {
    changes_and_warnings(report) + &taken(report, view)
}

fn changes_and_warnings(report: &ApplyReport) -> String {
    let mut out = if report.changes.is_empty() {
        "The file has the same meaning as the one in force here.\n".to_owned()
    } else {
        report.changes.iter().flat_map(|change| [change, "\n"]).collect()
    };

    for Finding { about, text, fix, .. } in &report.warnings {
        let _ = writeln!(out, "\nwarning: {}: {}", clean(about), clean(text));
        out.extend(fix.iter().map(|fix| format!("  fix: {}\n", clean(fix))));
    }
    out + "\n"
}

/// The files that vipd has replaced on this host.
pub(crate) fn history(files: &[EarlierFile], view: &View) -> String {
    /// How many changes are listed for one file.
    const SHOWN: usize = 5;
    if files.is_empty() {
        return "vipd has not replaced a file on this host yet.\n".to_owned();
    }

    let row = |file: &EarlierFile| {
        let time = file.time.to_zoned(view.now.time_zone().clone()).strftime("%Y-%m-%d %H:%M:%S");
        let state = if file.was_in_force { "in force" } else { "an edit that was never loaded" };
        let texts = [file.number.to_string(), time.to_string(), file.by.clone(), state.to_owned()];

        let mut changes: Vec<_> = file.changes.iter().take(SHOWN).cloned().collect();
        match file.changes.len() {
            0 => changes.push("the same settings as now".to_owned()),
            count if count > SHOWN => changes.push(format!("and {} more", count - SHOWN)),
            _ => {}
        }
        Row {
            cells: texts.into_iter().map(|text| cell(text, Tone::Plain)).collect(),
            below: changes.into_iter().map(|line| Line::new(line, Tone::Plain)).collect(),
            prose: None,
        }
    };
    let rows: Vec<_> = files.iter().map(row).collect();
    table(&["FILE", "REPLACED", "BY", "WAS"], &rows, view.width, view.color)
        + "\nBelow each file is what `vipctl revert` with its number would change.\n"
}

/// What became of an applied file.
pub(crate) fn taken(report: &ApplyReport, view: &View) -> String {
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
