//! What operators have decided, replicated to every node: for each subject the latest decision
//! counts. PURE.
//!
//! [`Decisions::merge`] takes in what another node knows. The result does not depend on the order,
//! and hearing a decision twice changes nothing. An ended decision stays known as ended, so a node
//! that was partitioned cannot bring it back.
//!
//! The latest decision is the one with the highest version: higher than every version known where
//! it was made, and at least the milliseconds of the UTC clock there. So an answer to a known
//! decision always counts, even if the clocks differ, and of two decisions made on both sides of a
//! partition the later one does.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::decisions::{LONGEST_NAME, WireDecision};
pub use vipd_formats::wire::peer::decisions::{LONGEST_REASON, Text, Topic};
pub use vipd_formats::wire::peer::name_hash;

/// The highest number of known decisions, including ended ones.
pub const MAX_DECISIONS: usize = 256;

/// How long a cleanup stays known: the longest time for which a proxy failure counts.
const CLEANUP_LIFETIME: Duration = Duration::from_hours(24);

/// The subject of a decision.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct About {
    /// The kind of decision.
    pub topic: Topic,
    /// The node; `None` if it concerns no particular one.
    pub node: Option<String>,
    /// The group; `None` if it concerns none or all of them.
    pub group: Option<String>,
}

impl About {
    /// The standby of a node.
    pub fn standby(node: &str) -> Self {
        Self { topic: Topic::Standby, node: Some(node.to_owned()), group: None }
    }

    /// The ban of a node from a group.
    pub fn ban(group: &str, node: &str) -> Self {
        let (node, group) = (Some(node.to_owned()), Some(group.to_owned()));
        Self { topic: Topic::Ban, node, group }
    }

    /// The maintenance of a group, or of all.
    pub fn maintenance(group: Option<&str>) -> Self {
        Self { topic: Topic::Maintenance, node: None, group: group.map(str::to_owned) }
    }

    /// The cleanup of the proxy failures of a group or of all, on one node or on every node.
    pub fn cleanup(node: Option<&str>, group: Option<&str>) -> Self {
        let (node, group) = (node.map(str::to_owned), group.map(str::to_owned));
        Self { topic: Topic::Cleanup, node, group }
    }

    /// The decision as a phrase. `on` is `false` when it ends.
    pub fn describe(&self, on: bool) -> String {
        let node = self.node.as_deref().unwrap_or_default();
        let group = self.group.as_deref();
        match (self.topic, on) {
            (Topic::Standby, true) => format!("{node} is in standby"),
            (Topic::Standby, false) => format!("{node} may serve again"),
            (Topic::Ban, true) => format!("{node} is banned from {}", group.unwrap_or_default()),
            (Topic::Ban, false) => format!("{node} may serve {} again", group.unwrap_or_default()),
            (Topic::Maintenance, true) => {
                format!("{} is in maintenance", group.unwrap_or("every group"))
            }
            (Topic::Maintenance, false) => {
                format!("{} is managed again", group.unwrap_or("every group"))
            }
            (Topic::Cleanup, _) => {
                let of = group.unwrap_or("every group");
                let on = self.node.as_ref().map_or_else(String::new, |node| format!(" on {node}"));
                format!("failures of {of}{on} are forgotten")
            }
        }
    }

    /// The command that ends the decision.
    pub fn end_command(&self) -> String {
        let node = self.node.as_deref().unwrap_or_default();
        let group = self.group.as_deref();
        match self.topic {
            Topic::Standby => format!("vipctl resume {node}"),
            Topic::Ban => format!("vipctl unban {} {node}", group.unwrap_or_default()),
            Topic::Maintenance => ["vipctl maintenance off", group.unwrap_or_default()]
                .join(" ")
                .trim_end()
                .to_owned(),
            Topic::Cleanup => String::new(),
        }
    }
}

/// A decision as an operator makes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Order {
    /// Its subject.
    pub about: About,
    /// Whether it starts or ends.
    pub on: bool,
    /// Its duration; `None` if it lasts until an operator ends it.
    pub left: Option<Duration>,
    /// Milliseconds since 1970, UTC.
    pub at: u64,
    /// Who made it.
    pub by: Text<LONGEST_NAME>,
    /// The reason.
    pub why: Text<LONGEST_REASON>,
}

/// A decision as it is stored and replicated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Decision {
    /// Its subject.
    pub about: About,
    /// Whether it starts or ends.
    pub on: bool,
    /// Of two decisions about the same subject the one with the higher version counts.
    pub version: u64,
    /// The node where it was made, as the voter's index. Decides between equal versions.
    pub origin: VoterIx,
    /// Milliseconds since 1970, UTC. For people.
    pub at: u64,
    /// The remaining time: zero if it has expired, `None` if it lasts until an operator ends it.
    pub left: Option<Duration>,
    /// Who made it.
    pub by: Text<LONGEST_NAME>,
    /// The reason.
    pub why: Text<LONGEST_REASON>,
}

impl Decision {
    /// The age of a cleanup. After a partition it may arrive late, and must not forget the failures
    /// that happened since.
    pub fn age(&self) -> Duration {
        self.left.map_or(Duration::ZERO, |left| CLEANUP_LIFETIME.saturating_sub(left))
    }

    /// The decision as it is sent to another node.
    pub fn to_wire(&self) -> WireDecision {
        let Self { about, on, version, origin, at, left, by, why } = self;
        let hash = |name: &Option<String>| name.as_deref().map_or(0, name_hash);
        WireDecision {
            topic: about.topic,
            node: hash(&about.node),
            group: hash(&about.group),
            on: *on,
            version: *version,
            origin: *origin,
            at: *at,
            left: *left,
            by: *by,
            why: *why,
        }
    }

    /// Translates a received decision to the names of this node's file. `None` if the file does not
    /// have them.
    pub fn from_wire<'a>(
        received: &WireDecision,
        nodes: impl IntoIterator<Item = &'a str>,
        groups: impl IntoIterator<Item = &'a str>,
    ) -> Option<Self> {
        let WireDecision { topic, node, group, on, version, origin, at, left, by, why } = *received;
        let (node, group) = (find_name(node, nodes).ok()?, find_name(group, groups).ok()?);
        let about = About { topic, node, group };
        let is_valid = match topic {
            Topic::Standby => about.node.is_some() && about.group.is_none(),
            Topic::Ban => about.node.is_some() && about.group.is_some(),
            Topic::Maintenance => about.node.is_none(),
            Topic::Cleanup => true,
        };
        is_valid.then_some(Self { about, on, version, origin, at, left, by, why })
    }
}

fn first(hash: &[u8]) -> u64 {
    hash.iter().take(8).fold(0, |all, byte| all << 8 | u64::from(*byte))
}

/// Finds the name with this hash. An error if there is none.
fn find_name<'a>(
    wanted: u64,
    names: impl IntoIterator<Item = &'a str>,
) -> Result<Option<String>, Unknown> {
    if wanted == 0 {
        return Ok(None);
    }
    let name = names.into_iter().find(|name| name_hash(name) == wanted).ok_or(Unknown)?;
    Ok(Some(name.to_owned()))
}

/// A hash of a name that this file does not have.
struct Unknown;

/// The latest decision about a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Latest {
    on: bool,
    version: u64,
    origin: VoterIx,
    at: u64,
    /// When it expires.
    until: Option<Instant>,
    by: Text<LONGEST_NAME>,
    why: Text<LONGEST_REASON>,
}

impl Latest {
    fn in_force(&self, now: Instant) -> bool {
        self.on && self.until.is_none_or(|until| now < until)
    }

    /// The order between two decisions. Equal only if both are the same.
    fn rank(&self) -> impl Ord + use<> {
        (self.version, self.origin, self.on, self.at, self.until.is_some(), self.by, self.why)
    }

    fn new(now: Instant, decision: &Decision) -> Self {
        let Decision { on, version, origin, at, left, by, why, .. } = *decision;
        Self { on, version, origin, at, until: left.map(|left| now + left), by, why }
    }

    fn to_decision(self, now: Instant, about: &About) -> Decision {
        let Self { on, version, origin, at, until, by, why } = self;
        let left = until.map(|until| until.since(now));
        Decision { about: about.clone(), on, version, origin, at, left, by, why }
    }
}

/// A decision that applies now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveDecision<'a> {
    /// Its subject.
    pub about: &'a About,
    /// Who made it.
    pub by: &'a str,
    /// The reason.
    pub why: &'a str,
    /// Milliseconds since 1970, UTC.
    pub at: u64,
    /// When it expires.
    pub until: Option<Instant>,
}

/// All decisions of operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decisions(BTreeMap<About, Latest>);

impl Decisions {
    /// Records a decision made on node `origin`. `None` if there is no room for it.
    pub fn record(&mut self, now: Instant, origin: VoterIx, order: &Order) -> Option<Decision> {
        let known = self.0.values().map(|latest| latest.version).max().unwrap_or(0);
        let decision = Decision {
            about: order.about.clone(),
            on: order.on,
            version: order.at.max(known.saturating_add(1)),
            origin,
            at: order.at,
            left: if order.about.topic == Topic::Cleanup {
                Some(CLEANUP_LIFETIME)
            } else {
                order.left
            },
            by: order.by,
            why: order.why,
        };
        self.merge(now, &decision).then_some(decision)
    }

    /// Takes in a decision from another node. Returns whether it was new.
    pub fn merge(&mut self, now: Instant, decision: &Decision) -> bool {
        let received = Latest::new(now, decision);
        if let Some(known) = self.0.get_mut(&decision.about) {
            if received.rank() == known.rank() {
                // The clocks of two nodes differ a little: the earlier end counts.
                known.until = known.until.min(received.until);
                return false;
            }
            let is_newer = received.rank() > known.rank();
            if is_newer {
                *known = received;
            }
            return is_newer;
        }
        if self.0.len() >= MAX_DECISIONS && !self.forget_oldest(now) {
            return false;
        }
        self.0.insert(decision.about.clone(), received);
        true
    }

    /// Makes room by removing the oldest decision that no longer applies.
    fn forget_oldest(&mut self, now: Instant) -> bool {
        let over = self.0.iter().filter(|(_, latest)| !latest.in_force(now));
        let oldest = over.min_by_key(|(_, latest)| latest.version).map(|(about, _)| about.clone());
        oldest.is_some_and(|about| self.0.remove(&about).is_some())
    }

    /// Removes the decisions about nodes or groups that no longer exist. Returns whether there were
    /// any.
    pub fn retain(&mut self, known: impl Fn(&About) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|about, _| known(about));
        self.0.len() < before
    }

    /// All known decisions.
    pub fn all(&self, now: Instant) -> impl Iterator<Item = Decision> + '_ {
        self.0.iter().map(move |(about, latest)| latest.to_decision(now, about))
    }

    /// The decisions that apply now.
    pub fn in_force(&self, now: Instant) -> impl Iterator<Item = ActiveDecision<'_>> {
        self.0.iter().filter(move |(_, latest)| latest.in_force(now)).map(|(about, latest)| {
            ActiveDecision {
                about,
                by: latest.by.as_str(),
                why: latest.why.as_str(),
                at: latest.at,
                until: latest.until,
            }
        })
    }

    /// The decision about this subject, if it applies now.
    pub fn about(&self, now: Instant, about: &About) -> Option<ActiveDecision<'_>> {
        self.in_force(now).find(|latest| latest.about == about)
    }

    /// When the next decision expires.
    pub fn due(&self, now: Instant) -> Option<Instant> {
        self.0
            .values()
            .filter(|latest| latest.in_force(now))
            .filter_map(|latest| latest.until)
            .min()
    }

    /// The decisions that expired after `since` and until `now`.
    pub fn ended(&self, since: Instant, now: Instant) -> impl Iterator<Item = &About> {
        let over = move |latest: &Latest| {
            latest.on && latest.until.is_some_and(|until| since < until && until <= now)
        };
        let all = self.0.iter().filter(move |(_, latest)| over(latest)).map(|(about, _)| about);
        all.filter(|about| about.topic != Topic::Cleanup)
    }

    /// A hash of all decisions, to compare two nodes.
    pub fn hash(&self) -> u64 {
        let mut all = Sha256::new();
        for (about, latest) in &self.0 {
            for name in [&about.node, &about.group] {
                all.update(name.as_deref().map_or(0, name_hash).to_be_bytes());
            }
            all.update([about.topic as u8, u8::from(latest.on), latest.origin.0]);
            all.update(latest.version.to_be_bytes());
            all.update(latest.at.to_be_bytes());
        }
        first(&all.finalize())
    }
}

#[cfg(test)]
#[path = "decisions_tests.rs"]
mod tests;
