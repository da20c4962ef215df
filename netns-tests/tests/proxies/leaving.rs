//! The holder reboots or is removed, with the package, in front of applications on the same hosts.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::thread;

use netns_tests::nspawn::Host as Machine;
use netns_tests::{Result, pause};

use super::site::{SECOND, Site};

/// Three applications behind nginx, which systemd would stop at different moments of a shutdown.
const APPLICATIONS: &str = r#"
cat >/usr/local/bin/app <<'END'
#!/usr/bin/python3
import http.server, socket, sys, time
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        blocks = 200 if self.path.endswith("download") else 0
        self.send_response(200)
        self.send_header("Content-Length", blocks * 1000)
        self.end_headers()
        for _ in range(blocks):
            self.wfile.write(bytes(1000))
            time.sleep(0.1)
    def log_message(self, *_):
        pass
port = int(sys.argv[1])
server = http.server.ThreadingHTTPServer(("127.0.0.1", port), Page, bind_and_activate=port != 0)
if port == 0:
    server.socket = socket.socket(fileno=3)
server.serve_forever()
END
chmod 755 /usr/local/bin/app
cd /etc/systemd/system
wanted='[Install]\nWantedBy=multi-user.target\n'
printf '[Socket]\nListenStream=127.0.0.1:8001\n[Install]\nWantedBy=sockets.target\n' >activated.socket
printf '[Service]\nExecStart=/usr/local/bin/app 0\n' >activated.service
printf "[Unit]\nAfter=multi-user.target\n[Service]\nExecStart=/usr/local/bin/app 8002\n$wanted" >late.service
printf "[Service]\nExecStart=/usr/local/bin/app 8003\n$wanted" >plain.service
systemctl enable --now activated.socket late plain
echo 'events {} http { proxy_buffering off; server { listen 80;
    location / { return 204; }
    location /activated { proxy_pass http://127.0.0.1:8001; }
    location /late { proxy_pass http://127.0.0.1:8002; }
    location /plain { proxy_pass http://127.0.0.1:8003; } } }' >/etc/nginx/nginx.conf
systemctl enable --now nginx; systemctl reload nginx
"#;
const NO_POLKIT: &str = "systemctl mask --now polkit.service";
const DELAY: &str = "busctl get-property org.freedesktop.login1 /org/freedesktop/login1 \
                     org.freedesktop.login1.Manager InhibitDelayMaxUSec";

/// Asks for a page, and reads all of it.
fn get(stream: &mut BufReader<TcpStream>, path: &str) {
    write!(stream.get_mut(), "GET /{path} HTTP/1.1\r\nHost: a\r\n\r\n").expect("a request");
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).expect("an answer") > 0, "{path} was closed");
    }
    assert!(head.starts_with("HTTP/1.1 200"), "{path}: {head}");

    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
    let mut body = vec![0; length.and_then(|length| length.parse().ok()).expect("a length")];
    stream.read_exact(&mut body).expect("the whole page");
}

/// Each application has a keep-alive client and a download for 20 s, while the holder leaves.
fn assert_clients_finish(site: &Site, leave: impl FnOnce()) -> Result {
    let mut clients = Vec::new();
    for name in ["activated", "late", "plain"] {
        for is_download in [false, true] {
            let stream = site.wait_for_connection()?;
            stream.set_read_timeout(Some(10 * SECOND)).expect("a socket");
            clients.push((name, is_download, BufReader::new(stream)));
        }
    }

    thread::scope(|scope| {
        for (name, is_download, mut stream) in clients {
            scope.spawn(move || {
                if is_download {
                    return get(&mut stream, &format!("{name}/download"));
                }
                for _ in 0..40 {
                    get(&mut stream, name);
                    pause(SECOND / 2);
                }
            });
        }
        leave();
    });
    Ok(())
}

fn reboot_fails_no_client(label: &str, count: usize, polkit: &str, command: &str) -> Result {
    let site = Site::with(label, count, &format!("{polkit}\n{APPLICATIONS}"), "")?;
    let holder = site.holder().expect("a holder");
    let machine = &site.machines[holder];
    machine.wait_until("grep -q WHO=vipd /run/systemd/inhibit/*[0-9]");
    let found = machine.sh("vipctl doctor || true");
    assert!(found.contains("everything keeps running during a drain of 30 s"), "{found}");

    assert_clients_finish(&site, || {
        machine.sh(command);
        // Of three hosts, it still votes while it drains.
        if count == 2 {
            machine.wait_until("vipctl status | grep -q 'NOT SAFE'");
        }
    })?;
    let successor = &site.machines[(holder + 1) % count];
    successor.wait_until("journalctl -u vipd | grep -q 'vipd was stopped on'");
    Ok(())
}

#[test]
fn applications_outlive_the_drain_of_a_pair_without_polkit() -> Result {
    reboot_fails_no_client("apps-a", 2, NO_POLKIT, "systemctl reboot")
}

#[test]
fn applications_outlive_the_drain_of_a_pair_with_polkit() -> Result {
    reboot_fails_no_client("apps-b", 2, "", "shutdown -r now")
}

#[test]
fn applications_outlive_the_drain_of_three_hosts_without_polkit() -> Result {
    reboot_fails_no_client("apps-c", 3, NO_POLKIT, "shutdown -r now")
}

#[test]
fn applications_outlive_the_drain_of_three_hosts_with_polkit() -> Result {
    reboot_fails_no_client("apps-d", 3, "", "systemctl reboot")
}

fn wait_for_delay(machine: &Machine, seconds: u32) {
    machine.wait_until(&format!("{DELAY} | grep -qx 't {seconds}000000'"));
}

#[test]
fn a_removed_holder_drains_and_its_package_leaves_logind_as_it_was() -> Result {
    let site = Site::with("removed", 3, APPLICATIONS, "")?;
    let holder = site.holder().expect("a holder");
    let (leaving, staying) = (&site.machines[holder], &site.machines[(holder + 1) % 3]);
    let name = site.hosts[holder].name();

    let plan = staying.sh(&format!("echo n | script -qc 'vipctl node remove {name}' /dev/null"));
    assert!(plan.contains("its connections get 30 s"), "{plan}");
    assert_clients_finish(&site, || drop(staying.sh(&format!("vipctl node remove --yes {name}"))))?;
    let status = staying.sh("vipctl wait; vipctl status");
    assert!(!status.contains(name), "{status}");

    wait_for_delay(leaving, 35);
    leaving.sh("dpkg --remove vipd");
    wait_for_delay(leaving, 5);

    // An administrator's longer time stands.
    staying.sh("echo InhibitDelayMaxSec=2min >>/etc/systemd/logind.conf");
    staying.sh("systemctl restart systemd-logind");
    wait_for_delay(staying, 120);
    staying.sh("sed -i s/=2min/=10/ /etc/systemd/logind.conf; systemctl restart systemd-logind");
    wait_for_delay(staying, 35);
    Ok(())
}

#[test]
fn a_reboot_waits_for_a_drain_that_an_operator_has_ordered() -> Result {
    let site = Site::with("ordered", 2, APPLICATIONS, "")?;
    site.machines[0].sh(
        "sed /^graceful/d /etc/vipd/vipd.toml >/root/new.toml; vipctl apply --yes /root/new.toml",
    );
    let (holder, _) = site.settle();

    assert_clients_finish(&site, || {
        begin_long_drain(&site, holder);
        site.machines[holder].sh("systemctl reboot");
    })
}

#[test]
fn the_removal_of_a_host_waits_for_its_running_drain() -> Result {
    let site = Site::with("removed-draining", 3, APPLICATIONS, "")?;
    let holder = site.holder().expect("a holder");
    let remove = format!("vipctl node remove --yes {}", site.hosts[holder].name());

    assert_clients_finish(&site, || {
        begin_long_drain(&site, holder);
        site.machines[(holder + 1) % 3].sh(&remove);
    })
}

#[test]
fn a_check_of_the_floating_address_does_not_end_a_drain() -> Result {
    let site = Site::with("own-check", 2, APPLICATIONS, "")?;
    site.append(
        "[[check]]\nname = \"site\"\nhttp = \"http://192.168.34.85/plain\"\neffect = \"require\"\n",
    );
    let (holder, _) = site.settle();

    assert_clients_finish(&site, || begin_long_drain(&site, holder))?;
    let events = site.machines[holder].sh("vipctl events");
    assert!(!events.contains("check site fails"), "{events}");
    Ok(())
}

#[test]
fn a_check_of_the_floating_address_lets_a_draining_host_take_over_again() -> Result {
    let site = Site::with("own-check-back", 2, APPLICATIONS, "")?;
    site.append("[[check]]\nname = \"site\"\nhttp = \"http://192.168.34.85/plain\"\n");
    let (holder, backup) = site.settle();
    let mut client = BufReader::new(site.wait_for_connection()?);

    begin_long_drain(&site, holder);
    site.machines[holder].wait_until("vipctl status --all | grep -q 'while it drains'");
    site.machines[backup].sh("systemctl stop nginx");
    site.machines[holder].wait_until("vipctl events | grep -q 'now on.*cannot serve'");
    get(&mut client, "plain");
    Ok(())
}

/// Returns while the holder still drains.
fn begin_long_drain(site: &Site, holder: usize) {
    let machine = &site.machines[holder];
    let name = site.hosts[(holder + 1) % site.hosts.len()].name();
    machine.sh(&format!("systemd-run vipctl move lb {name} --graceful 10m"));
    machine.wait_until("vipctl status | grep -q 'is finishing'");
}
