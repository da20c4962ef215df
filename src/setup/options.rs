//! The options of a node, and why it could not start.

use std::path::PathBuf;
use vipd_linux::system::image;

use super::instance::InstanceError;
use super::load::LoadError;

/// See [`Options::removal_path`].
pub(crate) const REMOVED_FILE: &str = "removed";

/// With this file in the runtime directory, `vipctl migrate --undo` says that keepalived takes over when
/// vipd has stopped.
pub(crate) const SUCCESSOR_FILE: &str = "keepalived-follows";

/// The command-line options of a node.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The configuration file.
    pub(crate) config: PathBuf,
    /// The name of this node in the configuration.
    pub(crate) node: String,
    /// The name of this host, if it was renamed and the configuration was not changed.
    pub(crate) new_host_name: Option<String>,
    /// Directory of the lock, and of state that a reboot may delete.
    pub(crate) runtime_dir: PathBuf,
    /// Unix socket of the API.
    pub(crate) socket: PathBuf,
    /// Directory of state that survives a reboot.
    pub(crate) state_dir: PathBuf,
    /// Directory that shows whether an old state directory was put back.
    pub(crate) cache_dir: Option<PathBuf>,
    /// Directory where the kernel's gate is pinned.
    pub(crate) gate_dir: PathBuf,
    /// File of the trace to write.
    pub(crate) record: Option<PathBuf>,
}

impl Options {
    /// The file that keeps this node's votes for the next run of this boot.
    pub(crate) fn vote_path(&self) -> PathBuf {
        self.runtime_dir.join("votes")
    }

    /// The file with the name of this node, once an applied file has removed it.
    pub(crate) fn removal_path(&self) -> PathBuf {
        self.state_dir.join(REMOVED_FILE)
    }
}

/// Why the daemon could not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("{0}")]
    Config(#[from] LoadError),
    #[error(transparent)]
    Instance(#[from] InstanceError),
    #[error(
        "cannot open kernel sockets: {0}; vipd needs CAP_NET_ADMIN and CAP_NET_RAW: use {how}",
        how = image::choose("`systemctl start vipd`, or run it as root", "the settings in containers.md")
    )]
    Capabilities(std::io::Error),
    #[error(
        "vipd cannot start, because it cannot use {}: {source}. Let vipd write to that directory, or \
         name another one with --state-dir", path.display()
    )]
    State { path: PathBuf, source: std::io::Error },
    #[error(
        "cannot replace or remove the stored votes in {}: {source}. With outdated votes two hosts \
         could serve at once, so this host neither votes nor serves. Let vipd write to that \
         directory, then restart it", path.display()
    )]
    Votes { path: PathBuf, source: std::io::Error },
    #[error("vipd cannot record to {}: {why}. Start vipd without --record", path.display())]
    Trace { path: PathBuf, why: String },
    #[error(
        "vipd cannot start, because the system refused it a resource ({what}): {source}. This host \
         neither votes nor serves. Check `dmesg`, and the limits in {}",
        image::service_settings()
    )]
    Io { what: &'static str, source: std::io::Error },
}

pub(crate) fn io_error(what: &'static str) -> impl Fn(std::io::Error) -> StartError {
    move |source| StartError::Io { what, source }
}
