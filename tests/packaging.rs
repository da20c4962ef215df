//! The scripts that the Debian package runs, with a fake systemd in another root directory.

use std::fs;
use std::process::Command;

use crate::scratch::{Dir, mode};

/// Runs a script of the package, and returns its output and the calls of systemctl.
fn run(dir: &Dir, script: &str, arguments: &[&str]) -> (String, String) {
    let _ = fs::remove_file(dir.path("calls"));
    let output = Command::new("sh")
        .arg(format!("{}/packaging/{script}", env!("CARGO_MANIFEST_DIR")))
        .args(arguments)
        .env("DPKG_ROOT", &dir.0)
        .env("PATH", format!("{}:/usr/bin:/bin", dir.path("bin").display()))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let calls = fs::read_to_string(dir.path("calls")).unwrap_or_default();
    (String::from_utf8(output.stdout).unwrap(), calls)
}

#[test]
fn a_package_that_is_installed_again_enables_the_same_services() {
    let dir = Dir::new("packaging");
    for path in ["bin", "run/systemd/system"] {
        fs::create_dir_all(dir.path(path)).unwrap();
    }
    // vipd is enabled and the witness is not. Neither runs.
    let systemctl = format!(
        "#!/bin/sh\necho \"$*\" >>{}\ncase \"$*\" in\n*is-active*|*is-enabled*witness*) exit 1 ;;\nesac\n",
        dir.path("calls").display()
    );
    for (name, text) in [
        ("systemctl", systemctl.as_str()),
        ("systemd-sysusers", "#!/bin/sh\n"),
        ("deb-systemd-invoke", "#!/bin/sh\n"),
        ("vipd", "#!/bin/sh\n"),
        ("mountpoint", "#!/bin/sh\nexit 1\n"),
    ] {
        mode(&dir.write(&format!("bin/{name}"), text), 0o755);
    }
    run(&dir, "prerm", &["remove"]);
    let (text, calls) = run(&dir, "postinst", &["configure", "0.1.0"]);
    assert!(text.contains("run 'systemctl start vipd.service'"), "{text}");
    let enabled = |calls: &str| calls.lines().filter(|call| call.contains(" enable ")).count();
    assert!(calls.contains("enable vipd.service") && enabled(&calls) == 1, "{calls}");
    let (text, calls) = run(&dir, "postinst", &["configure", "0.1.0"]);
    assert_eq!((text.as_str(), enabled(&calls)), ("", 0), "an upgrade changes nothing");
}

/// Unlike a boot, `modprobe` without `-b` loads a driver that is blacklisted.
#[test]
fn the_drop_in_for_a_watchdog_loads_its_driver() {
    let dir = Dir::new("watchdog-driver");
    mode(&dir.write("modprobe", "#!/bin/sh\necho \"$*\"\n"), 0o755);
    dir.write("watchdog.conf", "# not softdog\n\niTCO_wdt\n");
    let mut lines = include_str!("../systemd/vipd-watchdog.conf").lines();
    let command = lines.find_map(|line| line.strip_prefix("ExecStartPre=-+")).unwrap();
    let output = Command::new("sh")
        .args(["-c", &command.replace("/etc/modules-load.d", dir.0.to_str().unwrap())])
        .env("PATH", format!("{}:/usr/bin:/bin", dir.0.display()))
        .output()
        .unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "-a iTCO_wdt\n");
}

#[test]
fn a_program_that_needs_a_newer_glibc_is_not_packed() {
    let dir = Dir::new("glibc");
    let judge = |versions: &[&str]| {
        let lines = versions.iter().map(|v| format!("echo '  0x10: Name: {v}  Flags: none'\n"));
        mode(
            &dir.write("readelf", &format!("#!/bin/sh\n{}", lines.collect::<Vec<_>>().concat())),
            0o755,
        );
        let output = Command::new(format!("{}/scripts/glibc.sh", env!("CARGO_MANIFEST_DIR")))
            .arg("vipd")
            .env("PATH", format!("{}:/usr/bin:/bin", dir.0.display()))
            .output()
            .unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    assert_eq!(
        judge(&["GLIBC_2.9", "GLIBC_2.28", "GLIBC_2.2.5", "GCC_4.2.0"]),
        (true, String::new())
    );
    for newer in ["2.34", "2.100", "ABI_DT_RELR"] {
        let (is_good, why) = judge(&[&format!("GLIBC_{newer}"), "GLIBC_2.9"]);
        assert!(!is_good && why.contains(&format!("needs glibc {newer}")), "{why}");
    }
}
