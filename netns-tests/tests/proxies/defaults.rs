//! What clients meet with the values of keys that are left out.

use netns_tests::{Result, Stamp, assert_fast, pause};

use super::site::{NGINX, Plan, SECOND, Site, request};
use crate::common::{status_text, wait_ok_and_safe, wait_status};

/// nginx in front of an application, whose pages take a second while /root/slow exists.
const APPLICATION: &str = r#"
cat >/root/application.py <<'END'
import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(1 if os.path.exists("/root/slow") else 0)
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()
http.server.ThreadingHTTPServer(("127.0.0.1", 9000), Handler).serve_forever()
END
systemd-run --unit application python3 /root/application.py
cat >/etc/nginx/nginx.conf <<'END'
pid /run/nginx.pid;
events {}
http { server { listen 80;
    location / { proxy_pass http://127.0.0.1:9000; }
    location /moved { return 302 /login; }
    location /secure { return 301 https://$host$request_uri; }
    location /later { if (-f /etc/nginx/https) { return 301 https://$host$request_uri; } return 200; }
} }
END
systemctl enable --now nginx
until ss -ltn | grep -q :9000; do sleep 0.1; done"#;

/// Redis with the script of the manual. The second host is the replica.
const REDIS: &str = r#"sed -i 's/^bind .*/bind 0.0.0.0/; s/^protected-mode .*/protected-mode no/' /etc/redis/redis.conf
[ "$(uname -n)" = hap1 ] || echo 'replicaof 192.168.34.132 6379' >>/etc/redis/redis.conf
echo 'unit redis-server.service' >>/etc/vipd/allowed; systemctl enable --now redis-server"#;

fn pause_holder(site: &Site) -> Result {
    let (holder, _) = site.settle();
    let client = site.wait_for_connection()?;
    let changes = site.changes();

    site.machines[holder].sh("systemctl kill -s STOP vipd; sleep 1; systemctl kill -s CONT vipd");
    site.settle();
    assert_eq!(site.changes(), changes);
    request(&client, SECOND).expect("the old connection");
    Ok(())
}

#[test]
fn a_cluster_rides_out_a_pause_after_it_has_lost_its_third_host() -> Result {
    let mut site = Site::with("shrinks", 3, NGINX, "")?;

    site.machines[0].sh("vipctl node remove --yes hap3");
    site.machines.pop();
    pause_holder(&site)
}

#[test]
fn a_pair_without_times_rides_out_a_pause_after_it_has_got_a_third_host() -> Result {
    let mut site = Site::with("grows", 2, NGINX, "/^lease\\|^interval/d")?;
    site.add_host(NGINX)?;

    let printed = site.machines[0].sh("vipctl node add hap3 192.168.34.134 --json");
    let invitation: serde_json::Value = serde_json::from_str(&printed).expect("JSON");
    let token = invitation["token"].as_str().expect("a token");
    // As an editor on Windows saves it.
    site.machines[2]
        .write("/root/token", format!("\u{feff}{token}\r\n").as_bytes(), 0o600)
        .expect("a file");
    site.machines[2].sh("vipctl join </root/token");
    pause_holder(&site)
}

#[test]
fn a_page_that_takes_a_second_moves_nothing_and_a_hang_does() -> Result {
    let site = Site::with("slow-page", 2, APPLICATION, "")?;
    site.append("[[check]]\nhttp = 'http://127.0.0.1/'");
    let (holder, backup) = site.settle();
    let changes = site.changes();

    site.machines[holder].sh("touch /root/slow");
    pause(10 * SECOND);
    assert_eq!(site.changes(), changes);
    wait_ok_and_safe(&site.machines[holder])?;

    site.machines[holder].sh("rm /root/slow; sleep 2; systemctl kill -s STOP application");
    let hung_at = Stamp::now();
    site.wait_holder(backup)?;
    let took = Stamp::now().since(hung_at);
    assert_fast!(took < 6 * SECOND, "{took:?}");
    Ok(())
}

#[test]
fn a_redirect_to_https_is_refused_in_a_new_check_and_not_ok_in_an_old_one() -> Result {
    let site = Site::with("redirect", 2, APPLICATION, "")?;
    let (holder, _) = site.settle();
    let machine = &site.machines[holder];

    let check = "printf '[[check]]\\nhttp = \"http://127.0.0.1/secure\"\\n' | cat /etc/vipd/vipd.toml - >/root/new";
    let printed = machine.sh(&format!("{check}; ! vipctl apply --yes /root/new 2>&1"));
    assert!(printed.contains("would test nothing") && printed.contains("https://"), "{printed}");

    site.append(
        "[[check]]\nname = 'admitted'\nhttp = 'http://127.0.0.1/secure'\nstatus = [301]
         [[check]]\nname = 'moved'\nhttp = 'http://127.0.0.1/moved'
         [[check]]\nname = 'later'\nhttp = 'http://127.0.0.1/later'",
    );
    wait_ok_and_safe(machine)?;

    let changes = site.changes();
    machine.sh("touch /etc/nginx/https");
    wait_status(machine, "check later tests nothing")?;
    assert!(status_text(machine).starts_with("WARNING"));

    // That check stands in the way of no other change.
    site.append("[[hook]]\nrun = ['/bin/true']");
    site.settle();
    assert_eq!(site.changes(), changes);
    Ok(())
}

#[test]
fn the_address_of_redis_follows_the_primary_and_a_replica_is_healthy() -> Result {
    let guide = netns_tests::guide::document("docs/guides/checks.md");
    let script = netns_tests::guide::block(&netns_tests::guide::all_blocks(&guide), "sh");
    let init = "vipctl init --address 192.168.34.85 --dir /root/tried hap1=192.168.34.132 hap2=192.168.34.133";
    let setup = format!(
        "{REDIS}\ncat >/etc/vipd/is-primary <<'END'\n{script}\nEND\nchmod 755 /etc/vipd/is-primary
         {{ ! {init} --proxy redis-server; }} 2>&1 | tee /dev/stderr | grep -e --primary; test ! -e /root/tried
         mv /etc/vipd/allowed /root/
          {{ ! {init}; }} 2>&1 | tee /dev/stderr | grep -e --primary
         mv /root/allowed /etc/vipd/"
    );
    let options = "--proxy redis-server --primary /etc/vipd/is-primary";
    let site = Site::start(&Plan { options, is_awaited: false, ..Plan::pair("redis", &setup) })?;

    site.wait_holder(0)?;
    for machine in &site.machines {
        machine.wait_until("vipctl status");
    }

    site.machines[0].sh("redis-cli replicaof 192.168.34.133 6379");
    site.machines[1].sh("redis-cli replicaof no one");
    site.wait_holder(1)?;
    site.machines[0].wait_until("vipctl status");

    // A replica that does not answer is not healthy.
    site.machines[0].sh("systemctl stop redis-server");
    site.machines[0].wait_until("! vipctl status");
    Ok(())
}
