//! Reads the section `resources`.

use std::collections::BTreeMap;

use roxmltree::Node;

use crate::notes::{Notes, Place};

use super::xml::{Cib, Values, children, is_true, milliseconds};

/// What vipd can do with a primitive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Address,
    Route,
    /// It has this systemd unit.
    Service(String),
    Ping,
    Fence,
    /// vipd does this anyway.
    NotNeeded,
    /// It must stay in Pacemaker.
    Other,
}

#[derive(Debug)]
pub(super) struct Primitive<'a> {
    pub(super) id: &'a str,
    pub(super) at: Place,
    pub(super) class: &'a str,
    pub(super) agent: &'a str,
    pub(super) kind: Kind,
    pub(super) parameters: Values<'a>,
    /// Its own options, and those of the resources around it.
    pub(super) meta: Values<'a>,
    /// The time limit of each operation, in milliseconds.
    pub(super) timeouts: BTreeMap<&'a str, u64>,
    /// What Pacemaker does when the monitor finds a failure.
    pub(super) on_fail: Option<(Place, &'a str)>,
}

/// A primitive, a group or a clone at the top of the section.
#[derive(Debug)]
pub(super) struct Resource<'a> {
    pub(super) id: &'a str,
    pub(super) at: Place,
    pub(super) is_clone: bool,
    /// Whether it has a role, or is a container.
    pub(super) is_special: bool,
    /// In the order in which they start.
    pub(super) primitives: Vec<Primitive<'a>>,
}

#[derive(Debug, Default)]
pub(super) struct Resources<'a> {
    pub(super) all: Vec<Resource<'a>>,
    /// The position in `all` for the id of every resource, also an inner one.
    pub(super) by_id: BTreeMap<&'a str, usize>,
}

impl Resource<'_> {
    pub(super) fn has(&self, kind: &Kind) -> bool {
        self.primitives.iter().any(|primitive| primitive.kind == *kind)
    }

    /// Why vipd cannot run it.
    pub(super) fn obstacle(&self) -> Option<String> {
        match self.primitives.iter().find(|primitive| primitive.kind == Kind::Other) {
            Some(other) => Some(format!("vipd cannot run {} ({})", other.id, other.agent)),
            None if self.is_special => {
                Some(format!("vipd neither promotes {} nor runs it in a container", self.id))
            }
            None if self.is_clone && self.has(&Kind::Address) => {
                Some(format!("{} has an address on all hosts", self.id))
            }
            None => None,
        }
    }
}

pub(super) fn read<'a>(
    cib: &Cib<'a>,
    section: Node<'a, 'a>,
    defaults: &Values<'a>,
    default_on_fail: Option<&(Place, &'a str)>,
    notes: &mut Notes,
) -> Resources<'a> {
    let is_resource = |node: &Node<'_, '_>| {
        ["primitive", "group", "clone", "master", "bundle"].contains(&node.tag_name().name())
    };
    let mut resources = Resources::default();
    for top in section.children().filter(is_resource) {
        let (tag, at) = (top.tag_name().name(), cib.place(top));
        notes.enter(&at);
        let mut primitives = Vec::new();
        for node in top.descendants().filter(is_resource) {
            resources.by_id.insert(node.attribute("id").unwrap_or_default(), resources.all.len());
            if node.has_tag_name("primitive") {
                let mut primitive = primitive(cib, node, notes);
                for around in node.ancestors().skip(1).take_while(is_resource) {
                    primitive.meta.inherit(&cib.values(around, "meta_attributes", notes));
                }
                primitive.meta.inherit(defaults);
                primitive.on_fail = primitive.on_fail.or(default_on_fail.cloned());
                primitives.push(primitive);
            } else {
                notes.converted(&cib.place(node), node.tag_name().name());
            }
        }
        let is_promotable =
            primitives.iter().any(|p| p.meta.get("promotable").is_some_and(is_true));
        let (is_clone, is_special) = (
            tag != "primitive" && tag != "group",
            is_promotable || tag == "master" || tag == "bundle",
        );
        let id = top.attribute("id").unwrap_or_default();
        resources.all.push(Resource { id, at, is_clone, is_special, primitives });
    }
    resources
}

fn primitive<'a>(cib: &Cib<'a>, node: Node<'a, 'a>, notes: &mut Notes) -> Primitive<'a> {
    let template = node.attribute("template").and_then(|id| cib.find(id));
    let both = || [Some(node), template].into_iter().flatten();
    let attribute = |name: &str| both().find_map(|node| node.attribute(name)).unwrap_or_default();
    let mut values = |kind| {
        let mut all = cib.values(node, kind, notes);
        if let Some(template) = template {
            all.inherit(&cib.values(template, kind, notes));
        }
        all
    };
    let (parameters, meta) = (values("instance_attributes"), values("meta_attributes"));
    let operations = both()
        .rev()
        .flat_map(|node| children(node, "operations"))
        .flat_map(|all| children(all, "op"))
        .collect::<Vec<_>>();
    let timeout =
        |op: Node<'a, 'a>| Some((op.attribute("name")?, milliseconds(op.attribute("timeout")?)?));
    let on_fail = |op: Node<'a, 'a>| {
        let in_set = || cib.values(op, "meta_attributes", notes).take("on-fail", notes);
        op.attribute("on-fail").map(|value| (cib.place(op), value)).or_else(in_set)
    };
    let monitors = operations.iter().copied().filter(|op| op.attribute("name") == Some("monitor"));
    let on_fail = monitors.filter_map(on_fail).last();
    let (id, class, agent) = (attribute("id"), attribute("class"), attribute("type"));
    let unit = |name: &str| Kind::Service(format!("{}.service", name.trim_end_matches(".service")));
    let kind = match (class, agent) {
        ("stonith", _) => Kind::Fence,
        ("systemd", _)
            if [".socket", ".target", ".mount", ".timer", ".path"]
                .iter()
                .any(|end| agent.ends_with(end)) =>
        {
            Kind::Other
        }
        ("systemd" | "service" | "lsb", name)
        | ("ocf", name @ ("haproxy" | "nginx" | "pgbouncer" | "varnish")) => unit(name),
        ("ocf", "apache") if parameters.iter().any(|(.., value)| value.contains("/httpd")) => {
            unit("httpd")
        }
        ("ocf", "apache") => unit("apache2"),
        ("ocf", "Squid") => unit("squid"),
        ("ocf", "IPaddr2" | "IPaddr" | "IPv6addr") => Kind::Address,
        ("ocf", "Route") => Kind::Route,
        ("ocf", "ping" | "pingd") => Kind::Ping,
        ("ocf", "SendArp") => Kind::NotNeeded,
        _ => Kind::Other,
    };
    Primitive {
        id,
        at: cib.place(node),
        class,
        agent,
        kind,
        parameters,
        meta,
        timeouts: operations.into_iter().filter_map(timeout).collect(),
        on_fail,
    }
}
