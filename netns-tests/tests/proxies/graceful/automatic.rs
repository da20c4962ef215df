//! The key `graceful`, and networks and hosts on which a drain could do harm.

use netns_tests::cluster::{printed, wait_event};

use super::*;

const KEY: &str = "graceful = '10m'";

#[test]
fn a_standby_and_the_way_back_drain_without_an_option() -> Result {
    for layout in [Layout::Pair, Layout::Lease] {
        let mut site = Site::start("key", layout, &format!("{KEY}\npreempt = true"))?;
        site.wait_only_holder(site.old)?;

        let before = site.connect()?;
        let command = site.begin(site.old, &["standby"])?;
        site.wait_served_by(site.new)?;
        assert_work(&before);
        drop(before);
        site.assert_finishes(command)?;

        let interim = site.connect()?;
        site.nodes.ctl(site.old, &["resume"])?;
        site.wait_served_by(site.old)?;
        assert_work(&interim);
        drop(interim);
        site.wait_only_holder(site.old)?;
    }
    Ok(())
}

#[test]
fn a_ban_drains_and_the_next_move_waits_for_that_unless_its_time_is_zero() -> Result {
    let mut site = Site::start("ban", Layout::Pair, KEY)?;
    let (before, old, new) = (site.connect()?, site.name(site.old), site.name(site.new));
    let ban = site.begin(site.new, &["ban", GROUP, &old, "--for", "1h"])?;
    site.nodes.ctl(site.old, &["unban", GROUP])?;
    let back = site.begin(site.new, &["move", GROUP, &old])?;
    assert!(site.is_served_by(site.new)?);
    assert_work(&before);
    drop(before);
    assert_exit(ban, 0, "vipd reset none")?;
    assert_exit(back, 0, "vipd reset none")?;

    let sessions = site.sessions()?;
    site.nodes.ctl(site.old, &["move", GROUP, &new, "--graceful", "0"])?;
    wait_reset(&sessions).map(drop)
}

#[test]
fn behind_a_filter_of_source_addresses_no_client_hangs() -> Result {
    for allowed in [
        "ip saddr != { 192.168.34.85, 192.168.34.132/30 }",
        "ip6 saddr != { fd00:34::85, fd00:34::130/124, fe80::/10 }",
    ] {
        let mut site = Site::start("filter", Layout::Pair, KEY)?;
        let filter = format!(
            "add table netdev port; add chain netdev port out {{ type filter hook egress device eth0 priority 0; }}; \
             add rule netdev port out {allowed} drop"
        );
        nft(&site.nodes.hosts[site.new], &filter)?;
        let sessions = site.sessions()?;

        let refused = site.nodes.vipd(site.old).ctl(&["standby", "--graceful", LONG])?;
        assert_contains(&printed(&refused), &["filters source addresses", "Nothing has moved"]);
        assert!(!refused.status.success() && site.is_served_by(site.old)?);
        assert_open(&sessions);

        let moved = site.nodes.vipd(site.old).ctl(&["standby"])?;
        assert!(moved.status.success());
        assert_contains(&printed(&moved), &["is not drained", "filters source addresses"]);
        wait_reset(&sessions)?;
    }
    Ok(())
}

#[test]
fn with_source_nat_both_hosts_reach_their_backend() -> Result {
    const BACKEND: u16 = 6000;
    let mut site = Site::start("snat", Layout::Lease, "")?;
    let server = site.nodes.lab.host("server", &["192.168.34.10/24"])?;
    let _backend = Database::start(&server, BACKEND)?;
    let nat = format!(
        "add table ip nat; add chain ip nat out {{ type nat hook postrouting priority 100; }}; \
         add rule ip nat out tcp dport {BACKEND} snat to {VIP}"
    );
    let hosts = [site.old, site.new].map(|n| site.nodes.hosts[n].clone());
    hosts.iter().try_for_each(|host| nft(host, &nat))?;
    let open = |host| Connection::open(host, [192, 168, 34, 10].into(), BACKEND);

    let (clients, mut outgoing) = (site.connect()?, vec![open(&hosts[0])?]);
    let command = site.begin_move(site.old)?;
    site.wait_served_by(site.new)?;
    for host in &hosts {
        outgoing.push(open(host)?);
    }
    assert_work(&outgoing);
    drop(clients);
    site.assert_finishes(command)
}

#[test]
fn a_client_on_the_old_host_makes_the_move_a_plain_one() -> Result {
    for keeps_its_connection in [true, false] {
        let mut site = Site::start("own-client", Layout::Pair, KEY)?;
        let old = site.nodes.hosts[site.old].clone();
        let ask = || http::get(&old, (VIP, WEB).into(), TIMEOUT);
        let _connection =
            keeps_its_connection.then(|| Connection::open(&old, VIP.into(), DATABASE));
        if !keeps_its_connection {
            (0..5).try_for_each(|_| ask().map(drop))?;
        }

        site.nodes.ctl(site.old, &["standby"])?;
        let why = format!(
            "or containers on {} itself use the address",
            site.nodes.hosts[site.old].name()
        );
        wait_event(site.nodes.vipd(site.old), "drain-skipped", &why, TIMEOUT)?;
        site.wait_only_holder(site.new)?;
        assert_eq!(ask()?, site.name(site.new));
    }
    Ok(())
}

/// The commands that put `port` into a new bridge.
fn bridge(name: &str, port: &str, address: &str) -> String {
    format!(
        "link add {name} up type bridge\nlink set {port} master {name}\naddress add {address} dev {name}\n"
    )
}

#[test]
fn a_client_behind_a_bridged_second_card_does_not_prevent_the_drain() -> Result {
    let mut site = Site::start("second-card", Layout::Pair, KEY)?;
    let old = site.nodes.hosts[site.old].clone();
    old.plug("eth1", "second", &[])?;
    old.ip(&bridge("br1", "eth1", "10.8.0.132/24"))?;

    // This client reaches the floating address directly, and its answers take the second network.
    let other = site.nodes.lab.host("other", &["192.168.34.11/24"])?;
    other.plug("eth1", "second", &["10.8.0.11/24"])?;
    other.ip(&format!("route add {VIP} dev eth0 src 10.8.0.11\n"))?;
    for host in [&old, &other] {
        for interface in ["all", "eth0"] {
            host.sysctl(&format!("net/ipv4/conf/{interface}/rp_filter"), "0")?;
        }
    }
    let (_of_other, before) = (Connection::open(&other, VIP.into(), DATABASE)?, site.connect()?);

    let _command = site.begin(site.old, &["standby"])?;
    site.wait_served_by(site.new)?;
    assert_work(&before);
    Ok(())
}

/// The opposite, a container that is the proxy, is `traffic::connections_to_a_container_are_counted_and_finish`.
#[test]
fn a_client_in_a_container_on_the_old_host_makes_the_move_a_plain_one() -> Result {
    for keeps_its_connection in [true, false] {
        let mut site = Site::start("container", Layout::Pair, KEY)?;
        let old = site.nodes.hosts[site.old].clone();
        let container = site.nodes.lab.host("box", &[])?;
        container.plug("eth1", "inner", &["172.17.0.2/16"])?;
        container.ip("route add default via 172.17.0.1\n")?;
        old.plug("veth1", "inner", &[])?;
        old.ip(&bridge("br0", "veth1", "172.17.0.1/16"))?;
        old.sysctl("net/ipv4/ip_forward", "1")?;
        nft(
            &old,
            "add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }; \
             add rule ip nat out ip saddr 172.17.0.0/16 oifname eth0 masquerade",
        )?;

        let ask = || http::get(&container, (VIP, WEB).into(), TIMEOUT);
        let _connection =
            keeps_its_connection.then(|| Connection::open(&container, VIP.into(), DATABASE));
        if !keeps_its_connection {
            (0..5)
                .try_for_each(|_| Connection::open(&container, VIP.into(), DATABASE).map(drop))?;
        }

        site.nodes.ctl(site.old, &["standby"])?;
        let why = format!(
            "or containers on {} itself use the address",
            site.nodes.hosts[site.old].name()
        );
        wait_event(site.nodes.vipd(site.old), "drain-skipped", &why, TIMEOUT)?;
        site.wait_only_holder(site.new)?;
        assert_eq!(ask()?, site.name(site.new));
    }
    Ok(())
}

#[test]
fn clients_behind_a_redirect_rule_are_reset_like_the_others() -> Result {
    const PUBLIC: u16 = 5001;
    let mut site = Site::start("redirect", Layout::Pair, "")?;
    let rules = format!(
        "add table inet nat; add chain inet nat in {{ type nat hook prerouting priority -100; }}; \
         add rule inet nat in tcp dport {PUBLIC} redirect to :{DATABASE}"
    );
    site.nodes.hosts.iter().try_for_each(|host| nft(host, &rules))?;
    let open = |port| Session::open(&site.nodes.client, (VIP, port).into(), Activity::Waiting);
    let sessions = [open(PUBLIC)?, open(PUBLIC)?, open(DATABASE)?];

    site.nodes.ctl(site.old, &["move", GROUP, &site.name(site.new), "--graceful", "2s"])?;
    wait_reset(&sessions)?;
    wait_event(site.nodes.vipd(site.old), "connections-ended", "3 connection(s)", TIMEOUT).map(drop)
}

#[test]
fn a_drain_outlasts_a_silent_switch() -> Result {
    for layout in [Layout::Pair, Layout::Lease] {
        let mut site = Site::start("silence", layout, "")?;
        let before = site.connect()?;
        let command = site.begin_move(site.old)?;
        site.wait_served_by(site.new)?;
        let after = site.connect()?;

        site.nodes.hosts.iter().try_for_each(|host| host.cut().map(drop))?;
        netns_tests::pause(5 * SECOND);
        site.nodes.lab.heal()?;
        site.wait_served_by(site.new)?;
        assert_work(&before);
        assert_work(&after);
        drop(before);
        site.assert_finishes(command)?;
    }
    Ok(())
}

#[test]
fn a_stop_resets_the_newest_clients_even_on_the_last_host() -> Result {
    let mut site = Site::start("stop", Layout::Pair, KEY)?;
    for n in [site.old, site.new] {
        site.wait_served_by(n)?;
        let sessions = site.sessions()?;
        site.nodes.process(n).term()?;
        wait_reset(&sessions)?;
        site.nodes.vipd(n).process.wait(TIMEOUT)?;
    }
    Ok(())
}
