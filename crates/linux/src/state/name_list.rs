//! A list of names that the next run of the daemon in the same boot relies on.
//!
//! An outdated list could let two hosts serve. So the file names its boot and its own
//! [identity](durable::identity), and is emptied once it is replaced: a copy or a link that is
//! put back counts as empty.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use crate::system::file;

use super::durable;

/// The largest file that is read.
const MAX_FILE: u64 = 1 << 20;

/// The file.
#[derive(Clone, Debug)]
pub struct NameList {
    path: PathBuf,
    /// Identifies the boot.
    boot: u128,
}

impl NameList {
    /// The file at `path`. Entries of another boot are ignored.
    pub fn new(path: PathBuf, boot: u128) -> Self {
        Self { path, boot }
    }

    /// Entries are of this boot from now on.
    pub fn set_boot(&mut self, boot: u128) {
        self.boot = boot;
    }

    /// The names that an earlier run of this boot stored.
    pub fn read(&self) -> Vec<String> {
        let text = file::read_text(&self.path, MAX_FILE).unwrap_or_default();
        let head =
            file::open(&self.path).and_then(|file| Ok(self.head(&durable::identity(&file)?)));
        let mut lines = text.lines();
        let is_valid = head.is_ok_and(|head| lines.next() == Some(&head));
        lines.filter(|_| is_valid).map(str::to_owned).collect()
    }

    fn head(&self, identity: &str) -> String {
        format!("{:032x} {identity}", self.boot)
    }

    /// Stores the names. If that fails, the next run finds none.
    ///
    /// # Errors
    /// The old file is still there.
    pub fn write(&self, names: &[&str]) -> io::Result<()> {
        let flags = libc::O_NONBLOCK | libc::O_NOFOLLOW;
        let old = File::options().write(true).custom_flags(flags).open(&self.path);
        let replaced = self.replace(names);
        // Not earlier: a run that is killed meanwhile must leave the old list or the new one.
        let _ = old.and_then(|old| old.set_len(0));
        replaced
    }

    fn replace(&self, names: &[&str]) -> io::Result<()> {
        if names.is_empty() {
            return file::remove(&self.path);
        }
        let text = |identity: &str| format!("{}\n{}\n", self.head(identity), names.join("\n"));
        let written = durable::replace_unsynced(&self.path, |id| text(id).into_bytes());
        written.or_else(|_| file::remove(&self.path))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn list(name: &str) -> (PathBuf, NameList) {
        let path = std::env::temp_dir().join(format!("vipd-{name}-{}", std::process::id()));
        (path.clone(), NameList::new(path, 7))
    }

    #[test]
    fn names_of_another_boot_are_ignored() {
        let (path, list) = list("names");
        assert_eq!(list.read(), [""; 0]);
        list.write(&["hap2", "hap3"]).unwrap();
        assert_eq!(list.read(), ["hap2", "hap3"]);
        assert_eq!(NameList::new(path.clone(), 8).read(), [""; 0]);
        list.write(&[]).unwrap();
        assert!(!path.exists());
    }

    /// What another thread sees at any moment is what the next run finds after a kill at that moment.
    #[test]
    fn a_list_is_never_empty_while_it_is_replaced() {
        let (path, list) = list("replaced-names");
        list.write(&["hap2"]).unwrap();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| (0..2000).for_each(|_| list.write(&["hap2"]).unwrap()));
            while !writer.is_finished() {
                let file = File::open(&path).unwrap();
                let is_empty = file.metadata().unwrap().len() == 0;
                let is_current = file.metadata().unwrap().nlink() > 0;
                assert!(!(is_empty && is_current));
            }
        });
        list.write(&[]).unwrap();
    }

    #[test]
    fn an_old_list_that_is_put_back_counts_as_empty() {
        let (path, list) = list("old-names");
        let backup = path.with_extension("backup");
        for is_link in [false, true] {
            list.write(&["hap2", "hap3"]).unwrap();
            if is_link {
                fs::hard_link(&path, &backup).unwrap();
            } else {
                fs::copy(&path, &backup).unwrap();
            }
            list.write(&["hap2"]).unwrap();
            fs::copy(&backup, &path).unwrap();
            assert_eq!(list.read(), [""; 0], "written in place; link: {is_link}");
            fs::rename(&backup, &path).unwrap();
            assert_eq!(list.read(), [""; 0], "moved back; link: {is_link}");
        }
        list.write(&[]).unwrap();
    }
}
