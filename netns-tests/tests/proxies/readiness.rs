//! "Safe", `vipctl wait` and the commands that must not reassure without reason.

use netns_tests::Result;

use super::chats::NGINX;
use super::site::{SECOND, Site, request};

fn wait_until_unsafe(site: &Site, reason: &str) {
    for machine in &site.machines {
        machine.wait_until(&format!("vipctl wait --timeout 1s 2>&1 | grep -q '{reason}'"));
        machine.sh("vipctl status | grep -Eq 'NOT SAFE: (vipd on )?hap2'");
        machine.sh("! vipctl wait --timeout 1s");
    }
}

fn wait_until_safe(site: &Site) {
    for machine in &site.machines {
        machine.wait_until("vipctl status | grep -q 'Safe if 1 more'");
        machine.sh("vipctl wait");
    }
}

#[test]
fn a_host_whose_script_would_be_refused_is_not_safe() -> Result {
    // The sandbox of the daemon hides the second one, which is no reason to doubt it.
    let setup = format!(
        "{NGINX}; useradd -m deploy
         for path in /usr/local/bin/on-state /root/on-state; do
             echo '#!/bin/sh' >$path; chmod 755 $path; echo \"script root $path\" >>/etc/vipd/allowed
         done"
    );
    let site = Site::with("refused-script", 2, &setup, "")?;
    for (name, dir) in [("start", "/usr/local/bin"), ("hidden", "/root")] {
        let hook =
            format!("[[hook]]\nname = \"{name}\"\nrun = [\"{dir}/on-state\"]\nuser = \"root\"");
        site.append(&hook);
    }
    wait_until_safe(&site);
    let (second, changes) = (&site.machines[1], site.changes());

    second.sh("chown deploy /usr/local/bin/on-state");
    wait_until_unsafe(&site, "cannot start the hook start");
    second.sh("chown root /usr/local/bin/on-state");
    wait_until_safe(&site);
    assert_eq!(site.changes(), changes);

    let advice = second.sh("install -o deploy /root/on-state /home/deploy
         sed s,/usr/local/bin,/home/deploy, /etc/vipd/vipd.toml >new; ! vipctl check new");
    assert!(advice.contains("copy the file to /usr/local/bin") && !advice.contains("chown"));
    Ok(())
}

#[test]
fn a_host_that_would_not_be_back_after_a_reboot_is_not_safe() -> Result {
    let site = Site::with("no-return", 2, NGINX, "")?;
    let (second, changes) = (&site.machines[1], site.changes());

    for (fault, reason, repair) in [
        ("systemctl disable vipd", "is not enabled", "systemctl enable vipd"),
        (
            "echo oops >>vipd.toml; ! vipctl reload",
            "mistakes",
            "sed -i /oops/d vipd.toml; vipctl reload",
        ),
        (
            "cp vipd.toml /root/right; sed -i s/34.133/34.199/ vipd.toml",
            "does not have its address",
            "cat /root/right >vipd.toml",
        ),
        (
            "sed -i s/nginx.service/caddy.service/ vipd.toml",
            "cannot start or stop caddy",
            "cat /root/right >vipd.toml",
        ),
        (
            "systemctl disable vipd",
            "is not enabled",
            "mkdir -p /etc/systemd/system/nginx.service.d
             printf '[Unit]\\nWants=vipd.service\\n' >/etc/systemd/system/nginx.service.d/vipd.conf",
        ),
        ("chmod o+r secret", "next start would fail", "chmod o= secret"),
    ] {
        second.sh(&format!("cd /etc/vipd; {fault}"));
        wait_until_unsafe(&site, reason);
        second.sh(&format!("cd /etc/vipd; {repair}"));
        wait_until_safe(&site);
    }
    assert_eq!(site.changes(), changes);
    Ok(())
}

#[test]
fn a_backup_whose_service_could_not_be_started_is_not_safe() -> Result {
    let on_holder = r#"s/unit = "nginx.service"/&, run = "active"/; /^graceful/d"#;
    let site = Site::with("masked", 2, &format!("{NGINX}; systemctl disable nginx"), on_holder)?;
    let wait_until_ready = || {
        for machine in &site.machines {
            machine.wait_until("vipctl status | grep -q '^OK.*hap2 can take over'");
            machine.sh("vipctl wait");
        }
    };
    site.machines[0].sh("vipctl move lb hap1");
    wait_until_ready();

    let second = &site.machines[1];
    second.sh("systemctl mask nginx");
    wait_until_unsafe(&site, "it is masked");

    // systemd tells nobody of the repair.
    second.sh("systemctl restart vipd");
    second.wait_until("vipctl status --all | grep -q proxy-unknown");
    second.sh("systemctl unmask nginx");
    wait_until_ready();
    second.sh("vipctl move lb hap2");
    site.wait_for_connection()?;
    Ok(())
}

#[test]
fn a_key_that_no_other_host_has_does_not_replace_the_old_one() -> Result {
    let site = Site::with("bungled-key", 3, NGINX, "")?;
    let (client, changes) = (site.wait_for_connection()?, site.changes());
    for machine in &site.machines {
        machine.sh("vipctl keygen /etc/vipd/secret --add; vipctl reload");
    }

    let second = &site.machines[1];
    for machine in &site.machines {
        machine.sh("sed -i '$d' /etc/vipd/secret; ! vipctl reload 2>&1");
    }
    assert!(second.sh("! vipctl reload 2>&1").contains("none of the keys of hap1 and hap3"));
    site.append("[http]\nport = 8113");
    second.wait_until("vipctl wait --timeout 1s 2>&1 | grep -q 'none of the keys'");
    site.machines[0].sh("vipctl config");

    // This is what the refusal advises.
    let all: String =
        site.machines.iter().map(|host| host.sh("cat /etc/vipd/secret") + "\n").collect();
    for machine in &site.machines {
        machine.write("/etc/vipd/secret", all.as_bytes(), 0o600).expect("the keys");
        machine.sh("vipctl reload");
    }
    let newest = all.lines().find(|line| !line.starts_with('#')).expect("a key");
    for machine in &site.machines {
        machine.sh(&format!("echo {newest} >/etc/vipd/secret; vipctl reload"));
    }
    wait_until_safe(&site);
    request(&client, 5 * SECOND).expect("the same connection");
    assert_eq!(site.changes(), changes);

    let backup = &site.machines[(site.holder().expect("a holder") + 1) % 3];
    backup.sh("vipctl keygen >/etc/vipd/secret; ! vipctl reload; vipctl reload --yes");
    backup.wait_until("vipctl status | grep -q voter-refused");
    Ok(())
}

#[test]
fn commands_in_a_pair_say_what_they_do_not_know() -> Result {
    let site = Site::with("cannot-tell", 2, NGINX, "")?;
    let first = &site.machines[0];

    let audit = first.sh("! vipctl audit");
    assert!(audit.contains("`vipctl events`") && !audit.contains("OK"), "{audit}");

    first.sh("vipctl standby hap2");
    assert!(first.sh("vipctl resume").contains("vipctl resume hap2"));

    let typo = "sed s/34.85/43.85/ /etc/vipd/vipd.toml >new; vipctl apply --dry-run new";
    assert!(first.sh(typo).contains("is in no network"));
    Ok(())
}
