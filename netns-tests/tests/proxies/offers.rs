//! The hosts compare their ports, sites and backends. Each story has real proxies, and a client that judges.

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use netns_tests::{Result, pause, wait_until};

use super::site::{SECOND, Site, TIMEOUT};
use crate::common::{status_text, wait_status};

/// Longer than vipd lets a holder be without servers.
const PATIENCE: Duration = Duration::from_secs(16);
/// Longer than a difference needs to show.
const SPREAD: Duration = Duration::from_secs(13);

/// Two local servers that `app start PORT` and `app stop PORT` control, and a frontend that takes the backend
/// from the name of the site.
const HAPROXY: &str = r#"
cat >/usr/bin/app <<'END'
#!/bin/sh
if [ $1 = stop ]; then exec systemctl stop app$2; fi
echo "pid /run/app$2.pid; daemon off; events {} http { server { listen 127.0.0.1:$2; return 200; } }" >/etc/app$2.conf
systemd-run -q -u app$2 nginx -c /etc/app$2.conf
END
chmod +x /usr/bin/app; app start 8000; app start 8001
cat >>/etc/haproxy/haproxy.cfg <<END
frontend web
 bind :80
 use_backend %[req.hdr(host)]
backend shop
 default-server check inter 500ms
 server a 127.0.0.1:8000
 server b 127.0.0.1:8001
END
systemctl enable --now haproxy"#;

/// Saves the states of the servers in the file of [`with_state_file`].
const SAVE: &str =
    "echo 'show servers state' | socat - /run/haproxy/admin.sock >/var/lib/haproxy/state";

/// `systemctl reload` returns before the new worker answers, and an order to the old one would be lost.
const RELOAD: &str = "worker() { echo 'show info' | socat - /run/haproxy/admin.sock | grep ^Pid; }
old=$(worker); systemctl reload haproxy
for _ in $(seq 500); do new=$(worker) && [ \"$new\" != \"$old\" ] && break; sleep 0.02; done";

/// The old worker goes on answering for two seconds after `systemctl reload`, as on a busy host.
const SLOW_RELOAD: &str = "master=$(systemctl show -P MainPID haproxy); kill -STOP $master
systemctl reload haproxy; { sleep 2; kill -CONT $master; } >/dev/null 2>&1 & true";

fn with_state_file() -> String {
    let keywords = "sed -i -e '/^global/a server-state-file /var/lib/haproxy/state' \
        -e '/^defaults/a load-server-state-from-file global' /etc/haproxy/haproxy.cfg";
    format!("{keywords}\n{HAPROXY}")
}

const NGINX: &str =
    "echo 'server { listen 80; server_name shop; return 200; }' >/etc/nginx/conf.d/shop.conf
echo \"server { listen 80 default_server; server_name _ $(hostname).example.com; return 404; }\" \
    >/etc/nginx/sites-enabled/default
systemctl enable --now nginx";

impl Site {
    /// The status with which a site answers through the floating address.
    fn status_of(&self, name: &str) -> Option<u16> {
        let mut stream = self.open().ok()?;
        stream.set_read_timeout(Some(5 * SECOND)).ok()?;
        write!(stream, "GET / HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n").ok()?;

        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        answer.split(' ').nth(1)?.parse().ok()
    }

    fn wait_served(&self, name: &str) -> Result {
        wait_until("an answer of the site", TIMEOUT, || Ok(self.status_of(name) == Some(200)))
            .map(drop)
    }

    fn order(&self, host: usize, order: &str) {
        self.machines[host].sh(&format!("echo '{order}' | socat - /run/haproxy/admin.sock"));
    }

    /// Changes the file of HAProxy with a sed script, and reloads it.
    fn edit_haproxy(&self, host: usize, script: &str) {
        self.machines[host]
            .sh(&format!("sed -i '{script}' /etc/haproxy/haproxy.cfg; systemctl reload haproxy"));
    }

    #[track_caller]
    fn assert_safe(&self) {
        for machine in &self.machines {
            let status = status_text(machine);
            assert!(status.starts_with("OK") && status.contains("Safe if"), "{status}");
        }
    }

    /// What `vipctl wait` says when it fails right after this command.
    fn refusal_after(&self, host: usize, command: &str) -> String {
        self.machines[host].sh(&format!("{command} && ! vipctl wait --timeout 12s 2>&1"))
    }
}

#[test]
fn a_site_of_nginx_that_the_backup_lacks_is_not_safe() -> Result {
    let site = Site::with("sites", 2, NGINX, "")?;
    let (holder, backup) = site.settle();
    site.assert_safe();

    let add =
        "echo 'server { listen 80; server_name blog; return 200; }' >/etc/nginx/conf.d/blog.conf";
    let said = site.refusal_after(holder, &format!("{add}; systemctl reload nginx"));
    assert!(said.contains("lacks the site blog"), "{said}");

    // The file alone serves nobody.
    site.machines[backup].sh(add);
    pause(SPREAD);
    assert!(status_text(&site.machines[holder]).contains("NOT SAFE"));

    let said = site.machines[holder].sh(&format!("vipctl move lb hap{} 2>&1", backup + 1));
    assert!(said.contains("warning") && said.contains("lacks the site blog"), "{said}");
    assert_eq!(site.status_of("blog"), Some(404));
    wait_status(&site.machines[backup], "holder-lacks")?;

    site.machines[backup].sh("systemctl reload nginx; vipctl wait");
    wait_status(&site.machines[backup], "Safe if")?;
    assert_eq!(site.status_of("blog"), Some(200));

    site.machines[holder].sh("echo '# changed' >>/etc/nginx/conf.d/blog.conf");
    wait_status(&site.machines[backup], "untested")?;
    assert!(status_text(&site.machines[backup]).starts_with("OK"));
    assert!(!site.machines[backup].sh("vipctl wait").contains("safe"));
    Ok(())
}

#[test]
fn a_backend_or_port_that_the_backup_lacks_is_not_safe_unless_it_is_exempt() -> Result {
    let site = Site::with("lacks", 2, HAPROXY, "")?;
    let (holder, backup) = site.settle();

    // None of this is missed by a client of the floating address.
    site.edit_haproxy(holder, "$a listen stats\\n bind 127.0.0.1:8404\\n stats enable");
    site.edit_haproxy(backup, "$a listen new\\n bind :8080\\n server a 127.0.0.1:8000 check");
    pause(2 * SPREAD);
    site.assert_safe();

    let add =
        "printf 'backend wiki\\n server a 127.0.0.1:8000 check\\n' >>/etc/haproxy/haproxy.cfg";
    let said = site.refusal_after(holder, &format!("{add}; {SLOW_RELOAD}"));
    assert!(said.contains("lacks the backend wiki"), "{said}");
    site.machines[backup].sh(&format!("{add}; systemctl reload haproxy; vipctl wait"));

    let add = "printf 'listen blog\\n bind :81\\n server a 127.0.0.1:8000 check\\n' >>/etc/haproxy/haproxy.cfg";
    let said = site.refusal_after(holder, &format!("{add}; systemctl reload haproxy"));
    assert!(said.contains("lacks the backend blog, and the port 81"), "{said}");

    site.machines[holder].sh(
        "cd /root; sed '/^addresses/a not-compared = [\"blog\", \"81\"]' /etc/vipd/vipd.toml >new
         vipctl apply --yes new",
    );
    site.settle();
    site.assert_safe();

    let wrong = "sed -i '/^backend shop/,/^listen/s/:800/:900/' /etc/haproxy/haproxy.cfg; systemctl reload haproxy";
    site.refusal_after(backup, wrong);
    Ok(())
}

#[test]
fn a_holder_without_servers_gives_way_to_a_backup_that_keeps_its_orders() -> Result {
    let site = Site::with("orders", 2, HAPROXY, "")?;
    let ((holder, backup), changes) = (site.settle(), site.changes());

    // A rolling deployment begins on the holder, which alone has lost the other server. It spans a reload.
    site.machines[holder].sh("app stop 8001");
    site.order(holder, "set server shop/a state maint");
    wait_status(&site.machines[holder], "MAINT or DRAIN")?;
    site.edit_haproxy(holder, "s/:8000$/:8000 disabled/");
    pause(PATIENCE);
    assert_eq!((site.changes(), site.status_of("shop")), (changes, Some(503)));

    site.order(backup, "set server shop/a weight 0");
    site.wait_holder(backup)?;
    site.wait_served("shop")
}

#[test]
fn an_earlier_order_keeps_the_address_in_a_shared_loss_but_not_in_one_of_the_holder() -> Result {
    let site = Site::with("earlier", 2, HAPROXY, "")?;
    let ((holder, backup), changes) = (site.settle(), site.changes());
    site.order(holder, "set server shop/a state maint");
    pause(PATIENCE + 2 * SECOND);

    site.machines[backup].sh("app stop 8001");
    site.machines[holder].sh("app stop 8001");
    pause(PATIENCE);
    assert_eq!((site.changes(), site.status_of("shop")), (changes, Some(503)));

    site.machines[backup].sh("app start 8001");
    site.wait_holder(backup)?;
    site.wait_served("shop")
}

#[test]
fn a_page_in_place_of_all_servers_is_no_loss() -> Result {
    let site = Site::with("page", 2, HAPROXY, "")?;
    let ((holder, backup), changes) = (site.settle(), site.changes());

    for host in [holder, backup] {
        site.edit_haproxy(host, "/^ server a/d; s/^ server b.*/ http-request return status 200/");
        site.wait_served("shop")?;
        pause(PATIENCE);
    }
    assert_eq!((site.changes(), site.status_of("shop")), (changes, Some(200)));
    site.assert_safe();
    Ok(())
}

#[test]
fn a_window_that_begins_with_a_reload_outlasts_a_restart_of_the_application_and_of_vipd() -> Result
{
    let site = Site::with("window", 2, HAPROXY, "")?;
    let ((holder, _), changes) = (site.settle(), site.changes());

    let orders = "echo 'set server shop/a state drain; set server shop/b state maint'";
    site.machines[holder].sh(&format!("{RELOAD}; {orders} | socat - /run/haproxy/admin.sock"));
    for step in ["true", "app stop 8000; sleep 4; app start 8000", "systemctl restart vipd"] {
        site.machines[holder].sh(step);
        pause(PATIENCE);
        assert_eq!((site.changes(), site.status_of("shop")), (changes, Some(503)), "{step}");
    }
    Ok(())
}

#[test]
fn an_order_beside_a_reload_keeps_the_address_and_an_old_state_file_does_not() -> Result {
    let setup = with_state_file().replace(":8001\n", ":8001 no-check\n");
    let site = Site::with("saved", 2, &setup, "")?;
    let ((holder, backup), changes) = (site.settle(), site.changes());

    let set = |state: &str| {
        format!(
            "echo 'set server shop/a {state}; set server shop/b {state}' | socat - /run/haproxy/admin.sock"
        )
    };
    let reload = format!("{SAVE}; {RELOAD}");
    for (window, end) in [
        (format!("{reload}; {}", set("state maint")), "state ready"),
        (format!("{reload}; {}", set("weight 0")), "weight 1"),
        (format!("{}; {reload}", set("state maint")), "state ready"),
    ] {
        site.machines[holder].sh(&window);
        pause(PATIENCE);
        assert_eq!((site.changes(), site.status_of("shop")), (changes, Some(503)), "{window}");

        site.machines[holder].sh(&set(end));
        site.settle();
        pause(3 * SECOND);
    }

    // The file still has the last window.
    site.machines[holder].sh("systemctl reload haproxy");
    site.wait_holder(backup)?;
    site.wait_served("shop")
}

#[test]
fn blue_and_green_are_switched_host_by_host_under_ok() -> Result {
    let green = "backend green\n server a 127.0.0.1:8002 check inter 500ms\nEND\nsystemctl enable";
    let site = Site::with("colours", 2, &HAPROXY.replace("END\nsystemctl enable", green), "")?;
    let ((holder, backup), changes) = (site.settle(), site.changes());

    site.machines[backup].sh("app start 8002; app stop 8000; app stop 8001");
    wait_status(&site.machines[holder], "servers in different backends")?;
    assert!(status_text(&site.machines[holder]).starts_with("OK"));
    assert!(!site.machines[holder].sh("vipctl wait").contains("safe"));
    assert_eq!((site.changes(), site.status_of("shop")), (changes, Some(200)));

    // A client who asks the holder for its empty backend shows that the difference is a fault.
    assert_eq!(site.status_of("green"), Some(503));
    wait_status(&site.machines[holder], "NOT SAFE")
}

#[test]
fn backends_that_have_long_been_dead_hide_no_loss_on_the_holder() -> Result {
    let dead: Vec<_> = (0..9)
        .map(|n| format!("backend former_customer_{n}\n server a 127.0.0.1:9 check\n"))
        .collect();
    let more = format!(
        "{}backend wiki\n server a 127.0.0.1:8002 check inter 500ms\nEND\napp start 8002; systemctl enable",
        dead.concat()
    );
    let site = Site::with("former", 2, &HAPROXY.replace("END\nsystemctl enable", &more), "")?;
    let (holder, _) = site.settle();
    site.assert_safe();

    site.machines[holder].sh("app stop 8002");
    for machine in &site.machines {
        wait_status(machine, "the backend wiki")?;
        assert!(status_text(machine).starts_with("WARNING"));
    }
    assert_eq!((site.status_of("wiki"), site.status_of("shop")), (Some(503), Some(200)));
    Ok(())
}

#[test]
fn a_move_to_a_backup_that_has_lost_a_backend_stays_a_warning() -> Result {
    let more = "backend wiki\n server a 127.0.0.1:8002 check inter 500ms\nEND\napp start 8002; systemctl enable";
    let site = Site::with("lostmove", 2, &HAPROXY.replace("END\nsystemctl enable", more), "")?;
    let (holder, backup) = site.settle();
    site.machines[backup].sh("app stop 8002");
    for machine in &site.machines {
        wait_status(machine, "NOT SAFE")?;
    }

    let command = format!("vipctl move lb hap{} --graceful 0 2>&1", backup + 1);
    let said = site.machines[holder].sh(&command);
    assert!(said.contains("warning") && said.contains("the backend wiki"), "{said}");

    pause(SECOND);
    for machine in &site.machines {
        let status = status_text(machine);
        assert!(status.starts_with("WARNING") && status.contains("the backend wiki"), "{status}");
    }
    assert_eq!(site.status_of("wiki"), Some(503));
    Ok(())
}

#[test]
fn each_of_thirty_groups_knows_that_the_backup_lacks_a_backend() -> Result {
    let site = Site::with("thirty", 2, HAPROXY, "")?;
    let group = |n| {
        format!("[[group]]\nname = \"g{n}\"\nvrid = {n}\naddresses = [\"192.168.34.{n}/24\"]\n")
    };
    site.append(&(201..230).map(group).collect::<Vec<_>>().concat());
    let (holder, _) = site.settle();
    site.machines[holder].sh(&format!(
        "for n in $(seq 201 229); do vipctl move g$n hap{} || true; done; vipctl wait",
        holder + 1
    ));

    site.edit_haproxy(holder, "$a backend blog\\n server a 127.0.0.1:8000 check inter 500ms");
    pause(SPREAD);
    for machine in &site.machines {
        let status = status_text(machine);
        assert!(
            status.contains("lacks the backend blog") && !status.contains("Safe if"),
            "{status}"
        );
    }
    Ok(())
}

#[test]
fn wait_names_the_check_of_an_application_that_starts_and_the_holder_then_agrees() -> Result {
    let site = Site::with("awaits", 2, HAPROXY, "")?;
    site.append("[[check]]\nname = \"app\"\nhttp = \"http://127.0.0.1:8000/\"");
    let (holder, backup) = site.settle();

    let said = site.refusal_after(backup, "app stop 8000; systemctl restart vipd");
    assert!(said.contains("check app"), "{said}");
    site.machines[backup].sh("app start 8000; vipctl wait");
    site.assert_safe();

    // As after a boot, the default route comes late.
    site.hosts[holder].ip("route add default via 192.168.34.10")?;
    wait_status(&site.machines[holder], "NOT SAFE")?;
    std::thread::scope(|scope| {
        scope.spawn(|| site.machines[backup].sh("vipctl wait"));
        pause(3 * SECOND);
        site.hosts[backup].ip("route add default via 192.168.34.10")
    })?;
    site.assert_safe();
    Ok(())
}

#[test]
fn a_holder_gives_way_if_only_a_weightless_server_is_left_however_often_it_reloads() -> Result {
    let setup = format!("{}\n", HAPROXY.replace(":8001\n", ":8001 weight 0\n"));
    let site = Site::with("weight", 2, &setup, "")?;
    let (holder, backup) = site.settle();

    site.machines[holder].sh("app stop 8000");
    let began = Instant::now();
    while site.holder() == Some(holder) {
        assert!(began.elapsed() < 2 * PATIENCE);
        site.machines.iter().for_each(|machine| drop(machine.sh("systemctl reload haproxy")));
        pause(3 * SECOND);
    }
    site.wait_holder(backup)?;
    site.wait_served("shop")
}

#[test]
fn a_holder_whose_new_haproxy_has_only_disabled_servers_gives_way() -> Result {
    let site = Site::with("slots", 2, HAPROXY, "")?;
    let (holder, backup) = site.settle();

    site.edit_haproxy(holder, "s/default-server check/& disabled/");
    site.wait_holder(backup)?;
    site.wait_served("shop")
}

#[test]
fn a_backend_that_all_hosts_lose_is_a_warning_once_it_fails_a_request() -> Result {
    let more = "backend blog\n server a 127.0.0.1:8002 check inter 500ms\n\
        backend certbot\n server a 127.0.0.1:8402 check\nbackend moved\n http-request return status 200\nEND\n\
        app start 8002; systemctl enable";
    let site = Site::with("shared", 2, &HAPROXY.replace("END\nsystemctl enable", more), "")?;
    let ((holder, _), changes) = (site.settle(), site.changes());

    site.machines.iter().for_each(|machine| drop(machine.sh("app stop 8002")));
    site.machines[holder].sh("app start 8402; sleep 7; app stop 8402; sleep 7");
    for _ in 0..SPREAD.as_secs() {
        assert_eq!(site.status_of("moved"), Some(200));
        site.status_of("certbot");
        pause(SECOND);
    }
    site.assert_safe();

    assert_eq!(site.status_of("blog"), Some(503));
    for machine in &site.machines {
        wait_status(machine, "the backend blog, and fails")?;
        assert!(status_text(machine).starts_with("WARNING"));
    }

    site.machines.iter().for_each(|machine| drop(machine.sh("app start 8002")));
    wait_status(&site.machines[holder], "Safe if")?;
    assert_eq!(site.changes(), changes);
    Ok(())
}

#[test]
fn a_backup_whose_check_keeps_failing_is_not_ready() -> Result {
    let site = Site::with("streak", 2, HAPROXY, "")?;
    site.append("[[check]]\nname = \"app\"\nhttp = \"http://127.0.0.1:8000/\"");
    let (holder, backup) = site.settle();

    for _ in 0..3 {
        site.machines[backup].sh("app stop 8000; sleep 7; app start 8000; sleep 4");
    }
    let said = site.refusal_after(holder, "true");
    assert!(said.contains("keeps failing"), "{said}");

    site.settle();
    Ok(())
}
