//! Stores why vipd is about to reset this host, for the next boot to report.

use std::path::Path;
use std::{fs, io};

use crate::system::{clock, file};

use super::durable;
use super::stored::{self, Shape, StoredFile};

/// The file `reset`: three lines with the boot, the time and the reason.
pub const FILE: StoredFile = StoredFile {
    name: "reset",
    shape: Shape::Whole,
    check: |bytes| stored::text(bytes, |text| fields(text).is_some()),
};

fn fields(text: &str) -> Option<[&str; 3]> {
    text.strip_suffix('\n')?.split('\n').collect::<Vec<_>>().try_into().ok()
}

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
    let path = FILE.path(dir);
    FILE.protect(&path)?;
    durable::replace(&path, 0o600, text.as_bytes())
}

/// When and why an earlier boot of this host was reset by vipd, if it was. Removes the file.
pub fn take(dir: &Path) -> Option<(String, String)> {
    let path = FILE.path(dir);
    let text = file::read_text(&path, file::STATE).ok()?;
    let [of, when, why] = fields(&text)?;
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
