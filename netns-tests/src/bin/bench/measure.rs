//! Measured values, and their targets.

use std::collections::BTreeMap;
use std::time::Duration;

use netns_tests::stats::Summary;

use crate::setting::Setting;

/// The unit of processor time.
pub(crate) const PERCENT: &str = "% of a core";
/// vipd needs about 22 MiB, so only a gross regression misses this limit. A ratio would be no good,
/// because the memory of keepalived differs by half between runs.
pub(crate) const MEMORY_MIB: f64 = 32.0;

/// The results of one part of the benchmark.
pub(crate) struct Table {
    pub(crate) title: String,
    /// A line for each disturbance, with a cell for each setting. Other parts have none.
    pub(crate) grid: Vec<Vec<Cell>>,
    pub(crate) rows: Vec<Measure>,
}

/// What all runs of one disturbance have cost with one setting.
#[derive(Default, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Cell {
    pub(crate) disturbance: String,
    pub(crate) setting: String,
    pub(crate) runs: usize,
    pub(crate) idle_cut: usize,
    pub(crate) busy_cut: usize,
    pub(crate) moves: usize,
    pub(crate) longest_wait_ms: f64,
    pub(crate) two_holders_ms: f64,
}

impl Table {
    /// Leaves out the rows in which nothing was measured.
    pub(crate) fn new(title: impl Into<String>, mut rows: Vec<Measure>) -> Self {
        rows.retain(|row| !(row.vipd.is_empty() && row.theirs.is_empty()));
        Self { title: title.into(), grid: Vec::new(), rows }
    }

    /// The verdicts of the rows that have one.
    pub(crate) fn verdicts(&self) -> impl Iterator<Item = Verdict> {
        self.rows.iter().filter_map(Measure::verdict)
    }
}

/// How a measurement compares with its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Met,
    /// It makes `--check` fail.
    Missed,
}

/// One measurement of vipd and of what it is compared with.
pub(crate) struct Measure {
    pub(crate) name: String,
    pub(crate) unit: &'static str,
    /// Largest allowed ratio of the medians.
    pub(crate) target: Option<f64>,
    /// Whether the smallest value is the worst.
    pub(crate) more_is_better: bool,
    /// Smallest allowed ratio of the medians.
    pub(crate) floor: Option<f64>,
    /// Largest allowed median of vipd.
    pub(crate) limit: Option<f64>,
    /// Whether every value of vipd must be zero.
    pub(crate) never: bool,
    /// What vipd is compared with.
    pub(crate) peer: String,
    pub(crate) theirs: Vec<f64>,
    pub(crate) vipd: Vec<f64>,
}

impl Measure {
    pub(crate) fn new(name: &str, unit: &'static str, vipd: Vec<f64>) -> Self {
        let (name, peer, theirs) = (name.to_owned(), String::new(), Vec::new());
        Self {
            name,
            unit,
            target: None,
            more_is_better: false,
            floor: None,
            limit: None,
            never: false,
            peer,
            theirs,
            vipd,
        }
    }

    pub(crate) fn against(self, peer: &str, theirs: Vec<f64>) -> Self {
        Self { peer: peer.to_owned(), theirs, ..self }
    }

    pub(crate) fn target(self, ratio: f64) -> Self {
        Self { target: Some(ratio), ..self }
    }

    pub(crate) fn floor(self, ratio: f64) -> Self {
        Self { floor: Some(ratio), ..self }
    }

    pub(crate) fn limit(self, median: f64) -> Self {
        Self { limit: Some(median), ..self }
    }

    pub(crate) fn never(self) -> Self {
        Self { never: true, ..self }
    }

    /// The median of vipd divided by the median of its peer.
    pub(crate) fn ratio(&self) -> Option<f64> {
        let (theirs, ours) = (Summary::of(&self.theirs)?, Summary::of(&self.vipd)?);
        (theirs.median > 0.0).then(|| ours.median / theirs.median)
    }

    /// `None` unless there is a target, and everything that it needs was measured.
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        if !self.is_judged() {
            None
        } else if self.missed() {
            Some(Verdict::Missed)
        } else {
            Some(Verdict::Met)
        }
    }

    fn is_judged(&self) -> bool {
        let has_ratio = self.target.or(self.floor).is_some() && !self.theirs.is_empty();
        !self.vipd.is_empty() && (has_ratio || self.limit.is_some() || self.never)
    }

    pub(crate) fn missed(&self) -> bool {
        let Some(ours) = Summary::of(&self.vipd) else { return false };
        let by_peer = self.target.zip(Summary::of(&self.theirs)).map(|(t, peer)| t * peer.median);
        by_peer.into_iter().chain(self.limit).any(|most| ours.median > most)
            || self.floor.zip(self.ratio()).is_some_and(|(least, ratio)| ratio < least)
            || (self.never && ours.max > 0.0)
    }

    pub(crate) fn goal(&self) -> String {
        let ratio = self.target.map(|t| format!("<= {t}x"));
        let floor = self.floor.map(|f| format!(">= {f}x"));
        let limit = self.limit.map(|l| format!("<= {l}"));
        let never = self.never.then(|| "always 0".to_owned());
        [ratio, floor, limit, never].into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}

/// The values of one quantity, by what was measured.
pub(crate) struct Samples<K>(BTreeMap<K, Vec<f64>>);

impl<K: Ord + Copy> Samples<K> {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(crate) fn add(&mut self, key: K, value: f64) {
        self.0.entry(key).or_default().push(value);
    }

    pub(crate) fn add_millis(&mut self, key: K, time: Duration) {
        self.add(key, time.as_secs_f64() * 1000.0);
    }

    pub(crate) fn merge(&mut self, other: Self) {
        for (key, values) in other.0 {
            self.0.entry(key).or_default().extend(values);
        }
    }

    pub(crate) fn of(&self, key: K) -> Vec<f64> {
        self.0.get(&key).cloned().unwrap_or_default()
    }
}

impl<K: Ord + Copy> Samples<(Setting, K)> {
    /// `setting` against keepalived with the matching setting.
    pub(crate) fn row(&self, what: &str, unit: &'static str, setting: Setting, key: K) -> Measure {
        let (name, peer) = (format!("{}: {what}", setting.name()), setting.peer());
        Measure::new(&name, unit, self.of((setting, key)))
            .against(peer.name(), self.of((peer, key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measure(ours: &[f64], theirs: &[f64]) -> Measure {
        Measure::new("a", "ms", ours.to_vec()).against("b", theirs.to_vec())
    }

    #[test]
    fn a_ratio_is_missed_also_against_a_peer_with_zero() {
        assert!(!measure(&[1.0, 2.0, 90.0], &[2.0]).target(1.0).missed());
        assert!(measure(&[1.0], &[0.0]).target(1.0).missed());
        assert!(!measure(&[0.0], &[0.0]).target(1.0).missed());
        assert_eq!(measure(&[1.0], &[]).target(1.0).verdict(), None);
    }

    #[test]
    fn a_limit_judges_the_median_of_vipd_whatever_its_peer_takes() {
        assert_eq!(measure(&[0.7, 0.7, 5.0], &[0.1]).limit(1.0).verdict(), Some(Verdict::Met));
        assert_eq!(measure(&[1.1], &[2.0]).limit(1.0).verdict(), Some(Verdict::Missed));
    }

    #[test]
    fn a_row_without_a_target_has_a_ratio_and_no_verdict() {
        let row = measure(&[9.0], &[1.0]);
        assert_eq!(row.ratio(), Some(9.0));
        assert_eq!(row.verdict(), None);
    }

    #[test]
    fn a_floor_is_missed_by_a_lower_ratio() {
        assert!(measure(&[98.0], &[100.0]).floor(0.99).missed());
        assert!(!measure(&[101.0], &[100.0]).floor(0.99).missed());
    }

    #[test]
    fn what_must_never_happen_is_judged_by_the_worst_value() {
        assert!(measure(&[0.0, 0.0, 1.0], &[]).never().missed());
        assert!(!measure(&[0.0, 0.0], &[5.0]).never().missed());
    }
}
