//! Reads the files of nginx, with those that they include in their places.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use glob::{MatchOptions, Pattern};
use vipd_formats::wire::nginx::{self, BadLine, Statement};

use crate::system::file;
use crate::system::reason::reason;

/// How many files and entries of directories are looked at. A file counts each time it is included.
const MAX_FILES: usize = 100_000;
/// The size of one file, and of all together.
const MAX_FILE_SIZE: u64 = 4 << 20;
const MAX_SIZE: usize = 64 << 20;
const MAX_DEPTH: u8 = 8;

/// What a reading has found out about the files themselves.
#[derive(Default)]
pub(super) struct Reading {
    /// The file, link or directory that has changed last, and when, since the epoch.
    pub(super) newest: (Duration, PathBuf),
    /// All files, links and directories whose times were taken.
    pub(super) paths: BTreeSet<PathBuf>,
    /// Why the first file was left out, in words.
    pub(super) problem: Option<String>,
}

/// The words of all statements, from the files that can be read.
pub fn statements(main: &Path) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    read(main, |_| true, &mut |_, words| all.push(words.to_vec()));
    all
}

/// Gives `visit` the names of the blocks around each statement, and its words. Follows an `include`
/// only in the blocks that `follows` accepts.
pub(super) fn read(
    main: &Path,
    follows: fn(&[String]) -> bool,
    visit: &mut dyn FnMut(&[String], &[String]),
) -> Reading {
    let mut reader = Reader {
        main,
        follows,
        visit,
        blocks: Vec::new(),
        files: 0,
        size: 0,
        followed: BTreeSet::new(),
        reading: Reading::default(),
    };
    let read = reader.add(main, 0);
    reader.note_problem(main, read);
    reader.reading
}

struct Reader<'a> {
    main: &'a Path,
    follows: fn(&[String]) -> bool,
    visit: &'a mut dyn FnMut(&[String], &[String]),
    blocks: Vec<String>,
    files: usize,
    size: usize,
    /// The paths that were searched for symbolic links.
    followed: BTreeSet<PathBuf>,
    reading: Reading,
}

impl Reader<'_> {
    fn add(&mut self, path: &Path, depth: u8) -> io::Result<()> {
        self.count()?;
        if depth > MAX_DEPTH {
            return Err(io::Error::other("the files include each other too deeply"));
        }

        let bytes = file::read(path, MAX_FILE_SIZE)?;
        self.size += bytes.len();
        // A change during the reading counts, too.
        self.note_change(path)?;
        let statements = nginx::statements(&String::from_utf8_lossy(&bytes))
            .map_err(|BadLine(line)| io::Error::other(format!("line {line} is not understood")))?;

        for statement in statements {
            match statement {
                Statement::Directive(words) => match words.as_slice() {
                    [name, pattern] if name == "include" => self.include(pattern, depth + 1),
                    _ => (self.visit)(&self.blocks, &words),
                },
                Statement::Open(words) => {
                    (self.visit)(&self.blocks, &words);
                    self.blocks.extend(words.into_iter().next());
                }
                Statement::Close => drop(self.blocks.pop()),
            }
        }
        Ok(())
    }

    fn include(&mut self, pattern: &str, depth: u8) {
        if !(self.follows)(&self.blocks) {
            return;
        }

        let pattern = self.main.parent().unwrap_or(self.main).join(pattern);
        let included = self.expand(&pattern).map(|paths| {
            for path in paths {
                let added = self.add(&path, depth);
                self.note_problem(&path, added);
            }
        });
        self.note_problem(&pattern, included);
    }

    /// The paths that match, in their order. A directory that decides about them counts as a file.
    fn expand(&mut self, pattern: &Path) -> io::Result<Vec<PathBuf>> {
        let has_wildcard = |text: &str| text.contains(['*', '?', '[']);
        if !has_wildcard(&pattern.to_string_lossy()) {
            return Ok(vec![pattern.to_owned()]);
        }

        let mut paths = vec![PathBuf::new()];
        for part in pattern.iter().map(|part| part.to_string_lossy()) {
            for dir in std::mem::take(&mut paths) {
                self.count()?;
                if has_wildcard(&part) {
                    paths.extend(self.matches(&dir, &part)?);
                    continue;
                }

                let path = dir.join(&*part);
                if path.try_exists().or_else(absent)? {
                    paths.push(path);
                } else {
                    // It may have been removed.
                    self.note_links(&path);
                    self.note_change(&dir)?;
                }
            }
        }
        Ok(paths)
    }

    fn matches(&mut self, dir: &Path, part: &str) -> io::Result<Vec<PathBuf>> {
        let options = MatchOptions { require_literal_leading_dot: true, ..MatchOptions::new() };
        let pattern = Pattern::new(&part.replace("**", "*").replace("[^", "[!"))
            .map_err(|_| io::Error::other("the pattern is not understood"))?;
        let entries = match fs::read_dir(dir) {
            Ok(entries) => entries,
            Err(error) => return absent(error),
        };

        let mut paths = Vec::new();
        for entry in entries {
            self.count()?;
            let name = entry?.file_name();
            if pattern.matches_with(&name.to_string_lossy(), options) {
                paths.push(dir.join(name));
            }
        }
        self.note_change(dir)?;
        paths.sort();
        Ok(paths)
    }

    fn count(&mut self) -> io::Result<()> {
        self.files += 1;
        if self.files > MAX_FILES || self.size > MAX_SIZE {
            return Err(io::Error::other("nginx has too many files, or too large ones"));
        }
        Ok(())
    }

    fn note_change(&mut self, path: &Path) -> io::Result<()> {
        self.note_time(path, &fs::metadata(path)?);
        self.note_links(path);
        Ok(())
    }

    /// A link that leads elsewhere is a new link, wherever it stands in the path.
    fn note_links(&mut self, path: &Path) {
        for step in path.ancestors() {
            if !self.followed.insert(step.to_owned()) {
                return;
            }
            if let (Ok(target), Some(dir)) = (fs::read_link(step), step.parent())
                && let (Ok(link), true) = (fs::symlink_metadata(step), self.count().is_ok())
            {
                self.note_time(step, &link);
                // Only a loop of links has no end.
                if fs::metadata(step).err().and_then(|e| e.raw_os_error()) != Some(libc::ELOOP) {
                    self.note_links(&dir.join(target));
                }
            }
        }
    }

    fn note_time(&mut self, path: &Path, metadata: &Metadata) {
        self.reading.paths.insert(path.to_owned());
        let time = changed_at(metadata);
        if time > self.reading.newest.0 {
            self.reading.newest = (time, path.to_owned());
        }
    }

    fn note_problem(&mut self, path: &Path, result: io::Result<()>) {
        if let (Err(error), None) = (result, &self.reading.problem) {
            let why = reason(&error);
            self.reading.problem = Some(format!("vipd cannot read {}: {why}", path.display()));
        }
    }
}

/// The time of the inode, because `mv`, `cp -p` and `rsync` keep that of the content.
fn changed_at(metadata: &Metadata) -> Duration {
    Duration::from_secs(metadata.ctime().try_into().unwrap_or(0))
        + Duration::from_nanos(metadata.ctime_nsec().try_into().unwrap_or(0))
}

/// Whether a file, or the link to it, has changed or gone since `start`.
pub(super) fn has_changed(path: &Path, start: Duration) -> bool {
    let is_old = |metadata: Metadata| changed_at(&metadata) <= start;
    let is_link_to_new_file = |own: &Metadata| {
        own.is_symlink()
            && fs::metadata(path).is_ok_and(|target| target.is_file() && !is_old(target))
    };
    !fs::symlink_metadata(path).is_ok_and(|own| !is_link_to_new_file(&own) && is_old(own))
}

/// Nothing, if the error says that a path does not exist.
fn absent<T: Default>(error: io::Error) -> io::Result<T> {
    let is_absent = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    if is_absent { Ok(T::default()) } else { Err(error) }
}
