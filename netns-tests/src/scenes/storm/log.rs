//! What happened in a storm, and when a majority had no fault.

use std::collections::BTreeMap;
use std::time::Duration;

use super::HOSTS;
use crate::clock::Stamp;

/// The log of a storm.
#[derive(Clone, Debug, Default)]
pub struct StormLog {
    /// When each fault began and ended.
    pub events: Vec<(Stamp, String)>,
    /// The number of faults of each kind.
    pub faults: BTreeMap<String, usize>,
    /// Which host was faulty, from when to when.
    pub faulty_hosts: Vec<(usize, Stamp, Stamp)>,
    /// The beginning and the end of the storm.
    pub lasted: (Stamp, Stamp),
}

impl StormLog {
    /// The times in which at most one host had a fault within `grace`: the others are a majority,
    /// and should serve.
    pub fn healthy_times(&self, grace: Duration) -> Vec<(Stamp, Stamp)> {
        let (begin, end) = self.lasted;
        let edges = self.faulty_hosts.iter().flat_map(|(_, from, to)| [*from, *to + grace]);
        let mut edges: Vec<Stamp> = edges.filter(|at| *at > begin && *at < end).collect();
        edges.extend([begin, end]);
        edges.sort_unstable();
        let is_faulty = |n: usize, at: Stamp| {
            self.faulty_hosts
                .iter()
                .any(|(of, from, to)| *of == n && *from <= at && at < *to + grace)
        };
        let mut healthy_times: Vec<(Stamp, Stamp)> = Vec::new();
        for pair in edges.windows(2) {
            if (0..HOSTS).filter(|n| is_faulty(*n, pair[0])).count() > 1 {
                continue;
            }
            match healthy_times.last_mut() {
                Some(last) if last.1 == pair[0] => last.1 = pair[1],
                _ => healthy_times.push((pair[0], pair[1])),
            }
        }
        healthy_times
    }
}
