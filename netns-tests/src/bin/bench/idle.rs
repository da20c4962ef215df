//! What daemons with fast times cost while nothing happens.

use std::time::Duration;

use netns_tests::usage::Usage;
use netns_tests::{Result, Stamp, pause};

use crate::bed::{BACKUP, Bed, HOLDER};
use crate::measure::{MEMORY_MIB, PERCENT, Samples, Table};
use crate::progress::Progress;
use crate::setting::Setting::{self, Lease, ShortLease, Vrrp};
use crate::setting::Size;

/// Number of measurements of processor time; their median is the result.
pub(crate) const REPETITIONS: usize = 5;
/// Both programs have sent their last announcements after this time.
pub(crate) const START_UP: Duration = Duration::from_secs(6);
pub(crate) const ROLES: [(usize, &str); 2] = [(HOLDER, "holder"), (BACKUP, "backup")];

/// The costs by setting, size and host.
pub(crate) struct Costs {
    pub(crate) cpu: Samples<(Setting, (Size, usize))>,
    wake_ups: Samples<(Setting, (Size, usize))>,
    rss: Samples<(Setting, (Size, usize))>,
    pss: Samples<(Setting, (Size, usize))>,
}

/// Measures the daemons of the quick settings with one group.
pub(crate) fn measure(chosen: &[Setting], window: Duration, progress: &Progress) -> Result<Table> {
    progress.show("idle: starting the hosts");
    let wanted = Setting::QUICK.map(|setting| (setting, Size::ONE));
    let mut beds = Bed::start_all(&wanted, chosen)?;
    let costs = costs(&mut beds, window, "idle", progress)?;

    let mut rows = Vec::new();
    for setting in [Lease, Vrrp, ShortLease] {
        for (index, role) in ROLES {
            let key = (Size::ONE, index);
            rows.push(costs.cpu.row(&format!("CPU, {role}"), PERCENT, setting, key));
            rows.push(costs.wake_ups.row(&format!("wake-ups, {role}"), "a second", setting, key));
        }
    }

    for setting in [Lease, Vrrp] {
        let key = (Size::ONE, HOLDER);
        rows.push(costs.rss.row("memory, holder", "MiB RSS", setting, key).limit(MEMORY_MIB));
        rows.push(costs.pss.row("memory, holder", "MiB PSS", setting, key));
    }
    Ok(Table::new(format!("Idle with one group, {}", windows(window)), rows))
}

/// Says how processor time is measured.
pub(crate) fn windows(window: Duration) -> String {
    format!("{REPETITIONS} times {} s", window.as_secs())
}

/// Measures all beds at the same time, so that other load affects them equally.
pub(crate) fn costs(
    beds: &mut [Bed],
    window: Duration,
    part: &str,
    progress: &Progress,
) -> Result<Costs> {
    let new = Samples::new;
    let mut costs = Costs { cpu: new(), wake_ups: new(), rss: new(), pss: new() };
    if beds.is_empty() {
        return Ok(costs);
    }
    progress.show(&format!("{part}: waiting for the end of the start-up"));
    pause(START_UP);
    let of_bed = |bed: &Bed| ROLES.map(|(ix, _)| ((bed.setting, (bed.size, ix)), bed.pids(ix)));
    let daemons: Vec<_> = beds.iter().flat_map(of_bed).collect();
    let read =
        || -> Vec<_> { daemons.iter().map(|(_, of)| (Usage::of(of), Stamp::now())).collect() };
    let mut before = read();
    for repetition in 1..=REPETITIONS {
        progress.show(&format!("{part}: processor time {repetition}/{REPETITIONS}"));
        pause(window);
        let after = read();
        for ((key, _), ((old, from), (new, to))) in daemons.iter().zip(before.iter().zip(&after)) {
            let seconds = to.since(*from).as_secs_f64();
            costs.cpu.add(*key, 100.0 * new.cpu.saturating_sub(old.cpu).as_secs_f64() / seconds);
            costs.wake_ups.add(*key, number(new.switches.saturating_sub(old.switches)) / seconds);
            costs.rss.add(*key, number(new.rss_kib) / 1024.0);
            costs.pss.add(*key, number(new.pss_kib) / 1024.0);
        }
        before = after;
    }
    // A daemon that has ended, or has lost its addresses, would look cheap.
    beds.iter_mut().try_for_each(Bed::wait_for_holder)?;
    Ok(costs)
}

pub(crate) fn number(count: u64) -> f64 {
    u32::try_from(count).map_or(f64::MAX, f64::from)
}
