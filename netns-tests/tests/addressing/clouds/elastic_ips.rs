//! An Elastic IP on hosts that have public addresses of their own.

use std::net::{IpAddr, Ipv4Addr, TcpListener};

use netns_tests::cluster::printed;
use netns_tests::netns::run_in;
use netns_tests::peer::cloud::{ADDRESS, Cloud};
use netns_tests::routed::{Fault, LIMIT, Routed, VIP, VIPS, addresses};
use netns_tests::{Result, Stamp, pause, wait_until};

use super::{assert_no_run_failed, call, install, start};
use crate::common::MS;

fn primary(n: usize) -> IpAddr {
    addresses(n, 2)[0]
}

fn secondary(n: usize) -> IpAddr {
    addresses(n, 3)[0]
}

fn own_public(n: usize) -> Ipv4Addr {
    Ipv4Addr::new(203, 0, 113, u8::try_from(n + 1).unwrap())
}

/// Each host has a secondary address in AWS, and a public address. That of the last is no Elastic IP.
fn account(label: &str) -> Result<(Routed, Cloud)> {
    let site = Routed::new(label)?;
    let cloud = Cloud::start(&site)?;
    for n in 0..3 {
        cloud.state().ec2.public.insert(primary(n), own_public(n));
        cloud.state().ec2.secondary[n].push(secondary(n));
    }
    cloud.state().ec2.automatic.insert(own_public(2));
    Ok((site, cloud))
}

fn configure_secondary(site: &Routed, n: usize) -> Result {
    site.cluster.hosts[n].ip(&format!("addr add {}/24 dev eth1", secondary(n)))
}

fn keys(site: &Routed) -> Result<String> {
    let agent = install(site, "aws")?;
    Ok(format!("agent = '{agent}'\nmode = 'elastic-ip'\nendpoint = 'http://{ADDRESS}'"))
}

/// What `command` says on host number `n` about the configuration with `more` at its end.
fn examine(site: &mut Routed, n: usize, command: &str, more: &str) -> Result<String> {
    let file = site.router.write("new.toml", &format!("{}\n{more}", site.config))?;
    let arguments = [command, "--node", &format!("hap{}", n + 1), file.to_str().unwrap()];
    Ok(printed(&site.cluster.vipd(n).ctl(&arguments)?))
}

#[test]
fn it_visits_every_host_twice_and_all_keep_their_own_address() -> Result {
    let (mut site, cloud) = account("visits")?;
    (0..3).try_for_each(|n| configure_secondary(&site, n))?;
    let keys = keys(&site)?;
    start(&mut site, &keys)?;
    let clients = site.clients(&VIPS[..1], 50 * MS)?;
    clients.wait_served_by(|_| true)?;
    for _ in 0..6 {
        let (old, from) = (site.wait_ready()?, Stamp::now());
        site.cause(Fault::Move, old)?;
        clients.wait_served_by(|n| n == (old + 1) % 3)?;
        println!("clients waited {:.1?}", clients.longest_waits(from));
        for n in 0..3 {
            assert_eq!(cloud.state().ec2.public.get(&primary(n)), Some(&own_public(n)));
        }
    }
    assert_no_run_failed(&mut site)?;
    let old = site.wait_ready()?;
    site.cause(Fault::PowerLoss, old)?;
    clients.wait_served_by(|n| n != old)
}

#[test]
fn check_and_doctor_name_the_address_that_a_takeover_then_displaces() -> Result {
    let (mut site, cloud) = account("warning")?;
    let keys = keys(&site)?;
    start(&mut site, &keys)?;
    let holder = site.wait_ready()?;
    let clients = site.clients(&VIPS[..1], 50 * MS)?;
    clients.wait_served_by(|n| n == holder)?;
    let (next, last) = ((holder + 1) % 3, (holder + 2) % 3);
    let warning = |vip, n| format!("{vip} would displace the public address {}", own_public(n));
    for (n, command) in [(next, "check"), (last, "doctor")] {
        let text = examine(&mut site, n, command, "")?;
        assert!(
            text.contains(&warning(VIP, n)) && text.contains("not configured in Linux"),
            "{text}"
        );
    }

    configure_secondary(&site, last)?;
    let text = examine(&mut site, last, "check", "")?;
    assert!(text.contains("not gated") && !text.contains("displace"), "{text}");
    let other = Ipv4Addr::new(192, 0, 2, 86);
    let group =
        format!("[[group]]\nname = 'b'\naddresses = ['{other}/32']\n[group.attach]\n{keys}");
    let text = examine(&mut site, last, "check", &group)?;
    assert!(text.contains(&warning(other, last)), "{text}");

    site.cause(Fault::Move, holder)?;
    clients.wait_served_by(|n| n == next)?;
    assert_eq!(cloud.state().ec2.public[&primary(next)], VIP);
    let displaced = format!("has displaced the public address {}", own_public(next));
    wait_until("a warning", LIMIT, || Ok(site.cluster.process(next).log().contains(&displaced)))?;
    let text = examine(&mut site, holder, "check", "")?;
    assert!(text.contains("note: it is not known whether"), "{text}");
    Ok(())
}

#[test]
fn a_backup_that_would_lose_its_public_address_is_chosen_last() -> Result {
    let (mut site, cloud) = account("last")?;
    let keys = keys(&site)?;
    (0..3).try_for_each(|n| configure_secondary(&site, n))?;
    start(&mut site, &keys)?;
    let holder = site.wait_ready()?;
    let backups: Vec<_> = (0..3).filter(|n| *n != holder).collect();
    let (preferred, other) = (backups[0], backups[1]);

    // A new run of vipd asks its agent at once.
    site.cluster.hosts[preferred].ip(&format!("addr del {}/24 dev eth1", secondary(preferred)))?;
    site.cause(Fault::Restart, preferred)?;
    pause(15_000 * MS);

    let clients = site.clients(&VIPS[..1], 50 * MS)?;
    site.cause(Fault::PowerLoss, holder)?;
    clients.wait_served_by(|n| n == other)?;
    assert_eq!(cloud.state().ec2.public[&primary(preferred)], own_public(preferred));
    Ok(())
}

#[test]
fn the_agent_chooses_a_free_private_address_that_clients_can_use() -> Result {
    let (site, cloud) = account("choice")?;
    let before = cloud.state().ec2.public.clone();
    let run = |n, keys: &str| {
        let all = format!("OCF_RESKEY_endpoint=http://{ADDRESS} OCF_RESKEY_mode=elastic-ip {keys}");
        call(&site, n, ("aws", "start"), all.trim_end())
    };
    let expect = |n, keys: &str, private| {
        let displaces = cloud.state().ec2.public.get(&private).is_some_and(|ip| *ip != VIP);
        let (status, text) = run(n, &format!("VIPD_ADDRESSES={VIP} {keys}"));
        assert_eq!((status, text.is_empty()), (0, !displaces), "{keys}: {text}");
        let after = std::mem::replace(&mut cloud.state().ec2.public, before.clone());
        assert_eq!(after.get(&private), Some(&VIP), "{keys}: {after:?}");
    };
    let named = |ip| format!("OCF_RESKEY_private_ip={},{ip}", secondary(1));
    for n in [0, 2] {
        expect(n, "", primary(n));
        configure_secondary(&site, n)?;
        expect(n, "", secondary(n));
    }
    expect(0, &named(primary(0)), primary(0));
    expect(0, &format!("VIPD_ALL_ADDRESSES={}", secondary(0)), primary(0));

    // A repeated start moves nothing.
    cloud.state().ec2.public.insert(secondary(0), VIP);
    expect(0, "", secondary(0));

    cloud.state().ec2.has_endpoint = true;
    cloud.state().ec2.public.clear();
    expect(0, "", primary(0));

    let namespace = site.cluster.hosts[0].namespace();
    let listen = |ip| run_in(namespace, move || Ok(TcpListener::bind((ip, 443)).unwrap()));
    let _first = listen(primary(0))?;
    expect(0, "", primary(0));
    expect(0, &named(secondary(0)), secondary(0));
    let _second = listen(secondary(0))?;
    expect(0, "", secondary(0));

    let (status, text) = run(0, &format!("VIPD_ADDRESSES={}", own_public(1)));
    assert!(status == 1 && text.contains("UnauthorizedOperation"), "{text}");
    Ok(())
}
