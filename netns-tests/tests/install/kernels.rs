//! vipd on the kernels of Debian 11, 12 and 13, in emulated machines: three hosts with the rights of
//! the shipped unit, also with bonds, VLANs, VRFs and other programs' qdiscs; and the tests of the
//! gate.
//!
//! Emulation is slow, so tests that measure time are skipped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use netns_tests::config::{Config, Group, Node, Safety};
use netns_tests::qemu::{Cluster, HOSTS, Machine, Network, Release, VIP, VIP6, tools};
use netns_tests::{Error, Result};

/// Time limit for all tests of the gate.
const LIMIT: Duration = Duration::from_mins(20);
/// Programs that the tests of the gate need.
const TOOLS: [&str; 5] = ["ip", "tc", "nft", "ping", "unshare"];
/// Tests that measure time.
const TIMED: [&str; 2] = ["frames_pass_until_the_deadline", "the_gate_stays_open_without_vipd"];
/// Tests that need TCX, which Linux 6.1 does not have.
const TCX: [&str; 6] = [
    "a_program_that_uses_an_old_address_table_is_replaced",
    "the_gate_stays_when_queueing_disciplines_are_deleted",
    "the_gate_moves_itself_before_other_programs",
    "programs_behind_the_gate_still_see_its_frames",
    "network_namespaces_do_not_share_a_gate",
    "a_new_interface_gets_the_gate",
];

/// The program with the tests of the gate, which `scripts/netns.sh` builds.
fn system_tests() -> Result<PathBuf> {
    let here = std::env::current_exe().map_err(Error::io("find this program"))?;
    let entries = std::fs::read_dir(here.parent().unwrap_or(Path::new(".")));
    let entries = entries.map_err(Error::io("list the built programs"))?.flatten();
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let paths = entries.map(|entry| entry.path());
    let built =
        paths.filter(|path| path.extension().is_none() && name(path).starts_with("system-"));
    let built = built.max_by_key(|path| path.metadata().and_then(|meta| meta.modified()).ok());
    built.ok_or_else(|| Error::Answer {
        what: "the tests of the gate".to_owned(),
        text: "not there: build them first, with `make test-system`".to_owned(),
    })
}

fn gate(name: &str, release: Release, skipped: &[&str]) -> Result {
    let tests = system_tests()?;
    let programs = [vec![tests.clone()], tools(&TOOLS)?].concat();
    let mut machine = Machine::with(name, release, "", &programs)?;
    println!("{}", machine.run("uname -r")?);
    let tests = tests.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let skip: Vec<_> = skipped.iter().flat_map(|test| ["--skip", test]).collect();
    let command = format!("{tests} gate:: --test-threads=1 {} 2>&1", skip.join(" "));
    let (status, printed) = machine.run_for(&command, LIMIT)?;
    println!("{printed}");
    assert_eq!(status, "0");
    Ok(())
}

#[test]
fn the_gate_works_on_debian_12() -> Result {
    gate("bookworm", Release::Bookworm, &[TIMED.as_slice(), &TCX].concat())
}

#[test]
fn the_gate_works_on_debian_13() -> Result {
    gate("trixie", Release::Trixie, &TIMED)
}

fn boot(name: &str, release: Release) -> Result<Cluster> {
    let mut cluster = Cluster::boot(name, release, env!("CARGO_BIN_EXE_arp_rounds").as_ref())?;
    println!("{}", cluster.machine.run("uname -r")?);
    Ok(cluster)
}

/// The hosts serve, another one replaces a frozen holder, and two never answer at once.
pub(super) fn survive_a_frozen_holder(cluster: &mut Cluster) -> Result {
    let first = cluster.wait_served(None)?;
    cluster.signal(first, "STOP")?;
    let second = cluster.wait_served(Some(first))?;
    let addresses = cluster.run(first, "/usr/bin/ip addr show lan")?;
    assert!(addresses.contains(VIP), "only the gate silences a frozen host: {addresses}");
    cluster.signal(first, "CONT")?;
    cluster.wait("the end of the old lease", |cluster| {
        Ok(cluster.ctl(first, "events")?.1.contains("releasing"))
    })?;
    cluster.wait_served(None)?;
    let (single, several) = cluster.rounds()?;
    println!("{second} replaced {first}; {single} rounds with one holder, {several} with two");
    assert_eq!(several, 0, "{}", cluster.machine.run("uniq -c /run/rounds")?);
    Ok(())
}

fn platform(name: &str, release: Release) -> Result {
    let mut cluster = boot(name, release)?;
    cluster.connect(Network::Flat)?;
    // The hosts have Debian's defaults. The kernel's own are 0.
    assert_eq!(cluster.run("hap1", "sysctl -n fs.protected_regular")?.trim(), "2");
    if release == Release::Trixie {
        assert_eq!(cluster.run("hap1", "sysctl -n net.ipv4.conf.lan.rp_filter")?.trim(), "2");
    }
    cluster.start(&Cluster::config(Safety::Lease).text())?;
    survive_a_frozen_holder(&mut cluster)
}

#[test]
fn three_hosts_serve_with_the_rights_of_the_unit_on_debian_11() -> Result {
    platform("unit-11", Release::Bullseye)
}

#[test]
fn three_hosts_serve_with_the_rights_of_the_unit_on_debian_12() -> Result {
    platform("unit-12", Release::Bookworm)
}

#[test]
fn three_hosts_serve_with_the_rights_of_the_unit_on_debian_13() -> Result {
    platform("unit-13", Release::Trixie)
}

/// A client that sends one line at once, and another one when the file `/run/moved` appears.
const TWO_LINES: &str = "(echo; until [ -e /run/moved ]; do sleep 1; done; echo) | nc $1 7";

/// A connection of each family finishes on the old host, while the new one accepts others.
fn graceful_move(name: &str, release: Release) -> Result {
    let mut cluster = boot(name, release)?;
    cluster.connect(Network::Flat)?;
    cluster.machine.write("/run/server", "while read -r line; do echo $1; done")?;
    cluster.machine.write("/run/client", TWO_LINES)?;
    for host in HOSTS {
        cluster.run(host, &format!("nc -ll -p 7 -e sh /run/server {host} </dev/null &"))?;
    }
    cluster.start(&Cluster::config(Safety::Lease).text())?;
    for host in HOSTS {
        cluster.wait("a host that is ready", |cluster| {
            Ok(cluster.ctl(host, "wait --timeout 5")?.0 == "0")
        })?;
    }
    let old = cluster.wait_served(None)?;
    let wait_printed = |cluster: &mut Cluster, text: &str| {
        cluster.wait(text, |cluster| Ok(cluster.machine.run("cat /run/log")?.contains(text)))
    };
    let answers = |cluster: &mut Cluster| {
        cluster.machine.run("cat /run/answers").map(|all| all.matches(old).count())
    };
    for address in [VIP, VIP6] {
        cluster.run("client", &format!("sh /run/client {address} >>/run/answers </dev/null &"))?;
    }
    cluster.wait("two connections", |cluster| Ok(answers(cluster)? == 2))?;

    cluster.ctl(old, "standby --graceful 10m >/run/log 2>&1 </dev/null & vipctl=$!")?;
    wait_printed(&mut cluster, "is finishing 2 connection(s)")?;
    let new = cluster.wait_served(Some(old))?;
    for address in [VIP, VIP6] {
        assert_eq!(cluster.run("client", &format!("sh -c 'echo | nc {address} 7'"))?.trim(), new);
    }
    cluster.machine.run("touch /run/moved")?;
    wait_printed(&mut cluster, "vipd reset none")?;
    println!("{}", cluster.machine.run("wait $vipctl && cat /run/log")?);
    assert_eq!(answers(&mut cluster)?, 4);
    assert_eq!(cluster.rounds()?.1, 0);
    Ok(())
}

#[test]
fn three_hosts_move_gracefully_on_debian_11() -> Result {
    graceful_move("graceful-11", Release::Bullseye)
}

#[test]
fn three_hosts_move_gracefully_on_debian_12() -> Result {
    graceful_move("graceful-12", Release::Bookworm)
}

#[test]
fn three_hosts_move_gracefully_on_debian_13() -> Result {
    graceful_move("graceful-13", Release::Trixie)
}

/// Runs commands of `tc` on a host.
fn tc(cluster: &mut Cluster, host: &str, commands: &str) -> Result<String> {
    cluster.machine.write("/run/batch", commands)?;
    cluster.run(host, "/usr/bin/tc -batch /run/batch")
}

/// The hosts also have source NAT, which needs other modules on these kernels.
fn vlan_on_bond(cluster: &mut Cluster) -> Result {
    cluster.connect(Network::VlanOnBond)?;
    let nat = format!(
        "add table ip nat\nadd chain ip nat out {{ type nat hook postrouting priority 100; }}\n\
         add rule ip nat out oif lan snat to {VIP}"
    );
    cluster.machine.write("/run/nat", &nat)?;
    for host in HOSTS {
        cluster.run(host, "nft -f /run/nat")?;
        // Below the VLAN, so the gate needs no room there.
        tc(cluster, host, "qdisc add dev bond0 ingress")?;
    }
    cluster.start(&Cluster::config(Safety::Lease).text())?;
    survive_a_frozen_holder(cluster)?;
    cluster.stop()?;
    assert_eq!(cluster.run("hap1", "nft list tables")?.trim(), "table ip nat");
    cluster.disconnect()
}

fn vrf(cluster: &mut Cluster) -> Result {
    cluster.connect(Network::Vrf)?;
    // One host enters its VRF only after vipd has started.
    cluster.ip("hap3", "link set lan nomaster")?;
    let config = Cluster::config(Safety::Lease).text();
    cluster.start(&config)?;
    cluster.wait_served(None)?;
    cluster.ip("hap3", "link set lan master blue\naddr replace fd00:34::12/64 dev lan nodad")?;
    survive_a_frozen_holder(cluster)?;
    cluster.machine.write("/run/new.toml", &format!("{config}# applied"))?;
    cluster.wait("the new file on every host", |cluster| {
        cluster.ctl("hap1", "apply --yes /run/new.toml")?;
        Ok(cluster.machine.run("cat /run/hap?/vipd.toml")?.matches("# applied").count() == 3)
    })?;
    cluster.stop()?;
    cluster.disconnect()?;

    cluster.connect(Network::Vrf)?;
    cluster.start(&Cluster::config(Safety::Vrrp).text())?;
    let holder = cluster.wait_served(None)?;
    for host in HOSTS.into_iter().filter(|host| *host != holder) {
        cluster.wait("adverts of the holder", |cluster| {
            Ok(cluster.ctl(host, "events")?.1.contains(&format!("now on {holder}")))
        })?;
    }
    cluster.stop()?;
    cluster.disconnect()
}

/// Traffic shaping of incoming packets, and a filter that wants to run first.
fn foreign_rules(interface: &str) -> [String; 2] {
    let shaping = "u32 match u32 0 0 action mirred egress redirect dev ifb0";
    [
        format!(
            "qdisc add dev {interface} ingress\n\
             filter add dev {interface} parent ffff: protocol ip {shaping}"
        ),
        format!(
            "qdisc add dev {interface} clsact\n\
             filter add dev {interface} ingress pref 1 protocol ip u32 match ip dport 9 0xffff"
        ),
    ]
}

/// The qdiscs and filters of other programs on an interface.
fn foreign_state(cluster: &mut Cluster, host: &str, interface: &str) -> Result<Vec<String>> {
    let show = format!("qdisc show dev {interface}\nfilter show dev {interface} ingress");
    let shown = tc(cluster, host, &show)?;
    // A list of BPF filters has a line of its own.
    Ok(shown.lines().filter(|line| !line.contains(" bpf ")).map(str::to_owned).collect())
}

/// On interfaces that the group does not need, other programs' rules cost nothing.
fn foreign_rules_elsewhere(cluster: &mut Cluster) -> Result {
    cluster.connect(Network::Flat)?;
    let mut before = Vec::new();
    for (n, host) in HOSTS.into_iter().enumerate() {
        cluster.run(host, "sysctl -qw net.ipv4.conf.all.arp_ignore=1")?;
        let second = format!("link set eth1 up\naddr add 10.9.0.1{n}/24 dev eth1");
        cluster.ip(host, &format!("link add ifb0 up type ifb\n{second}"))?;
        tc(cluster, host, &foreign_rules("eth1")[n % 2])?;
        before.push(foreign_state(cluster, host, "eth1")?);
    }
    cluster.ip("client", "link set eth1 up\naddr add 10.9.0.9/24 dev eth1")?;
    cluster.start(&Cluster::config(Safety::Lease).text())?;
    let holder = cluster.wait_served(None)?;
    // A frozen holder cannot send from the address there either. Its own address still works.
    cluster.signal(holder, "STOP")?;
    cluster.wait_served(Some(holder))?;
    let record = "add table ip seen\n\
                  add set ip seen senders { type ipv4_addr; flags dynamic; }\n\
                  add chain ip seen in { type filter hook prerouting priority 0; }\n\
                  add rule ip seen in iif eth1 add @senders { ip saddr }";
    cluster.machine.write("/run/record", record)?;
    cluster.run("client", "nft -f /run/record")?;
    assert!(cluster.run(holder, &format!("ping -c1 -W1 -I {VIP} 10.9.0.9")).is_err());
    cluster.run(holder, "ping -c1 -W5 10.9.0.9")?;
    let seen = cluster.run("client", "nft list table ip seen")?;
    assert!(seen.contains("10.9.0.1") && !seen.contains(VIP), "{seen}");
    cluster.signal(holder, "CONT")?;
    assert_eq!(cluster.rounds()?.1, 0);
    cluster.stop()?;
    for (host, before) in HOSTS.into_iter().zip(before) {
        assert_eq!(foreign_state(cluster, host, "eth1")?, before);
    }
    cluster.disconnect()
}

/// On the group's interface they take a host out if the kernel has no TCX. The message says how
/// both can work together.
fn foreign_rules_on_the_interface(cluster: &mut Cluster, has_tcx: bool) -> Result {
    cluster.connect(Network::Flat)?;
    let config = Cluster::config(Safety::Lease).text();
    cluster.machine.write("/etc/vipd.toml", &config)?;
    let names =
        ["lan has the qdisc `ingress`", "`u32` filter has preference 1 on the ingress of lan"];
    let mut before = Vec::new();
    for (n, host) in HOSTS.into_iter().enumerate() {
        cluster.ip(host, "link add ifb0 up type ifb")?;
        tc(cluster, host, &foreign_rules("lan")[n % 2])?;
        before.push(foreign_state(cluster, host, "lan")?);
        let (status, printed) = cluster.ctl(host, "check /etc/vipd.toml")?;
        assert_eq!(
            (status == "0", printed.contains(names[n % 2])),
            (has_tcx, !has_tcx),
            "{printed}"
        );
    }
    cluster.start(&config)?;
    if !has_tcx {
        for (host, name) in HOSTS.into_iter().zip(names) {
            cluster.wait(name, |cluster| Ok(cluster.ctl(host, "events")?.1.contains(name)))?;
        }
        assert_eq!(foreign_state(cluster, "hap1", "lan")?, before[0]);
        let remedy = "qdisc del dev lan ingress\nqdisc add dev lan clsact\nfilter add dev lan ingress \
                      pref 2 protocol ip u32 match u32 0 0 action mirred egress redirect dev ifb0";
        tc(cluster, "hap1", remedy)?;
    }
    let holder = cluster.wait_served(None)?;
    assert!(has_tcx || holder == "hap1", "{holder}");
    cluster.stop()?;
    for n in [1, 2] {
        assert_eq!(foreign_state(cluster, HOSTS[n], "lan")?, before[n]);
    }
    // Without a lease, a host serves also where the gate has no room.
    cluster.disconnect()?;
    cluster.connect(Network::Flat)?;
    for host in HOSTS {
        tc(cluster, host, "qdisc add dev lan ingress")?;
    }
    cluster.start(&Cluster::config(Safety::Vrrp).text())?;
    cluster.wait_served(None)?;
    cluster.stop()?;
    cluster.disconnect()
}

fn interfaces(name: &str, release: Release) -> Result {
    let mut cluster = boot(name, release)?;
    vlan_on_bond(&mut cluster)?;
    vrf(&mut cluster)
}

fn qdiscs(name: &str, release: Release) -> Result {
    let mut cluster = boot(name, release)?;
    foreign_rules_elsewhere(&mut cluster)?;
    foreign_rules_on_the_interface(&mut cluster, release == Release::Trixie)
}

#[test]
fn hosts_serve_on_bonds_vlans_and_vrfs_on_debian_11() -> Result {
    interfaces("interfaces-11", Release::Bullseye)
}

#[test]
fn hosts_serve_on_bonds_vlans_and_vrfs_on_debian_12() -> Result {
    interfaces("interfaces-12", Release::Bookworm)
}

#[test]
fn hosts_serve_on_bonds_vlans_and_vrfs_on_debian_13() -> Result {
    interfaces("interfaces-13", Release::Trixie)
}

#[test]
fn other_qdiscs_and_filters_are_respected_on_debian_11() -> Result {
    qdiscs("qdiscs-11", Release::Bullseye)
}

#[test]
fn other_qdiscs_and_filters_are_respected_on_debian_12() -> Result {
    qdiscs("qdiscs-12", Release::Bookworm)
}

#[test]
fn other_qdiscs_and_filters_are_respected_on_debian_13() -> Result {
    qdiscs("qdiscs-13", Release::Trixie)
}

/// The machine itself is the host `hap1`, without systemd. Linux 5.10 also counts the gate as locked
/// memory.
#[test]
fn root_can_check_a_host_and_start_vipd_by_hand() -> Result {
    let mut cluster = boot("by-hand", Release::Bullseye)?;
    let config = Config::new("lb")
        .node(Node::new("hap1", "192.0.2.1"))
        .group(Group::new("web", 85).address("192.0.2.85/24").interval(Duration::from_secs(1)));
    cluster.machine.write("/etc/vipd.toml", &config.text())?;
    let mut logs = |launcher: &str, text: &str| {
        let vipd = "vipd --config /etc/vipd.toml >/run/log 2>&1 </dev/null";
        cluster.machine.run(&format!("rm -f /run/log; {launcher} {vipd} & vipd=$!"))?;
        cluster.wait(text, |cluster| Ok(cluster.machine.run("cat /run/log")?.contains(text)))?;
        cluster.machine.run("kill $vipd; wait $vipd; cat /proc/mounts")
    };
    // This mount would end with vipd.
    logs("unshare -m", "mount -t bpf bpf /run/vipd-bpf")?;
    let limited = "/usr/bin/prlimit --memlock=65536 /usr/bin/setpriv --bounding-set=-sys_resource";
    logs(limited, "limited to 64 KiB here: set LimitMEMLOCK=infinity")?;
    let mounts = logs("", "gate-ready")?;
    assert_eq!(mounts.matches(" /run/vipd-bpf bpf ").count(), 1, "{mounts}");

    let machine = &mut cluster.machine;
    let state = "/usr/bin/tc qdisc show; nft list ruleset; ls /run/vipd-bpf";
    machine.run("/usr/bin/tc qdisc del dev lo clsact")?;
    let before = machine.run(state)?;
    let printed = machine.run("vipctl check /etc/vipd.toml")?;
    assert!(!printed.contains("this host would"), "{printed}");
    assert_eq!(machine.run(state)?, before);
    // The kernel removes the namespace of the check, and its filters, a moment later.
    cluster
        .wait("an unused module", |cluster| cluster.machine.run("rmmod cls_bpf").map(|_| true))?;
    let printed = cluster.machine.run("vipctl check /etc/vipd.toml")?;
    assert!(printed.contains("run `modprobe cls_bpf`"), "{printed}");
    Ok(())
}

/// The real server of LVS, with an address for each method. It answers with the one that was asked.
const REAL_SERVER: &str = "link set lo up\nlink set eth0 up\naddr add 192.168.34.50/24 dev eth0\n\
    addr add 192.168.34.85/32 dev lo\nlink set eth1 up\naddr add 10.1.0.50/24 dev eth1\n\
    rule add from 10.1.0.50 table 7\nroute add default via 10.1.0.1 table 7";

/// LVS works behind the gate with NAT and with direct routing, and so does a virtual MAC address.
#[test]
fn lvs_and_the_virtual_mac_work_on_debian_12() -> Result {
    let mut cluster = boot("lvs", Release::Bookworm)?;
    cluster.connect(Network::Flat)?;
    cluster.machine.run("/usr/bin/ip netns add real")?;
    let cable = |card| {
        format!("link add real-{card} up master br0 type veth peer name {card} netns real\n")
    };
    cluster.ip("switch", &(cable("eth0") + &cable("eth1")))?;
    cluster
        .run("real", "sysctl -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2")?;
    cluster.ip("real", REAL_SERVER)?;
    cluster.machine.run("mkdir /run/www && echo served >/run/www/index.html")?;
    cluster.run("real", "httpd -h /run/www")?;
    for (n, host) in (2..).zip(HOSTS) {
        cluster.ip(host, &format!("addr add 10.1.0.{n}/24 dev lan"))?;
        cluster.run(host, "sysctl -w net.ipv4.ip_forward=1")?;
        for (port, real) in [(80, "192.168.34.50 -g"), (81, "10.1.0.50:80 -m")] {
            cluster.run(host, &format!("ipvsadm -A -t {VIP}:{port} -s rr"))?;
            cluster.run(host, &format!("ipvsadm -a -t {VIP}:{port} -r {real}"))?;
        }
    }
    cluster.ip("client", &format!("neigh add {VIP} lladdr 00:00:5e:00:01:55 dev lan"))?;
    let mut config = Cluster::config(Safety::Lease);
    config.groups[0].addresses.insert(1, "10.1.0.1/24".into());
    let config = config.text();
    cluster.start(&(config + "virtual-mac = true\n"))?;
    let mut frozen = "";
    for _ in 0..2 {
        let mut holder = "";
        cluster.wait("both methods", |cluster| {
            let has = |cluster: &mut Cluster, host| {
                cluster.run(host, "/usr/bin/ip addr").is_ok_and(|all| all.contains(VIP))
            };
            holder =
                HOSTS.into_iter().find(|host| *host != frozen && has(cluster, host)).unwrap_or("");
            let mut get =
                |port| cluster.run("client", &format!("timeout 3 wget -qO- http://{VIP}:{port}/"));
            Ok(!holder.is_empty()
                && [80, 81]
                    .into_iter()
                    .all(|port| get(port).is_ok_and(|page| page.contains("served"))))
        })?;
        cluster.signal(holder, "STOP")?;
        frozen = holder;
    }
    assert_eq!(cluster.rounds()?.1, 0);
    Ok(())
}
