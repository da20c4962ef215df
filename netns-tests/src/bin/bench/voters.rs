//! What a lease costs with as many nodes as a cluster can have.

use std::time::Duration;

use netns_tests::peer::vipd::Vipd;
use netns_tests::usage::cpu_percent;
use netns_tests::{Lab, Result, pause, tree};

use crate::files::{host_address, host_name, with_lease};
use crate::idle::{REPETITIONS, windows};
use crate::measure::{Measure, PERCENT, Table};
use crate::progress::Progress;
use crate::setting::Size;

const NODES: usize = 7;
const SIZE: Size = Size { groups: 50, addresses: 1 };

/// Measures the busiest of seven nodes that hold fifty groups with a lease.
pub(crate) fn measure(window: Duration, progress: &Progress) -> Result<Table> {
    progress.show("seven nodes, fifty groups");
    let lab = Lab::new("seven")?;
    let config = with_lease(&lab, &[100; NODES], SIZE)?.text();
    let start = |index| {
        let host = lab.host(&host_name(index), &[&format!("{}/24", host_address(index))])?;
        Vipd::start(&host, &config)
    };
    let daemons = (0..NODES).map(start).collect::<Result<Vec<_>>>()?;
    pause(Duration::from_secs(4));
    let pids: Vec<Vec<i32>> = daemons.iter().map(|d| tree(d.process.pid())).collect();
    let pids: Vec<&[i32]> = pids.iter().map(Vec::as_slice).collect();
    let busiest = |_| cpu_percent(&pids, window).into_iter().fold(0.0, f64::max);
    let cpu = (0..REPETITIONS).map(busiest).collect();
    // A daemon that has ended would look cheap.
    daemons.iter().try_for_each(|daemon| daemon.group("g1").map(drop))?;
    let row = Measure::new("fast lease: CPU, 7 nodes, 50 groups", PERCENT, cpu).limit(2.0);
    Ok(Table::new(format!("The busiest of seven idle nodes, {}", windows(window)), vec![row]))
}
