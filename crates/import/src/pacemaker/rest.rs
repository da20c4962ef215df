//! Reports the attributes and values that no other module has read, so that each one is in a list of
//! the report.

use std::collections::BTreeSet;

use roxmltree::Node;

use crate::notes::{Notes, Place};

use super::constraints::MAX_TAGGED;
use super::xml::{Cib, children, is_true};

/// Attributes of any element that only identify or describe it.
const LABELS: [&str; 3] = ["id", "id-ref", "description"];

/// What becomes of the attributes of some elements.
struct Known {
    elements: &'static str,
    converted: &'static str,
    not_needed: &'static str,
}

/// `NAME=VALUE` stands for an attribute that is known only with that value.
const KNOWN: [Known; 12] = [
    Known { elements: "node", converted: "uname type=member type=normal", not_needed: "" },
    Known {
        elements: "primitive template",
        converted: "class provider type template",
        not_needed: "",
    },
    Known {
        elements: "op",
        converted: "name",
        not_needed: "interval timeout record-pending enabled=true",
    },
    Known { elements: "rsc_location", converted: "rsc node score role=Started", not_needed: "" },
    Known {
        elements: "rsc_colocation",
        converted: "rsc with-rsc score rsc-role=Started with-rsc-role=Started",
        not_needed: "",
    },
    Known {
        elements: "rsc_order",
        converted: "first then kind score first-action=start then-action=start symmetrical=true",
        not_needed: "",
    },
    Known {
        elements: "resource_set",
        converted: "score sequential=true action=start role=Started",
        not_needed: "",
    },
    Known { elements: "rule", converted: "score boolean-op role=Started", not_needed: "" },
    Known { elements: "expression", converted: "attribute operation value", not_needed: "type" },
    Known {
        elements: "fencing-level",
        converted: "devices index target target-pattern",
        not_needed: "",
    },
    Known { elements: "alert", converted: "path", not_needed: "" },
    Known { elements: "recipient", converted: "value", not_needed: "" },
];

pub(super) fn report(cib: &Cib<'_>, top: Node<'_, '_>, notes: &mut Notes) {
    let (read, left_out) = (notes.places(), notes.places_left_out());
    notes.enter(&cib.file);
    // These elements were reported as a whole.
    let is_reported =
        |node: &Node<'_, '_>| node.has_tag_name("acls") || left_out.contains(&cib.place(*node));
    let mut todo = vec![top];
    while let Some(node) = todo.pop() {
        todo.extend(
            node.children().rev().filter(|child| child.is_element() && !is_reported(child)),
        );
        if node.has_tag_name("nvpair") {
            report_value(cib, node, &read, notes);
        } else {
            report_attributes(cib, node, notes);
        }
        if node.has_tag_name("tag") && children(node, "obj_ref").count() > MAX_TAGGED {
            let text = "a constraint with this tag is converted only for its first 100 resources";
            notes.left_out(&cib.place(node), format!("{}: {text}", owner(node)));
        }
    }
}

fn report_value(cib: &Cib<'_>, pair: Node<'_, '_>, read: &BTreeSet<Place>, notes: &mut Notes) {
    let (at, name) = (cib.place(pair), pair.attribute("name").unwrap_or("nvpair"));
    if read.contains(&at) {
        return;
    }
    let is_default = pair.ancestors().any(|node| node.has_tag_name("rsc_defaults"));
    if is_default
        && ["resource-stickiness", "migration-threshold", "failure-timeout"].contains(&name)
    {
        // Every resource has a value of its own.
        notes.not_needed(&at, name);
    } else {
        notes.changed(&at, format!("{}: vipd works as if `{name}` were not set", owner(pair)));
    }
}

fn report_attributes(cib: &Cib<'_>, node: Node<'_, '_>, notes: &mut Notes) {
    let has = |list: &str, word: &str| list.split_whitespace().any(|known| known == word);
    let known = KNOWN.iter().find(|known| has(known.elements, node.tag_name().name()));
    let operation = node.attribute("name").filter(|_| node.has_tag_name("op"));
    let is_of_service = node.ancestors().any(|around| {
        around
            .attribute("class")
            .is_some_and(|class| ["systemd", "service", "lsb"].contains(&class))
    });
    for attribute in node.attributes() {
        let (name, value) = (attribute.name(), attribute.value());
        let at = Place { nth: attribute.range().start, ..cib.place(node) };
        let with_value = format!("{name}={}", if is_true(value) { "true" } else { value });
        let is_in = |list: &str| has(list, name) || has(list, &with_value);
        let is_converted = match (operation, name) {
            (Some("start" | "stop"), "timeout") => is_of_service,
            // `groups` has reported what becomes of it.
            (Some("monitor"), "on-fail") if is_read_monitor(node) => continue,
            _ => known.is_some_and(|known| is_in(known.converted)),
        };
        if is_converted {
            notes.converted(&at, name);
        } else if LABELS.contains(&name) || known.is_some_and(|known| is_in(known.not_needed)) {
            notes.not_needed(&at, name);
        } else {
            let element = node.tag_name().name();
            notes.changed(
                &at,
                format!(
                    "{}: vipd works as if `{name}` of this {element} were not set",
                    owner(node)
                ),
            );
        }
    }
}

/// Whether an operation belongs to a resource whose `on-fail` is converted.
fn is_read_monitor(op: Node<'_, '_>) -> bool {
    !op.ancestors().any(|around| {
        around.attribute("class") == Some("stonith")
            || around.attribute("type").is_some_and(|agent| agent.starts_with("ping"))
    })
}

/// The name of the resource, the node or the section that an element belongs to.
fn owner<'a>(node: Node<'a, '_>) -> &'a str {
    let is_inner = |node: &Node<'_, '_>| {
        let tag = node.tag_name().name();
        ["nvpair", "op", "operations", "utilization"].contains(&tag) || tag.ends_with("_attributes")
    };
    let owner = node.ancestors().find(|around| !is_inner(around)).unwrap_or(node);
    owner.attribute("uname").or(owner.attribute("id")).unwrap_or(owner.tag_name().name())
}
