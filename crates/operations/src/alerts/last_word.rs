//! What a hook was told last about each group, by any host.
//!
//! A host forgets its incidents when it stops. So all hosts remember that an alarm is the last word, and
//! any of them can send the all-clear.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::event::notice::{Notice, PeerNotices};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::fact::Fact;

/// For how long the others are told of an all-clear.
const ALL_CLEAR_LIFETIME: Duration = Duration::from_mins(10);
/// A time grows a little whenever another host repeats it, so one must be this much later to be new.
const DRIFT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Word {
    Alarm,
    AllClear,
}

impl Word {
    fn fact<'a>(self, hook: &'a str, group: &'a str) -> Fact<'a> {
        match self {
            Self::Alarm => Fact::LastAlarm { hook, group },
            Self::AllClear => Fact::LastAllClear { hook, group },
        }
    }
}

/// By the name of the group, with the time of delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastWords(BTreeMap<String, (Word, Instant)>);

impl LastWords {
    /// Records what this host has delivered.
    pub(super) fn record(&mut self, now: Instant, group: &str, word: Word) {
        self.0.insert(group.to_owned(), (word, now));
    }

    /// Records what another host has delivered, unless something later is known.
    fn learn(&mut self, at: Instant, group: &str, word: Word) {
        if self.0.get(group).is_none_or(|(_, known)| at > *known + DRIFT) {
            self.record(at, group, word);
        }
    }

    pub(super) fn listen(&mut self, hook: &str, group: &str, peers: &PeerNotices) {
        for word in [Word::AllClear, Word::Alarm] {
            if let Some(at) = peers.latest(word.fact(hook, group)) {
                self.learn(at, group, word);
            }
        }
    }

    pub(super) fn keep_only(&mut self, is_known: impl Fn(&str) -> bool) {
        self.0.retain(|group, _| is_known(group));
    }

    pub(super) fn is_alarm(&self, group: &str) -> bool {
        self.0.get(group).is_some_and(|(word, _)| *word == Word::Alarm)
    }

    pub(super) fn notices(&self, now: Instant, hook: &str) -> impl Iterator<Item = Notice> {
        let all = self.0.iter();
        all.filter(move |(_, (word, at))| *word == Word::Alarm || now < *at + ALL_CLEAR_LIFETIME)
            .map(move |(group, (word, at))| Notice::new(word.fact(hook, group), *at))
    }
}
