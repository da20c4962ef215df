//! `virtual-mac`: a client with a fixed neighbour entry reaches one host and never two, as a server and
//! as a gateway.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use netns_tests::peer::{frr, keepalived};
use netns_tests::three_nodes::{ECHO, Kind, ThreeNodes};
use netns_tests::{Capture, Frame, Host, Lab, Probe, Result, Stamp, wait_until};

use crate::common::*;

const MAC4: &str = "00:00:5e:00:01:55";
const MAC6: &str = "00:00:5e:00:02:55";
const VIP6: &str = "fd00:34::85";
/// Each node routes this address to a server of its own, so an answer shows who forwarded.
const BEYOND: &str = "10.99.0.2";
const PATIENCE: std::time::Duration = std::time::Duration::from_secs(20);

fn ask(client: &Host, ip: &str) -> Result<Probe> {
    let ip: IpAddr = ip.parse().expect("an address");
    Probe::start(client, SocketAddr::new(ip, ECHO), 2 * MS)
}

/// Waits until a host whose name ends with `name` answers.
fn answered_by(probe: &Probe, name: &str) -> Result {
    let from = Stamp::now();
    let is_it =
        || probe.timeline().answers.last().is_some_and(|a| a.sent > from && a.host.ends_with(name));
    wait_until(&format!("an answer of {name}"), PATIENCE, || Ok(is_it())).map(drop)
}

#[track_caller]
fn assert_never_two(probe: &Probe) {
    let mut hosts = BTreeMap::new();
    for answer in probe.timeline().answers {
        let first = hosts.entry(answer.sent).or_insert_with(|| answer.host.clone());
        assert_eq!(*first, answer.host, "both answered one request");
    }
}

/// Three hosts with a virtual MAC address, and a client that asks in three ways.
fn cluster(label: &str, kind: Kind) -> Result<(ThreeNodes, [Probe; 3])> {
    let mut rig = ThreeNodes::new(label, kind)?;
    for (n, host) in (132..).zip(&rig.hosts) {
        let server = rig.lab.host(&format!("s{}", host.name()), &[])?;
        server.plug("eth1", &format!("behind{n}"), &[&format!("{BEYOND}/24")])?;
        server.ip("route add default via 10.99.0.1\n")?;
        server.echo(ECHO)?;
        host.plug("eth1", &format!("behind{n}"), &["10.99.0.1/24"])?;
        host.ip(&format!("addr add {}/64 dev eth0 nodad\n", v6(n)))?;
        host.sysctl("net/ipv4/ip_forward", "1")?;
    }
    rig.client.ip(&format!(
        "addr add {}/64 dev eth0 nodad\nroute add {BEYOND} via {VIP}\n\
         neigh add {VIP} lladdr {MAC4} dev eth0\nneigh add {VIP6} lladdr {MAC6} dev eth0\n",
        v6(200)
    ))?;
    // Like a switch that has forgotten the MAC address, this one sends its frames to every host.
    rig.lab.flood()?;
    let config =
        rig.builder().map_groups(|group| group.address(VIP6_NET).keys("virtual-mac = true")).text();
    rig.start_all(&config)?;
    let probes =
        [ask(&rig.client, &VIP.to_string())?, ask(&rig.client, VIP6)?, ask(&rig.client, BEYOND)?];
    Ok((rig, probes))
}

fn served(rig: &ThreeNodes, probes: &[Probe], but: Option<usize>) -> Result<usize> {
    let holder = rig.wait_holder_but(but, PATIENCE)?;
    probes.iter().try_for_each(|probe| answered_by(probe, rig.hosts[holder].name()))?;
    Ok(holder)
}

#[test]
fn one_host_serves_and_forwards_after_a_freeze_a_cut_and_a_power_loss() -> Result {
    let (mut rig, probes) = cluster("vmac", Kind::Lease)?;
    rig.wait_ready()?;
    let frozen = served(&rig, &probes, None)?;
    rig.process(frozen).freeze()?;
    let cut = served(&rig, &probes, Some(frozen))?;
    // The frozen host still has the address. Its frames must not teach a switch the MAC address.
    let sent = Capture::start(&rig.hosts[frozen], "eth0", |f| {
        f.outgoing && f.bytes[6..9] == [0, 0, 0x5e]
    })?;
    rig.hosts[frozen].run(&["ping", "-c1", "-W1", "-I", &VIP.to_string(), &v4(201)])?;
    assert_eq!(sent.frames(), []);
    rig.process(frozen).thaw()?;
    rig.wait_ready()?;
    for other in rig.hosts.iter().filter(|host| host.name() != rig.hosts[cut].name()) {
        rig.hosts[cut].cut_between(other)?;
    }
    let lost = served(&rig, &probes, Some(cut))?;
    rig.lab.heal()?;
    rig.wait_ready()?;
    rig.power_loss(lost)?;
    served(&rig, &probes, Some(lost))?;
    probes.iter().for_each(assert_never_two);
    Ok(())
}

#[test]
fn a_frozen_holder_of_plain_vrrp_stops_forwarding() -> Result {
    let (rig, probes) = cluster("vmac-vrrp", Kind::Vrrp)?;
    let frozen = served(&rig, &probes, None)?;
    rig.process(frozen).freeze()?;
    served(&rig, &probes, Some(frozen))?;
    let probe = ask(&rig.client, BEYOND)?;
    wait_until("many answers", PATIENCE, || Ok(probe.timeline().answers.len() > 100))?;
    assert_never_two(&probe);
    Ok(())
}

#[test]
fn neighbours_learn_the_virtual_mac_also_across_a_restart() -> Result {
    let (mut rig, probes) = cluster("vmac-learn", Kind::Lease)?;
    rig.wait_ready()?;
    let holder = served(&rig, &probes, None)?;
    let other = host(&rig.lab, "other", 201)?;
    let adverts = Capture::start(&other, "eth0", Frame::is_vrrp)?;
    let config =
        std::fs::read_to_string(rig.hosts[holder].dir().join("vipd/vipd.toml")).expect("its file");
    rig.kill(holder);
    rig.start_with(holder, &config)?;
    // A slow start outlasts the lease, and then the address moves.
    rig.wait_ready()?;
    let holder = served(&rig, &probes, None)?;
    for (ip, mac) in [(VIP.to_string(), MAC4), (VIP6.to_owned(), MAC6)] {
        answered_by(&ask(&other, &ip)?, rig.hosts[holder].name())?;
        let entry =
            String::from_utf8_lossy(&other.run(&["ip", "neigh", "show", &ip])?.stdout).into_owned();
        assert!(entry.contains(mac), "{entry}");
    }
    for family in [1, 2] {
        adverts.wait_for("an advert", Stamp::now(), PATIENCE, |f| {
            f.bytes[6..12] == [0, 0, 0x5e, 0, family, VRID]
        })?;
    }
    // A real card drops frames for addresses that it was not told about.
    for (n, host) in rig.hosts.iter().enumerate() {
        wait_until("only the holder listens", PATIENCE, || {
            let table = host.run(&["bridge", "fdb", "show", "dev", "eth0"])?.stdout;
            Ok(String::from_utf8_lossy(&table).contains(MAC4) == (n == holder))
        })?;
    }
    Ok(())
}

/// The address moves from vipd to another program and back, behind a switch that learns.
fn share_with<T>(label: &str, start_other: impl FnOnce(&Host) -> Result<T>) -> Result {
    let lab = Lab::new(label)?;
    let (own, other, client) =
        (host(&lab, "hap1", 132)?, host(&lab, "gw1", 133)?, host(&lab, "client", 200)?);
    own.echo(ECHO)?;
    other.echo(ECHO)?;
    client.ip(&format!("neigh add {VIP} lladdr {MAC4} dev eth0\n"))?;
    let probe = ask(&client, &VIP.to_string())?;
    let _other = start_other(&other)?;
    answered_by(&probe, "gw1")?;
    let keys = "virtual-mac = true\npreempt = true\n".to_owned();
    let file = File {
        nodes: &[("hap1", 132, 200)],
        routers: &[("gw1", v4(133))],
        addresses: &[VIP_NET],
        keys,
    };
    let vipd = start(&own, &file.text())?;
    answered_by(&probe, "hap1")?;
    let from = Stamp::now();
    let adverts = Capture::start(&client, "eth0", Frame::is_vrrp)?;
    wait_until("the other router falls silent", PATIENCE, || {
        let last: Vec<_> =
            adverts.frames().iter().rev().take(10).filter_map(Frame::advert).collect();
        Ok(last.len() == 10 && last.iter().all(|advert| advert.priority == 200))
    })?;
    probe.wait_answer(from, PATIENCE)?;
    vipd.process.freeze()?;
    answered_by(&probe, "gw1")?;
    vipd.process.thaw()?;
    answered_by(&probe, "hap1")
}

#[test]
fn keepalived_shares_the_virtual_mac() -> Result {
    let file = format!(
        "vrrp_instance a {{\ninterface eth0\nuse_vmac\nversion 3\nadvert_int 0.1\nvirtual_router_id {VRID}\n\
         virtual_ipaddress {{\n{VIP}\n}}\n}}\n"
    );
    share_with("vmac-keep", |host| keepalived::start_with(host, &file))
}

#[test]
fn frr_shares_the_virtual_mac() -> Result {
    let instance = frr::Instance {
        vrid: VRID,
        priority: 100,
        version: 3,
        interval: 100 * MS,
        address: VIP.to_string(),
    };
    share_with("vmac-frr", |host| frr::Frr::start(host, &instance))
}
