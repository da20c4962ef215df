//! Keeps the failures of proxies over a restart of the daemon or the host, one group per line in a
//! file that is always replaced as a whole.
//!
//! Each failure has two times. Within the same boot, the boot clock tells its age, even if the wall
//! clock was set. After a reboot only the wall clock can: if it was set back, the failure counts as
//! new and is forgotten later; if it was set forward, the failure is forgotten earlier.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::event::{MAX_FAILURES, ProxyFailures};
use vipd_formats::types::Instant;

use super::durable;
use super::stored::{self, Shape, StoredFile};

/// The file `failures`.
pub const FILE: StoredFile = StoredFile {
    name: "failures",
    shape: Shape::Lines { most: usize::MAX },
    check: stored::json::<Line>,
};

/// The file of failures.
#[derive(Clone, Debug)]
pub struct FailureFile {
    path: PathBuf,
}

/// A moment on both clocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The time on the boot clock.
    pub boot: Instant,
    /// The wall clock in milliseconds since 1970 (UTC).
    pub utc: u64,
    /// The id of the boot.
    pub id: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Line {
    group: String,
    last: Option<Box<str>>,
    /// The id of the boot in which the line was written.
    boot: String,
    /// The times of the failures in milliseconds: since 1970 (UTC), and on the boot clock.
    failures: Vec<(u64, i64)>,
    /// Somebody has stopped the proxy. That counts only in the same boot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    stopped: bool,
}

impl FailureFile {
    /// The file in directory `dir`.
    pub fn new(dir: &Path) -> Self {
        Self { path: FILE.path(dir) }
    }

    /// Reads the failures as of `now`.
    pub fn read(&self, now: &Moment) -> Vec<ProxyFailures> {
        let lines = stored::read_lines::<Line>(&self.path).unwrap_or_default();
        lines.into_iter().map(|line| line.failures(now)).collect()
    }

    /// Replaces all failures. They are on disk when this returns.
    ///
    /// # Errors
    /// The disk failed.
    pub fn write(&self, now: &Moment, all: &[ProxyFailures]) -> io::Result<()> {
        FILE.protect(&self.path)?;
        durable::replace_json(&self.path, all.iter().map(|failures| Line::of(now, failures)))
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn boot_millis(now: &Moment) -> i64 {
    i64::try_from(now.boot.nanos() / 1_000_000).unwrap_or(i64::MAX)
}

impl Line {
    fn of(now: &Moment, failures: &ProxyFailures) -> Self {
        let at = |ago: &Duration| {
            let ago = millis(*ago);
            // Negative if the failure was before this boot.
            let boot = boot_millis(now).saturating_sub_unsigned(ago);
            (now.utc.saturating_sub(ago), boot)
        };
        let ProxyFailures { group, ago, last, is_stopped } = failures;
        let failures = ago.iter().map(at).collect();
        Self {
            group: group.clone(),
            last: last.clone(),
            boot: now.id.clone(),
            failures,
            stopped: *is_stopped,
        }
    }

    fn failures(self, now: &Moment) -> ProxyFailures {
        let ago = |(utc, boot): &(u64, i64)| {
            let since = boot_millis(now).saturating_sub(*boot);
            let millis = match u64::try_from(since) {
                Ok(since) if self.boot == now.id => since,
                _ => now.utc.saturating_sub(*utc),
            };
            Duration::from_millis(millis)
        };
        let ago = self.failures.iter().take(MAX_FAILURES).map(ago).collect();
        let is_stopped = self.stopped && self.boot == now.id;
        ProxyFailures { group: self.group, ago, last: self.last, is_stopped }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    fn moment(boot: u64, utc: u64, id: &str) -> Moment {
        Moment { boot: Instant::from_nanos(boot * 1_000_000_000), utc: utc * 1000, id: id.into() }
    }

    fn failures(ago: &[Duration]) -> Vec<ProxyFailures> {
        let last = Some("killed by signal 9".into());
        vec![ProxyFailures { group: "web".to_owned(), ago: ago.to_vec(), last, is_stopped: false }]
    }

    fn file(name: &str) -> (PathBuf, FailureFile) {
        let dir = std::env::temp_dir().join(format!("vipd-{name}-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        (dir.clone(), FailureFile::new(&dir))
    }

    #[test]
    fn a_stop_ends_with_the_boot() {
        let (dir, file) = file("stop");
        let stop = ProxyFailures { is_stopped: true, ..ProxyFailures::default() };
        file.write(&moment(100, 100, "a"), &[stop]).unwrap();

        assert!(file.read(&moment(160, 160, "a"))[0].is_stopped);
        assert!(!file.read(&moment(5, 160, "b"))[0].is_stopped);
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn failures_age_by_the_boot_clock_and_after_a_boot_by_the_wall_clock() {
        let (dir, file) = file("failures");
        assert_eq!(file.read(&moment(1, 1, "a")), []);
        file.write(&moment(100, 1_000_000, "a"), &failures(&[MINUTE, Duration::ZERO])).unwrap();
        let rows = [
            // One minute later, with the wall clock unchanged, set forward and set back.
            (moment(160, 1_000_060, "a"), [2 * MINUTE, MINUTE]),
            (moment(160, 9_000_000, "a"), [2 * MINUTE, MINUTE]),
            (moment(160, 3, "a"), [2 * MINUTE, MINUTE]),
            // After a reboot, and after a reboot with the wall clock set back.
            (moment(5, 1_000_060, "b"), [2 * MINUTE, MINUTE]),
            (moment(5, 3, "b"), [Duration::ZERO, Duration::ZERO]),
        ];
        for (now, ago) in rows {
            assert_eq!(file.read(&now), failures(&ago), "{now:?}");
        }
        // A failure from before this boot.
        file.write(&moment(5, 1_000_060, "b"), &failures(&[2 * MINUTE])).unwrap();
        assert_eq!(file.read(&moment(65, 7, "b")), failures(&[3 * MINUTE]));
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn damaged_lines_are_skipped_and_a_full_disk_changes_nothing() {
        let (dir, file) = file("failures-broken");
        let now = moment(100, 1_000_000, "a");
        file.write(&now, &failures(&[MINUTE])).unwrap();
        let mut bytes = fs::read(dir.join("failures")).unwrap();
        bytes.extend(b"{\"group\":nonsense\n");
        fs::write(dir.join("failures"), &bytes).unwrap();
        assert_eq!(file.read(&now), failures(&[MINUTE]));
        fs::create_dir_all(dir.join("failures.new/full")).unwrap();
        assert!(file.write(&now, &[]).is_err());
        assert_eq!(file.read(&now), failures(&[MINUTE]));
        fs::remove_dir_all(&dir).unwrap();
    }
}
