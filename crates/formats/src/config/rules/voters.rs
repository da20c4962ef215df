//! Checks the voters, and the requirements of a lease.

use std::net::IpAddr;
use std::time::Duration;

use crate::config::sections::FileKeys;
use crate::config::sections::check::EffectKind;
use crate::config::sections::cluster::VoterMode;
use crate::config::sections::group::GroupKeys;
use crate::config::value::{At, List, show};
use crate::config::{Diagnostic, Lease, Safety, Span};
use crate::types::{Family, is_link_local};

/// With fewer voters, no majority is left when one fails.
const LEAST: usize = 3;
/// More voters would need more messages without adding safety.
const MOST: usize = 16;
/// A host that is silent for fewer terms of the lease may only be busy.
const TERMS_OF_SILENCE: u32 = 4;
/// The alternative to a lease.
pub(super) const INSTEAD: &str = "write `safety = \"vrrp\"`, but then two nodes may serve the \
                                  addresses if the network between them fails";

/// The safety of `group`, as given or by default.
pub(crate) fn safety(file: &FileKeys, group: &GroupKeys) -> Safety {
    let can_lease = !group.safety.is_written && file.voters() >= LEAST && group.routers.is_empty();
    group.safety.get().unwrap_or(if can_lease { Safety::Lease } else { Safety::Vrrp })
}

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let lease = file.groups.iter().find(|g| safety(file, g).is_leased());
    let room = MOST.saturating_sub(file.nodes.len());
    if let Some(extra) = file.witnesses.get(room) {
        let d = Diagnostic::error(extra.at.clone(), "too many voters")
            .label(format!("there are {}; at most {MOST}", file.voters()));
        found.push(d.help("remove witnesses: three or five voters are enough for most clusters"));
    }
    paths(file, found);
    voter_timeout(file, found);
    match lease {
        Some(group) => {
            secret(file, group, found);
            reachable(file, found);
            service_network(file, found);
            check_witness_count(file, found);
            too_many_groups(file, found);
        }
        None => unused_settings(file, found),
    }
    if let Some(cluster) = &file.cluster
        && let Some(term) = cluster.lease.given()
        && (Lease::SHORTEST..=Lease::LONGEST).contains(&term.value)
        && !cluster.terms().is_safe(cluster.queue_time.value())
    {
        let d = term.error("votes would expire before the holder stops serving");
        found.push(d.help(format!("write `lease = \"{}\"`", show(Lease::default().term))));
    }
}

fn voter_timeout(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let Some(cluster) = &file.cluster else { return };
    let Some(timeout) = cluster.voter_timeout.given() else { return };
    let term = cluster.lease.get().unwrap_or(Lease::default().term);
    if timeout.value < TERMS_OF_SILENCE * term {
        let d = timeout
            .error("`voter-timeout` must be at least four times `lease`")
            .label(format!("the shortest is {}", show(TERMS_OF_SILENCE * term)))
            .help("write a time that is longer than a reboot, such as `voter-timeout = \"15m\"`");
        found.push(d);
    } else if cluster.voters.is(&VoterMode::Fixed) {
        let d = timeout
            .warning("`voter-timeout` has no effect")
            .label("with `voters = \"fixed\"`, no host loses its vote")
            .help("remove one of the two keys");
        found.push(d);
    }
}

/// Checks the requirements of a group with a lease.
pub(super) fn group(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let fences = safety(file, group) == Safety::LeaseFence;
    let Some(safety) = group.safety.given().filter(|s| s.value.is_leased()) else { return };
    let (nodes, voters) = (file.nodes.len(), file.voters());
    // Of two nodes, the one that has fenced the other may hold the addresses alone.
    let pair = fences && (nodes, voters) == (2, 2);
    if voters < LEAST && !pair {
        let missing = if voters == 1 { "is only one" } else { "are only two" };
        let add = match (nodes, voters) {
            (2, _) => {
                "add a `[[witness]]`, a third host that only votes, or write `safety = \
                 \"lease+fence\"` and a fence device for each node"
            }
            (_, 2) => "add another `[[node]]`",
            _ => "add nodes, or one node and a `[[witness]]`",
        };
        let d = safety
            .error("a lease needs three voters")
            .label(format!("there {missing}: if one fails, no majority is left"))
            .help(format!("{add}; or {INSTEAD}"));
        found.push(d);
    }
    if let Some(router) = group.router_addresses().next() {
        let d = safety
            .error("routers of other vendors do not support leases")
            .label("such a router takes the addresses without a lease")
            .related(router.at.clone(), "this router")
            .help(format!("remove `routers`, or {INSTEAD}"));
        found.push(d);
    }
}

fn secret(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    // A missing `[cluster]` was reported before.
    let Some(cluster) = file.cluster.as_ref().filter(|c| !c.secret.is_written) else { return };
    let why = if group.safety.given().is_some() {
        "uses a lease".to_owned()
    } else {
        format!("with {} voters, it uses a lease by default", file.voters())
    };
    let d = Diagnostic::error(cluster.at.clone(), "the voters have no `secret`")
        .label("needs `secret`, which authenticates messages between voters")
        .related(group.place(), why)
        .help(format!(
            "create one with `vipctl keygen /etc/vipd/secret`, copy it to every voter, and write \
             `secret = \"/etc/vipd/secret\"` here; or, in the group, {INSTEAD}"
        ));
    found.push(d);
}

/// The addresses of a voter.
struct Voter<'f> {
    at: &'f Span,
    node: bool,
    address: Option<&'f At<IpAddr>>,
    paths: &'f List<IpAddr>,
}

fn voters(file: &FileKeys) -> Vec<Voter<'_>> {
    let nodes = file.nodes.iter().map(|n| Voter {
        at: &n.at,
        node: true,
        address: n.address.given(),
        paths: &n.paths,
    });
    let witnesses = file.witnesses.iter().map(|w| Voter {
        at: &w.at,
        node: false,
        address: w.address.given(),
        paths: &w.paths,
    });
    nodes.chain(witnesses).collect()
}

/// If the votes can take another network than the clients, the holder keeps its lease even if its
/// clients cannot reach it. The client probe or a check in the clients' network detects that.
fn service_network(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let has_paths = file.nodes.iter().any(|node| !node.paths.entries().is_empty());
    let is_apart = |group: &&GroupKeys| {
        has_paths
            || group.interface.given().is_some()
            || group.addresses.iter().any(|address| address.keys.interface.given().is_some())
    };
    let mut all = file.groups.iter().filter(is_apart).filter_map(|g| g.client_probe.given());
    let Some(probe) = all.find(|probe| !probe.value) else { return };
    let looks_there = file.checks.iter().any(|check| {
        check.written.kinds.iter().any(|kind| matches!(kind.value.name, "neighbour" | "ping"))
            && !check.effect.is(&EffectKind::Warn)
    });
    if !looks_there {
        let d = probe.warning("no check covers the network of the clients",
        )
        .label("if only that network fails, the holder keeps its lease and no node takes over")
        .help(
            "remove this line, or add a `[[check]]` with `neighbour = \"192.168.34.1\"`, the address \
             of a router that the clients use",
        );
        found.push(d);
    }
}

/// Voters exchange messages between the `paths` with the same index.
fn paths(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let voters = voters(file);
    let given = |v: &&Voter<'_>| !v.paths.entries().is_empty();
    let Some(first) = voters.iter().find(given).and_then(|v| v.paths.given()) else { return };
    for voter in &voters {
        let is_invalid = voter.paths.is_written && voter.paths.given().is_none();
        let Some(own) = voter.paths.given().filter(|own| !own.value.is_empty()) else {
            // A witness often has access to only one of the networks.
            if voter.node && !is_invalid {
                let d = Diagnostic::warning(voter.at.clone(), "this node has no `paths`")
                    .label("if the network of its `address` fails, no other voter can reach it")
                    .related(first.at.clone(), "another voter has them")
                    .help("write its addresses in the same networks");
                found.push(d);
            }
            continue;
        };
        if own.value.len() != first.value.len() {
            let d = own
                .error("voters have different numbers of `paths`")
                .label(format!("{} here", own.value.len()))
                .related(first.at.clone(), format!("{} here", first.value.len()))
                .help(
                    "write one address for each additional network, in the same order for \
                         every voter",
                );
            found.push(d);
            continue;
        }
        for (path, of) in own.value.iter().zip(&first.value) {
            if let Some(d) = families(path, of) {
                found.push(d);
            }
        }
    }
}

/// Finds two addresses of different families that would have to exchange messages.
fn families(a: &At<IpAddr>, b: &At<IpAddr>) -> Option<Diagnostic> {
    let (own, other) = (Family::of(a.value), Family::of(b.value));
    (own != other).then(|| {
        a.error("two voters cannot reach each other")
            .label(format!("{own} here"))
            .related(b.at.clone(), format!("{other} here"))
            .help(
                "on all voters, `address` and each entry of `paths` must have the same address \
                 family as on the others",
            )
    })
}

/// `address` is used for the first path of all voters.
fn reachable(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let voters = voters(file);
    let mut first: Option<&At<IpAddr>> = None;
    for address in voters.iter().filter_map(|v| v.address) {
        if is_link_local(address.value) {
            let d = address
                .error("a voter has a link-local address")
                .label("does not work without an interface");
            found.push(d.help("write its global or unique-local address"));
        }
        found.extend(families(address, first.unwrap_or(address)));
        first.get_or_insert(address);
    }
}

/// A witness that makes the number of voters even raises the majority, but not the number of
/// failures that the cluster survives.
fn check_witness_count(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let count = file.voters();
    if let Some(last) = file.witnesses.last().filter(|_| count > LEAST && count.is_multiple_of(2)) {
        let may_fail = (count - 1) / 2;
        let d =
            Diagnostic::warning(last.at.clone(), "this witness does not make the cluster safer")
                .label(format!(
                    "with {count} voters, {may_fail} can fail, the same as with {}",
                    count - 1
                ))
                .help("remove it, or add another voter: an odd number is best");
        found.push(d);
    }
}

/// Each renewal costs the holder up to 25 us for each group. That may fill half of its time.
fn too_many_groups(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    const EACH: Duration = Duration::from_micros(25);
    let Some(term) = file.cluster.as_ref().and_then(|c| c.lease.given()) else { return };
    let count = file.groups.iter().filter(|g| safety(file, g).is_leased()).count();
    let shortest = Lease::term_for_tick(EACH * u32::try_from(count).unwrap_or(u32::MAX));
    if (Lease::SHORTEST..shortest).contains(&term.value) {
        let d = term
            .warning("too many groups for this lease time")
            .label(format!("the holder of {count} groups may not renew them in time"))
            .help(format!("write `lease = \"{}\"`, or use fewer groups", show(shortest)));
        found.push(d);
    }
}

/// Finds lease settings that no group uses.
fn unused_settings(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let paths =
        voters(file).into_iter().filter_map(|v| v.paths.given()).find(|p| !p.value.is_empty());
    if let Some(paths) = paths
        && !file.cluster.as_ref().is_some_and(|c| c.secret.is_written)
    {
        let d = Diagnostic::warning(paths.at.clone(), "`paths` have no effect")
            .label("the hosts share no key")
            .help("write `secret` under [cluster], or remove this");
        found.push(d);
    }
    if let Some(witness) = file.witnesses.first() {
        let d = Diagnostic::warning(witness.at.clone(), "this witness is not used")
            .label("no group uses a lease, so two hosts serve if the network is cut")
            .help(
                "remove `safety = \"vrrp\"` from the groups and write a `lease` under [cluster], as \
                 `vipctl migrate --finish` does on a running cluster; or remove this",
            );
        found.push(d);
    }
    if let Some(time) = file.cluster.as_ref().and_then(|c| c.queue_time.given()) {
        let d = time
            .warning("`queue-time` has no effect")
            .label("no group uses a lease")
            .help("write `safety = \"lease\"` in a group, or remove this");
        found.push(d);
    }
}
