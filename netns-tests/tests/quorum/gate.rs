//! The gate and the packet filter in the kernel: what is left when vipd has ended.

use std::process::Output;
use std::time::Duration;

use netns_tests::cluster::{Cluster, conditions, wait_condition};
use netns_tests::config::{Config, Group};
use netns_tests::peer::vipd::{Vipd, binary};
use netns_tests::{Capture, Frame, Host, Result, Stamp, wait_until};

const SECOND: Duration = Duration::from_secs(1);
const GROUP: &str = "postgres";
const VIP: &str = "192.168.34.85";
const ROUTES: &str = r#"routes = [{ to = "10.99.0.0/24", via = "192.168.34.200", table = 100 }]"#;

fn config() -> String {
    config_with("192.168.34.85/24")
}

fn config_with(ipv4: &str) -> String {
    Config::pair(Group::new("postgres", 85).addresses([ipv4, "fd00:34::85/64"]).keys(ROUTES)).text()
}

/// Everything of vipd in the kernel of a host: addresses, routes, packet filters, BPF programs.
fn leftovers(host: &Host) -> Result<Vec<String>> {
    let mut leftovers = Vec::new();
    for (command, sign) in [
        ("ip -4 -o addr show", VIP),
        ("ip -6 -o addr show", "fd00:34::85"),
        ("ip route show table all proto 86", "10.99.0.0"),
        ("nft list tables", "vipd"),
    ] {
        let output = host.run(&command.split(' ').collect::<Vec<_>>())?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        leftovers.extend(text.lines().filter(|l| l.contains(sign)).map(str::to_owned));
    }
    for entry in std::fs::read_dir(host.gate_dir()?).into_iter().flatten().flatten() {
        // An entry of the kernel itself.
        if entry.path().extension().is_none_or(|extension| extension != "debug") {
            leftovers.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    Ok(leftovers)
}

/// Adds the address a second time, with another prefix length.
fn add_another(host: &Host) -> Result {
    host.ip(&format!("addr add {VIP}/16 dev eth0\n"))
}

/// Adds the address by hand, as keepalived would, and checks that it answers.
fn serves_by_hand(cluster: &Cluster) -> Result {
    cluster.hap1.ip(&format!("addr add {VIP}/32 dev eth0\n"))?;
    wait_until("an answer of the address", 2 * SECOND, || {
        Ok(cluster.client.run(&["ping", "-c1", "-W1", VIP])?.status.success())
    })
    .map(drop)
}

fn clean_up(host: &Host) -> Result<Output> {
    let (vipd, runtime, gate) = (binary("vipd")?, host.run_dir()?.join("vipd"), host.gate_dir()?);
    let [vipd, runtime, gate] = [vipd, runtime, gate].map(|p| p.to_string_lossy().into_owned());
    host.run(&[&vipd, "--cleanup", "--runtime-dir", &runtime, "--gate-dir", &gate])
}

#[test]
fn another_program_can_use_the_address_after_vipd_was_stopped() -> Result {
    let cluster = Cluster::new("gate-stopped")?;
    let mut vipd1 = Vipd::start(&cluster.hap1, &config())?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    wait_until("all parts of vipd in the kernel", SECOND, || {
        Ok(leftovers(&cluster.hap1)?.len() > 6)
    })?;
    add_another(&cluster.hap1)?;
    vipd1.process.term()?;
    assert!(vipd1.process.wait(5 * SECOND)?.success(), "{}", vipd1.process.log());
    assert_eq!(leftovers(&cluster.hap1)?, Vec::<String>::new(), "{}", vipd1.process.log());
    serves_by_hand(&cluster)
}

#[test]
fn a_gate_that_was_removed_is_put_back_with_a_line_in_the_log() -> Result {
    const REPAIR: &str = "the kernel's gate on eth0 was removed";
    let cluster = Cluster::new("gate-repair")?;
    let mut vipd1 = Vipd::start(&cluster.hap1, &config())?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    assert!(!vipd1.process.log().contains(REPAIR));
    // The first command is for kernels without TCX.
    let remove = "tc filter del dev eth0 ingress; find \"$0\" -name 'link-*-in' -delete";
    cluster.hap1.run(&["sh", "-c", remove, &cluster.hap1.gate_dir()?.display().to_string()])?;
    wait_until(REPAIR, 5 * SECOND, || Ok(vipd1.process.log().contains(REPAIR)))?;
    assert!(cluster.client.run(&["ping", "-c1", "-w5", VIP])?.status.success());
    Ok(())
}

/// As on hosts with containers or virtual machines.
#[test]
fn a_host_with_the_address_on_a_bridge_serves() -> Result {
    let cluster = Cluster::new("gate-bridge")?;
    let host = &cluster.hap1;
    host.ip("link add br0 type bridge\nlink set br0 up\nlink set eth0 master br0\n")?;
    let own = "192.168.34.132/24";
    host.ip(&format!("addr del {own} dev eth0\naddr add {own} dev br0\n"))?;
    if std::path::Path::new("/proc/sys/net/bridge").exists() {
        host.sysctl("net/bridge/bridge-nf-call-iptables", "1")?;
    }
    let mut vipd1 = Vipd::start(host, &config())?;
    vipd1.wait_role(GROUP, "active", 10 * SECOND)?;
    wait_until("an answer of the address", 5 * SECOND, || {
        Ok(cluster.client.run(&["ping", "-c1", "-W1", VIP])?.status.success())
    })?;
    Ok(())
}

#[test]
fn vipd_cleanup_removes_everything_that_a_killed_vipd_left() -> Result {
    let cluster = Cluster::new("gate-killed")?;
    let mut vipd1 = Vipd::start(&cluster.hap1, &config())?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    let refused = clean_up(&cluster.hap1)?;
    assert!(!refused.status.success(), "vipd runs: {refused:?}");
    // Routes are added after the addresses.
    let has_route =
        || Ok(leftovers(&cluster.hap1)?.iter().any(|what| what.contains("10.99.0.0/24")));
    wait_until("a route", 5 * SECOND, has_route)?;
    vipd1.process.kill()?;
    vipd1.process.wait(SECOND)?;
    add_another(&cluster.hap1)?;
    assert!(leftovers(&cluster.hap1)?.len() > 6);
    let cleaned = clean_up(&cluster.hap1)?;
    assert!(cleaned.status.success(), "{cleaned:?}");
    assert_eq!(leftovers(&cluster.hap1)?, Vec::<String>::new());
    let printed = String::from_utf8_lossy(&cleaned.stdout).into_owned();
    for what in [VIP, "fd00:34::85", "10.99.0.0/24", "eth0", "nftables"] {
        assert!(printed.contains(what), "{what}: {printed}");
    }
    assert!(cluster.hap1.has("192.168.34.132".parse().expect("an address"))?);
    serves_by_hand(&cluster)
}

#[test]
fn an_old_address_is_removed_at_the_next_start_even_without_the_runtime_directory() -> Result {
    let cluster = Cluster::new("gate-forgotten")?;
    let mut vipd1 = Vipd::start(&cluster.hap1, &config())?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    vipd1.process.kill()?;
    vipd1.process.wait(SECOND)?;
    // systemd removes the runtime directory of a unit that has failed for good.
    std::fs::remove_dir_all(vipd1.runtime()).expect("a runtime directory");
    drop(vipd1);
    let mut vipd1 = Vipd::start(&cluster.hap1, &config_with("192.168.34.86/24"))?;
    cluster.watch.wait_holders(VIP.parse().expect("an address"), &[], 3 * SECOND)?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    Ok(())
}

#[test]
fn a_gate_of_another_vipd_is_reported() -> Result {
    let cluster = Cluster::new("gate-other")?;
    let host = &cluster.hap1;
    let file = host.write("by-hand.toml", &config())?;
    let gate = host.gate_dir()?.join("by-hand");
    let paths = [binary("vipd")?, file, host.dir().join("by-hand"), gate];
    let [vipd, file, dir, gate] = paths.map(|path| path.to_string_lossy().into_owned());
    let dirs = ["--runtime-dir", &dir, "--state-dir", &dir, "--gate-dir", &gate];
    let mut argv = vec![vipd.as_str(), "--config", &file, "--node", "hap1"];
    argv.extend(dirs);
    let mut by_hand = host.spawn("by-hand", &argv)?;
    cluster.watch.wait_holders(VIP.parse().expect("an address"), &["hap1"], 5 * SECOND)?;
    by_hand.kill()?;
    by_hand.wait(SECOND)?;

    let mut vipd1 = Vipd::start(host, &config())?;
    wait_until("vipd", 5 * SECOND, || Ok(vipd1.status().is_ok()))?;
    wait_condition(&vipd1, "gate-missing", 3 * SECOND)?;
    vipd1.process.term()?;
    vipd1.process.wait(5 * SECOND)?;
    let cleaned = clean_up(host)?;
    assert!(cleaned.status.success(), "{cleaned:?}");
    drop(vipd1);
    let mut vipd1 = Vipd::start(host, &config())?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    assert!(!conditions(&vipd1)?.contains(&"gate-missing".to_owned()), "{}", vipd1.process.log());
    wait_until("an answer of the address", 2 * SECOND, || {
        Ok(cluster.client.run(&["ping", "-c1", "-W1", VIP])?.status.success())
    })?;
    Ok(())
}

#[test]
fn a_holder_that_forwards_packets_announces_itself_as_a_router() -> Result {
    let cluster = Cluster::new("router-flag")?;
    cluster.hap1.sysctl("net/ipv6/conf/eth0/forwarding", "1")?;
    // Unsolicited neighbour advertisements: type 136 behind the headers of Ethernet and IPv6.
    let seen = Capture::start(&cluster.client, "eth0", |f: &Frame| {
        f.bytes.get(12..14) == Some(&[0x86, 0xdd]) && f.bytes.get(54) == Some(&136)
    })?;
    let from = Stamp::now();
    let mut vipd1 = Vipd::start(&cluster.hap1, &config())?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    let address = [0xfd, 0, 0, 0x34, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x85];
    let of_ours = |f: &Frame| f.bytes.get(62..78) == Some(&address);
    let announcement = seen.wait_for("an announcement", from, 2 * SECOND, of_ours)?;
    assert_eq!(announcement.bytes[58] & 0x80, 0x80, "the router flag is set");
    Ok(())
}
