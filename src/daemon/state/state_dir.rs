//! Examines all files of a state directory at the start, and reports those that vipd could not use.
//! [`stored`] keeps them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind::{NotFound, PermissionDenied};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use vipd_data::event::leased::Leased;
use vipd_data::message::{Purpose, Stored, Unused};
use vipd_data::status::{Condition, Note, Severity};
use vipd_formats::config;
use vipd_linux::state::stored::{
    self, Flaw, Found, Shape, StoredFile, conversion, copies, directory,
};
use vipd_linux::state::{
    decisions, failures, history, lease_trace, membership, power, reset_reason,
};
use vipd_linux::system::clock;
use vipd_linux::{fence, lock};
use vipd_operations::rollout::file::Applied;

use crate::setup::options::REMOVED_FILE;

/// The pause between two looks for copies.
const INTERVAL: Duration = Duration::from_secs(5);
/// For how many seconds a copy is mentioned that needs no attention.
const MENTIONED: i64 = 24 * 60 * 60;

pub(crate) const LEASED: StoredFile =
    StoredFile { name: "leased", shape: Shape::Whole, check: stored::json::<Leased> };
pub(crate) const APPLIED: StoredFile =
    StoredFile { name: "applied", shape: Shape::Whole, check: stored::json::<Applied> };
pub(crate) const APPLYING: StoredFile = StoredFile { name: "applying", ..APPLIED };
/// A witness runs with the configuration in it.
pub(crate) const APPLIED_ON_WITNESS: StoredFile = StoredFile {
    check: |bytes| match stored::parse::<Applied>(bytes) {
        Ok(applied) => config::parse(&applied.text).is_err().then_some(Flaw::Damaged),
        Err(flaw) => Some(flaw),
    },
    ..APPLIED
};
/// The name of this node, once an applied file has removed it.
pub(crate) const REMOVED: StoredFile = StoredFile {
    name: REMOVED_FILE,
    shape: Shape::Whole,
    check: |bytes| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        stored::text(bytes, |name| !name.is_empty() && name.chars().all(is_allowed))
    },
};

/// The name of the node that ran last.
pub(crate) const NODE_NAME: StoredFile = StoredFile { name: "node", ..REMOVED };

/// The files of a node.
pub const NODE: &[(StoredFile, Purpose)] = &[
    (directory::MARKER, Purpose::Format),
    (conversion::CONFIRMED, Purpose::Record),
    (membership::RECORD, Purpose::Record),
    (membership::VOTER, Purpose::Voter),
    (membership::RESERVE, Purpose::Nothing),
    (decisions::FILE, Purpose::Decisions),
    (history::EVENTS_FILE, Purpose::Events),
    (history::FENCING_FILE, Purpose::Fencing),
    (power::FILE, Purpose::Power),
    (fence::times::FILE, Purpose::FenceTimes),
    (failures::FILE, Purpose::Failures),
    (LEASED, Purpose::Leased),
    (APPLIED, Purpose::Applied),
    (APPLYING, Purpose::Applying),
    (super::replaced_files::FILE, Purpose::Replaced),
    (REMOVED, Purpose::Nothing),
    (NODE_NAME, Purpose::Nothing),
    (reset_reason::FILE, Purpose::Reset),
    (lease_trace::FILE, Purpose::Trace),
    (lease_trace::OLDER_FILE, Purpose::Trace),
];

/// The files of a witness, in its directory for one cluster.
pub const WITNESS: &[(StoredFile, Purpose)] = &[
    (directory::MARKER, Purpose::Format),
    (conversion::CONFIRMED, Purpose::Record),
    (membership::RECORD, Purpose::Record),
    (membership::VOTER, Purpose::Voter),
    (membership::RESERVE, Purpose::Nothing),
    (APPLIED_ON_WITNESS, Purpose::Applied),
];

/// The paths of the copies of a file, or why there is none.
type Copies = Result<Vec<String>, String>;

/// The state directory of a node, or of a witness for one cluster.
#[derive(Debug)]
pub struct StateDir {
    /// This directory, and the cache directory.
    dirs: BTreeSet<PathBuf>,
    files: BTreeMap<PathBuf, (StoredFile, Purpose)>,
    /// What the start has found.
    found: Mutex<BTreeMap<PathBuf, Found>>,
    /// Held during a look at the disk, so that an earlier look does not replace a later one.
    looking: Mutex<()>,
    conditions: Mutex<Vec<Condition>>,
    /// The events that nobody has recorded yet: one for each file at most.
    events: Mutex<Vec<Note>>,
}

impl StateDir {
    /// Sets aside what vipd cannot use of `files`, except for the lease trace. Call it before any of
    /// them is read.
    pub fn open(
        dir: &Path,
        cache_dir: Option<&Path>,
        files: &[(StoredFile, Purpose)],
    ) -> Arc<Self> {
        let mut files: BTreeMap<_, _> = files.iter().map(|one| (one.0.path(dir), *one)).collect();
        let second = cache_dir.map(|cache| membership::second_voter_file(dir, cache));
        files.extend(second.map(|path| (path, (membership::VOTER, Purpose::Voter))));
        let this = Self {
            dirs: [dir].into_iter().chain(cache_dir).map(Path::to_owned).collect(),
            files,
            found: Mutex::new(directory::adopt(dir).into_iter().collect()),
            looking: Mutex::default(),
            conditions: Mutex::default(),
            events: Mutex::default(),
        };
        let adopted = [directory::MARKER.name, conversion::CONFIRMED.name];
        this.set_aside(|file, purpose| purpose != Purpose::Trace && !adopted.contains(&file.name));
        conversion::add_power_file(dir, Timestamp::now());
        Arc::new(this)
    }

    /// The same for the lease trace, which is too long for the start to wait. Call it before the
    /// trace is continued.
    pub fn open_trace(&self) {
        self.set_aside(|_, purpose| purpose == Purpose::Trace);
    }

    fn set_aside(&self, is_due: impl Fn(&StoredFile, Purpose) -> bool) {
        for (path, (file, purpose)) in &self.files {
            let found = if is_due(file, *purpose) { file.set_aside(path) } else { None };
            let Some(found) = found else { continue };

            if let Found { flaw: Flaw::Cut, copy: Ok(copy) } = &found {
                let copies = [copy.display().to_string()];
                let unused = Unused { file: path, purpose: *purpose, copies: Ok(&copies) };
                lock(&self.events).push(Note::new(clock::now(), Stored::Cut(unused)));
            }
            lock(&self.found).insert(path.clone(), found);
        }
        self.look();
    }

    /// The events since the last call. A line that a power loss has cut needs no attention, so it is
    /// told once, and is no condition.
    pub fn take_events(&self) -> Vec<Note> {
        std::mem::take(&mut lock(&self.events))
    }

    /// What the start has found wrong with the file at `path`, in a few words.
    pub(crate) fn trouble(&self, path: &Path) -> Option<String> {
        let all = lock(&self.found);
        let Found { flaw, copy } = all.get(path)?;
        let flaw = if *flaw == Flaw::Newer { "has a later format" } else { "is damaged" };
        Some(match copy {
            Ok(copy) => format!("{} {flaw}, and is kept as {}", path.display(), copy.display()),
            Err(_) => format!("{} {flaw}", path.display()),
        })
    }

    /// Notices new and removed copies, and makes those that could not be made. It never ends.
    pub(crate) async fn watch(self: &Arc<Self>) {
        loop {
            let this = Arc::clone(self);
            // On a disk that hangs, this takes one thread.
            let _ = tokio::task::spawn_blocking(move || this.refresh()).await;
            clock::next_period(INTERVAL).await;
        }
    }

    /// Makes the copies that could not be made so far, and updates the conditions.
    pub fn refresh(&self) {
        for (path, (file, _)) in &self.files {
            let is_due = lock(&self.found).get(path).is_some_and(|found| found.copy.is_err());
            if is_due && file.protect(path).is_ok() {
                lock(&self.found).remove(path);
            }
        }
        self.look();
    }

    /// The copies for each file and flaw; `None` if a directory cannot be read now.
    fn unused(&self) -> Option<BTreeMap<(PathBuf, Flaw), Copies>> {
        let mut kept: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let now = Timestamp::now().as_second();
        for dir in &self.dirs {
            let listed = match copies::list(dir) {
                Ok(listed) => listed,
                Err(error) if matches!(error.kind(), NotFound | PermissionDenied) => Vec::new(),
                Err(_) => return None,
            };
            for copy in listed {
                let is_shown = match copy.flaw {
                    Flaw::Cut => false,
                    Flaw::Outdated => now.saturating_sub(copy.made) < MENTIONED,
                    Flaw::Damaged | Flaw::Newer => true,
                };
                if is_shown {
                    let path = copy.path.display().to_string();
                    kept.entry((copy.of, copy.flaw)).or_default().push(path);
                }
            }
        }
        let mut all: BTreeMap<_, _> = kept.into_iter().map(|(of, all)| (of, Ok(all))).collect();
        for (path, Found { flaw, copy }) in &*lock(&self.found) {
            if let Err(error) = copy {
                all.insert((path.clone(), *flaw), Err(error.to_string()));
            }
        }
        Some(all)
    }

    fn look(&self) {
        let _one = lock(&self.looking);
        let Some(unused) = self.unused() else { return };
        let (known, mut all) = (self.conditions(), Vec::new());
        for ((file, flaw), copies) in &unused {
            let Some(&(_, purpose)) = self.files.get(file) else { continue };
            let unused = Unused { file, purpose, copies: copies.as_deref().map_err(|why| &**why) };
            let fact = match flaw {
                Flaw::Outdated => Stored::Outdated(unused),
                Flaw::Cut => Stored::Cut(unused),
                Flaw::Damaged => Stored::Damaged(unused),
                Flaw::Newer => Stored::Newer(unused),
            };
            let new = Condition::new(clock::now(), fact);
            let old = known.iter().find(|old| old.text == new.text);
            match old {
                Some(_) => {}
                None if new.severity >= Severity::Warn => {
                    tracing::warn!("{}: {}", new.name, new.text);
                }
                None => tracing::info!("{}: {}", new.name, new.text),
            }
            all.push(old.cloned().unwrap_or(new));
        }
        *lock(&self.conditions) = all;
    }

    /// One condition for each file and flaw. This does not wait for the disk.
    pub fn conditions(&self) -> Vec<Condition> {
        lock(&self.conditions).clone()
    }
}
