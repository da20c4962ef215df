//! Which checks fail under keepalived, by its log. It writes a line whenever a result changes.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_linux::process::program;

use super::units::{KEEPALIVED, properties};

const LIMIT: Duration = Duration::from_secs(10);

/// The result of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Logged {
    Succeeded,
    Failed,
    TimedOut,
}

/// The last result of each script of keepalived.
#[derive(Debug, Default)]
pub(super) struct Verdicts(BTreeMap<String, Logged>);

impl Verdicts {
    /// Those of the keepalived that runs. Without its log, no script is known to fail.
    pub(super) async fn read() -> Self {
        let run = properties(KEEPALIVED, "InvocationID").await.unwrap_or_default();
        let of_run = format!("_SYSTEMD_INVOCATION_ID={}", run.get("InvocationID"));
        let argv = ["journalctl", "--no-pager", "--quiet", "--output=cat", "--lines=500", &of_run];
        Self::of_log(&program::run(&argv, LIMIT).await.unwrap_or_default())
    }

    pub(super) fn of_log(log: &str) -> Self {
        let mut all = Self::default();
        for line in log.lines() {
            let about = line.split_once("VRRP_Script(").and_then(|(_, rest)| rest.split_once(") "));
            let Some((name, result)) = about else { continue };

            let logged = match result.split(' ').next() {
                Some("succeeded") => Logged::Succeeded,
                Some("failed") => Logged::Failed,
                Some("timed_out") => Logged::TimedOut,
                _ => continue,
            };
            all.0.insert(name.to_owned(), logged);
        }
        all
    }

    /// How the script fails from which this check was imported. A script that differs between the
    /// hosts has become several checks, with a number after its name.
    pub(super) fn failure(&self, check: &str) -> Option<Logged> {
        let numbered = check.rsplit_once('-').filter(|(_, number)| number.parse::<u32>().is_ok());
        let script = self.0.get(check).or_else(|| self.0.get(numbered?.0));
        script.copied().filter(|logged| *logged != Logged::Succeeded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_about_each_script_counts() {
        let log = "VRRP_Script(a) failed (exited with status 1)\nVRRP_Script(b) succeeded\n\
                   Script `c` now returning 1\nVRRP_Script(a) succeeded\nVRRP_Script(b) timed_out\n\
                   VRRP_Script(b-3) succeeded\n";
        let verdicts = Verdicts::of_log(log);
        let found = ["a", "b", "b-2", "b-3", "c"].map(|check| verdicts.failure(check));
        let slow = Some(Logged::TimedOut);
        assert_eq!(found, [None, slow, slow, None, None]);
    }
}
