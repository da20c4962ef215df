//! Finds checks without any effect, or with a wrong one.

use std::net::{IpAddr, SocketAddr};

use crate::config::sections::FileKeys;
use crate::config::sections::check::CheckKeys;
use crate::config::sections::group::GroupKeys;
use crate::config::{Diagnostic, Run, form};

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    for check in file.checks.iter().filter(|c| c.written.kinds.len() == 1) {
        about_the_holder(file, check, found);
        idle_proxy(file, check, found);
    }
    for group in &file.groups {
        scores(file, group, found);
    }
}

/// The address that the check connects to.
fn asked(check: &CheckKeys) -> Option<IpAddr> {
    let target = &check.written.target.as_ref()?.value;
    match check.kind()? {
        "tcp" | "postgresql" => form::socket(target).ok().map(|s| s.ip()),
        "http" => {
            let authority = target.split("://").nth(1)?.split(['/', '?']).next()?;
            let bare = authority.trim_matches(['[', ']']);
            let socket = || authority.parse::<SocketAddr>().ok().map(|s| s.ip());
            bare.parse().ok().or_else(socket)
        }
        "ping" | "neighbour" => target.parse().ok(),
        _ => None,
    }
}

/// A virtual address is always answered by the holder, so every node sees the same result.
fn about_the_holder(file: &FileKeys, check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    let (Some(ip), Some(target)) = (asked(check), &check.written.target) else { return };
    let virtual_address = file.groups.iter().flat_map(|g| &g.addresses).find(|a| a.ip == ip);
    if let Some(address) = virtual_address {
        let d = target
            .warning("the check has the same result on every node")
            .label("the holder always answers, so the check says nothing about this node")
            .related(address.at.clone(), "a virtual address")
            .help("check each node's own proxy, at 127.0.0.1");
        found.push(d);
    }
}

/// The check of a proxy that runs only on the holder fails on all other nodes, so that none could
/// take over.
fn idle_proxy(file: &FileKeys, check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    let (Some(kind), true) = (check.written.kinds.first(), check.effect.is("disqualify")) else {
        return;
    };
    let about = file.groups.iter().filter(|g| super::is_about(check, g));
    let idle = about.filter_map(|g| g.proxy.as_ref()).find(|proxy| {
        let unit = || {
            let unit = proxy.unit.given().map(|u| &u.value);
            unit.is_some() && unit == check.written.target.as_ref().map(|t| &t.value)
        };
        proxy.run.is(&Run::Active)
            && match kind.value.name {
                "unit" => unit(),
                "haproxy" => true,
                _ => asked(check).is_some_and(|ip| ip.is_loopback()),
            }
    });
    if let Some(run) = idle.and_then(|proxy| proxy.run.given()) {
        let d = kind
            .warning("the check fails on every node but the holder")
            .label("so no other node is fit to take over")
            .related(run.at.clone(), "the proxy runs only on the holder")
            .help("write `run = \"always\"` for the proxy, or `effect = \"warn\"` for the check");
        found.push(d);
    }
}

/// Finds weights that, all together, do not exceed the stickiness. This repeats the threshold of
/// `TakeoverPolicy::advantage` in `health/takeover.rs`, which `config` may not use.
fn scores(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let scores = |c: &&CheckKeys| c.effect.is("score");
    let scoring: Vec<_> =
        file.checks.iter().filter(scores).filter(|c| super::is_about(c, group)).collect();
    let (Some(first), Some(stickiness)) = (scoring.first(), group.stickiness.given()) else {
        return;
    };
    let weight = |c: &&CheckKeys| u32::from(c.weight.value());
    let total: u32 = scoring.iter().map(weight).sum();
    if total <= u32::from(stickiness.value) {
        let at = first.weight.given().map_or_else(|| first.at.clone(), |w| w.at.clone());
        let name = group.name.given().map_or("", |n| n.value.as_str());
        let d = Diagnostic::warning(at, format!("failed checks can never move `{name}`"))
            .label(format!("all weights add up to {total}"))
            .related(stickiness.at.clone(), "a holder keeps the addresses up to this difference")
            .help("write higher weights, or a lower `stickiness`");
        found.push(d);
    }
}
