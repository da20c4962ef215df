//! The turns in which two nodes without a witness fence each other. PURE.
//!
//! If they lose contact, each of them can switch the other one off. So they use their fence devices
//! in turns, and a turn is longer than a device takes. The node that is still on at its next turn
//! knows that the other one could not switch it off.

use std::time::Duration;

use vipd_formats::types::Instant;

/// Decides in which turns this node uses its fence devices.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "four independent facts")]
pub(crate) struct Turns {
    /// Whether this node comes first in the file.
    pub first: bool,
    /// Whether it serves a group.
    pub serves: bool,
    /// Whether the other node has a vote of this one and did not give it back.
    pub other_may_serve: bool,
    /// Whether this node can serve.
    pub fit: bool,
}

impl Turns {
    /// The first turn in which this node fences. The holder goes first. The second node of the file
    /// starts at once only if the first one cannot serve, for which that would need its vote.
    fn first_turn(self) -> u32 {
        let turn = match (self.first, self.serves) {
            (true, true) => 0,
            (true, false) => 2,
            (false, serves) => u32::from(!serves || self.other_may_serve || !self.fit),
        };
        if self.fit { turn } else { turn + 4 }
    }

    /// The next turn of this node that is not before `turn`. After the first one, the first node of
    /// the file has the even turns, and the second one the odd turns.
    fn next_turn(self, turn: u32) -> u32 {
        if turn <= self.first_turn() {
            return self.first_turn();
        }
        turn + u32::from(turn.is_multiple_of(2) != self.first)
    }

    /// The earliest time from `now` on at which this node may use a device. Turns of this `length`
    /// begin at `start`. A device must finish within the turn, so it is not used after the first
    /// quarter.
    pub(crate) fn next(self, now: Instant, start: Instant, length: Duration) -> Instant {
        let length = length.max(Duration::from_millis(1));
        let turn = now.since(start).as_nanos() / length.as_nanos();
        let turn = u32::try_from(turn).unwrap_or(u32::MAX / 2);
        let is_late = now > start + length * turn + length / 4;
        now.max(start + length * self.next_turn(turn + u32::from(is_late)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries every pair of views that two nodes can have of each other. The first cannot serve
    /// without the second's vote, so the second knows about that.
    #[test]
    fn two_nodes_never_have_the_same_turn() {
        let all = |n: u32| [0, 1, 2].map(|bit| n >> bit & 1 == 1);
        for [serves, other_may_serve, fit] in (0..8).map(all) {
            let first = Turns { first: true, serves, other_may_serve, fit };
            for [serves, other_may_serve, fit] in (0..8).map(all) {
                let second = Turns { first: false, serves, other_may_serve, fit };
                if first.serves && !second.other_may_serve {
                    continue;
                }
                let has = |turns: Turns, turn: u32| turns.next_turn(turn) == turn;
                let shared = (0..20).find(|turn| has(first, *turn) && has(second, *turn));
                assert_eq!(shared, None, "{first:?} {second:?}");
            }
        }
    }

    #[test]
    fn a_device_is_used_only_early_in_a_turn() {
        let holder = Turns { first: true, serves: true, other_may_serve: false, fit: true };
        let backup = Turns { first: false, serves: false, other_may_serve: true, fit: true };
        let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
        // The time, then when the holder and the backup may use a device. Turns last 8 seconds and
        // begin at 100 s.
        let rows = [
            (90, 100, 108),
            (100, 100, 108),
            (102, 102, 108),
            (103, 116, 108),
            (109, 116, 109),
            (111, 116, 124),
            (5_000, 5_012, 5_004),
        ];
        for (now, of_holder, of_backup) in rows {
            let next = |turns: Turns| turns.next(at(now), at(100), Duration::from_secs(8));
            assert_eq!((next(holder), next(backup)), (at(of_holder), at(of_backup)), "{now}");
        }
    }
}
