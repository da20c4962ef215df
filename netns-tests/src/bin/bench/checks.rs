//! What hundreds of checks cost.

use std::time::Duration;

use netns_tests::Result;
use netns_tests::many_checks::{CHECKS, CheckSet, ManyChecks};

use crate::idle::{REPETITIONS, windows};
use crate::measure::{Measure, PERCENT, Table};
use crate::progress::Progress;

/// Measures processor time and memory of a daemon with hundreds of checks, and processor time of an
/// HAProxy that runs the same checks.
pub(crate) fn measure(window: Duration, progress: &Progress) -> Result<Table> {
    progress.show("hundreds of checks");
    let many_checks = ManyChecks::start(CheckSet::All)?;
    let (alone, _) = cpu(&many_checks, window);
    let memory = vec![many_checks.rss_mib()];
    drop(many_checks);

    progress.show("hundreds of checks beside HAProxy");
    let (ours, theirs) = cpu(&ManyChecks::start(CheckSet::Common)?, window);
    let beside = Measure::new(&format!("CPU, {CHECKS} checks, and HAProxy"), PERCENT, ours);
    let rows = vec![
        Measure::new(&format!("CPU, {CHECKS} checks a second"), PERCENT, alone).limit(3.0),
        Measure::new(&format!("memory, {CHECKS} checks"), "MiB RSS", memory).limit(20.0),
        beside.against("HAProxy", theirs).target(1.0),
    ];
    Ok(Table::new(format!("One host with many checks, {}", windows(window)), rows))
}

/// The processor times of vipd, and of HAProxy if it runs the checks.
fn cpu(many_checks: &ManyChecks, window: Duration) -> (Vec<f64>, Vec<f64>) {
    let figures: Vec<Vec<f64>> = (0..REPETITIONS).map(|_| many_checks.cpu(window)).collect();
    let column = |index: usize| figures.iter().filter_map(|row| row.get(index).copied()).collect();
    (column(0), column(1))
}
