//! Voters that run, but whose messages are refused because their key, file or version differs. They
//! must not look like hosts without power or network.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::message::Voter;
use vipd_data::status::Condition;
use vipd_data::status::faults::Mismatch;
use vipd_formats::config::Config;
use vipd_formats::types::{Instant, VoterIx};

/// How long a refused message counts. A host that gets no answer sends one every second.
const LIFETIME: Duration = Duration::from_secs(3);

/// The voters whose messages were refused lately.
#[derive(Clone, Debug, Default)]
pub(crate) struct RefusedVoters(BTreeMap<VoterIx, Refused>);

#[derive(Clone, Copy, Debug)]
struct Refused {
    since: Instant,
    last: Instant,
    why: Mismatch,
}

impl RefusedVoters {
    /// A message from the address of a voter was refused.
    pub(crate) fn add(&mut self, now: Instant, from: VoterIx, why: Mismatch) {
        let since = self.get(now, from).map_or(now, |(_, since)| since);
        self.0.insert(from, Refused { since, last: now, why });
    }

    /// Why the messages of a voter are refused now, and since when.
    pub(crate) fn get(&self, now: Instant, voter: VoterIx) -> Option<(Mismatch, Instant)> {
        let refused = self.0.get(&voter).filter(|refused| now <= refused.last + LIFETIME)?;
        Some((refused.why, refused.since))
    }
}

/// The conditions for refused voters, each with its name. If this host `works`, because it hears a
/// majority, each of them is wrong. Otherwise that is not known, and there is one condition.
pub(crate) fn conditions(
    config: &Config,
    refused: &[(String, Mismatch, Instant)],
    works: bool,
) -> Vec<Condition> {
    let together = if works { 1 } else { refused.len().max(1) };
    let describe = |those: &[(String, Mismatch, Instant)]| {
        let why = those.first()?.1;
        let since = those.iter().map(|(.., since)| *since).min()?;
        let nodes = &those.iter().map(|(name, ..)| name.as_str()).collect::<Vec<_>>();
        Some(Condition::new(since, Voter::Refused { nodes, why, has_majority: works, config }))
    };
    refused.chunks(together).filter_map(describe).collect()
}
