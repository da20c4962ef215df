//! Keeps the decisions of operators over a reboot, one per line in a file that is always replaced
//! as a whole.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{durable, file};
use crate::core::decisions::{Decision, MAX_DECISIONS};

/// The file of decisions.
#[derive(Clone, Debug)]
pub struct DecisionFile {
    path: PathBuf,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Line {
    /// When the decision ends, in milliseconds since 1970 (UTC).
    until: Option<u64>,
    #[serde(flatten)]
    decision: Decision,
}

impl DecisionFile {
    /// The file in directory `dir`.
    pub fn new(dir: &Path) -> Self {
        Self { path: dir.join("decisions") }
    }

    /// Reads the decisions as of `now`, in milliseconds since 1970 (UTC). Also returns what is
    /// wrong with the file, if anything: damaged lines are skipped, and a copy of the file is kept.
    pub fn read(&self, now: u64) -> (Vec<Decision>, Option<String>) {
        let (good, bad) = match durable::read_lines::<Line>(&self.path) {
            Ok(read) => read,
            Err(error) => return (Vec::new(), Some(format!("{}: {error}", self.path.display()))),
        };
        let trouble = (bad > 0 || good.len() > MAX_DECISIONS).then(|| {
            // Only for inspection, so a failure does not matter.
            let _ = fs::copy(&self.path, self.path.with_extension("bad"));
            format!(
                "{}: {bad} of {} lines are damaged and were skipped",
                self.path.display(),
                good.len() + bad
            )
        });
        (good.into_iter().take(MAX_DECISIONS).map(|line| line.decision(now)).collect(), trouble)
    }

    /// Replaces all decisions. They are on disk when this returns. An old file that cannot be read
    /// is kept for inspection.
    ///
    /// # Errors
    /// The disk failed.
    pub fn write(&self, now: u64, all: &[Decision]) -> io::Result<()> {
        let lines = all.iter().map(|decision| {
            let left =
                decision.left.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
            let until = left.map(|left| now.saturating_add(left));
            Line { until, decision: decision.clone() }
        });
        if file::open(&self.path).is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
            let _ = fs::rename(&self.path, self.path.with_extension("bad"));
        }
        durable::replace_json(&self.path, lines)
    }
}

impl Line {
    /// Time also passes while the host is off. A clock that was set back adds no time.
    fn decision(self, now: u64) -> Decision {
        let left = self.until.map(|until| Duration::from_millis(until.saturating_sub(now)));
        let left = left.or(self.decision.left).min(self.decision.left);
        Decision { left, ..self.decision }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::decisions::{About, Text};
    use crate::types::VoterIx;

    const HOUR: Duration = Duration::from_hours(1);

    fn decision(about: About, left: Option<Duration>) -> Decision {
        let (by, why) = (Text::new("root on hap1"), Text::new("a\ndisk"));
        Decision { about, on: true, version: 7, origin: VoterIx(1), at: 5, left, by, why }
    }

    fn dir(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("vipd-{name}-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        dir
    }

    #[test]
    fn decisions_are_read_again_with_less_time_left() {
        let dir = dir("decisions");
        let file = DecisionFile::new(&dir);
        assert_eq!(file.read(0), (Vec::new(), None));
        let ban = About::ban("web", "hap2");
        let all = [decision(About::standby("hap1"), None), decision(ban.clone(), Some(HOUR))];
        file.write(1_000_000, &all).unwrap();
        let later = [all[0].clone(), decision(ban.clone(), Some(HOUR / 4))];
        assert_eq!(file.read(1_000_000 + 2_700_000), (later.to_vec(), None));
        let over = [all[0].clone(), decision(ban, Some(Duration::ZERO))];
        assert_eq!(file.read(1_000_000_000).0, over);
        assert_eq!(file.read(0).0, all, "a clock that was set back adds nothing");
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn damaged_lines_are_reported_and_the_others_are_used() {
        let dir = dir("decisions-broken");
        let file = DecisionFile::new(&dir);
        let all = [decision(About::standby("hap1"), None)];
        file.write(0, &all).unwrap();
        let mut bytes = fs::read(dir.join("decisions")).unwrap();
        bytes.extend(b"{\"until\":nonsense");
        fs::write(dir.join("decisions"), &bytes).unwrap();
        let (read, trouble) = file.read(0);
        assert_eq!(read, all);
        assert!(trouble.unwrap().contains("1 of 2 lines"));
        assert_eq!(fs::read(dir.join("decisions.bad")).unwrap(), bytes);
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn an_unreadable_file_is_kept_when_it_is_replaced() {
        let dir = dir("decisions-unreadable");
        let file = DecisionFile::new(&dir);
        // Root may read every file, so a directory stands for a file of another user.
        fs::create_dir_all(dir.join("decisions/old")).unwrap();
        assert!(file.read(0).1.is_some());
        let all = [decision(About::standby("hap1"), None)];
        file.write(0, &all).unwrap();
        assert_eq!(file.read(0), (all.to_vec(), None));
        assert!(dir.join("decisions.bad/old").exists());
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_full_disk_is_an_error_and_leaves_the_old_file() {
        let dir = dir("decisions-full");
        let file = DecisionFile::new(&dir);
        let all = [decision(About::standby("hap1"), None)];
        file.write(0, &all).unwrap();
        fs::create_dir_all(dir.join("decisions.new/full")).unwrap();
        assert!(file.write(0, &[]).is_err());
        assert_eq!(file.read(0), (all.to_vec(), None));
        fs::remove_dir_all(&dir).unwrap();
    }
}
