//! Which users may use the API, and who owns the key.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::sync::atomic::Ordering;

use nix::unistd::{User, geteuid};
use vipd::api::access::Access;

use crate::fake::Daemon;
use crate::scratch::Dir;

/// Runs `vipctl` as a user who is in these groups.
async fn vipctl_as(groups: &str, daemon: &Daemon, command: &str) -> std::process::Output {
    let mut vipctl = std::process::Command::new("setpriv");
    vipctl
        .args(["--reuid=61000", "--regid=61000", &format!("--groups={groups}")])
        .arg(daemon.dir.join("vipctl"))
        .args([command, "--socket"])
        .arg(daemon.socket());
    tokio::task::spawn_blocking(move || vipctl.output()).await.unwrap().unwrap()
}

/// Only root can start programs as other users.
#[tokio::test]
async fn monitors_may_read_and_only_operators_may_change() {
    assert!(geteuid().is_root(), "this test needs root");
    let (monitors, operators) = (Some(61_001.into()), Some(61_002.into()));
    let daemon = Daemon::with("access", Access { monitors, operators });
    std::fs::set_permissions(&daemon.dir, std::fs::Permissions::from_mode(0o755)).unwrap();
    // Other users may have no access to the build directory.
    std::fs::copy(env!("CARGO_BIN_EXE_vipctl"), daemon.dir.join("vipctl")).unwrap();
    let rows = [
        ("61003", "status", false),
        ("61001", "status", true),
        ("61001", "reload", false),
        ("61001,61002", "status", true),
        ("61001,61002", "reload", true),
    ];
    for (groups, command, allowed) in rows {
        let output = vipctl_as(groups, &daemon, command).await;
        // `vipctl status` also fails if it reports a warning.
        let worked = output.status.success() || (command == "status" && !output.stdout.is_empty());
        assert_eq!(worked, allowed, "{groups} {command}: {output:?}");
    }
    assert_eq!(daemon.fake.reloads.load(Ordering::Relaxed), 1);
}

#[test]
fn keygen_gives_a_new_file_to_the_daemon_and_keeps_the_owner_of_an_old_one() {
    let dir = Dir::new("key-owner");
    let file = dir.path("secret");
    let keygen = |options: &[&str]| {
        let mut vipctl = std::process::Command::new(env!("CARGO_BIN_EXE_vipctl"));
        vipctl.arg("keygen").arg(&file).args(options).arg("--runtime-dir").arg(&dir.0);
        let output = vipctl.env_clear().output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let warning = keygen(&[]);
    let daemon = User::from_name("vipd").unwrap();
    assert_eq!(warning.contains("no user vipd"), daemon.is_none(), "{warning}");
    assert_eq!(file.metadata().unwrap().uid(), daemon.map_or(0, |user| user.uid.as_raw()));

    chown(&file, Some(65534), Some(65533)).expect("this test needs root");
    assert_eq!(keygen(&["--add"]), "");
    let about = file.metadata().unwrap();
    assert_eq!((about.uid(), about.gid()), (65534, 65533));
}
