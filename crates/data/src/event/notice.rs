//! Facts that only one host can see, and that the others need in order to tell people.

use serde::{Deserialize, Serialize};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::fact::Fact;
use vipd_formats::wire::peer::name_hash;

/// A fact about a host. The others know it for as long as that host repeats it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The number of its [`Fact`].
    pub subject: u64,
    pub since: Instant,
    pub detail: String,
}

impl Notice {
    /// For how long the others keep one. It is repeated every two seconds, and one repetition may get lost.
    pub const LIFETIME: std::time::Duration = std::time::Duration::from_secs(5);

    pub fn new(fact: Fact<'_>, since: Instant) -> Self {
        Self::named(&fact.to_string(), since)
    }

    /// The same for a fact whose name was stored.
    pub fn named(fact: &str, since: Instant) -> Self {
        Self { subject: name_hash(fact), since, detail: String::new() }
    }
}

/// The current notices of the other hosts, each with the name of its host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerNotices(pub Vec<(String, Notice)>);

impl PeerNotices {
    pub fn about<'a>(
        &'a self,
        fact: Fact<'_>,
    ) -> impl Iterator<Item = &'a (String, Notice)> + use<'a> {
        let hash = fact.id();
        self.0.iter().filter(move |(_, notice)| notice.subject == hash)
    }

    /// The latest time that any host names for a fact.
    pub fn latest(&self, fact: Fact<'_>) -> Option<Instant> {
        self.about(fact).map(|(_, notice)| notice.since).max()
    }
}
