//! Checks the clocks every second, while any group is held by lease.

use std::time::Duration;

use crate::core::model::message;
use crate::core::model::status::Note;
use crate::io::system::clock;
use crate::io::system::timekeeping::{self, Reading};

const PERIOD: Duration = Duration::from_secs(1);

/// Reports problems with the clocks, until the task is aborted.
pub(crate) async fn watch(leased: impl Fn() -> bool, report: impl Fn(Note)) {
    let mut before: Option<Reading> = None;
    let mut source_reported = false;
    let mut interval = tokio::time::interval(PERIOD);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        if !leased() {
            before = None;
            continue;
        }
        if !std::mem::replace(&mut source_reported, true) {
            report_source(&report);
        }
        let reading = timekeeping::read();
        let jump = before.replace(reading).and_then(|before| timekeeping::jump(before, reading));
        if let Some(seconds) = jump {
            report(Note::new(clock::now(), message::Host::ClockJumped { seconds }));
        }
    }
}

fn report_source(report: &impl Fn(Note)) {
    let Some(source) = timekeeping::source().filter(|s| timekeeping::is_paravirtual(s)) else {
        return;
    };
    report(Note::new(clock::now(), message::Host::VirtualClock { source: &source }));
}
