//! The client probe moves the address, warns or stays quiet by what clients really meet.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use netns_tests::netns::run_in;
use netns_tests::nspawn::{Host as Machine, Rootfs};
use netns_tests::three_nodes::VIP;
use netns_tests::{Error, Host, Result, pause, wait_until};

use super::site::{NGINX, Plan, SECOND, Site, TIMEOUT, request};
use crate::common::{status_text, wait_ok_and_safe, wait_status};

/// Longer than the 15 s in which a holder gives way.
const WATCHED_FOR: Duration = Duration::from_secs(20);
/// The backups prove a port open within this time.
const PROBE_TIME: Duration = Duration::from_secs(5);

const SECOND_VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 86);
const VIP6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x34, 0, 0, 0, 0, 0, 0x85);

const NOBODY: &str = "192.168.34.254";

/// The client stands for a CDN.
const ONLY_CDN: &str = "ip saddr != 192.168.34.10 tcp dport 80 drop";
const ONLY_IPV4: &str = "meta nfproto ipv6 tcp dport 80 drop";

const ALERTS: &str = "--yes --alert ops@example.com";
const MAILBOX: &str = r#"
printf '#!/bin/sh\ncat >>/root/mails\n' >/usr/local/sbin/sendmail; chmod 755 /usr/local/sbin/sendmail
[ "$(uname -n)" = hap1 ] || echo 'script root /usr/lib/vipd/mail ops@example.com' >/etc/vipd/allowed
touch /root/mails
"#;

fn nft(host: &Host, command: &str) -> Result {
    let output = host.run(&["nft", command])?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn add_rule(host: &Host, rule: &str) -> Result {
    let chain = format!("type filter hook input priority 0; iifname eth0 {rule};");
    nft(host, &format!("table inet site {{ chain input {{ {chain} }}; }}"))
}

/// Starts nginx with these `listen` values.
fn nginx(addresses: &[&str]) -> String {
    let listen: Vec<_> = addresses.iter().map(|address| format!("listen {address};")).collect();
    format!(
        "echo 'events {{}} http {{ server {{ {} return 204; }} }}' >/etc/nginx/nginx.conf
         systemctl reload-or-restart nginx",
        listen.concat()
    )
}

fn connect(site: &Site, address: IpAddr) -> Result {
    let open = || TcpStream::connect_timeout(&(address, 80).into(), SECOND);
    let stream = run_in(site.client.namespace(), || open().map_err(Error::io("connect")))?;
    request(&stream, SECOND).map_err(Error::io("ask the proxy"))
}

fn assert_address_stays(site: &Site, holder: usize) {
    let changes = site.changes();
    pause(WATCHED_FOR);
    assert_eq!((site.holder(), site.changes()), (Some(holder), changes));
}

fn wait_for_mail(site: &Site, words: &str) -> Result {
    let has_it = || {
        site.machines.iter().any(|host| host.sh(r"tr -s ' \n' ' ' </root/mails").contains(words))
    };
    wait_until(words, TIMEOUT, || Ok(has_it())).map(drop)
}

/// Changes the hosts while no vipd runs, so that none remembers an earlier answer.
fn start_anew(site: &Site, change: impl Fn(usize) -> Result) -> Result<(usize, usize)> {
    for machine in &site.machines {
        machine.sh("systemctl stop vipd");
    }
    (0..site.machines.len()).try_for_each(change)?;
    for machine in &site.machines {
        machine.sh("systemctl start vipd");
    }
    Ok(site.settle())
}

// ---- open connections ----

/// A pair whose backup has lost its application, and the one connection of its client.
fn pair_with_failing_backup(label: &str) -> Result<(Site, usize, TcpStream)> {
    let site = Site::with(label, 2, NGINX, "")?;
    site.append("[[check]]\nname = \"app\"\nfile = \"/etc/vipd/app-down\"");
    let (holder, backup) = site.settle();
    let client = site.wait_for_connection()?;

    site.machines[backup].sh("touch /etc/vipd/app-down");
    wait_status(&site.machines[holder], "NOT SAFE")?;
    pause(PROBE_TIME);
    Ok((site, holder, client))
}

#[test]
fn a_holder_with_served_connections_stays_beside_a_backup_that_is_not_ready() -> Result {
    let (site, holder, client) = pair_with_failing_backup("served")?;
    let (changes, began) = (site.changes(), Instant::now());

    add_rule(&site.hosts[holder], ONLY_CDN)?;
    while began.elapsed() < 2 * WATCHED_FOR {
        request(&client, 5 * SECOND).expect("the same connection");
        pause(SECOND / 4);
    }
    assert_eq!(site.changes(), changes);
    assert!(status_text(&site.machines[holder]).starts_with("WARNING"));
    Ok(())
}

#[test]
fn a_holder_whose_connections_are_cut_too_gives_way_to_a_backup_that_is_not_ready() -> Result {
    let (site, holder, client) = pair_with_failing_backup("unserved")?;

    request(&client, SECOND).expect("an answer");
    add_rule(&site.hosts[holder], "tcp dport 80 drop")?;
    let began = Instant::now();
    while site.holder() != Some(1 - holder) {
        assert!(request(&client, SECOND / 4).is_err() && began.elapsed() < WATCHED_FOR);
        pause(SECOND / 4);
    }
    site.wait_for_connection().map(drop)
}

#[test]
fn served_connections_do_not_keep_new_clients_from_a_ready_backup() -> Result {
    new_clients_reach_the_backup("old-only", |_| Ok(()))
}

#[test]
fn served_connections_do_not_keep_new_clients_from_a_backup_that_lacks_a_site() -> Result {
    new_clients_reach_the_backup("dashboard", |holder| {
        holder.sh(
            "sed -i 's/ }$/ server { listen 80; server_name dashboard; } }/' /etc/nginx/nginx.conf
             systemctl reload nginx",
        );
        wait_status(holder, "lacks the site dashboard").map(drop)
    })
}

fn new_clients_reach_the_backup(
    label: &str,
    prepare_holder: impl Fn(&Machine) -> Result,
) -> Result {
    let site = Site::with(label, 2, NGINX, "")?;
    let (holder, backup) = site.settle();
    prepare_holder(&site.machines[holder])?;
    let client = site.wait_for_connection()?;
    pause(PROBE_TIME);

    add_rule(&site.hosts[holder], "tcp dport 80 tcp flags syn drop")?;
    wait_until("a move", TIMEOUT, || {
        let _ = request(&client, SECOND);
        Ok(site.holder() == Some(backup))
    })?;
    site.wait_for_connection().map(drop)
}

// ---- a holder without ARP ----

/// Drops the ARP packets in which a host claims the floating address, except those for `spared`.
fn filter_arp(host: &Host, spared: &str) -> Result {
    let rule = format!("arp saddr ip {VIP} arp daddr ip != {spared} drop");
    let chain = format!("type filter hook egress device eth0 priority 0; {rule};");
    nft(host, &format!("table netdev port {{ chain out {{ {chain} }}; }}"))
}

#[test]
fn the_address_comes_back_from_a_host_that_does_not_answer_arp() -> Result {
    address_comes_back("no-arp", |host| filter_arp(host, NOBODY))
}

#[test]
fn the_address_comes_back_from_a_host_that_may_send_nothing_from_it() -> Result {
    address_comes_back("spoofing", |host| {
        filter_arp(host, NOBODY)?;
        nft(host, &format!("add rule netdev port out ip saddr {VIP} drop"))
    })
}

fn address_comes_back(label: &str, filter: impl Fn(&Host) -> Result) -> Result {
    let site = Site::with(label, 2, NGINX, "")?;
    let (good, filtered) = site.settle();
    site.wait_for_connection()?;
    filter(&site.hosts[filtered])?;

    site.machines[good].sh("systemctl stop vipd");
    site.wait_holder(filtered)?;
    assert!(site.connect().is_err(), "the new holder serves nobody");

    site.machines[good].sh("systemctl start vipd");
    site.wait_holder(good)?;
    site.wait_for_connection()?;
    wait_status(&site.machines[good], "NOT SAFE")?;
    assert_address_stays(&site, good);
    Ok(())
}

#[test]
fn a_holder_that_hides_only_from_the_backups_keeps_the_address_for_its_client() -> Result {
    let site = Site::with("hides", 2, NGINX, "")?;
    let (old, new) = site.settle();
    filter_arp(&site.hosts[new], "192.168.34.10")?;

    site.machines[old].sh("systemctl stop vipd");
    site.wait_holder(new)?;
    let client = site.wait_for_connection()?;

    site.machines[old].sh("systemctl start vipd");
    pause(PROBE_TIME);
    assert_address_stays(&site, new);
    request(&client, 5 * SECOND).expect("the same connection");
    Ok(())
}

// ---- name servers ----

/// A pair whose dnsmasq has this further line.
fn name_servers(label: &str, line: &str) -> Result<Site> {
    let finish = r#"chroot "$root" systemctl disable haproxy dnsmasq"#;
    let root = Rootfs::ensure_with("dnsmasq-1", "dnsmasq", finish).expect("a root file system");
    let setup = format!(
        r"printf 'no-resolv\naddress=/test/192.0.2.1\n{line}\n' >/etc/dnsmasq.conf; systemctl enable --now dnsmasq"
    );
    Site::start(&Plan {
        root: Some(&root),
        options: "--proxy dnsmasq",
        ..Plan::pair(label, &setup)
    })
}

/// Asks the floating address for a name, over UDP.
fn resolve(site: &Site) -> Result<bool> {
    const QUESTION: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x04test\0\0\x01\0\x01";

    let ask = || {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_read_timeout(Some(SECOND))?;
        socket.send_to(QUESTION, (VIP, 53))?;
        socket.recv(&mut [0; 512])
    };
    run_in(site.client.namespace(), || Ok(ask().is_ok()))
}

fn wait_for_name(site: &Site) -> Result {
    wait_until("an answer of the name server", TIMEOUT, || resolve(site)).map(drop)
}

#[test]
fn a_name_server_behind_a_new_firewall_gives_way() -> Result {
    let site = name_servers("dns-shut", "")?;
    let (holder, backup) = site.settle();
    wait_for_name(&site)?;
    pause(PROBE_TIME);

    add_rule(&site.hosts[holder], "meta l4proto { tcp, udp } th dport 53 drop")?;
    site.wait_holder(backup)?;
    wait_for_name(&site)
}

#[test]
fn a_name_server_that_binds_only_the_addresses_of_its_start_is_not_ok() -> Result {
    let site = name_servers("dns-bound", "")?;
    let (holder, _) = site.settle();
    site.machines[0].sh("vipctl maintenance on");
    for machine in &site.machines {
        machine.sh("echo bind-interfaces >>/etc/dnsmasq.conf; systemctl restart dnsmasq");
    }
    site.machines[0].sh("vipctl maintenance off");
    wait_for_name(&site)?;

    site.machines[holder].sh("vipctl standby");
    site.wait_holder(1 - holder)?;
    assert!(!resolve(&site)?);
    wait_status(&site.machines[1 - holder], "but not TCP port 53")?;

    site.machines[holder].sh("vipctl resume");
    wait_for_name(&site)
}

/// A planned move stands, and both hosts are content.
fn assert_names_move_quietly(site: &Site) -> Result {
    let (old, new) = site.settle();
    for target in [new, old] {
        site.machines[0].sh(&format!("vipctl wait; vipctl move lb hap{}", target + 1));
        site.wait_holder(target)?;
        wait_for_name(site)?;
    }
    assert_address_stays(site, old);

    for machine in &site.machines {
        let said = machine.sh("vipctl wait; vipctl status; vipctl doctor || true");
        assert!(!said.contains("port 53:") && !said.contains(":53,"), "{said}");
        assert!(status_text(machine).starts_with("OK"), "{said}");
    }
    Ok(())
}

#[test]
fn name_servers_that_listen_once_they_have_the_address_are_ok() -> Result {
    assert_names_move_quietly(&name_servers("dns-dynamic", "bind-dynamic")?)
}

#[test]
fn name_servers_that_are_closed_for_tcp_are_ok() -> Result {
    let site = name_servers("dns-udp", "")?;
    start_anew(&site, |host| add_rule(&site.hosts[host], "tcp dport 53 drop"))?;
    assert_names_move_quietly(&site)
}

// ---- several addresses, families and ports ----

#[test]
fn a_second_address_that_begins_to_refuse_is_alerted_and_moves_nothing() -> Result {
    let (setup, edit) =
        (nginx(&["80"]) + MAILBOX, format!(r#"/^addresses/s|]|, "{SECOND_VIP}/24"]|"#));
    let site = Site::start(&Plan { options: ALERTS, edit: &edit, ..Plan::pair("second", &setup) })?;
    let (first, second) = (format!("{VIP}:80"), format!("{SECOND_VIP}:80"));
    let (holder, _) = start_anew(&site, |host| {
        site.machines[host].sh("systemctl stop nginx");
        site.hosts[host].sysctl("net/ipv4/ip_nonlocal_bind", "1")?;
        site.machines[host].sh(&nginx(&[&first, &second]));
        Ok(())
    })?;
    connect(&site, SECOND_VIP.into())?;
    pause(PROBE_TIME);

    let changes = site.changes();
    site.machines[holder].sh(&nginx(&[&first]));
    let words = format!("{SECOND_VIP} on hap{} refuses", holder + 1);
    for machine in &site.machines {
        wait_status(machine, &words)?;
        assert!(status_text(machine).starts_with("WARNING"));
    }
    wait_for_mail(&site, &words)?;

    site.machines[holder].sh(&nginx(&[&first, &second]));
    site.machines.iter().try_for_each(wait_ok_and_safe)?;
    assert_eq!(site.changes(), changes);
    Ok(())
}

fn pair_with_ipv6(label: &str) -> Result<Site> {
    let own = "ip address add fd00:34::$(uname -n | tr -d hap)/64 dev eth0 nodad\n";
    let setup = [own, &nginx(&["80", "[::]:80"]), MAILBOX].concat();
    let edit = format!(r#"/^addresses/s|]|, "{VIP6}/64"]|"#);
    let site = Site::start(&Plan { options: ALERTS, edit: &edit, ..Plan::pair(label, &setup) })?;

    site.client.ip("address add fd00:34::10/64 dev eth0 nodad")?;
    wait_until("an IPv6 client", TIMEOUT, || connect(&site, VIP6.into()).map(|()| true))?;
    Ok(site)
}

#[test]
fn a_firewall_that_admits_only_ipv4_is_found_on_a_backup_and_on_a_holder() -> Result {
    let site = pair_with_ipv6("v4-only")?;
    let (old, new) = site.settle();

    add_rule(&site.hosts[new], ONLY_IPV4)?;
    wait_status(&site.machines[old], "TCP port 80 can be reached over IPv6")?;
    wait_status(&site.machines[old], "NOT SAFE")?;

    // Afterwards no host differs, and none remembers an open port.
    site.machines[old].sh("systemctl stop vipd");
    site.wait_holder(new)?;
    add_rule(&site.hosts[old], ONLY_IPV4)?;
    site.machines[new].sh("systemctl restart vipd");
    site.machines[old].sh("systemctl start vipd");

    for machine in &site.machines {
        wait_status(machine, "which is open over IPv4")?;
    }
    wait_for_mail(&site, "which is open over IPv4")?;
    assert!(connect(&site, VIP6.into()).is_err());
    assert_address_stays(&site, site.holder().expect("a holder"));

    for host in &site.hosts {
        nft(host, "delete table inet site")?;
    }
    site.machines.iter().try_for_each(wait_ok_and_safe)
}

#[test]
fn firewalls_that_are_alike_in_both_families_raise_nothing() -> Result {
    // As `ufw limit` does, this counts for each source.
    const LIMITED: &str = "tcp dport 80 tcp flags syn meter four { ip saddr limit rate over 12/minute } drop; \
        iifname eth0 tcp dport 80 tcp flags syn meter six { ip6 saddr limit rate over 12/minute } drop";

    let site = pair_with_ipv6("alike")?;
    for rule in ["tcp dport 80 drop", LIMITED] {
        let (holder, _) = start_anew(&site, |host| {
            nft(&site.hosts[host], "flush ruleset")?;
            add_rule(&site.hosts[host], rule)
        })?;
        assert_address_stays(&site, holder);
        for machine in &site.machines {
            let status = status_text(machine);
            assert!(status.starts_with("OK"), "{rule}: {status}");
        }
    }
    Ok(())
}

#[test]
fn the_twentieth_port_is_compared_too() -> Result {
    let ports: Vec<_> = (80..100).map(|port| port.to_string()).collect();
    let ports: Vec<_> = ports.iter().map(String::as_str).collect();
    let site = Site::with("twenty", 2, &nginx(&ports), "")?;
    let (holder, backup) = site.settle();

    add_rule(&site.hosts[backup], "tcp dport 99 drop")?;
    site.machines[backup].sh("systemctl restart vipd");
    wait_status(&site.machines[holder], "TCP port 99 can be reached")?;
    wait_status(&site.machines[holder], "NOT SAFE")?;

    nft(&site.hosts[backup], "delete table inet site")?;
    site.machines.iter().try_for_each(wait_ok_and_safe)
}
