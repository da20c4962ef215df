//! Keeps the decisions of operators over a reboot, one per line in a file that is always replaced
//! as a whole.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::event::decisions::{Decision, MAX_DECISIONS};

use super::durable;
use super::stored::{self, Shape, StoredFile};

/// The file `decisions`.
pub const FILE: StoredFile = StoredFile {
    name: "decisions",
    shape: Shape::Lines { most: MAX_DECISIONS },
    check: stored::json::<Line>,
};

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
        Self { path: FILE.path(dir) }
    }

    /// Reads the decisions as of `now`, in milliseconds since 1970 (UTC).
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(&self, now: u64) -> io::Result<Vec<Decision>> {
        let lines = stored::read_lines::<Line>(&self.path)?;
        Ok(lines.into_iter().take(MAX_DECISIONS).map(|line| line.decision(now)).collect())
    }

    /// Replaces all decisions. They are on disk when this returns.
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
        FILE.protect(&self.path)?;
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
    use std::fs;

    use super::*;
    use vipd_data::event::decisions::{About, Text};
    use vipd_formats::types::VoterIx;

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
        assert_eq!(file.read(0).unwrap(), []);
        let ban = About::ban("web", "hap2");
        let all = [decision(About::standby("hap1"), None), decision(ban.clone(), Some(HOUR))];
        file.write(1_000_000, &all).unwrap();
        let later = [all[0].clone(), decision(ban.clone(), Some(HOUR / 4))];
        assert_eq!(file.read(1_000_000 + 2_700_000).unwrap(), later);
        let over = [all[0].clone(), decision(ban, Some(Duration::ZERO))];
        assert_eq!(file.read(1_000_000_000).unwrap(), over);
        assert_eq!(file.read(0).unwrap(), all, "a clock that was set back adds nothing");
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn damaged_lines_are_kept_and_the_others_are_used() {
        let dir = dir("decisions-broken");
        let file = DecisionFile::new(&dir);
        let all = [decision(About::standby("hap1"), None)];
        file.write(0, &all).unwrap();
        let mut bytes = fs::read(dir.join("decisions")).unwrap();
        bytes.extend(b"{\"until\":nonsense");
        fs::write(dir.join("decisions"), &bytes).unwrap();
        assert_eq!(file.read(0).unwrap(), all);
        file.write(0, &all).unwrap();
        assert_eq!(fs::read(dir.join("decisions.bad")).unwrap(), bytes);
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn an_unreadable_file_is_kept_when_it_is_replaced() {
        let dir = dir("decisions-unreadable");
        let file = DecisionFile::new(&dir);
        // Root may read every file, so a directory stands for a file of another user.
        fs::create_dir_all(dir.join("decisions/old")).unwrap();
        assert!(file.read(0).is_err());
        let all = [decision(About::standby("hap1"), None)];
        file.write(0, &all).unwrap();
        assert_eq!(file.read(0).unwrap(), all);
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
        assert_eq!(file.read(0).unwrap(), all);
        fs::remove_dir_all(&dir).unwrap();
    }
}
