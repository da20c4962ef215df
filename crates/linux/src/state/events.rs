//! The log of recent events ([`Note`]s): it has a limited size, and readers can wait for new
//! events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use vipd_data::status::{Name, Note, Severity};
use vipd_formats::types::Instant;

/// How many events are kept.
pub const CAPACITY: usize = 4096;

/// Events caused by other hosts' packets. Anybody who can send packets can cause one for each
/// group, again and again.
const CAUSED_BY_PACKETS: [Name; 11] = [
    Name::AddressConflict,
    Name::AddressListDiffers,
    Name::DuplicateNode,
    Name::EqualPriority,
    Name::ForeignRouter,
    Name::IntervalDiffers,
    Name::NoLinkLocalFirst,
    Name::PacketsDropped,
    Name::PrioritiesDiffer,
    Name::Rival,
    Name::TwoOwners,
];
/// How many events of one kind are kept within a [`WINDOW`]. If they continue, each further window
/// keeps one.
const BURST: u32 = 10;
const WINDOW: Duration = Duration::from_mins(1);

/// Limits the events that packets cause: it counts further ones instead of passing them on. So the
/// history keeps other events, and the journal stays readable.
#[derive(Debug, Default)]
pub struct Limiter {
    kinds: BTreeMap<Name, Burst>,
}

#[derive(Debug)]
struct Burst {
    start: Instant,
    /// How many were passed on in this window.
    passed: u32,
    left_out: u64,
}

impl Limiter {
    /// Returns the event if it should be kept, with the number of events that were left out before
    /// it.
    pub fn pass(&mut self, mut note: Note) -> Option<Note> {
        if !CAUSED_BY_PACKETS.contains(&note.kind) {
            return Some(note);
        }
        let new = Burst { start: note.at, passed: 0, left_out: 0 };
        let burst = self.kinds.entry(note.kind.clone()).or_insert(new);
        if note.at >= burst.start + WINDOW {
            let goes_on = burst.left_out > 0;
            (burst.start, burst.passed) = (note.at, if goes_on { BURST - 1 } else { 0 });
        }
        if burst.passed >= BURST {
            burst.left_out += 1;
            return None;
        }
        burst.passed += 1;
        let left_out = std::mem::take(&mut burst.left_out);
        if left_out > 0 {
            let Note { text, kind, .. } = &note;
            note.text = format!("{text} ({left_out} more since the last {kind} event)");
        }
        Some(note)
    }
}

/// An event with its position in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Record {
    /// One more than the id of the event before.
    ///
    /// A run starts with the wall clock in microseconds, so that a reader can continue after an id
    /// from before a restart.
    pub id: u64,
    /// Wall-clock time, for people.
    pub wall: Timestamp,
    /// The node that logged it.
    pub node: String,
    /// The note.
    #[serde(flatten)]
    pub note: Note,
}

/// A request for events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventQuery<'a> {
    /// Only events after this id, oldest first; `None` for the newest ones.
    pub after: Option<u64>,
    /// At most this many.
    pub limit: usize,
    /// Only events of this group.
    pub group: Option<&'a str>,
}

/// Some events, and where to continue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Page {
    /// Oldest first.
    pub events: Vec<Record>,
    /// Continue after this id.
    pub last: u64,
    /// How many events after the requested id are no longer kept.
    pub missed: u64,
}

/// The log. The service runtime appends to it, and the API reads it.
#[derive(Debug)]
pub struct EventLog {
    node: String,
    /// The id before the first event of this run.
    base: u64,
    records: Mutex<VecDeque<Record>>,
    last: watch::Sender<u64>,
}

impl EventLog {
    /// Creates an empty log of `node`, which started at `start`.
    pub fn new(node: impl Into<String>, start: Timestamp) -> Self {
        let base = u64::try_from(start.as_microsecond()).unwrap_or(0);
        Self { node: node.into(), base, records: Mutex::default(), last: watch::Sender::new(base) }
    }

    /// Creates a log with the events of earlier runs, oldest first.
    pub fn resume(node: impl Into<String>, start: Timestamp, past: Vec<Record>) -> Self {
        let log = Self::new(node, start);
        // If the wall clock was set back, the last known id is higher.
        let base = past.iter().map(|record| record.id).max().unwrap_or(0).max(log.base);
        let mut past = VecDeque::from(past);
        past.drain(..past.len().saturating_sub(CAPACITY));
        Self { base, records: Mutex::new(past), last: watch::Sender::new(base), ..log }
    }

    /// Adds an event, logs it and wakes all waiting readers. Returns its id.
    pub fn append(&self, wall: Timestamp, note: Note) -> u64 {
        log_event(&note);
        let mut records = self.lock();
        let id = *self.last.borrow() + 1;
        if records.len() == CAPACITY {
            records.pop_front();
        }
        records.push_back(Record { id, wall, node: self.node.clone(), note });
        drop(records);
        self.last.send_replace(id);
        id
    }

    /// Returns the requested events, without waiting.
    pub fn page(&self, query: EventQuery<'_>) -> Page {
        let records = self.lock();
        let newest = records.back().map_or(self.base, |r| r.id);
        let matches = |r: &&Record| query.group.is_none_or(|g| r.note.group.as_deref() == Some(g));
        let Some(after) = query.after else {
            let mut events: Vec<_> =
                records.iter().rev().filter(matches).take(query.limit).cloned().collect();
            events.reverse();
            return Page { events, last: newest, missed: 0 };
        };
        // An id from the future is from before the wall clock was set back.
        let after = if after > newest { self.base } else { after };
        let events: Vec<_> = records
            .iter()
            .filter(|r| r.id > after)
            .filter(matches)
            .take(query.limit)
            .cloned()
            .collect();
        let is_cut = events.len() >= query.limit;
        let last = if is_cut { events.last().map_or(after, |r| r.id) } else { newest };
        let oldest = records.front().map_or(newest + 1, |r| r.id);
        // While events of earlier runs are kept, no event of this run was dropped.
        let gone = oldest.saturating_sub(1).max(self.base);
        let missed = gone - after.clamp(self.base, gone);
        Page { events, last, missed }
    }

    /// The last moves, newest first, at most `limit`.
    pub fn moves(&self, limit: usize) -> Vec<Record> {
        let records = self.lock();
        let moves = records.iter().rev().filter(|record| record.note.moved.is_some());
        moves.take(limit).cloned().collect()
    }

    /// Returns the requested events, and waits for at least one. The caller limits the time.
    pub async fn wait(&self, query: EventQuery<'_>) -> Page {
        let mut changes = self.last.subscribe();
        let mut query = query;
        loop {
            changes.borrow_and_update();
            let page = self.page(query);
            // `changed` fails only if the log no longer exists, but it is borrowed here.
            if !page.events.is_empty() || page.missed > 0 || changes.changed().await.is_err() {
                return page;
            }
            query.after = Some(page.last);
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Record>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn log_event(note: &Note) {
    let Note { group, kind, text, .. } = note;
    let (group, kind) = (group.as_deref(), kind.as_str());
    // The text is complete without the fields.
    let of = group.map_or_else(String::new, |group| format!("{group}: "));
    match note.severity {
        Severity::Error => tracing::error!(target: "vipd", group, kind, "{of}{kind}: {text}"),
        Severity::Warn => tracing::warn!(target: "vipd", group, kind, "{of}{kind}: {text}"),
        Severity::Info => tracing::info!(target: "vipd", group, kind, "{of}{kind}: {text}"),
        Severity::Debug => tracing::debug!(target: "vipd", group, kind, "{of}{kind}: {text}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(group: Option<&str>, text: &str) -> Note {
        Note {
            at: Instant::BOOT,
            severity: Severity::Info,
            group: group.map(Into::into),
            kind: Name::Active,
            text: text.into(),
            about: None,
            moved: None,
        }
    }

    fn log(n: usize) -> EventLog {
        let log = EventLog::new("hap1", Timestamp::from_microsecond(1000).unwrap());
        for i in 0..n {
            log.append(Timestamp::UNIX_EPOCH, note(Some(["a", "b"][i % 2]), &i.to_string()));
        }
        log
    }

    fn ids(page: &Page) -> Vec<u64> {
        page.events.iter().map(|r| r.id).collect()
    }

    /// The events that are left if forged adverts for 200 groups cause `kind` every second.
    fn kept(kind: &str, seconds: u64) -> Vec<Note> {
        let mut limiter = Limiter::default();
        let all = (1..=seconds).flat_map(|second| (0..200).map(move |group| (second, group)));
        let note = |(second, group): (u64, u32)| Note {
            at: Instant::from_nanos(second * 1_000_000_000),
            kind: kind.into(),
            ..note(Some(&group.to_string()), "forged")
        };
        all.map(note).filter_map(|note| limiter.pass(note)).collect()
    }

    #[test]
    fn forged_adverts_do_not_push_other_events_out_of_the_history() {
        let notes = kept("foreign-router", 600);
        assert!(notes.len() < 30, "{} in ten minutes", notes.len());
        assert!(notes.iter().any(|n| n.text.contains("11990 more")), "{:?}", notes.last());
        assert_eq!(kept("active", 3).len(), 600, "what happened to the groups is kept");
    }

    #[test]
    fn a_page_has_the_newest_events_or_those_after_an_id() {
        let log = log(5);
        let query = EventQuery { after: None, limit: 2, group: None };
        assert_eq!(ids(&log.page(query)), [1004, 1005]);
        assert_eq!(log.page(query).last, 1005);
        let query = EventQuery { after: Some(1001), limit: 2, group: None };
        assert_eq!(ids(&log.page(query)), [1002, 1003]);
        assert_eq!(log.page(query).last, 1003);
        let query = EventQuery { after: Some(1001), limit: 9, group: Some("a") };
        assert_eq!(ids(&log.page(query)), [1003, 1005]);
        let query = EventQuery { after: Some(1001), limit: 0, group: None };
        assert_eq!(log.page(query).events, []);
    }

    #[test]
    fn after_an_id_of_another_run_all_events_of_this_run_follow() {
        let log = log(3);
        for after in [0, 17, 1000, 99_999] {
            let page = log.page(EventQuery { after: Some(after), limit: 9, group: None });
            assert_eq!((ids(&page), page.missed), (vec![1001, 1002, 1003], 0), "{after}");
        }
    }

    #[test]
    fn a_full_log_drops_the_oldest_events_and_counts_them() {
        let log = log(CAPACITY + 10);
        let page = log.page(EventQuery { after: Some(1004), limit: 1, group: None });
        assert_eq!((ids(&page), page.missed), (vec![1011], 6));
        let page = log.page(EventQuery { after: Some(1010), limit: 1, group: None });
        assert_eq!(page.missed, 0);
    }

    #[test]
    fn a_record_is_flat_json_and_can_be_read_again() {
        let log = log(1);
        let page = log.page(EventQuery { after: None, limit: 1, group: None });
        let json = serde_json::to_value(&page).unwrap();
        assert_eq!(
            json["events"][0],
            serde_json::json!({"id": 1001, "wall": "1970-01-01T00:00:00Z", "node": "hap1", "at": 0,
                "severity": "info", "group": "a", "kind": "active", "text": "0"})
        );
        assert_eq!(serde_json::from_value::<Page>(json).unwrap(), page);
    }

    #[tokio::test]
    async fn waiting_ends_with_a_note_of_the_group() {
        let log = log(2);
        let query = EventQuery { after: Some(1002), limit: 9, group: Some("a") };
        let append = async {
            tokio::task::yield_now().await;
            log.append(Timestamp::UNIX_EPOCH, note(Some("b"), "no"));
            tokio::task::yield_now().await;
            log.append(Timestamp::UNIX_EPOCH, note(Some("a"), "yes"));
        };
        let (page, ()) = tokio::join!(log.wait(query), append);
        assert_eq!(ids(&page), [1004]);
    }
}
