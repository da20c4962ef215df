//! The rules for the proxy's port that the manual and `vipctl init` print.

use netns_tests::nspawn::Rootfs;
use netns_tests::{Result, guide};

use super::site::{NGINX, Plan, Site};

/// A script that loads an input chain which drops all that these rules do not accept.
fn firewall(rules: &str) -> String {
    format!(
        "nft -f - <<'END'\ntable inet filter {{\nchain input {{\ntype filter hook input priority 0; policy drop
         iif lo accept\nct state established accept\n{rules}\n}}\n}}\nEND\n"
    )
}

/// Equal hosts are safe, and a backup that has lost the rule for port 80 is not.
fn assert_loss_is_noticed(site: &Site) -> Result {
    let (holder, backup) = site.settle();
    site.wait_for_connection()?;
    site.machines[holder].wait_until("vipctl status | grep -q 'Safe if 1 more'");
    let changes = site.changes();

    site.machines[backup].sh("nft delete rule inet filter input handle \
         $(nft -a list chain inet filter input | grep -E 'dport (\\{ )?80\\b' | sed 's/.* //')");
    site.machines[holder].wait_until("vipctl status | grep -q 'NOT SAFE'");
    site.machines[holder].sh("! vipctl wait --timeout 1s");
    assert_eq!(site.changes(), changes);
    Ok(())
}

#[test]
fn a_backup_that_has_lost_the_rule_of_the_manual_is_not_safe() -> Result {
    let manual = guide::document("docs/guides/install.md");
    let for_hosts = &guide::blocks(&manual, "## Firewall")[0].1;
    let for_port = &guide::blocks(&manual, "### The proxy's port")[0].1;
    let for_port = for_port.lines().find(|line| line.ends_with("in input")).expect("a rule");

    let setup = format!("{NGINX}\n{}", firewall(&format!("{for_port}\n{for_hosts}")));
    let root = Rootfs::ensure_tunable().expect("a root file system");
    let plan = Plan { root: Some(&root), ..Plan::pair("manual-rules", &setup) };
    assert_loss_is_noticed(&Site::start(&plan)?)
}

#[test]
fn the_printed_rules_for_the_hosts_hide_no_loss_of_the_rule_for_clients() -> Result {
    let setup = format!("{NGINX}\n{}", firewall("icmp type echo-request accept"));
    let site = Site::tunable("printed-rules", 2, &setup)?;
    let [first, second] = &*site.machines else { panic!("two hosts") };
    let commands = |printed: &str, start: &str| {
        let lines = printed.lines().filter_map(|line| line.strip_prefix(start));
        lines.map(|rest| format!("nft {rest}\n")).collect::<Vec<_>>().concat()
    };

    let printed = first.sh("vipctl init --start --address 192.168.34.85 hap2=192.168.34.133");
    let (steps, example) = (commands(&printed, "  sudo nft "), commands(&printed, "    nft "));
    first.sh(&steps);
    assert!(site.open().is_err(), "the steps have opened the port to everybody");

    first.sh(&example);
    second.sh(&(steps.replace("34.133", "34.132") + &example));
    let token = printed.split_whitespace().find(|word| word.starts_with("hap2@")).expect("a token");
    second.sh(&format!("echo {token} | vipctl join"));
    assert_loss_is_noticed(&site)
}

#[test]
fn a_first_ipv6_address_comes_with_its_firewall_rule_and_the_way_to_cut_nobody() -> Result {
    let rules = "ip saddr 192.168.34.0/24 accept\nmeta l4proto 58 accept";
    let setup = format!("{NGINX}\n{}", firewall(rules));
    let root = Rootfs::ensure_tunable().expect("a root file system");
    let site = Site::start(&Plan { root: Some(&root), ..Plan::pair("first-ipv6", &setup) })?;
    let first = &site.machines[0];
    let plan = |address: &str| {
        first.sh(&format!(
            "sed 's,^addresses = \\[,&\"{address}\"\\, ,' /etc/vipd/vipd.toml >/root/new
             vipctl apply --dry-run /root/new 2>&1"
        ))
    };

    let printed = plan("192.168.34.86/24");
    assert!(
        printed.contains("+ address 192.168.34.86/24") && !printed.contains("nft"),
        "{printed}"
    );

    let printed = plan("fd00:34::85/64");
    assert!(printed.contains("+ address fd00:34::85/64"), "{printed}");
    assert!(!printed.contains("+ address fe80"), "{printed}");
    assert!(printed.contains("a group of their own"), "{printed}");

    let rule = printed.lines().find_map(|line| line.strip_prefix("  sudo ")).expect("a rule");
    for machine in &site.machines {
        machine.sh(rule);
    }
    first.sh("vipctl apply --yes /root/new");
    site.settle();
    assert!(first.sh("vipctl doctor 2>&1 || true").contains("adverts for IPv6 were not tested"));
    Ok(())
}
