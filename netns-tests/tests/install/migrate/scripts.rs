//! Scripts whose words mislead: one that is too slow to stop keepalived, and one that only mentions a stop.

use std::time::Duration;

use netns_tests::{Result, Stamp, pause};

use super::afterwards::{instance, pasted};
use super::{Scene, VIP};

const ASK: &str = "/etc/keepalived/ask";
/// The files stand for an application that pauses, and for one that answers with an error.
const ASKS: &str = "#!/bin/sh\n[ -e /etc/keepalived/slow ] && sleep 9\n\
                    [ -e /etc/keepalived/broken ] && systemctl stop keepalived\nexit 0\n";

fn with_stopping_script(label: &str, more: &str) -> Result<Scene> {
    let script = format!("vrrp_script page {{\nscript {ASK}\ninterval 2\nweight 2\n}}\n");
    let more = format!("{more}\ntrack_script {{\npage\n}}");
    let file = |priority| script.clone() + &instance("web", VIP.into(), priority, &more);
    Scene::with_scripts(label, [file(101), file(100)], &[(ASK, ASKS)])
}

fn on_both(scene: &Scene, command: &str) {
    scene.machines.iter().for_each(|machine| drop(machine.sh(command)));
}

#[test]
fn a_slow_application_leaves_the_address_and_a_broken_one_moves_it() -> Result {
    let scene = with_stopping_script("slow", "")?;
    scene.type_block(1, "console first");
    scene.type_block(0, "console next");
    scene.wait_served_by("hap1")?;
    scene.machines[0].sh("vipctl wait");

    let from = Stamp::now();
    on_both(&scene, "touch /etc/keepalived/slow");
    on_both_wait(&scene, "! vipctl status");
    pause(Duration::from_secs(15));
    scene.monitor.assert_undisturbed("the slow application", "hap1", from);

    on_both(&scene, "rm /etc/keepalived/slow");
    on_both_wait(&scene, "vipctl status");
    scene.wait_served_by("hap1")?;
    scene.machines[0].sh("touch /etc/keepalived/broken");
    scene.wait_served_by("hap2")
}

#[test]
fn a_keepalived_that_does_not_preempt_replaces_a_migrated_holder_whose_script_fails() -> Result {
    let scene = with_stopping_script("waits", "nopreempt")?;
    scene.type_block(1, "console first");
    scene.machines[0].sh("systemctl restart keepalived");
    scene.wait_served_by("hap2")?;

    scene.machines[1].sh("touch /etc/keepalived/broken");
    scene.wait_served_by("hap1")?;
    scene.machines[1].sh("rm /etc/keepalived/broken");
    scene.machines[1].wait_until("! vipctl status | grep -q 'check page'");
    scene.type_block(0, "console next");
    scene.wait_served_by("hap2")?;
    scene.machines[0].sh("vipctl wait");

    let from = Stamp::now();
    scene.type_block(0, "console finish");
    on_both(&scene, "touch /etc/keepalived/slow");
    on_both_wait(&scene, "! vipctl status");
    pause(Duration::from_secs(15));
    scene.monitor.assert_undisturbed(
        "the end of the migration, and a slow application",
        "hap2",
        from,
    );
    Ok(())
}

#[test]
fn after_the_way_back_a_keepalived_with_a_delay_replaces_a_holder_whose_script_fails() -> Result {
    let scene = with_stopping_script("delay", "preempt_delay 900")?;
    scene.type_block(1, "console first");
    scene.type_block(0, "console next");
    scene.type_block(0, "console finish");
    scene.machines[0].sh("vipctl wait");
    scene.wait_served_by("hap2")?;

    let from = Stamp::now();
    scene.type_block(0, "console undo");
    scene.monitor.assert_undisturbed("the way back of the backup", "hap2", from);

    scene.machines[1].sh("touch /etc/keepalived/broken");
    scene.wait_served_by("hap1")
}

#[test]
fn a_minor_check_of_the_backup_does_not_keep_the_address_on_a_broken_holder() -> Result {
    const GATEWAY: &str = "/etc/keepalived/gateway";
    let scripts = format!(
        "vrrp_script page {{\nscript {ASK}\nweight 2\n}}\nvrrp_script gateway {{\nscript {GATEWAY}\nweight -5\n}}\n"
    );
    let tracks = "track_script {\npage\ngateway\n}";
    let file = |priority| scripts.clone() + &instance("web", VIP.into(), priority, tracks);
    let programs = [(ASK, ASKS), (GATEWAY, "#!/bin/sh\n[ ! -e /etc/keepalived/no-gateway ]\n")];
    let scene = Scene::with_scripts("minor", [file(120), file(110)], &programs)?;
    scene.type_block(1, "console first");
    scene.type_block(0, "console next");
    scene.wait_served_by("hap1")?;

    scene.machines[1].sh("touch /etc/keepalived/no-gateway");
    scene.machines[1].wait_until("vipctl status | grep -q gateway");
    scene.machines[0].sh("touch /etc/keepalived/broken");
    scene.wait_served_by("hap2")
}

fn on_both_wait(scene: &Scene, condition: &str) {
    for machine in &scene.machines {
        machine.wait_until(condition);
    }
}

#[test]
fn a_script_that_always_times_out_stops_the_migration_before_the_switch() -> Result {
    let scene = with_stopping_script("too-slow", "")?;
    scene.type_block(1, "console first");
    // If the holder noticed it first, the backup would preempt it for a moment.
    scene.machines[1].sh("touch /etc/keepalived/slow");
    scene.machines[1].wait_until("vipctl status | grep -q 'check page'");
    scene.machines[0].sh("touch /etc/keepalived/slow");
    scene.machines[0].wait_until("journalctl -u keepalived | grep -q 'Script(page) timed_out'");
    scene.wait_served_by("hap1")?;

    let from = Stamp::now();
    let printed = scene.type_line(0, "! vipctl migrate");
    scene.monitor.assert_undisturbed("the refusal", "hap1", from);
    assert!(printed.contains("a longer `timeout`"), "{printed}");

    on_both(&scene, "rm /etc/keepalived/slow");
    scene.type_block(0, "console next");
    scene.wait_served_by("hap1")
}

#[test]
fn scripts_that_are_as_the_migration_found_them_do_not_prevent_the_way_back() -> Result {
    const NOTE: &str = "/etc/keepalived/note";
    const NOTES: &str = "#!/bin/sh\nLOG=/root/states\necho $1 >>$LOG\nsystemctl is-active haproxy >>$LOG\n\
                         /etc/keepalived/inner\n";
    // It has a stop and no start, and the import has never read it.
    const INNER: &str = "#!/bin/sh\n[ ! -e /etc/retired ] || systemctl stop haproxy\n";

    let more = format!("nopreempt\nnotify_master \"{NOTE} master\"\nnotify_stop \"{NOTE} stop\"");
    let file = |priority| instance("web", VIP.into(), priority, &more);
    let scripts = [(NOTE, NOTES), ("/etc/keepalived/inner", INNER)];
    let scene = Scene::with_scripts("as-found", [file(101), file(100)], &scripts)?;
    scene.migrate_pair()?;
    let printed = scene.type_block(0, "console finish");
    scene.apply(&pasted(&scene.file(0), &printed));
    scene.machines[0].sh("vipctl wait");

    for n in 0..2 {
        scene.type_block(n, "console undo");
    }
    scene.wait_served_by("hap1")
}
