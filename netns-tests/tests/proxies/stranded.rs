//! Situations that would leave clients without an answer, each with the one in which the remedy could do harm.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Instant;

use netns_tests::netns::run_in;
use netns_tests::three_nodes::VIP;
use netns_tests::{Error, Host, Result, pause, wait_until};

use super::site::{NGINX, SECOND, Site, TIMEOUT, request};
use super::throttle::Throttle;
use crate::common::{status_text, wait_status};

/// Sends each client its own bytes back, until the test ends.
fn serve_echo(host: &Host, port: u16) -> Result {
    let listen = || TcpListener::bind(("0.0.0.0", port)).map_err(Error::io("listen"));
    let listener = run_in(host.namespace(), listen)?;

    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || std::io::copy(&mut &stream, &mut &stream));
        }
    });
    Ok(())
}

/// A pair in which vipd runs nowhere.
fn stopped_pair(label: &str) -> Result<Site> {
    let site = Site::with(label, 2, NGINX, "")?;
    site.machines.iter().for_each(|machine| drop(machine.sh("systemctl stop vipd")));
    Ok(site)
}

#[test]
fn a_host_that_was_replaced_leaves_the_address_to_its_successor_until_that_is_silent() -> Result {
    let site = stopped_pair("replaced")?;
    let successor = site.lab.host("successor", &["192.168.34.20/24", &format!("{VIP}/24")])?;
    serve_echo(&successor, 80)?;

    let changes = site.changes();
    site.machines[0].sh("systemctl start vipd");
    pause(15 * SECOND);
    assert_eq!(site.changes(), changes);
    assert!(site.machines[0].sh("vipctl events").contains("an unknown machine accepts clients"));

    successor.cut()?;
    site.wait_holder(0)?;
    site.wait_for_connection().map(drop)
}

#[test]
fn one_host_alone_serves_beside_a_router_with_proxy_arp() -> Result {
    let site = stopped_pair("proxy-arp")?;
    let router = site.lab.host("router", &["192.168.34.1/24"])?;
    for command in ["link add up0 type veth peer up1", "link set up0 up", "link set up1 up"] {
        router.ip(command)?;
    }
    router.ip(&format!("route add {VIP} dev up0"))?;
    router.sysctl("net/ipv4/ip_forward", "1")?;
    router.sysctl("net/ipv4/conf/eth0/proxy_arp", "1")?;
    router.sysctl("net/ipv4/neigh/eth0/proxy_delay", "0")?;

    site.machines[0].sh("systemctl start vipd");
    site.wait_holder(0)?;
    let events = site.machines[0].sh("vipctl events");
    assert!(!events.contains("unknown machine"), "{events}");
    Ok(())
}

fn echo(mut stream: &TcpStream) -> std::io::Result<()> {
    stream.set_read_timeout(Some(5 * SECOND))?;
    stream.write_all(b"x")?;
    stream.read_exact(&mut [0])
}

/// What becomes of an open connection through HAProxy when its host goes into standby. The server sends its
/// answers for the client to the floating address.
fn after_standby(label: &str, source: &str) -> Result<std::io::Result<()>> {
    let setup = format!(
        "printf 'defaults\n timeout connect 2s\n timeout client 5m\n timeout server 5m\nlisten echo\n bind :80\n \
         {source}\n server a 192.168.34.20:7\n' >/etc/haproxy/haproxy.cfg; systemctl enable --now haproxy"
    );
    let site = Site::with(label, 2, &setup, "")?;
    let server = site.lab.host("server", &["192.168.34.20/24"])?;
    serve_echo(&server, 7)?;
    server.ip(&format!("route add 192.168.34.10 via {VIP}"))?;
    for host in &site.hosts {
        host.ip("rule add iif eth0 from 192.168.34.20 to 192.168.34.10 lookup 100")?;
        host.ip("route add local default dev lo table 100")?;
    }

    let (holder, backup) = site.settle();
    let stream = site.open()?;
    echo(&stream).expect("an answer");

    // A connection from an address that the host no longer has is no sign of a transparent proxy.
    site.hosts[holder].ip("address add 192.168.34.202/24 dev eth0")?;
    site.machines[holder]
        .sh("systemd-run -q socat -u tcp:192.168.34.20:7,bind=192.168.34.202 /dev/null; sleep 2");
    site.hosts[holder].ip("address del 192.168.34.202/24 dev eth0")?;

    site.machines[holder].sh("vipctl standby >/dev/null 2>&1 &");
    wait_until("the new holder", TIMEOUT, || site.hosts[backup].has(VIP.into()))?;
    pause(2 * SECOND);
    Ok(echo(&stream))
}

#[test]
fn a_transparent_proxy_resets_its_connections_at_a_standby() -> Result {
    let error = after_standby("usesrc", "source 0.0.0.0 usesrc clientip")?.unwrap_err();
    assert_ne!(error.kind(), ErrorKind::WouldBlock, "the connection hangs");
    Ok(())
}

#[test]
fn the_same_proxy_with_its_own_address_drains() -> Result {
    after_standby("ownsrc", "")?.expect("an answer");
    Ok(())
}

#[test]
fn a_check_of_the_floating_address_by_its_name_ends_no_drain() -> Result {
    let site =
        Site::with("by-name", 2, &format!("echo '{VIP} site.test' >>/etc/hosts; {NGINX}"), "")?;
    site.append("[[check]]\nname = \"site\"\nhttp = \"http://site.test/\"");
    let (holder, backup) = site.settle();
    let stream = site.connect()?;

    site.machines[holder].sh("vipctl standby >/dev/null 2>&1 &");
    wait_until("the new holder", TIMEOUT, || site.hosts[backup].has(VIP.into()))?;
    for _ in 0..12 {
        request(&stream, 5 * SECOND).expect("an answer");
        pause(SECOND);
    }
    let events = site.machines[holder].sh("vipctl events");
    assert!(!events.contains("check site fails"), "{events}");
    Ok(())
}

#[test]
fn silent_name_servers_hold_up_only_the_checks_that_need_a_name() -> Result {
    let resolver =
        "printf 'nameserver 192.168.34.10\noptions timeout:30 attempts:5\n' >/etc/resolv.conf";
    let site = Site::with("names", 2, &format!("{resolver}; {NGINX}"), "")?;
    let drop_questions = "table inet dns { chain arriving { type filter hook input priority 0; udp dport 53 drop; }; }";
    assert!(site.client.run(&["nft", drop_questions])?.status.success());

    let check = |n| {
        format!(
            "[[check]]\nname = \"s{n}\"\nhttp = \"http://s{n}.test/\"\neffect = \"warn\"\n\
             interval = \"500ms\"\ntimeout = \"300ms\"\n"
        )
    };
    site.append(&(0..20).map(check).collect::<Vec<_>>().concat());
    let holder = site.holder().expect("a holder");
    pause(30 * SECOND);
    assert!(status_text(&site.machines[holder]).starts_with("WARNING"));

    site.machines[holder].sh("systemctl kill -s STOP nginx");
    let began = Instant::now();
    while site.connect().is_err() {
        assert!(began.elapsed() < 30 * SECOND, "{}", status_text(&site.machines[holder]));
    }
    site.wait_holder(1 - holder)
}

#[test]
fn a_stopped_proxy_outlasts_a_restart_of_vipd_until_clients_need_it() -> Result {
    let site = Site::with("stopped", 2, NGINX, "")?;
    let (holder, backup) = site.settle();

    site.machines[backup].sh("systemctl stop nginx; sleep 2; systemctl restart vipd");
    pause(10 * SECOND);
    assert_eq!(site.machines[backup].sh("systemctl is-active nginx || true"), "inactive");

    site.hosts[holder].cut()?;
    site.wait_for_connection().map(drop)
}

#[test]
fn the_stop_of_a_proxy_that_runs_only_on_the_holder_ends_with_a_restart_of_vipd() -> Result {
    let site = Site::with("stopped-active", 2, NGINX, "")?;
    site.settle();
    for machine in &site.machines {
        machine.sh("systemctl disable -q nginx");
    }
    site.machines[0].sh(
        "cd /root; sed 's/unit = \"nginx.service\"/&, run = \"active\"/; /^graceful/d' /etc/vipd/vipd.toml >new
         vipctl apply --yes new",
    );
    let (holder, backup) = site.settle();

    site.machines[holder].sh("systemctl stop nginx");
    site.wait_holder(backup)?;
    site.machines[holder].sh("systemctl restart vipd; vipctl wait --timeout 20s");

    site.machines[backup].sh("systemctl stop vipd");
    site.wait_holder(holder)?;
    site.wait_for_connection().map(drop)
}

#[test]
fn a_refused_reload_is_a_warning_until_one_works() -> Result {
    let site = Site::with("refused", 2, NGINX, "")?;
    let ((holder, _), changes) = (site.settle(), site.changes());

    site.machines[holder].sh("echo 'typo;' >>/etc/nginx/nginx.conf; ! systemctl reload nginx");
    wait_status(&site.machines[holder], "the last reload of nginx.service has failed")?;
    site.connect()?;

    site.machines[holder].sh("sed -i /typo/d /etc/nginx/nginx.conf; systemctl reload nginx");
    wait_until("OK", TIMEOUT, || Ok(status_text(&site.machines[holder]).starts_with("OK")))?;
    assert_eq!(site.changes(), changes);
    Ok(())
}

#[test]
fn a_new_check_moves_nothing_before_the_backup_has_it_and_then_counts() -> Result {
    let site = Site::with("typo", 2, NGINX, "")?;
    let ((holder, backup), changes) = (site.settle(), site.changes());

    let add = "printf '[[check]]\nname = \"app\"\ntcp = \"127.0.0.1:9\"\n' >>/etc/vipd/vipd.toml; systemctl reload vipd";
    site.machines[holder].sh(add);
    pause(2 * SECOND);
    site.machines[backup].sh(add);
    pause(12 * SECOND);
    assert_eq!(site.changes(), changes);

    serve_echo(&site.hosts[backup], 9)?;
    site.wait_holder(backup)
}

const HAPROXY: &str = "printf 'frontend web\n bind :80\n maxconn 3000\n timeout client 5m\n \
    http-request return status 204\n' >>/etc/haproxy/haproxy.cfg; systemctl enable --now haproxy";

#[test]
fn a_haproxy_that_works_off_a_crowd_that_has_left_keeps_the_address_until_it_hangs() -> Result {
    let site = Site::with("crowd", 2, HAPROXY, "")?;
    let ((holder, backup), changes) = (site.settle(), site.changes());
    let kept = site.connect()?;

    // Each of them asks once more as it leaves.
    let crowd = "import socket, sys, time
all = [socket.create_connection((sys.argv[1], 80)) for _ in range(1900)]
print('connected', flush=True); time.sleep(4)
for one in all: one.send(b'GET / HTTP/1.1\\r\\nHost: a\\r\\n\\r\\n' * 3); one.shutdown(socket.SHUT_WR)
time.sleep(60)";
    let script = site.client.write("crowd.py", crowd)?.display().to_string();
    let argv = ["prlimit", "--nofile=4096", "python3", &script, &VIP.to_string()];
    let clients = site.client.spawn("crowd", &argv)?;
    wait_until("the crowd", TIMEOUT, || Ok(clients.log().contains("connected")))?;

    let throttle = Throttle { machine: &site.machines[holder], unit: "haproxy", lab: &site.lab };
    throttle.begin();
    let began = Instant::now();
    let mut result = Ok(());
    while result.is_ok() && began.elapsed() < 25 * SECOND {
        result = request(&kept, TIMEOUT);
        pause(5 * SECOND);
    }
    throttle.end();
    result.expect("an answer");
    assert_eq!(site.changes(), changes);

    site.machines[holder].sh("systemctl kill -s STOP haproxy");
    site.wait_holder(backup)
}

#[test]
fn a_second_haproxy_outside_the_unit_is_a_warning_and_a_reload_is_none() -> Result {
    let site = Site::with("twin", 2, HAPROXY, "")?;
    let (_, backup) = site.settle();
    let machine = &site.machines[backup];

    machine.sh("systemctl reload haproxy; sleep 3");
    assert!(status_text(machine).starts_with("OK"));

    // Another HAProxy may have the same port on an interface of its own.
    machine.sh("printf 'listen other\\n bind :80 interface lo\\n' >/run/other.cfg");
    machine.sh("systemd-run -q -u other -p Type=forking haproxy -D -q -f /run/other.cfg");
    machine.sh("systemctl reload haproxy; sleep 3");
    assert!(status_text(machine).starts_with("OK"));
    machine.sh("systemctl stop other");

    machine
        .sh("systemd-run -q -u script -p Type=forking haproxy -f /etc/haproxy/haproxy.cfg -sf $(pgrep -n haproxy)");
    wait_status(machine, "a program outside haproxy.service")?;

    machine.sh("systemctl stop script; systemctl restart haproxy");
    wait_until("OK", TIMEOUT, || Ok(status_text(machine).starts_with("OK"))).map(drop)
}
