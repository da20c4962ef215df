//! Nodes in different subnets behind FRR and BIRD, and behind a router that misbehaves.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use netns_tests::cluster::{conditions, printed, wait_event};
use netns_tests::netns::run_in;
use netns_tests::peer::bgp::{PASSWORD, Router, Settings};
use netns_tests::peer::frr;
use netns_tests::routed::{Fault, LIMIT, NODE_AS, ROUTER_AS, Routed, VIP, VIPS, addresses};
use netns_tests::three_nodes::PATIENT_LEASE;
use netns_tests::{Result, Stamp, pause, wait_until};

use crate::common::{MS, SECOND};

fn survive(site: &mut Routed, faults: &[Fault]) -> Result {
    let (monitor, clients) = (site.monitor()?, site.clients(&VIPS, 50 * MS)?);
    for &fault in faults {
        let holder = site.wait_ready()?;
        clients.wait_served_by(|n| n == holder)?;
        site.cause(fault, holder)?;
        clients.wait_served_by(|n| n != holder)?;
        site.repair(fault, holder)?;
    }
    let report = monitor.report(Stamp::default());
    assert!(report.hosts().len() > 1 && report.overlaps().is_empty(), "{:?}", report.overlaps());
    Ok(())
}

fn follow_every_fault(router: Router) -> Result {
    let mut site = Routed::new("bgp")?;
    site.start_speakers(router, ROUTER_AS, 2)?;
    survive(&mut site, &[Fault::Move, Fault::Kill, Fault::Freeze, Fault::PowerLoss])
}

#[test]
fn frr_follows_the_holder_in_both_families() -> Result {
    follow_every_fault(Router::Frr)
}

#[test]
fn bird_follows_the_holder_in_both_families() -> Result {
    follow_every_fault(Router::Bird)
}

#[test]
fn one_internal_session_carries_both_families_and_the_med_beats_a_dead_route() -> Result {
    let mut site = Routed::new("ibgp")?;
    // Longer than the test waits, so the route of a frozen holder stays.
    site.bgp_keys = "hold-time = '240s'\n[http]\naddress = '127.0.0.1'\nport = 8113";
    site.start_speakers(Router::Bird, NODE_AS, 1)?;
    survive(&mut site, &[Fault::Freeze, Fault::Freeze])?;
    let holder = site.wait_ready()?;
    assert!(site.cluster.ctl(holder, &["status"])?.contains("announces 2 address"));
    let metrics = printed(&site.cluster.hosts[holder].run(&[
        "curl",
        "--noproxy",
        "*",
        "http://127.0.0.1:8113/metrics",
    ])?);
    assert!(
        metrics.contains(&format!("vipd_bgp_session_up{{router=\"10.1.{}.1:179\"}} 1", holder + 1)),
        "{metrics}"
    );
    for n in 0..3 {
        site.cluster.process(n).term()?;
    }
    wait_until("the end of the route", LIMIT, || Ok(!site.is_routed(VIP.into())?)).map(drop)
}

fn restart_loses_nothing(site: &mut Routed) -> Result {
    let holder = site.wait_ready()?;
    site.clients(&VIPS, 50 * MS)?.wait_served_by(|n| n == holder)?;
    let clients = site.clients(&VIPS, 20 * MS)?;
    site.cause(Fault::Restart, holder)?;
    // The restart time of BGP, and the lifetime of an address.
    pause(5 * SECOND);
    assert_eq!(site.wait_ready()?, holder);
    clients.wait_nothing_lost()
}

#[test]
fn a_restart_loses_no_request() -> Result {
    for router in [Router::Frr, Router::Bird] {
        let mut site = Routed::new("graceful")?;
        site.cluster.lease = Some(PATIENT_LEASE);
        site.start_speakers(router, ROUTER_AS, 2)?;
        restart_loses_nothing(&mut site)?;
    }
    Ok(())
}

#[test]
fn frr_on_the_host_withdraws_the_addresses_of_a_dead_vipd_but_not_of_one_that_restarts() -> Result {
    let mut site = Routed::new("beside")?;
    site.cluster.lease = Some(PATIENT_LEASE);
    site.start_frr_on_nodes(Router::Frr)?;
    restart_loses_nothing(&mut site)?;
    survive(&mut site, &[Fault::Kill, Fault::Freeze])
}

#[test]
fn the_address_leaves_a_host_with_a_wrong_as_number_and_a_wrong_password_is_named() -> Result {
    let mut site = Routed::new("wrong")?;
    site.start_speakers(Router::Bird, ROUTER_AS, 1)?;
    let (holder, wrong) = (site.wait_ready()?, site.secret("wrong", "another")?);
    let other = (holder + 1) % 3;
    for (n, config, words) in [
        (
            other,
            site.config.replace(&site.secret("password", PASSWORD)?, &wrong),
            "another password",
        ),
        (
            holder,
            site.config.replace("as = 65000", "as = 65001"),
            "the router has 65000, and the file says 65001",
        ),
    ] {
        let (file, name) =
            (site.cluster.hosts[n].write("vipd/vipd.toml", &config)?, format!("hap{}", n + 1));
        site.cluster.ctl(n, &["reload", "--yes"])?;
        wait_until(words, LIMIT, || {
            Ok(site.cluster.vipd(n).status()?["bgp"][0]["error"].to_string().contains(words))
        })?;
        let doctor = printed(&site.cluster.vipd(n).ctl(&[
            "doctor",
            "--node",
            &name,
            file.to_str().unwrap(),
        ])?);
        assert!(doctor.contains(words) && doctor.contains("announces nothing"), "{doctor}");
        assert!(!site.cluster.process(n).log().contains(PASSWORD));
    }
    site.clients(&VIPS, 50 * MS)?.wait_served_by(|n| n != holder && n != other)
}

#[test]
fn a_strict_router_is_explained_and_gets_its_source_hold_time_as_numbers_and_communities() -> Result
{
    let mut site = Routed::new("strict")?;
    site.cluster.lease = Some(PATIENT_LEASE);
    let below: Vec<_> = (0..3).map(|n| addresses(n, 3)[0]).zip(65_101..).collect();
    let node = |n: usize| {
        let ((source, asn), router) = (below[n], addresses(n, 1)[0]);
        format!(
            "bgp-as = {asn}\nbgp-peers = [{{ address = '{router}', as = 65000, source = '{source}' }}]"
        )
    };
    let password = site.secret("password", PASSWORD)?;
    let bgp = format!("[bgp]\nas = 65100\npassword-file = '{password}'\nhold-time = '5s'");
    site.configure(&VIPS[..1], node, &format!("bgp = true\nrecovery-delay = '0s'\n{bgp}"));
    let frr_lines = "bgp minimum-holdtime 20".to_owned();
    let settings = Settings { asn: ROUTER_AS, id: 1, below, frr_lines, ..Settings::default() };
    site.routing = Router::Frr.start(&site.router, &settings)?;
    // hap1 lacks the key, hap2 the address, and hap3 only the right hold time.
    let add_source = |site: &Routed, n: usize| {
        site.cluster.hosts[n].ip(&format!("addr add {}/24 dev eth1", addresses(n, 3)[0]))
    };
    add_source(&site, 0)?;
    add_source(&site, 2)?;
    site.cluster.start_all(&site.config.replace(", source = '10.1.1.3'", ""))?;
    for (n, words) in
        ["with 10.1.1.1 from 10.1.1.2", "cannot use that `source`", "Raise `hold-time`"]
            .into_iter()
            .enumerate()
    {
        wait_until(words, LIMIT, || {
            Ok(site.cluster.vipd(n).status()?["conditions"].to_string().contains(words))
        })?;
    }
    let check = site.examine("check", 1)?;
    assert!(check.contains("does not have 10.1.2.3"), "{check}");
    add_source(&site, 1)?;
    site.reload(site.config.replace("hold-time = '5s'", "hold-time = '20s'"))?;
    let holder = site.wait_ready()?;
    site.clients(&VIPS[..1], 50 * MS)?.wait_served_by(|_| true)?;
    let before = site.cluster.vipd(holder).status()?["bgp"][0]["since"].clone();
    let communities = "[bgp]\ncommunities = ['no-export', '4200000000:1:2', '65000:100']";
    site.reload(site.config.replace("[bgp]", communities))?;
    wait_until("the communities", LIMIT, || {
        let route = frr::ask(&site.router, "bgpd", &format!("show ip bgp {VIP}"))?;
        Ok(route.contains("65000:100 no-export") && route.contains("4200000000:1:2"))
    })?;
    assert_eq!(site.cluster.vipd(holder).status()?["bgp"][0]["since"], before);
    Ok(())
}

fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u16::try_from(19 + body.len()).unwrap().to_be_bytes();
    [&[0xff; 16][..], &length, &[kind], body].concat()
}

/// The body of the next message of this type.
fn next(stream: &mut TcpStream, kind: u8) -> Vec<u8> {
    loop {
        let mut header = [0; 19];
        stream.read_exact(&mut header).unwrap();
        let mut body = vec![0; usize::from(u16::from_be_bytes([header[16], header[17]])) - 19];
        stream.read_exact(&mut body).unwrap();
        if header[18] == kind {
            return body;
        }
    }
}

fn peak_memory_kb(pid: i32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.split("VmHWM:").nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap()
}

#[test]
fn bad_messages_get_their_notification_and_a_full_table_takes_no_memory() -> Result {
    let mut site = Routed::new("badbgp")?;
    let listener =
        run_in(site.router.namespace(), || Ok(TcpListener::bind("10.1.1.1:179").unwrap()))?;
    // Only hap1 ever has a session, so the address stays there.
    let peer = |n| format!("bgp-peers = [{{ address = '10.1.{}.1', as = 65000 }}]", n + 1);
    site.configure(
        &VIPS[..1],
        peer,
        "bgp = true\nrecovery-delay = '0s'\n[bgp]\nas = 65100\nhold-time = '240s'",
    );
    site.cluster.start_all(&site.config)?;
    let open = |hold_time| message(1, &[4, 0xfd, 0xe8, 0, hold_time, 10, 1, 1, 1, 0]);
    let greeting = |hold_time| [open(hold_time), message(4, &[])].concat();
    let accept = |bytes: &[u8]| {
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(3 * LIMIT)).unwrap();
        stream.write_all(bytes).unwrap();
        stream
    };
    let mut stream = accept(&greeting(240));
    while !next(&mut stream, 2).ends_with(&VIP.octets()) {}
    let (monitor, pid) = (site.monitor()?, site.cluster.process(0).pid());
    assert_eq!(monitor.wait_single(SECOND, LIMIT)?, "hap1");
    let (from, before) = (Stamp::now(), peak_memory_kb(pid));
    let route = message(
        2,
        &[0, 0, 0, 14, 0x40, 1, 1, 0, 0x40, 2, 0, 0x40, 3, 4, 10, 1, 1, 1, 24, 198, 51, 100],
    );
    stream.write_all(&[route.repeat(1_000_000), message(5, &[0, 1, 0, 1])].concat()).unwrap();
    // The answer to the request for all routes.
    while !next(&mut stream, 2).ends_with(&VIP.octets()) {}
    assert!(peak_memory_kb(pid) < before + 8192, "41 MB were sent");
    drop(stream);
    for (bytes, notification) in [
        (vec![7; 40], &[1, 1][..]),
        ([greeting(240), message(2, &[0; 5000])].concat(), &[1, 2, 19, 155]),
        (message(4, &[]), &[5, 1]),
        (open(1), &[2, 6]),
        ([greeting(240), message(2, &[0, 9, 0, 0])].concat(), &[3, 1]),
        ([greeting(240), open(240)].concat(), &[5, 3]),
        (greeting(3), &[4, 0]),
    ] {
        let mut stream = accept(&bytes);
        assert_eq!(next(&mut stream, 3), notification);
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    }
    wait_event(site.cluster.vipd(0), "bgp-down", "10.1.1.1", LIMIT)?;
    assert!(conditions(site.cluster.vipd(0))?.contains(&"bgp-down".to_owned()));
    monitor.assert_undisturbed("bad messages", "hap1", from);
    Ok(())
}
