//! How the package watches real proxies, with the file of `vipctl init`.

use std::io::Write as _;
use std::net::TcpStream;

use netns_tests::nspawn::Host as Machine;
use netns_tests::{Result, Stamp, pause, wait_until};

use super::site::{LIMIT, SECOND, Site, TIMEOUT, request};

/// An application on port 9000 that logs each connection, and stops reading at a POST.
const APPLICATION: &str = r#"
cat >/root/app.py <<'END'
import socketserver, time
class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        print(file=open("/root/app.log", "a"))
        for line in self.rfile:
            if line.startswith(b"POST"): time.sleep(600)
            if line == b"\r\n": self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer(("127.0.0.1", 9000), Handler).serve_forever()
END
touch /root/app.log; systemd-run --unit app python3 /root/app.py
until ss -ltn | grep -q :9000; do sleep 0.1; done
"#;

/// HAProxy as RHEL lays it out: the unit also reads a directory, and only root may use the socket.
fn haproxy(socket_options: &str, server_options: &str) -> String {
    format!(
        "{APPLICATION}cd /etc/haproxy; mkdir conf.d
         echo 'EXTRAOPTS=\"-f /etc/haproxy/conf.d\"' >>/etc/default/haproxy
         echo 'global\n maxconn {LIMIT}\n stats socket /var/lib/haproxy/stats {socket_options}
           defaults\n maxconn 20\n timeout client 10m\n timeout server 10m' >haproxy.cfg
         echo 'listen app\n bind :80\n server a 127.0.0.1:9000 {server_options}' >conf.d/app.cfg
         systemctl restart haproxy"
    )
}

/// nginx, beside an HAProxy that is configured and does not run. Even its error pages are proxied.
fn nginx() -> String {
    format!(
        "{APPLICATION}echo 'frontend unused\n bind :81' >>/etc/haproxy/haproxy.cfg
         echo 'events {{ worker_connections 22; }} http {{ server {{ listen 80; error_page 400 /e;
           location / {{ proxy_pass http://127.0.0.1:9000; }} }} }}' >/etc/nginx/nginx.conf
         systemctl restart nginx"
    )
}

/// Replaces the checks by the one that vipd 0.3.0 wrote.
const OLD_FILE: &str = "/^\\[\\[check/,$c[[check]]\\nweb-server = \"127.0.0.1:80\"";

fn invocation(machine: &Machine, unit: &str) -> String {
    machine.sh(&format!("systemctl show -P InvocationID {unit}"))
}

fn wait_for_restart(machine: &Machine, unit: &str, old: &str) -> Result {
    wait_until("a restart of the proxy", 2 * TIMEOUT, || Ok(invocation(machine, unit) != old))?;
    machine.sh("vipctl wait");
    Ok(())
}

/// Stops the workers of the holder's proxy, which has an idle client. Its master process goes on.
fn hang_is_repaired(site: &Site, unit: &str) -> Result {
    let _idle = site.wait_for_connection()?;
    let old = site.holder().expect("a holder");
    let before = invocation(&site.machines[old], unit);

    site.machines[old].sh(&format!("pkill -STOP -P $(systemctl show -P MainPID {unit})"));
    site.wait_for_connection()?;
    assert_ne!(site.holder(), Some(old));
    wait_for_restart(&site.machines[old], unit, &before)
}

/// Waits for the warning on all hosts, and then for longer than a check or the client probe needs.
fn stays_while_full(site: &Site, limit: &str, mut meanwhile: impl FnMut()) -> Result {
    let changes = site.changes();
    let warns = |machine: &Machine| machine.sh("vipctl status || true").contains(limit);
    wait_until("a warning", 2 * TIMEOUT, || Ok(site.machines.iter().all(warns)))?;

    let end = Stamp::now() + 8 * SECOND;
    while Stamp::now() < end {
        meanwhile();
        pause(SECOND);
    }

    assert_eq!(site.changes(), changes);
    for machine in &site.machines {
        let status = machine.sh("vipctl status || true");
        assert!(status.starts_with("WARNING") && !status.contains("firewall"), "{status}");
        assert!(!machine.sh("journalctl -u vipd").contains("proxy-renewed"));
    }
    Ok(())
}

#[test]
fn a_tcp_proxy_keeps_the_address_when_full_and_loses_it_when_hung() -> Result {
    let site = Site::with("watch-tcp", 2, &haproxy("", ""), "")?;
    assert_eq!(site.machines[0].sh("wc -l </root/app.log"), "0");

    let clients = (0..LIMIT).map(|_| site.wait_for_connection()).collect::<Result<Vec<_>>>()?;
    let (uploads, idle) = clients.split_at(LIMIT / 2);
    for mut upload in uploads {
        upload.set_write_timeout(Some(SECOND / 5)).expect("a timeout");
        while upload.write_all(&b"POST\n".repeat(100_000)).is_ok() {}
    }
    // With these, the kernel also drops the SYN of the client probe.
    let waiting: Vec<_> = (0..30).map_while(|_| site.open().ok()).collect();

    stays_while_full(&site, "`maxconn`", || {})?;
    assert!(idle.iter().all(|stream| request(stream, TIMEOUT).is_ok()));

    drop((clients, waiting));
    hang_is_repaired(&site, "haproxy")
}

#[test]
fn a_full_haproxy_keeps_the_address_with_the_file_of_an_older_release() -> Result {
    let site = Site::with("watch-old", 2, &haproxy("", "\n mode http"), OLD_FILE)?;
    let clients = (0..LIMIT).map(|_| site.wait_for_connection()).collect::<Result<Vec<_>>>()?;

    stays_while_full(&site, "`maxconn`", || {
        assert!(clients.iter().all(|stream| request(stream, TIMEOUT).is_ok()));
    })?;

    drop(clients);
    hang_is_repaired(&site, "haproxy")
}

#[test]
fn a_full_haproxy_keeps_the_address_for_five_minutes() -> Result {
    let site = Site::with("watch-long", 2, &haproxy("mode 660 group haproxy", ""), "")?;
    let clients = (0..LIMIT).map(|_| site.wait_for_connection()).collect::<Result<Vec<_>>>()?;
    let _waiting: Vec<_> = (0..30).map_while(|_| site.open().ok()).collect();

    let (changes, end) = (site.changes(), Stamp::now() + 300 * SECOND);
    while Stamp::now() < end {
        stays_while_full(&site, "`maxconn`", || {})?;
    }
    assert_eq!(site.changes(), changes);
    assert!(clients.iter().all(|stream| request(stream, TIMEOUT).is_ok()));
    Ok(())
}

/// Requests whose bodies never come take all slots of nginx.
fn fill_nginx(site: &Site) -> Result<Vec<TcpStream>> {
    let mut clients = Vec::new();
    for _ in 0..30 {
        let mut stream = site.open()?;
        // nginx may already have closed it.
        let _ = stream.write_all(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\n");
        clients.push(stream);
        pause(SECOND / 50);
    }
    Ok(clients)
}

#[test]
fn a_full_nginx_keeps_the_address_with_the_file_of_an_older_release() -> Result {
    let site = Site::with("watch-closes", 2, &nginx(), OLD_FILE)?;
    let _clients = fill_nginx(&site)?;
    stays_while_full(&site, "`worker_connections`", || {})
}

#[test]
fn a_hang_on_a_backup_is_found_without_a_log_line_or_a_request_to_the_application() -> Result {
    let site = Site::with("watch-backup", 2, &nginx(), "")?;
    let backup = &site.machines[1 - site.holder().expect("a holder")];
    let (changes, before) = (site.changes(), invocation(backup, "nginx"));

    backup.sh("systemctl kill -s STOP nginx");
    wait_for_restart(backup, "nginx", &before)?;
    assert_eq!(site.changes(), changes);
    for machine in &site.machines {
        assert_eq!(machine.sh("cat /root/app.log /var/log/nginx/access.log | wc -l"), "0");
    }
    Ok(())
}

#[test]
fn a_worker_that_spins_or_blocks_beside_a_live_master_loses_the_address() -> Result {
    let setup = "cat >/root/loop.py <<'END'
import os, socket, time
server = socket.create_server(('', 80))
is_master = os.fork()
while is_master: time.sleep(0.3)
while True:
    client = server.accept()[0]
    order = client.recv(99)
    client.send(b'\\r\\n\\r\\n')
    client.close()
    while order == b'spin': pass
    if order == b'block': time.sleep(600)
END
        printf '[Service]\\nExecStart=python3 /root/loop.py\\n' >/etc/systemd/system/envoy.service
        systemctl start envoy; until ss -ltn | grep -q :80; do sleep 0.1; done";
    let site = Site::with("watch-loop", 2, setup, "")?;

    for order in ["spin", "block"] {
        let old = site.holder().expect("a holder");
        let before = invocation(&site.machines[old], "envoy");

        let mut poison = site.open()?;
        poison.write_all(order.as_bytes()).expect("a request");
        site.wait_for_connection()?;
        assert_ne!(site.holder(), Some(old));
        wait_for_restart(&site.machines[old], "envoy", &before)?;
    }
    Ok(())
}

#[test]
fn two_groups_share_an_haproxy_and_follow_its_servers() -> Result {
    let setup = haproxy("mode 660 group haproxy", "check inter 300ms");
    let second = "$a[[group]]\\nname = \"two\"\\nvrid = 86\\naddresses = [\"192.168.34.86/24\"]\\n\
                  interval = \"1s\"\\nproxy = { unit = \"haproxy.service\" }";
    let site = Site::with("watch-shared", 2, &setup, second)?;

    let old = site.holder().expect("a holder");
    let (holder, backup) = (&site.machines[old], &site.machines[1 - old]);
    holder.sh(&format!("vipctl move two {}", backup.name()));
    hang_is_repaired(&site, "haproxy")?;
    let journal = holder.sh("journalctl -u haproxy -u vipd");
    assert!(
        !journal.contains("proxy-left-stopped") && !journal.contains("proxy-died"),
        "{journal}"
    );

    // Maintenance of one group protects the proxy from the other one, too.
    let before = invocation(holder, "haproxy");
    holder.sh("vipctl maintenance on two; systemctl kill -s STOP haproxy");
    holder.wait_until("vipctl status | grep -q check-failing");
    pause(3 * SECOND);
    assert_eq!(invocation(holder, "haproxy"), before);
    holder.sh("vipctl maintenance off two");
    wait_for_restart(holder, "haproxy", &before)?;

    backup.sh("systemctl stop app");
    site.wait_for_connection()?;
    assert_eq!(site.holder(), Some(old));
    backup.wait_until(&format!("vipctl status | grep -q '^{} *UNHEALTHY'", backup.name()));
    Ok(())
}
