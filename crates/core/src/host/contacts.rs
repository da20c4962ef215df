//! When each other host was last heard on the channel.

use std::collections::BTreeMap;

use vipd_formats::config::Config;
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::{Message, Payload};

use crate::parts::pair::SILENCE;

/// The messages of another node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contact {
    /// Since when they arrive without a break.
    pub(crate) since: Instant,
    pub(crate) last: Instant,
    /// The hash of its file, and since when either of the two nodes has its file.
    pub(crate) file: u64,
    pub(crate) file_since: Instant,
    pub(crate) has_stopped: bool,
    /// When a new run of vipd last followed the one before without a break.
    pub(crate) restarted_at: Option<Instant>,
}

impl Contact {
    pub(crate) fn is_running(self, now: Instant) -> bool {
        !self.has_stopped && now < self.last + SILENCE
    }
}

#[derive(Debug, Default)]
pub(crate) struct Contacts {
    contacts: BTreeMap<VoterIx, Contact>,
    /// When the file was loaded.
    loaded_at: Instant,
}

impl Contacts {
    pub(crate) fn of(&self, node: VoterIx) -> Option<Contact> {
        self.contacts.get(&node).copied()
    }

    /// Whether the messages of any other voter arrive.
    pub(crate) fn hears_anybody(&self, now: Instant) -> bool {
        self.contacts.values().any(|contact| contact.is_running(now))
    }

    pub(crate) fn loaded_at(&self) -> Instant {
        self.loaded_at
    }

    pub(crate) fn reload(&mut self, now: Instant, old: &Config, new: &Config) {
        for (node, contact) in std::mem::take(&mut self.contacts) {
            if let Some(node) = new.renumber(old, node) {
                // The other node needs time to load the same file.
                self.contacts.insert(node, Contact { since: now, file_since: now, ..contact });
            }
        }
        self.loaded_at = now;
    }

    /// A session with a new run of `from` has begun.
    pub(crate) fn record_session(&mut self, now: Instant, from: VoterIx) {
        if let Some(contact) = self.contacts.get_mut(&from) {
            contact.restarted_at = contact.is_running(now).then_some(now);
        }
    }

    pub(crate) fn record(&mut self, now: Instant, from: VoterIx, message: &Message) {
        let file = message.head.file;
        let has_stopped = message.entries.iter().any(|entry| entry.payload == Payload::Stopped);
        let restarted_at = self.of(from).and_then(|before| before.restarted_at);
        let mut contact =
            Contact { since: now, last: now, file, file_since: now, has_stopped, restarted_at };

        if let Some(before) = self.of(from).filter(|c| c.is_running(now) && c.file == file) {
            contact.since = before.since;
            contact.file_since = before.file_since;
        }
        self.contacts.insert(from, contact);
    }
}
