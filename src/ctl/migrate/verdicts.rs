//! Which checks fail under keepalived, by its log. It writes a line whenever a result changes.

use std::collections::BTreeSet;
use std::time::Duration;

use vipd_linux::process::program;

use super::units::{KEEPALIVED, systemctl};

const LIMIT: Duration = Duration::from_secs(10);

/// The names of the scripts that fail for the keepalived that runs. Without its log, none is known to.
pub(super) async fn failing_scripts() -> BTreeSet<String> {
    let run = systemctl(&["show", "--property=InvocationID", "--value", KEEPALIVED]).await;
    let of_run = format!("_SYSTEMD_INVOCATION_ID={}", run.unwrap_or_default().trim());
    let argv = ["journalctl", "--no-pager", "--quiet", "--output=cat", "--lines=500", &of_run];
    failing_in(&program::run(&argv, LIMIT).await.unwrap_or_default())
}

fn failing_in(log: &str) -> BTreeSet<String> {
    let mut failing = BTreeSet::new();
    for line in log.lines() {
        let about_script = line.split_once("VRRP_Script(").and_then(|(_, s)| s.split_once(") "));
        let Some((name, result)) = about_script else { continue };

        if result.starts_with("failed") || result.starts_with("timed_out") {
            failing.insert(name.to_owned());
        } else if result.starts_with("succeeded") {
            failing.remove(name);
        }
    }
    failing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_about_each_script_counts() {
        let log = "VRRP_Script(a) failed (exited with status 1)\nVRRP_Script(b) succeeded\n\
                   Script `c` now returning 1\nVRRP_Script(a) succeeded\nVRRP_Script(b) timed_out\n";
        assert_eq!(Vec::from_iter(failing_in(log)), ["b"]);
    }
}
