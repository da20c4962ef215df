//! `vipctl explain`: why each node holds a group or does not hold it.

use vipd_data::status::{CandidateStatus, GroupStatus, Severity, Status};

use super::View;
use super::checks::checks;
use super::text::{Cell, Line, Row, Tone, cell, indented, table};
use super::time::Clocks;

/// Explains one group; `None` if there is no such group.
pub(crate) fn explain(status: &Status, group: &str, view: &View) -> Option<String> {
    let all = std::iter::once(status).chain(&status.further);
    let parts: Vec<_> = all.filter_map(|s| cluster(s, group, view)).collect();
    Some(parts.join("\n")).filter(|text| !text.is_empty())
}

fn cluster(status: &Status, group: &str, view: &View) -> Option<String> {
    let clocks = Clocks { boot: status.now, wall: view.now.clone() };
    let group = status.groups.iter().find(|g| g.name == group)?;
    let rows: Vec<Row> = group.candidates.iter().map(row).collect();
    let line = |text: &str, tone| indented(text, tone, 0, view.width, view.color);
    let mut out = line(&format!("{}: {}", group.name, holder(group, status)), Tone::Head);
    out.push('\n');
    out.push_str(&table(&["NODE", "PRIO", "PENALTY", "STATE"], &rows, view.width, view.color));
    out.push('\n');
    out.push_str(&line(&group.outlook, Tone::Plain));
    out.extend(group.draining().map(|drain| line(&drain.text, Tone::Plain)));
    let checks = checks(&[group], view, &clocks);
    if !checks.is_empty() {
        out.push_str("\nThe checks of this node:\n");
        out.push_str(&checks);
    }
    let wrong = group.conditions.iter().filter(|c| c.severity > Severity::Info);
    for condition in wrong.chain(status.conditions.iter().filter(|c| c.severity > Severity::Info)) {
        out.push_str(&line(&format!("{}: {}", condition.name, condition.text), Tone::Warn));
    }
    Some(out)
}

fn holder(group: &GroupStatus, status: &Status) -> String {
    match &group.active {
        Some(name) if *name == status.node => format!("{name} (this node) holds it; {}", group.why),
        Some(name) => format!("{name} holds it"),
        None => "no node holds it, as far as this node knows".to_owned(),
    }
}

fn row(candidate: &CandidateStatus) -> Row {
    let name = if candidate.me { "this node" } else { "" };
    let below = (!name.is_empty()).then(|| Line::new(name, Tone::Dim));
    let tone = match (candidate.holds, candidate.next) {
        (true, _) => Tone::Good,
        (_, true) => Tone::Plain,
        (false, false) => Tone::Dim,
    };
    let number = |n: Option<String>| cell(n.unwrap_or_else(|| "-".to_owned()), Tone::Plain);
    let first: Cell = cell(&candidate.node, Tone::Head).into_iter().chain(below).collect();
    let cells = vec![
        first,
        number(candidate.priority.map(|p| p.to_string())),
        number(candidate.penalty.filter(|p| *p > 0).map(|p| p.to_string())),
        cell(state(candidate), tone),
    ];
    Row { cells, prose: Some(("WHY", candidate.words.clone())), below: Vec::new() }
}

const fn state(candidate: &CandidateStatus) -> &'static str {
    match (candidate.holds, candidate.next, candidate.priority) {
        (true, ..) => "holds",
        (_, true, _) => "next",
        (_, _, Some(_)) => "waiting",
        (_, _, None) => "excluded",
    }
}
