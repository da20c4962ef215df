//! What the backups find when they ask for the addresses.

use vipd_data::status::{GroupStatus, ProbeStatus};

use super::View;
use super::text::{Row, Tone, cell, table};

/// A row for each group and backup; empty if there is none.
pub(super) fn client_probes(shown: &[&GroupStatus], view: &View) -> String {
    let rows = shown.iter().flat_map(|group| group.probes.iter().map(|probe| row(group, probe)));
    let rows: Vec<Row> = rows.collect();
    if rows.is_empty() {
        return String::new();
    }
    table(&["CLIENT PROBE", "FROM", "ANSWERED"], &rows, view.width, view.color)
}

fn row(group: &GroupStatus, probe: &ProbeStatus) -> Row {
    let answered = match probe.answered {
        Some(true) => cell("yes", Tone::Good),
        Some(false) => cell("no", Tone::Bad),
        None => cell("-", Tone::Dim),
    };
    let cells = vec![cell(&group.name, Tone::Head), cell(&probe.node, Tone::Plain), answered];
    Row { cells, prose: Some(("FOUND", probe.found.clone())), below: Vec::new() }
}
