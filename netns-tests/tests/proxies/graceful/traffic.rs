//! Old connections finish on the old host, and everything else goes to the new one.

use std::sync::atomic::{AtomicBool, Ordering};

use netns_tests::cluster::printed;
use netns_tests::load_balancers::assert_contains;
use netns_tests::session::Database;
use netns_tests::three_nodes::PATIENT_LEASE;
use netns_tests::{Capture, Frame, Result, Stamp, pause, side_by_side};

use super::{ADDRESSES, Connection, DATABASE, LONG, Layout, Site, assert_open, assert_work, nft};
use crate::common::{GROUP, MS, SECOND, VIP};

/// Accepts only segments of connections whose beginning this host has seen.
const FIREWALL: &str = "add table inet wall; \
    add chain inet wall in { type filter hook input priority 0; }; \
    add rule inet wall in ct state established accept; \
    add rule inet wall in tcp flags & (syn | ack) != syn drop";

fn assert_no_warning(site: &mut Site) -> Result {
    for n in 0..site.nodes.hosts.len() {
        let output = site.nodes.vipd(n).ctl(&["status"])?;
        assert!(output.status.success(), "{}", printed(&output));
    }
    Ok(())
}

/// Whether it is an ARP packet or a neighbour message in the name of a virtual address, or comes
/// from a virtual MAC address.
fn draws_clients(frame: &Frame) -> bool {
    let has = |at: usize, bytes: &[u8]| frame.bytes.get(at..at + bytes.len()) == Some(bytes);
    let vip6 = super::VIP6.octets();
    let is_advertisement = has(54, &[136]);
    has(6, &[0, 0, 0x5e])
        || frame.is_arp() && has(28, &VIP.octets())
        || frame.is_nd() && (has(22, &vip6) || is_advertisement && has(62, &vip6))
}

fn move_without_a_cut(site: &mut Site) -> Result {
    let (old, client) = (site.nodes.hosts[site.old].clone(), site.nodes.client.clone());
    let (sessions, before) = (site.sessions()?, site.connect()?);
    let (monitor, began) = (site.nodes.monitor(10 * MS)?, Stamp::now());
    let mut command = site.begin_move(site.old)?;
    site.wait_left(sessions.len() + before.len())?;
    let moved = site.wait_served_by(site.new)?;
    let claims = Capture::start(&old, "eth0", |frame| frame.outgoing && draws_clients(frame))?;
    let after = site.connect()?;

    // Together longer than a term, so the drain must have been renewed.
    for host in [&old, &client] {
        host.ip("neigh flush dev eth0\n")?;
        pause(PATIENT_LEASE * 2 / 3);
        assert_work(&before);
        assert_work(&after);
        assert!(site.is_served_by(site.new)?);
        assert_no_warning(site)?;
    }
    assert_open(&sessions);
    drop(sessions);
    site.wait_left(before.len())?;
    assert!(command.is_running(), "{}", command.log());
    drop(before);
    site.assert_finishes(command)?;

    assert_work(&after);
    assert_no_warning(site)?;
    assert_eq!(claims.frames(), []);
    assert_eq!(monitor.report(began).overlaps(), []);
    assert_eq!(monitor.report(moved).answers_of(old.name()), []);
    Ok(())
}

/// The way back leads through stateful firewalls.
fn move_there_and_back(mut site: Site) -> Result {
    move_without_a_cut(&mut site)?;
    site.nodes.hosts.iter().try_for_each(|host| nft(host, FIREWALL))?;
    (site.old, site.new) = (site.new, site.old);
    move_without_a_cut(&mut site)
}

#[test]
fn connections_finish_on_the_old_host_with_a_lease() -> Result {
    move_there_and_back(Site::start("lease", Layout::Lease, "")?)
}

#[test]
fn connections_finish_on_the_old_host_of_a_pair() -> Result {
    move_there_and_back(Site::start("pair", Layout::Pair, "")?)
}

#[test]
fn connections_finish_with_a_virtual_mac_and_a_lease() -> Result {
    move_without_a_cut(&mut Site::start("mac", Layout::Lease, "virtual-mac = true")?)
}

#[test]
fn connections_finish_with_a_virtual_mac_in_a_pair() -> Result {
    move_without_a_cut(&mut Site::start("pair-mac", Layout::Pair, "virtual-mac = true")?)
}

#[test]
fn connections_to_a_container_are_counted_and_finish() -> Result {
    const PUBLISHED: u16 = 5001;
    let mut site = Site::start("dnat", Layout::Lease, "")?;
    let rules = format!(
        "add table inet nat; add chain inet nat in {{ type nat hook prerouting priority -100; }}; \
         add rule inet nat in tcp dport {PUBLISHED} dnat ip to 10.99.0.2:{DATABASE}; \
         add rule inet nat in tcp dport {PUBLISHED} dnat ip6 to [fd00:99::2]:{DATABASE}"
    );
    let mut servers = Vec::new();
    for n in [site.old, site.new] {
        let (host, bridge) = (&site.nodes.hosts[n], format!("behind{n}"));
        let container = site.nodes.lab.host(&format!("box{n}"), &[])?;
        container.plug("eth1", &bridge, &["10.99.0.2/24", "fd00:99::2/64"])?;
        container.ip("route add default via 10.99.0.1\nroute add ::/0 via fd00:99::1\n")?;
        servers.push(Database::start(&container, DATABASE)?);
        host.plug("veth1", &bridge, &["10.99.0.1/24", "fd00:99::1/64"])?;
        host.sysctl("net/ipv4/ip_forward", "1")?;
        host.sysctl("net/ipv6/conf/all/forwarding", "1")?;
        nft(host, &rules)?;
    }
    let client = site.nodes.client.clone();
    let connect = || -> Result<Vec<Connection>> {
        ADDRESSES.iter().map(|ip| Connection::open(&client, *ip, PUBLISHED)).collect()
    };
    let before = connect()?;
    let command = site.begin_move(site.old)?;
    site.wait_served_by(site.new)?;
    let after = connect()?;
    pause(PATIENT_LEASE);
    site.wait_left(before.len())?;
    assert_work(&before);
    assert_work(&after);
    drop(before);
    site.assert_finishes(command)?;
    assert_work(&after);
    Ok(())
}

/// Such a service is never without connections, so `--drain` cuts all fifty.
#[test]
fn fifty_clients_that_reconnect_every_three_seconds_lose_nothing() -> Result {
    let mut site = Site::start("fifty", Layout::Lease, "")?;
    let (client, new) = (site.nodes.client.clone(), site.name(site.new));
    let is_done = AtomicBool::new(false);
    let run_client = |n: u8| -> Result<usize> {
        pause(60 * MS * u32::from(n));
        let mut finished = 0;
        while !is_done.load(Ordering::Relaxed) {
            let connection = Connection::open(&client, ADDRESSES[usize::from(n % 2)], DATABASE)?;
            for _ in 0..30 {
                pause(100 * MS);
                connection.ping()?;
            }
            finished += 1;
        }
        Ok(finished)
    };
    let vipd = site.nodes.vipd(site.old);
    let (output, results) = std::thread::scope(|scope| {
        let clients = scope.spawn(|| side_by_side(0..50, run_client));
        pause(4 * SECOND);
        let output = vipd.ctl(&["move", GROUP, &new, "--graceful", LONG]);
        is_done.store(true, Ordering::Relaxed);
        (output, clients.join().expect("no client panics"))
    });
    let (output, finished) = (output?, results.into_iter().sum::<Result<usize>>()?);
    println!("{}{finished} connections finished", printed(&output));
    assert!(output.status.success());
    assert_contains(&printed(&output), &["is finishing", "vipd reset none"]);
    site.wait_only_holder(site.new)
}

fn restart_the_new_holder(mut site: Site) -> Result {
    let (sessions, before) = (site.sessions()?, site.connect()?);
    let command = site.begin_move(site.old)?;
    site.wait_served_by(site.new)?;
    let after = site.connect()?;
    site.quit(site.new)?;
    site.nodes.start_with(site.new, &site.config)?;
    // By then, everything that the earlier process has granted is over.
    pause(PATIENT_LEASE + SECOND);
    assert_open(&sessions);
    assert_work(&before);
    assert_work(&after);
    site.wait_left(sessions.len() + before.len())?;
    drop((sessions, before));
    site.assert_finishes(command)
}

#[test]
fn a_restart_of_the_new_holder_cuts_nothing_with_a_lease() -> Result {
    restart_the_new_holder(Site::start("restart", Layout::Lease, "")?)
}

#[test]
fn a_restart_of_the_new_holder_cuts_nothing_in_a_pair() -> Result {
    restart_the_new_holder(Site::start("pair-restart", Layout::Pair, "")?)
}
