//! How long clients wait below one router and in two racks, and whether vipd says so.
//!
//! To see the times, run as root:
//! `cargo test --workspace --test system --test netns bgp_outages -- --ignored --nocapture --test-threads 1`

use std::time::Duration;

use netns_tests::cluster::wait_event;
use netns_tests::peer::bgp::Router;
use netns_tests::routed::{Fault, LIMIT, ROUTER_AS, Routed, VIPS};
use netns_tests::three_nodes::GROUP;
use netns_tests::{Result, Stamp};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::common::{MS, SECOND};

/// What the routers and the clients may add to a prediction.
const MARGIN: Duration = Duration::from_millis(500);
/// How long the main loop of an idle BIRD sleeps. It may pass a withdrawal on that much later.
const BIRD_SLEEP: Duration = Duration::from_secs(3);

/// The time in the line `failover` of `vipctl check`.
fn prediction(site: &mut Routed) -> Result<Duration> {
    let text = site.examine("check", 0)?;
    let line = text.lines().find(|line| line.starts_with("  failover")).unwrap();
    let number: u32 = line.matches(char::is_numeric).collect::<String>().parse().unwrap();
    Ok(number * if line.contains(" ms ") { MS } else { SECOND })
}

fn move_to(site: &mut Routed, node: usize) -> Result {
    if site.wait_ready()? != node {
        site.cluster.ctl(node, &["move", GROUP, &format!("hap{}", node + 1)])?;
    }
    site.clients(&VIPS, 50 * MS)?.wait_served_by(|n| n == node)
}

/// The longest wait of a client when `fault` happens to hap1, and then to hap2. Both are needed,
/// because a spine may always prefer one rack.
fn outage(site: &mut Routed, fault: Fault) -> Result<Duration> {
    // This waits for the sessions of the second rack.
    move_to(site, 1)?;
    let mut waits = Vec::new();
    for holder in [0, 1] {
        move_to(site, holder)?;
        site.wait_ready()?;
        let clients = site.clients(&VIPS, 20 * MS)?;
        clients.wait_served_by(|n| n == holder)?;
        let from = Stamp::now();
        site.cause(fault, holder)?;
        clients.wait_served_by(|n| n != holder)?;
        waits.extend(clients.longest_waits(from));
        if fault == Fault::PowerLoss {
            // A host that is back at once would count as one whose vipd has crashed.
            let words = format!("hap{} stopped answering", holder + 1);
            wait_event(site.cluster.vipd(2), "moved", &words, LIMIT)?;
        }
        site.repair(fault, holder)?;
    }
    Ok(waits.into_iter().max().unwrap())
}

fn compare(mut site: Routed, router: Router) -> Result {
    let has_racks = !site.racks.is_empty();
    (site.group_keys, site.bgp_keys) = ("recovery-delay = '0s'", "hold-time = '9s'");
    site.start_speakers(router, ROUTER_AS, 2)?;
    let (predicted, measured) = (prediction(&mut site)?, outage(&mut site, Fault::PowerLoss)?);
    let network = if has_racks { "two racks" } else { "one router" };
    println!("{router:?}, {network}: predicted {predicted:.2?}, measured {measured:.2?}");
    let margin = if has_racks && router == Router::Bird { MARGIN + BIRD_SLEEP } else { MARGIN };
    assert!((predicted / 3..predicted + margin).contains(&measured));
    let doctor = site.examine("doctor", 0)?;
    assert_eq!(doctor.contains("BGP hold time of 9"), has_racks, "{doctor}");
    let words = if has_racks { "BGP hold time of 9" } else { "paused; no service for about" };
    for n in [0, 2] {
        wait_event(site.cluster.vipd(n), "moved", words, LIMIT)?;
    }
    Ok(())
}

#[test]
fn check_predicts_the_outage_with_frr() -> Result {
    compare(Routed::new("frr1")?, Router::Frr)?;
    compare(Routed::in_two_racks("frr2")?, Router::Frr)
}

#[test]
fn check_predicts_the_outage_with_bird() -> Result {
    compare(Routed::new("bird1")?, Router::Bird)?;
    compare(Routed::in_two_racks("bird2")?, Router::Bird)
}

#[test]
fn check_predicts_the_outage_with_gobgp() -> Result {
    compare(Routed::new("gobgp1")?, Router::GoBgp)?;
    compare(Routed::in_two_racks("gobgp2")?, Router::GoBgp)
}

#[test]
fn a_restart_hands_over_if_the_router_has_no_graceful_restart() -> Result {
    for router in [Router::GoBgp, Router::Frr] {
        let mut site = Routed::new("abrupt")?;
        (site.group_keys, site.frr_lines) =
            ("recovery-delay = '0s'", "bgp graceful-restart-disable");
        site.start_speakers(router, ROUTER_AS, 2)?;
        let measured = outage(&mut site, Fault::Restart)?;
        println!("{router:?}, restart: measured {measured:.2?}");
        assert!(measured < MARGIN);
    }
    Ok(())
}

#[test]
fn frr_with_bfd_on_the_hosts_does_not_wait_for_the_hold_time_in_two_racks() -> Result {
    let mut site = Routed::in_two_racks("bfd")?;
    (site.has_bfd, site.group_keys) = (true, "expire = true");
    site.start_frr_on_nodes(Router::Frr)?;
    assert!(site.examine("check", 0)?.contains("without BFD"));
    for fault in [Fault::PowerLoss, Fault::Freeze] {
        let measured = outage(&mut site, fault)?;
        println!("FRR with BFD, two racks, {fault:?}: measured {measured:.2?}");
        assert!(measured < 2 * SECOND + MARGIN);
    }
    let events = site.cluster.ctl(2, &["events"])?;
    let moved = events.lines().find(|line| line.contains("hap1 stopped answering")).unwrap();
    assert!(!moved.contains("no service for"), "{moved}");
    Ok(())
}

#[test]
fn the_settings_that_doctor_advises_move_the_address_from_a_host_whose_frr_has_ended() -> Result {
    let mut site = Routed::in_two_racks("bgpd")?;
    (site.has_bfd, site.group_keys) = (true, "expire = true");
    site.start_frr_on_nodes(Router::Frr)?;
    site.wait_ready()?;
    let doctor = site.examine("doctor", 0)?;
    assert!(doctor.contains("`process` check") && doctor.contains("client-probe"), "{doctor}");

    let mut config = site.config.replace("expire = true", "expire = true\nclient-probe = false");
    let pid_files: Vec<_> =
        site.cluster.hosts.iter().map(|host| host.dir().join("frr/bgpd.pid")).collect();
    for (n, file) in (1..).zip(&pid_files) {
        let keys = format!("name = 'bgpd{n}'\nnodes = ['hap{n}']\nprocess = '{}'", file.display());
        config.extend(["\n[[check]]\n", &keys]);
    }
    site.reload(config)?;
    assert!(!site.examine("doctor", 0)?.contains("if a routing daemon"));
    move_to(&mut site, 0)?;
    let pid = std::fs::read_to_string(&pid_files[0]).unwrap().trim().parse().unwrap();
    kill(Pid::from_raw(pid), Signal::SIGTERM).unwrap();
    site.clients(&VIPS, 50 * MS)?.wait_served_by(|n| n != 0)
}

#[test]
fn the_ping_check_that_doctor_advises_moves_the_address_from_a_rack_without_an_uplink() -> Result {
    let mut site = Routed::in_two_racks("uplink")?;
    site.node_keys = |n| format!("paths = ['192.168.34.{}']", 132 + n);
    site.start_speakers(Router::Frr, ROUTER_AS, 2)?;
    site.wait_ready()?;
    assert!(site.examine("doctor", 0)?.contains("loses its uplink"));
    site.reload(format!("{}\n[[check]]\nname = 'uplink'\nping = '10.1.9.1'\n", site.config))?;
    assert!(!site.examine("doctor", 0)?.contains("loses its uplink"));
    move_to(&mut site, 0)?;
    site.router.set_cable("eth11", false)?;
    site.clients(&VIPS, 50 * MS)?.wait_served_by(|n| n != 0)?;
    wait_event(site.cluster.vipd(1), "moved", "uplink", LIMIT).map(drop)
}
