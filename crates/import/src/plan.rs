//! What an import writes, with the place that each part comes from.

use std::collections::BTreeSet;
use std::path::Path;

use toml::Value;
use vipd_data::finding::Step;

use super::notes::Place;

/// Everything that an import writes.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The directory of the new files.
    pub(super) dir: String,
    /// The comment at the top of `vipd.toml`.
    pub(super) comment: String,
    /// Its tables, each with its header, such as `[[node]]`.
    pub(super) tables: Vec<(&'static str, Table)>,
    pub(super) files: Vec<NewFile>,
    pub(super) host_files: Vec<HostFile>,
    pub(super) steps: Vec<Step>,
    /// Whether the groups have plain VRRP only until the migration is finished.
    pub(super) awaits_lease: bool,
}

/// A table of `vipd.toml`.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    pub(super) at: Place,
    /// What the report calls it.
    pub(super) label: String,
    pub(super) comment: &'static str,
    pub(super) keys: Vec<(String, Value)>,
    /// A key with a comment, which is written as it is.
    pub(super) last_line: &'static str,
    /// The keys that have a list of tables.
    pub(super) lists: Vec<(&'static str, Vec<Table>)>,
}

/// A file beside `vipd.toml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewFile {
    /// Its path.
    pub path: String,
    /// What it contains, and for whom.
    pub content: Content,
}

/// The content of a [`NewFile`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// A password that vipd reads on every host.
    Password(Vec<u8>),
    /// A new key for the cluster.
    Key,
    /// A text that a [`Step`] installs. Only root may read it.
    ToInstall(Vec<u8>),
}

/// A file that one host needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFile {
    /// The name of the host.
    pub host: String,
    /// What it is for.
    pub purpose: Purpose,
    /// The script on that host of which it is a copy. It deserves no more trust than that one.
    pub original: Option<String>,
    /// Its content.
    pub text: Vec<u8>,
}

/// What a [`HostFile`] is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The edited copy of a script, which root runs at this path.
    Script(String),
    /// The configuration with which keepalived goes on with LVS.
    Lvs,
}

impl Plan {
    /// Adds a file for one host, and returns the path at which the import writes it.
    pub(super) fn add_host_file(&mut self, name: &str, file: HostFile) -> String {
        let path = self.add_file(name, Content::ToInstall(file.text.clone()));
        self.host_files.push(file);
        path
    }

    /// Adds a file, and returns its path.
    pub(super) fn add_file(&mut self, name: &str, content: Content) -> String {
        let path = Path::new(&self.dir).join(name).display().to_string();
        self.files.push(NewFile { path: path.clone(), content });
        path
    }

    pub(super) fn add_step(&mut self, text: String, commands: &[&str]) {
        let commands = commands.iter().map(|&command| command.to_owned()).collect();
        self.steps.push(Step { text, commands });
    }
}

impl Table {
    pub(super) fn new(at: &Place, label: impl Into<String>) -> Self {
        Self { at: at.clone(), label: label.into(), ..Self::default() }
    }

    /// Sets a key, or replaces its value.
    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        match self.keys.iter_mut().find(|(name, _)| name == key) {
            Some((_, known)) => *known = value.into(),
            None => self.keys.push((key.to_owned(), value.into())),
        }
    }

    pub(super) fn set_some(&mut self, key: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.set(key, value);
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        self.keys.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str()
    }

    /// Limits it to some `groups` or `nodes`, unless these are all.
    pub(super) fn limit(&mut self, key: &str, names: Vec<&str>, all: usize) {
        if names.len() < all {
            self.set(key, names);
        }
    }
}

/// Gives out names that vipd accepts, each once.
#[derive(Debug, Default)]
pub(super) struct Names(BTreeSet<String>);

impl Names {
    pub(super) fn like(&mut self, wanted: &str) -> String {
        let valid = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '-' };
        let base: String = wanted.chars().take(56).map(valid).collect();
        let base = if base.is_empty() { "unnamed".to_owned() } else { base };
        // Numbers below 100 are tried in turn, which is quick enough and reads better.
        let numbers = (2..100).chain(self.0.len()..);
        let mut all = std::iter::once(base.clone()).chain(numbers.map(|n| format!("{base}-{n}")));
        all.find(|name| self.0.insert(name.clone())).unwrap_or_default()
    }
}

/// Formats milliseconds as a time of `vipd.toml`.
pub(super) fn time(ms: u64) -> String {
    if ms.is_multiple_of(1000) { format!("{}s", ms / 1000) } else { format!("{ms}ms") }
}

/// What the report says about the command of [`ban`].
pub(super) const END_OF_BAN: &str = "The ban ends after 366 days, so repeat it before then";

/// The command that keeps a group away from a node for as long as a ban can last.
pub(super) fn ban(group: &str, node: &str) -> String {
    format!("vipctl ban {group} {} --for 366d", quoted(node))
}

/// Quotes a word for a command that the operator pastes into a shell.
pub(super) fn quoted(word: &str) -> String {
    shlex::try_quote(word).unwrap_or_default().into_owned()
}
