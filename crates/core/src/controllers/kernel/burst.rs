//! Lets a burst of the kernel's reports share the lookups that they cause.
//!
//! A lookup visits every interface, address and group. With one for each report, the start of a
//! thousand containers would take time in proportion to the square of their number.

use std::time::Duration;

use vipd_formats::types::Instant;

/// So many reports within a window get a lookup each. The others share one at its end.
const PROMPT_REPORTS: u32 = 16;
const WINDOW: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Burst {
    ends_at: Instant,
    reports: u32,
    /// When the reports that have waited get their lookup.
    due: Option<Instant>,
}

impl Burst {
    /// Counts a report. Returns whether it gets its lookup at once.
    pub(super) fn admit(&mut self, now: Instant) -> bool {
        if now >= self.ends_at {
            self.ends_at = now + WINDOW;
            self.reports = 0;
        }
        self.reports = self.reports.saturating_add(1);

        let is_prompt = self.reports <= PROMPT_REPORTS;
        self.due = if is_prompt { None } else { Some(self.ends_at) };
        is_prompt
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Returns whether the shared lookup is due now.
    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        self.due.take_if(|at| now >= *at).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_reports_cause_few_lookups_and_the_last_is_not_forgotten() {
        let (mut burst, now) = (Burst::default(), Instant::BOOT + WINDOW);
        assert_eq!((0..1000).filter(|_| burst.admit(now)).count(), 16);

        assert_eq!(burst.deadline(), Some(now + WINDOW));
        assert!(!burst.take_due(now) && burst.take_due(now + WINDOW));
        assert!(burst.deadline().is_none() && burst.admit(now + WINDOW));
    }
}
