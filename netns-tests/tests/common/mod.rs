//! Shared by the tests with real peers: one virtual router, its configuration, and the status of
//! its hosts.

#![allow(dead_code, unused_imports, reason = "each test file uses a part of it")]

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

pub(crate) use netns_tests::cluster::{conditions, wait_condition};
use netns_tests::config::{Config, Group, Node, Safety};
use netns_tests::nspawn::Host as Machine;
use netns_tests::peer::vipd::Vipd;
use netns_tests::{Host, Lab, Result, Stamp, Watch, assert_fast, wait_until};
use serde_json::Value;

pub(crate) const MS: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// Time for a busy machine, added to the limits of the protocol.
pub(crate) const SLACK: Duration = Duration::from_millis(250);

pub(crate) const GROUP: &str = "postgres";
pub(crate) const VRID: u8 = 85;
pub(crate) const VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 85);
pub(crate) const VIP_NET: &str = "192.168.34.85/24";
pub(crate) const VIP6_NET: &str = "fd00:34::85/64";

/// The fixed addresses of host number `n`.
pub(crate) fn v4(n: u8) -> String {
    format!("192.168.34.{n}")
}

pub(crate) fn v6(n: u8) -> String {
    format!("fd00:34::{n}")
}

/// A host with the addresses of number `n`.
pub(crate) fn host(lab: &Lab, name: &str, n: u8) -> Result<Host> {
    lab.host(name, &[&format!("{}/24", v4(n)), &format!("{}/64", v6(n))])
}

/// The configuration of a vipd cluster with one group.
#[derive(Clone, Debug)]
pub(crate) struct File<'a> {
    /// Nodes: name, number, priority.
    pub nodes: &'a [(&'a str, u8, u8)],
    /// Routers with other software: name, address.
    pub routers: &'a [(&'a str, String)],
    /// Virtual addresses.
    pub addresses: &'a [&'a str],
    /// Further keys of the group, as in the file.
    pub keys: String,
}

impl File<'_> {
    pub(crate) fn text(&self) -> String {
        let node = |&(name, n, priority): &(&str, u8, u8)| {
            Node::new(name, &v4(n)).address6(&v6(n)).priority(priority)
        };
        let router = |(name, address): &(&str, String)| {
            format!("{{ name = \"{name}\", address = \"{address}\" }}")
        };
        let routers: Vec<String> = self.routers.iter().map(router).collect();
        let group = Group::new(GROUP, VRID)
            .addresses(self.addresses)
            .safety(Safety::Vrrp)
            .keys(&format!("routers = [{}]", routers.join(", ")))
            .keys(&self.keys);
        Config::new("lb").nodes(self.nodes.iter().map(node)).group(group).text()
    }
}

/// Starts a vipd and waits until it answers.
pub(crate) fn start(host: &Host, file: &str) -> Result<Vipd> {
    let mut vipd = Vipd::start(host, file)?;
    let what = format!("vipd on {} answers", host.name());
    wait_until(&what, 5 * SECOND, || {
        let log = || vipd.process.log();
        let (name, text) = (what.clone(), log());
        if vipd.process.is_running() {
            return Ok(vipd.status().is_ok());
        }
        Err(netns_tests::Error::Answer { what: name, text })
    })?;
    Ok(vipd)
}

/// What `vipctl status` prints on a host with systemd, with single spaces.
pub(crate) fn status_text(machine: &Machine) -> String {
    machine.sh("vipctl status || true").split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Waits until the status has these words.
pub(crate) fn wait_status(machine: &Machine, words: &str) -> Result {
    wait_status_is(machine, words, |status| status.contains(words))
}

/// Waits until the status says OK and Safe, and `vipctl wait` succeeds.
pub(crate) fn wait_ok_and_safe(machine: &Machine) -> Result {
    wait_status_is(machine, "OK and Safe", |status| {
        let has_doubt = ["WARNING", "DOWN", "NOT SAFE"].iter().any(|word| status.contains(word));
        status.starts_with("OK") && status.contains("Safe if") && !has_doubt
    })?;
    machine.sh("vipctl wait");
    Ok(())
}

fn wait_status_is(machine: &Machine, what: &str, is_awaited: impl Fn(&str) -> bool) -> Result {
    let what = format!("a status with {what} on {}", machine.name());
    wait_until(&what, 40 * SECOND, || {
        let text = status_text(machine);
        if is_awaited(&text) {
            return Ok(true);
        }
        Err(netns_tests::Error::Answer { what: what.clone(), text })
    })
    .map(drop)
}

/// Records the addresses of all `hosts`.
pub(crate) fn watch(hosts: &[&Host]) -> Result<Watch> {
    let watch = Watch::new();
    hosts.iter().try_for_each(|host| watch.follow(host))?;
    Ok(watch)
}

/// Asserts that a router has followed an advert with priority 0 instead of waiting for silence.
/// Silence would take more than two intervals from the stop.
#[track_caller]
pub(crate) fn assert_followed_stop(took: Duration, interval: Duration) {
    assert_fast!(took < 2 * interval, "{took:?}");
}

/// The sum of the counter called `name` over the elections and the packets of no group.
pub(crate) fn counter(status: &Value, name: &str) -> u64 {
    let elections = status["groups"][0]["elections"].as_array().cloned().unwrap_or_default();
    let lists = elections.iter().map(|e| &e["counters"]).chain([&status["dropped"]]);
    let rows = lists.filter_map(Value::as_array).flatten();
    rows.filter(|row| row[0] == name).filter_map(|row| row[1].as_u64()).sum()
}

/// The kind of each peer by name, as `vipd` shows it.
pub(crate) fn kinds(vipd: &Vipd) -> Result<Vec<(String, String)>> {
    let status = vipd.status()?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let peers = status["peers"].as_array().cloned().unwrap_or_default();
    Ok(peers.iter().map(|p| (text(&p["name"]), text(&p["kind"]))).collect())
}
