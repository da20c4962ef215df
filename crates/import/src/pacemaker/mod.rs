//! Converts the configuration of Pacemaker, its CIB.
//!
//! `xml` reads sets of values, `resources` and `constraints` their sections. `groups` makes a group of
//! each address with what runs beside it, and `fencing` and `alerts` convert the rest. `rest`
//! reports everything that none of them has read.

mod alerts;
mod constraints;
mod fencing;
mod groups;
mod like_init;
mod resources;
mod rest;
mod xml;

use std::collections::BTreeMap;

use roxmltree::{Document, Node};
use vipd_formats::config::times::PATIENT_LEASE;
use vipd_formats::wire::text::bytes_without_mark;

use super::notes::{Notes, Place};
use super::plan::{Content, Names, Plan, Table, quoted};
use super::{ImportError, Request, Source, text};
use xml::{Cib, Values, children};

/// Options of the cluster that only concern Pacemaker's own work.
const NOT_NEEDED: &str = "batch-limit cluster-delay cluster-infrastructure cluster-ipc-limit \
    cluster-recheck-interval concurrent-fencing dc-deadtime dc-version election-timeout enable-acl \
    expected-quorum-votes have-watchdog last-lrm-refresh migration-limit pe-error-series-max \
    pe-input-series-max pe-warn-series-max priority-fencing-delay shutdown-escalation \
    stonith-max-attempts fencing-max-attempts transition-delay";
/// The most nodes of a file of vipd.
const MAX_NODES: usize = 16;

const UNFENCED_PAIR: &str = "two hosts without fencing are a pair, so both serve while the \
    network between them is cut. A [[witness]] prevents that";

/// Whether a file is XML, which keepalived's never is.
pub(super) fn is_cib(bytes: &[u8]) -> bool {
    bytes_without_mark(bytes).trim_ascii_start().starts_with(b"<")
}

pub(super) fn plan(
    source: &Source,
    request: &Request,
    notes: &mut Notes,
) -> Result<Plan, ImportError> {
    if request.sources.len() > 1 || !request.keep.is_empty() {
        let text = "Pacemaker's CIB describes all hosts, and Pacemaker cannot share an address with \
                    vipd: name only this file, without --keep";
        return Err(ImportError::Usage(text.to_owned()));
    }
    let file = Place { file: source.name.as_str().into(), ..Place::default() };
    let text = text::decode(&source.bytes).map_err(|why| notes.fail(&file, why))?;
    let document = xml::parse(&text)
        .map_err(|(line, why)| notes.fail(&Place { line, ..file.clone() }, why))?;
    convert(&Cib::new(&document, &file), &document, request, notes)
}

fn convert(
    cib: &Cib<'_>,
    document: &Document<'_>,
    request: &Request,
    notes: &mut Notes,
) -> Result<Plan, ImportError> {
    let Some(top) = document.descendants().find(|node| node.has_tag_name("configuration")) else {
        let text =
            "this is no CIB of Pacemaker. Import the file that `cibadmin --query >cib.xml` writes";
        return Err(notes.fail(&cib.file, text));
    };
    let section = |name| children(top, name).next().unwrap_or(top);
    let mut properties = cib.values(section("crm_config"), "cluster_property_set", notes);
    let defaults = cib.values(section("rsc_defaults"), "meta_attributes", notes);
    let mut plan = Plan {
        dir: request.dir.clone(),
        comment: "Converted from Pacemaker's CIB.".to_owned(),
        ..Plan::default()
    };
    let mut op_defaults = cib.values(section("op_defaults"), "meta_attributes", notes);
    let on_fail = op_defaults.take("on-fail", notes);
    let resources = resources::read(cib, section("resources"), &defaults, on_fail.as_ref(), notes);
    let mut hosts = nodes(cib, section("nodes"), &mut plan, notes);
    if let Some(extra) = hosts.get(MAX_NODES) {
        let text = "this CIB has more than 16 nodes, which is the limit for a cluster of vipd";
        return Err(notes.fail(&extra.at, text));
    }
    let names: Vec<_> = hosts.iter().map(|node| node.label.clone()).collect();
    let constraints = constraints::read(cib, section("constraints"), &resources, notes);
    let devices = fencing::devices(
        cib,
        (section("fencing-topology"), &resources),
        &names,
        &mut properties,
        &mut plan,
        notes,
    );
    let is_symmetric =
        properties.take("symmetric-cluster", notes).is_none_or(|(_, v)| xml::is_true(v));
    let cluster = groups::Cluster { nodes: &names, is_symmetric, fences: devices.is_complete };
    let has_lease = cluster.has_lease();
    let tables = groups::convert(&resources, &constraints, &cluster, &mut plan, notes);
    let Some((_, first)) = tables.first() else {
        return Err(
            notes.fail(&cib.file, "this CIB of Pacemaker has no address that can move to vipd")
        );
    };
    if hosts.is_empty() {
        let text = "this CIB of Pacemaker has no nodes. Import the one of the running cluster, which \
                    `cibadmin --query >cib.xml` writes";
        return Err(notes.fail(&cib.file, text));
    }
    add_addresses(&mut hosts, first, request)?;
    add_cluster(cib, &mut properties, &mut plan, notes);
    for (mut node, devices) in hosts.into_iter().zip(devices.of_nodes) {
        node.lists.push(("fence", devices));
        plan.tables.push(("[[node]]", node));
    }
    plan.tables.extend(devices.settings.map(|settings| ("[fencing]", settings)));
    plan.tables.extend(tables);
    alerts::add(cib, section("alerts"), &mut plan, notes);
    like_init::complete(&mut plan, notes);
    report_properties(&properties, has_lease, notes);
    report_sections(cib, top, notes);
    rest::report(cib, top, notes);
    if names.len() == 2 && !devices.is_complete {
        notes.changed(&cib.file, UNFENCED_PAIR);
    }
    Ok(plan)
}

fn add_cluster(cib: &Cib<'_>, properties: &mut Values<'_>, plan: &mut Plan, notes: &mut Notes) {
    let mut cluster = Table::new(&cib.file, "the cluster");
    let name = properties.take("cluster-name", notes).map_or("lb", |(_, name)| name);
    cluster.set("name", Names::default().like(name));
    cluster.set("secret", plan.add_file("secret", Content::Key));
    cluster.set("lease", PATIENT_LEASE);
    plan.tables.push(("[cluster]", cluster));
}

fn nodes(cib: &Cib<'_>, section: Node<'_, '_>, plan: &mut Plan, notes: &mut Notes) -> Vec<Table> {
    let members = children(section, "node").filter(|node| node.attribute("type") != Some("remote"));
    let convert = |node: Node<'_, '_>| {
        let name = node.attribute("uname").unwrap_or_default();
        let mut table = Table::new(&cib.place(node), name);
        table.set("name", name);
        notes.converted(&table.at, "node");
        let mut values = cib.values(node, "instance_attributes", notes);
        if values.take("standby", notes).is_some_and(|(_, value)| xml::is_true(value)) {
            let command = format!("vipctl standby {}", quoted(name));
            plan.add_step(format!("When vipd runs, put {name} into standby again"), &[&command]);
        }
        values.report_rest(name, notes);
        table
    };
    members.take(MAX_NODES + 1).map(convert).collect()
}

/// The CIB has only the names of the hosts.
fn add_addresses(nodes: &mut [Table], group: &Table, request: &Request) -> Result<(), ImportError> {
    request.check_names(&nodes.iter().map(|node| node.label.as_str()).collect::<Vec<_>>())?;
    let mut addresses = group.lists.iter().flat_map(|(_, entries)| entries);
    let near = addresses.find_map(|entry| entry.text("address")?.split('/').next()?.parse().ok());
    let mut missing = BTreeMap::new();
    for node in nodes {
        match request.addresses.get(&node.label) {
            Some(address) => node.set("address", address.to_string()),
            None => drop(missing.insert(node.label.clone(), near)),
        }
    }
    if missing.is_empty() {
        Ok(())
    } else {
        Err(ImportError::UnknownAddresses(Vec::from_iter(missing)))
    }
}

fn report_properties(properties: &Values<'_>, has_lease: bool, notes: &mut Notes) {
    for (name, at, value) in properties.iter() {
        let instead = match (name, value) {
            _ if NOT_NEEDED.split_whitespace().any(|known| known == name) => None,
            ("no-quorum-policy", "stop") | ("maintenance-mode" | "stop-all-resources", "false") => {
                None
            }
            ("no-quorum-policy", _) if !has_lease => None,
            ("no-quorum-policy", _) => Some(
                "with a lease, a host without a majority serves nothing. The last host serves on after \
                 the others were shut down, or were lost long ago",
            ),
            ("maintenance-mode", _) => Some("vipd starts without it. Use `vipctl maintenance on`"),
            _ => Some("vipd has no such option"),
        };
        match instead {
            Some(instead) => notes.changed(at, format!("{name}: {instead}")),
            None => notes.not_needed(at, name),
        }
    }
}

fn report_sections(cib: &Cib<'_>, top: Node<'_, '_>, notes: &mut Notes) {
    for section in top.children().filter(|section| section.first_element_child().is_some()) {
        let (at, name) = (cib.place(section), section.tag_name().name());
        match name {
            "acls" => notes.changed(
                &at,
                "acls: with vipd, the groups vipd-monitor and vipd-operator give access",
            ),
            "op_defaults" => notes.changed(
                &at,
                "op_defaults: vipd uses its own time limits, unless a resource has one",
            ),
            "tags" => notes.not_needed(&at, name),
            _ => {}
        }
    }
}
