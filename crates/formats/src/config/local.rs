//! What the file means on one node: without the checks, hooks, routes and rules of other nodes, and
//! with the names that its interfaces have there.

use super::{Config, Group, Node, Probe};

impl Config {
    /// The configuration as it applies on the node with the index `me`.
    #[must_use]
    pub fn on_node(&self, me: usize) -> Self {
        let mut local = self.clone();
        let Some(node) = self.nodes.get(me) else { return local };
        local.groups.iter_mut().for_each(|group| group.adapt_to(node));
        local.hooks.retain(|hook| node.is_among(&hook.nodes));
        local.checks.retain(|check| node.is_among(&check.nodes));
        for check in &mut local.checks {
            if let Probe::Interface(name) = &mut check.what {
                node.rename(name);
            }
        }
        // No name may be replaced twice.
        local.nodes[me].interfaces.clear();
        local
    }

    /// The same for the node with this host name. On any other host, the whole file applies.
    #[must_use]
    pub fn on_host(&self, hostname: &str) -> Self {
        self.find_node(hostname).map_or_else(|| self.clone(), |me| self.on_node(me))
    }

    /// The groups for which every other node has a script that may start the service, but the node with
    /// the index `me` has none. In a pair, that is no sign of a mistake.
    pub fn groups_without_start_hook(&self, me: usize) -> Vec<&Group> {
        let has_hook = |node: &Node, group: &Group| {
            let mut hooks = self.hooks.iter().filter(|hook| hook.may_start_service());
            hooks.any(|hook| hook.is_about(&group.name) && node.is_among(&hook.nodes))
        };
        let lacks_it_alone = |group: &&Group| {
            self.nodes.iter().enumerate().all(|(ix, node)| has_hook(node, group) == (ix != me))
        };

        if self.nodes.len() < 3 {
            return Vec::new();
        }
        self.groups.iter().filter(lacks_it_alone).collect()
    }
}

impl Group {
    /// Leaves what applies on `node`, with that node's names of the interfaces.
    pub fn adapt_to(&mut self, node: &Node) {
        self.routes.retain(|route| node.is_among(&route.nodes));
        self.rules.retain(|rule| node.is_among(&rule.nodes));
        let routes = self.routes.iter_mut().map(|route| &mut route.interface);
        let rules = self.rules.iter_mut().map(|rule| &mut rule.interface);
        let addresses = self.addresses.iter_mut().flat_map(|a| [&mut a.interface, &mut a.label]);
        let names = routes.chain(rules).chain(addresses).chain([&mut self.interface]);
        names.flatten().for_each(|name| node.rename(name));
    }
}

impl Node {
    /// Whether something with these `nodes` applies on this one.
    pub fn is_among(&self, nodes: &[String]) -> bool {
        nodes.is_empty() || nodes.iter().any(|name| name.eq_ignore_ascii_case(&self.name))
    }

    /// Replaces the name of an interface, also at the beginning of a label such as `eth0:vip`.
    fn rename(&self, name: &mut String) {
        /// The kernel's limit, in bytes.
        const LONGEST: usize = 15;
        let end = name.find(':').unwrap_or(name.len());
        if let Some(own) = self.interfaces.get(&name[..end]) {
            name.replace_range(..end, own);
            name.truncate(name.floor_char_boundary(LONGEST));
        }
    }
}

/// The end of a sentence about something with these `nodes`.
pub(super) fn only_on(nodes: &[String]) -> String {
    if nodes.is_empty() { String::new() } else { format!(", only on {}", nodes.join(" and ")) }
}
