//! The file on hosts with the package: who can read it, how it is changed, and that none is lost.

use netns_tests::nspawn::Host as Machine;
use netns_tests::{Result, guide};

use super::site::{NGINX, Plan, SECOND, Site, request};
use crate::common::{wait_ok_and_safe, wait_status};

const FILE: &str = "/etc/vipd/vipd.toml";

/// A secret in each place that can have one. All begin with the same word.
const WITH_SECRETS: &str = r#"
# url = "https://chat.example/hooks/PLANTEDcomment"
[[hook]]
name = "chat"
url = "http://127.0.0.1:9/hooks/PLANTEDpath"
body = '{"routing_key": "PLANTEDbody", "text": "${text}"}'
on = ["alert"]

[[hook]]
name = "curl"
run = ["/bin/echo", "https://chat.example/PLANTEDurl", "PLANTEDurl"]
on = ["any"]

[[hook]]
name = "agent"
run = ["/bin/true"]
style = "pacemaker"
recipient = "PLANTEDrecipient"
user = "root"

[[check]]
name = "cache"
run = ["/bin/echo", "-a", "PLANTEDargument"]
user = "root"

[[check]]
name = "page"
http = "http://127.0.0.1/PLANTEDpage"
body = "PLANTEDanswer"
effect = "warn"
"#;

/// As the manual adds them.
const ALLOW: &str = "umask 022
echo 'script root /bin/echo -a PLANTEDargument' | tee -a /etc/vipd/allowed
echo 'script root recipient=PLANTEDrecipient /bin/true' | tee -a /etc/vipd/allowed";

const LOGGING_HAPROXY: &str = "printf 'global\\n log stdout format raw daemon\\nfrontend site\\n mode http\\n log global\\n \
    option httplog\\n timeout client 1m\\n bind :80\\n http-request return status 200\\n' >/etc/haproxy/haproxy.cfg
systemctl enable --now haproxy";

/// Runs a script as a user without rights, or as a member of these groups.
fn as_user(machine: &Machine, groups: &str, script: &str) -> String {
    machine.write("/tmp/as-user", script.as_bytes(), 0o644).expect("a file");
    let groups =
        if groups.is_empty() { "--clear-groups".to_owned() } else { format!("--groups={groups}") };
    machine.sh(&format!("setpriv --reuid=nobody --regid=nogroup {groups} sh /tmp/as-user"))
}

/// The files in which a user without rights finds a secret.
fn leaks(machine: &Machine) -> String {
    as_user(machine, "", "grep -rlsI -D skip 'PLANTE[D]' /etc /run /var /tmp /home; true")
}

/// The command that edits the file with a shell script as the editor, which gets the copy as `$0`.
fn edit_with(machine: &Machine, editor: &str) -> &'static str {
    machine.write("/root/editor", editor.as_bytes(), 0o700).expect("a file");
    r#"EDITOR="sh -c '. /root/editor'" vipctl edit --yes"#
}

fn file(machine: &Machine) -> String {
    machine.sh(&format!("cat {FILE}"))
}

#[test]
fn no_secret_reaches_another_user_or_a_report() -> Result {
    let site = Site::with("secrets", 2, &format!("{LOGGING_HAPROXY}\n{ALLOW}"), "")?;
    let (holder, backup) = site.settle();
    site.append(WITH_SECRETS);
    site.settle();
    netns_tests::http::get_path(
        &site.client,
        "192.168.34.85:80".parse().unwrap(),
        "/?PLANTEDclient",
        SECOND,
    )
    .ok();
    site.machines[holder].wait_until("journalctl -u haproxy | grep -q PLANTEDclient");

    for machine in &site.machines {
        // Messages about a line that is missing, and about a mistake, must not quote a secret.
        machine.sh(&format!(
            "vipctl hook curl; cp /etc/vipd/allowed /root/; : >/etc/vipd/allowed; vipctl hook agent || true
             sed -i 's/PLANTEDargument\"/&, 7/' {FILE}; ! vipctl reload; sed -i 's/, 7]/]/' {FILE}
             vipctl report --local /root/report.tgz; cp /root/allowed /etc/vipd/; vipctl reload"
        ));

        assert_eq!(leaks(machine), "");
        assert_eq!(machine.sh("tar -xOf /root/report.tgz | grep -a PLANTED || true"), "");
        machine
            .sh("tar -xOf /root/report.tgz --wildcards '*/journal.txt' | grep -q 'reload refused'");
    }

    // The log still has what a hook said that is gone.
    let machine = &site.machines[holder];
    machine.sh(&format!(
        "{}; vipctl report --local /root/later.tgz",
        edit_with(machine, "sed -i s/PLANTEDurl/OTHER/ $0")
    ));
    assert_eq!(machine.sh("tar -xOf /root/later.tgz | grep -a PLANTED || true"), "");

    // Members of the groups do not need the file.
    site.settle();
    let commands =
        "set -e; vipctl events >/dev/null; ! vipctl history 2>/dev/null; vipctl config hap1
        COMPLETE=bash _CLAP_COMPLETE_INDEX=3 vipctl -- vipctl move lb hap
        vipctl drill lb --yes";
    let printed = as_user(&site.machines[backup], "vipd-monitor,vipd-operator", commands);
    assert!(printed.contains("hap1\nhap2") && printed.contains("has taken over"), "{printed}");
    assert!(!printed.contains("PLANTED"), "{printed}");
    Ok(())
}

#[test]
fn an_upgrade_closes_the_files_and_cuts_no_client_of_a_pair_without_times() -> Result {
    let old = guide::old_package(guide::LAST_RELEASE);
    let edit = "/^lease\\|^interval/d";
    let site = Site::start(&Plan { edit, package: Some(&old), ..Plan::pair("closes", NGINX) })?;
    let (holder, backup) = site.settle();
    for machine in &site.machines {
        machine.sh(ALLOW);
    }
    site.append("[[check]]\nrun = ['/bin/echo', '-a', 'PLANTEDargument']\nuser = 'root'");
    site.machines[0]
        .sh("cd /etc/vipd; cp vipd.toml new.toml; chmod 644 vipd.toml new.toml allowed");
    assert_eq!(leaks(&site.machines[0]).lines().count(), 3);

    site.settle();
    let client = site.wait_for_connection()?;
    let changes = site.changes();
    let new = guide::package(site.lab.dir());
    for (host, package) in [
        (holder, &new),
        (backup, &new),
        (holder, &old),
        (backup, &old),
        (backup, &new),
        (holder, &new),
    ] {
        site.install(host, package);
        site.settle();

        assert_eq!(leaks(&site.machines[host]), "");
        assert_eq!(site.changes(), changes);
        request(&client, SECOND).expect("the old connection");
    }
    wait_ok_and_safe(&site.machines[holder])
}

#[test]
fn a_user_edits_makes_a_typo_and_goes_back_two_versions() -> Result {
    let site = Site::with("edit", 2, NGINX, "")?;
    let [first, second] = &site.machines[..] else { unreachable!() };
    let original = file(first);
    let kept_edit = |printed: &str| {
        let path = printed.split_whitespace().rfind(|word| word.starts_with("/etc/vipd/edits/"));
        path.unwrap_or_else(|| panic!("{printed}")).trim_end_matches(['.', '`']).to_owned()
    };

    let printed = first.sh(edit_with(first, "sed -i 's/\"30s\"/\"40s\"/' $0"));
    assert!(printed.contains("graceful 30s -> 40s"), "{printed}");
    let changed = file(second);
    assert!(changed.contains("40s"));

    for (editor, why) in [("echo '# mine' >>$0; exit 1", "has failed"), (": >$0", "is empty")] {
        let printed = first.sh(&format!("! {} 2>&1", edit_with(first, editor)));
        assert!(printed.contains(why), "{printed}");
        first.sh(&format!("test -f {}", kept_edit(&printed)));
    }

    let typo = edit_with(first, "sed -i 's/^graceful.*/gracefull = \"50s\"/' $0");
    let with_typo = kept_edit(&first.sh(&format!("! {typo} 2>&1")));
    assert_eq!(file(first), changed);
    first.sh(&format!("{} {with_typo}", edit_with(first, "sed -i s/gracefull/graceful/ $0")));
    assert!(file(second).contains("50s"));

    let listed = second.sh("vipctl history");
    assert!(listed.contains("root on hap1") && listed.contains("graceful 50s -> 30s"), "{listed}");
    second.sh("vipctl revert 2 --yes");
    assert_eq!(file(first), original);

    // Somebody applies another file while the editor is open.
    let overtaken = edit_with(first, "vipctl revert --yes; sed -i 's/\"30s\"/\"60s\"/' $0");
    let printed = first.sh(&format!("! {overtaken} 2>&1"));
    assert!(printed.contains("somebody else"), "{printed}");
    first.sh(&format!("! {} {}", edit_with(first, "true"), kept_edit(&printed)));
    assert!(file(second).contains("50s"));

    // The file on the disk is broken, and the editor gets a Ctrl-C that it survives.
    first.sh(&format!("sed -i s/vrid/vird/ {FILE}"));
    let repair = edit_with(first, "trap : INT; kill -INT $PPID; sed -i s/vird/vrid/ $0");
    first.sh(&format!("env --default-signal {repair}"));
    assert_eq!(file(first), file(second));

    first.sh("dpkg --purge vipd; test ! -e /etc/vipd; test ! -e /var/lib/vipd");
    Ok(())
}

#[test]
fn apply_destroys_no_edit_and_no_secret_and_needs_no_room_for_its_copies() -> Result {
    let site = Site::with("keeps", 2, NGINX, "")?;
    let [first, second] = &site.machines[..] else { unreachable!() };
    site.append("[[hook]]\nurl = 'http://127.0.0.1:9/hooks/PLANTED'\non = ['alert']");

    let printed =
        first.sh("vipctl config hap2 >/root/fetched; ! vipctl apply --yes /root/fetched 2>&1");
    assert!(printed.contains("hidden a secret") && file(second).contains("PLANTED"), "{printed}");
    first.sh("! vipctl check /root/fetched");

    // The operator applies a copy on a host whose file was edited in place.
    let copy = format!("sed 's/\"30s\"/\"40s\"/' {FILE} >/root/copy");
    first.sh(&format!("{copy}; sed -i 's/\"30s\"/\"77s\"/' {FILE}; vipctl apply --yes /root/copy"));
    assert!(first.sh("vipctl history").contains("never loaded"));
    assert!(first.sh("vipctl history 2").contains("77s"));

    // The state has a disk of its own, which is full.
    second.sh("systemctl stop vipd; cp -a /var/lib/vipd /root/state; mount -t tmpfs -o size=1M tmpfs /var/lib/vipd
               cp -a /root/state/. /var/lib/vipd; systemctl start vipd; vipctl wait
               ! cat /dev/zero >/var/lib/vipd/filler");
    first.sh("vipctl revert 2 --yes");
    assert!(file(second).contains("77s"));
    Ok(())
}

#[test]
fn apply_shows_new_warnings_and_refuses_a_prefix_that_no_network_has() -> Result {
    let site = Site::with("prefix", 2, NGINX, "")?;
    let machine = &site.machines[0];
    let with_prefix =
        |length: u8| format!("sed 's|85/24\"|&, \"192.168.34.86/{length}\"|' {FILE} >/root/new; ");

    let printed = machine.sh(&(with_prefix(2) + "! vipctl apply --yes /root/new 2>&1"));
    assert!(printed.contains("shorter than /8"), "{printed}");

    let printed = machine.sh(&(with_prefix(23) + "vipctl apply --dry-run /root/new"));
    assert!(printed.contains("hap1, hap2: 192.168.34.86 goes on"), "{printed}");
    assert!(!printed.contains("no connection is cut"), "{printed}");

    let printed = machine.sh("vipctl apply --yes /root/new");
    assert!(
        printed.contains("+ address 192.168.34.86/23") && printed.contains("warning"),
        "{printed}"
    );
    site.machines[site.settle().0].sh("ip address | grep -q 192.168.34.86/23");

    let printed =
        machine.sh("sed -i 's/\"30s\"/\"40s\"/' /root/new; vipctl apply --dry-run /root/new");
    assert!(printed.contains("no connection is cut") && !printed.contains("warning"), "{printed}");
    Ok(())
}

#[test]
fn wait_examines_a_key_that_was_just_installed() -> Result {
    let site = Site::with("new-key", 2, NGINX, "")?;
    let machine = &site.machines[site.settle().1];
    let install = "install -m 600 /root/key /etc/vipd/secret";

    machine.sh(&format!("cp /etc/vipd/secret /root/good; vipctl keygen >/root/key; {install}"));
    machine.sh("! vipctl wait --timeout 12");
    wait_status(machine, "NOT SAFE")?;

    // A new key beside the old one is the first step of a change.
    machine.sh(&format!("cat /root/good >>/root/key; {install}; vipctl wait"));
    Ok(())
}
