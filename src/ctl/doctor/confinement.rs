//! Finds out from the logs whether a security module of the kernel has denied vipd something.

use std::time::Duration;

use vipd_data::finding::Verdict;
use vipd_linux::process::program;

use crate::preflight::Diagnosis;

const LIMIT: Duration = Duration::from_secs(10);
/// Each has a file that begins with this letter while it is active.
const MODULES: [(&str, char); 2] =
    [("/sys/fs/selinux/enforce", '1'), ("/sys/module/apparmor/parameters/enabled", 'Y')];
/// Where auditd runs, the journal may not get the denials.
const LOGS: [&[&str]; 2] = [
    &[
        "journalctl",
        "--boot",
        "--lines=5000",
        "--output=cat",
        "_TRANSPORT=audit",
        "_TRANSPORT=kernel",
    ],
    &["ausearch", "--input-logs", "--raw", "--start", "boot", "--message", "AVC,USER_AVC"],
];

/// The last denial since the boot. Only root can read the logs.
pub(crate) async fn last_denial() -> Option<Diagnosis> {
    let is_active = |(path, on): &(&str, char)| {
        std::fs::read_to_string(path).is_ok_and(|text| text.starts_with(*on))
    };
    if !MODULES.iter().any(is_active) {
        return None;
    }

    for command in LOGS {
        let log = program::run(command, LIMIT).await.unwrap_or_default();
        if let Some(found) = log.lines().rev().find_map(denial) {
            return Some(found);
        }
    }
    None
}

fn denial(line: &str) -> Option<Diagnosis> {
    if !line.contains("vipd") {
        return None;
    }
    let (module, fix) = if line.contains("apparmor=\"DENIED\"") {
        ("AppArmor", "allow that in the named profile, for example with `aa-logprof`")
    } else if line.contains("avc:") && line.contains("permissive=0") {
        (
            "SELinux",
            "correct the label of the named file with `restorecon`, or allow it with `audit2allow`",
        )
    } else {
        return None;
    };

    let line = line.replace(char::is_control, " ");
    let text = format!("{module} has denied vipd something, which may be the cause: {line}");
    Some(Diagnosis::new("confinement", Verdict::Warning, text).fix(fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_enforced_denial_that_concerns_vipd_is_named() {
        for (line, expected) in [
            ("avc:  denied  { mounton } path=\"/run/vipd-bpf\" permissive=0", Some("SELinux")),
            ("avc:  denied  { mounton } path=\"/run/vipd-bpf\" permissive=1", None),
            ("avc:  denied  { read } comm=\"sshd\" permissive=0", None),
            ("apparmor=\"DENIED\" operation=\"capable\" comm=\"vipd\"", Some("AppArmor")),
        ] {
            let found = denial(line);
            assert_eq!(found.as_ref().and_then(|one| one.text.split(' ').next()), expected);
        }
    }
}
