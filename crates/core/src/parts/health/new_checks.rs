//! The checks that a reload has added or changed, and that have not passed on any host since.
//!
//! Such a check may simply be wrong, so its failure is no evidence of an outage. Once all hosts have had the
//! time to run it, it moves the address like any other.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_formats::config::{Check, Config};
use vipd_formats::types::Instant;

/// For so long, another host may still report the result of an older check with the same name.
const ROLLOUT_TIME: Duration = Duration::from_secs(5);

/// By their names, with the time of the reload.
#[derive(Debug, Default)]
pub(crate) struct NewChecks(BTreeMap<String, Instant>);

impl NewChecks {
    /// Follows a new file. `fails` says whether a check of the old one fails on this host.
    pub(crate) fn reload(
        &mut self,
        now: Instant,
        old: &Config,
        new: &Config,
        fails: impl Fn(&str) -> bool,
    ) {
        let before = std::mem::take(&mut self.0);
        // An outage does not end because somebody edits or renames the check that shows it.
        let shows_outage = |name: &str| !before.contains_key(name) && fails(name);
        let is_gone = |name: &str| new.checks.iter().all(|check| check.name != name);
        let may_be_renamed =
            old.checks.iter().any(|check| is_gone(&check.name) && shows_outage(&check.name));

        for check in &new.checks {
            let name = &check.name;
            let new_since = before.get(name).copied();
            let is_trusted = shows_outage(name) || may_be_renamed;

            let is_known = old.checks.iter().any(|known| differ_only_in_pace(known, check));
            if !is_known && !is_trusted {
                self.0.insert(name.clone(), now);
            } else if let Some(since) = new_since {
                self.0.insert(name.clone(), since);
            }
        }
    }

    pub(crate) fn record_pass(&mut self, check: &str) {
        self.0.remove(check);
    }

    pub(crate) fn record_passes_elsewhere(&mut self, now: Instant, passes: impl Fn(&str) -> bool) {
        self.0.retain(|check, since| now < *since + ROLLOUT_TIME || !passes(check));
    }

    /// Until when other hosts may still lack a new check, and so seem to be better.
    pub(crate) fn rollout_ends_at(&self, check: &str) -> Option<Instant> {
        Some(*self.0.get(check)? + ROLLOUT_TIME)
    }

    pub(crate) fn contains(&self, check: &str) -> bool {
        self.0.contains_key(check)
    }
}

/// How often a check runs cannot make it fail.
fn differ_only_in_pace(old: &Check, new: &Check) -> bool {
    let Check { interval, fast_interval, rise, fall, .. } = *old;
    *old == Check { interval, fast_interval, rise, fall, ..new.clone() }
}
