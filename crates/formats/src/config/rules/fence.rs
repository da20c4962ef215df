//! Checks fencing: whether it is possible where a group needs it, and whether the devices do what
//! is intended.

use super::voters::safety;
use crate::config::sections::FileKeys;
use crate::config::sections::fence::{DeviceKeys, stem};
use crate::config::sections::group::GroupKeys;
use crate::config::value::At;
use crate::config::{Diagnostic, PING_TEST, Safety, Secret};

/// The values that an agent understands as true.
const TRUE: [&str; 4] = ["1", "yes", "on", "true"];

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    for node in &file.nodes {
        node.fence.iter().for_each(|d| device(d, found));
    }
    file.nodes.iter().for_each(|node| only_tests(&node.fence, found));
    watchdog(file, found);
    same_hardware(file, found);
    unused_settings(file, found);
}

/// `lease+fence` needs a way to power off each node.
pub(super) fn group(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    if safety(file, group) != Safety::LeaseFence {
        return;
    }
    let nodes = file.nodes.len();
    if resets_itself(file) && file.voters() > 2 {
        return;
    }
    // A file without nodes, or with one node, was reported before.
    let bare: Vec<_> = file.nodes.iter().filter(|n| n.fence.is_empty()).collect();
    if let (Some(first), true) = (bare.first(), nodes > 0) {
        let name = first.name.given().map_or("this node", |n| n.value.as_str());
        let label = match bare.len() {
            1 => format!("nothing can cut the power of {name}"),
            more => format!("nothing can cut the power of {name} and {} more", more - 1),
        };
        let d = Diagnostic::error(group.place(), "a node has no fence device")
            .label(label)
            .related(first.at.clone(), "this one")
            .help(
                "add its device below its address, such as `fence = { agent = \"fence_ipmilan\", \
                 ip = \"10.0.0.11\", username = \"vipd\", password-file = \"/etc/vipd/bmc1\" }`. \
                 Alternatives: `fence = true` under `[watchdog]` with three or more voters, or \
                 `safety = \"lease\"` in the group",
            );
        found.push(d);
    }
}

/// Whether hosts that are cut off reset themselves.
fn resets_itself(file: &FileKeys) -> bool {
    let fence = file.watchdog.as_ref().and_then(|w| w.fence.given());
    fence.is_some_and(|fence| fence.value)
}

/// Checks `fence = true` under `[watchdog]`.
fn watchdog(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let fence = file.watchdog.as_ref().and_then(|w| w.fence.given());
    let Some(fence) = fence.filter(|fence| fence.value) else { return };
    let strict = file.groups.iter().any(|g| safety(file, g) == Safety::LeaseFence);
    if !strict {
        let d = fence
            .warning("no group uses fencing by watchdog")
            .label("only groups with `safety = \"lease+fence\"` wait until a lost host is off")
            .help("write `safety = \"lease+fence\"` in a group, or remove it");
        found.push(d);
    } else if file.voters() == 2 {
        let d = fence
            .error("fencing by watchdog needs three voters")
            .label("with two voters, the host that is left would reset itself, too")
            .help("add a `[[witness]]`, a small host that only votes, or remove this");
        found.push(d);
    }
}

/// Finds levels in which no device cuts the power.
fn only_tests(devices: &[DeviceKeys], found: &mut Vec<Diagnostic>) {
    let level = |d: &DeviceKeys| d.level.value();
    let is_test = |d: &DeviceKeys| d.is(PING_TEST);
    for test in devices.iter().filter(|d| is_test(d)) {
        if test.parameter(&["ping_targets"]).is_none_or(|targets| targets.value.is_empty()) {
            let d = Diagnostic::error(test.at.clone(), "the test has no host to ping")
                .label("without `ping-targets` the power is never cut")
                .help(
                    "write `ping-targets = \"192.168.34.1\"` with the address of this host's \
                     gateway",
                );
            found.push(d);
        }
        if devices.iter().filter(|d| level(d) == level(test)).all(is_test) {
            let d = Diagnostic::error(test.at.clone(), "this test does not belong to any device")
                .label("no device of the same level cuts the power")
                .help("give it the `level` of the device that it should permit");
            found.push(d);
        }
    }
}

/// Checks one device.
fn device(device: &DeviceKeys, found: &mut Vec<Diagnostic>) {
    for (i, secret) in device.for_agent.secrets.iter().enumerate() {
        let same = |o: &&At<Secret>| alias(&o.value.parameter) == alias(&secret.value.parameter);
        if let Some(first) = device.for_agent.secrets[..i].iter().find(same) {
            let d = secret
                .error("the same secret is given twice")
                .label("again")
                .related(first.at.clone(), "first here")
                .help("remove one of them");
            found.push(d);
        }
    }
    if let Some(method) = device.parameter(&["method"]).filter(|m| m.value == "cycle") {
        let d = method
            .warning("vipd cannot verify that the power is off after `method = \"cycle\"`")
            .label("the agent reports success in any case")
            .help("remove it: then the power is switched off and verified");
        found.push(d);
    }
    let switched_on = |name| {
        device.parameter(&[name]).filter(|at| TRUE.contains(&at.value.to_lowercase().as_str()))
    };
    if let Some(at) = switched_on("disable_timeout") {
        let d = at
            .warning("the agent may never end")
            .label("only `timeout` stops it")
            .help("remove it: the agent's own time limits give better error messages");
        found.push(d);
    }
    if let Some(at) = switched_on("missing_as_off") {
        let d = at
            .warning("a host that the device does not know counts as off")
            .label("a virtual machine that was renamed or migrated may still serve")
            .help("remove it");
        found.push(d);
    }
    if device.is("fence_sbd") {
        let d = Diagnostic::error(device.at.clone(), "SBD with a shared disk is not supported")
            .label("its agent needs a shared disk and root")
            .help(
                "remove it, and write `fence = true` under `[watchdog]`: then a host that is cut \
                 off resets itself, without a disk",
            );
        found.push(d);
    }
    if device.is("fence_redfish") && device.parameter(&["systems_uri"]).is_none() {
        let d = Diagnostic::warning(
            device.at.clone(),
            "the agent chooses which system loses its power",
        )
        .label("without `systems-uri`, it uses the last system of the device")
        .help(
            "write `systems-uri = \"/redfish/v1/Systems/...\"`: if the device has several \
                 systems, the wrong host could lose its power",
        );
        found.push(d);
    }
}

/// One parameter has two common names.
fn alias(parameter: &str) -> &str {
    if parameter == "passwd" { "password" } else { parameter }
}

/// Agents for controllers that belong to exactly one host.
const BOARDS: [&str; 12] = [
    "fence_ipmilan",
    "fence_ipmilanplus",
    "fence_idrac",
    "fence_ilo",
    "fence_ilo2",
    "fence_ilo3",
    "fence_ilo4",
    "fence_ilo5",
    "fence_imm",
    "fence_drac",
    "fence_drac5",
    "fence_redfish",
];

/// What identifies the host of a controller.
fn hardware(device: &DeviceKeys) -> Option<(&str, [Option<&str>; 3])> {
    let agent = stem(&device.agent.given()?.value);
    let value = |names: &[&str]| device.parameter(names).map(|v| v.value.as_str());
    let ip = value(&["ip", "ipaddr"])?;
    let rest = [value(&["ipport"]), value(&["systems_uri"]), value(&["plug", "port"])];
    BOARDS.contains(&agent).then_some((ip, rest))
}

/// Finds a device that was copied to another node. It would cut the power of the wrong host.
fn same_hardware(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    for (i, node) in file.nodes.iter().enumerate() {
        for device in &node.fence {
            let Some(own) = hardware(device) else { continue };
            let others = file.nodes[..i].iter().flat_map(|n| &n.fence);
            let same = others.clone().find(|o| hardware(o) == Some(own));
            if let Some(first) = same {
                let d =
                    Diagnostic::error(device.at.clone(), "two nodes have the same fence device")
                        .label(format!("{} again", own.0))
                        .related(first.at.clone(), "the device of another node")
                        .help("give each node the device that cuts only its own power");
                found.push(d);
            }
        }
    }
}

/// Finds fencing settings that nothing uses.
fn unused_settings(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let devices = file.nodes.iter().flat_map(|n| &n.fence).next();
    let leased = file.groups.iter().any(|g| safety(file, g).is_leased());
    if let Some(device) = devices.filter(|_| !leased) {
        let d = Diagnostic::warning(device.at.clone(), "this fence device is not used")
            .label("no group uses a lease")
            .help("write `safety = \"lease+fence\"` in a group, or remove it");
        found.push(d);
    }
    if let Some(fencing) =
        file.fencing.as_ref().filter(|_| devices.is_none() && !resets_itself(file))
    {
        let d = Diagnostic::warning(fencing.at.clone(), "`[fencing]` has no effect")
            .label("no node has a fence device")
            .help("write `fence = { ... }` in each node, or remove this");
        found.push(d);
    }
}
