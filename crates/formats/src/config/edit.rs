//! Changes the hosts or the safety in the text of a file. Comments, order and everything else stay.

use std::net::IpAddr;

use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, TableLike, Value, value};

/// A change of the list of hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Adds a node at the end of the list.
    Add {
        /// Its name.
        name: String,
        /// Its address.
        address: IpAddr,
        /// Its further keys, as TOML.
        keys: String,
    },
    /// Removes a node.
    Remove {
        /// Its name.
        name: String,
    },
    /// Gives the place and the priorities of a node to another machine.
    Replace {
        /// The name of the old one.
        old: String,
        /// The name of the new one; it may be the same.
        name: String,
        /// The address of the new one.
        address: IpAddr,
        /// Further keys of the new one, as TOML.
        keys: String,
    },
}

/// Keys of a node that belong to the machine. Its fence devices would cut the power of the old one.
const OF_THE_MACHINE: [&str; 4] = ["address6", "paths", "unicast", "fence"];

impl Edit {
    /// The node that is added or removed.
    pub fn name(&self) -> &str {
        match self {
            Self::Add { name, .. } | Self::Remove { name } | Self::Replace { name, .. } => name,
        }
    }

    /// Whether it adds a node or a witness that the file already has in just this way.
    pub fn is_listed_in(&self, config: &super::Config) -> bool {
        let Self::Add { name, address, keys } = self else { return false };
        let host = config.voters().find(|host| host.name == name);
        keys.is_empty() && host.is_some_and(|host| host.addresses().any(|ip| ip == *address))
    }

    /// Changes a valid file. The result may have mistakes, such as two nodes with one address.
    ///
    /// # Errors
    /// The file has no such node, or already has it.
    pub fn apply(&self, text: &str) -> Result<String, String> {
        let mut file = document(text)?;
        match self {
            Self::Add { name, address, keys } => {
                if place(&mut file, name).is_some() {
                    return Err(format!(
                        "the file already has {name}. For another machine with this name, use \
                         `vipctl node replace {name} {name} {address}`"
                    ));
                }
                add(&mut file, name, *address);
                set_keys(&mut file, name, keys)?;
            }
            Self::Remove { name } => {
                let ix = place(&mut file, name).ok_or_else(|| unknown(&mut file, name))?;
                match file.get_mut("node") {
                    Some(Item::ArrayOfTables(all)) => drop(all.remove(ix)),
                    Some(Item::Value(Value::Array(all))) => drop(all.remove(ix)),
                    _ => {}
                }
                rename_priorities(&mut file, name, None);
                rename_in_lists(file.as_table_mut(), name, None);
            }
            Self::Replace { old, name, address, keys } => {
                let ix = place(&mut file, old).ok_or_else(|| unknown(&mut file, old))?;
                if old != name && place(&mut file, name).is_some() {
                    return Err(format!("the file already has {name}"));
                }
                for node in nodes(&mut file).into_iter().skip(ix).take(1) {
                    set(node, "name", name);
                    set(node, "address", &address.to_string());
                    for key in OF_THE_MACHINE {
                        node.remove(key);
                    }
                }
                set_keys(&mut file, name, keys)?;
                rename_priorities(&mut file, old, Some(name));
                rename_in_lists(file.as_table_mut(), old, Some(name));
            }
        }
        Ok(super::times::keep_patience(text, file.to_string()))
    }
}

/// Lets three voters turn the lease on, as in the file of `vipctl init`, for all groups without `routers`.
/// The adverts stay as they are, so no group restarts.
///
/// # Errors
/// The text is not TOML.
pub fn with_lease(text: &str, term: &str) -> Result<String, String> {
    let mut file = document(text)?;
    let mut was_plain = false;
    for group in tables(file.as_table_mut(), "group") {
        let is_plain = group.get("safety").and_then(Item::as_str) == Some("vrrp");
        if is_plain && !group.contains_key("routers") {
            group.remove("safety");
            was_plain = true;
        }
    }

    let cluster = file.get_mut("cluster").and_then(Item::as_table_like_mut);
    if let Some(cluster) = cluster.filter(|cluster| was_plain || !cluster.contains_key("lease")) {
        set(cluster, "lease", term);
    }
    Ok(file.to_string())
}

/// Gives all groups plain VRRP.
///
/// # Errors
/// The text is not TOML.
pub fn without_lease(text: &str) -> Result<String, String> {
    let mut file = document(text)?;
    if let Some(cluster) = file.get_mut("cluster").and_then(Item::as_table_like_mut) {
        cluster.remove("lease");
    }
    for group in tables(file.as_table_mut(), "group") {
        set(group, "safety", "vrrp");
    }
    Ok(file.to_string())
}

fn document(text: &str) -> Result<DocumentMut, String> {
    text.parse().map_err(|e| format!("the file is not TOML: {e}"))
}

/// The tables of an array, in either of its two notations.
fn tables<'f>(file: &'f mut dyn TableLike, key: &str) -> Vec<&'f mut dyn TableLike> {
    match file.get_mut(key) {
        Some(Item::ArrayOfTables(all)) => all.iter_mut().map(|t| t as &mut dyn TableLike).collect(),
        Some(Item::Value(Value::Array(all))) => {
            let all = all.iter_mut().filter_map(Value::as_inline_table_mut);
            all.map(|t| t as &mut dyn TableLike).collect()
        }
        _ => Vec::new(),
    }
}

fn nodes(file: &mut DocumentMut) -> Vec<&mut dyn TableLike> {
    tables(file.as_table_mut(), "node")
}

fn names(file: &mut DocumentMut) -> Vec<String> {
    let name = |node: &mut dyn TableLike| node.get("name")?.as_str().map(str::to_owned);
    nodes(file).into_iter().map(|node| name(node).unwrap_or_default()).collect()
}

fn place(file: &mut DocumentMut, name: &str) -> Option<usize> {
    names(file).iter().position(|known| known == name)
}

fn unknown(file: &mut DocumentMut, name: &str) -> String {
    let is_named = |host: &mut dyn TableLike| host.get("name").and_then(Item::as_str) == Some(name);
    if tables(file.as_table_mut(), "witness").into_iter().any(is_named) {
        return format!("{name} is a witness. Change its [[witness]] with `vipctl edit`");
    }
    format!("the file has no node {name}; it has {}", names(file).join(", "))
}

fn add(file: &mut DocumentMut, name: &str, address: IpAddr) {
    let mut node = Table::new();
    node.insert("name", value(name));
    node.insert("address", value(address.to_string()));
    if let Some(Item::Value(Value::Array(all))) = file.get_mut("node") {
        all.push(node.into_inline_table());
        return;
    }
    let all = file.entry("node").or_insert_with(|| Item::ArrayOfTables(ArrayOfTables::new()));
    if let Item::ArrayOfTables(all) = all {
        all.push(node);
    }
}

fn set_keys(file: &mut DocumentMut, name: &str, keys: &str) -> Result<(), String> {
    let keys: DocumentMut = keys
        .parse()
        .map_err(|e| format!("--set needs a line of TOML, such as 'priority = 90':\n{e}"))?;
    let Some(ix) = place(file, name) else { return Ok(()) };
    for node in nodes(file).into_iter().skip(ix).take(1) {
        for (key, item) in keys.iter() {
            // As a value, it also fits into a node that is an inline table.
            node.insert(key, item.clone().into_value().map_or(Item::None, Item::Value));
        }
    }
    Ok(())
}

/// Sets a value, and keeps the comment behind it.
fn set(table: &mut dyn TableLike, key: &str, text: &str) {
    let mut new = Value::from(text);
    if let Some(old) = table.get(key).and_then(Item::as_value) {
        *new.decor_mut() = old.decor().clone();
    }
    table.insert(key, Item::Value(new));
}

/// Groups may have priorities by the names of nodes.
fn rename_priorities(file: &mut DocumentMut, old: &str, new: Option<&str>) {
    for group in tables(file.as_table_mut(), "group") {
        let Some(all) = group.get_mut("priorities").and_then(Item::as_table_like_mut) else {
            continue;
        };
        if new == Some(old) {
            continue;
        }
        if let (Some(priority), Some(new)) = (all.remove(old), new) {
            all.insert(new, priority);
        }
    }
}

/// Checks, hooks, routes and rules may be limited to `nodes`. Those that were only for a removed node
/// go with it.
fn rename_in_lists(table: &mut dyn TableLike, old: &str, new: Option<&str>) {
    let is_old = |name: &Value| name.as_str().is_some_and(|name| name.eq_ignore_ascii_case(old));
    let is_needed = |entry: &dyn TableLike| {
        entry.get("nodes").and_then(Item::as_array).is_none_or(|nodes| !nodes.is_empty())
    };
    for key in ["check", "hook", "routes", "rules"] {
        let entries = tables(table, key).into_iter();
        for nodes in entries.filter_map(|entry| entry.get_mut("nodes")?.as_array_mut()) {
            if nodes.iter().any(is_old) {
                nodes.retain(|name| !is_old(name));
                nodes.extend(new);
                nodes.fmt();
            }
        }
        match table.get_mut(key) {
            Some(Item::ArrayOfTables(all)) => all.retain(|entry| is_needed(entry)),
            Some(Item::Value(Value::Array(all))) => {
                all.retain(|entry| entry.as_inline_table().is_none_or(|entry| is_needed(entry)));
            }
            _ => {}
        }
    }
    for group in tables(table, "group") {
        rename_in_lists(group, old, new);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_only_for_a_removed_node_goes_with_it() {
        let file = "node = [{ name = \"a\" }, { name = \"b\" }]\n\
                    [[group]]\nroutes = [{ to = \"x\", nodes = [\"b\"] }]\n\
                    [[check]]\nnodes = [\"a\", \"b\"]\n[[hook]]\nnodes = [\"b\"]\n";
        let left = Edit::Remove { name: "b".into() }.apply(file).unwrap();
        assert!(left.ends_with("routes = []\n[[check]]\nnodes = [\"a\"]\n"), "{left}");
    }

    #[test]
    fn a_migrated_pair_keeps_its_adverts_and_gets_a_lease_with_its_third_host() {
        let parse = |text: &str| crate::config::parse(text).unwrap();
        let migrated = format!("{FILE}safety = \"vrrp\"\nversion = 2\ninterval = \"1s\"\n");

        let finished = with_lease(&migrated, "3700ms").unwrap();
        assert_eq!(parse(&finished).0.groups, parse(&migrated).0.groups);
        assert_eq!(parse(&finished).1.len(), parse(&migrated).1.len(), "a new warning");
        assert_eq!(with_lease(&finished, "5s").unwrap(), finished);

        let (three, _) = parse(&addition("hap3", "").apply(&finished).unwrap());
        assert!(three.needs_lease() && three.lease.term.as_millis() == 3700);
    }

    const FILE: &str = r#"# The load balancers of the shop.
cluster = { name = "lb", secret = "/etc/vipd/secret" }

[[node]]
name = "hap1"   # rack 1
address = "192.168.34.132"

# Slow disk.
[[node]]
name = "hap2"
address = "192.168.34.133"   # rack 2
fence = { agent = "fence_ipmilan", ip = "10.0.0.12" }

[[group]]
name = "postgres"
vrid = 85
addresses = ["192.168.34.85/24"]   # for clients
priorities = { hap1 = 100, hap2 = 90 }
"#;

    fn edit(edit: &Edit) -> Result<String, String> {
        edit.apply(FILE)
    }

    fn address() -> IpAddr {
        "192.168.34.139".parse().unwrap()
    }

    fn addition(name: &str, keys: &str) -> Edit {
        Edit::Add { name: name.into(), address: address(), keys: keys.into() }
    }

    #[test]
    fn a_node_is_added_with_its_fence_device() {
        let fence = "fence = { agent = \"fence_ipmilan\", ip = \"10.0.0.13\" }\n";
        let new = edit(&addition("hap3", fence)).unwrap();
        assert!(new.contains(&format!("address = \"192.168.34.139\"\n{fence}")), "{new}");
        assert!(edit(&addition("hap3", "fence")).is_err());
    }

    #[test]
    fn a_third_node_is_added_with_a_lease_and_nothing_else_changes() {
        let new = edit(&addition("hap3", "")).unwrap();
        let added = "\n[[node]]\nname = \"hap3\"\naddress = \"192.168.34.139\"\n";
        assert!(new.contains(added), "{new}");
        assert_eq!(new.replace(added, "").replace(", lease = \"3s\"", ""), FILE);
        let why = edit(&addition("hap2", "")).unwrap_err();
        assert!(why.contains("node replace"), "{why}");
    }

    #[test]
    fn a_removed_node_leaves_its_comment_and_its_priority() {
        let new = edit(&Edit::Remove { name: "hap2".into() }).unwrap();
        assert!(!new.contains("hap2") && !new.contains("Slow disk"), "{new}");
        assert!(new.contains("# rack 1") && new.contains("hap1 = 100"), "{new}");
        let why = edit(&Edit::Remove { name: "hap9".into() }).unwrap_err();
        assert!(why.ends_with("it has hap1, hap2"), "{why}");
    }

    #[test]
    fn a_new_machine_gets_the_place_but_not_the_fence_device_of_the_old_one() {
        let replace = |name: &str| Edit::Replace {
            old: "hap2".into(),
            name: name.into(),
            address: address(),
            keys: String::new(),
        };
        let new = edit(&replace("hap4")).unwrap();
        assert!(
            new.contains("name = \"hap4\"\naddress = \"192.168.34.139\"   # rack 2\n"),
            "{new}"
        );
        assert!(new.contains("hap4 = 90") && !new.contains("fence") && !new.contains("hap2"));
        assert!(edit(&replace("hap2")).unwrap().contains("hap2 = 90"));
        assert!(edit(&replace("hap1")).is_err());
    }

    #[test]
    fn nodes_may_be_inline_tables() {
        let file = "node = [{ name = \"a\", address = \"10.0.0.1\" }]\n";
        let new = addition("b", "").apply(file).unwrap();
        let added = r#", { name = "b", address = "192.168.34.139" }]"#;
        assert_eq!(new, file.replace(']', added));
        let both = Edit::Remove { name: "a".into() }.apply(&new).unwrap();
        assert!(!both.contains("10.0.0.1"), "{both}");
    }
}
