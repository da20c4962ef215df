//! Converts the files of keepalived. Where its manual leaves a doubt, version 2.2.7 decides.
//!
//! `lines` and `syntax` read the text. `host`, `instance`, `addresses`, `routing`, `tracking` and `users`
//! find out what it means on one host, and `complete` adds what keepalived corrects by itself. `merge`,
//! `peers` and `interfaces` make one group of the instances of all hosts, and `compare` names every
//! difference between the two. `checks`, `hooks` and `lvs` convert the rest. `weights` decides what a
//! failing check does, and `scripts` reads the scripts that checks and hooks run.

mod addresses;
mod checks;
mod command;
mod compare;
mod complete;
mod hooks;
mod host;
mod instance;
mod interfaces;
mod keywords;
mod lines;
mod lvs;
mod merge;
mod peers;
mod routing;
mod scripts;
mod syntax;
mod tracking;
mod users;
mod weights;

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::notes::{Notes, Place};
use super::plan::{Content, Plan, Table};
use super::{ImportError, Machine, Request, Source};
use host::Host;
use scripts::Scripts;

/// The most hosts of a file of vipd.
const MAX_HOSTS: usize = 16;

pub(super) fn plan(
    request: &Request,
    machine: &dyn Machine,
    notes: &mut Notes,
) -> Result<Plan, ImportError> {
    let names: Vec<_> = request.sources.iter().map(|source| source.host.as_str()).collect();
    check_usage(request, &names)?;
    let mut hosts = Vec::new();
    for source in &request.sources {
        let statements = read(source, machine, notes)?;
        let is_node = !request.keep.contains(&source.host);
        hosts.push(host::read(source, is_node, statements, machine, notes));
    }
    if hosts.iter().all(|host| host.instances.is_empty()) {
        let text = "no file has a vrrp_instance with an address. Name the keepalived.conf of each \
                    host, or for Pacemaker the file that `cibadmin --query >cib.xml` writes";
        return Err(notes.fail(&hosts[0].file, text));
    }
    // Only now, because the names of a damaged CIB are those of its nodes, and not that of the file.
    request.check_names(&names)?;
    weights::without_doubtful_bonus(&mut hosts, notes);
    find_addresses(&mut hosts, request)?;
    let comment = format!("Converted from keepalived's files of {}.", names.join(", "));
    let mut plan =
        Plan { dir: request.dir.clone(), comment, awaits_lease: true, ..Plan::default() };
    let mut groups = merge::groups(&hosts, notes);
    let cards = interfaces::merge(&hosts, &mut groups);
    peers::check_shared_interfaces(&groups, notes);
    let mut cluster = Table::new(&hosts[0].file, "the cluster");
    cluster.set("name", "lb");
    if request.with_key {
        cluster.set("secret", plan.add_file("secret", Content::Key));
    }
    plan.tables.push(("[cluster]", cluster));
    let first = groups.first().map(|group| &group.priorities);
    let shared = first.filter(|first| groups.iter().all(|group| group.priorities == **first));
    for (ix, host) in hosts.iter().enumerate().filter(|(_, host)| host.is_node) {
        let mut node = Table::new(&host.file, &host.name);
        node.set("name", host.name.as_str());
        node.set("address", host.address.to_string());
        node.set_some("address6", host.address6.map(|ip| ip.to_string()));
        node.set_some("priority", shared.map(|priorities| priorities[ix]));
        node.set_some("interfaces", cards.of_host(ix));
        node.set_some("unicast", peers::further_sources(&groups, ix));
        plan.tables.push(("[[node]]", node));
    }
    for group in &groups {
        compare::report(&hosts, group, notes);
        let table = group.table(&hosts, shared.is_none(), &mut plan);
        plan.tables.push(("[[group]]", table));
    }
    let mut scripts = Scripts::new(machine, &request.dir);
    checks::add(&mut plan, &hosts, &groups, &mut scripts, notes);
    hooks::add(&mut plan, &hosts, &groups, &mut scripts, notes);
    scripts.add_copies(&mut plan);
    lvs::add(&mut plan, &hosts, notes);
    Ok(plan)
}

fn check_usage(request: &Request, names: &[&str]) -> Result<(), ImportError> {
    let mistake = if names.len() > MAX_HOSTS {
        "a cluster of vipd has at most 16 nodes"
    } else if BTreeSet::from_iter(names).len() < names.len() {
        "two files belong to the same host: write HOST=FILE for each"
    } else if names.iter().all(|name| request.keep.contains(*name)) {
        "all hosts are listed with --keep, so no host is left for vipd: leave one out"
    } else {
        return Ok(());
    };
    Err(ImportError::Usage(mistake.to_owned()))
}

fn read(
    source: &Source,
    machine: &dyn Machine,
    notes: &mut Notes,
) -> Result<Vec<syntax::Statement>, ImportError> {
    let text = String::from_utf8_lossy(&source.bytes);
    let is_pacemaker = |line: &str| {
        let line = line.trim_start().trim_start_matches("sudo ");
        ["primitive ", "pcs ", "crm ", "totem ", "Cluster Name:"]
            .iter()
            .any(|w| line.starts_with(w))
            || ["(class=ocf ", "(class=systemd ", "(ocf:", "(systemd:"]
                .iter()
                .any(|w| line.contains(w))
    };
    let at = Place { file: source.name.as_str().into(), ..Place::default() };
    if text.trim().is_empty() {
        let text = format!(
            "this file is empty. Copy the keepalived.conf of {} again, or for Pacemaker repeat `cibadmin \
             --query >cib.xml` as root",
            source.host
        );
        return Err(notes.fail(&at, text));
    }
    if text.lines().any(|line| line.starts_with("<cib ") || line.starts_with("<cib>")) {
        let text =
            "this CIB begins with other text, such as a prompt. Delete all that is before `<cib`";
        return Err(notes.fail(&at, text));
    }
    if text.lines().any(is_pacemaker) && !text.contains("vrrp_instance") {
        let text = "this is for Pacemaker or Corosync, but it is not the CIB. Import the file that \
                    `cibadmin --query >cib.xml` writes";
        return Err(notes.fail(&at, text));
    }
    let read = lines::read(source, machine, notes).and_then(syntax::parse);
    read.map_err(|(at, why)| notes.fail(&at, why))
}

/// Gives each host its own addresses: from the command line, from its file, or from those of its peers.
fn find_addresses(hosts: &mut [Host], request: &Request) -> Result<(), ImportError> {
    let given = |host: &Host| request.addresses.get(&host.name).copied();
    let sources = hosts.iter().flat_map(|host| &host.instances).filter_map(|i| i.source);
    let taken: BTreeSet<_> = sources.chain(hosts.iter().filter_map(given)).collect();
    // The first instance with unicast shows the main network.
    let main_peers = |host: &Host, is_v4: bool| -> BTreeSet<_> {
        let first = host.instances.iter().find(|i| i.is_unicast() && i.is_v4 == Some(is_v4));
        first.into_iter().flat_map(|instance| instance.peers.iter().copied()).collect()
    };
    let find = |host: &Host, is_v4: bool| {
        let fits = |ip: &IpAddr| ip.is_ipv4() == is_v4 && !vipd_formats::types::is_link_local(*ip);
        let named = given(host).into_iter().chain(host.instances.iter().filter_map(|i| i.source));
        named.into_iter().find(fits).or_else(|| {
            // The peer of the others that is not one of its own.
            let all: BTreeSet<_> = hosts.iter().flat_map(|host| main_peers(host, is_v4)).collect();
            let others = &(&all - &main_peers(host, is_v4)) - &taken;
            let mut others = others.into_iter().filter(fits);
            others.next().filter(|_| others.next().is_none())
        })
    };
    let found: Vec<_> = hosts.iter().map(|host| (find(host, true), find(host, false))).collect();
    let mut missing = Vec::new();
    for (host, (v4, v6)) in hosts.iter_mut().zip(found) {
        let addresses = || host.instances.iter().flat_map(|i| &i.addresses).map(|a| a.ip);
        let v4_address = addresses().find(IpAddr::is_ipv4);
        match given(host).or(v4).or(v6.filter(|_| v4_address.is_none())) {
            Some(address) => {
                (host.address, host.address6) = (address, v6.filter(|_| address.is_ipv4()));
            }
            None => missing.push((host.name.clone(), v4_address.or_else(|| addresses().next()))),
        }
    }
    if missing.is_empty() { Ok(()) } else { Err(ImportError::UnknownAddresses(missing)) }
}
