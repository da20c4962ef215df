//! The file of secret keys: the daemon reads it, `vipctl keygen` creates it and adds keys.

use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::rand::{GetRandomFlags, getrandom};
use vipd_formats::wire::peer::{KeyError, KeyId, Keyring};
use zeroize::Zeroizing;

use super::{durable, key_copies};

/// The size of a new key in bytes.
const KEY: usize = 32;
/// The largest file that is read: room for the maximum number of keys with long comments.
const MAX_SIZE: u64 = 1 << 16;
/// Only the owner may read and write.
const PRIVATE: u32 = 0o600;

/// What is wrong with a file of keys. Never contains any part of a key.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The file cannot be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The kernel's error.
        source: io::Error,
    },
    /// The content is invalid.
    #[error("{}: {source}", path.display())]
    Keys {
        /// The file.
        path: PathBuf,
        /// The error in it.
        source: KeyError,
    },
    /// The file already exists and was not changed.
    #[error("{} is there already. To add a new key to it, use --add", path.display())]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// The kernel returned no random bytes.
    #[error(
        "the kernel gave no random bytes for a key: {0}. Check that no seccomp filter blocks \
         getrandom"
    )]
    Random(io::Error),
}

trait At<T> {
    fn at(self, path: &Path) -> Result<T, SecretError>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, path: &Path) -> Result<T, SecretError> {
        self.map_err(|source| SecretError::Io { path: path.to_owned(), source })
    }
}

/// The content of a file of keys.
#[derive(Clone, Debug)]
pub struct Secret {
    /// The keys, newest first.
    pub keys: Keyring,
    /// Whether users other than its owner and group can read the file.
    pub is_public: bool,
}

/// Reads a file of keys.
///
/// # Errors
/// It cannot be read, or its content is invalid.
pub fn read(path: &Path) -> Result<Secret, SecretError> {
    let (text, mode) = text(path)?;
    Ok(Secret { keys: parse(path, &text)?, is_public: mode & 0o007 != 0 })
}

/// Creates a random key and returns it as a line for the file.
///
/// # Errors
/// The kernel returned no random bytes.
pub fn new_key() -> Result<Zeroizing<String>, SecretError> {
    let mut key = Zeroizing::new([0; KEY]);
    let mut missing = &mut key[..];
    while !missing.is_empty() {
        let got = match getrandom(&mut *missing, GetRandomFlags::empty()) {
            Err(rustix::io::Errno::INTR) => 0,
            got => got.map_err(|e| SecretError::Random(e.into()))?,
        };
        missing = missing.get_mut(got..).unwrap_or_default();
    }
    let mut line = Zeroizing::new(String::with_capacity(2 * KEY + 1));
    for byte in key.iter() {
        // Writing to a string cannot fail.
        let _ = write!(line, "{byte:02x}");
    }
    line.push('\n');
    Ok(line)
}

/// Creates a file with one new key that only its owner can read. Returns the key's id.
///
/// # Errors
/// The file already exists or cannot be created.
pub fn create(path: &Path) -> Result<KeyId, SecretError> {
    let line = new_key()?;
    let id = newest(path, line.as_bytes())?;
    create_private(path, line.as_bytes())?;
    Ok(id)
}

/// Creates a file that only its owner can read.
///
/// # Errors
/// The file already exists or cannot be created.
pub fn create_private(path: &Path, content: &[u8]) -> Result<(), SecretError> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(path);
    let mut file = match opened {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
            return Err(SecretError::Exists { path: path.to_owned() });
        }
        opened => opened.at(path)?,
    };
    let written = write_content(&mut file, Permissions::from_mode(PRIVATE), content);
    written.and_then(|()| durable::sync_directory(path)).inspect_err(|_| discard(path)).at(path)
}

/// Adds a new key at the top of a file, and keeps owner and mode. The file is replaced at once, so
/// it is never incomplete. Returns the key's id.
///
/// # Errors
/// The file cannot be read or replaced, is invalid, or has the maximum number of keys.
pub fn add(path: &Path) -> Result<KeyId, SecretError> {
    let (old, _) = text(path)?;
    parse(path, &old)?;
    let line = new_key()?;
    let mut all = Zeroizing::new(Vec::with_capacity(line.len() + old.len()));
    all.extend(line.as_bytes());
    all.extend(old.iter());
    let id = newest(path, &all)?;
    durable::rewrite(path, &all).at(path)?;
    Ok(id)
}

fn write_content(file: &mut File, mode: Permissions, text: &[u8]) -> io::Result<()> {
    file.set_permissions(mode)?;
    file.write_all(text)?;
    file.sync_all()
}

/// Removes an incomplete file. Its error was already returned.
fn discard(path: &Path) {
    let _ = fs::remove_file(path);
}

/// The content and the mode of a file.
fn text(path: &Path) -> Result<(Zeroizing<Vec<u8>>, u32), SecretError> {
    let file = File::open(key_copies::readable(path)).at(path)?;
    let metadata = file.metadata().at(path)?;
    // Allocate all at once: a growing vector would leave copies of the keys in memory.
    let length = usize::try_from(metadata.len().min(MAX_SIZE)).unwrap_or(0);
    let mut text = Zeroizing::new(Vec::with_capacity(length + 1));
    file.take(MAX_SIZE + 1).read_to_end(&mut text).at(path)?;
    if text.len() as u64 > MAX_SIZE {
        return Err(io::Error::from(io::ErrorKind::FileTooLarge)).at(path);
    }
    Ok((text, metadata.mode()))
}

fn parse(path: &Path, text: &[u8]) -> Result<Keyring, SecretError> {
    Keyring::parse(text).map_err(|source| SecretError::Keys { path: path.to_owned(), source })
}

fn newest(path: &Path, text: &[u8]) -> Result<KeyId, SecretError> {
    let id = parse(path, text)?.ids().next();
    id.ok_or_else(|| SecretError::Keys { path: path.to_owned(), source: KeyError::Empty })
}
