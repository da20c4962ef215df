//! The names, types and labels of the metrics, from the text that Prometheus gets.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use vipd::api::web::metrics::{self, Takeovers};
use vipd_sim::rig::Rig;

use super::record::{self, list};
use super::schemas::full_status;

#[test]
fn released_metrics_remain_with_their_types_and_labels() {
    let mut status = full_status();
    // The core names the counters of VRRP.
    status.groups[0].elections = Rig::active("").group().elections;
    let takeovers = Takeovers::default();
    takeovers.add("hap1", status.groups[0].moved.as_ref().unwrap());
    let text = metrics::text(&status, &takeovers, (status.now, Timestamp::UNIX_EPOCH), true);

    let mut entries = Vec::new();
    let mut labels: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|l| l.split_once(' ')) {
            entries.push(format!("metric {name} is {kind}"));
        } else if let Some((name, pairs)) = line.split_once('{').filter(|_| !line.starts_with('#'))
        {
            let names = pairs.split(',').filter_map(|pair| Some(pair.split_once('=')?.0));
            labels.entry(name).or_default().extend(names);
        }
    }
    labels.retain(|_, labels| !labels.is_empty());
    entries
        .extend(labels.into_iter().map(|(name, all)| format!("metric {name} has {}", list(all))));
    record::hold(&["metric"], entries);
}
