//! What thousands of addresses in one group cost: idle, in a reload, and in a takeover.

use std::time::Duration;

use netns_tests::usage::cpu_percent;
use netns_tests::{Result, Stamp};

use crate::bed::{BACKUP, Bed, HOLDER};
use crate::idle::costs;
use crate::measure::{Measure, PERCENT, Samples, Table};
use crate::progress::Progress;
use crate::setting::Setting::{self, Lease, SlowKeepalived};
use crate::setting::Size;

const MANY: Size = Size { groups: 1, addresses: 5000 };
const FEW: Size = Size { groups: 1, addresses: 500 };
/// With ten times the addresses, a reload or a takeover may take this many times as long.
const GROWTH: f64 = 12.0;
/// The most takeovers of each bed: one takes seconds.
const TAKEOVERS: usize = 3;
/// The daemons of a bed have finished their work when they use less of a core, in percent, ...
const QUIET: f64 = 30.0;
/// ... for this time.
const QUIET_FOR: Duration = Duration::from_millis(100);

pub(crate) fn measure(
    chosen: &[Setting],
    reloads: usize,
    window: Duration,
    progress: &Progress,
) -> Result<Table> {
    progress.show("addresses: starting the hosts");
    let mut beds = Bed::start_all(&[(SlowKeepalived, MANY), (Lease, MANY), (Lease, FEW)], chosen)?;
    let cpu = costs(&mut beds, window, "addresses", progress)?.cpu;
    let mut beds: Vec<(Size, Bed)> = beds.into_iter().map(|bed| (bed.size, bed)).collect();
    let reload = in_turns(&mut beds, ("reload", reloads), add_an_address, progress)?;
    // Nearly all of keepalived's time would be its three long intervals.
    beds.retain(|(_, bed)| bed.setting == Lease);
    let takeovers = reloads.min(TAKEOVERS);
    let takeover = in_turns(&mut beds, ("power loss", takeovers), take_over, progress)?;

    let row = |what, unit, values| Measure::new(&format!("{}: {what}", Lease.name()), unit, values);
    let against_few = |row: Measure, few| row.against(&format!("{} addresses", FEW.addresses), few);
    let reload_row = || row("a reload adds one", "ms", reload.of((Lease, MANY)));
    let takeover_row = row("power loss, last address", "ms", takeover.of((Lease, MANY)));
    let cpu_row = row("CPU, idle holder", PERCENT, cpu.of((Lease, (MANY, HOLDER))));
    let rows = vec![
        reload_row().against(SlowKeepalived.name(), reload.of((SlowKeepalived, MANY))).target(1.0),
        against_few(reload_row(), reload.of((Lease, FEW))).target(GROWTH),
        against_few(takeover_row, takeover.of((Lease, FEW))).target(GROWTH),
        against_few(cpu_row, cpu.of((Lease, (FEW, HOLDER)))),
    ];
    let title = format!(
        "{} addresses in one group, {reloads} reloads and {takeovers} power losses: the time \
         until the address answers",
        MANY.addresses
    );
    Ok(Table::new(title, rows))
}

/// The milliseconds that `run` reports for each bed, which is known by the size that it began with.
fn in_turns(
    beds: &mut [(Size, Bed)],
    (what, turns): (&str, usize),
    run: fn(&mut Bed) -> Result<Duration>,
    progress: &Progress,
) -> Result<Samples<(Setting, Size)>> {
    let mut times = Samples::new();
    for turn in 1..=turns {
        progress.show(&format!("addresses: {what} {turn}/{turns}"));
        for (size, bed) in beds.iter_mut() {
            times.add_millis((bed.setting, *size), run(bed)?);
            wait_until_quiet(bed)?;
        }
    }
    Ok(times)
}

/// The time from the signal to all three daemons until the new address answers.
fn add_an_address(bed: &mut Bed) -> Result<Duration> {
    bed.size.addresses += 1;
    bed.write_files()?;
    let probe = bed.arp_probe(bed.last_address())?;
    let at = Stamp::now();
    bed.reload()?;
    Ok(bed.wait_for_answer(&probe, HOLDER)?.since(at))
}

/// The time from a power loss until the last address answers. Then the host comes back.
fn take_over(bed: &mut Bed) -> Result<Duration> {
    let probe = bed.arp_probe(bed.last_address())?;
    let _ended = bed.take_daemon(HOLDER)?;
    let at = bed.hosts[HOLDER].halt()?;
    let time = bed.wait_for_answer(&probe, BACKUP)?.since(at);
    drop(probe);
    bed.hosts[HOLDER].power_loss()?;
    bed.hosts[HOLDER].power_on()?;
    bed.start_daemon(HOLDER)?;
    bed.wait_for_holder()?;
    Ok(time)
}

/// Waits until the work of this bed cannot slow the next one down.
fn wait_until_quiet(bed: &mut Bed) -> Result {
    let pids: Vec<i32> = (0..bed.hosts.len()).flat_map(|index| bed.pids(index)).collect();
    bed.wait("the end of the daemons' work", |_| Ok(cpu_percent(&[&pids], QUIET_FOR)[0] < QUIET))
}
