//! Scripts on a takeover: one that restarts the proxy, and one beside a silent outside service.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::three_nodes::VIP;
use netns_tests::{Error, Result, Stamp, pause, wait_until};

use super::chats::NGINX;
use super::site::{SECOND, Site, TIMEOUT};

const SCRIPT: &str = "/usr/local/bin/on-active";
/// Longer than the client probe lets a port refuse.
const SLOW_START: &str = "sleep 6";

/// A pair whose hook for `active` runs these commands as this user.
fn with_hook(label: &str, setup: &str, user: &str, commands: &str) -> Result<Site> {
    let setup = format!(
        "{NGINX}\n{setup}
         printf '#!/bin/sh\\n%s\\n' '{commands}' >{SCRIPT}; chmod 755 {SCRIPT}
         echo 'script {user} {SCRIPT}' >>/etc/vipd/allowed"
    );
    let site = Site::with(label, 2, &setup, "")?;
    site.append(&format!(
        "[[hook]]\nrun = [\"{SCRIPT}\"]\nuser = \"{user}\"\non = [\"active\"]\ntimeout = \"1m\""
    ));
    Ok(site)
}

/// From now on, nginx runs this command before each start.
fn prefix_start(site: &Site, host: usize, command: &str) {
    site.machines[host].sh(&format!(
        "cd /etc/systemd/system; mkdir -p nginx.service.d
         printf '[Service]\\nExecStartPre={command}\\n' >nginx.service.d/slow.conf; systemctl daemon-reload"
    ));
}

fn move_to(site: &Site, host: usize) {
    let name = site.hosts[host].name();
    site.machines[host].sh(&format!("vipctl move lb {name} --graceful 0 || true"));
}

fn slow_restart_moves_nothing(commands: &str) -> Result {
    let site = with_hook("restart-hook", "", "root", commands)?;
    let (holder, backup) = site.settle();
    site.wait_for_connection()?;
    (0..2).for_each(|host| prefix_start(&site, host, SLOW_START));

    move_to(&site, backup);
    site.wait_holder(backup)?;
    let changes = site.changes();
    pause(Duration::from_secs(15));
    site.wait_for_connection()?;
    assert_eq!(site.changes(), changes);

    // A later restart is an operator's, and another host can serve meanwhile.
    site.machines[backup].sh("systemctl restart --no-block nginx");
    site.machines[holder]
        .wait_until("vipctl events | grep -q 'restart of nginx.service takes too long'");
    Ok(())
}

#[test]
fn a_slow_restart_just_after_a_takeover_moves_nothing() -> Result {
    slow_restart_moves_nothing("systemctl restart --no-block nginx")
}

#[test]
fn a_slow_restart_late_in_the_hook_moves_nothing() -> Result {
    slow_restart_moves_nothing("sleep 3; systemctl restart nginx")
}

#[test]
fn without_a_hook_a_slow_restart_just_after_a_takeover_hands_over() -> Result {
    let site = Site::with("restarts-in-turn", 2, NGINX, "")?;
    let (holder, backup) = site.settle();
    site.wait_for_connection()?;
    prefix_start(&site, backup, SLOW_START);

    // The loop of an operator reaches this host at the moment at which the address does.
    site.machines[backup].sh(&format!(
        "systemd-run sh -c 'until ip address | grep -qw {VIP}; do sleep 0.05; done; sleep 0.3; systemctl restart nginx'"
    ));
    move_to(&site, backup);
    site.machines[holder]
        .wait_until("vipctl events | grep -q 'restart of nginx.service takes too long'");
    site.wait_holder(holder)?;
    site.wait_for_connection().map(drop)
}

fn broken_restart_moves_the_address(before_start: &str) -> Result {
    let site = with_hook("broken-restart", "", "root", "systemctl restart nginx")?;
    let (holder, backup) = site.settle();
    prefix_start(&site, backup, before_start);

    let changes = site.changes();
    move_to(&site, backup);
    assert!(site.changes() > changes);
    site.wait_holder(holder)?;
    site.wait_for_connection().map(drop)
}

#[test]
fn a_restart_in_the_hook_that_fails_moves_the_address() -> Result {
    broken_restart_moves_the_address("false")
}

#[test]
fn a_restart_in_the_hook_that_hangs_moves_the_address() -> Result {
    broken_restart_moves_the_address("sleep infinity")
}

/// Returns the groups with which the hook runs when `host` takes over.
fn groups_of_hook(site: &Site, host: usize) -> Result<String> {
    let machine = &site.machines[host];
    machine.sh("rm -f /tmp/groups");
    move_to(site, host);

    let read = || machine.sh("cat /tmp/groups 2>/dev/null || true");
    wait_until("a run of the hook", TIMEOUT, || Ok(!read().is_empty()))?;
    Ok(read())
}

const DEPLOY: &str = "groupadd -g 2001 first; groupadd -g 2002 second; useradd -G first deploy";
const PRINT_GROUPS: &str = "grep Groups /proc/self/status >/tmp/groups";

#[test]
fn a_hook_does_not_wait_for_a_stuck_directory_service() -> Result {
    let ldap = "sed -i -E 's/^(passwd|group):.*/\\1: files ldap/' /etc/nsswitch.conf
        sed -i 's|^uri .*|uri ldap://127.0.0.1/|' /etc/nslcd.conf; echo 'reconnect_retrytime 1' >>/etc/nslcd.conf";
    let site = with_hook("ldap", DEPLOY, "deploy", PRINT_GROUPS)?;
    let (_, backup) = site.settle();

    // The order of events counts, so the directory never answers again.
    site.machines[backup].sh(&format!("{ldap}; systemctl start nslcd; pkill -STOP -x nslcd"));
    // Root's process for scripts would have ended by now, if nothing kept it.
    pause(35 * SECOND);
    let began = Stamp::now();
    let groups = groups_of_hook(&site, backup)?;

    assert!(groups.contains("2001"), "{groups}");
    assert!(Stamp::now().since(began) < 10 * SECOND, "the client of nslcd gives up after 10 s");
    Ok(())
}

#[test]
fn a_script_does_not_wait_for_a_silent_webhook() -> Result {
    let site = with_hook("silent-webhook", DEPLOY, "deploy", PRINT_GROUPS)?;
    let listen = || TcpListener::bind("0.0.0.0:8080").map_err(Error::io("listen"));
    let _server = run_in(site.client.namespace(), listen)?;
    site.append("[[hook]]\nurl = \"http://192.168.34.10:8080/\"\ntimeout = \"10m\"\n");
    let (holder, backup) = site.settle();

    // The second takeover comes after a call of the webhook on that host.
    groups_of_hook(&site, backup)?;
    groups_of_hook(&site, holder).map(drop)
}

#[test]
fn a_webhook_waits_for_a_slow_one_before_it() -> Result {
    let site = Site::with("slow-webhook", 2, NGINX, "")?;
    let listen = || TcpListener::bind("0.0.0.0:8080").map_err(Error::io("listen"));
    let server = run_in(site.client.namespace(), listen)?;
    server.set_nonblocking(true).map_err(Error::io("listen"))?;

    let (_, backup) = site.settle();
    let node = site.hosts[backup].name();
    let hook = |path| {
        format!(
            "[[hook]]\nname = \"{path}\"\nurl = \"http://192.168.34.10:8080/{path}\"\n\
             on = [\"active\"]\nnodes = [\"{node}\"]\ntimeout = \"10m\"\n"
        )
    };
    site.append(&(hook("first") + &hook("second")));
    site.settle();
    move_to(&site, backup);

    for path in ["/first", "/second"] {
        let mut call = None;
        wait_until("a call of a webhook", TIMEOUT, || {
            call = server.accept().ok();
            Ok(call.is_some())
        })?;
        let (call, _) = call.expect("a call");
        let request = BufReader::new(&call).lines().next().expect("a request");
        assert!(request.is_ok_and(|line| line.contains(path)));

        pause(Duration::from_secs(4));
        assert!(server.accept().is_err(), "a webhook has overtaken {path}");
    }
    Ok(())
}

#[test]
fn a_reload_gives_a_script_the_new_groups_of_its_user() -> Result {
    let site = with_hook("groups", DEPLOY, "deploy", PRINT_GROUPS)?;
    let (holder, backup) = site.settle();
    assert!(groups_of_hook(&site, backup)?.contains("2001"));

    site.machines[holder].sh("usermod -G second deploy; vipctl reload");
    site.settle();
    let groups = groups_of_hook(&site, holder)?;
    assert!(groups.contains("2002") && !groups.contains("2001"), "{groups}");

    // So does a directory that was down at the reload, and is back.
    site.machines[backup].sh("usermod -aG second deploy");
    pause(25 * SECOND);
    site.settle();
    assert!(groups_of_hook(&site, backup)?.contains("2002"));
    Ok(())
}
