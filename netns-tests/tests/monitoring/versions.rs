//! Every host names the version and the commit of all hosts.

use std::time::Duration;

use netns_tests::cluster::printed;
use netns_tests::config::Node;
use netns_tests::peer::vipd::{Witness, binary};
use netns_tests::three_nodes::{Kind, ThreeNodes};
use netns_tests::{Result, run, wait_until};
use serde_json::Value;
use vipd::cli::{COMMIT, VERSION};

/// Long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until `vipctl status --json` names this build for exactly these hosts.
fn wait_named(hosts: &[&str], status: impl Fn() -> Result<std::process::Output>) -> Result {
    let mut seen = Value::Null;
    let named = wait_until(&format!("the versions of {hosts:?}"), TIMEOUT, || {
        seen = serde_json::from_slice(&status()?.stdout).unwrap_or_default();
        let all = seen["hosts"].as_array().into_iter().flatten();
        let named = all.filter(|host| host["version"] == VERSION && host["commit"] == COMMIT);
        Ok(named.filter_map(|host| host["name"].as_str()).eq(hosts.iter().copied()))
    });
    named.map(drop).inspect_err(|_| eprintln!("{seen:#}"))
}

#[test]
fn nodes_and_witnesses_name_the_build_of_every_host_that_runs() -> Result {
    let build = format!("{VERSION} ({COMMIT})");
    for program in ["vipd", "vipctl"] {
        let said = run::stdout(&[&binary(program)?.to_string_lossy(), "--version"])?;
        assert_eq!(said.trim_end(), format!("{program} {build}"));
    }
    let mut cluster = ThreeNodes::new("versions", Kind::Lease)?;
    let config = cluster.builder_of(&[0, 1]).witness(Node::numbered(2)).text();
    cluster.start_with(0, &config)?;
    cluster.start_with(1, &config)?;
    let witness = Witness::start(&cluster.hosts[2], &[&config])?;
    let (all, status) = (["hap1", "hap2", "hap3"], ["status", "--json"]);
    wait_named(&all, || witness.ctl(&status))?;
    let node = &*cluster.vipd(0);
    wait_named(&all, || node.ctl(&status))?;
    wait_until("three versions in the text", TIMEOUT, || {
        Ok(printed(&node.ctl(&["status"])?).matches(&build).count() == 3)
    })?;
    for log in [node.process.log(), witness.process.log()] {
        assert!(log.contains(&format!("vipd {build} is starting")), "{log}");
    }

    // What a silent host ran may be out of date. Its next run must ask again, and is asked again.
    cluster.kill(1);
    wait_named(&["hap1", "hap3"], || witness.ctl(&status))?;
    cluster.start_with(1, &config)?;
    wait_named(&all, || witness.ctl(&status))?;
    let node = &*cluster.vipd(1);
    wait_named(&all, || node.ctl(&status))
}

#[test]
fn with_plain_vrrp_and_a_key_a_node_names_the_builds_of_the_others() -> Result {
    let mut cluster = ThreeNodes::started("versions-vrrp", Kind::Vrrp)?;
    let node = &*cluster.vipd(2);
    wait_named(&["hap1", "hap2", "hap3"], || node.ctl(&["status", "--json"]))
}
