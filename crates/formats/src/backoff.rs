//! Pauses that double, for everything that is tried again.

use std::time::Duration;

/// A series of pauses in which each is twice as long as the one before, up to a limit.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
}

impl Backoff {
    /// The series that begins with `first`, and stays at `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest }
    }

    /// The pause that follows `earlier` ones.
    pub fn nth(self, earlier: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(earlier)).min(self.longest)
    }

    /// The pause that follows `last`, or the first one if that is zero.
    pub fn after(self, last: Duration) -> Duration {
        (2 * last).max(self.first).min(self.longest)
    }

    /// All pauses, without an end.
    pub fn pauses(self) -> impl Iterator<Item = Duration> {
        std::iter::successors(Some(self.first), move |last| Some(self.after(*last)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit() {
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let expected = [1, 2, 4, 5, 5].map(Duration::from_secs);

        assert!(backoff.pauses().take(5).eq(expected));
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|earlier| backoff.nth(earlier)), expected);
        assert_eq!(backoff.after(Duration::ZERO), expected[0]);
    }
}
