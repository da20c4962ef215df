//! Makes the kernel's routes and rules match the needed ones, and leaves all others alone.
//!
//! An entry belongs to this node if it has vipd's mark and this run or an earlier one of the same
//! node requested it. Several daemons may share a host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_data::event::Failure;
use vipd_data::event::routing::{Change, Entry, EntryState, Present, Report, Trouble, Wanted};
use vipd_formats::backoff::Backoff;
use vipd_formats::types::Instant;

/// The pause after a refused request. It doubles each time.
const RETRIES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(30));
/// The time over which restorations are limited.
const WINDOW: Duration = Duration::from_mins(1);
/// The pause before an entry is restored that another program keeps deleting.
const CONTENDED_PAUSE: Duration = Duration::from_secs(1);
/// The kernel reports the loss of an address first, and then changes its routes without a report.
/// It has this long to finish, and then the routes are listed once more.
const SETTLING: Duration = Duration::from_millis(250);

/// Compares the needed entries with those in the kernel.
#[derive(Debug, Default)]
pub struct Reconciler {
    /// `None` until the node sends its list. Until then nothing is changed.
    wanted: Option<Wanted>,
    /// The identities of all entries that may belong to this node.
    known: BTreeSet<Entry>,
    present: Present,
    items: BTreeMap<Entry, WantedEntry>,
    /// Entries that are being removed.
    removing: BTreeMap<Entry, Attempts>,
    /// Everything that this run has needed at some time. All other entries are left over from an
    /// earlier run.
    requested: BTreeSet<Entry>,
    removed_leftovers: Vec<Entry>,
    /// When the last list after the loss of a link or an address is due.
    settled_at: Option<Instant>,
}

/// Requests without success.
#[derive(Clone, Copy, Debug, Default)]
struct Attempts {
    count: u32,
    again_at: Option<Instant>,
    failure: Option<Failure>,
}

impl Attempts {
    fn failed(&mut self, now: Instant, failure: Option<Failure>) {
        self.again_at = Some(now + RETRIES.nth(self.count));
        self.count = self.count.saturating_add(1);
        self.failure = failure;
    }

    fn may(&self, now: Instant) -> bool {
        self.again_at.is_none_or(|at| now >= at)
    }
}

/// A needed entry.
#[derive(Clone, Copy, Debug, Default)]
struct WantedEntry {
    here: bool,
    /// Whether another program deleted it.
    lost: bool,
    attempts: Attempts,
    contended: bool,
    restored: u32,
    window: Instant,
    in_window: u32,
}

impl Reconciler {
    /// Starts with the entries that an earlier run may have left.
    pub fn new(known: BTreeSet<Entry>) -> Self {
        Self { known, ..Self::default() }
    }

    /// The entries that may belong to this node now or after the next request. They must be saved
    /// before anything is requested.
    pub fn known(&self) -> &BTreeSet<Entry> {
        &self.known
    }

    /// Whether there is nothing to do or to watch.
    pub fn is_idle(&self) -> bool {
        self.known.is_empty() && self.wanted.as_ref().is_none_or(BTreeMap::is_empty)
    }

    /// Whether the kernel has no entry of this node.
    pub fn is_clean(&self) -> bool {
        self.present.is_empty()
    }

    /// Replaces the list of needed entries. Returns whether [`known`](Self::known) has grown.
    pub fn set_wanted(&mut self, wanted: Wanted) -> bool {
        self.items.retain(|entry, _| wanted.contains_key(entry));
        for entry in wanted.keys() {
            let here = self.present.contains(entry);
            self.items
                .entry(entry.clone())
                .or_insert(WantedEntry { here, ..WantedEntry::default() });
        }
        self.removing.retain(|entry, _| !wanted.contains_key(entry));
        let before = self.known.len();
        self.known.extend(wanted.keys().map(Entry::identity));
        self.requested.extend(wanted.keys().map(Entry::identity));
        self.wanted = Some(wanted);
        self.known.len() > before
    }

    /// Takes all entries with vipd's mark. `lost` says that a link or an address was removed, with
    /// which the kernel removes routes. Then no other program is blamed for missing entries, until
    /// the kernel has had the time to finish.
    pub fn observe(&mut self, now: Instant, marked: Present, lost: bool) {
        if lost {
            self.settled_at = Some(now + SETTLING);
        }
        let is_settling = self.settled_at.is_some();
        self.settled_at = self.settled_at.filter(|at| now < *at);

        self.present = marked.into_iter().filter(|e| self.known.contains(&e.identity())).collect();
        for (entry, item) in &mut self.items {
            let limit = self.wanted.as_ref().and_then(|w| w.get(entry)).copied().unwrap_or(0);
            item.observe(now, self.present.contains(entry), limit, is_settling);
        }

        let (present, requested, removed_leftovers) =
            (&self.present, &self.requested, &mut self.removed_leftovers);
        self.removing.retain(|entry, _| {
            let there = present.contains(entry);
            if !there && !requested.contains(&entry.identity()) {
                removed_leftovers.push(entry.clone());
            }
            there
        });
    }

    /// The requests to make now: first the removals, rules before routes, then the additions.
    pub fn plan(&mut self, now: Instant) -> Vec<Change> {
        let Some(wanted) = &self.wanted else { return Vec::new() };
        let mut changes = Vec::new();
        for entry in self.present.iter().rev().filter(|entry| !wanted.contains_key(entry)) {
            if self.removing.entry(entry.clone()).or_default().may(now) {
                changes.push(Change::Delete(entry.clone()));
            }
        }
        let missing = self.items.iter().filter(|(_, item)| !item.here && item.attempts.may(now));
        changes.extend(missing.map(|(entry, _)| Change::Add(entry.clone())));
        changes
    }

    /// Takes the result of a request. Whatever it is, the request is repeated after a pause unless
    /// [`observe`](Self::observe) shows the effect before.
    pub fn done(&mut self, now: Instant, change: &Change, result: Result<(), Failure>) {
        match change {
            Change::Add(entry) => {
                if let Some(item) = self.items.get_mut(entry) {
                    item.attempts.failed(now, result.err());
                }
            }
            Change::Delete(entry) => {
                if let Some(attempts) = self.removing.get_mut(entry) {
                    attempts.failed(now, result.err());
                }
            }
        }
    }

    /// When to list the entries again, and perhaps to repeat a request.
    pub fn deadline(&self) -> Option<Instant> {
        self.wanted.as_ref()?;
        let missing = self.items.values().filter(|item| !item.here);
        let missing = missing.filter_map(|item| item.attempts.again_at);
        let removing = self.removing.values().filter_map(|attempts| attempts.again_at);
        missing.chain(removing).chain(self.settled_at).min()
    }

    /// The state of all entries.
    pub fn report(&mut self) -> Report {
        let stuck = self.removing.iter().filter(|(_, attempts)| attempts.count > 1);
        Report {
            entries: self.items.iter().map(|(entry, item)| (entry.clone(), item.state())).collect(),
            stuck: stuck
                .filter_map(|(entry, attempts)| Some((entry.clone(), attempts.failure?)))
                .collect(),
            removed_leftovers: std::mem::take(&mut self.removed_leftovers),
        }
    }
}

impl WantedEntry {
    fn observe(&mut self, now: Instant, here: bool, limit: u32, removed_by_kernel: bool) {
        if here {
            if self.lost {
                self.restored = self.restored.saturating_add(1);
            }
            (self.lost, self.attempts) = (false, Attempts::default());
        } else if self.here && !removed_by_kernel {
            self.lost = true;
            if now >= self.window + WINDOW || self.in_window == 0 {
                (self.window, self.in_window) = (now, 0);
            }
            self.in_window = self.in_window.saturating_add(1);
            if self.in_window > limit {
                self.attempts.again_at = Some(now + CONTENDED_PAUSE);
            }
        }
        self.contended = self.in_window > limit && now < self.window + WINDOW;
        self.here = here;
    }

    fn state(&self) -> EntryState {
        // A first refusal may only be too early: the kernel accepts the route once it has the
        // source address.
        let refused = self.attempts.failure.filter(|_| self.attempts.count > 1);
        let trouble = match refused {
            _ if self.contended => Some(Trouble::Contended),
            Some(failure) => Some(Trouble::Refused(failure)),
            None => None,
        };
        EntryState { here: self.here, trouble, restored: self.restored }
    }
}
