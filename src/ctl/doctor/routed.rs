//! Tests the agents of clouds, and the BGP sessions.

use futures_util::future::join_all;

use crate::config::{Config, Group};
use crate::core::model::reach::{AgentAnswer, AgentVerb, BgpStatus};
use crate::core::model::status::Status;
use crate::io::attach;

use super::{Diagnosis, Verdict};

/// The agents that vipd could not run on this host, which need not be a node.
pub fn unusable_agents(config: &Config) -> impl Iterator<Item = Diagnosis> {
    let agents = config.groups.iter().flat_map(|group| &group.attach);
    agents.filter_map(|agent| attach::check_agent(agent).err()).map(|why| {
        Diagnosis::new("attach", Verdict::Warning, why)
            .fix("install the agent on every node, as root")
    })
}

/// A router takes one connection from each host, so only a running vipd can test its sessions. It
/// reports those that are down by itself.
pub(super) async fn run_tests(config: &Config, status: Option<&Status>) -> Vec<Diagnosis> {
    let mut results =
        join_all(config.groups.iter().filter(|g| g.attach.is_some()).map(agent)).await;
    results.extend(status.iter().flat_map(|status| &status.bgp).filter_map(session));
    results
}

async fn agent(group: &Group) -> Diagnosis {
    let (name, pid) = (&group.name, std::process::id());
    let place = match attach::run(group, AgentVerb::Monitor, &format!("vipctl doctor {pid} {name}"))
        .await
    {
        AgentAnswer::Here | AgentAnswer::Accepted => "here",
        AgentAnswer::Elsewhere => "not here",
        AgentAnswer::Failed(why) => {
            return Diagnosis::bad("attach", format!("this host could not attach {name}: {why}"))
                .fix("correct its credentials, their rights, or the parameters of `attach`");
        }
    };
    Diagnosis::good("attach", format!("the agent of {name} answers: the addresses are {place}"))
}

fn session(session: &BgpStatus) -> Option<Diagnosis> {
    let name = format!("the session with {} (AS {})", session.router.ip(), session.asn);
    let families: Vec<_> = session.families.iter().map(ToString::to_string).collect();
    Some(if session.error.is_some() {
        return None;
    } else if !session.established {
        Diagnosis::new("bgp", Verdict::Warning, format!("{name} is not established yet"))
            .fix("run this again in some seconds")
    } else if families.is_empty() {
        Diagnosis::bad("bgp", format!("{name} has no address family in common with this host"))
            .fix("activate the family of the addresses for this neighbour on the router")
    } else if !session.graceful_restart {
        let text = format!("{name} has no graceful restart, so clients wait while vipd restarts");
        Diagnosis::new("bgp", Verdict::Warning, text)
            .fix("switch graceful restart on at the router")
    } else {
        Diagnosis::good("bgp", format!("{name} is established for {}", families.join(" and ")))
    })
}
