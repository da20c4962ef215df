//! Finds the public addresses that this host would lose if it took over an Elastic IP of AWS.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use vipd_data::finding::Verdict;
use vipd_formats::config::{Config, Group};
use vipd_linux::attach;

use super::Diagnosis;

const FIX: &str = "give this host a secondary private address for each Elastic IP, in AWS and in \
                   Linux, and let the proxy listen on it; see \"Elastic IPs\" in clouds.md";

pub(super) async fn run_tests(config: &Config) -> Vec<Diagnosis> {
    // Groups that choose among the same private addresses can also displace each other.
    let mut rivals = BTreeMap::<_, Vec<&Group>>::new();
    for group in &config.groups {
        if let Some(attach) = group.attach.as_ref().filter(|attach| attach.is_elastic_ip()) {
            let choice = (attach.parameter("interface"), attach.parameter("private_ip"));
            rivals.entry(choice).or_default().push(group);
        }
    }
    join_all(rivals.values().map(|groups| preview(config, groups))).await.concat()
}

async fn preview(config: &Config, groups: &[&Group]) -> Vec<Diagnosis> {
    let Some(first) = groups.first() else { return Vec::new() };
    let tag = format!("vipctl preview {} {}", std::process::id(), first.name);
    match attach::preview(first, &config.groups, groups, &tag).await {
        Ok(warnings) => {
            let warning = |text| Diagnosis::new("attach", Verdict::Warning, text).fix(FIX);
            warnings.into_iter().map(warning).collect()
        }
        Err(why) => {
            let text = format!(
                "it is not known whether {} would displace a public address of this host: {why}",
                first.name
            );
            vec![Diagnosis::new("attach", Verdict::Note, text)]
        }
    }
}
