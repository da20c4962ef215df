//! Keeps votes when the process ends: a mapped file with one record for each list of addresses.
//!
//! A store to mapped memory neither blocks nor fails, and the kernel keeps it when the process is
//! killed. If that cuts a record short, its checksum is wrong: the next run then treats all votes
//! as forgotten, and the voter stays silent for as long as a vote could last. The same happens
//! after a kill during that silence, because a new file becomes valid only with the first vote.
//!
//! Each run writes its own file. If it cannot, it invalidates the previous one: otherwise a later
//! run would read outdated votes and could vote twice. The file has spare room for new lists; when
//! that is used up, the file is invalidated too. A file contains its own `stamp`, and is
//! invalidated when the next one replaces it, so old votes that are put back count as lost.

#![allow(unsafe_code, reason = "a shared mapping")]

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroUsize;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::ptr::NonNull;

use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use sha2::{Digest as _, Sha256};
use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::Grant;
use vipd_data::votes::stored::{StoredVote, without_holders};
use vipd_formats::types::{GateId, Instant, ListId, VoterIx, Voters};

use crate::system::file;

const MAGIC: &[u8; 8] = b"vipd-v5\n";
/// Magic, boot, voters, stamp.
const HEAD: usize = STAMP + 8;
const STAMP: usize = 8 + 16 + 8;
/// A record without its addresses: number of addresses, whether grants need proof, list; whether
/// there is a grant, holder, gate, round, until; epoch and its gate; doubted voters; checksum.
const RECORD: usize = 2 + 1 + 8 + 1 + 1 + 16 + 8 + 8 + 8 + 16 + 4 + 8;
/// Spare room for new lists, in addition to the size of the known ones.
const SPARE: usize = 64 << 10;
/// The size of an address in a record.
const ADDRESS: usize = 16;
/// The largest file that is read; no valid configuration has so many addresses.
const MAX_FILE: u64 = 64 << 20;

/// The votes given, each for a list of addresses.
pub type Votes = Vec<(AddressList, StoredVote)>;

/// What the votes in a file are bound to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The boot of the host.
    pub boot: u128,
    /// A hash of the voters in the file, whose numbers the votes contain.
    pub voters: u64,
}

impl Origin {
    fn bytes(self) -> Vec<u8> {
        [&self.boot.to_be_bytes()[..], &self.voters.to_be_bytes()].concat()
    }
}

/// The votes of one voter.
#[derive(Debug)]
pub struct VoteStore {
    memory: NonNull<u8>,
    size: NonZeroUsize,
    /// The temporary name of the file, and its final one.
    paths: (PathBuf, PathBuf),
    /// The offset of each list's record.
    offsets: BTreeMap<ListId, usize>,
    /// The offset of the next record.
    end: usize,
    /// Whether votes were written since the last [`validate`](Self::validate).
    written: bool,
    /// Whether there was no room for a vote. The file is invalid from then on.
    full: bool,
}

// SAFETY: this value alone owns the mapping, and a mapping is not tied to a thread.
unsafe impl Send for VoteStore {}

impl VoteStore {
    /// Starts a run: returns its vote file, and the votes that the previous run wrote, or `None` if
    /// they are lost, damaged or not of the current boot of this host.
    ///
    /// When this returns, no later run can read the previous run's file, even if there is no new
    /// file.
    ///
    /// # Errors
    /// The previous file can be neither replaced nor invalidated: this run must not vote.
    pub fn resume(
        path: &Path,
        origin: Origin,
        addresses: usize,
    ) -> io::Result<(io::Result<Self>, Option<Votes>)> {
        let votes = read_file(path, origin);
        let new = Self::open(path, origin, addresses);
        let new = new.and_then(|mut store| store.publish().map(|()| store));
        if new.is_err() {
            discard(path)?;
        }
        Ok((new, votes))
    }

    /// Creates the file that will replace `path`, with a copy of the votes there. `path` stays as
    /// it is until [`publish`](Self::publish).
    ///
    /// The configuration has so many `addresses`. There is room for them twice: for the lists of
    /// this host, and for those of a host that has the next file already.
    ///
    /// # Errors
    /// The file cannot be created or mapped.
    pub fn open(path: &Path, origin: Origin, addresses: usize) -> io::Result<Self> {
        let known = read_file(path, origin);
        let mut image = Vec::from(if known.is_some() { *MAGIC } else { [0; MAGIC.len()] });
        image.extend(origin.bytes());
        image.resize(HEAD, 0);
        let mut offsets = BTreeMap::new();
        for (list, vote) in known.into_iter().flatten() {
            offsets.insert(list.id(), image.len());
            image.extend(record(&list, &vote));
        }
        let end = image.len();
        image.resize(2 * end + 2 * ADDRESS * addresses + SPARE, 0);
        let new = path.with_extension("new");
        // On a full disk, the incomplete file would take up even more room.
        let memory = map(&new, &image).inspect_err(|_| drop(fs::remove_file(&new)))?;
        let size = NonZeroUsize::new(image.len()).unwrap_or(NonZeroUsize::MIN);
        let paths = (new, path.to_owned());
        let mut store = Self { memory, size, paths, offsets, end, written: false, full: false };
        // The first store to each page changes the stamp of the file.
        store.set(0, &image);
        Ok(store)
    }

    /// Replaces the previous file by this one. First [`write`](Self::write) all votes that were
    /// given since [`open`](Self::open).
    ///
    /// # Errors
    /// The file cannot be renamed: the previous one stays in place.
    pub fn publish(&mut self) -> io::Result<()> {
        let mut options = File::options();
        let previous = options.write(true).custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW);
        let previous = previous.open(&self.paths.1);
        fs::rename(&self.paths.0, &self.paths.1)?;
        // Without a stamp, the next run takes the votes for lost.
        self.set(STAMP, &stamp(&self.paths.1).unwrap_or_default());
        // This matters only if a backup has a hard link to it.
        let _ = previous.and_then(|file| file.write_all_at(&[0; MAGIC.len()], 0));
        Ok(())
    }

    /// Makes the file valid. Call it before sending votes that were written; the first time is
    /// after the silence.
    pub fn validate(&mut self) {
        if std::mem::take(&mut self.written) && !self.full {
            self.set(0, MAGIC);
        }
    }

    /// Stores bytes at this offset, if they fit.
    fn set(&mut self, offset: usize, bytes: &[u8]) {
        if offset + bytes.len() <= self.size.get() {
            // SAFETY: the bytes fit into the mapping, and only this value writes to it.
            unsafe {
                let to = self.memory.as_ptr().add(offset);
                std::ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len());
            }
        }
    }

    /// Writes a vote. Returns false if there was no room for it.
    pub fn write(&mut self, list: &AddressList, vote: &StoredVote) -> bool {
        let known = self.offsets.get(&list.id()).copied();
        // A list's addresses never change, so an existing record keeps them.
        let bytes =
            if known.is_some() { without_addresses(list, vote) } else { record(list, vote) };
        let offset = known.unwrap_or(self.end);
        if offset + bytes.len() > self.size.get() {
            self.full = true;
            self.set(0, &[0; MAGIC.len()]);
            return false;
        }
        if known.is_none() {
            self.offsets.insert(list.id(), offset);
            self.end += bytes.len();
        }
        self.set(offset, &bytes);
        self.written = true;
        true
    }
}

impl Drop for VoteStore {
    fn drop(&mut self) {
        // SAFETY: `map` made this mapping with this size, and nothing uses it after this.
        let _ = unsafe { munmap(self.memory.cast(), self.size.get()) };
    }
}

/// Makes sure that no later run reads the votes in `path`. Overwriting works on a full disk too.
///
/// # Errors
/// The file can be neither removed nor overwritten.
pub fn discard(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(_) => File::options().write(true).open(path)?.write_all_at(&[0; MAGIC.len()], 0),
    }
}

/// Creates the file `path` with the content `image` and maps it.
fn map(path: &Path, image: &[u8]) -> io::Result<NonNull<u8>> {
    let mut options = OpenOptions::new();
    let mut file =
        file::open_or_create(path, options.truncate(true).read(true).write(true).mode(0o600))?;
    // Writing the content finds a full disk now; a later store to a sparse file would kill the
    // process.
    io::Write::write_all(&mut file, image)?;
    let size = NonZeroUsize::new(image.len()).ok_or(io::ErrorKind::InvalidInput)?;
    let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
    // SAFETY: a new shared mapping of a regular file of this size. Nobody truncates the file: a
    // later run creates its own.
    let memory = unsafe { mmap(None, size, access, MapFlags::MAP_SHARED, &file, 0) }?;
    Ok(memory.cast())
}

/// A hash of a name, such as a group's.
pub fn key_of(name: &str) -> u128 {
    let digest = Sha256::digest(name.as_bytes());
    digest.iter().take(16).fold(0, |all, byte| all << 8 | u128::from(*byte))
}

fn record(list: &AddressList, vote: &StoredVote) -> Vec<u8> {
    let mut bytes = without_addresses(list, vote);
    bytes.reserve(ADDRESS * list.addresses().len());
    for ip in list.addresses().iter().take(u16::MAX.into()) {
        bytes.extend_from_slice(&match ip {
            IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
            IpAddr::V6(ip) => ip.octets(),
        });
    }
    bytes
}

/// The beginning of a record, which changes with each vote.
fn without_addresses(list: &AddressList, vote: &StoredVote) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(RECORD);
    let count = u16::try_from(list.addresses().len()).unwrap_or(u16::MAX);
    bytes.extend(count.to_be_bytes());
    bytes.push(u8::from(list.is_strict()));
    bytes.extend(list.id().0.to_be_bytes());
    let nobody = Grant { to: VoterIx(0), gate: GateId(0), round: 0, until: Instant::BOOT };
    let grant = vote.grant.unwrap_or(nobody);
    bytes.extend([u8::from(vote.grant.is_some()), grant.to.0]);
    bytes.extend(grant.gate.0.to_be_bytes());
    bytes.extend(grant.round.to_be_bytes());
    bytes.extend(grant.until.nanos().to_be_bytes());
    bytes.extend(vote.epoch.0.to_be_bytes());
    bytes.extend(vote.epoch.1.0.to_be_bytes());
    bytes.extend(vote.possible_holders.0.to_be_bytes());
    bytes.extend(checksum(&bytes));
    bytes
}

fn checksum(bytes: &[u8]) -> [u8; 8] {
    let digest = Sha256::digest(bytes);
    let mut checksum = [0; 8];
    checksum.copy_from_slice(&digest[..8]);
    checksum
}

/// Distinguishes the file from its copies, and from itself after another program has written to it.
///
/// That changes its `ctime`, which no program can set. Stores to a mapping leave it as it is, but only
/// in a file system in memory, such as `/run`.
fn stamp(path: &Path) -> io::Result<[u8; 8]> {
    let meta = fs::metadata(path)?;
    if statfs(path)?.filesystem_type() != TMPFS_MAGIC {
        return Ok(meta.ino().to_be_bytes());
    }
    let changed = [meta.ctime(), meta.ctime_nsec()].map(i64::to_be_bytes);
    Ok(checksum(&[meta.ino().to_be_bytes(), changed[0], changed[1]].concat()))
}

fn read_file(path: &Path, origin: Origin) -> Option<Votes> {
    let bytes = file::read(path, MAX_FILE).ok()?;
    let is_original = *bytes.get(STAMP..HEAD)? == stamp(path).ok()?;
    read(&bytes, origin).filter(|_| is_original)
}

/// Reads the records of a file; `None` if it is of another boot or damaged.
pub fn read(bytes: &[u8], origin: Origin) -> Option<Votes> {
    let (head, mut rest) = bytes.split_at_checked(HEAD)?;
    let (magic, of) = head[..STAMP].split_at(MAGIC.len());
    let (boot, names) = of.split_at(16);
    if magic != MAGIC || boot != origin.boot.to_be_bytes() {
        return None;
    }
    let mut votes = Vec::new();
    // Every list has an address, so a count of 0 is the end.
    while rest.get(..2).is_some_and(|count| count != [0, 0]) {
        votes.push(read_one(&mut rest)?);
    }
    if names == origin.voters.to_be_bytes() { Some(votes) } else { without_holders(votes) }
}

fn read_one(rest: &mut &[u8]) -> Option<(AddressList, StoredVote)> {
    let (body, after) = rest.split_at_checked(RECORD - 8)?;
    let (check, mut after) = after.split_at_checked(8)?;
    if checksum(body) != check {
        return None;
    }
    let mut fields = body;
    let mut number = |bytes: usize| -> Option<u128> {
        let (first, after) = fields.split_at_checked(bytes)?;
        fields = after;
        Some(first.iter().fold(0, |all, byte| all << 8 | u128::from(*byte)))
    };
    let count = usize::try_from(number(2)?).ok()?;
    let (strict, id) = (number(1)? != 0, ListId(u64::try_from(number(8)?).ok()?));
    let given = number(1)? != 0;
    let to = VoterIx(u8::try_from(number(1)?).ok()?);
    let gate = GateId(number(16)?);
    let round = u64::try_from(number(8)?).ok()?;
    let until = Instant::from_nanos(u64::try_from(number(8)?).ok()?);
    let epoch = (u64::try_from(number(8)?).ok()?, GateId(number(16)?));
    let possible_holders = Voters(u32::try_from(number(4)?).ok()?);
    let mut addresses = Vec::with_capacity(count);
    for _ in 0..count {
        let ip;
        (ip, after) = after.split_first_chunk::<ADDRESS>()?;
        addresses.push(IpAddr::V6(Ipv6Addr::from(*ip)));
    }
    *rest = after;
    let list = AddressList::new(strict, addresses);
    let grant = given.then_some(Grant { to, gate, round, until });
    (list.id() == id).then_some((list, StoredVote { grant, epoch, possible_holders }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote(round: u64) -> StoredVote {
        let until = Instant::from_nanos(round * 1000);
        let grant = Grant { to: VoterIx(2), gate: GateId(u128::MAX - 7), round, until };
        StoredVote { grant: Some(grant), epoch: (round, GateId(5)), possible_holders: Voters(6) }
    }

    fn list(last: u8) -> AddressList {
        AddressList::new(
            last == 7,
            [[192, 0, 2, last].into(), IpAddr::V6(Ipv6Addr::from([last; 16]))],
        )
    }

    fn run(path: &Path, boot: u128) -> (VoteStore, Option<Votes>) {
        let (store, votes) = VoteStore::resume(path, Origin { boot, voters: 5 }, 0).unwrap();
        (store.unwrap(), votes)
    }

    fn dir(name: &str) -> PathBuf {
        // In memory, like `/run`.
        let dir = Path::new("/dev/shm").join(format!("vipd-votes-{name}-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        dir
    }

    #[test]
    fn votes_are_remembered_on_the_same_boot_and_forgotten_if_anything_is_wrong() {
        let dir = dir("all");
        let path = dir.join("votes");
        let (mut store, before) = run(&path, 1);
        assert_eq!(before, None);
        assert!(store.write(&list(7), &vote(6)));
        // Killed while silent: the file may lack votes of an earlier run.
        assert_eq!(run(&path, 1).1, None);
        let (mut store, _) = run(&path, 1);
        assert!(store.write(&list(7), &vote(6)));
        assert!(store.write(&list(8), &vote(9)));
        assert!(store.write(&list(7), &vote(7)));
        store.validate();

        // Forgotten instead of dropped, as if the process was killed.
        std::mem::forget(store);
        let all = vec![(list(7), vote(7)), (list(8), vote(9))];
        assert_eq!(run(&path, 1).1, Some(all.clone()));
        assert_eq!(run(&path, 1).1, Some(all), "the next run reads them as well");

        let (mut store, _) = run(&path, 1);
        store.set(HEAD + 20, &[0x55]);
        let (mut store, before) = run(&path, 1);
        assert_eq!(before, None, "one broken record");
        assert!(store.write(&list(7), &vote(7)));
        store.validate();
        assert!(run(&path, 1).1.is_some());
        assert_eq!(run(&path, 2).1, None, "another boot");
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_copy_or_a_link_that_is_put_back_counts_as_lost() {
        let dir = dir("copy");
        let (path, backup) = (dir.join("votes"), dir.join("backup"));
        for is_link in [false, true] {
            let (mut store, _) = run(&path, 1);
            assert!(store.write(&list(7), &vote(7)));
            store.validate();
            if is_link {
                fs::hard_link(&path, &backup).unwrap();
            } else {
                fs::copy(&path, &backup).unwrap();
            }
            assert!(run(&path, 1).1.is_some() || is_link, "a link may change the stamp");
            fs::rename(&backup, &path).unwrap();
            assert_eq!(run(&path, 1).1, None, "link: {is_link}");
        }
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn old_votes_that_are_written_into_the_file_count_as_lost() {
        let dir = dir("in-place");
        let path = dir.join("votes");
        let lists = || (0..500_u32).map(|n| AddressList::new(false, [n.to_be_bytes().into()]));
        for is_restored in [false, true] {
            let (mut store, _) = run(&path, 1);
            assert!(store.write(&list(7), &vote(7)));
            store.validate();
            let old = fs::read(&path).unwrap();
            // The times of files can be as coarse as a tick of the kernel.
            let _ = nix::poll::poll(&mut [], 20_u8);
            assert!(lists().all(|list| store.write(&list, &vote(8))), "on many pages");
            drop(store);
            if is_restored {
                fs::write(&path, old).unwrap();
            }
            assert_eq!(run(&path, 1).1.is_none(), is_restored);
        }
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_run_that_cannot_write_its_votes_invalidates_the_old_file() {
        let dir = dir("full");
        let path = dir.join("votes");
        let (mut store, _) = run(&path, 1);
        assert!(store.write(&list(7), &vote(7)));
        store.validate();
        // As on a full disk, the new file cannot be created.
        fs::create_dir_all(dir.join("votes.new/full")).unwrap();
        let (store, before) = VoteStore::resume(&path, Origin { boot: 1, voters: 5 }, 0).unwrap();
        assert!(store.is_err());
        assert_eq!(before.unwrap(), [(list(7), vote(7))], "this run still knows the last votes");
        // This run votes, but its votes are not written.
        fs::remove_dir_all(dir.join("votes.new")).unwrap();
        assert_eq!(run(&path, 1).1, None);
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_file_without_room_for_a_list_is_invalid() {
        let dir = dir("room");
        let path = dir.join("votes");
        let (mut store, _) = run(&path, 1);
        let mut lists =
            (0..1000_u32).map(|n| AddressList::new(false, [IpAddr::from(n.to_be_bytes())]));
        assert!(lists.any(|list| !store.write(&list, &vote(1))));
        store.validate();
        assert_eq!(run(&path, 1).1, None);
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn the_first_file_has_room_for_the_addresses_of_a_large_configuration() {
        let dir = dir("large");
        let path = dir.join("votes");
        let large =
            |count: u32| AddressList::new(false, (0..count).map(|n| n.to_be_bytes().into()));
        let mut store =
            VoteStore::resume(&path, Origin { boot: 1, voters: 5 }, 5000).unwrap().0.unwrap();
        assert!(store.write(&large(5000), &vote(1)));
        assert!(store.write(&large(5001), &vote(2)));
        assert!(store.write(&large(5000), &vote(3)));
        store.validate();
        assert_eq!(run(&path, 1).1, Some(vec![(large(5000), vote(3)), (large(5001), vote(2))]));
        fs::remove_dir_all(&dir).unwrap();
    }
}
