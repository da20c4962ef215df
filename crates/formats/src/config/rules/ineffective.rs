//! Finds checks without any effect, or with a wrong one.

use std::net::{IpAddr, SocketAddr};

use crate::config::sections::FileKeys;
use crate::config::sections::check::{CheckKeys, EffectKind};
use crate::config::sections::group::GroupKeys;
use crate::config::{Diagnostic, Run, form};

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    for check in file.checks.iter().filter(|c| c.written.kinds.len() == 1) {
        about_the_holder(file, check, found);
        role_without_requirement(file, check, found);
    }
    for group in &file.groups {
        scores(file, group, found);
    }
}

/// The address that the check connects to.
fn asked(check: &CheckKeys) -> Option<IpAddr> {
    let target = &check.written.target.as_ref()?.value;
    match check.kind()? {
        "tcp" | "postgresql" | "web-server" | "dns" => form::socket(target).ok().map(|s| s.ip()),
        "http" | "patroni" => {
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
    // A proxy that runs only on the holder may listen nowhere else, and its check counts only there.
    let groups =
        file.groups.iter().filter(|g| !g.proxy.as_ref().is_some_and(|p| p.run.is(&Run::Active)));
    let virtual_address = groups.flat_map(|g| &g.addresses).find(|a| a.ip == ip);
    if let Some(address) = virtual_address {
        let d = target
            .warning("the check has the same result on every node")
            .label("the holder always answers, so the check says nothing about this node")
            .related(address.at.clone(), "a virtual address")
            .help("check each node's own proxy, at 127.0.0.1");
        found.push(d);
    }
}

/// Without a proxy, clients reach the server whose role the check asks for.
fn role_without_requirement(file: &FileKeys, check: &CheckKeys, found: &mut Vec<Diagnostic>) {
    let Some(kind) = check.written.kinds.first() else { return };
    let mut groups = file.groups.iter().filter(|g| super::is_about(check, g));
    let is_local = asked(check).is_some_and(|ip| ip.is_loopback());
    if check.asks_for_role()
        && is_local
        && !check.effect.is_written
        && groups.all(|g| g.proxy.is_none())
    {
        let d = kind
            .warning("the address can go to a server with another role")
            .label("a host on which this check fails still serves if no other one can")
            .help("write `effect = \"require\"`, and with Patroni ask it instead of PostgreSQL");
        found.push(d);
    }
}

/// Finds weights that, all together, do not exceed the stickiness. This repeats the threshold of
/// `TakeoverPolicy::advantage` in `parts/health/takeover.rs`, which `config` may not use.
fn scores(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let scores = |c: &&CheckKeys| c.effect.is(&EffectKind::Score);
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
