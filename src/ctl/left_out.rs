//! Tells a new node what the file gives only to the others.

use std::fmt::Write as _;
use std::mem::discriminant;

use vipd_formats::config::{Check, Config, Hook, Node};

/// A warning about what has `nodes` without this one, or an empty text.
pub(super) fn warning(config: &Config, name: &str) -> String {
    let Some(me) = config.find_node(name) else { return String::new() };
    let lacking = lacking(config, &config.nodes[me]);
    if lacking.is_empty() {
        return String::new();
    }

    let mut out =
        format!("warning: {name} does not get these, because their `nodes` leave it out:\n");
    for line in lacking {
        let _ = writeln!(out, "  {line}");
    }
    let _ = write!(
        out,
        "If it takes over without one that it needs, clients may not be served. After the join, add it \
         to those `nodes` or write its own, with `vipctl edit`."
    );
    if !config.groups_without_start_hook(me).is_empty() {
        out += " Until it has a hook for `active`, it does not count as ready.";
    }
    out + "\n\n"
}

/// A line for each, unless the node has one of its own in that place.
fn lacking(config: &Config, node: &Node) -> Vec<String> {
    let is_own = |nodes: &[String]| !nodes.is_empty() && node.is_among(nodes);
    let only_on = |nodes: &[String]| format!("only on {}", nodes.join(" and "));
    let mut lines = Vec::new();

    for hook in config.hooks.iter().filter(|hook| !node.is_among(&hook.nodes)) {
        let is_alike = |own: &Hook| (&own.on, &own.groups) == (&hook.on, &hook.groups);
        if !config.hooks.iter().any(|own| is_own(&own.nodes) && is_alike(own)) {
            lines.push(format!("the hook {}, {}", hook.name, only_on(&hook.nodes)));
        }
    }

    for check in config.checks.iter().filter(|check| !node.is_among(&check.nodes)) {
        let is_alike = |own: &Check| {
            discriminant(&own.what) == discriminant(&check.what)
                && (own.effect, &own.groups) == (check.effect, &check.groups)
        };
        if !config.checks.iter().any(|own| is_own(&own.nodes) && is_alike(own)) {
            lines.push(format!("the check {}, {}", check.name, only_on(&check.nodes)));
        }
    }

    for group in &config.groups {
        if !group.routes.iter().any(|route| is_own(&route.nodes)) {
            let routes = group.routes.iter().filter(|route| !node.is_among(&route.nodes));
            lines.extend(routes.map(|route| format!("the route {route}")));
        }
        if !group.rules.iter().any(|rule| is_own(&rule.nodes)) {
            let rules = group.rules.iter().filter(|rule| !node.is_among(&rule.nodes));
            lines.extend(rules.map(|rule| format!("the {rule}")));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(nodes: u8, rest: &str) -> Config {
        let mut text = "cluster = { name = 'lb' }\n".to_owned();
        for n in 1..=nodes {
            let _ = writeln!(text, "[[node]]\nname = 'lb{n}'\naddress = '192.0.2.{n}'");
        }
        text +=
            "[[group]]\nname = 'web'\nvrid = 85\nsafety = 'vrrp'\naddresses = ['192.0.2.85/24']\n";
        vipd_formats::config::parse(&(text + rest)).unwrap().0
    }

    fn hook(node: &str, on: &str) -> String {
        format!(
            "[[hook]]\nname = '{on}-{node}'\nrun = ['/take-over']\non = ['{on}']\nnodes = ['{node}']\n"
        )
    }

    #[test]
    fn a_new_node_is_told_each_hook_check_and_route_that_it_lacks() {
        let route = "routes = [{ to = '10.0.0.0/8', via = '192.0.2.9', nodes = ['lb1'] }]\n";
        let check = "[[check]]\nname = 'disk'\nrun = ['/disk']\nnodes = ['lb1', 'lb2']\n";
        let config =
            file(3, &[route, check, &hook("lb1", "active"), &hook("lb2", "active")].concat());

        let text = warning(&config, "lb3");
        for part in [
            "hook active-lb1",
            "hook active-lb2",
            "check disk, only on lb1 and lb2",
            "route 10.0.0.0/8",
            "ready",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert_eq!(warning(&config, "lb1"), "", "it has a hook of its own");
    }

    #[test]
    fn only_the_one_node_of_three_or_more_without_a_hook_for_active_is_not_ready() {
        let is_unready = |nodes: u8, hooks: &[(&str, &str)]| {
            let hooks: Vec<_> = hooks.iter().map(|(node, on)| hook(node, on)).collect();
            !file(nodes, &hooks.concat())
                .groups_without_start_hook(usize::from(nodes) - 1)
                .is_empty()
        };
        assert!(is_unready(3, &[("lb1", "active"), ("lb2", "active")]));
        assert!(is_unready(3, &[("lb1", "active"), ("lb2", "active"), ("lb3", "backup")]));

        assert!(!is_unready(3, &[("lb1", "active"), ("lb2", "active"), ("lb3", "active")]));
        assert!(!is_unready(3, &[("lb1", "active")]));
        assert!(!is_unready(3, &[("lb1", "backup"), ("lb2", "backup")]));
        assert!(!is_unready(2, &[("lb1", "active")]));
    }
}
