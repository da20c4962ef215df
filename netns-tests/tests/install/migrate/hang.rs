//! The check for a hung proxy that `--finish` adds.

use std::net::Ipv4Addr;

use netns_tests::{Result, Stamp};

use super::afterwards::instance;
use super::{Proxy, Scene, VIP};

#[test]
fn the_address_leaves_a_hung_proxy_after_finish_alone() -> Result {
    // The sign in the password also shows that both programs read its variable alike.
    let more = "nopreempt\nauthentication {\nauth_type PASS\nauth_pass pe${_BANG}ar\n}";
    let file = |priority| instance("web", VIP.into(), priority, more);
    let scene = Scene::with_files("hang", [file(150), file(140)])?;
    scene.migrate_pair()?;
    scene.assert_one_holder();

    let (before, from) = (scene.file(0), Stamp::now());
    let preview = scene.machines[0].sh("vipctl migrate --finish --dry-run");
    assert_eq!(scene.file(0), before);
    let printed = scene.type_block(0, "console finish");
    scene.monitor.assert_undisturbed("the new check", "hap2", from);

    scene.machines[1].sh("pkill -STOP -x haproxy");
    scene.wait_served_by("hap1")?;
    for text in [preview, printed] {
        assert!(text.contains("    progress = \"haproxy.service\""), "{text}");
    }
    Ok(())
}

#[test]
fn a_group_that_never_watched_the_proxy_gets_no_check_of_it() -> Result {
    let file = |priority| {
        let script = "vrrp_script alive {\nscript \"/usr/bin/pgrep -x haproxy\"\n}\n";
        let web = instance("web", VIP.into(), priority, "track_script {\nalive\n}");
        let db = instance("db", Ipv4Addr::new(192, 168, 34, 86).into(), priority, "");
        format!("{script}{web}{db}")
    };
    let scene = Scene::with_files("two-groups", [file(150), file(140)])?;
    scene.migrate_pair()?;
    scene.type_block(0, "console finish");

    let finished = scene.file(0);
    assert!(
        finished.contains("progress = \"haproxy.service\"\nport = 80\ngroups = [\"web\"]"),
        "{finished}"
    );
    Ok(())
}

/// From the backup, nothing shows that the holder's nginx is no process of its unit.
#[test]
fn a_check_that_would_fail_on_the_holder_is_taken_out_again() -> Result {
    const REVIVES: &str = "#!/bin/sh\npidof nginx >/dev/null || /usr/sbin/nginx\n";
    let scene = Scene::boot("outside", 2, Proxy::Nginx)?;
    for machine in &scene.machines {
        machine.write("/usr/local/bin/watch-nginx", REVIVES.as_bytes(), 0o755).expect("a file");
    }
    scene.migrate_pair()?;
    scene.machines[1].sh("systemctl stop nginx; pidof nginx || systemd-run -p Type=forking nginx");
    scene.wait_served_by("hap2")?;

    let from = Stamp::now();
    let on_backup = scene.type_block(0, "console finish");
    let on_holder = scene.type_block(1, "console finish");
    scene.monitor.assert_undisturbed("the trial", "hap2", from);

    assert!(on_backup.contains("the check was taken out again"), "{on_backup}");
    assert!(!scene.file(1).contains("progress"));
    for printed in [on_backup, on_holder] {
        assert!(printed.contains("outside that unit") && printed.contains("proxy = "), "{printed}");
    }
    Ok(())
}
