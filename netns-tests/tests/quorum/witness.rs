//! Two nodes and a witness, on real kernels.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::Output;
use std::time::Duration;

use netns_tests::config::{Config, Group, Node};
use netns_tests::peer::vipd::{Vipd, Witness};
use netns_tests::three_nodes::DEFAULT_LEASE;
use netns_tests::{Host, Lab, Result, Stamp, Watch, pause, wait_until};
use serde_json::Value;

const VIPS: [&str; 2] = ["192.168.34.85", "192.168.34.86"];
const MORE: &str = "192.168.34.90";
const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
const SECOND: Duration = Duration::from_secs(1);

fn vip(n: usize) -> IpAddr {
    VIPS[n].parse().expect("an address")
}

/// Cluster `n` of the lab: two nodes at `first` and the address after it, and the witness.
fn config(lab: &Lab, n: u8, names: [&str; 2], first: u8) -> Config {
    use std::os::unix::fs::PermissionsExt as _;
    let secret = lab.dir().join("secret");
    std::fs::write(&secret, KEY).expect("the lab has a directory");
    std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o600))
        .expect("a mode can be set");
    Config::new(&format!("lb{n}"))
        .secret(secret)
        .port(8600 + u16::from(n))
        .lease(DEFAULT_LEASE)
        .node(Node::new(names[0], &format!("192.168.34.{first}")))
        .node(Node::new(names[1], &format!("192.168.34.{}", first + 1)))
        .witness(Node::new("tie", "192.168.34.140"))
        .group(Group::new("postgres", 85 + n).address(format!("{}/24", VIPS[usize::from(n)])))
}

struct Site {
    lab: Lab,
    watch: Watch,
    tie: Host,
    hosts: Vec<Host>,
    vipds: Vec<Vipd>,
    config: String,
}

/// Two running nodes, and the host of the witness, which does not run yet.
fn site(label: &str) -> Result<Site> {
    site_with(label, DEFAULT_LEASE)
}

fn site_with(label: &str, lease: Duration) -> Result<Site> {
    let lab = Lab::new(label)?;
    let config = config(&lab, 0, ["hap1", "hap2"], 132).lease(lease).text();
    let watch = Watch::new();
    let mut hosts = Vec::new();
    for (name, address) in [("hap1", 132), ("hap2", 133)] {
        let host = lab.host(name, &[&format!("192.168.34.{address}/24")])?;
        watch.follow(&host)?;
        hosts.push(host);
    }
    let tie = lab.host("tie", &["192.168.34.140/24"])?;
    let vipds = hosts.iter().map(|h| Vipd::start(h, &config)).collect::<Result<_>>()?;
    Ok(Site { lab, watch, tie, hosts, vipds, config })
}

/// Waits until one of `hosts` holds the address of cluster `n`, and returns it.
fn holder(watch: &Watch, n: usize, hosts: &[Host]) -> Result<Host> {
    let mut found = None;
    wait_until("a holder", 5 * SECOND, || {
        let names = watch.holders_now(vip(n));
        found = hosts.iter().find(|h| names.contains(h.name())).cloned();
        Ok(found.is_some())
    })?;
    Ok(found.expect("waited for"))
}

#[test]
fn with_a_witness_the_second_node_replaces_a_dead_holder() -> Result {
    let site = site("witness")?;
    let witness = Witness::start(&site.tie, &[&site.config])?;
    let first = holder(&site.watch, 0, &site.hosts)?;
    let held = || Ok(witness.status()?["groups"][0]["lease"]["holder"] == first.name());
    wait_until("the witness knows the holder", 2 * SECOND, held)?;
    let status = witness.status()?;
    assert_eq!(status["node"], "tie", "{status}");
    assert_eq!(status["voting"]["settled"], true, "{status}");

    // Without the witness nothing changes: two of three are a majority.
    let before = site.watch.events().len();
    witness.process.kill()?;
    pause(SECOND);
    assert_eq!(site.watch.events().len(), before, "an address moved as the witness died");

    let mut witness = Witness::start(&site.tie, &[&site.config])?;
    let votes = || Ok(witness.status().is_ok_and(|s| s["voting"]["settled"] == true));
    wait_until("the witness votes again", 2 * SECOND, votes)?;
    pause(SECOND);
    assert!(witness.process.is_running(), "{}", witness.process.log());
    let at = first.power_loss()?;
    let took = site.watch.wait_event(vip(0), true, at, 2 * SECOND)?;
    println!("power loss of the holder, outage: {:?}", took.at.since(at));
    assert_ne!(holder(&site.watch, 0, &site.hosts)?.name(), first.name());

    // One of three voters may not hold the address.
    let at = Stamp::now();
    witness.process.kill()?;
    let gone = site.watch.wait_event(vip(0), false, at, 2 * SECOND)?;
    println!("witness lost as well, given up after: {:?}", gone.at.since(at));
    pause(SECOND);
    assert!(site.watch.holders_now(vip(0)).is_empty());

    let at = Stamp::now();
    let mut witness = Witness::start(&site.tie, &[&site.config])?;
    let back = site.watch.wait_event(vip(0), true, at, 5 * SECOND)?;
    println!("witness back, held again after: {:?}", back.at.since(at));
    assert_eq!(site.watch.two_holders(vip(0)), []);
    witness.process.term()?;
    let ended = witness.process.wait(SECOND)?;
    assert!(ended.success(), "{ended}: {}", witness.process.log());
    assert!(site.lab.dir().exists());
    Ok(())
}

/// The nodes hold a new group even before the witness has the configuration.
#[test]
fn a_witness_accepts_a_changed_configuration() -> Result {
    let site = site("witness3")?;
    let witness = Witness::start(&site.tie, &[&site.config])?;
    holder(&site.watch, 0, &site.hosts)?;
    assert_eq!(witness.status()?["groups"][0]["role"], "votes-only");
    let group = Group::new("more", 99).address(format!("{MORE}/24"));
    let more = format!("{}\n{group}", site.config);
    for (host, vipd) in site.hosts.iter().zip(&site.vipds) {
        host.write("vipd/vipd.toml", &more)?;
        let reload = vipd.ctl(&["reload"])?;
        assert!(reload.status.success(), "{reload:?}");
    }
    let more_ip: IpAddr = MORE.parse().expect("an address");
    wait_until("the new group is held", 5 * SECOND, || {
        Ok(site.watch.holders_now(more_ip).len() == 1)
    })?;
    site.tie.write("witness/0.toml", &more)?;
    let reload = witness.ctl(&["reload"])?;
    assert!(reload.status.success(), "{reload:?}");
    let status = witness.status()?;
    assert_eq!(status["groups"][1]["name"], "more", "{status}");
    assert_eq!(status["voting"]["settled"], true, "{status}");

    // A bad configuration changes nothing.
    site.tie.write("witness/0.toml", "[cluster]\n")?;
    assert!(!witness.ctl(&["reload"])?.status.success());
    assert_eq!(witness.status()?["groups"][1]["name"], "more");
    Ok(())
}

#[test]
fn a_witness_uses_a_file_that_is_repaired_and_reloaded() -> Result {
    let site = site("witness4")?;
    let witness = Witness::start(&site.tie, &[&site.config, "[cluster\n"])?;
    holder(&site.watch, 0, &site.hosts)?;
    site.tie.write("witness/1.toml", &config(&site.lab, 1, ["app1", "app2"], 150).text())?;
    witness.ctl(&["reload"])?;
    wait_until("the witness votes in both clusters", 20 * SECOND, || {
        Ok(witness.status().is_ok_and(|status| status["further"][0]["cluster"] == "lb1"))
    })?;
    Ok(())
}

/// The witness's own file does not have the new node.
#[test]
fn a_node_that_replaced_a_dead_one_takes_over_with_the_vote_of_the_witness() -> Result {
    let mut site = site("witness5")?;
    let mut witness = Witness::start(&site.tie, &[&site.config])?;
    let name = holder(&site.watch, 0, &site.hosts)?.name().to_owned();
    let old = usize::from(site.hosts[1].name() == name);
    let (dead, ip) = (site.hosts[1 - old].clone(), format!("192.168.34.{}", 133 - old));
    dead.power_loss()?;
    let file = site.config.replace(dead.name(), "new").replace(&ip, "192.168.34.139");
    let new = site.lab.host("new", &["192.168.34.139/24"])?;
    site.watch.follow(&new)?;
    let vipd = Vipd::start(&new, &file)?;
    let path = site.hosts[old].write("new.toml", &file)?;
    let applied = site.vipds[old].ctl(&["apply", "--yes", &path.to_string_lossy()])?;
    assert!(applied.status.success(), "{applied:?}");
    wait_until("a spare host", 20 * SECOND, || Ok(vipd.status()?["groups"][0]["may-fail"] == 1))?;

    // Its next run has no node left to ask, and knows the new one all the same.
    witness.process.kill()?;
    let at = site.hosts[old].power_loss()?;
    site.vipds.clear();
    witness = Witness::start(&site.tie, &[&site.config])?;
    assert_eq!(site.watch.wait_event(vip(0), true, at, 20 * SECOND)?.host, "new");
    drop(witness);
    Ok(())
}

#[test]
fn a_witness_is_listed_with_its_file_and_reports_its_removal() -> Result {
    let site = site("witness7")?;
    let witness = Witness::start(&site.tie, &[&site.config])?;
    let json = |output: Result<Output>| -> Result<Value> {
        Ok(serde_json::from_slice(&output?.stdout).unwrap_or_default())
    };
    let states = |of: &Value| -> BTreeSet<String> {
        let hosts = of["hosts"].as_array().into_iter().flatten();
        hosts.filter_map(|host| Some(host["state"].as_str()?.to_owned())).collect()
    };
    let wait_states = |ctl: &dyn Fn() -> Result<Output>, expected: &[&str]| {
        wait_until("the states of the hosts", 20 * SECOND, || {
            Ok(states(&json(ctl())?).iter().eq(expected))
        })
    };
    let on_witness = || witness.ctl(&["status", "--json"]);
    wait_states(&on_witness, &["ready", "serves", "votes"])?;
    let files = json(site.vipds[0].ctl(&["config", "--json"]))?;
    assert!(files["hosts"][2]["name"] == "tie" && files["hosts"][2]["state"] == "same", "{files}");

    let apply = |file: &str| {
        let path = site.hosts[0].write("new.toml", file)?;
        json(site.vipds[0].ctl(&["apply", "--yes", "--json", &path.to_string_lossy()]))
    };
    let entry = "[[witness]]\nname = \"tie\"\naddress = \"192.168.34.140\"\n";
    let report = apply(&site.config.replace(entry, ""))?;
    assert_eq!(report["hosts"][2]["state"], "witness", "{report}");
    wait_until("the removal", 20 * SECOND, || {
        Ok(json(on_witness())?["problems"][0]["name"] == "witness-removed")
    })?;
    // With plain VRRP, each node knows that the other one is there.
    for vipd in &site.vipds {
        wait_states(&|| vipd.ctl(&["status", "--json"]), &["ready", "serves"])?;
    }
    apply(&site.config)?;
    wait_states(&on_witness, &["ready", "serves", "votes"])?;
    assert_eq!(site.watch.two_holders(vip(0)), []);
    Ok(())
}

#[test]
fn the_holder_gets_a_longer_lease_before_a_witness_that_it_needs_ends() -> Result {
    // Shorter than the lease for a restart.
    let site = site_with("witness6", Duration::from_millis(200))?;
    let witness = Witness::start(&site.tie, &[&site.config])?;
    let name = holder(&site.watch, 0, &site.hosts)?.name().to_owned();
    let n = usize::from(site.hosts[1].name() == name);
    site.hosts[1 - n].power_loss()?;
    wait_until("a silent node", 5 * SECOND, || {
        Ok(witness.status()?["voting"]["voters"][1 - n]["alive"] == false)
    })?;
    let term = site.vipds[n].status()?["voting"]["term-us"].as_u64().expect("the term");
    let at = Stamp::now();
    // After a stop, it would lend its vote.
    witness.process.signal(nix::sys::signal::Signal::SIGQUIT)?;
    let served = site.watch.wait_event(vip(0), false, at, 5 * SECOND)?.at.since(at);
    assert!(served > 2 * Duration::from_micros(term), "{served:?}");
    Ok(())
}

#[test]
fn one_witness_votes_in_two_clusters() -> Result {
    let site = site("witness2")?;
    let second = config(&site.lab, 1, ["app1", "app2"], 150).text();
    let mut vipds = Vec::new();
    let mut hosts = Vec::new();
    for (name, address) in [("app1", 150), ("app2", 151)] {
        let host = site.lab.host(name, &[&format!("192.168.34.{address}/24")])?;
        site.watch.follow(&host)?;
        vipds.push(Vipd::start(&host, &second)?);
        hosts.push(host);
    }
    let witness = Witness::start(&site.tie, &[&site.config, &second])?;
    let holders = [holder(&site.watch, 0, &site.hosts)?, holder(&site.watch, 1, &hosts)?];
    let status = witness.status()?;
    assert_eq!(status["cluster"], "lb0", "{status}");
    assert_eq!(status["further"][0]["cluster"], "lb1", "{status}");
    println!("{}", String::from_utf8_lossy(&witness.ctl(&["status"])?.stdout));
    let reload = witness.ctl(&["reload"])?;
    assert!(reload.status.success(), "{reload:?}");
    pause(SECOND);
    for (n, host) in holders.iter().enumerate() {
        let at = host.power_loss()?;
        let took = site.watch.wait_event(vip(n), true, at, 2 * SECOND)?;
        println!("power loss of the holder in lb{n}, outage: {:?}", took.at.since(at));
    }
    Ok(())
}

#[test]
fn vipctl_wait_returns_only_when_another_host_may_fail() -> Result {
    let site = site_with("wait", 3 * SECOND)?;
    let early = site.vipds[0].ctl(&["wait", "--timeout", "1"])?;
    let text = netns_tests::cluster::printed(&early);
    assert!(early.status.code() == Some(1) && text.contains("does not vote"), "{text}");
    let mut witness = Witness::start(&site.tie, &[&site.config])?;
    assert!(witness.ctl(&["wait"])?.status.success());

    // The lease still counts a witness that has just died.
    site.tie.power_loss()?;
    let late = site.vipds[0].ctl(&["wait", "--timeout", "3"])?;
    let text = netns_tests::cluster::printed(&late);
    assert!(late.status.code() == Some(1) && text.contains("Not ready: tie"), "{text}");

    site.tie.power_on()?;
    witness = Witness::start(&site.tie, &[&site.config])?;
    let votes =
        || Ok::<_, netns_tests::Error>(witness.status()?["voting"]["quiet-until"].is_null());
    assert!(!witness.ctl(&["status"])?.status.success() || votes()?, "well without a vote");
    assert!(witness.ctl(&["wait"])?.status.success());
    assert!(votes()?);
    let holder = holder(&site.watch, 0, &site.hosts)?;
    let changes = site.watch.events().len();
    site.hosts.iter().find(|host| host.name() != holder.name()).expect("a backup").cut()?;
    pause(4 * SECOND);
    assert_eq!(site.watch.events().len(), changes);
    Ok(())
}
