//! What ordinary disturbances cost: connections that are cut, moves, and waits.

use std::path::Path;
use std::time::Duration;

use netns_tests::hiccups::{
    CONNECTIONS, Disturbance, Noticed, Paused, ProxyCluster, Setup, Timing,
};
use netns_tests::{Error, Result, side_by_side};

use crate::measure::{Cell, Measure, Table};
use crate::progress::Progress;
use crate::setting::Setting::{self, Keepalived, Lease, PatientLease, PatientPair, SlowKeepalived};
use crate::setting::{INTERVAL, SLOW_INTERVAL};

/// One cluster, and what its clients have noticed.
struct Column {
    name: String,
    setup: Setup,
    runs: Vec<Run>,
}

struct Run {
    disturbance: Disturbance,
    noticed: Noticed,
}

/// Runs all settings at the same time, and those of vipd also with the program `before`. Returns the
/// table, and an error for each column that is not complete.
pub(crate) fn measure(
    chosen: &[Setting],
    runs: usize,
    before: Option<&Path>,
    progress: &Progress,
) -> Vec<Result<Table>> {
    let mut columns = columns(chosen, before);
    let count = columns.len();
    progress.show("disturbances: starting the hosts");
    let results = side_by_side(columns.iter_mut().enumerate(), |(index, column)| {
        // Each column begins at another row, so that they do not all fill their links at once.
        let mut order = Disturbance::ordinary();
        let first = index * order.len() / count;
        order.rotate_left(first);
        column.run(&order, runs, progress)
    });
    let title = format!(
        "Ordinary disturbances, {runs} times each, with {CONNECTIONS} idle and {CONNECTIONS} busy \
         connections through HAProxy:\nthe idle and busy connections cut and the moves in all runs, \
         and the longest wait of a busy client in ms"
    );
    let mut table = Table::new(title, columns.iter().flat_map(Column::totals).collect());
    for disturbance in Disturbance::ordinary() {
        table.grid.push(columns.iter().map(|column| column.cell(disturbance)).collect());
    }
    let mut all = vec![Ok(table)];
    all.extend(results.into_iter().filter_map(Result::err).map(Err));
    all
}

fn columns(chosen: &[Setting], before: Option<&Path>) -> Vec<Column> {
    let mut columns = Vec::new();
    for (setting, timing) in [
        (PatientPair, Timing::PatientPair),
        (PatientLease, Timing::PatientLease),
        (SlowKeepalived, Timing::Keepalived(SLOW_INTERVAL)),
        (Lease, Timing::DefaultLease),
        (Keepalived, Timing::Keepalived(INTERVAL)),
    ] {
        if !chosen.contains(&setting) {
            continue;
        }
        let name = setting.name().to_owned();
        if before.is_some() && setting.has_lease() {
            let setup = Setup { program: before.map(Path::to_owned), ..Setup::new(timing) };
            columns.push(Column { name: format!("{name}, before"), setup, runs: Vec::new() });
        }
        columns.push(Column { name, setup: Setup::new(timing), runs: Vec::new() });
    }
    columns
}

impl Column {
    fn run(&mut self, order: &[Disturbance], runs: usize, progress: &Progress) -> Result {
        let failed = |what: &str, error: Error| Error::Answer {
            what: what.to_owned(),
            text: error.to_string(),
        };
        let mut cluster =
            ProxyCluster::start("bench", self.setup.clone()).map_err(|e| failed(&self.name, e))?;
        for run in 1..=runs {
            for &disturbance in order {
                let what = format!("{}: {disturbance} {run}/{runs}", self.name);
                let noticed = cluster.disturb(disturbance).map_err(|e| failed(&what, e))?;
                progress.show(&format!("{what}: cut {}, moves {}", noticed.cut(), noticed.moves));
                self.runs.push(Run { disturbance, noticed });
            }
        }
        Ok(())
    }

    fn cell(&self, disturbance: Disturbance) -> Cell {
        let mut cell = Cell {
            disturbance: disturbance.to_string(),
            setting: self.name.clone(),
            ..Cell::default()
        };
        for Run { noticed, .. } in self.runs.iter().filter(|run| run.disturbance == disturbance) {
            cell.runs += 1;
            cell.idle_cut += noticed.idle_cut;
            cell.busy_cut += noticed.busy_cut;
            cell.moves += noticed.moves;
            cell.longest_wait_ms = cell.longest_wait_ms.max(millis(noticed.longest_wait));
            cell.two_holders_ms += millis(noticed.two_holders);
        }
        cell
    }

    /// The rows below the table. Only the vipd of this build has targets.
    fn totals(&self) -> Vec<Measure> {
        let row =
            |what, unit, values| Measure::new(&format!("{}: {what}", self.name), unit, values);
        let two_holders = self.runs.iter().map(|run| millis(run.noticed.two_holders));
        let mut rows = vec![row("two holders", "ms", two_holders.collect())];
        if self.setup.program.is_some() {
            return rows;
        }
        let cut = |run: &Run| number(run.noticed.cut());
        match self.setup.timing {
            Timing::DefaultLease => {
                let pauses = self.runs.iter().filter(|run| {
                    matches!(run.disturbance, Disturbance::Pause(paused, _) if paused != Paused::Holder)
                });
                rows.push(row(
                    "cut when switch, backups or all pause",
                    "per run",
                    pauses.map(cut).collect(),
                ));
            }
            Timing::PatientLease => {
                let moves = self.runs.iter().map(|run| number(run.noticed.moves));
                rows.push(row("connections cut", "per run", self.runs.iter().map(cut).collect()));
                rows.push(row("moves", "per run", moves.collect()));
            }
            Timing::PatientPair | Timing::Keepalived(_) => return rows,
        }
        rows.into_iter().map(Measure::never).collect()
    }
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

fn number(count: usize) -> f64 {
    f64::from(u32::try_from(count).unwrap_or(u32::MAX))
}
