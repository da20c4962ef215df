//! The address stays where the service works: with the package, the file of `vipctl init`, and
//! clients that keep their connections. `crates/sim/tests/sim/serving` searches for the same faults.

use netns_tests::nspawn::Host as Machine;
use netns_tests::{Host, Result, Stamp, pause, wait_until};

use super::site::{LIMIT, SECOND, Site, TIMEOUT, request};

const STATUS: &str = "vipctl status --all --json";

/// The file gets an `http` check, which fails when the proxy is full.
fn start(label: &str, count: usize) -> Result<Site> {
    let setup = format!(
        "echo 'global\n maxconn {LIMIT}\ndefaults\n mode http\n timeout client 10m\nfrontend front\n\
         bind :80\n http-request return status 200' >/etc/haproxy/haproxy.cfg; systemctl restart haproxy"
    );
    Site::with(label, count, &setup, "$a[[check]]\\nhttp = \"http://127.0.0.1/\"")
}

fn overload(label: &str, count: usize) -> Result {
    let site = start(label, count)?;
    let mut clients = Vec::new();
    let is_explained =
        |machine: &Machine| machine.sh(&format!("{STATUS} || true")).contains("moves-paused");
    wait_until("a pause of the moves", TIMEOUT, || {
        clients.retain(|stream| request(stream, SECOND).is_ok());
        clients.extend((clients.len()..LIMIT).map_while(|_| site.connect().ok()));
        Ok(site.machines.iter().all(is_explained))
    })?;

    assert!(!site.machines[0].sh("vipctl status || true").contains("firewall"));

    // The address moves once more when that pause is over, and the next one is twice as long.
    let first = site.holder();
    let mut keep_full = || {
        clients.retain(|stream| request(stream, SECOND).is_ok());
        clients.extend((clients.len()..LIMIT).map_while(|_| site.connect().ok()));
        pause(SECOND / 5);
    };
    wait_until("the next try", TIMEOUT, || {
        keep_full();
        Ok(site.holder().is_some_and(|holder| Some(holder) != first))
    })?;
    let second = site.holder();
    let end = Stamp::now() + 15 * SECOND;
    while Stamp::now() < end {
        keep_full();
        assert_eq!(site.holder(), second);
    }

    let old = site.holder().expect("a holder");
    site.machines[old].sh("systemctl kill -s STOP haproxy");
    assert!(request(&clients[0], SECOND).is_err());
    site.wait_for_connection()?;
    assert_ne!(site.holder(), Some(old));
    Ok(())
}

#[test]
fn an_overload_moves_the_address_of_a_pair_more_and_more_rarely() -> Result {
    overload("full2", 2)
}

#[test]
fn an_overload_moves_a_lease_more_and_more_rarely() -> Result {
    overload("full3", 3)
}

#[test]
fn a_pair_moves_nothing_for_a_stall_at_a_restart_or_beside_a_standby() -> Result {
    let site = start("stays", 2)?;
    let stream = site.wait_for_connection()?;
    let changes = site.changes();
    let holder = site.holder().expect("a holder");
    let (holder, backup) = (&site.machines[holder], &site.machines[1 - holder]);

    holder.sh("systemctl kill -s STOP haproxy; systemctl restart vipd; sleep 1; systemctl kill -s CONT haproxy");
    holder.sh("vipctl wait");
    assert!(request(&stream, TIMEOUT).is_ok());

    backup.sh(&format!("vipctl standby {}", backup.name()));
    holder.sh("systemctl stop haproxy; systemctl start haproxy");
    site.wait_for_connection()?;
    assert_eq!(site.changes(), changes);
    Ok(())
}

#[test]
fn a_long_outage_of_the_switch_ends_no_connection() -> Result {
    let site = start("outage", 3)?;
    let stream = site.wait_for_connection()?;

    for fault in [Host::cut, Host::carrier_down] {
        site.hosts.iter().try_for_each(|host| fault(host).map(drop))?;
        pause(30 * SECOND);
        site.hosts.iter().try_for_each(|host| host.heal().and(host.carrier_up()).map(drop))?;
        assert!(request(&stream, TIMEOUT).is_ok());
    }
    Ok(())
}
