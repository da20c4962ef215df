//! Three hosts that have their clients on a second card: which interface an address uses, and what
//! happens when it fails.

use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::{Event, KernelAddress, Link};
use vipd_data::status::Role;
use vipd_formats::types::{IfIndex, Mac};
use vipd_sim::host::{ETH0, ETH1};
use vipd_sim::parse;
use vipd_sim::rig::{Rig, V4, VIP, VIP6, ip};
use vipd_sim::world::{Fault, World, others};

const S: Duration = Duration::from_secs(1);
const SAFETIES: [&str; 2] = ["lease", "vrrp"];
const BY_NETWORK: &str = "addresses = [\"198.51.100.85/24\"]";
const BY_NAME: &str = "addresses = [{ address = \"198.51.100.85/24\", interface = \"eth1\" }]";
const BY_ROUTE: &str = "addresses = [\"192.0.2.85/24\"]\n\
                        routes = [{ to = \"10.0.0.0/8\", interface = \"eth1\" }]";
const BY_GATEWAY: &str = "addresses = [\"192.0.2.85/24\"]\n\
                          routes = [{ to = \"10.0.0.0/8\", via = \"198.51.100.254\" }]";

fn second_address(host: usize) -> KernelAddress {
    let ip = IpAddr::from([198, 51, 100, u8::try_from(host + 1).unwrap()]);
    KernelAddress { index: ETH1, ip, prefix: 24, ours: false }
}

fn card(index: IfIndex, name: &str, up: bool) -> Link {
    Link {
        index,
        name: name.into(),
        altnames: Vec::new(),
        mac: Mac([2; 6]),
        up,
        has_arp: true,
        mtu: 1500,
    }
}

/// Three hosts that have run for a while. All but `without` have the second card.
fn started(safety: &str, lines: &str, without: Option<u8>) -> World {
    let node = |n| format!("[[node]]\nname = \"lb{n}\"\naddress = \"192.0.2.{n}\"\n");
    let text = format!(
        "cluster = {{ name = \"c\", secret = \"/s\", lease = \"220ms\" }}\n\
         {}[[group]]\nname = \"lb\"\nvrid = 1\nsafety = \"{safety}\"\n{lines}\n",
        [1, 2, 3].map(node).concat()
    );
    let mut world = World::new(0, parse(&text), |n, host| {
        host.own.extend((Some(n) != without).then(|| (ETH1, second_address(n.into()).ip)));
    });
    world.run(10 * S);
    world
}

/// The host is no candidate, and every host says why.
fn assert_out(world: &World, out: usize, condition: &str, why: &str) {
    let own = world.condition(out, condition);
    assert!(own.as_ref().is_some_and(|text| text.contains(why)), "{own:?}");
    for host in 0..3 {
        let group = world.group(host);
        assert_eq!(group.active, world.holder().map(|holder| world.name(holder)));
        let candidate = &group.candidates[out];
        assert!(!candidate.next && !candidate.is_ready_backup, "{candidate:?}");
        assert!(candidate.words.contains(why), "{candidate:?}");
    }
    assert!(others(out).all(|host| world.condition(host, "peer-unfit").is_some()));
}

#[test]
fn a_host_whose_second_card_fails_does_not_serve_until_it_is_back() {
    type Report = fn() -> Event<'static>;
    let faults: [(Report, &str, &str); 2] = [
        (|| Event::Link(card(ETH1, "eth1", false)), "no-carrier", "eth1 is down"),
        (|| Event::LinkGone(ETH1), "no-interface", "eth1 does not exist"),
    ];
    for safety in SAFETIES {
        for lines in [BY_NETWORK, BY_NAME, BY_ROUTE, BY_GATEWAY] {
            for (fault, condition, why) in faults {
                let mut world = started(safety, lines, None);
                let holder = world.holder().unwrap();
                let (backup, last) = ((holder + 1) % 3, (holder + 2) % 3);
                for host in [backup, holder] {
                    if matches!(fault(), Event::LinkGone(_)) {
                        world.hosts[host].addresses.remove(&ip("198.51.100.85"));
                    }
                    world.step(host, fault());
                    world.run(S);
                    assert_out(&world, host, condition, why);
                }
                assert_eq!(world.holder(), Some(last), "{safety} {lines} {why}");
                world.step(holder, Event::Link(card(ETH1, "eth1", true)));
                world.step(holder, Event::Address(second_address(holder)));
                world.run(S);
                world.inject(Fault::Stop(last));
                world.run_until(5 * S, |world| world.holder() == Some(holder));
            }
        }
    }
}

#[test]
fn a_host_that_starts_without_the_card_learns_from_the_others_that_it_lacks_it() {
    for safety in SAFETIES {
        let mut world = started(safety, &format!("{BY_NETWORK}\npreempt = true"), Some(0));
        assert_eq!(world.holder(), Some(1));
        assert_out(&world, 0, "no-interface", "in the network of 198.51.100.85");
        world.step(0, Event::Link(card(ETH1, "enp4s0", true)));
        world.step(0, Event::Address(second_address(0)));
        world.run_until(10 * S, |world| world.holder() == Some(0));
        assert_eq!(world.group(0).addresses[0].interface.as_deref(), Some("enp4s0"));
        world.step(0, Event::AddressGone(second_address(0)));
        world.run_until(S, |world| world.holder() == Some(1));
    }
}

#[test]
fn a_holder_that_restarts_without_its_card_does_not_keep_the_lease() {
    let mut world = started("lease", BY_NAME, None);
    let holder = world.holder().unwrap();
    world.hosts[holder].own.pop();
    world.inject(Fault::Restart(holder));
    world.run_until(3 * S, |world| world.holder().is_some_and(|new| new != holder));
}

#[test]
fn a_group_on_a_second_network_does_not_miss_backups_that_send_no_adverts() {
    let lines = format!("{BY_NETWORK}\ninterface = \"eth1\"");
    for safety in SAFETIES {
        let world = started(safety, &lines, None);
        assert_eq!(world.condition(world.holder().unwrap(), "never-heard-peer"), None);
    }
    let mut without_messages = Rig::active(&lines);
    without_messages.wait(10 * S);
    assert!(!without_messages.has_condition("never-heard-peer"));
}

#[test]
fn a_holder_that_loses_its_second_card_tells_the_other_routers() {
    let mut rig = Rig::active(BY_NAME);
    rig.link(ETH1, false);
    assert_eq!((rig.adverts(V4), rig.role()), (vec![0], Role::Init));
}

#[test]
fn an_interface_is_known_by_its_alternative_names() {
    let mut rig = Rig::active(BY_NAME);
    rig.step(Event::Link(card(ETH1, "enp4s0", true)));
    assert!(rig.has_condition("no-interface"));
    rig.step(Event::Link(Link { altnames: vec!["eth1".into()], ..card(ETH1, "enp4s0", true) }));
    rig.wait_until_active();
    assert_eq!(rig.group().addresses[0].interface.as_deref(), Some("enp4s0"));
}

#[test]
fn an_address_goes_on_the_interface_of_its_network() {
    let named = "interface = \"eth0\"";
    let rows = [
        // The group's keys, the virtual address, and the host's addresses on eth0 and eth1.
        ("", "10.20.0.85/24", None, "10.20.0.1/24", "eth1"),
        ("", "10.20.0.85/32", None, "10.20.0.1/24", "eth1"),
        ("", "10.20.0.85/24", None, "10.20.0.1/16", "eth1"),
        ("", "10.20.0.85/24", Some("10.0.0.1/8"), "10.20.0.1/24", "eth1"),
        ("", "10.20.0.85/24", Some("10.20.0.2/24"), "10.20.0.1/24", "eth0"),
        ("", "10.20.0.85/24", None, "10.21.0.1/24", "eth0"),
        ("", "fd00:20::85/64", None, "fd00:20::1/64", "eth1"),
        ("", "fd00:20::85/64", None, "fd00:20::1/128", "eth1"),
        (named, "10.20.0.85/24", None, "10.20.0.1/24", "eth1"),
        (named, "10.20.0.85/24", None, "10.0.0.1/8", "eth0"),
        (named, "10.20.0.85/24", Some("10.0.0.1/8"), "10.20.0.1/24", "eth0"),
    ];
    for (keys, address, first, second, expected) in rows {
        let mut rig = Rig::active(&format!("addresses = [\"{address}\"]\n{keys}"));
        for (index, own) in first.map(|own| (ETH0, own)).into_iter().chain([(ETH1, second)]) {
            let (own, prefix) = own.split_once('/').unwrap();
            rig.address(index, own, prefix.parse().unwrap());
        }
        let group = rig.group();
        let found = group.addresses.iter().filter(|found| found.address == address);
        let found: Vec<_> = found.map(|found| found.interface.as_deref()).collect();
        assert_eq!(found, [Some(expected)], "{keys} {address} {first:?} {second}");
    }
}

#[test]
fn an_ipv6_network_gets_a_route_while_the_host_has_no_address_in_it() {
    let mut rig = Rig::active(&format!("addresses = [\"{VIP}/24\", \"{VIP6}/64\"]"));
    let routes = |rig: &Rig| rig.group().routing.into_iter().map(|r| r.what).collect::<Vec<_>>();
    assert_eq!(routes(&rig), ["route 2001:db8::/64 metric 4096"]);
    let own = KernelAddress { index: ETH0, ip: ip("2001:db8::11"), prefix: 64, ours: false };
    rig.step(Event::Address(own));
    assert_eq!(routes(&rig), [""; 0]);
    rig.step(Event::AddressGone(own));
    assert_eq!(routes(&rig).len(), 1);
}
