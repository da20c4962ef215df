//! How many renewals a voter leaves unanswered. It decides nothing: it shows packet loss to an
//! operator before the loss moves an address.

use std::time::Duration;

use vipd_formats::types::Instant;

/// The loss is judged after so many renewals.
const SAMPLE: u32 = 200;
/// Less than this is not reported.
const NOTABLE_PERCENT: u32 = 3;
/// How long a result counts. A holder has the next one sooner.
const LIFETIME: Duration = Duration::from_mins(1);

/// The answers of one voter.
#[derive(Clone, Debug, Default)]
pub struct Loss {
    /// The round of the last regular renewal. Repetitions do not count.
    round: u64,
    is_answered: bool,
    /// Whether the two renewals before were answered, the earlier one first.
    answered_before: [bool; 2],
    asked: u32,
    lost: u32,
    /// When the last sample was complete, and its result in per cent.
    result: Option<(Instant, u32)>,
}

impl Loss {
    /// A regular renewal begins.
    pub(crate) fn ask(&mut self, now: Instant, round: u64) {
        // All groups renew in the same round.
        if round == self.round {
            return;
        }

        // Only a gap of one renewal is a loss. With a longer one, the voter has paused or is off.
        let [first, second] = self.answered_before;
        if first {
            self.asked += 1;
            self.lost += u32::from(!second && self.is_answered);
        }
        if self.asked == SAMPLE {
            self.result = Some((now, 100 * self.lost / SAMPLE));
            (self.asked, self.lost) = (0, 0);
        }

        self.round = round;
        self.answered_before = [second, std::mem::take(&mut self.is_answered)];
    }

    /// The voter has answered a round.
    pub fn answer(&mut self, round: u64) {
        self.is_answered |= round == self.round;
    }

    /// When a notable loss was last measured, and how many per cent it was.
    pub(crate) fn notable(&self, now: Instant) -> Option<(Instant, u32)> {
        self.result.filter(|(at, percent)| *percent >= NOTABLE_PERCENT && now < *at + LIFETIME)
    }
}
