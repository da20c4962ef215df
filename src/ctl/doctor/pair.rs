//! Finds two nodes that fence each other and cannot tell which of them is cut off.

use vipd_data::finding::Verdict;
use vipd_formats::config::{Config, Device, Member, Safety};
use vipd_linux::check::gateway;

use crate::preflight::Diagnosis;

/// A warning if the node `host` has nothing to test its own network with before it fences the other.
pub(crate) fn blind_pair(config: &Config, host: &str) -> Option<Diagnosis> {
    let Ok(Member::Node(me)) = config.find(host) else { return None };
    let is_pair = config.voters().count() == 2 && config.nodes.len() == 2;
    let fences = config.groups.iter().any(|group| group.safety == Safety::LeaseFence);
    let has_check = config.has_network_check();
    let has_test = config.nodes.iter().all(|node| node.fence.iter().any(Device::is_test));
    if !is_pair || !fences || has_check || has_test || gateway::exists(config.nodes[me].address) {
        return None;
    }
    let text = "this host has no default gateway on the network of the nodes, and no `neighbour` or \
                `ping` check. If it is cut off, it may switch off the healthy node, and nobody serves";
    let fix = "add a check of a machine in that network that is always on:\n[[check]]\n\
               neighbour = \"ADDRESS\"";
    Some(Diagnosis::new("fencing", Verdict::Warning, text.to_owned()).fix(fix))
}
