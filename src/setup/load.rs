//! Reads the configuration file, and the keys and passwords that it names.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use vipd_data::event::Secrets;
use vipd_formats::config::{self, Config, Diagnostic, HostError, redact};
use vipd_formats::wire::peer::Keyring;
use vipd_linux::state::key_copies;
use vipd_linux::system::{file, image};

use super::options::Options;

/// The largest configuration file: enough for more than 50,000 addresses.
pub(crate) const CONFIG_FILE: u64 = 4 << 20;

const PASSWORD_FILE: u64 = 4096;

const SECRET_FILE: u64 = 64 * 1024;

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    /// A file cannot be read. This may be temporary: the file is being replaced, or gets its
    /// rights.
    #[error("cannot use {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    /// The configuration has mistakes; the text shows them.
    #[error("the file has mistakes, which `vipctl check` shows\n\n{0}")]
    Invalid(String),
    #[error("{}: {source}", path.display())]
    NotANode { path: PathBuf, source: HostError },
    #[error(
        "{0} was removed from its cluster, so vipd does not start. Clients are served by the other \
         hosts. Uninstall vipd with `apt purge vipd`, or let this host join again with `vipctl node \
         add` on another one"
    )]
    Removed(String),
    #[error(
        "this host is called {host}, but has the state and the address of {node}. Another machine answers \
         for that address, or the network cannot be asked, so vipd does not run as {node}. If this host is \
         a clone, give it its own address, and add it with `vipctl node add`"
    )]
    MayBeClone { host: String, node: String },
    #[error("secret {}: {why}; `vipctl doctor` says how to repair it", path.display())]
    Secret { path: PathBuf, why: String },
    #[error(
        "password-file {} of group {group:?}: {why}; `vipctl doctor` says how to repair it",
        path.display()
    )]
    Password { path: PathBuf, group: String, why: String },
}

impl LoadError {
    /// Whether the next attempt may succeed: the file may be readable then, and the host may have
    /// its name, unless the command line names it.
    pub(crate) fn is_temporary(&self, is_named: bool) -> bool {
        match self {
            Self::Unreadable { .. } | Self::MayBeClone { .. } => true,
            Self::NotANode { .. } => !is_named,
            Self::Invalid(_) | Self::Removed(_) | Self::Secret { .. } | Self::Password { .. } => {
                false
            }
        }
    }
}

/// Reads and validates a file; returns the configuration, its text, and warnings.
pub(crate) fn read(path: &Path) -> Result<(Config, String, String), LoadError> {
    let text = file::read_text(path, CONFIG_FILE)
        .map_err(|source| LoadError::Unreadable { path: path.to_owned(), source })?;
    let name = path.display().to_string();

    // These texts go to the log and the status, which more people can read than the file.
    let render =
        |found: &[Diagnostic]| config::render(found, &name, &redact::starred(&text), false);
    let (config, warnings) =
        config::parse(&text).map_err(|mistakes| LoadError::Invalid(render(&mistakes)))?;
    let warnings = if warnings.is_empty() { String::new() } else { render(&warnings) };
    Ok((config, text, warnings))
}

pub(crate) fn load(options: &Options) -> Result<Loaded, LoadError> {
    let path = &options.config;
    let (config, text, warnings) = read(path)?;
    let me = config.validate_for(&options.node).map_err(|source| {
        match file::read_text(&options.removal_path(), file::STATE) {
            Ok(name) if name == options.node => LoadError::Removed(name),
            Ok(_) | Err(_) => LoadError::NotANode { path: path.clone(), source },
        }
    })?;
    let secrets = secrets(&config)?;
    let keys = keys(&config)?;
    Ok(Loaded { config: Arc::new(config), me, secrets, keys, text, warnings })
}

pub(crate) fn secrets(config: &Config) -> Result<Secrets, LoadError> {
    let read = |group: &config::Group| {
        group.password_file.as_deref().map(|path| {
            let bytes = private(path, PASSWORD_FILE)
                .map_err(|source| LoadError::Unreadable { path: path.to_owned(), source })?;
            config::password(&bytes).map_err(|why| LoadError::Password {
                path: path.to_owned(),
                group: group.name.clone(),
                why: why.to_string(),
            })
        })
    };
    config.groups.iter().map(|g| read(g).transpose()).collect::<Result<_, _>>().map(Secrets)
}

/// The cluster's keys; `None` if the configuration names none.
pub(crate) fn keys(config: &Config) -> Result<Option<Keyring>, LoadError> {
    let Some(path) = config.secret.as_deref() else { return Ok(None) };
    let keys = keyring(path);
    // A host that is alone needs them only when another one joins.
    if config.has_channel() { keys.map(Some) } else { Ok(keys.ok()) }
}

fn keyring(path: &Path) -> Result<Keyring, LoadError> {
    let refuse = |why: String| LoadError::Secret { path: path.to_owned(), why };
    if let Some(why) = key_copies::mistake_in(path) {
        return Err(refuse(why));
    }
    let bytes = private(path, SECRET_FILE)
        .map_err(|source| LoadError::Unreadable { path: path.to_owned(), source })?;
    Keyring::parse(&bytes).map_err(|e| refuse(e.to_string()))
}

/// Why the secrets of a file cannot be used on this host.
pub(crate) fn unusable_secrets(config: &Config) -> Option<String> {
    secrets(config).err().or_else(|| keys(config).err()).map(|error| error.to_string())
}

/// Reads a file that other users must not be able to read.
pub(crate) fn private(path: &Path, longest: u64) -> io::Result<Vec<u8>> {
    use std::os::unix::fs::MetadataExt as _;
    let mode = fs::metadata(path)?.mode() & 0o777;
    if mode & 0o007 != 0 {
        let why = format!("every user can read it (mode {mode:03o}): run `chmod o=` for it");
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
    }
    file::read(&key_copies::readable(path), longest).map_err(|error| {
        if error.kind() != io::ErrorKind::PermissionDenied {
            return error;
        }
        let why = format!("{error}. Run {}", image::share_command(path.display()));
        io::Error::new(error.kind(), why)
    })
}

/// A valid configuration, with the secrets that it refers to.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) config: Arc<Config>,
    pub(crate) me: usize,
    pub(crate) secrets: Secrets,
    /// The cluster's keys; `None` if the hosts have no channel to each other.
    pub(crate) keys: Option<Keyring>,
    /// The text of the file.
    pub(crate) text: String,
    /// Warnings, as text.
    pub(crate) warnings: String,
}
