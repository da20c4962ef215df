//! Keeps, over a reboot, who votes, and which node has this voter's vote.
//!
//! A copy of the file must not make a second voter, and an old version must not make this one forget
//! what it promised or to which node it lent its vote. So the file names its host and its own
//! [identity](durable::identity). A file that was copied or restored counts as lost: this host is then
//! a new voter, which does not vote before the others have added it.
//!
//! `mv` and hard links keep the identity. So a file is emptied when its successor is stored, and the
//! file `voter` names the last voter that this host was. The whole state directory can be moved, too,
//! or hidden by a mount. So the cache directory has a second such file.

use std::fs;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use vipd_data::votes::stored::StoredRecord;

use crate::system::{file, random};

use super::durable;
use super::stored::{self, Flaw, Shape, StoredFile, copies, directory};

/// The file `record`.
pub const RECORD: StoredFile =
    StoredFile { name: "record", shape: Shape::Whole, check: stored::json::<Content> };
/// The file `voter`, and the second one in the cache directory.
pub const VOTER: StoredFile = StoredFile {
    name: "voter",
    shape: Shape::Whole,
    check: |bytes| stored::text(bytes, |text| text.parse::<u64>().is_ok()),
};
/// The file `reserve`: see [`MembershipRecord::keep_reserve`].
pub const RESERVE: StoredFile = StoredFile {
    name: "reserve",
    shape: Shape::Whole,
    check: |bytes| stored::text(bytes, |text| text == "\n".repeat(durable::RESERVE)),
};

/// The record of one state directory.
#[derive(Clone, Debug)]
pub struct MembershipRecord {
    path: PathBuf,
    /// Identifies the host.
    host: String,
    /// The files that name the last voter that this host was. A missing one proves nothing.
    voter_files: Vec<PathBuf>,
    /// The valid file, under whatever names it has by now.
    current: Arc<Mutex<Option<fs::File>>>,
}

/// What a voter must not forget.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Membership {
    /// Who votes, and what this voter promised for the next change.
    pub record: StoredRecord,
    /// The node to which this voter lent its vote when it was stopped.
    pub lent: Option<String>,
}

impl Membership {
    /// The state of a host that has lost its disk.
    ///
    /// # Errors
    /// The kernel gives no random number.
    pub fn new_voter() -> io::Result<Self> {
        let disk = u64::try_from(random::bits()? >> 64).unwrap_or_default();
        Ok(Self { record: StoredRecord { disk, ..StoredRecord::default() }, lent: None })
    }

    fn era(&self) -> Option<u64> {
        self.record.record.as_ref().map(|record| record.era)
    }
}

/// The content of the file.
#[derive(serde::Serialize, serde::Deserialize)]
struct Content {
    host: String,
    identity: String,
    membership: Membership,
}

impl MembershipRecord {
    /// Opens the file in directory `dir`, which is created if necessary.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn open(dir: &Path, cache_dir: Option<&Path>) -> io::Result<Self> {
        create_dir(dir)?;
        let host = file::read_text(Path::new("/etc/machine-id"), file::STATE);
        let host = host.unwrap_or_default().trim().to_owned();
        let second = cache_dir.map(|cache| second_voter_file(dir, cache));
        let voter_files = second.into_iter().chain([VOTER.path(dir)]).collect();
        Ok(Self { path: RECORD.path(dir), host, voter_files, current: Arc::default() })
    }

    /// The stored content. If there is none, or it was written by another host, restored from a
    /// copy or left in a [directory] of another format, this host is a new voter without a record.
    ///
    /// # Errors
    /// The kernel gives no random number.
    pub fn read(&self) -> io::Result<Membership> {
        if directory::is_foreign(self.dir()) {
            return Membership::new_voter();
        }
        if let Some(stored) = self.stored() {
            self.open_current();
            return Ok(stored);
        }
        self.report_unused();
        Membership::new_voter()
    }

    /// Says why a readable record does not count. A file `voter` that contradicts it is kept, unless
    /// it only shows that the whole directory was moved back.
    fn report_unused(&self) {
        let Some(Content { membership, .. }) = stored::read(&self.path) else { return };
        tracing::warn!(
            "{} was restored from a backup, comes from another host, or is older than the file \
             `voter`. This host votes after the others have added it again. Nothing needs to be done",
            self.path.display()
        );
        if self.own().is_some() {
            let digits = membership.record.disk.to_string();
            let is_cut =
                |path: &Path| read_voter(path).is_some_and(|n| digits.starts_with(&n.to_string()));
            let others = self.other_voters(&membership);
            for path in others.filter(|path| path.parent() == Some(self.dir()) || is_cut(path)) {
                let bytes = file::read(path, file::STATE);
                // The warning above remains if this fails.
                let _ = bytes.and_then(|bytes| copies::keep(path, Flaw::Damaged, Some(&bytes)));
            }
        }
    }

    /// The content of the file, if it is the last one that this host wrote.
    fn stored(&self) -> Option<Membership> {
        self.own().filter(|own| self.other_voters(own).next().is_none())
    }

    /// The content of the file, if this host wrote this very file.
    fn own(&self) -> Option<Membership> {
        let content: Content = stored::read(&self.path)?;
        let identity = durable::identity(&file::open(&self.path).ok()?).ok()?;
        (content.host == self.host && content.identity == identity).then_some(content.membership)
    }

    /// The files that name another voter than `membership`.
    fn other_voters(&self, membership: &Membership) -> impl Iterator<Item = &PathBuf> {
        let own = membership.record.disk;
        self.voter_files.iter().filter(move |path| read_voter(path).is_some_and(|disk| disk != own))
    }

    /// Whether the files on the disk are those of this voter. Another program may have removed them,
    /// or a mount may have brought back older ones. A missing file `voter` is written again.
    pub fn verify(&self, disk: u64) -> bool {
        self.stored().is_some_and(|stored| stored.record.disk == disk)
            && self.voter_files.iter().all(|path| write_voter(path, disk).is_ok())
    }

    /// Opens the valid file, and returns the one that was valid before.
    fn open_current(&self) -> Option<fs::File> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        // With the right to write, which a hard link of a backup may lose later.
        let _ = fs::set_permissions(&self.path, fs::Permissions::from_mode(0o600));
        let file = fs::File::options().write(true).open(&self.path);
        std::mem::replace(&mut current, file.or_else(|_| fs::File::open(&self.path)).ok())
    }

    /// Empties the file that was just replaced, if it still has a name somewhere.
    fn empty_replaced(&self) {
        let has_name = |old: &fs::File| old.metadata().is_ok_and(|meta| meta.nlink() > 0);
        let Some(old) = self.open_current().filter(has_name) else { return };
        // It is not open for writing if the disk was read-only at the start.
        let reopen = |_| fs::File::create(format!("/proc/self/fd/{}", old.as_raw_fd())).map(drop);
        if let Err(error) = old.set_len(0).or_else(reopen).and_then(|()| old.sync_all()) {
            let path = self.path.display();
            tracing::warn!(
                "cannot empty an outdated copy of {path}, which somebody moved or hard-linked: \
                 {error}. Clients notice nothing, but if it is put back, two hosts may serve at \
                 once. Delete that copy"
            );
        }
    }

    /// Stores all of it. It is on disk when this returns.
    ///
    /// # Errors
    /// The disk failed. The file has its old or its new content.
    pub fn store(&self, membership: &Membership) -> io::Result<()> {
        RECORD.protect(&self.path)?;
        self.voter_files.iter().try_for_each(|path| write_voter(path, membership.record.disk))?;
        durable::replace_with(&self.path, 0o600, |identity| self.text(identity, membership))?;
        self.empty_replaced();
        Ok(())
    }

    /// Replaces `stored` by `new`. A loan or a new era may use the [reserve](Self::keep_reserve).
    ///
    /// With the record of an earlier era, the next run could serve beside the hosts that went on
    /// without this one. So if that record cannot be replaced, it is removed. A read-only disk refuses
    /// that, too: while the file `outdated` exists, a run must begin as a new voter.
    ///
    /// # Errors
    /// The disk failed.
    pub fn store_next(
        &self,
        stored: &Membership,
        new: &Membership,
        outdated: &Path,
    ) -> io::Result<()> {
        let ends_era = stored.era().is_some() && stored.era() != new.era();
        let is_urgent = ends_era || stored.lent != new.lent;
        let result = if is_urgent { self.store_with_reserve(new) } else { self.store(new) };
        // Nothing else is left to try if these fail.
        if result.is_ok() {
            let _ = file::remove(outdated);
        } else if ends_era {
            let _ = fs::File::create(outdated);
            let _ = file::remove(&self.path).and_then(|()| durable::sync_directory(&self.path));
        }
        result
    }

    /// Like [`store`](Self::store). If the disk is full, this uses the reserve.
    fn store_with_reserve(&self, membership: &Membership) -> io::Result<()> {
        self.store(membership).or_else(|error| {
            RECORD.protect(&self.path)?;
            let text = |identity: &str| self.text(identity, membership);
            durable::replace_with_reserve(&self.path, &self.reserve(), text).map_err(|_| error)?;
            self.empty_replaced();
            Ok(())
        })
    }

    fn text(&self, identity: &str, membership: &Membership) -> Vec<u8> {
        let (host, identity) = (self.host.clone(), identity.to_owned());
        let content = Content { host, identity, membership: membership.clone() };
        serde_json::to_vec(&content).unwrap_or_default()
    }

    /// Keeps room on the disk for the next loan: without it, a clean stop could end the service
    /// on the last other node. This also tests whether the disk can be written, and makes a
    /// directory again that was removed, with the number of its format.
    ///
    /// # Errors
    /// The disk failed. An earlier reserve is still there.
    pub fn keep_reserve(&self) -> io::Result<()> {
        create_dir(self.dir())?;
        RESERVE.protect(&self.reserve())?;
        durable::keep_reserve(&self.reserve())?;
        directory::mark(self.dir())
    }

    /// The state directory.
    pub fn dir(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("."))
    }

    fn reserve(&self) -> PathBuf {
        RESERVE.path(self.dir())
    }
}

/// The file in `cache_dir` that names the last voter of the state directory `dir`. Several state
/// directories can share a cache directory.
pub fn second_voter_file(dir: &Path, cache_dir: &Path) -> PathBuf {
    cache_dir.join(format!("voter{}", dir.to_string_lossy().replace('/', "-")))
}

fn create_dir(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o755).create(dir)
}

/// The disk number with which this host last stored a record.
fn read_voter(path: &Path) -> Option<u64> {
    file::read_text(path, file::STATE).ok()?.parse().ok()
}

/// Fails only if the file still names another voter: the next run would take the record for lost.
fn write_voter(path: &Path, disk: u64) -> io::Result<()> {
    if read_voter(path) == Some(disk) {
        return Ok(());
    }
    let write = |()| durable::replace(path, 0o600, disk.to_string().as_bytes());
    let written = VOTER.protect(path).and_then(write);
    if written.is_err() && read_voter(path).is_some() {
        let named = |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", path.display()));
        file::remove(path).and_then(|()| durable::sync_directory(path)).map_err(named)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_formats::wire::peer::record::Ballot;

    fn open(name: &str) -> (PathBuf, MembershipRecord) {
        let dir = std::env::temp_dir().join(format!("vipd-{name}-{}", std::process::id()));
        let record = MembershipRecord::open(&dir, None).unwrap();
        (dir, record)
    }

    fn promised(new: &Membership, count: u64) -> Membership {
        let promised = Ballot { count, by: 8 };
        Membership { record: StoredRecord { promised, ..new.record.clone() }, ..new.clone() }
    }

    #[test]
    fn a_copied_or_restored_record_counts_as_lost() {
        let (dir, file) = open("record");
        let new = file.read().unwrap();
        assert_eq!(new.record.record, None);
        assert_ne!(new, file.read().unwrap(), "nothing was stored");
        let lent = Membership { lent: Some("hap1".to_owned()), ..promised(&new, 7) };
        file.store(&promised(&new, 6)).unwrap();
        let backup = dir.join("backup");
        fs::copy(&file.path, &backup).unwrap();
        file.store(&lent).unwrap();
        assert_eq!(file.read().unwrap(), lent);

        // Some programs write into the existing file, others replace it.
        let is_new = || {
            let read = file.read().unwrap();
            read.record.disk != new.record.disk && read.record.record.is_none()
        };
        // One of these files probably has the inode of the one in the backup.
        for _ in 0..4 {
            file.store(&lent).unwrap();
            fs::copy(&backup, &file.path).unwrap();
            assert!(is_new());
        }
        fs::rename(&backup, &file.path).unwrap();
        assert!(is_new());

        let elsewhere = MembershipRecord { host: "another host".to_owned(), ..file.clone() };
        elsewhere.store(&lent).unwrap();
        assert!(is_new());
        fs::write(&file.path, "nonsense").unwrap();
        assert!(is_new());
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn an_old_record_that_is_moved_back_counts_as_lost() {
        for (is_linked, restarts) in [(true, false), (true, true), (false, false), (false, true)] {
            let (dir, mut file) = open("moved-back");
            let (mut state, backup) = (file.read().unwrap(), dir.join("backup"));
            file.store(&promised(&state, 6)).unwrap();
            fs::hard_link(&file.path, &backup).unwrap();
            assert_eq!(file.stored(), Some(promised(&state, 6)), "a backup does no harm");
            if !is_linked {
                fs::remove_file(&file.path).unwrap();
            }
            if restarts {
                file = MembershipRecord::open(&dir, None).unwrap();
                state = file.read().unwrap();
            }
            file.store(&promised(&state, 7)).unwrap();
            assert_eq!(file.stored(), Some(promised(&state, 7)));
            fs::rename(&backup, &file.path).unwrap();
            assert_eq!(file.stored(), None, "linked: {is_linked}, restarted: {restarts}");
            fs::remove_dir_all(&dir).unwrap();
        }
    }

    #[test]
    fn an_old_state_directory_that_is_moved_back_counts_as_lost() {
        let (root, _) = open("directory");
        let (dir, aside) = (root.join("state"), root.join("aside"));
        let run = |dir: &Path| {
            let file = MembershipRecord::open(dir, Some(&root)).unwrap();
            let state = file.read().unwrap();
            file.store(&state).unwrap();
            state.record.disk
        };
        let first = run(&dir);
        run(&root.join("another-cluster"));
        fs::rename(&dir, &aside).unwrap();
        fs::rename(&aside, &dir).unwrap();
        assert_eq!(run(&dir), first, "vipd did not run in between");
        fs::rename(&dir, &aside).unwrap();
        run(&dir);
        fs::remove_dir_all(&dir).unwrap();
        fs::rename(&aside, &dir).unwrap();
        assert_ne!(run(&dir), first);

        let file = MembershipRecord::open(&dir, Some(&root)).unwrap();
        assert!(file.verify(run(&dir)) && !file.verify(first));

        let without_cache = MembershipRecord::open(&dir, Some(&aside)).unwrap();
        without_cache.store(&without_cache.read().unwrap()).unwrap();
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn after_a_run_of_the_first_version_this_host_is_a_new_voter() {
        let (dir, file) = open("earlier-version");
        let earlier = dir.join("confirmed");
        let new = file.read().unwrap();
        file.store(&promised(&new, 6)).unwrap();
        assert_eq!(file.read().unwrap(), promised(&new, 6));
        fs::write(&earlier, "- 240000 240000\n").unwrap();
        let read = file.read().unwrap();
        assert_ne!(read.record.disk, new.record.disk);
        file.store(&read).unwrap();
        assert_eq!((read.record.record, read.lent), (None, None));
        assert!(!earlier.exists(), "after a return to it, the first version must ask all hosts");
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_loan_is_stored_on_a_full_disk() {
        let (dir, file) = open("reserve");
        let new = file.read().unwrap();
        file.store(&new).unwrap();
        file.keep_reserve().unwrap();
        // From now on, no new file can take the place of the old one.
        fs::create_dir_all(dir.join("record.new/full")).unwrap();
        assert!(file.store(&promised(&new, 7)).is_err());
        let lent = Membership { lent: Some("hap1".to_owned()), ..new.clone() };
        file.store_with_reserve(&lent).unwrap();
        assert_eq!(file.read().unwrap(), lent);
        assert!(file.store_with_reserve(&new).is_err(), "the reserve is used up");
        file.keep_reserve().unwrap();
        file.store_with_reserve(&new).unwrap();
        assert_eq!(file.read().unwrap(), new);
        fs::remove_dir_all(&dir).unwrap();
    }
}
