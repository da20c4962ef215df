//! A cluster of two nodes with a client, and the events and conditions of a daemon.

use std::process::Output;
use std::time::Duration;

use serde_json::Value;

use crate::clock::{Stamp, wait_until};
use crate::config::Config;
use crate::peer::vipd::Vipd;
use crate::{Error, Host, Lab, Result, Watch};

/// The two hosts of [`Config::pair`] and a client, all with IPv4 and IPv6 addresses.
#[derive(Debug)]
pub struct Cluster {
    /// Records which host has which address.
    pub watch: Watch,
    /// The preferred host.
    pub hap1: Host,
    /// The other host.
    pub hap2: Host,
    /// A client on the same link.
    pub client: Host,
    /// The network; dropped last.
    pub lab: Lab,
}

impl Cluster {
    /// Makes the hosts without daemons, and records their addresses.
    pub fn new(label: &str) -> Result<Self> {
        let lab = Lab::new(label)?;
        let hap1 = lab.host("hap1", &["192.168.34.132/24", "fd00:34::132/64"])?;
        let hap2 = lab.host("hap2", &["192.168.34.133/24", "fd00:34::133/64"])?;
        let client = lab.host("client", &["192.168.34.200/24", "fd00:34::200/64"])?;
        let watch = Watch::new();
        watch.follow(&hap1)?;
        watch.follow(&hap2)?;
        Ok(Self { watch, hap1, hap2, client, lab })
    }

    /// Starts both daemons, and waits until `hap1` is Active and `hap2` is Backup in `group`.
    pub fn start(&self, config: &Config, group: &str) -> Result<(Vipd, Vipd)> {
        let config = config.text();
        let within = Duration::from_secs(5);
        let mut one = Vipd::start(&self.hap1, &config)?;
        one.wait_role(group, "active", within)?;
        let mut two = Vipd::start(&self.hap2, &config)?;
        two.wait_role(group, "backup", within)?;
        Ok((one, two))
    }
}

/// An event of a daemon, as in `vipctl events`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// `active`, `address-restored`, ...
    pub kind: String,
    /// The description.
    pub text: String,
}

/// All events of a daemon since it started.
pub fn events(vipd: &Vipd) -> Result<Vec<Event>> {
    let output = vipd.ctl(&["events", "--json", "--limit", "4096"])?;
    let text = String::from_utf8_lossy(&output.stdout);
    let event = |line: &str| -> Option<Event> {
        let value: Value = serde_json::from_str(line).ok()?;
        let field = |name: &str| value[name].as_str().map(str::to_owned);
        Some(Event { kind: field("kind")?, text: field("text")? })
    };
    let bad = || Error::Answer { what: "vipctl events --json".to_owned(), text: printed(&output) };
    text.lines().map(|line| event(line).ok_or_else(bad)).collect()
}

/// Waits for an event of `kind` whose text contains `part`.
pub fn wait_event(vipd: &Vipd, kind: &str, part: &str, within: Duration) -> Result<Stamp> {
    let what = format!("an event {kind} about {part:?}");
    wait_until(&what, within, || {
        Ok(events(vipd)?.iter().any(|e| e.kind == kind && e.text.contains(part)))
    })
}

/// The names of the conditions of a daemon and its first group.
pub fn conditions(vipd: &Vipd) -> Result<Vec<String>> {
    let status = vipd.status()?;
    let all = [&status["conditions"], &status["groups"][0]["conditions"]];
    let all = all.into_iter().filter_map(Value::as_array).flatten();
    Ok(all.filter_map(|c| c["name"].as_str().map(str::to_owned)).collect())
}

/// Waits until a daemon reports the condition `name`.
pub fn wait_condition(vipd: &Vipd, name: &str, within: Duration) -> Result<Stamp> {
    wait_until(&format!("the condition {name}"), within, || {
        Ok(conditions(vipd)?.iter().any(|is| is == name))
    })
    .inspect_err(|_| eprintln!("{:#}", vipd.status().unwrap_or_default()))
}

/// The result of `vipctl audit --json` for the traces of these nodes. It runs on `client`.
pub fn audit(client: &Host, nodes: &[Host]) -> Result<Value> {
    let dirs: Vec<_> = nodes.iter().map(|n| n.dir().join("state").display().to_string()).collect();
    let words: Vec<_> =
        ["audit", "--json"].into_iter().chain(dirs.iter().map(String::as_str)).collect();
    let output = crate::peer::vipd::ctl(client, client.dir(), &words)?;
    serde_json::from_slice(&output.stdout)
        .map_err(|_| Error::Answer { what: "vipctl audit".to_owned(), text: printed(&output) })
}

/// Everything that a program printed.
pub fn printed(output: &Output) -> String {
    [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat()
}
