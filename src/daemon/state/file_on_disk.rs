//! Compares the configuration file and the key on disk with those in force, so that a problem is
//! known before the next start.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use vipd_core::monitoring::message;
use vipd_core::monitoring::status::Condition;
use vipd_formats::config::{self, Config};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::{KeyId, Keyring};
use vipd_linux::check::cached_file::CachedFile;
use vipd_linux::state::key_copies;
use vipd_linux::system::{clock, file};

use crate::setup::load::{CONFIG_FILE, LoadError, keys};

/// How often to look whether a file has changed.
const INTERVAL: Duration = Duration::from_secs(5);
/// The hash of a file that cannot have been loaded.
const WITH_MISTAKES: u64 = 0;

/// What was loaded last.
pub(crate) struct Version {
    config: Arc<Config>,
    hash: u64,
    keys: BTreeSet<KeyId>,
}

impl Version {
    pub(crate) fn new(config: &Arc<Config>, keys: Option<&Keyring>) -> Self {
        Self { config: Arc::clone(config), hash: config.file_hash(), keys: ids(keys) }
    }
}

fn ids(keys: Option<&Keyring>) -> BTreeSet<KeyId> {
    keys.into_iter().flat_map(Keyring::ids).collect()
}

/// The keys in the file that `config` names, or why they are not known.
fn keys_on_disk(config: &Config) -> Result<BTreeSet<KeyId>, Difference> {
    match keys(config) {
        Ok(keys) => Ok(ids(keys.as_ref())),
        Err(LoadError::Unreadable { path, .. }) if key_copies::awaits_copy(&path) => {
            Err(Difference::Keys)
        }
        Err(why) => Err(Difference::Unusable(why.to_string())),
    }
}

/// A configuration file, with the key that it names.
pub(crate) struct FileOnDisk {
    path: PathBuf,
    loaded: Mutex<Version>,
    /// Since when the files on disk are not those in force, and how they differ.
    difference: Mutex<Option<(Instant, Difference)>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Difference {
    /// The configuration was edited.
    Edited,
    /// It was edited and has mistakes.
    Mistakes,
    /// The file of keys was edited.
    Keys,
    /// The file of keys has none of the keys in force.
    OtherKeys,
    /// A file cannot be read or used, for this reason.
    Unusable(String),
}

impl FileOnDisk {
    pub(crate) fn new(path: &Path, loaded: Version) -> Self {
        Self { path: path.to_owned(), loaded: Mutex::new(loaded), difference: Mutex::default() }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn set_loaded(&self, loaded: Version) {
        *self.loaded() = loaded;
        *self.difference() = None;
    }

    fn loaded(&self) -> MutexGuard<'_, Version> {
        self.loaded.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn difference(&self) -> MutexGuard<'_, Option<(Instant, Difference)>> {
        self.difference.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Compares the files regularly. It never ends.
    pub(crate) async fn watch(&self) {
        let mut file = CachedFile::new(self.path.clone());
        loop {
            clock::next_period(INTERVAL).await;
            let config = Arc::clone(&self.loaded().config);
            let keys = tokio::task::spawn_blocking(move || keys_on_disk(&config)).await;
            if let (Ok(hash), Ok(keys)) = (file.get(hash).await, keys) {
                self.compare(hash, keys);
            }
        }
    }

    fn compare(&self, hash: io::Result<u64>, keys: Result<BTreeSet<KeyId>, Difference>) {
        let loaded = self.loaded();
        let found = match (hash, keys) {
            (Err(why), _) => Some(Difference::Unusable(format!("{}: {why}", self.path.display()))),
            (Ok(WITH_MISTAKES), _) => Some(Difference::Mistakes),
            (Ok(hash), _) if hash != loaded.hash => Some(Difference::Edited),
            (Ok(_), Err(difference)) => Some(difference),
            (Ok(_), Ok(keys)) if keys == loaded.keys => None,
            (Ok(_), Ok(keys)) if keys.is_disjoint(&loaded.keys) => Some(Difference::OtherKeys),
            (Ok(_), Ok(_)) => Some(Difference::Keys),
        };
        let mut difference = self.difference();
        let since = difference.as_ref().map_or_else(clock::now, |(since, _)| *since);
        *difference = found.map(|found| (since, found));
    }

    pub(crate) fn condition(&self) -> Option<Condition> {
        let (since, difference) = self.difference().clone()?;
        let secret = self.loaded().config.secret.clone().unwrap_or_default();
        let fact = match &difference {
            Difference::Edited => message::File::Edited(&self.path),
            Difference::Mistakes => message::File::Mistakes(&self.path),
            Difference::Keys => message::File::KeysEdited(&secret),
            Difference::OtherKeys => message::File::OtherKeys(&secret),
            Difference::Unusable(why) => message::File::Unusable(why),
        };
        Some(Condition::new(since, fact))
    }
}

/// The hash of what the file says.
fn hash(path: &Path) -> io::Result<u64> {
    let text = file::read_text(path, CONFIG_FILE)?;
    Ok(config::parse(&text).map_or(WITH_MISTAKES, |(config, _)| config.file_hash()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_core::monitoring::status::Severity;

    const FILE: &str = "
        [[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"
        [[node]]\nname = \"hap2\"\naddress = \"192.168.34.133\"
        [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.168.34.85/24\"]
    ";

    #[test]
    fn files_that_differ_from_those_in_force_are_reported() {
        let dir = std::env::temp_dir().join(format!("vipd-on-disk-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let (path, key) = (dir.join("vipd.toml"), dir.join("secret"));
        let cluster =
            format!("cluster = {{ name = \"lb\", secret = \"{}\" }}\n{FILE}", key.display());
        let write_key = |lines: &str| {
            std::fs::remove_file(&key).unwrap_or_default();
            vipd_linux::state::secret::create_private(&key, lines.as_bytes()).unwrap();
        };
        let load = |text: &str| {
            let config = Arc::new(config::parse(text).unwrap().0);
            Version::new(&config, keys(&config).unwrap().as_ref())
        };
        let (old, new) = ("0123456789abcdef".repeat(4), "fedcba9876543210".repeat(4));
        write_key(&old);
        std::fs::write(&path, &cluster).unwrap();
        let file = FileOnDisk::new(&path, load(&cluster));
        let found = || {
            let config = Arc::clone(&file.loaded().config);
            file.compare(hash(&path), keys_on_disk(&config));
            file.condition().map(|c| (c.name.to_string(), c.severity))
        };
        let is = |name: &str, severity| Some((name.to_owned(), severity));
        assert_eq!(found(), None);

        write_key(&format!("{new}\n{old}"));
        assert_eq!(found(), is("file-not-loaded", Severity::Info));
        write_key(&new);
        assert_eq!(found(), is("file-not-loaded", Severity::Warn));
        std::fs::remove_file(&key).unwrap();
        assert_eq!(found(), is("cannot-restart", Severity::Warn));
        write_key(&old);

        std::fs::write(&path, format!("# a comment\n{cluster}")).unwrap();
        assert_eq!(found(), None);
        std::fs::write(&path, "[cluster").unwrap();
        assert_eq!(found(), is("file-not-loaded", Severity::Warn));
        let edited = cluster.replace("vrid = 85", "vrid = 85\npreempt = true");
        std::fs::write(&path, &edited).unwrap();
        assert_eq!(found(), is("file-not-loaded", Severity::Info));
        file.set_loaded(load(&edited));
        assert_eq!((file.condition(), found()), (None, None));
        std::fs::remove_file(&path).unwrap();
        assert_eq!(found(), is("cannot-restart", Severity::Warn));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
