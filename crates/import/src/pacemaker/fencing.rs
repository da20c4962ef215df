//! Converts fence devices and their levels.

use std::collections::BTreeMap;

use roxmltree::Node;
use vipd_formats::config::is_secret;

use crate::notes::Notes;
use crate::plan::{Content, Names, Plan, Table, time};
use crate::text;

use super::resources::{Kind, Primitive, Resources};
use super::xml::{Cib, Values, children, is_true, milliseconds};

/// Agents that talk to the controller of one host, and so need no port.
const FOR_ONE_HOST: [&str; 9] =
    ["ipmi", "ilo", "idrac", "drac", "redfish", "imm", "amt", "kdump", "heuristics"];
/// Agents that cut off storage, or need it.
const FOR_STORAGE: [&str; 3] = ["fence_sbd", "fence_scsi", "fence_mpath"];

const MAX_DEVICES: usize = 1000;

/// The converted devices.
#[derive(Debug, Default)]
pub(super) struct Devices {
    pub(super) of_nodes: Vec<Vec<Table>>,
    /// `[fencing]`.
    pub(super) settings: Option<Table>,
    /// Whether fencing is on, and every node has a device.
    pub(super) is_complete: bool,
}

/// A device with the hosts that it switches, and their ports.
struct Device<'a> {
    table: Table,
    hosts: BTreeMap<String, Vec<&'a str>>,
}

pub(super) fn devices<'a>(
    cib: &Cib<'a>,
    (topology, resources): (Node<'a, 'a>, &Resources<'a>),
    members: &'a [String],
    properties: &mut Values<'_>,
    plan: &mut Plan,
    notes: &mut Notes,
) -> Devices {
    let mut result = Devices { of_nodes: vec![Vec::new(); members.len()], ..Devices::default() };
    let primitives =
        resources.all.iter().flat_map(|r| &r.primitives).filter(|p| p.kind == Kind::Fence);
    notes.enter(&cib.file);
    if option("enabled", properties, notes).is_some_and(|value| !is_true(value)) {
        for primitive in primitives {
            notes.not_needed(&primitive.at, primitive.agent);
            for (name, at, _) in primitive.parameters.iter().chain(primitive.meta.iter()) {
                notes.not_needed(at, name);
            }
        }
        return result;
    }
    let mut settings = Table::new(&cib.file, "the options of fencing");
    let action = option("action", properties, notes).filter(|action| *action != "reboot");
    settings.set_some("action", action.map(|_| "off"));
    let timeout = option("timeout", properties, notes).and_then(milliseconds);
    if let Some(extra) = primitives.clone().nth(MAX_DEVICES) {
        notes.left_out(&extra.at, "only the first 1,000 fence devices are converted");
    }
    let mut names = Names::default();
    let convert = |p: &Primitive<'a>| {
        Some((p.id, device(p, (members, timeout), &mut settings, (&mut *plan, &mut names), notes)?))
    };
    let all: BTreeMap<_, _> = primitives.take(MAX_DEVICES).filter_map(convert).collect();
    for (node, tables) in members.iter().zip(&mut result.of_nodes) {
        for (level, ids) in (1..).zip(levels(cib, topology, node, &all, notes)) {
            for device in ids.iter().filter_map(|id| all.get(id)) {
                let ports = device.hosts.get(node).map_or(&[][..], Vec::as_slice);
                let ports = ports.iter().map(Some).chain(ports.is_empty().then_some(None));
                tables.extend(ports.map(|port| {
                    let mut table = device.table.clone();
                    table.set_some("port", port.copied());
                    table.set_some("level", (level > 1).then_some(level));
                    table
                }));
            }
        }
    }
    let lacking = members.iter().zip(&result.of_nodes).find(|(_, devices)| devices.is_empty());
    if let Some((node, _)) = lacking {
        let text = format!(
            "fencing is on, but {node} has no device that vipd can use. So no group waits for fencing"
        );
        notes.left_out(&cib.file, text);
    }
    result.is_complete = lacking.is_none() && members.len() > 1;
    result.settings = Some(settings).filter(|settings| !settings.keys.is_empty());
    result
}

/// Takes an option of the cluster. Since Pacemaker 3.0.2 its name begins with `fencing`, not `stonith`.
fn option<'a>(name: &str, properties: &mut Values<'a>, notes: &mut Notes) -> Option<&'a str> {
    let old = properties.take(&format!("stonith-{name}"), notes);
    properties.take(&format!("fencing-{name}"), notes).or(old).map(|(_, value)| value)
}

/// The devices of each level of a node. Without levels, any one of its devices is enough.
fn levels<'a>(
    cib: &Cib<'a>,
    topology: Node<'a, 'a>,
    node: &str,
    all: &BTreeMap<&'a str, Device<'_>>,
    notes: &mut Notes,
) -> Vec<Vec<&'a str>> {
    let mut levels = BTreeMap::new();
    for level in children(topology, "fencing-level") {
        let at = cib.place(level);
        let ids: Vec<_> = level.attribute("devices").unwrap_or_default().split(',').collect();
        let index = level.attribute("index").and_then(|index| index.parse::<u8>().ok());
        // Of the patterns, only a plain beginning such as `lb.*` is understood.
        let pattern = level
            .attribute("target-pattern")
            .map(|p| p.trim_start_matches('^').trim_end_matches(".*"));
        let pattern = pattern.filter(|p| p.chars().all(|c| c.is_ascii_alphanumeric() || c == '-'));
        if level.attribute("target").or(pattern).is_none()
            || !ids.iter().all(|id| all.contains_key(id))
        {
            let id = level.attribute("id").unwrap_or_default();
            notes.left_out(
                &at,
                format!(
                    "{id}: vipd needs levels that name one node, and only devices that it can use"
                ),
            );
        } else if level.attribute("target") == Some(node)
            || pattern.is_some_and(|p| node.contains(p))
        {
            notes.converted(&at, "fencing-level");
            levels.insert(index, ids);
        }
    }
    let own =
        all.iter().filter(|(_, device)| device.hosts.contains_key(node)).map(|(id, _)| vec![*id]);
    if levels.is_empty() { own.collect() } else { levels.into_values().collect() }
}

fn device<'a>(
    primitive: &Primitive<'a>,
    (members, timeout): (&'a [String], Option<u64>),
    settings: &mut Table,
    (plan, names): (&mut Plan, &mut Names),
    notes: &mut Notes,
) -> Option<Device<'a>> {
    let Primitive { id, at, agent, .. } = primitive;
    if !agent.starts_with("fence_") || FOR_STORAGE.contains(agent) {
        let text = "vipd needs an agent of the package fence-agents that cuts the power, or `fence = true` under [watchdog]";
        notes.left_out(at, format!("{id}: {agent} is left out: {text}"));
        return None;
    }
    notes.converted(at, agent);
    let (mut parameters, mut table) = (primitive.parameters.clone(), Table::new(at, *id));
    table.set("agent", *agent);
    let hosts = hosts(agent, &mut parameters, members, notes);
    parameters.skip("action nodename pcmk_host_argument pcmk_host_check pcmk_list_timeout pcmk_monitor_action pcmk_monitor_retries pcmk_monitor_timeout pcmk_status_timeout", notes);
    if members.len() == 2 {
        // Two nodes of vipd take turns.
        parameters.skip("delay pcmk_delay_base pcmk_delay_max", notes);
    }
    let mut take_time = |keys: &[&str]| {
        keys.iter().filter_map(|name| milliseconds(parameters.take(name, notes)?.1)).max()
    };
    table.set_some(
        "timeout",
        take_time(&["pcmk_off_timeout", "pcmk_reboot_timeout", "timeout"])
            .or(timeout)
            .map(|ms| time(ms.clamp(1000, 3_600_000))),
    );
    table.set_some(
        "delay",
        take_time(&["delay", "pcmk_delay_base"]).map(|ms| time(ms.min(600_000))),
    );
    settings
        .set_some("random-delay", take_time(&["pcmk_delay_max"]).map(|ms| time(ms.min(600_000))));
    let attempts = ["pcmk_off_retries", "pcmk_reboot_retries"]
        .map(|name| parameters.take(name, notes)?.1.parse::<u32>().ok());
    table.set_some("attempts", attempts.into_iter().flatten().max().map(|n| n.clamp(1, 10)));
    if parameters.take("pcmk_reboot_action", notes).is_some_and(|(_, action)| action == "off") {
        settings.set("action", "off");
    }
    for (name, at, value) in parameters.iter() {
        let dashed = name.to_lowercase().replace('_', "-");
        if name.starts_with("pcmk_") {
            notes.changed(
                at,
                format!("{id}: vipd has no `{name}`, and works as if it were not set"),
            );
        } else if value == "lrm://" {
            notes.left_out(at, format!("{id}: `{name}` is kept by cibsecret. Put it into a file, and write `{dashed}-file`"));
        } else if is_secret(&dashed) {
            let key = if dashed == "passwd" { "password" } else { &dashed };
            let file = names.like(&format!("{id}.{key}"));
            table.set(
                &format!("{key}-file"),
                plan.add_file(&file, Content::Password(text::encode(value))),
            );
        } else {
            table.set(name, value);
        }
        notes.converted(at, name);
    }
    Some(Device { table, hosts })
}

/// The hosts that a device switches, with the ports that the agent must be told.
fn hosts<'a>(
    agent: &str,
    parameters: &mut Values<'a>,
    members: &'a [String],
    notes: &mut Notes,
) -> BTreeMap<String, Vec<&'a str>> {
    let own_port = parameters.get("plug").or(parameters.get("port"));
    let needs_port = own_port.is_none()
        && parameters.get("pcmk_host_argument") != Some("none")
        && !FOR_ONE_HOST.iter().any(|kind| agent.contains(kind));
    let map = parameters.take("pcmk_host_map", notes).map_or("", |(_, map)| map);
    let list = parameters.take("pcmk_host_list", notes).map_or("", |(_, list)| list);
    let mut listed: Vec<_> = list.split([' ', ',', ';']).filter(|name| !name.is_empty()).collect();
    if listed.is_empty() && map.is_empty() {
        // Pacemaker asks the device. One with the name of a node as its port is for that node.
        let all = members.iter().map(String::as_str);
        listed = all
            .clone()
            .find(|node| own_port == Some(node))
            .map_or_else(|| all.collect(), |node| vec![node]);
    }
    let plain = listed
        .into_iter()
        .map(|name| (name.to_owned(), Vec::from_iter(needs_port.then_some(name))));
    let mapped = map.split([' ', ';']).filter_map(|entry| entry.split_once([':', '=']));
    let mapped = mapped
        .map(|(name, ports)| (name.to_owned(), ports.split(',').filter(|_| needs_port).collect()));
    plain.chain(mapped).collect()
}
