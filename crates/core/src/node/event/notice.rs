//! Facts that only one host can see, and that the others need in order to tell people.

use serde::{Deserialize, Serialize};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::name_hash;

/// A fact about a host. The others know it for as long as that host repeats it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The hash of what it is about. These words are a part of the protocol.
    pub(crate) subject: u64,
    pub(crate) since: Instant,
    pub(crate) detail: String,
}

impl Notice {
    pub(crate) fn new(subject: &str, since: Instant) -> Self {
        Self { subject: name_hash(subject), since, detail: String::new() }
    }

    pub(crate) fn is_about(&self, subject: &str) -> bool {
        self.subject == name_hash(subject)
    }
}

/// The current notices of the other hosts, each with the name of its host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerNotices(pub(crate) Vec<(String, Notice)>);

impl PeerNotices {
    pub(crate) fn about<'a>(
        &'a self,
        subject: &str,
    ) -> impl Iterator<Item = &'a (String, Notice)> + use<'a> {
        let hash = name_hash(subject);
        self.0.iter().filter(move |(_, notice)| notice.subject == hash)
    }

    /// The latest time that any host names for a subject.
    pub(crate) fn latest(&self, subject: &str) -> Option<Instant> {
        self.about(subject).map(|(_, notice)| notice.since).max()
    }
}
