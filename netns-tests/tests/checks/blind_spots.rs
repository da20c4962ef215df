//! Faults that a check of process and port does not notice, with keepalived and with vipd.
//! `netns-tests/tests/checks/blind-spots.md` has the table.

use std::time::Duration;

use netns_tests::cluster::wait_condition;
use netns_tests::load_balancers::{DatabaseSetup, LoadBalancers, PORT, assert_contains};
use netns_tests::peer::haproxy;
use netns_tests::three_nodes::{GROUP, Kind};
use netns_tests::{Error, Host, Result, Stamp, assert_fast, pause, wait_until};

const SECOND: Duration = Duration::from_secs(1);
/// Interval of every check here.
const INTERVAL: Duration = SECOND;
/// Time for a move with a lease, and for a busy machine.
const SLACK: Duration = Duration::from_millis(250);
/// Much longer than keepalived needs to notice a failed script.
const WATCHED: Duration = Duration::from_secs(6);

/// HAProxy answers and has a working server.
fn admin_socket(host: &Host) -> String {
    let socket = haproxy::socket(host);
    format!(
        "[[check]]\nname = \"haproxy\"\nhaproxy = \"{}\"\nbackend = \"production\"\n\
         interval = \"1s\"\ntimeout = \"1s\"\nfall = 1\n",
        socket.display()
    )
}

/// The same with the default settings.
fn admin_socket_by_default(host: &Host) -> String {
    let socket = haproxy::socket(host);
    format!(
        "[[check]]\nname = \"haproxy\"\nhaproxy = \"{}\"\nbackend = \"production\"\n",
        socket.display()
    )
}

/// HAProxy lets a client log in to the database.
fn handshake(_: &Host) -> String {
    format!(
        "[[check]]\nname = \"writes\"\npostgresql = \"127.0.0.1:{PORT}\"\n\
         interval = \"1s\"\ntimeout = \"1s\"\nfall = 1\n"
    )
}

/// The process of a hung HAProxy exists, and its kernel accepts connections.
#[test]
fn a_hung_proxy_keeps_the_address_with_keepalived() -> Result {
    let mut balancers =
        LoadBalancers::new("hung-keepalived", Kind::Keepalived, DatabaseSetup::Direct)?;
    let holder = balancers.start_keepalived()?;
    assert!(balancers.serves()?);
    let address_changes = balancers.address_changes();
    balancers.proxy(holder).freeze()?;
    pause(WATCHED);
    assert_eq!(
        (balancers.address_changes(), balancers.cluster.holders()?),
        (address_changes, vec![holder])
    );
    assert!(!balancers.serves()?, "no client is served");
    println!("keepalived: {WATCHED:?} after the proxy hung: not moved, no client served");

    // It does notice a killed proxy.
    balancers.proxy(holder).kill_tree()?;
    let at = Stamp::now();
    let (_, took) = balancers.wait_moved(holder, at, WATCHED)?;
    println!("keepalived: moved {took:.2?} after the proxy was killed");
    assert!(balancers.serves()?);
    Ok(())
}

/// A proxy that does not answer in time has failed. Returns how long the slowest move took.
fn address_leaves_hung_proxy(
    label: &str,
    check: fn(&Host) -> String,
    reasons: [&str; 2],
) -> Result<Duration> {
    let mut balancers = LoadBalancers::new(label, Kind::Lease, DatabaseSetup::Direct)?;
    let mut holder = balancers.start(check)?;
    let mut longest = Duration::ZERO;
    for turn in 1..=3 {
        // At another moment of the interval each time.
        pause(turn * INTERVAL / 4);
        let at = Stamp::now();
        balancers.proxy(holder).freeze()?;
        let (new, took) = balancers.wait_moved(holder, at, 5 * SECOND)?;
        println!("{label}: moved {took:.2?} after the proxy hung");
        longest = longest.max(took);
        assert!(balancers.serves()?);
        let printed = balancers.explain(holder)?;
        assert_contains(&printed, &["cannot serve well", reasons[0], reasons[1]]);
        assert_contains(&printed, &[&format!("hap{} holds it", new + 1)]);
        let printed = balancers.explain(new)?;
        assert_contains(&printed, &[&format!("hap{} (this node) holds it", new + 1), "passes"]);
        balancers.proxy(holder).thaw()?;
        balancers.wait_verdict(holder, true)?;
        // Otherwise these hangs look like one failure that follows the address.
        balancers.cluster.ctl(holder, &["cleanup"])?;
        // Time for the hosts to tell each other.
        pause(SECOND);
        holder = balancers.cluster.wait_holder(SECOND)?;
        assert_eq!(holder, new, "nothing moves back by itself");
    }
    Ok(longest)
}

/// Two failures in a row, the second soon after the first.
#[test]
fn the_address_leaves_a_hung_proxy_with_the_default_times() -> Result {
    let reasons = ["check haproxy fails", "does not answer within 300ms"];
    let took = address_leaves_hung_proxy("hung-default", admin_socket_by_default, reasons)?;
    assert_fast!(took < 2 * INTERVAL + SLACK, "{took:?}");
    Ok(())
}

#[test]
fn a_check_through_the_proxy_notices_a_hung_proxy() -> Result {
    let reasons = ["check writes fails", "does not answer within 1s"];
    address_leaves_hung_proxy("hung-handshake", handshake, reasons).map(drop)
}

/// The admin sockets are missing while HAProxy serves, so its state is unknown. A host with a known
/// state would take over. Here the state is unknown on every host, and nothing moves.
#[test]
fn a_missing_admin_socket_is_reported_and_clients_are_served() -> Result {
    let mut balancers = LoadBalancers::new("socket-gone", Kind::Lease, DatabaseSetup::Direct)?;
    let holder = balancers.start(admin_socket)?;
    let address_changes = balancers.address_changes();
    for n in 0..3 {
        std::fs::remove_file(haproxy::socket(&balancers.cluster.hosts[n]))
            .map_err(Error::io("remove"))?;
    }
    wait_condition(balancers.cluster.vipd(holder), "check-unknown", 10 * SECOND)?;
    pause(2 * SECOND);
    assert_eq!(
        (balancers.address_changes(), balancers.cluster.holders()?),
        (address_changes, vec![holder])
    );
    assert!(balancers.serves()?, "clients are served as before");
    Ok(())
}

/// Another program kills and starts HAProxy again and again: the address leaves once, and stays
/// away.
#[test]
fn a_proxy_that_restarts_in_a_loop_loses_the_address_once() -> Result {
    let mut balancers = LoadBalancers::new("loop", Kind::Lease, DatabaseSetup::Direct)?;
    let holder = balancers.start(admin_socket)?;
    let address_changes = balancers.address_changes();
    let from = Stamp::now();
    let mut times = 0;
    while Stamp::now().since(from) < 12 * SECOND {
        balancers.proxies[holder] = None;
        pause(SECOND * 3 / 4);
        balancers.start_proxy(holder)?;
        pause(SECOND * 3 / 4);
        times += 1;
    }
    println!("{times} restarts in {:.1?}", Stamp::now().since(from));
    assert_ne!(balancers.cluster.holders()?, [holder]);
    // One removal, and one addition.
    assert_eq!(
        balancers.address_changes(),
        address_changes + 2,
        "{:?}",
        balancers.cluster.watch.events()
    );
    let printed = balancers.cluster.ctl(holder, &["events", "--group", GROUP])?;
    println!("{printed}");
    assert_contains(&printed, &["check haproxy"]);
    Ok(())
}

/// HAProxy reports every server as up until its first check. The preferred host boots without a
/// connection to the database. Returns whether it takes the address all the same.
fn preferred_host_takes_the_address(label: &str, kind: Kind) -> Result<bool> {
    let mut balancers = LoadBalancers::new(label, kind, DatabaseSetup::Direct)?;
    balancers.prefer_first();
    let vipd = kind != Kind::Keepalived;
    if vipd {
        balancers.start(admin_socket)?
    } else {
        balancers.start_keepalived()?
    };
    wait_until("the preferred host", 20 * SECOND, || Ok(balancers.cluster.holders()? == [0]))?;
    // It boots without a connection to the database.
    balancers.proxies[0] = None;
    balancers.cluster.process(0).term()?;
    wait_until("another host", 10 * SECOND, || {
        Ok(balancers.cluster.holders()?.first().is_some_and(|n| *n != 0))
    })?;
    balancers.cluster.kill(0);
    balancers.cluster.hosts[0].cut_between(&balancers.db)?;
    // The daemon has started before the first check of HAProxy ends.
    balancers.check_interval = 4 * SECOND;
    balancers.start_proxy(0)?;
    if vipd {
        balancers.start_one(0, admin_socket)?;
    } else {
        balancers.start_one_keepalived(0)?;
    }
    let until = Stamp::now() + 8 * SECOND;
    let mut unchecked = false;
    while Stamp::now() < until {
        if vipd && let Ok((found, _)) = balancers.check(0) {
            unchecked |= found.contains("not yet checked");
        }
        if balancers.cluster.holders()? == [0] {
            return Ok(true);
        }
        pause(SECOND / 20);
    }
    if vipd {
        assert!(unchecked, "the time before the first check was seen");
        assert_contains(
            &balancers.explain(0)?,
            &["check haproxy fails", "production: 0 of 1 servers up"],
        );
        balancers.cluster.hosts[0].heal()?;
        let at = Stamp::now();
        wait_until("the preferred host", 30 * SECOND, || Ok(balancers.cluster.holders()? == [0]))?;
        println!("{label}: it was back {:.1?} after it had a server", Stamp::now().since(at));
        assert!(balancers.serves()?);
    }
    Ok(false)
}

#[test]
fn a_host_whose_proxy_has_not_checked_its_servers_yet_does_not_take_the_address() -> Result {
    assert!(!preferred_host_takes_the_address("first-round", Kind::Lease)?);
    Ok(())
}

#[test]
fn with_keepalived_such_a_host_takes_the_address_and_serves_no_client() -> Result {
    assert!(preferred_host_takes_the_address("first-round-keepalived", Kind::Keepalived)?);
    Ok(())
}
