//! The alerts of the package in usual incidents, by mail and in a chat, and its silence in usual work.

use std::thread;

use netns_tests::{Result, wait_until};

use super::chats::{Chats, NGINX};
use super::site::{Site, TIMEOUT};

const ALERTS: &str = "--yes --alert ops@example.com --alert http://rocket.test/hooks/s3cr3t";

/// Like a mail server, it accepts each mail whether or not the host has a network.
const SENDMAIL: &str = r#"
printf '#!/bin/sh\ncat >>/root/mails\n' >/usr/local/sbin/sendmail; chmod 755 /usr/local/sbin/sendmail
[ "$(uname -n)" = hap1 ] || echo 'script root /usr/lib/vipd/mail ops@example.com' >/etc/vipd/allowed
echo '192.168.34.10 rocket.test' >>/etc/hosts; touch /root/mails; systemctl enable vipd
"#;

/// Hosts whose router also runs the chat.
fn start(label: &str, count: usize) -> Result<(Site, Chats)> {
    let site = Site::with_options(label, count, &format!("{NGINX}{SENDMAIL}"), ALERTS)?;
    for host in &site.hosts {
        host.ip("route add default via 192.168.34.10")?;
    }
    for machine in &site.machines {
        machine.wait_until("grep -q '\"new_since\":null' /run/vipd/monitor");
    }
    let chats = Chats::start(&site)?;
    Ok((site, chats))
}

impl Site {
    fn mails(&self) -> String {
        self.machines.iter().map(|machine| machine.sh("cat /root/mails") + "\n").collect()
    }

    fn wait_for_mail(&self, part: &str) -> Result {
        wait_until(part, 2 * TIMEOUT, || Ok(self.mails().contains(part))).map(drop)
    }
}

#[test]
fn an_unplugged_backup_mails_only_its_own_trouble() -> Result {
    let (site, chats) = start("unplugged", 3)?;
    let backup = (site.holder().expect("a holder") + 1) % 3;
    let (host, address) = (&site.hosts[backup], format!("192.168.34.{}/24 dev eth0", 132 + backup));

    // systemd-networkd removes the address, too.
    host.carrier_down()?;
    host.ip(&format!("address del {address}"))?;
    site.wait_for_mail(&format!("WARNING: {} has no carrier, and does not know", host.name()))?;
    site.machines[backup].wait_until("vipctl status | grep -q no-carrier");

    host.carrier_up()?;
    host.ip(&format!("address add {address}\nroute add default via 192.168.34.10"))?;
    site.wait_for_mail("] OK: ")?;

    let all = site.mails() + &chats.log()?;
    assert!(!all.contains("DOWN") && !all.contains("FAILOVER"), "{all}");
    assert!(all.contains("`vipctl status`") && all.contains("Content-Transfer-Encoding"), "{all}");
    Ok(())
}

#[test]
fn hosts_that_reboot_together_say_so_before_and_after() -> Result {
    let (mut site, chats) = start("all-reboot", 2)?;
    thread::scope(|scope| {
        for machine in &mut site.machines {
            scope.spawn(|| machine.begin_reboot().expect("a shutdown"));
        }
    });
    chats.wait_for("DOWN: lb 192.168.34.85 is NOT SERVED")?;

    for machine in &mut site.machines {
        machine.power_on().expect("a boot");
    }
    chats.wait_for("SERVED AGAIN")?;
    site.wait_for_mail("SERVED AGAIN")?;
    assert!(site.mails().contains("is stopping, and no other host can serve"));
    Ok(())
}

/// Ten changes of the file, as scripts for sed.
const CHANGES: [&str; 10] = [
    r#"$a [[check]]\nname = "extra"\ntcp = "127.0.0.1:80"\neffect = "warn""#,
    r#"/^addresses/s|"]|", "192.168.34.86/24"]|"#,
    r#"$a [[check]]\nname = "needed"\nfile = "/run/offline""#,
    r#"/^addresses/s|, "192.168.34.86/24"||"#,
    r#"/^addresses/s|"]|", "192.168.34.87/24"]|"#,
    r"$a [http]\nport = 8113",
    "s/8113/8114/",
    "/^addresses/s|87/24|88/24|",
    r#"s/^name = "extra"/name = "other"/"#,
    r#"/^addresses/s|, "192.168.34.88/24"||"#,
];

/// Reads the status five times a second, and keeps each one that is not plainly OK.
const READER: &str = r#"
touch /root/warnings
systemd-run --unit reader sh -c 'while :; do
    vipctl status >/root/now && ! grep -q "NOT SAFE" /root/now || cat /root/now >>/root/warnings
    sleep 0.2
done'
"#;

impl Site {
    fn start_readers(&self) {
        for machine in &self.machines {
            machine.wait_until("vipctl status");
            machine.sh(READER);
        }
    }

    /// What the readers have kept since the last call.
    fn take_warnings(&self) -> String {
        let take = "cat /root/warnings; : >/root/warnings";
        self.machines.iter().map(|machine| machine.sh(take)).collect()
    }

    fn assert_silence(&self, chats: &Chats) -> Result {
        let warnings = self.take_warnings();
        assert!(warnings.is_empty(), "{warnings}");
        assert_eq!((self.mails().trim(), chats.log()?.trim()), ("", "ready"));
        Ok(())
    }
}

fn changes_show_no_warning(count: usize) -> Result {
    let (site, chats) = start(&format!("applies{count}"), count)?;
    site.start_readers();

    for change in CHANGES {
        site.machines[0].sh(&format!(
            "sed '{change}' /etc/vipd/vipd.toml >/root/new; vipctl apply --yes /root/new; sleep 3"
        ));
    }
    site.assert_silence(&chats)
}

fn upkeep_shows_no_warning(count: usize) -> Result {
    let (mut site, chats) = start(&format!("upkeep{count}"), count)?;
    site.start_readers();

    for machine in &site.machines {
        machine.sh("dpkg -i /root/vipd.deb; vipctl wait; sleep 3");
    }
    site.assert_silence(&chats)?;

    // With the time that systemctl takes, each pause stays within the 2 s that are tolerated.
    for machine in site.machines.iter().cycle().take(20) {
        machine.sh("systemctl kill -s STOP vipd; sleep 1.8; systemctl kill -s CONT vipd; sleep 2");
    }
    site.assert_silence(&chats)?;

    for n in 0..count {
        site.machines[n].begin_reboot().expect("a shutdown");
        site.machines[n].power_on().expect("a boot");
        site.machines[n].wait_until("systemctl is-active -q vipd");
        site.machines[n].sh(&format!("{READER}\nvipctl wait"));

        // While a host is away, a warning is the truth.
        site.machines[n].sh("sleep 1");
        let warnings = site.take_warnings();
        assert!(!warnings.contains("DOWN"), "{warnings}");

        site.machines[n].sh("sleep 5");
        site.assert_silence(&chats)?;
    }
    Ok(())
}

#[test]
fn upgrades_pauses_and_reboots_of_a_pair_show_no_needless_warning() -> Result {
    upkeep_shows_no_warning(2)
}

#[test]
fn upgrades_pauses_and_reboots_of_three_hosts_show_no_needless_warning() -> Result {
    upkeep_shows_no_warning(3)
}

#[test]
fn a_host_that_joins_a_pair_causes_no_warning() -> Result {
    let (mut site, chats) = start("joins", 2)?;
    site.start_readers();

    site.add_host(&format!("{NGINX}{SENDMAIL}"))?;
    site.hosts[2].ip("route add default via 192.168.34.10")?;
    let (member, new) = (&site.machines[0], &site.machines[2]);
    let invitation = member.sh("vipctl node add hap3 192.168.34.134");
    let token = invitation.lines().find(|line| line.contains('@')).expect("a token");
    new.write("/root/token", token.trim().as_bytes(), 0o600).expect("a file");
    let joined =
        new.sh("touch /root/warnings; vipctl join </root/token 2>&1; vipctl wait; sleep 5");

    assert!(!joined.contains("does not answer"), "{joined}");
    site.assert_silence(&chats)
}

#[test]
fn ten_changes_of_a_pair_show_no_warning() -> Result {
    changes_show_no_warning(2)
}

#[test]
fn ten_changes_of_three_hosts_show_no_warning() -> Result {
    changes_show_no_warning(3)
}
