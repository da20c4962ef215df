//! A holder with as many interfaces as a host of containers has.

use netns_tests::Result;

use super::site::{SECOND, Site, request};

const HAPROXY: &str = "printf 'frontend web\\n bind :80\\n http-request return status 200\\n' \
                       >>/etc/haproxy/haproxy.cfg; systemctl restart haproxy";

fn the_holder_gets_interfaces_and_an_upgrade(label: &str, count: usize) -> Result {
    let site = Site::with(label, 3, HAPROXY, "")?;
    let connection = site.wait_for_connection()?;
    let (holder, changes) = (site.holder().expect("a holder"), site.changes());
    let machine = &site.machines[holder];
    let is_covered = format!("vipctl status --all | grep -q 'covers {} interfaces'", count + 2);

    for hundred in 0..count / 100 {
        let pair =
            |n| format!("link add a{hundred}x{n} group 1 up type veth peer name b{hundred}x{n}\n");
        site.hosts[holder].ip(&(0..50).map(pair).collect::<Vec<_>>().concat())?;
        request(&connection, 5 * SECOND).expect("an answer while interfaces appear");
    }
    machine.wait_until(&is_covered);

    machine.sh("dpkg -i /root/vipd.deb; vipctl wait");
    machine.wait_until(&is_covered);

    request(&connection, 5 * SECOND).expect("an answer after the upgrade");
    assert_eq!((site.holder(), site.changes()), (Some(holder), changes));
    assert_eq!(machine.sh("journalctl -u vipd | grep -c 'status=24/XCPU' || true").trim(), "0");

    // Otherwise the kernel removes them later, and holds its lock while the next test begins.
    site.hosts[holder].run_for(&["ip", "link", "del", "group", "1"], 300 * SECOND)?;
    Ok(())
}

#[test]
fn a_holder_keeps_serving_with_600_interfaces() -> Result {
    the_holder_gets_interfaces_and_an_upgrade("veths", 600)
}

#[test]
fn a_holder_keeps_serving_with_2000_interfaces() -> Result {
    the_holder_gets_interfaces_and_an_upgrade("moreveths", 2000)
}
