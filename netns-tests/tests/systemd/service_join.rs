//! `vipctl node add` and `vipctl join` with the packaged units: a new host joins with a token.
//!
//! Needs root, `debootstrap` and `systemd-nspawn`, and `vipd` built in the profile of the test.

use std::thread;

use netns_tests::config::{Config, Group};
use netns_tests::nspawn::{self, SERVICE};
use netns_tests::{Host, Lab, Result};

const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
/// The file of the first two hosts.
fn first_file() -> String {
    let config = Config::pair(Group::postgres()).secret("/etc/vipd/secret");
    format!("# The load balancers of the shop.\n{config}")
}

/// A machine on which the package was installed.
fn machine(name: &str, namespace: &str) -> nspawn::Host {
    let netns = format!("/run/netns/{namespace}");
    let host = nspawn::Host::boot(name, Some(&netns)).unwrap_or_else(|e| panic!("{e}"));
    host.install(&SERVICE).unwrap_or_else(|e| panic!("{e}"));
    host.install_programs().unwrap_or_else(|e| panic!("{e}"));
    host.sh("systemctl disable --now haproxy.service; systemd-sysusers; systemctl daemon-reload");
    host
}

/// Waits until all hosts of the file have the same one.
const SAME_FILE: &str = "for i in $(seq 50); do vipctl config && exit; sleep 0.2; done; exit 1";

/// Boots `count` machines. vipd runs on the first two.
fn machines(lab: &Lab, count: u8) -> Result<(Vec<nspawn::Host>, Vec<Host>)> {
    let (mut machines, mut hosts) = (Vec::new(), Vec::new());
    for n in 1..=count {
        let host = lab.host(&format!("hap{n}"), &[&format!("192.168.34.{}/24", 131 + n)])?;
        machines.push(machine(host.name(), host.namespace()));
        hosts.push(host);
    }
    for old in &machines[..2] {
        old.write("/etc/vipd/vipd.toml", first_file().as_bytes(), 0o644)
            .and_then(|()| old.write("/etc/vipd/secret", KEY.as_bytes(), 0o640))
            .unwrap_or_else(|e| panic!("{e}"));
        old.sh("chown root:vipd /etc/vipd/secret; systemctl enable --now vipd");
    }
    machines[0].sh(SAME_FILE);
    Ok((machines, hosts))
}

#[test]
fn a_key_that_only_root_may_read_is_said_to_wait_for_a_reload() -> Result {
    let lab = Lab::new("root-key")?;
    let (machines, _hosts) = machines(&lab, 2)?;
    let host = &machines[0];
    host.sh("cd /etc/vipd; install -m 600 secret new; mv new secret");
    let problems = "vipctl status --json | grep -o 'cannot-restart\\|file-not-loaded'";
    host.wait_until(problems);
    assert_eq!(host.sh(problems), "file-not-loaded");
    host.sh("vipctl status --json | grep -q 'cannot tell whether the other hosts would accept'");

    host.sh("cd /etc/vipd; mv secret right; tr 0 f <right | install -m 600 /dev/stdin secret");
    assert!(host.sh("! vipctl reload 2>&1").contains("none of the keys"));
    host.sh("cd /etc/vipd; mv right secret");

    host.sh("systemctl reload vipd; systemctl restart vipd");
    host.sh(SAME_FILE);
    assert_eq!(host.sh(&format!("{problems} || true")), "");
    Ok(())
}

/// Runs `vipctl node add` on `member`, and stores the token on the `new` host.
fn invite(member: &nspawn::Host, new: &nspawn::Host, arguments: &str) {
    let printed = member.sh(&format!("vipctl node add {arguments}"));
    let token = printed.lines().find(|line| line.contains('@')).expect("a token").trim();
    new.write("/root/token", token.as_bytes(), 0o600).unwrap_or_else(|e| panic!("{e}"));
}

/// Passes if vipd has refused to start, and systemd neither shows a failure nor will try again.
const AT_REST: &str = "[ $(systemctl show --value -p ExecMainStatus vipd) = 78 ] && \
    [ $(systemctl is-active vipd vipd-cleanup vipd-retry@vipd.timer | sort -u) = inactive ]";

/// In the second round, the hosts have seen each of the files before.
#[test]
fn two_hosts_join_at_once_through_different_members() -> Result {
    let lab = Lab::new("joins")?;
    let (machines, _hosts) = machines(&lab, 4)?;
    let [one, two, three, four] = &*machines else { panic!("four hosts") };
    for _ in 0..2 {
        invite(one, three, "hap3 192.168.34.134");
        invite(two, four, "hap4 192.168.34.135");
        thread::scope(|scope| {
            for new in [three, four] {
                scope.spawn(|| new.sh("vipctl join </root/token 2>&1"));
            }
        });
        for host in &machines {
            assert_eq!(host.sh("vipctl config >/dev/null && grep -c hap /etc/vipd/vipd.toml"), "4");
        }
        one.sh("for i in $(seq 50); do vipctl status && exit; sleep 0.2; done; exit 1");
        one.sh("vipctl node remove --yes hap4");
        two.sh(
            "for i in $(seq 50); do vipctl node remove --yes hap3 && exit; sleep 0.2; done; exit 1",
        );
        for removed in [three, four] {
            removed.wait_until(AT_REST);
            let status = removed.sh("vipctl status 2>&1 || echo $?");
            assert!(status.contains("This host was removed") && status.ends_with('3'), "{status}");
            assert_eq!(removed.sh("timeout 20 vipctl wait 2>&1 || echo $?"), status);

            let refused = "systemctl stop vipd; ! systemctl start vipd && \
                           systemctl show --value -p ExecMainStatus vipd";
            assert_eq!(removed.sh(refused), "78", "it does not try again");
            removed.wait_until(AT_REST);
            removed.sh("systemctl -q is-enabled vipd; rm /etc/vipd/vipd.toml");
        }
    }
    Ok(())
}

#[test]
fn a_new_host_joins_with_a_token_that_works_once() -> Result {
    let lab = Lab::new("join")?;
    let (machines, _hosts) = machines(&lab, 3)?;
    let [one, _, new] = &*machines else { panic!("three hosts") };

    // `wait` gives up at once without a file, unless a unit is going to start.
    let wait = "timeout 20 vipctl wait --timeout 1000 2>&1 || echo $?";
    let printed = new.sh(wait);
    assert!(printed.contains("no configuration yet") && printed.ends_with('3'), "{printed}");
    new.sh("systemctl enable vipd");
    assert!(new.sh("! vipctl wait --timeout 2 2>&1").contains("waiting: vipd does not answer"));
    new.sh("systemctl disable vipd");

    // Only root can have a token, and only vipd can have its file replaced.
    let refused = "usermod -aG vipd-monitor,vipd-operator nobody; \
                   ! setpriv --reuid=nobody --regid=nogroup --init-groups \
                   vipctl node add hap3 192.168.34.134 2>&1";
    assert!(one.sh(refused).contains("only root"));
    assert_eq!(one.sh("stat -c '%a %U' /run/vipd-store.sock"), "600 vipd");

    invite(one, new, "hap3 192.168.34.134 --set 'priority = 77'");
    let joined = new.sh("vipctl join </root/token 2>&1");
    assert_eq!(joined.matches("loaded").count(), 3, "{joined}");
    new.sh(SAME_FILE);
    let modes = "stat -c '%a %U' /etc/vipd/vipd.toml /etc/vipd/secret";
    assert_eq!(new.sh(modes), "640 root\n600 vipd");
    let files: Vec<_> = machines.iter().map(|host| host.sh("cat /etc/vipd/vipd.toml")).collect();
    assert!(files[0].starts_with("# The load balancers") && files[0].contains("priority = 77"));
    assert!(files.iter().all(|file| *file == files[0]), "{files:?}");

    new.sh("systemctl stop vipd; rm -r /etc/vipd");
    let again = new.sh("! vipctl join </root/token 2>&1");
    assert!(again.contains("works once"), "{again}");
    new.sh("[ ! -e /etc/vipd/secret ]");
    Ok(())
}

#[test]
fn a_join_whose_inviting_vipd_is_killed_succeeds_as_its_message_advises() -> Result {
    let lab = Lab::new("broken-join")?;
    let (machines, _hosts) = machines(&lab, 3)?;
    let [one, _, new] = &*machines else { panic!("three hosts") };
    let held_start = b"[Service]\n\
        ExecStartPre=+/bin/sh -c 'touch /run/starting; until [ -e /run/go ]; do sleep 0.1; done'\n";
    new.write("/etc/systemd/system/vipd.service.d/held.conf", held_start, 0o644).expect("a file");
    new.sh("systemctl daemon-reload");

    invite(one, new, "hap3 192.168.34.134");
    let printed = thread::scope(|scope| {
        let join = scope.spawn(|| new.sh("! vipctl join </root/token 2>&1"));
        new.wait_until("[ -e /run/starting ]");
        one.sh("systemctl kill -s KILL --kill-who=main vipd");
        new.sh("touch /run/go");
        join.join().expect("the output of join")
    });
    assert!(printed.contains("new token") && !printed.contains("same token"), "{printed}");

    new.sh("! vipctl wait --timeout 5");
    one.sh(SAME_FILE);
    invite(one, new, "hap3 192.168.34.134");
    new.sh("vipctl join </root/token 2>&1");
    wait_until_well(new);
    Ok(())
}

/// Three hosts with a lease.
fn three_machines(lab: &Lab) -> Result<(Vec<nspawn::Host>, Vec<Host>)> {
    let (machines, hosts) = machines(lab, 3)?;
    invite(&machines[0], &machines[2], "hap3 192.168.34.134");
    machines[2].sh("vipctl join </root/token 2>&1");
    wait_until_well(&machines[2]);
    Ok((machines, hosts))
}

fn wait_until_well(host: &nspawn::Host) {
    host.sh("for i in $(seq 300); do vipctl status && exit; sleep 0.2; done; exit 1");
}

#[test]
fn a_running_service_uses_a_disk_that_was_read_only_at_its_start() -> Result {
    let lab = Lab::new("remount")?;
    let (machines, _hosts) = three_machines(&lab)?;
    let (host, pid) = (&machines[2], "systemctl show -P MainPID vipd");
    // As a new voter, it must write to both directories.
    host.sh("systemctl stop vipd; rm /var/lib/vipd/*; mount --bind /var /var");
    host.sh("mount -o remount,bind,ro /var; systemctl start vipd");
    host.sh("for i in $(seq 100); do vipctl status --json | grep disk-failing && exit; sleep 0.2; done; exit 1");
    let before = host.sh(pid);
    host.sh("mount -o remount,bind,rw /var");
    wait_until_well(host);
    host.sh("rm -r /var/lib/vipd");
    host.sh("for i in $(seq 300); do [ -s /var/lib/vipd/record ] && exit; sleep 0.2; done; exit 1");
    assert_eq!(host.sh(pid), before);
    host.sh("systemctl stop vipd; ! systemctl -q is-active vipd-remount@vipd.path");
    Ok(())
}

#[test]
fn a_host_whose_old_state_directory_is_moved_back_is_a_new_voter() -> Result {
    let lab = Lab::new("moved-back")?;
    let (machines, _hosts) = three_machines(&lab)?;
    let voter_after = |change: &str| {
        machines[2]
            .sh(&format!("systemctl stop vipd; cd /var/lib; {change}; systemctl start vipd"));
        wait_until_well(&machines[2]);
        machines[2].sh("cat /var/lib/vipd/voter")
    };
    let first = voter_after("true");
    assert_eq!(voter_after("mv vipd aside; mv aside vipd"), first);
    assert_ne!(voter_after("mv vipd aside"), first);
    assert_ne!(voter_after("rm -r vipd; mv aside vipd"), first);
    Ok(())
}
