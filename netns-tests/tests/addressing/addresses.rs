//! The virtual addresses in the kernel: as configured, and only on the holder.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use netns_tests::cluster::{Cluster, Event, events, wait_event};
use netns_tests::config::{Address, Config, Group};
use netns_tests::peer::vipd::Vipd;
use netns_tests::three_nodes::{Kind, ThreeNodes};
use netns_tests::{Capture, Frame, Host, Injector, Result, Stamp, hex, pause, run, wait_until};
use serde_json::Value;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const GROUP: &str = "postgres";
/// The address of [`Group::postgres`].
const VIP: &str = "192.168.34.85";

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Deletes `address` by hand, and returns how long it was missing.
fn delete(cluster: &Cluster, address: &str) -> Result<Duration> {
    let (vip, _) = address.split_once('/').expect("a prefix length");
    let at = Stamp::now();
    cluster.hap1.ip(&format!("addr del {address} dev eth0\n"))?;
    let gone = cluster.watch.wait_event(ip(vip), false, at, SECOND)?;
    let back = cluster.watch.wait_event(ip(vip), true, gone.at, 2 * SECOND)?;
    Ok(back.at.since(gone.at))
}

#[test]
fn a_deleted_address_is_restored_and_no_other_address_changes() -> Result {
    let cluster = Cluster::new("one-of-three")?;
    let group = Group::postgres().addresses(["192.168.34.86/24", "192.168.34.87/24"]).addresses([
        "fd00:34::85/64",
        "fd00:34::86/64",
        "fd00:34::87/64",
    ]);
    let (vipd1, vipd2) = cluster.start(&Config::pair(group), GROUP)?;
    cluster.watch.wait_holders(ip("fd00:34::87"), &["hap1"], SECOND)?;
    pause(100 * MS);
    let from = Stamp::now();
    for address in ["192.168.34.86/32", "fd00:34::86/64"] {
        println!("{address} was gone for {:?}", delete(&cluster, address)?);
    }
    pause(300 * MS);
    let others: Vec<_> = cluster
        .watch
        .events()
        .into_iter()
        .filter(|e| e.at > from && ![ip("192.168.34.86"), ip("fd00:34::86")].contains(&e.ip))
        .collect();
    assert!(others.is_empty(), "{others:?}");
    for vip in ["192.168.34.86", "fd00:34::86"] {
        wait_event(&vipd1, "address-restored", vip, SECOND)?;
        assert!(cluster.hap1.has(ip(vip))?);
    }
    assert_eq!(
        (vipd1.role(GROUP)?, vipd2.role(GROUP)?),
        ("active".to_owned(), "backup".to_owned())
    );
    let kinds = |vipd| -> Result<Vec<Event>> {
        Ok(events(vipd)?.into_iter().filter(|e| e.kind == "active").collect())
    };
    assert_eq!((kinds(&vipd1)?.len(), kinds(&vipd2)?.len()), (1, 0));
    Ok(())
}

/// Deletes the address on `host` whenever it is there, until vipd reports that. Returns how often.
fn contend(host: &Host, vipd: &Vipd) -> Result<u32> {
    let mut deleted = 0;
    wait_until("the event address-contended", 10 * SECOND, || {
        let del = host.run(&["ip", "addr", "del", "192.168.34.85/32", "dev", "eth0"])?;
        deleted += u32::from(del.status.success());
        Ok(events(vipd)?.iter().any(|e| e.kind == "address-contended" && e.text.contains(VIP)))
    })?;
    Ok(deleted)
}

#[test]
fn a_holder_gives_up_an_address_that_is_deleted_again_and_again() -> Result {
    let cluster = Cluster::new("contended")?;
    let (vipd1, mut vipd2) =
        cluster.start(&Config::pair(Group::postgres().keys("restore-limit = 3")), GROUP)?;
    let deleted = contend(&cluster.hap1, &vipd1)?;
    println!("deleted {deleted} times");
    assert!(deleted > 3, "{deleted}");
    vipd2.wait_role(GROUP, "active", 3 * SECOND)?;
    cluster.watch.wait_holders(ip(VIP), &["hap2"], SECOND)?;

    assert_eq!(cluster.watch.two_holders(ip(VIP)), []);
    pause(SECOND);
    assert_eq!(vipd1.role(GROUP)?, "backup");
    Ok(())
}

#[test]
fn a_host_without_a_peer_always_restores_a_deleted_address() -> Result {
    let cluster = Cluster::new("contended-alone")?;
    let config = Config::pair(Group::postgres().keys("restore-limit = 3")).text();
    let mut vipd1 = Vipd::start(&cluster.hap1, &config)?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    contend(&cluster.hap1, &vipd1)?;
    for _ in 0..5 {
        vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
        cluster.watch.wait_holders(ip(VIP), &["hap1"], 3 * SECOND)?;
        delete(&cluster, "192.168.34.85/32")?;
    }

    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    cluster.watch.wait_holders(ip(VIP), &["hap1"], 3 * SECOND)?;
    Ok(())
}

/// A program on every host deletes the address again and again.
#[test]
fn an_address_that_is_deleted_on_every_host_is_never_missing_for_long() -> Result {
    let cluster = ThreeNodes::started("lost-everywhere", Kind::Lease)?;
    let script = format!("while sleep 0.3; do ip addr del {VIP}/32 dev eth0; done");
    let from = Stamp::now();
    let deleting: Result<Vec<_>> =
        cluster.hosts.iter().map(|host| host.spawn("deleting", &["sh", "-c", &script])).collect();
    pause(20 * SECOND);
    drop(deleting?);
    let changes = cluster.watch.holders(ip(VIP));
    let mut longest = Duration::ZERO;
    for pair in changes.windows(2).filter(|pair| pair[0].0 > from) {
        if pair[0].1.is_empty() {
            longest = longest.max(pair[1].0.since(pair[0].0));
        }
    }
    println!("missing for {longest:?} at most, {} changes", changes.len());
    // Hosts that have given the address up would leave it alone for a minute.
    assert!(longest < 5 * SECOND, "{changes:?}");
    Ok(())
}

/// The interface and the details of an address, as `ip` shows them.
fn described(host: &Host, vip: &str) -> Result<(String, Value)> {
    let text = run::stdout(&["ip", "-n", host.namespace(), "-j", "-d", "addr"])?;
    let links: Value = serde_json::from_str(&text).expect("JSON");
    let all = links.as_array().cloned().unwrap_or_default();
    let found = all.iter().find_map(|link| {
        let address = link["addr_info"].as_array()?.iter().find(|a| a["local"] == vip)?;
        Some((link["ifname"].as_str()?.to_owned(), address.clone()))
    });
    Ok(found.unwrap_or_else(|| panic!("{vip} is missing: {text}")))
}

#[test]
fn addresses_are_added_as_configured() -> Result {
    let cluster = Cluster::new("configured")?;
    cluster.hap1.plug("eth1", "back", &["10.0.0.1/24"])?;
    // The addresses of a holder are usable at once, even if the kernel looks for duplicate
    // addresses.
    for nic in ["eth0", "eth1"] {
        cluster.hap1.sysctl(&format!("net/ipv6/conf/{nic}/accept_dad"), "1")?;
    }
    cluster.hap1.sysctl("net/ipv6/conf/all/accept_dad", "1")?;
    let adverts = Capture::start(&cluster.client, "eth0", Frame::is_vrrp)?;
    let group = Group::new(GROUP, 85)
        .address(Address::from("192.168.34.85/25").label("eth0:vip"))
        .address(Address::from("10.0.0.85/32").interface("eth1"))
        .address("fd00:34::85/64")
        .address(Address::from("fd00:34::86/128").preferred());
    let from = Stamp::now();
    let mut vipd1 = Vipd::start(&cluster.hap1, &Config::pair(group).text())?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    let link_local = "fe80::200:5eff:fe00:255";
    let all = ["192.168.34.85", "10.0.0.85", "fd00:34::85", "fd00:34::86", link_local].map(ip);
    for vip in all {
        let added = cluster.watch.wait_event(vip, true, from, SECOND)?;
        assert_eq!(added.mark, b'V', "{vip}");
    }
    let of = |vip: &str| described(&cluster.hap1, vip);
    let (nic, vip) = of("192.168.34.85")?;
    assert_eq!(
        (nic.as_str(), &vip["prefixlen"], &vip["label"]),
        ("eth0", &32.into(), &"eth0:vip".into())
    );
    let (nic, vip) = of("10.0.0.85")?;
    assert_eq!((nic.as_str(), &vip["prefixlen"]), ("eth1", &32.into()));
    for (vip, prefix, deprecated) in
        [("fd00:34::85", 64, true), ("fd00:34::86", 128, false), (link_local, 64, true)]
    {
        let (nic, address) = of(vip)?;
        assert_eq!((nic.as_str(), &address["prefixlen"]), ("eth0", &prefix.into()), "{vip}");
        assert_eq!(address["deprecated"] == true, deprecated, "{address}");
        assert_eq!((&address["nodad"], &address["tentative"]), (&true.into(), &Value::Null));
    }
    let of_ipv6 = |f: &Frame| f.advert().is_some_and(|a| a.source.is_ipv6());
    let advert = adverts.wait_for("an IPv6 advert", from, SECOND, of_ipv6)?;
    // Behind the headers of Ethernet (14), IPv6 (40) and VRRP (8).
    assert_eq!(hex(&advert.bytes[62..78]), "fe8000000000000002005efffe000255");
    let source = advert.advert().map(|a| a.source);
    assert_ne!(source, Some(ip(link_local)), "adverts come from the own address of the host");
    Ok(())
}

/// The default of the kernel and of Debian: all addresses of a subnet are removed with the first
/// one.
fn addresses_of_a_subnet_go_together(host: &Host) -> Result {
    host.sysctl("net/ipv4/conf/all/promote_secondaries", "0")?;
    host.sysctl("net/ipv4/conf/eth0/promote_secondaries", "0")
}

#[test]
fn a_host_keeps_its_own_address_after_it_was_removed_and_added_again() -> Result {
    let cluster = Cluster::new("own-again")?;
    addresses_of_a_subnet_go_together(&cluster.hap1)?;
    let mut vipd1 = Vipd::start(&cluster.hap1, &Config::pair(Group::postgres()).text())?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    for _ in 0..3 {
        cluster.hap1.ip("addr del 192.168.34.132/24 dev eth0\n\
             addr add 192.168.34.132/24 dev eth0\n")?;
        vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
        cluster.watch.wait_holders(ip(VIP), &["hap1"], SECOND)?;
    }
    vipd1.process.term()?;
    cluster.watch.wait_holders(ip(VIP), &[], 3 * SECOND)?;
    assert!(cluster.hap1.has(ip("192.168.34.132"))?, "the host's own address is gone");
    Ok(())
}

#[test]
fn the_own_address_of_a_host_stays_when_a_leftover_virtual_address_is_removed() -> Result {
    let cluster = Cluster::new("vip-first")?;
    addresses_of_a_subnet_go_together(&cluster.hap1)?;
    cluster.hap1.ip("addr del 192.168.34.132/24 dev eth0\n\
         addr add 192.168.34.85/24 dev eth0\n\
         addr add 192.168.34.132/24 dev eth0\n")?;
    let mut vipd2 = Vipd::start(&cluster.hap2, &Config::pair(Group::postgres()).text())?;
    vipd2.wait_role(GROUP, "active", 5 * SECOND)?;
    let vipd1 = Vipd::start(&cluster.hap1, &Config::pair(Group::postgres()).text())?;
    cluster.watch.wait_holders(ip(VIP), &["hap2"], 3 * SECOND)?;
    wait_event(&vipd1, "leftover", "", SECOND)?;
    assert!(cluster.hap1.has(ip("192.168.34.132"))?, "the host's own address is gone");
    let setting = cluster.hap1.run(&["cat", "/proc/sys/net/ipv4/conf/eth0/promote_secondaries"])?;
    assert_eq!(setting.stdout, b"0\n", "the setting of the host is unchanged");
    Ok(())
}

#[test]
fn a_restarted_host_removes_the_address_that_a_killed_vipd_left() -> Result {
    let cluster = Cluster::new("left")?;
    let (vipd1, mut vipd2) = cluster.start(&Config::pair(Group::postgres()), GROUP)?;
    vipd1.process.kill()?;
    vipd2.wait_role(GROUP, "active", 3 * SECOND)?;
    cluster.watch.wait_holders(ip(VIP), &["hap1", "hap2"], SECOND)?;
    let at = Stamp::now();
    drop(vipd1);
    let mut vipd1 = Vipd::start(&cluster.hap1, &Config::pair(Group::postgres()).text())?;
    let ended = cluster.watch.wait_holders(ip(VIP), &["hap2"], 3 * SECOND)?;
    println!("two holders for {:?} after the restart", ended.since(at));
    wait_event(&vipd1, "leftover", "1 address", SECOND)?;
    vipd1.wait_role(GROUP, "backup", SECOND)?;
    pause(SECOND);
    assert_eq!(cluster.watch.holders_now(ip(VIP)), ["hap2".to_owned()].into());
    Ok(())
}

#[test]
fn a_single_host_holds_the_address_again_after_vipd_was_killed() -> Result {
    let cluster = Cluster::new("left-alone")?;
    let config = Config::pair(Group::postgres()).text();
    let mut vipd1 = Vipd::start(&cluster.hap1, &config)?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    vipd1.process.kill()?;
    drop(vipd1);
    let at = Stamp::now();
    let mut vipd1 = Vipd::start(&cluster.hap1, &config)?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    let back = cluster.watch.wait_holders(ip(VIP), &["hap1"], SECOND)?;
    println!("held again {:?} after the start", back.since(at));
    pause(500 * MS);
    assert!(cluster.hap1.has(ip(VIP))?);
    Ok(())
}

#[test]
fn a_restart_removes_the_addresses_of_the_old_configuration_and_no_others() -> Result {
    let cluster = Cluster::new("earlier")?;
    let old =
        Group::postgres().addresses(["192.168.34.86/24", "192.168.34.87/24", "fd00:34::86/64"]);
    let mut vipd1 = Vipd::start(&cluster.hap1, &Config::pair(old).text())?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    for vip in ["192.168.34.87", "fd00:34::86"] {
        cluster.watch.wait_holders(ip(vip), &["hap1"], SECOND)?;
    }
    vipd1.process.kill()?;
    drop(vipd1);
    // Two addresses now belong to the operator.
    cluster.hap1.ip("addr del 192.168.34.87/32 dev eth0\n\
         addr add 192.168.34.87/24 dev eth0\n\
         addr add 192.168.34.99/24 dev eth0\n")?;
    let mut vipd1 = Vipd::start(&cluster.hap1, &Config::pair(Group::postgres()).text())?;
    for vip in ["192.168.34.86", "fd00:34::86"] {
        cluster.watch.wait_holders(ip(vip), &[], 3 * SECOND)?;
    }
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    for own in [VIP, "192.168.34.87", "192.168.34.99", "192.168.34.132"] {
        assert!(cluster.hap1.has(ip(own))?, "{own}");
    }
    Ok(())
}

#[test]
fn a_virtual_address_on_a_wrong_interface_or_host_is_removed() -> Result {
    let cluster = Cluster::new("wrong-place")?;
    cluster.hap1.plug("eth1", "back", &["10.0.0.1/24"])?;
    let (vipd1, _two) = cluster.start(&Config::pair(Group::postgres()), GROUP)?;
    let carries = |nic: &str| -> Result<bool> {
        let text = run::stdout(&["ip", "-n", cluster.hap1.namespace(), "addr", "show", nic])?;
        Ok(text.contains(VIP))
    };
    cluster.hap1.ip("addr add 192.168.34.85/24 dev eth1\n")?;
    wait_until("its removal from eth1", SECOND, || Ok(!carries("eth1")?))?;
    assert!(carries("eth0")?);
    assert_eq!(vipd1.role(GROUP)?, "active");

    cluster.hap2.ip("addr add 192.168.34.85/24 dev eth0\n")?;
    wait_until("its removal from the Backup", SECOND, || Ok(!cluster.hap2.has(ip(VIP))?))?;
    assert!(cluster.hap1.has(ip(VIP))?);
    Ok(())
}

/// A gratuitous ARP: `vip` is at `mac`.
fn claim(vip: Ipv4Addr, mac: [u8; 6]) -> Vec<u8> {
    let mut frame = vec![0xff; 6];
    frame.extend(mac);
    frame.extend([0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1]);
    frame.extend(mac);
    frame.extend(vip.octets());
    frame.extend([0; 6]);
    frame.extend(vip.octets());
    frame
}

#[test]
fn another_machine_that_claims_the_address_is_reported_and_answered() -> Result {
    let cluster = Cluster::new("claim")?;
    let (vipd1, _two) = cluster.start(&Config::pair(Group::postgres()), GROUP)?;
    let arp = Capture::start(&cluster.client, "eth0", |f: &Frame| f.is_arp() && !f.outgoing)?;
    // The announcements after the takeover have ended.
    pause(3500 * MS);
    let vip = Ipv4Addr::new(192, 168, 34, 85);
    let other_mac = [0x02, 0, 0, 0x0b, 0xad, 0x02];
    let at = Stamp::now();
    Injector::open(&cluster.client, "eth0")?.send(&claim(vip, other_mac))?;
    let holder = cluster.hap1.mac().replace(':', "");
    let announced =
        |f: &Frame| f.bytes.get(28..32) == Some(&vip.octets()) && hex(&f.bytes[22..28]) == holder;
    let answer = arp.wait_for("another announcement", at, SECOND, announced)?;
    println!("answered {:?} after the claim", answer.at.since(at));
    wait_event(&vipd1, "address-conflict", "02:00:00:0b:ad:02", SECOND)?;
    assert_eq!(vipd1.role(GROUP)?, "active");
    Ok(())
}

/// Nothing announces the address there, and without vipd nothing removes it.
#[test]
fn an_address_that_was_added_by_hand_to_a_host_without_vipd_is_reported() -> Result {
    let cluster = Cluster::new("byhand")?;
    let (vipd1, mut vipd2) = cluster.start(&Config::pair(Group::postgres()), GROUP)?;
    vipd2.process.term()?;
    vipd2.process.wait(5 * SECOND)?;
    cluster.hap2.ip("addr add 192.168.34.85/32 dev eth0\n")?;
    wait_event(&vipd1, "address-conflict", &cluster.hap2.mac(), 20 * SECOND)?;
    Ok(())
}

fn output(host: &Host, argv: &[&str]) -> Result<String> {
    Ok(String::from_utf8_lossy(&host.run(argv)?.stdout).into_owned())
}

#[test]
fn a_prefix_that_is_wider_than_the_own_one_serves_its_whole_network() -> Result {
    let cluster = Cluster::new("wider-prefix")?;
    let far = cluster.lab.host("far", &["192.168.35.10/23"])?;
    let group = Group::new(GROUP, 85).address(format!("{VIP}/23"));
    let (vipd, _backup) = cluster.start(&Config::pair(group), GROUP)?;
    cluster.watch.wait_holders(ip(VIP), &["hap1"], 10 * SECOND)?;

    wait_until("an answer", 10 * SECOND, || {
        Ok(far.run(&["ping", "-c1", "-W1", VIP])?.status.success())
    })?;
    let route = output(&cluster.hap1, &["ip", "route", "get", "192.168.34.20"])?;
    assert!(route.contains("src 192.168.34.132"), "{route}");

    let file = cluster.hap1.dir().join("vipd/vipd.toml").display().to_string();
    let said = netns_tests::cluster::printed(&vipd.ctl(&["check", &file])?);
    assert!(said.contains("wider network"), "{said}");
    Ok(())
}

#[test]
fn servers_are_reached_from_the_own_address_if_the_file_has_no_wider_prefix() -> Result {
    for prefix in [24, 25] {
        let cluster = Cluster::new("other-prefix")?;
        let group = Group::new(GROUP, 85).address(format!("{VIP}/{prefix}"));
        let _daemons = cluster.start(&Config::pair(group), GROUP)?;
        cluster.watch.wait_holders(ip(VIP), &["hap1"], 10 * SECOND)?;

        let routes = output(&cluster.hap1, &["ip", "route"])?;
        assert!(!routes.contains(VIP), "{routes}");
    }
    Ok(())
}

#[test]
fn the_own_address_comes_first_again_after_the_interface_was_configured_anew() -> Result {
    const OWN: &str = "192.168.34.132";
    let cluster = Cluster::new("first-address")?;
    let group = Group::postgres().interval(SECOND).addresses(["192.168.35.86/24"]);
    let (vipd, _backup) = cluster.start(&Config::pair(group), GROUP)?;
    let addresses = || -> Result<Vec<String>> {
        let line = output(&cluster.hap1, &["ip", "-4", "-brief", "address", "show", "eth0"])?;
        let mut all: Vec<_> = line.split_whitespace().skip(2).map(str::to_owned).collect();
        // The order of the floating addresses does not matter.
        all[1..].sort();
        Ok(all)
    };
    let right = [format!("{OWN}/24"), format!("{VIP}/32"), "192.168.35.86/24".to_owned()];
    wait_until("all addresses", 10 * SECOND, || Ok(addresses()? == right))
        .inspect_err(|_| println!("{:?}", addresses()))?;

    // The kernel deletes a route when its source has left the host, be it only for a moment.
    cluster.hap1.ip(&format!(
        "link set lo up\nroute add 10.9.0.0/16 dev lo src {VIP}\n\
         addr del {OWN}/24 dev eth0\naddr add {OWN}/24 dev eth0\n"
    ))?;
    wait_until("the old order", 10 * SECOND, || Ok(addresses()? == right))
        .inspect_err(|_| println!("{:?}", addresses()))?;

    assert!(output(&cluster.hap1, &["ip", "route"])?.contains("10.9.0.0/16"));
    assert_eq!(vipd.role(GROUP)?, "active");
    assert!(!vipd.process.log().contains("restored"), "{}", vipd.process.log());
    Ok(())
}
