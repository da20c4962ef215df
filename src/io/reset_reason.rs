//! Stores why vipd is about to reset this host, for the next boot to report.

use std::path::Path;
use std::{fs, io};

use super::{clock, durable, file};

/// The largest file that is read; vipd writes no larger one.
const MAX_SIZE: u64 = 4096;

fn boot() -> String {
    // Without a boot id, all boots look the same and nothing is reported. That is better than
    // reporting a reset that did not happen.
    clock::boot_id().unwrap_or_default()
}

/// Stores in `dir` when and why this host is about to be reset. It is on disk when this returns.
///
/// # Errors
/// The disk failed.
pub fn write(dir: &Path, when: &str, why: &str) -> io::Result<()> {
    let line = |text: &str| text.replace('\n', " ");
    let text = format!("{}\n{}\n{}\n", boot(), line(when), line(why));
    durable::replace(&dir.join("reset"), 0o600, text.as_bytes())
}

/// When and why an earlier boot of this host was reset by vipd, if it was. Removes the file.
pub fn take(dir: &Path) -> Option<(String, String)> {
    let path = dir.join("reset");
    let text = file::read_text(&path, MAX_SIZE).ok()?;
    let mut lines = text.lines();
    let (of, when, why) = (lines.next()?, lines.next()?, lines.next()?);
    if of == boot() {
        return None;
    }
    // If this fails, the reset is reported again, which is better than never.
    let _ = fs::remove_file(path);
    Some((when.to_owned(), why.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_boot_reports_the_reason_once() {
        let dir = std::env::temp_dir().join(format!("vipd-reset-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        assert_eq!(take(&dir), None);
        write(&dir, "today", "web: a\nproxy").unwrap();
        assert_eq!(take(&dir), None, "still the same boot");
        let text = fs::read_to_string(dir.join("reset")).unwrap();
        fs::write(dir.join("reset"), text.replace(&boot(), "another")).unwrap();
        assert_eq!(take(&dir), Some(("today".to_owned(), "web: a proxy".to_owned())));
        assert_eq!(take(&dir), None);
        fs::write(dir.join("reset"), "half").unwrap();
        assert_eq!(take(&dir), None);
        fs::remove_dir_all(&dir).unwrap();
    }
}
