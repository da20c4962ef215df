//! Checks the clocks regularly, while any group is held by lease.

use std::time::Duration;

use tokio::task::spawn_blocking;
use vipd_data::message;
use vipd_data::status::Note;
use vipd_linux::system::clock;
use vipd_linux::system::timekeeping::{self, Reading};

/// A jump is found however long ago the last reading was, and the hardware clock is slow to read.
const PERIOD: Duration = Duration::from_secs(5);

/// Reports problems with the clocks, until the task is aborted.
pub(crate) async fn watch(leased: impl Fn() -> bool, report: impl Fn(Note)) {
    let mut before: Option<Reading> = None;
    let mut source_reported = false;
    loop {
        // The driver of the hardware clock may wait for a bus or for the firmware.
        let reading = if leased() { spawn_blocking(timekeeping::read).await.ok() } else { None };
        if reading.is_some() && !std::mem::replace(&mut source_reported, true) {
            report_source(&report);
        }
        let both = std::mem::replace(&mut before, reading).zip(reading);
        if let Some(seconds) = both.and_then(|(before, now)| timekeeping::jump(before, now)) {
            report(Note::new(clock::now(), message::Host::ClockJumped { seconds }));
        }
        clock::next_period(PERIOD).await;
    }
}

fn report_source(report: &impl Fn(Note)) {
    let Some(source) = timekeeping::source().filter(|s| timekeeping::is_paravirtual(s)) else {
        return;
    };
    report(Note::new(clock::now(), message::Host::VirtualClock { source: &source }));
}
