//! The steps of the guide after `--finish`, and the way back from each of them.

use std::net::{IpAddr, Ipv4Addr};

use netns_tests::{Result, Stamp, wait_until};

use super::{ADD_WITNESS, Proxy, Scene, TIMEOUT, VIP};

const SECOND: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 34, 86));
const FILE: &str = "/etc/vipd/vipd.toml";
const ALERTS: &str = "/var/lib/vipd-commands/alerts";
const TAKE_OVER: &str = "/etc/keepalived/take-over";
const STARTS: &str = "#!/bin/sh\nlogger \"taking over from $1\"\nsystemctl start haproxy\n";

pub(super) fn instance(name: &str, ip: IpAddr, priority: u8, more: &str) -> String {
    let vrid = ip.to_string().rsplit('.').next().unwrap_or_default().to_owned();
    format!(
        "vrrp_instance {name} {{\ninterface eth0\nvirtual_router_id {vrid}\npriority {priority}\n\
         virtual_ipaddress {{\n{ip}/24\n}}\n{more}\n}}\n"
    )
}

impl Scene {
    /// A pair with HAProxy, whose keepalived has these files. hap1 serves the first address.
    pub(super) fn with_files(label: &str, files: [String; 2]) -> Result<Self> {
        Self::with_scripts(label, files, &[(TAKE_OVER, STARTS)])
    }

    /// The same with these scripts, each after its path.
    pub(super) fn with_scripts(
        label: &str,
        files: [String; 2],
        scripts: &[(&str, &str)],
    ) -> Result<Self> {
        let scene = Self::boot(label, 2, Proxy::Haproxy)?;
        for (machine, file) in scene.machines.iter().zip(files) {
            machine.sh("systemctl stop keepalived; ufw allow from 192.168.34.128/29");
            machine
                .write("/etc/keepalived/keepalived.conf", file.as_bytes(), 0o644)
                .expect("a file");
            for (path, text) in scripts {
                machine.write(path, text.as_bytes(), 0o755).expect("a file");
            }
        }
        for machine in &scene.machines {
            machine.sh("systemctl start keepalived");
            scene.wait_served_by("hap1")?;
        }
        Ok(scene)
    }

    /// A pair with unicast, whose notify commands run HAProxy only on the holder.
    pub(super) fn with_notify_commands(label: &str) -> Result<Self> {
        let file = |priority, peer: &str, address: &str| {
            let more = format!(
                "nopreempt\nunicast_peer {{\n{address}\n}}\nnotify_master \"{TAKE_OVER} {peer}\"\n\
                 notify_backup \"/usr/bin/systemctl stop haproxy\""
            );
            instance("web", VIP.into(), priority, &more)
        };
        let files = [file(150, "hap2", "192.168.34.133"), file(140, "hap1", "192.168.34.132")];
        let scene = Self::with_files(label, files)?;
        scene.machines.iter().for_each(|machine| drop(machine.sh("systemctl disable haproxy")));
        scene.migrate_pair()?;
        Ok(scene)
    }

    pub(super) fn file(&self, n: usize) -> String {
        self.machines[n].sh(&format!("cat {FILE}")) + "\n"
    }

    /// Applies a file on hap1, and returns what that prints.
    pub(super) fn apply(&self, text: &str) -> String {
        self.machines[0].write("/home/admin/new.toml", text.as_bytes(), 0o600).expect("a file");
        self.type_line(0, "vipctl apply --yes new.toml")
    }

    /// Demands that `--undo` refuses with these words, and changes nothing.
    pub(super) fn demand_refusal(&self, n: usize, words: &str) {
        let (file, from) = (self.file(n), Stamp::now());
        let printed = self.type_line(n, "! vipctl migrate --undo");
        assert!(printed.contains(words), "{printed}");

        assert_eq!((self.programs(n), self.file(n)), (["vipd", "vipd"].map(String::from), file));
        assert_eq!(self.monitor.report(from).hosts().len(), 1, "the address has moved");
    }
}

/// Edits a file as the steps of `--finish` say.
pub(super) fn pasted(file: &str, printed: &str) -> String {
    let mut file = file.to_owned();
    let (mut below, mut end) = (None, String::new());
    for line in printed.lines() {
        let is_step = line.starts_with(|c: char| c.is_ascii_digit());
        let is_for_file = line == "[[check]]" || line.split(' ').nth(1) == Some("=");
        if is_step {
            below = line
                .split_once("add below `")
                .map(|(_, rest)| format!("[[group]]\n{}\n", rest.trim_end_matches("`:")));
        } else if is_for_file && let Some(place) = &below {
            assert!(file.contains(place), "{place}: {file}");
            file = file.replace(place, &format!("{place}{line}\n"));
        } else if is_for_file {
            end.extend([line, "\n"]);
        } else if let Some((what, _)) =
            line.strip_prefix("   - the ").and_then(|rest| rest.split_once(", which"))
        {
            let (kind, name) = what.split_once(' ').expect("a name");
            let start = file.find(&format!("[[{kind}]]\nname = \"{name}\"\n")).expect("that table");
            let length = file[start..].find("\n\n").map_or(file.len() - start, |at| at + 2);
            file.replace_range(start..start + length, "");
        }
    }
    file + "\n" + &end
}

#[test]
fn the_printed_lines_watch_two_active_instances_and_do_not_prevent_the_way_back() -> Result {
    let file = |first, second| {
        let script = "vrrp_script haproxy {\nscript \"/usr/bin/pgrep -x haproxy\"\ninterval 2\nweight 20\n}\n";
        let track = "track_script {\nhaproxy\n}";
        [
            script,
            &instance("one", VIP.into(), first, track),
            &instance("two", SECOND, second, track),
        ]
        .concat()
    };
    let scene = Scene::with_files("active", [file(100, 90), file(90, 100)])?;
    scene.type_block(1, "console first");
    scene.type_block(0, "console next");

    let printed = scene.type_block(0, "console finish");
    let alerts = format!("\n[[hook]]\nrun = ['/usr/bin/tee', '-a', '{ALERTS}']\non = ['alert']\n");
    let new = pasted(&scene.file(0), &printed);
    assert!(!new.contains("pgrep") && new.matches("graceful = ").count() == 2, "{new}");
    assert!(!scene.apply(&(new + &alerts)).contains("warning"));
    assert!(
        !scene.type_block(1, "console finish").contains("Run `sudo vipctl edit`"),
        "nothing is left to do"
    );
    for n in 0..2 {
        scene.type_line(n, "vipctl wait; vipctl doctor; vipctl hook tee");
    }
    scene.wait_served_by("hap1")?;
    scene.wait_address_served_by(SECOND, "hap2")?;

    let config = "/etc/haproxy/haproxy.cfg";
    scene.machines[1]
        .sh(&format!("cp {config} /root/good; echo mistake >>{config}; pkill -9 haproxy"));
    scene.wait_address_served_by(SECOND, "hap1")?;
    scene.wait_served_by("hap1")?;
    scene.machines[1].sh(&format!("cp /root/good {config}; vipctl cleanup"));
    scene.wait_address_served_by(SECOND, "hap2")?;

    // The last step of the guide.
    let new =
        scene.file(0).replace("preempt = true\n", "").replace("recovery-delay = \"0s\"\n", "");
    scene.apply(&new);
    scene
        .machines
        .iter()
        .for_each(|machine| drop(machine.sh(&format!("vipctl wait; : >{ALERTS}"))));
    for (n, preferred) in ["one", "two"].into_iter().enumerate() {
        let printed = scene.type_block(n, "console undo");
        assert!(printed.contains(&format!("prefers this host for {preferred},")), "{printed}");
        assert_eq!(printed.contains("`preempt` was removed"), n == 0, "{printed}");
        assert!(!printed.contains("still run vipd"), "{printed}");
        scene.wait_served_by("hap1")?;
    }
    scene.wait_address_served_by(SECOND, "hap2")?;
    for machine in &scene.machines {
        let alerts = machine.sh(&format!("cat {ALERTS}"));
        assert!(!alerts.contains("DOWN"), "{alerts}");
    }
    Ok(())
}

#[test]
fn a_draft_in_the_installed_file_is_applied_by_neither_command() -> Result {
    let mut scene = Scene::boot("draft", 2, Proxy::Nginx)?;
    scene.migrate_pair()?;
    let (write, take_out) =
        (format!("sed -i.good s/34.85/34.99/ {FILE}"), format!("cp {FILE}.good {FILE}"));
    let from = Stamp::now();

    scene.machines[0].sh(&write);
    let printed = scene.machines[0].sh("! vipctl migrate --finish </dev/null 2>&1");
    assert!(printed.contains("has not loaded"), "{printed}");
    scene.demand_refusal(0, "has not loaded");
    scene.machines[0].sh(&format!("{take_out}; vipctl migrate --finish </dev/null"));

    // With a lease, the undo must change the file, too. A draft with a mistake must not hide the lease.
    scene.type_line(0, &format!("{ADD_WITNESS}; vipctl apply --yes new.toml"));
    scene.join_third_host()?;
    scene.machines[0].sh(&format!("vipctl wait; {write}"));
    scene.demand_refusal(0, "has not loaded");
    scene.machines[0].sh(&format!("echo mistake >>{FILE}"));
    scene.demand_refusal(0, "has not loaded");
    assert!(
        scene.type_line(0, "! vipctl migrate --undo --force").contains("stop vipd on all hosts")
    );

    scene.machines[0].sh(&take_out);
    scene.type_block(0, "console undo");
    scene.monitor.assert_undisturbed("the drafts", "hap2", from);

    scene.machines[1].sh(&write);
    scene.type_line(1, "vipctl migrate --undo --force");
    assert!(scene.file(1).contains("34.99"), "the draft is lost");
    scene.wait_served_by("hap1")
}

#[test]
fn a_third_host_is_told_what_it_lacks_and_must_leave_before_the_way_back() -> Result {
    let mut scene = Scene::with_notify_commands("lacking")?;
    scene.type_block(0, "console finish");

    let printed = scene.join_third_host()?;
    assert_eq!(printed.matches("hap3 does not get these").count(), 2, "{printed}");
    assert!(printed.contains("only on hap1") && printed.contains("only on hap2"), "{printed}");
    let reason = "hap3 has no hook for `active`";
    scene.machines[0].wait_until(&format!("vipctl status | tr -s ' \\n' ' ' | grep -q '{reason}'"));
    wait_until("hap1 as the only ready backup", TIMEOUT, || Ok(ready_backups(&scene) == ["hap1"]))?;

    scene.apply(
        &(scene.file(0) + "\n[[hook]]\nrun = ['/bin/true']\non = ['active']\nnodes = ['hap3']\n"),
    );
    wait_until("two ready backups", TIMEOUT, || Ok(ready_backups(&scene).len() == 2))?;

    let from = Stamp::now();
    scene.demand_refusal(0, "vipctl node remove hap3");
    scene.type_line(0, "vipctl node remove --yes hap3");
    for n in [0, 1] {
        scene.type_block(n, "console undo");
    }
    scene.wait_served_by("hap1")?;
    assert_eq!(scene.monitor.report(from).overlaps(), []);
    Ok(())
}

fn ready_backups(scene: &Scene) -> Vec<String> {
    let status = scene.machines[0].sh("vipctl status --json || true");
    let status: serde_json::Value = serde_json::from_str(&status).expect("a status");
    let backups = status["groups"][0]["backups"].as_array().into_iter().flatten();
    let ready = backups.filter(|backup| backup["ready"] == "yes");
    ready.map(|backup| backup["host"].as_str().unwrap_or_default().to_owned()).collect()
}

#[test]
fn the_way_back_needs_the_command_that_starts_the_proxy() -> Result {
    let scene = Scene::with_notify_commands("starter")?;

    // hap1 is the backup, so its HAProxy does not run.
    let printed = scene.type_block(0, "console finish");
    assert!(!(scene.type_block(1, "console finish") + &printed).contains("get this check"));
    for step in ["systemctl enable --now haproxy.service", TAKE_OVER, "graceful = "] {
        assert!(printed.contains(step), "{step}: {printed}");
    }
    for machine in &scene.machines {
        machine.sh(&format!("systemctl enable --now haproxy; sed -i.good /haproxy/d {TAKE_OVER}"));
    }
    scene.demand_refusal(0, "none seems to start it");
    assert!(!scene.apply(&pasted(&scene.file(0), &printed)).contains("warning"));
    scene.machines[0].sh("vipctl wait");
    scene.demand_refusal(0, "none seems to start it");

    for n in [0, 1] {
        scene.machines[n].sh(&format!("cp {TAKE_OVER}.good {TAKE_OVER}"));
        scene.type_block(n, "console undo");
    }
    scene.wait_served_by("hap1")
}

#[test]
fn the_way_back_needs_a_proxy_that_runs_without_vipd() -> Result {
    let file = |priority| instance("web", VIP.into(), priority, "nopreempt");
    let scene = Scene::with_files("only-holder", [file(150), file(140)])?;
    scene.migrate_pair()?;

    let printed = scene.type_block(0, "console finish");
    let everywhere = pasted(&scene.file(0), &printed);
    let only_on_holder = everywhere.replace("service\" }", "service\", run = \"active\" }");
    scene.machines.iter().for_each(|machine| drop(machine.sh("systemctl disable haproxy")));
    scene.apply(&only_on_holder.replace("graceful = \"30s\"\n", ""));
    scene.machines[0].sh("vipctl wait");
    scene.demand_refusal(0, "remove `run = \"active\"`");

    scene.apply(&everywhere);
    scene.machines[0].sh("vipctl wait");
    scene.demand_refusal(0, "systemctl enable --now haproxy.service");

    for n in [0, 1] {
        scene.machines[n].sh("systemctl enable haproxy");
        scene.type_block(n, "console undo");
    }
    scene.wait_served_by("hap1")
}

/// The hosts of a pair need no adverts, so nobody has noticed that they no longer arrive.
#[test]
fn an_undo_that_leaves_two_holders_fails() -> Result {
    let scene = Scene::boot("deaf", 2, Proxy::Nginx)?;
    scene.migrate_pair()?;
    scene.type_block(0, "console finish");

    for machine in &scene.machines {
        machine.sh("iptables -I INPUT -p 112 -j DROP");
    }
    let printed = scene.type_line(0, "! vipctl migrate --undo");
    assert!(printed.contains("another machine also answers"), "{printed}");

    scene.machines[0].sh("systemctl stop keepalived");
    scene.wait_served_by("hap2")
}

#[test]
fn a_migrated_backup_replaces_a_keepalived_whose_weighted_script_fails() -> Result {
    const SCRIPT: &str =
        "vrrp_script well {\nscript \"/usr/bin/test ! -e /etc/keepalived/ill\"\nweight 2\n}\n";
    let file = |priority| {
        SCRIPT.to_owned() + &instance("web", VIP.into(), priority, "track_script {\nwell\n}")
    };
    let scene = Scene::with_files("weighted", [file(101), file(100)])?;
    scene.type_block(1, "console first");
    scene.wait_served_by("hap1")?;

    scene.machines[0].sh("touch /etc/keepalived/ill");
    scene.wait_served_by("hap2")
}
