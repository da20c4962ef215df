//! The connections to the addresses of this host, and which of them still have to be sent to the
//! other nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use vipd_formats::types::Instant;
use vipd_formats::wire::peer::connections::{
    ALL_BUCKETS, BUCKETS, Connection, ConnectionList, Room,
};

use super::{Buckets, Count, MAX_CONNECTIONS};

/// How long connections to a released address are still sent. Its new holder may have missed the
/// last list, and may itself fail soon.
const RELEASED_FOR: Duration = Duration::from_secs(30);
/// After this time each new list is sent once more, as it may have been lost.
const REPEAT_AFTER: Duration = Duration::from_millis(500);
/// The interval of refreshes while nothing changes.
const REFRESH: Duration = Duration::from_secs(1);
/// The same while there is no connection that a lost list could hide.
const IDLE_REFRESH: Duration = Duration::from_secs(10);

/// Whether a bucket has to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    No,
    Changed,
    Repeated,
}

/// This host's connections.
#[derive(Debug)]
pub struct ConnectionTable {
    buckets: Buckets,
    /// Including those that are left out.
    total: usize,
    /// How many buckets are sent. This grows when overflow buckets are first needed.
    in_use: u16,
    /// By bucket.
    due: Vec<Due>,
    /// The number of buckets that have to be sent.
    due_count: usize,
    /// Where the search for the next bucket starts.
    from: u16,
    /// Buckets to repeat, and when.
    repeats: VecDeque<(Instant, RangeInclusive<u16>)>,
    /// When to refresh next, and from which bucket.
    refresh: (Instant, u16),
    /// The released addresses, and when they were released.
    released: BTreeMap<IpAddr, Instant>,
    version: u64,
}

impl Default for ConnectionTable {
    fn default() -> Self {
        Self {
            buckets: Buckets::default(),
            total: 0,
            in_use: BUCKETS,
            due: vec![Due::No; ALL_BUCKETS.into()],
            due_count: 0,
            from: 0,
            repeats: VecDeque::new(),
            refresh: (Instant::BOOT, 0),
            released: BTreeMap::new(),
            version: 0,
        }
    }
}

impl ConnectionTable {
    /// Takes the connections `found` to the addresses that this host holds, `held`.
    pub fn update(&mut self, now: Instant, held: &BTreeSet<IpAddr>, found: Vec<Connection>) {
        self.released.retain(|ip, at| !held.contains(ip) && now < *at + RELEASED_FOR);
        let released = std::mem::take(&mut self.released);
        self.replace(now, |ip| !released.contains_key(&ip), held, found);
        self.released = released;
    }

    /// This host released `addresses`, to which these connections existed. If the list is empty,
    /// the last known connections stay.
    pub fn release(&mut self, now: Instant, addresses: &BTreeSet<IpAddr>, found: Vec<Connection>) {
        self.released.extend(addresses.iter().map(|ip| (*ip, now)));
        if !found.is_empty() {
            self.replace(now, |ip| addresses.contains(&ip), addresses, found);
        }
    }

    /// Removes the connections to all addresses for which `is_replaced` holds, and adds those of
    /// `found` to the `allowed` addresses.
    fn replace(
        &mut self,
        now: Instant,
        is_replaced: impl Fn(IpAddr) -> bool,
        allowed: &BTreeSet<IpAddr>,
        found: Vec<Connection>,
    ) {
        let kept = self.buckets.all().map(|(c, _)| c).filter(|c| !is_replaced(c.ip()));
        let mut all = found;
        all.retain(|c| allowed.contains(&c.ip()));
        all.extend(kept);
        // The kernel lists in no useful order, and many small sorts are quicker than a large one.
        let mut places: Vec<Vec<u32>> = vec![Vec::new(); BUCKETS.into()];
        for (place, connection) in (0..).zip(&all) {
            places[usize::from(connection.bucket())].push(place);
        }
        self.total = 0;
        self.version = self.version.max(now.nanos());
        let mut room = MAX_CONNECTIONS;
        for (bucket, places) in (0..).zip(places) {
            let mut these: Vec<_> = places.into_iter().map(|place| all[place as usize]).collect();
            these.sort_unstable();
            these.dedup();
            self.total += these.len();
            these.truncate(room);
            room -= self.fill(now, bucket, &these);
        }
    }

    /// Puts `connections` into a bucket and its overflow buckets. Returns how many fit.
    fn fill(&mut self, now: Instant, first: u16, connections: &[Connection]) -> usize {
        let mut rest = connections;
        for bucket in (first..ALL_BUCKETS).step_by(BUCKETS.into()) {
            if rest.is_empty() && bucket >= self.in_use {
                break;
            }
            self.in_use = self.in_use.max((bucket + 1).next_multiple_of(BUCKETS));
            let (these, after) = rest.split_at(Room::default().take(rest.iter().copied()));
            rest = after;
            if self.buckets.put(now, bucket, these).is_some() {
                self.set_due(bucket, Due::Changed);
            }
        }
        connections.len() - rest.len()
    }

    /// The number of connections that are sent.
    pub fn known(&self) -> usize {
        self.buckets.count
    }

    /// Whether the other nodes have been sent every connection.
    pub fn is_sent(&self) -> bool {
        !self.due.contains(&Due::Changed)
    }

    /// A node without any table has joined: sends everything again.
    pub fn resend_all(&mut self) {
        (0..self.in_use).for_each(|bucket| self.set_due(bucket, Due::Changed));
    }

    fn set_due(&mut self, bucket: u16, due: Due) {
        if let Some(place) = self.due.get_mut(usize::from(bucket)) {
            self.due_count =
                self.due_count + usize::from(due != Due::No) - usize::from(*place != Due::No);
            *place = due;
        }
    }

    fn is_due(&self, bucket: u16) -> bool {
        self.due.get(usize::from(bucket)).is_some_and(|due| *due != Due::No)
    }

    /// The next list to send. It must be marked as [`sent`](Self::sent) before the one after it.
    pub fn next(&mut self, now: Instant, holds: bool) -> Option<ConnectionList> {
        self.repeat(now);
        let is_refresh = self.needs_refresh(holds) && now >= self.refresh.0;
        if self.due_count == 0 && !is_refresh {
            return None;
        }
        let start = if self.fits_in_one_list() {
            0
        } else if self.due_count > 0 {
            (self.from..self.in_use).chain(0..self.from).find(|bucket| self.is_due(*bucket))?
        } else {
            self.refresh.1
        };

        // The list spans unchanged buckets, too, because a further datagram would cost more.
        let mut room = Room::default();
        let mut connections: Vec<_> = self.buckets.bucket(start).collect();
        room.take(connections.iter().copied());
        let mut end = start;
        for bucket in start + 1..(start + 1).next_multiple_of(BUCKETS) {
            let before = connections.len();
            connections.extend(self.buckets.bucket(bucket));
            let more = connections.get(before..).unwrap_or_default();
            if room.take(more.iter().copied()) < more.len() {
                connections.truncate(before);
                break;
            }
            end = bucket;
        }

        connections.sort_unstable();
        let total = u32::try_from(self.total).unwrap_or(u32::MAX);
        Some(ConnectionList { version: self.version, total, buckets: start..=end, connections })
    }

    fn fits_in_one_list(&self) -> bool {
        let all = self.buckets.all().map(|(connection, _)| connection);
        self.in_use == BUCKETS && Room::default().take(all) == self.buckets.count
    }

    /// A list with these buckets was sent.
    pub fn sent(&mut self, now: Instant, buckets: &RangeInclusive<u16>) {
        let next = (buckets.end() + 1) % self.in_use;
        let is_whole_table = *buckets == (0..=self.in_use - 1);
        if self.due_count == 0 || is_whole_table {
            self.refresh = (now + if self.total == 0 { IDLE_REFRESH } else { REFRESH }, next);
        }
        if self.due_count == 0 {
            return;
        }

        if is_whole_table {
            self.repeats.clear();
        }
        let is_new = |bucket| self.due.get(usize::from(bucket)) == Some(&Due::Changed);
        if buckets.clone().any(is_new) {
            self.repeats.push_back((now + REPEAT_AFTER, buckets.clone()));
        }
        buckets.clone().for_each(|bucket| self.set_due(bucket, Due::No));
        self.from = next;
    }

    fn repeat(&mut self, now: Instant) {
        while let Some((_, buckets)) = self.repeats.pop_front_if(|(at, _)| *at <= now) {
            for bucket in buckets {
                if !self.is_due(bucket) {
                    self.set_due(bucket, Due::Repeated);
                }
            }
        }
    }

    fn needs_refresh(&self, holds: bool) -> bool {
        holds || !self.released.is_empty()
    }

    /// The next deadline.
    pub fn due(&self, now: Instant, holds: bool) -> Option<Instant> {
        let due_count = (self.due_count > 0).then_some(now);
        let repeats = self.repeats.front().map(|(at, _)| *at);
        let refresh = self.needs_refresh(holds).then_some(self.refresh.0);
        [due_count, repeats, refresh].into_iter().flatten().min()
    }

    /// Whether connections to released addresses are still sent, so that [`update`](Self::update)
    /// must be called regularly.
    pub fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// The connections to `addresses`.
    pub fn to(&self, addresses: &BTreeSet<IpAddr>) -> Vec<Connection> {
        self.buckets.to(addresses).map(|(connection, _)| connection).collect()
    }

    /// Counts the connections to `addresses`, and those of them that existed at `before`.
    pub fn count(&self, addresses: &BTreeSet<IpAddr>, before: Instant) -> Count {
        let left_out = self.total.saturating_sub(self.buckets.count);
        Count { left_out, ..self.buckets.count(addresses, before) }
    }
}
