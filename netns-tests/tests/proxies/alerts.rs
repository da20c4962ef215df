//! What an operator receives from the package after `vipctl init --alert`, behind a stateful firewall.

use netns_tests::{Result, wait_until};
use serde_json::Value;

use super::site::{SECOND, Site, TIMEOUT, request};
use crate::common::wait_ok_and_safe;

const ALERTS: &str = "--yes --alert ops@example.com --alert http://127.0.0.1:9000/hooks/s3cr3tpath";

/// nginx with two ports, a `sendmail`, and a webhook that is down while /root/down exists.
const SETUP: &str = r#"
echo 'events {} http { server { listen 80; listen 443; return 204; } }' >/etc/nginx/nginx.conf
systemctl restart nginx
printf '#!/bin/sh\ncat >>/root/mails\n' >/usr/local/sbin/sendmail; chmod 755 /usr/local/sbin/sendmail
[ "$(uname -n)" = hap1 ] || echo 'script root /usr/lib/vipd/mail ops@example.com' >/etc/vipd/allowed
cat >/root/receiver.py <<'END'
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        is_down = os.path.exists("/root/down")
        if not is_down:
            with open("/root/posts", "ab") as file: file.write(body + b"\n")
        self.send_response(503 if is_down else 200)
        self.end_headers()
        self.wfile.write(self.path.encode())
http.server.HTTPServer(("127.0.0.1", 9000), Handler).serve_forever()
END
touch /root/mails /root/posts; systemd-run --unit receiver python3 /root/receiver.py
"#;

/// It drops what it does not know, as ufw and firewalld do.
const FIREWALL: &str = "table inet filter { set open { type inet_service; elements = { 80, 443, 8112 }; }; \
    chain input { type filter hook input priority 0; policy drop; iif lo accept; \
    ct state established,related accept; ct state invalid drop; meta l4proto { icmp, 112 } accept; \
    udp dport 8112 accept; tcp dport @open accept; }; }";

impl Site {
    fn nft(&self, host: usize, command: &str) -> Result {
        let output = self.hosts[host].run(&["nft", command])?;
        assert!(output.status.success(), "{output:?}");
        Ok(())
    }

    fn status(&self, host: usize) -> String {
        self.machines[host].sh("vipctl status | tr -s ' \\n' ' '")
    }

    fn wait_for_status(&self, part: &str) -> Result {
        let all_say_so =
            || Ok((0..self.machines.len()).all(|host| self.status(host).contains(part)));
        wait_until(part, 2 * TIMEOUT, all_say_so).map(drop)
    }

    /// What the webhooks have got.
    fn posts(&self) -> Vec<Value> {
        let all: String =
            self.machines.iter().map(|host| host.sh("cat /root/posts") + "\n").collect();
        all.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// The texts with this beginning that the webhooks have got, once there is one.
    fn wait_for_posts(&self, beginning: &str) -> Result<Vec<String>> {
        let mut texts = Vec::new();
        wait_until(beginning, 2 * TIMEOUT, || {
            let bodies = self.posts().into_iter();
            texts = bodies.map(|body| body["text"].as_str().expect("a text").to_owned()).collect();
            texts.retain(|text| text.starts_with(beginning));
            Ok(!texts.is_empty())
        })?;
        Ok(texts)
    }
}

#[test]
fn a_lost_quorum_reaches_the_mailbox_and_a_webhook_that_was_down() -> Result {
    let site = Site::with_options("alert-quorum", 3, SETUP, ALERTS)?;
    let survivor = &site.machines[0];
    assert_eq!(survivor.sh("stat -c '%a %G' /etc/vipd/vipd.toml").trim(), "640 vipd");
    survivor
        .sh("vipctl hook mail && grep -q 'Subject: .hap1. TEST' /root/mails && touch /root/down");
    survivor.wait_until("grep -q '\"new_since\":null' /run/vipd/monitor");

    // Only a router that answers shows that the survivor is not the one which is cut off.
    site.hosts[0].ip("route add default via 192.168.34.10")?;
    for host in &site.hosts[1..] {
        host.ip("route add default via 192.168.34.10")?;
        host.cut()?;
    }
    survivor
        .wait_until("grep -q 'Subject: .hap1. DOWN: lb 192.168.34.85 is NOT SERVED' /root/mails");
    survivor.wait_until("vipctl status | grep -q alert-undelivered");
    assert!(survivor.sh("journalctl -u vipd -p err").contains("verdict: DOWN"));

    survivor.sh("systemctl restart vipd; rm /root/down");
    survivor.wait_until("grep -q 'Start vipd on hap2 and hap3' /root/posts");
    assert_eq!(survivor.sh("grep -c 'Subject.*DOWN' /root/mails").trim(), "1");

    for host in &site.hosts[1..] {
        host.heal()?;
    }
    assert!(site.wait_for_posts("OK")?[0].contains("The address was DOWN for"));
    assert!(!survivor.sh("journalctl -u vipd; vipctl events; vipctl hook").contains("s3cr3t"));
    Ok(())
}

#[test]
fn a_crash_of_the_holders_proxy_opens_and_closes_one_incident() -> Result {
    let site = Site::with_options("alert-crash", 2, SETUP, ALERTS)?;
    let ((holder, backup), changes) = (site.settle(), site.changes());
    let crash = |host: usize| site.machines[host].sh("systemctl kill -s KILL nginx");

    // Neither of these cuts a client unexpectedly. An alert for them would come before the last one.
    crash(backup);
    site.machines[holder].sh("systemctl reload nginx");
    site.settle();

    let client = site.wait_for_connection()?;
    crash(holder);
    assert!(request(&client, SECOND).is_err());
    site.wait_for_posts("OK")?;

    let mut posts = site.posts();
    posts.sort_by_key(|post| post["time"].to_string());
    let kinds: Vec<_> = posts.iter().map(|post| &post["alert"]).collect();
    assert_eq!(kinds, ["warning", "resolved"], "{posts:#?}");
    assert!(posts.iter().all(|post| post["kind"] == "alert" && post["incident"] == "lb:lb"));

    let name = site.hosts[holder].name();
    let subject = format!("Subject: .*WARNING, look at {name}: nginx.service has failed on {name}");
    assert!(
        site.machines
            .iter()
            .any(|host| !host.sh(&format!("grep '{subject}' /root/mails || true")).is_empty())
    );
    assert_eq!(site.changes(), changes);
    Ok(())
}

#[test]
fn a_warning_of_the_holder_shows_on_the_backup_and_does_not_hold_up_wait() -> Result {
    let site = Site::with_options("alert-shown", 2, SETUP, "")?;
    site.append("[[check]]\nname = 'licence'\nfile = '/etc/vipd/expired'\neffect = 'warn'");
    let (holder, backup) = site.settle();

    site.machines[holder].sh("touch /etc/vipd/expired");
    site.wait_for_status("check licence fails")?;
    assert!(site.status(backup).starts_with("WARNING"));
    assert_eq!(site.settle(), (holder, backup));

    site.machines[holder].sh("rm /etc/vipd/expired");
    site.machines.iter().try_for_each(wait_ok_and_safe)
}

#[test]
fn a_closed_port_warns_on_a_backup_and_moves_the_address_from_the_holder() -> Result {
    let site = Site::with_options("alert-ports", 2, SETUP, ALERTS)?;
    site.nft(0, FIREWALL)?;
    site.nft(1, FIREWALL)?;
    site.wait_for_connection()?;
    let (holder, changes) = (site.holder().expect("a holder"), site.changes());

    site.nft(1 - holder, "delete element inet filter open { 80 }")?;
    site.wait_for_status("TCP port 80 can be reached on")?;
    assert!(site.status(holder).contains("NOT SAFE"));
    site.nft(1 - holder, "add element inet filter open { 80 }")?;
    site.wait_for_status("Safe if 1 more")?;
    assert_eq!(site.changes(), changes);

    // No socket of the holder sees all packets for good.
    site.machines[holder].wait_until("! grep -q ' 0003 ' /proc/net/packet");

    // `init` watches this port.
    site.nft(holder, "delete element inet filter open { 443 }")?;
    assert!(site.wait_for_posts("FAILOVER")?[0].contains("port 443"));
    assert_eq!(site.holder(), Some(1 - holder));
    site.wait_for_connection()?;
    Ok(())
}

#[test]
fn apply_names_a_new_check_that_fails_and_that_is_no_outage() -> Result {
    let site = Site::with_options("alert-typo", 2, SETUP, ALERTS)?;
    let (first, changes) = (&site.machines[0], site.changes());
    let apply = |port: u16| {
        first.sh(&format!(
            "cd /root; [ -e old ] || cp /etc/vipd/vipd.toml old; cp old new
             printf '[[check]]\\nname = \"app\"\\ntcp = \"127.0.0.1:{port}\"\\n' >>new
             vipctl apply --yes new 2>&1"
        ))
    };

    for typo in [8000, 800, 88] {
        assert!(apply(typo).contains("check app fails on hap1 and hap2"));
        for status in [site.status(0), site.status(1)] {
            assert!(status.starts_with("WARNING"), "{status}");
            assert!(status.contains("has not passed on any host"), "{status}");
        }
        // The first line names it once it counts against the holder.
        site.wait_for_status("new check app")?;
        site.connect()?;
    }
    assert_eq!(site.changes(), changes);

    assert!(!apply(80).contains("fails"));
    site.wait_for_status("Safe if 1 more")?;
    for machine in &site.machines {
        assert!(!machine.sh("cat /root/posts").contains("DOWN"));
    }

    // Now it has passed, so it shows an outage.
    for host in 0..2 {
        site.nft(
            host,
            "table inet local { chain input { type filter hook input priority 0; \
                        iif lo tcp dport 80 reject with tcp reset; }; }",
        )?;
    }
    site.wait_for_posts("DOWN").map(drop)
}

#[test]
fn a_broken_disk_and_a_missing_default_route_show_on_every_host() -> Result {
    let site = Site::with_options("alert-faults", 2, SETUP, "")?;
    assert!(site.machines[0].sh("vipctl doctor || true").contains("sends no alerts"));

    site.hosts[0].ip("route add default via 192.168.34.10")?;
    site.machines[0].sh("chmod -R a-w /var/lib/vipd");
    site.wait_for_status("no default route for IPv4, but hap1 has one")?;
    site.wait_for_status("disk-failing")
}

#[test]
fn a_join_and_ten_applies_send_nothing() -> Result {
    let mut site = Site::with_options("alert-planned", 2, SETUP, ALERTS)?;
    site.add_host(SETUP)?;
    let [first, _, third] = &site.machines[..] else { panic!("three hosts") };

    let token = first.sh("vipctl node add hap3 192.168.34.134 | grep -o 'hap3@.*'");
    third.sh(&format!("echo {token} | vipctl join --yes; vipctl wait"));
    assert!(!site.status(2).contains("host-removed"));
    first.sh("for n in $(seq 10); do
                  sed \"s/^graceful.*/graceful = '${n}s'/\" /etc/vipd/vipd.toml >new; vipctl apply --yes new
              done; vipctl wait");

    // Whatever these steps had raised would come before this alert.
    let backup = (site.holder().expect("a holder") + 1) % 3;
    site.machines[backup].sh("systemctl stop nginx");
    site.wait_for_posts("WARNING")?;
    let all = site.wait_for_posts("")?;
    assert!(all.len() == 1 && all[0].contains("nginx.service was stopped"), "{all:?}");
    Ok(())
}
