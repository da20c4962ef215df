//! Lists what a new file changes, key by key. This is the answer to a reload.
//!
//! It compares the values in force of all declared keys, so a new key needs no code here.

use std::collections::BTreeSet;
use std::fmt;

use super::form::{BODY, Form, WORD};
use super::sections::FILE;
use super::table::{Key, Kind, Table};
use super::value::Setting;
use super::{Address, Config, Group};

/// The keys that [`Report::group`] reports entry by entry.
const BY_ENTRY: [&str; 5] = ["priority", "priorities", "addresses", "routes", "rules"];

/// One difference between two files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The group that it concerns; `None` for the other tables.
    pub group: Option<String>,
    /// The key with its values, or what was added or removed.
    pub text: String,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(group) = &self.group {
            write!(f, "{group}: ")?;
        }
        f.write_str(&self.text)
    }
}

/// Lists the changes in `new`; empty if every key has the same value as in `old`.
pub fn changes(old: &Config, new: &Config) -> Vec<Change> {
    let mut report = Report { old, new, all: Vec::new(), group: None };
    for (key, was, is) in pairs(&FILE, &old.settings, &new.settings) {
        if let Kind::Tables { of, .. } = key.kind {
            report.named(key.name, of, was.entries(), is.entries());
        } else {
            report.key("", key, was, is);
        }
    }
    report.all
}

impl Setting {
    fn entries(&self) -> &[Self] {
        if let Self::List(all) = self { all } else { &[] }
    }

    fn text(&self) -> &str {
        if let Self::Text(text) = self { text } else { "none" }
    }

    /// The name of a node, a witness, a group, a check or a hook, which is its first key.
    fn name(&self) -> &str {
        self.entries().first().map_or("", Self::text)
    }
}

/// Each key of a table with its old and its new value.
fn pairs<'a>(
    table: &'a Table,
    old: &'a Setting,
    new: &'a Setting,
) -> impl Iterator<Item = (&'a Key, &'a Setting, &'a Setting)> {
    table.keys.iter().zip(old.entries()).zip(new.entries()).map(|((key, old), new)| (key, old, new))
}

/// Whether the values of a key are shown. Lists are long, and free text or a URL may be secret.
fn is_shown(kind: &Kind) -> bool {
    let is_free_text = |form: &Form| [&WORD, &BODY].iter().any(|free| std::ptr::eq(form, *free));
    matches!(kind, Kind::Bool | Kind::Int { .. } | Kind::Time { .. } | Kind::Choice(_))
        || matches!(kind, Kind::Text(form) if !form.hide && !is_free_text(form))
}

struct Report<'a> {
    old: &'a Config,
    new: &'a Config,
    all: Vec<Change>,
    /// The group that is being compared.
    group: Option<&'a str>,
}

impl<'a> Report<'a> {
    fn push(&mut self, text: String) {
        self.all.push(Change { group: self.group.map(str::to_owned), text });
    }

    fn table(&mut self, prefix: &str, table: &Table, old: &Setting, new: &Setting) {
        for (key, old, new) in pairs(table, old, new) {
            self.key(prefix, key, old, new);
        }
    }

    fn key(&mut self, prefix: &str, key: &Key, old: &Setting, new: &Setting) {
        let Key { name, kind, .. } = key;
        if BY_ENTRY.contains(name) || old == new {
            return;
        }
        if let (Kind::Table(table), Setting::List(_), Setting::List(_)) = (kind, old, new) {
            self.table(&format!("{prefix}{name}."), table, old, new);
        } else if is_shown(kind) {
            self.push(format!("{prefix}{name} {} -> {}", old.text(), new.text()));
        } else {
            self.push(format!("{prefix}{name} changed"));
        }
    }

    /// Compares tables with names: which were added, changed or removed, and their order.
    fn named(&mut self, kind: &str, table: &Table, old: &[Setting], new: &'a [Setting]) {
        for is in new {
            let name = is.name();
            match old.iter().find(|was| was.name() == name) {
                None => self.push(format!("+ {kind} {name}")),
                Some(was) if kind == "group" => {
                    self.group = Some(name);
                    self.table("", table, was, is);
                    self.group(name);
                    self.group = None;
                }
                Some(was) => self.table(&format!("{kind} {name}: "), table, was, is),
            }
        }
        let place = |was: &Setting| new.iter().position(|is| is.name() == was.name());
        for was in old.iter().filter(|was| place(was).is_none()) {
            self.push(format!("- {kind} {}", was.name()));
        }
        if !old.iter().filter_map(place).is_sorted() {
            self.push(format!("the order of the {kind} tables changed"));
        }
    }

    fn group(&mut self, name: &str) {
        let find = |config: &'a Config| config.groups.iter().find(|group| group.name == name);
        let (Some(old), Some(new)) = (find(self.old), find(self.new)) else { return };
        for (node, is) in self.new.nodes.iter().zip(&new.priorities) {
            let mut before = self.old.nodes.iter().zip(&old.priorities);
            if let Some((_, was)) = before.find(|(n, was)| n.name == node.name && *was != is) {
                self.push(format!("priority of {} {was} -> {is}", node.name));
            }
        }
        self.only_in('+', new, old);
        self.only_in('-', old, new);
    }

    /// Lists the addresses, routes and rules that `other` lacks.
    fn only_in(&mut self, sign: char, group: &Group, other: &Group) {
        // There can be tens of thousands of addresses, and the lease must be renewed meanwhile.
        let known: BTreeSet<&Address> = other.addresses.iter().collect();
        for a in group.addresses.iter().filter(|a| !a.derived && !known.contains(a)) {
            self.push(format!("{sign} address {}/{}", a.ip, a.prefix));
        }
        for route in group.routes.iter().filter(|route| !other.routes.contains(route)) {
            self.push(format!("{sign} route {route}"));
        }
        for rule in group.rules.iter().filter(|rule| !other.rules.contains(rule)) {
            self.push(format!("{sign} {rule}"));
        }
    }
}
