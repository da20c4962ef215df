//! Tests the agents of clouds, and the BGP sessions.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use vipd_data::event::reach::{AgentAnswer, AgentVerb, BgpStatus};
use vipd_data::finding::Verdict;
use vipd_data::message::duration::format_duration;
use vipd_data::status::Status;
use vipd_formats::config::{Check, Config, Group, Probe};
use vipd_linux::attach;

use crate::preflight::Diagnosis;

/// A router takes one connection from each host, so only a running vipd can test its sessions. It
/// reports those that are down by itself.
pub(super) async fn run_tests(config: &Config, status: Option<&Status>) -> Vec<Diagnosis> {
    let mut results =
        join_all(config.groups.iter().filter(|g| g.attach.is_some()).map(agent)).await;
    results.extend(status.iter().flat_map(|status| &status.bgp).filter_map(session));
    results.extend(status.into_iter().flat_map(refused_starts));
    if config.groups.iter().any(|group| group.bgp) {
        results.extend(hold_time(config));
        results.extend(unwatched_uplink(config));
    }
    for group in config.groups.iter().filter(|g| !g.bgp && config.has_routing_daemon(g)) {
        results.extend(routing_daemon(config, group));
    }
    let sessions = status.map_or(&[][..], |status| &status.bgp);
    if !sessions.is_empty() && sessions.iter().all(|session| session.error.is_some()) {
        let result = Diagnosis::bad(
            "bgp",
            "this host announces nothing: all its sessions are down".to_owned(),
        );
        results.push(
            result.fix("read the router's log, and compare its settings with `vipctl check`"),
        );
    }
    results
}

fn hold_time(config: &Config) -> Option<Diagnosis> {
    let text = format!(
        "if the holder dies, clients may wait for the BGP hold time of {}: the nodes or their routers \
         have different AS numbers, so the routers do not prefer the new route",
        format_duration(config.longest_bgp_wait()?)
    );
    let fix = "if that is too long, let FRR with BFD announce the addresses, as bgp.md shows";
    Some(Diagnosis::new("bgp", Verdict::Warning, text).fix(fix))
}

/// What a group lacks whose addresses are announced by FRR or BIRD on the hosts.
fn routing_daemon(config: &Config, group: &Group) -> Vec<Diagnosis> {
    let note = |effect: &str| {
        let text = format!("if a routing daemon announces {}, {effect}", group.name);
        Diagnosis::new("bgp", Verdict::Note, text)
    };
    let could_watch_it = |check: &Check| {
        matches!(check.what, Probe::Process(_) | Probe::Unit(_) | Probe::Run { .. })
    };
    let mut results = Vec::new();
    if !config.checks_of(&group.name).any(could_watch_it) {
        let unwatched =
            note("nothing moves when it stops on the holder, and clients get no answer");
        results.push(unwatched.fix("add a `process` check of that daemon, as bgp.md shows"));
    }
    if group.client_probe {
        let in_vain = note("backups in other subnets get no answer to ARP, and report a fault");
        results.push(in_vain.fix("set `client-probe = false` in the group"));
    }
    results
}

/// A router without an uplink keeps its sessions. A move helps only if another node has another router.
fn unwatched_uplink(config: &Config) -> Option<Diagnosis> {
    let routers =
        |node| -> BTreeSet<_> { config.bgp_peers(node).iter().map(|peer| peer.address).collect() };
    if (1..config.nodes.len()).all(|node| routers(node) == routers(0)) {
        return None;
    }
    let has_ping = |group: &Group| {
        config.checks_of(&group.name).any(|check| matches!(check.what, Probe::Ping(_)))
    };
    let group = config.groups.iter().find(|group| group.bgp && !has_ping(group))?;
    let text = format!(
        "if the holder's router loses its uplink and votes still arrive, {} stays where no client \
         reaches it",
        group.name
    );
    let fix = "add a `[[check]]` with a `ping` of an address beyond the routers";
    Some(Diagnosis::new("bgp", Verdict::Note, text).fix(fix))
}

/// `doctor` only asks the cloud. Whether this host may move the addresses shows when vipd tries.
fn refused_starts(status: &Status) -> impl Iterator<Item = Diagnosis> {
    status.groups.iter().filter_map(|group| {
        let name = &group.attach.as_ref()?.check;
        let check = group.checks.iter().find(|check| check.name == *name)?;
        (check.verdict == Some(false)).then(|| {
            let text = format!("vipd has failed to attach {}: {}", group.name, check.found);
            Diagnosis::bad("attach", text).fix(
                "if the cloud has refused, check that the credentials may also move the addresses",
            )
        })
    })
}

async fn agent(group: &Group) -> Diagnosis {
    let (name, pid) = (&group.name, std::process::id());
    let place = match attach::run(group, AgentVerb::Monitor, &format!("vipctl doctor {pid} {name}"))
        .await
    {
        AgentAnswer::Here | AgentAnswer::Accepted => "here",
        AgentAnswer::Elsewhere | AgentAnswer::ElsewhereWithWarning => "not here",
        AgentAnswer::Failed(why) => {
            return Diagnosis::bad("attach", format!("this host could not attach {name}: {why}"))
                .fix("correct what the error names; clouds.md says what each agent needs");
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
        let text = format!(
            "{name} has no graceful restart, so a restart of vipd moves the addresses and cuts \
             their connections"
        );
        Diagnosis::new("bgp", Verdict::Warning, text)
            .fix("switch graceful restart on at the router, unless that is GoBGP")
    } else {
        Diagnosis::good("bgp", format!("{name} is established for {}", families.join(" and ")))
    })
}
