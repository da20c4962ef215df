//! Why a command failed, and what to do next.

use std::io;
use std::path::Path;

use vipd_linux::state::secret::SecretError;

use crate::api::client::ClientError;
use crate::cli::{CONFIG_FILE, Common, exit};
use crate::setup::removed;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("cannot write the output: {0}")]
    Output(io::Error),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(
        "This host was removed from its cluster, so vipd does not run here. The other hosts serve the \
         clients\nYou can uninstall vipd. To let this host join again, move {CONFIG_FILE} away, and run \
         `vipctl node add NAME ADDRESS` on another host"
    )]
    Removed,
    /// The command line names something that does not exist.
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Other(String),
}

impl Failure {
    /// Names the cause if vipd does not run because this host was removed.
    pub(super) fn or_removal(self, common: &Common) -> Self {
        let is_off =
            matches!(self, Self::Client(ClientError::NoSocket(_) | ClientError::NotListening(_)));
        if is_off && common.has_default_socket() && removed::is_this_host() {
            Self::Removed
        } else {
            self
        }
    }

    pub(super) fn exit_status(&self) -> u8 {
        match self {
            Self::Client(e) if !e.is_refusal() => exit::NOT_ASKED,
            Self::Removed | Self::Usage(_) => exit::NOT_ASKED,
            Self::Client(_) | Self::Secret(_) | Self::Output(_) | Self::Other(_) => exit::FAILED,
        }
    }
}

/// The next step on a host without a configuration; empty if there is one.
pub(super) fn first_step() -> &'static str {
    let file = Path::new(CONFIG_FILE);
    if file.exists() {
        ""
    } else if file.with_file_name("secret").exists() {
        "\nThe file was here before, because its key still is. Copy it from another host"
    } else {
        "\nThis host has no configuration yet. Run `vipctl join`, or `vipctl init` on the first host"
    }
}

/// What to do about an error of the operating system, as a line that follows the message.
#[allow(clippy::wildcard_enum_match_arm, reason = "all other kinds get the same advice")]
pub(super) fn next_step(error: &io::Error) -> &'static str {
    use io::ErrorKind as Kind;
    match error.kind() {
        Kind::PermissionDenied => "\nCheck the permissions, or use sudo",
        Kind::NotFound | Kind::NotADirectory | Kind::IsADirectory => {
            vipd_linux::system::image::choose(
                "\nCheck the path",
                "\nCheck the path. A container sees only the mounted directories, such as /etc/vipd",
            )
        }
        Kind::AlreadyExists => "\nMove the existing file away, or use another path",
        Kind::StorageFull | Kind::QuotaExceeded => "\nMake room on that file system",
        Kind::ReadOnlyFilesystem => "\nMount that file system for writing, or use another path",
        Kind::InvalidData => "\nUse UTF-8 text",
        _ => "\nTry again. If this repeats, check `dmesg` and the limits in `ulimit -a`",
    }
}

/// Says what vipctl could not do, why, and what to do next.
pub(super) fn cannot(what: &str, error: &io::Error) -> Failure {
    Failure::Other(format!("cannot {what}: {error}{}", next_step(error)))
}

pub(super) fn cannot_write(path: &Path, why: &io::Error) -> Failure {
    cannot(&format!("write {}", path.display()), why)
}
