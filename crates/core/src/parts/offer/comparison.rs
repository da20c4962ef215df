//! Compares what a backup offers with what the holder does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use vipd_formats::wire::offer::{Backend, Backends, ServerState};

use super::{Haproxy, Offer};

/// What the file says about the comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rules {
    /// The group's `not-compared`.
    pub(crate) exempt: Vec<String>,
    /// The names of all nodes.
    pub(crate) nodes: Vec<String>,
}

impl Rules {
    pub(super) fn counts(&self, name: &str) -> bool {
        !self.exempt.iter().any(|exempt| exempt == name)
    }

    /// Each host has names of its own, and a default for all others.
    fn counts_site(&self, name: &str) -> bool {
        let is_of_node = |node: &String| {
            name.strip_prefix(node.as_str())
                .is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
        };
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let is_generic = matches!(name, "" | "_" | "localhost");
        self.counts(name) && !(is_generic || is_address || self.nodes.iter().any(is_of_node))
    }
}

/// What one host offers and the other does not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Missing {
    pub(crate) ports: Vec<String>,
    pub(crate) sites: Vec<String>,
    pub(crate) backends: Vec<String>,
}

/// Whether a holder without any server may give way to the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Relief {
    /// The backup is not known to have a server either.
    None,
    Offered,
    /// It would let clients onto a server that an operator has taken out on the holder.
    Barred,
}

/// How a backup differs from the holder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// What the backup lacks. It is not ready.
    pub(crate) absent: Missing,
    /// The backends that it has, but without the holder's servers. It is not ready.
    pub(crate) lost: Vec<String>,
    /// What only the backup offers, as at the beginning of a change.
    pub(crate) surplus: Missing,
    /// The backends that work on the backup, and have failed on the holder.
    pub(crate) lost_on_holder: Vec<String>,
    /// Each has its servers in another backend, as while blue and green are switched host by host.
    pub(crate) is_on_purpose: bool,
    /// By the name of the check.
    pub(crate) relief: BTreeMap<Box<str>, Relief>,
}

pub(crate) fn compare(holder: &Offer, backup: &Offer, rules: &Rules) -> Comparison {
    let mut found = Comparison::default();

    if let Some((of_holder, of_backup)) = holder.ports.as_ref().zip(backup.ports.as_ref()) {
        found.absent.ports = missing_ports(of_holder, of_backup, rules);
        found.surplus.ports = missing_ports(of_backup, of_holder, rules);
    }

    if let Some((of_holder, of_backup)) = sites(holder).zip(sites(backup)) {
        found.absent.sites = missing_sites(of_holder, of_backup, rules);
        found.surplus.sites = missing_sites(of_backup, of_holder, rules);
    }

    for (check, of_holder) in &holder.haproxies {
        let Some(of_backup) = backup.haproxies.get(check) else { continue };
        found.relief.insert(check.clone(), relief(of_holder, of_backup));
        if let Some(tables) = of_holder.backends.as_deref().zip(of_backup.backends.as_deref()) {
            found.add_backends(tables, of_holder.only_warns, rules);
        }
    }
    found
}

fn sites(offer: &Offer) -> Option<&BTreeSet<String>> {
    offer.sites.as_ref()?.names.as_ref()
}

fn missing_sites(model: &BTreeSet<String>, other: &BTreeSet<String>, rules: &Rules) -> Vec<String> {
    model.difference(other).filter(|name| rules.counts_site(name)).cloned().collect()
}

/// A port that is open on another floating address is named with its address.
fn missing_ports(
    model: &BTreeSet<SocketAddr>,
    other: &BTreeSet<SocketAddr>,
    rules: &Rules,
) -> Vec<String> {
    let open: BTreeSet<_> = other.iter().map(SocketAddr::port).collect();
    let counted = model.difference(other).filter(|one| rules.counts(&one.port().to_string()));
    let places: BTreeSet<_> =
        counted.map(|one| (one.port(), open.contains(&one.port()).then_some(*one))).collect();

    let name = |(port, place): (u16, Option<SocketAddr>)| {
        place.map_or_else(|| port.to_string(), |place| place.to_string())
    };
    places.into_iter().map(name).collect()
}

/// How well a backend serves its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Service {
    Errors,
    BySpare,
    Regular,
}

/// The best service that a backend gives with the servers that `count`.
fn service(backend: &Backend, counts: fn(ServerState) -> bool) -> Service {
    if backend.servers.values().copied().any(counts) {
        Service::Regular
    } else if backend.spares.values().copied().any(counts) {
        Service::BySpare
    } else {
        Service::Errors
    }
}

/// Whether it is proved that `backend` serves worse than `model`. An unknown state counts for neither.
fn is_worse(backend: &Backend, model: &Backend) -> bool {
    service(backend, |state| !state.is_out()) < service(model, ServerState::is_usable)
}

/// The backends that work in `model`: those that `other` does not have, and those that it serves worse.
fn shortfall<'a>(
    model: &'a Backends,
    other: &'a Backends,
    rules: &Rules,
) -> (Vec<String>, Vec<(&'a String, &'a Backend)>) {
    let (mut absent, mut worse) = (Vec::new(), Vec::new());
    for (name, backend) in model.iter().filter(|(name, _)| rules.counts(name)) {
        match other.get(name) {
            None if is_worse(&Backend::default(), backend) => absent.push(name.clone()),
            Some(theirs) if is_worse(theirs, backend) => worse.push((name, theirs)),
            None | Some(_) => {}
        }
    }
    (absent, worse)
}

impl Comparison {
    fn add_backends(
        &mut self,
        (holder, backup): (&Backends, &Backends),
        only_warns: bool,
        rules: &Rules,
    ) {
        let (absent, lost) = shortfall(holder, backup, rules);
        let (surplus, mut empty_on_holder) = shortfall(backup, holder, rules);

        // Each backend that the backup has lost needs a counterpart that nobody misses on the holder.
        let counterparts = empty_on_holder.iter().filter(|(_, backend)| !backend.is_asked).count();
        let is_on_purpose = !lost.is_empty() && lost.len() <= counterparts;
        if is_on_purpose {
            empty_on_holder.retain(|(_, backend)| backend.is_asked);
        }

        for (name, backend) in empty_on_holder {
            if backend.was_served || backend.is_asked {
                self.lost_on_holder.push(name.clone());
            } else if !only_warns {
                self.surplus.backends.push(name.clone());
            }
        }
        if only_warns {
            return;
        }

        self.absent.backends.extend(absent);
        self.surplus.backends.extend(surplus);
        self.is_on_purpose |= is_on_purpose;
        if !is_on_purpose {
            self.lost.extend(lost.into_iter().map(|(name, _)| name.clone()));
        }
    }
}

fn relief(holder: &Haproxy, backup: &Haproxy) -> Relief {
    if backup.has_server != Some(true) {
        return Relief::None;
    }

    let Some(of_holder) = holder.backends.as_deref().filter(|all| super::has_taken_out(all)) else {
        return Relief::Offered;
    };

    // An earlier order does not hold up a failover for servers that only the holder has lost.
    let theirs = backup.backends.as_deref();
    let is_failover =
        holder.has_lost_last && theirs.is_none_or(|theirs| uses_failed(of_holder, theirs));
    // HAProxy does not share an operator's order.
    let keeps_orders = theirs.is_some_and(|theirs| !may_use_taken_out(of_holder, theirs));
    if is_failover || keeps_orders { Relief::Offered } else { Relief::Barred }
}

/// Whether the backup uses a server that has failed on the holder, or that may have another name there.
fn uses_failed(holder: &Backends, backup: &Backends) -> bool {
    beside(backup, holder)
        .any(|(own, theirs)| own.is_usable() && matches!(theirs, None | Some(ServerState::Failed)))
}

fn may_use_taken_out(holder: &Backends, backup: &Backends) -> bool {
    let mut is_any_unknown_there = false;
    for (_, theirs) in beside(holder, backup).filter(|(own, _)| *own == ServerState::TakenOut) {
        match theirs {
            Some(state) if !state.is_out() => return true,
            Some(_) => {}
            None => is_any_unknown_there = true,
        }
    }

    // The two files may have different names for one server.
    is_any_unknown_there
        && beside(backup, holder).any(|(own, theirs)| own.is_usable() && theirs.is_none())
}

/// The state of each server, with that of its namesake on the `other` host.
pub(super) fn beside<'a>(
    own: &'a Backends,
    other: &'a Backends,
) -> impl Iterator<Item = (ServerState, Option<ServerState>)> {
    own.iter().flat_map(|(name, backend)| {
        let theirs = other.get(name);
        backend.all().map(move |(server, state)| (state, theirs.and_then(|b| b.state_of(server))))
    })
}
