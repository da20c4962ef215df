//! How often the address moves without a fault while all cores are busy.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use netns_tests::{Result, Watch, pause};

use crate::bed::{BACKUP, Bed};
use crate::files::vip;
use crate::measure::{Samples, Table};
use crate::progress::Progress;
use crate::setting::Setting::{self, FastKeepalived, Keepalived, Lease, ShortLease};
use crate::setting::Size;

/// Runs all settings at the same time, beside a thread for each core that never sleeps.
pub(crate) fn measure(chosen: &[Setting], minutes: u32, progress: &Progress) -> Result<Table> {
    progress.show("busy: starting the hosts");
    let wanted = [Keepalived, FastKeepalived, Lease, ShortLease].map(|s| (s, Size::ONE));
    let mut beds = Bed::start_all(&wanted, chosen)?;
    pause(Duration::from_secs(1));
    let watches: Vec<Watch> = beds.iter().map(watch_backups).collect::<Result<_>>()?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let waits = while_busy(cores, || longest_waits(&mut beds, minutes, progress))?;

    let mut moves = Samples::new();
    for (bed, watch) in beds.iter().zip(&watches) {
        let taken = watch.events().into_iter().filter(|e| e.added && e.ip == vip(0));
        moves.add((bed.setting, ()), taken.fold(0.0, |count, _| count + 1.0));
    }
    let rows = [ShortLease, Lease].into_iter().flat_map(|setting| {
        let moves = moves.row("needless moves", "in all", setting, ()).target(1.0);
        [moves, waits.row("longest wait of a minute", "ms", setting, ())]
    });
    Ok(Table::new(format!("No fault, and {cores} busy cores for {minutes} min"), rows.collect()))
}

/// A move counts when a backup adds the address. The return to the first host does not count.
fn watch_backups(bed: &Bed) -> Result<Watch> {
    let watch = Watch::new();
    bed.hosts[BACKUP..].iter().try_for_each(|host| watch.follow(host))?;
    Ok(watch)
}

fn longest_waits(
    beds: &mut [Bed],
    minutes: u32,
    progress: &Progress,
) -> Result<Samples<(Setting, ())>> {
    let mut waits = Samples::new();
    for minute in 1..=minutes {
        progress.show(&format!("busy: minute {minute}/{minutes}"));
        let probes = beds.iter().map(Bed::probe).collect::<Result<Vec<_>>>()?;
        pause(Duration::from_mins(1));
        for (bed, probe) in beds.iter_mut().zip(probes) {
            // The client cannot note an answer while its timeline is copied, so the time after the
            // last answer counts only if it is long.
            let timeline = probe.timeline();
            let gaps = timeline.gaps().into_iter();
            let ended = gaps.filter(|gap| gap.ended() || gap.length() > Duration::from_secs(1));
            waits
                .add_millis((bed.setting, ()), ended.map(|g| g.length()).max().unwrap_or_default());
            bed.check_daemons()?;
        }
    }
    Ok(waits)
}

/// Runs `work` while `threads` threads of normal priority compute without a pause.
fn while_busy<T>(threads: usize, work: impl FnOnce() -> T) -> T {
    /// Ends the threads, also after a panic.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let stopped = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&stopped);
        for _ in 0..threads {
            scope.spawn(|| {
                while !stopped.load(Ordering::Relaxed) {
                    std::hint::black_box(());
                }
            });
        }
        work()
    })
}
