//! Builds configuration files for vipd.
//!
//! A key that is not set is left out, so vipd uses its default. The groups come last: keys that a
//! test appends to the text belong to the last group, unless there are [`Config::tables`].

use std::fmt::{self, Debug, Display, Formatter};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A whole file.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Config {
    name: String,
    /// The file with the key of the cluster.
    pub secret: Option<PathBuf>,
    port: Option<u16>,
    lease: Option<Duration>,
    queue_time: Option<Duration>,
    voter_timeout: Option<Duration>,
    voters: Option<&'static str>,
    /// The nodes. Without priorities, the first one is preferred.
    pub nodes: Vec<Node>,
    witnesses: Vec<Node>,
    /// The groups.
    pub groups: Vec<Group>,
    tables: String,
}

impl Config {
    /// A cluster without hosts and groups.
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// The cluster `lb` with the first `count` nodes of [`Node::numbered`].
    pub fn with_nodes(count: usize) -> Self {
        Self::new("lb").nodes((0..count).map(Node::numbered))
    }

    /// The nodes `hap1` and `hap2` with one group, and without a key.
    pub fn pair(group: Group) -> Self {
        Self::with_nodes(2).group(group)
    }

    /// Renames the cluster.
    pub fn name(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    /// Sets `secret`.
    pub fn secret(mut self, file: impl AsRef<Path>) -> Self {
        self.secret = Some(file.as_ref().to_owned());
        self
    }

    /// Sets `port`.
    pub fn port(mut self, port: u16) -> Self {
        self.port = Some(port);
        self
    }

    /// Sets `lease`, or leaves it out for `None`.
    pub fn lease(mut self, lease: impl Into<Option<Duration>>) -> Self {
        self.lease = lease.into();
        self
    }

    /// Sets `queue-time`.
    pub fn queue_time(mut self, time: Duration) -> Self {
        self.queue_time = Some(time);
        self
    }

    /// Sets `voter-timeout`, or leaves it out for `None`.
    pub fn voter_timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.voter_timeout = timeout.into();
        self
    }

    /// Lets silent hosts keep their votes.
    pub fn fixed_voters(mut self) -> Self {
        self.voters = Some("fixed");
        self
    }

    /// Adds a node.
    pub fn node(mut self, node: Node) -> Self {
        self.nodes.push(node);
        self
    }

    /// Adds several nodes.
    pub fn nodes(mut self, nodes: impl IntoIterator<Item = Node>) -> Self {
        self.nodes.extend(nodes);
        self
    }

    /// Adds a witness.
    pub fn witness(mut self, witness: Node) -> Self {
        self.witnesses.push(witness);
        self
    }

    /// Adds a group.
    pub fn group(mut self, group: Group) -> Self {
        self.groups.push(group);
        self
    }

    /// Adds several groups.
    pub fn groups(mut self, groups: impl IntoIterator<Item = Group>) -> Self {
        self.groups.extend(groups);
        self
    }

    /// Changes each node. `change` also gets its position, from 0.
    pub fn map_nodes(mut self, change: impl Fn(usize, Node) -> Node) -> Self {
        self.nodes = self.nodes.into_iter().enumerate().map(|(n, node)| change(n, node)).collect();
        self
    }

    /// Changes each group.
    pub fn map_groups(mut self, change: impl Fn(Group) -> Group) -> Self {
        self.groups = self.groups.into_iter().map(change).collect();
        self
    }

    /// Sets `safety` in each group, or leaves it out for `None`.
    pub fn safety(self, safety: impl Into<Option<Safety>>) -> Self {
        let safety = safety.into();
        self.map_groups(|group| Group { safety, ..group })
    }

    /// Adds other tables in TOML, such as checks and hooks.
    pub fn tables(mut self, toml: &str) -> Self {
        push_lines(&mut self.tables, toml);
        self
    }

    /// The text of the file.
    pub fn text(&self) -> String {
        self.to_string()
    }

    /// Unless a test says otherwise, a group without a lease has the times of `vipctl init --fast`.
    fn with_interval(&self, group: &Group) -> Group {
        let has_majority = self.nodes.len() + self.witnesses.len() >= 3;
        let has_lease = group.safety.map_or(has_majority, |safety| safety != Safety::Vrrp);

        let mut own_keys = group.keys.lines().take_while(|line| !line.starts_with('['));
        let sets_time = own_keys.any(|line| line.starts_with("interval") || line == "version = 2");
        let is_fast = group.vrid.is_some() && !has_lease && !sets_time;
        let fast = is_fast.then_some(Duration::from_millis(100));
        Group { interval: group.interval.or(fast), ..group.clone() }
    }
}

/// A text of [`Config`] without the `interval` that it gives a group by itself, so that a test can append one.
pub fn without_interval(text: &str) -> String {
    text.replacen("interval = \"100ms\"\n", "", 1)
}

impl Display for Config {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "[cluster]\nname = {:?}", self.name)?;
        write_key(f, "secret", self.secret.as_ref())?;
        write_key(f, "port", self.port)?;
        write_key(f, "lease", self.lease.map(millis))?;
        write_key(f, "queue-time", self.queue_time.map(millis))?;
        write_key(f, "voter-timeout", self.voter_timeout.map(millis))?;
        write_key(f, "voters", self.voters)?;
        for node in &self.nodes {
            write!(f, "\n[[node]]\n{node}")?;
        }
        for witness in &self.witnesses {
            write!(f, "\n[[witness]]\n{witness}")?;
        }
        for group in &self.groups {
            write!(f, "\n{}", self.with_interval(group))?;
        }
        f.write_str(&self.tables)
    }
}

/// A node or a witness.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Node {
    name: String,
    address: String,
    address6: Option<String>,
    path: Option<String>,
    priority: Option<u8>,
    keys: String,
}

impl Node {
    /// A host with its own fixed address.
    pub fn new(name: &str, address: &str) -> Self {
        Self { name: name.to_owned(), address: address.to_owned(), ..Self::default() }
    }

    /// Host number `n` of most labs. Number 0 is `hap1` at 192.168.34.132.
    pub fn numbered(n: usize) -> Self {
        Self::new(&format!("hap{}", n + 1), &format!("192.168.34.{}", 132 + n))
    }

    /// Replaces its address.
    pub fn address(mut self, address: &str) -> Self {
        address.clone_into(&mut self.address);
        self
    }

    /// Sets `address6`.
    pub fn address6(mut self, address: &str) -> Self {
        self.address6 = Some(address.to_owned());
        self
    }

    /// Sets `paths` to one address.
    pub fn path(mut self, address: &str) -> Self {
        self.path = Some(address.to_owned());
        self
    }

    /// Sets `priority`.
    pub fn priority(mut self, priority: u8) -> Self {
        self.priority = Some(priority);
        self
    }

    /// Adds `fence`. `device` is an inline table of TOML, or a list of them.
    pub fn fence(self, device: &str) -> Self {
        self.keys(&format!("fence = {device}"))
    }

    /// Adds other keys in TOML.
    pub fn keys(mut self, toml: &str) -> Self {
        push_lines(&mut self.keys, toml);
        self
    }
}

impl Display for Node {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "name = {:?}\naddress = {:?}", self.name, self.address)?;
        write_key(f, "address6", self.address6.as_ref())?;
        write_key(f, "paths", self.path.as_ref().map(|path| [path]))?;
        write_key(f, "priority", self.priority)?;
        f.write_str(&self.keys)
    }
}

/// A group of virtual addresses.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Group {
    name: String,
    vrid: Option<u8>,
    /// The virtual addresses.
    pub addresses: Vec<Address>,
    /// The interface of its adverts.
    pub interface: Option<String>,
    safety: Option<Safety>,
    interval: Option<Duration>,
    preempt: Option<bool>,
    sync: Option<String>,
    keys: String,
}

impl Group {
    /// A group without addresses. Only groups with BGP or in a cloud need no `vrid`.
    pub fn new(name: &str, vrid: impl Into<Option<u8>>) -> Self {
        Self { name: name.to_owned(), vrid: vrid.into(), ..Self::default() }
    }

    /// A group with the address 192.168.34.`vrid`/24.
    pub fn numbered(name: &str, vrid: u8) -> Self {
        Self::new(name, vrid).address(format!("192.168.34.{vrid}/24"))
    }

    /// The group of most tests: `postgres`, with the VRID 85 and the address 192.168.34.85/24.
    pub fn postgres() -> Self {
        Self::numbered("postgres", 85)
    }

    /// Adds an address.
    pub fn address(mut self, address: impl Into<Address>) -> Self {
        self.addresses.push(address.into());
        self
    }

    /// Adds several addresses.
    pub fn addresses(mut self, addresses: impl IntoIterator<Item = impl Into<Address>>) -> Self {
        self.addresses.extend(addresses.into_iter().map(Into::into));
        self
    }

    /// Sets `interface`.
    pub fn interface(mut self, name: &str) -> Self {
        self.interface = Some(name.to_owned());
        self
    }

    /// Sets `safety`.
    pub fn safety(mut self, safety: Safety) -> Self {
        self.safety = Some(safety);
        self
    }

    /// Sets `interval`.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = Some(interval);
        self
    }

    /// Sets `preempt`.
    pub fn preempt(mut self, preempt: bool) -> Self {
        self.preempt = Some(preempt);
        self
    }

    /// Sets `sync`.
    pub fn sync(mut self, name: &str) -> Self {
        self.sync = Some(name.to_owned());
        self
    }

    /// Adds other keys in TOML. They come last, so they may end with tables such as `[group.proxy]`.
    pub fn keys(mut self, toml: &str) -> Self {
        push_lines(&mut self.keys, toml);
        self
    }
}

impl Display for Group {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "[[group]]\nname = {:?}", self.name)?;
        write_key(f, "vrid", self.vrid)?;
        if !self.addresses.is_empty() {
            let addresses: Vec<_> = self.addresses.iter().map(Address::to_string).collect();
            writeln!(f, "addresses = [{}]", addresses.join(", "))?;
        }
        write_key(f, "interface", self.interface.as_ref())?;
        write_key(f, "safety", self.safety.map(Safety::name))?;
        write_key(f, "interval", self.interval.map(millis))?;
        write_key(f, "preempt", self.preempt)?;
        write_key(f, "sync", self.sync.as_ref())?;
        f.write_str(&self.keys)
    }
}

/// A virtual address, made from a text such as `192.168.34.85/24`.
#[derive(Clone, Debug)]
#[must_use]
pub struct Address {
    with_prefix: String,
    options: Vec<String>,
}

impl Address {
    /// Sets `interface`.
    pub fn interface(mut self, name: &str) -> Self {
        self.options.push(format!("interface = {name:?}"));
        self
    }

    /// Sets `label`.
    pub fn label(mut self, label: &str) -> Self {
        self.options.push(format!("label = {label:?}"));
        self
    }

    /// Sets `preferred`.
    pub fn preferred(mut self) -> Self {
        self.options.push("preferred = true".to_owned());
        self
    }
}

impl<T: AsRef<str>> From<T> for Address {
    fn from(text: T) -> Self {
        Self { with_prefix: text.as_ref().to_owned(), options: Vec::new() }
    }
}

impl Display for Address {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.options.is_empty() {
            return write!(f, "{:?}", self.with_prefix);
        }
        write!(f, "{{ address = {:?}, {} }}", self.with_prefix, self.options.join(", "))
    }
}

/// What keeps two hosts from serving a group at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Safety {
    /// Only the adverts of VRRP.
    Vrrp,
    /// A lease from the majority.
    Lease,
    /// A lease, and a lost holder is fenced first.
    LeaseFence,
}

impl Safety {
    /// The value in the file.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Vrrp => "vrrp",
            Self::Lease => "lease",
            Self::LeaseFence => "lease+fence",
        }
    }
}

/// Rust prints the numbers, plain texts and lists of the lab as TOML does.
fn write_key(f: &mut Formatter<'_>, key: &str, value: Option<impl Debug>) -> fmt::Result {
    match value {
        Some(value) => writeln!(f, "{key} = {value:?}"),
        None => Ok(()),
    }
}

fn millis(time: Duration) -> String {
    format!("{}ms", time.as_millis())
}

fn push_lines(text: &mut String, lines: &str) {
    for line in lines.lines() {
        text.push_str(line);
        text.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Some tests edit this text as an operator would.
    #[test]
    fn a_file_has_only_the_keys_that_were_set_and_ends_with_its_group() {
        let config = Config::with_nodes(1)
            .secret("/key")
            .lease(Duration::from_secs(1))
            .group(Group::postgres().keys("restore-limit = 3").interface("eth0"))
            .witness(Node::numbered(1).path("10.0.0.2"))
            .safety(Safety::Lease);
        let expected = r#"[cluster]
name = "lb"
secret = "/key"
lease = "1000ms"

[[node]]
name = "hap1"
address = "192.168.34.132"

[[witness]]
name = "hap2"
address = "192.168.34.133"
paths = ["10.0.0.2"]

[[group]]
name = "postgres"
vrid = 85
addresses = ["192.168.34.85/24"]
interface = "eth0"
safety = "lease"
restore-limit = 3
"#;
        assert_eq!(config.text(), expected);
    }
}
