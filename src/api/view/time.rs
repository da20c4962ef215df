//! Formats times and durations.

use jiff::{SignedDuration, Zoned};
use vipd_data::message::duration::format_duration;
use vipd_formats::types::Instant;

/// The boot clock and the wall clock at the same moment, to convert times of one into the other.
#[derive(Clone, Debug)]
pub(super) struct Clocks {
    pub(super) boot: Instant,
    pub(super) wall: Zoned,
}

impl Clocks {
    /// `3m 20s ago`.
    pub(super) fn ago(&self, then: Instant) -> String {
        format!("{} ago", format_duration(self.boot.since(then)))
    }

    /// The time of day, with the date if it is not today.
    pub(super) fn wall(&self, then: Instant) -> String {
        let ago = SignedDuration::try_from(self.boot.since(then)).unwrap_or(SignedDuration::MAX);
        // The subtraction fails only for times before the calendar begins.
        let Ok(wall) = self.wall.checked_sub(ago) else { return "long ago".into() };
        let form = if wall.date() == self.wall.date() { "%H:%M:%S" } else { "%b %d %H:%M" };
        wall.strftime(form).to_string()
    }

    /// `03:09:25, 3m 20s ago`.
    pub(super) fn since(&self, then: Instant) -> String {
        format!("{}, {}", self.wall(then), self.ago(then))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_other_days_have_a_date() {
        let wall: Zoned = "2026-11-24T00:10:00+01:00[+01:00]".parse().unwrap();
        let clocks = Clocks { boot: Instant::from_nanos(1_000_000_000_000), wall };
        assert_eq!(clocks.wall(Instant::from_nanos(900_000_000_000)), "00:08:20");
        assert_eq!(clocks.since(Instant::BOOT), "Nov 23 23:53, 16m 40s ago");
    }
}
