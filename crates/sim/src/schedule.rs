//! What makes a simulation repeatable: random numbers from a seed, and a fixed order of events.

use std::collections::BTreeMap;

/// Future events by their time. Events with the same time keep their order.
pub struct Queue<Time, T> {
    events: BTreeMap<(Time, u64), Box<T>>,
    count: u64,
}

impl<Time: Copy + Ord, T> Queue<Time, T> {
    pub fn new() -> Self {
        Self { events: BTreeMap::new(), count: 0 }
    }

    pub fn push(&mut self, at: Time, event: T) {
        self.count += 1;
        self.events.insert((at, self.count), Box::new(event));
    }

    pub fn next_time(&self) -> Option<Time> {
        self.events.first_key_value().map(|((at, _), _)| *at)
    }

    pub fn pop(&mut self) -> T {
        *self.events.pop_first().unwrap().1
    }
}

/// xorshift64*. The seed determines every number.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        // Neighbouring seeds must not begin with similar numbers.
        let mut mixed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        Self((mixed ^ (mixed >> 31)) | 1)
    }

    /// A number less than `below`.
    pub fn draw(&mut self, below: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 11) % below.max(1)
    }

    pub fn below(&mut self, below: usize) -> usize {
        usize::try_from(self.draw(below as u64)).unwrap()
    }

    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.draw(to - from + 1)
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        self.draw(100) < percent
    }

    pub fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())]
    }
}
