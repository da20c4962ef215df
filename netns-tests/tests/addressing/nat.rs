//! Hosts whose firewall gives all outgoing packets the virtual address as their source.

use std::time::Duration;

use netns_tests::cluster::printed;
use netns_tests::three_nodes::{Kind, PORT, VIP};
use netns_tests::{Host, Result, ThreeNodes, wait_until};

const SECOND: Duration = Duration::from_secs(1);

fn nft(host: &Host, commands: &str) -> Result<String> {
    let output = host.run(&["nft", commands])?;
    assert!(output.status.success(), "{commands}: {output:?}");
    Ok(printed(&output))
}

fn translate(host: &Host) -> Result {
    let chain = "add chain ip nat out { type nat hook postrouting priority 100; }";
    nft(host, &format!("add table ip nat; {chain}; add rule ip nat out oif eth0 snat to {VIP}"))
        .map(drop)
}

fn has_nat(host: &Host) -> Result<bool> {
    Ok(nft(host, "list chains")?.contains("type nat"))
}

/// Waits until the client is served by one host, and every host says that all is well.
fn wait_well(cluster: &mut ThreeNodes) -> Result {
    for n in 0..3 {
        let vipd = cluster.vipd(n);
        wait_until("the status OK", 10 * SECOND, || Ok(vipd.ctl(&["status"])?.status.success()))?;
    }
    cluster.monitor(SECOND / 100)?.wait_single(SECOND, 10 * SECOND).map(drop)
}

/// Adverts and votes pass only as tracked connections.
#[test]
fn hosts_with_source_nat_and_a_stateful_firewall_serve() -> Result {
    let mut cluster = ThreeNodes::new("nat-lease", Kind::Lease)?;
    let firewall = format!(
        "add table inet wall; add chain inet wall in {{ type filter hook input priority 0; }}; \
         add rule inet wall in ct state established accept; \
         add rule inet wall in udp dport {PORT} drop; \
         add rule inet wall in ip protocol 112 ct state != new drop"
    );
    for host in &cluster.hosts {
        translate(host)?;
        nft(host, &firewall)?;
    }
    let before = nft(&cluster.hosts[0], "list ruleset")?;
    cluster.start_all(&cluster.config())?;
    wait_well(&mut cluster)?;
    let file = cluster.hosts[0].write("new.toml", &format!("{}# new\n", cluster.config()))?;
    cluster.ctl(0, &["apply", "--yes", &file.to_string_lossy()])?;
    // A firewall manager may save the rules and load them again.
    cluster.hosts[0].flush_firewall()?;
    cluster.hosts[0].load_firewall()?;
    wait_well(&mut cluster)?;
    let process = &mut cluster.vipd(0).process;
    process.term()?;
    process.wait(10 * SECOND)?;
    assert_eq!(nft(&cluster.hosts[0], "list ruleset")?, before);
    Ok(())
}

#[test]
fn source_nat_that_begins_later_leaves_one_holder() -> Result {
    let cluster = ThreeNodes::started("nat-vrrp", Kind::Vrrp)?;
    assert!(!has_nat(&cluster.hosts[0])?, "it would make the host track all connections");
    cluster.hosts.iter().try_for_each(translate)?;
    cluster.monitor(SECOND / 100)?.wait_single(2 * SECOND, 10 * SECOND)?;
    let host = &cluster.hosts[0];
    nft(host, "delete table ip nat")?;
    wait_until("the end of vipd's chain", 5 * SECOND, || Ok(!has_nat(host)?)).map(drop)
}
