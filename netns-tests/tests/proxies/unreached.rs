//! The address comes back from a host that nobody reaches, and stays with one that only looks so.

use std::time::{Duration, Instant};

use netns_tests::three_nodes::VIP;
use netns_tests::{Host, Result, pause, wait_until};

use super::chats::NGINX;
use super::site::{SECOND, Site, TIMEOUT, request};
use crate::common::{status_text, wait_status};

/// Longer than the 15 s in which a holder gives way.
const WATCHED_FOR: Duration = Duration::from_secs(25);

const SHUT: &str = "tcp dport 80 drop";
/// The client stands for a CDN.
const ONLY_CDN: &str = "ip saddr != 192.168.34.10 tcp dport 80 drop";

fn add_rule(host: &Host, rule: &str) -> Result {
    let chain = format!("type filter hook input priority 0; iifname eth0 {rule};");
    let output =
        host.run(&["nft", &format!("table inet site {{ chain input {{ {chain} }}; }}")])?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// A pair that has served its client, with its holder and its backup.
fn pair(label: &str) -> Result<(Site, usize, usize)> {
    let site = Site::with(label, 2, NGINX, "")?;
    site.wait_for_connection()?;

    let holder = site.holder().expect("a holder");
    Ok((site, holder, 1 - holder))
}

/// Puts the holder into standby, and waits until only the other host has the address.
fn stand_by(site: &Site, holder: usize) -> Result {
    site.machines[holder].sh("vipctl standby");
    wait_only_holder(site, 1 - holder)
}

fn wait_only_holder(site: &Site, holder: usize) -> Result {
    let has_address = |n: usize| site.hosts[n].has(VIP.into());
    let is_alone = || Ok(has_address(holder)? && !has_address(1 - holder)?);
    wait_until(&format!("the address on hap{} alone", holder + 1), TIMEOUT, is_alone).map(drop)
}

fn assert_address_stays(site: &Site, holder: usize) {
    let changes = site.changes();
    pause(WATCHED_FOR);
    assert_eq!((site.holder(), site.changes()), (Some(holder), changes));
}

/// The backup serves no client. It gets the address by a standby, and must give it back for good.
fn address_comes_back(site: &Site, good: usize) -> Result {
    stand_by(site, good)?;
    assert!(site.connect().is_err(), "the backup serves nobody");

    site.machines[good].sh("vipctl resume");
    let client = site.wait_for_connection()?;
    wait_only_holder(site, good)?;

    wait_status(&site.machines[good], "NOT SAFE")?;
    assert_address_stays(site, good);
    request(&client, 5 * SECOND).expect("the same connection");
    Ok(())
}

#[test]
fn the_address_comes_back_from_a_host_whose_firewall_shuts_the_port() -> Result {
    let (site, holder, backup) = pair("shut")?;

    add_rule(&site.hosts[backup], SHUT)?;
    address_comes_back(&site, holder)
}

#[test]
fn the_address_comes_back_from_a_service_that_listens_only_on_its_own_address() -> Result {
    let (site, holder, backup) = pair("own-only")?;
    site.machines[backup].sh("grep -q '^port = 80' /etc/vipd/vipd.toml");

    let own = format!("192.168.34.{}", 132 + backup);
    site.machines[backup].sh(&format!(
        "systemctl stop vipd; sed -i 's/listen 80/listen {own}:80/' /etc/nginx/nginx.conf
         systemctl restart nginx; systemctl start vipd"
    ));
    site.machines[backup].wait_until("vipctl status | grep -q 'served by'");
    address_comes_back(&site, holder)
}

fn wait_ok_and_untested(site: &Site) -> Result {
    for machine in &site.machines {
        wait_status(machine, "its service is untested")?;
        assert!(status_text(machine).starts_with("OK"));
        assert!(!machine.sh("vipctl wait").contains("safe"));
    }
    Ok(())
}

#[test]
fn firewalls_that_admit_only_a_cdn_are_untested_and_move_nothing() -> Result {
    let site = Site::with("cdn", 2, NGINX, "")?;
    for (host, machine) in site.hosts.iter().zip(&site.machines) {
        machine.sh("systemctl stop vipd");
        add_rule(host, ONLY_CDN)?;
    }
    for command in ["systemctl start vipd", "vipctl wait"] {
        for machine in &site.machines {
            machine.sh(command);
        }
    }
    site.wait_for_connection()?;

    // No client comes after this takeover, so nothing at all reaches the new holder.
    let old = site.holder().expect("a holder");
    stand_by(&site, old)?;
    site.machines[old].sh("vipctl resume");
    assert_address_stays(&site, 1 - old);

    wait_ok_and_untested(&site)?;
    site.wait_for_connection().map(drop)
}

/// The hosts get the same packets as if the old holder admitted the client, and the new one shut it out
/// by mistake. So vipd cannot notice that mistake without overruling this move.
#[test]
fn a_move_stands_while_a_site_goes_behind_a_cdn_and_direct_clients_are_dropped() -> Result {
    const ONLY_QUIET_CDN: &str = "ip saddr != 192.168.34.11 tcp dport 80 drop";

    let (site, old, new) = pair("behind-cdn")?;
    add_rule(&site.hosts[old], "ip saddr 192.168.34.128/25 tcp dport 80 drop")?;
    add_rule(&site.hosts[new], ONLY_QUIET_CDN)?;
    assert_address_stays(&site, old);
    site.wait_for_connection()?;

    site.machines[old].sh(&format!("vipctl wait && vipctl move lb hap{}", new + 1));
    wait_only_holder(&site, new)?;
    add_rule(&site.hosts[old], ONLY_QUIET_CDN)?;

    let (changes, began) = (site.changes(), Instant::now());
    while began.elapsed() < WATCHED_FOR {
        assert!(site.connect().is_err(), "a direct client is dropped");
        pause(SECOND);
    }
    assert_eq!((site.holder(), site.changes()), (Some(new), changes));
    wait_ok_and_untested(&site)
}

#[test]
fn a_holder_that_admits_only_a_cdn_keeps_the_address_for_its_one_client() -> Result {
    let (site, old, new) = pair("cdn-holder")?;
    add_rule(&site.hosts[new], ONLY_CDN)?;

    stand_by(&site, old)?;
    let client = site.wait_for_connection()?;
    site.machines[old].sh("vipctl resume");

    assert_address_stays(&site, new);
    request(&client, 5 * SECOND).expect("the same connection");
    Ok(())
}

#[test]
fn a_rule_that_names_only_the_floating_address_moves_nothing() -> Result {
    let (site, old, new) = pair("floating-rule")?;
    add_rule(&site.hosts[new], &format!("ip daddr {VIP} {ONLY_CDN}"))?;

    stand_by(&site, old)?;
    site.machines[old].sh("vipctl resume");

    assert_address_stays(&site, new);
    site.wait_for_connection().map(drop)
}

#[test]
fn a_pair_whose_backup_receives_nothing_is_not_safe() -> Result {
    let (site, holder, backup) = pair("deaf")?;
    let machine = &site.machines[holder];

    site.hosts[backup].cut_in()?;
    wait_status(machine, "NOT SAFE")?;
    for _ in 0..10 {
        let status = status_text(machine);
        assert!(!status.contains("Safe if"), "{status}");
        machine.sh("! vipctl wait --timeout 1s");
    }

    site.hosts[backup].heal()?;
    for machine in &site.machines {
        wait_status(machine, "Safe if")?;
        machine.sh("vipctl wait");
    }
    site.wait_for_connection().map(drop)
}

#[test]
fn init_watches_no_port_of_a_service_on_the_own_address_behind_nat() -> Result {
    let (site, holder, _) = pair("redirect")?;
    let (machine, own) = (&site.machines[holder], format!("192.168.34.{}", 132 + holder));
    machine.sh(&format!(
        "systemctl stop vipd; sed -i 's/listen 80/listen {own}:8080/' /etc/nginx/nginx.conf
         systemctl restart nginx"
    ));
    let has_port = || {
        machine.sh("rm /etc/vipd/vipd.toml /etc/vipd/secret; vipctl init --address 192.168.34.86 other=192.168.34.140");
        machine.sh("cat /etc/vipd/vipd.toml").contains("\nport = 8080")
    };
    assert!(has_port());

    let chain = "type nat hook prerouting priority dstnat; tcp dport 80 redirect to :8080;";
    let table = format!("table ip site {{ chain arriving {{ {chain} }}; }}");
    assert!(site.hosts[holder].run(&["nft", &table])?.status.success());
    assert!(!has_port());
    Ok(())
}
