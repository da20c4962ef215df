//! Errors of the gate, in words for the operator.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use vipd_formats::types::Instant;

use super::requirements::Platform;

/// A queueing discipline or a filter of another program, which leaves no room for the gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// What it is, and on which interface.
    pub what: String,
    /// How both can work together.
    pub remedy: String,
}

fn mount_advice(dir: &Path) -> String {
    let for_container = "a container needs its host's /sys/fs/bpf/vipd at /run/vipd-bpf";
    if crate::system::image::is_inside() {
        return for_container.to_owned();
    }
    let dir = dir.display();
    format!(
        "run `systemctl restart vipd-gate.service`, or mount one on the host with `mkdir -p {dir} && \
         mount -t bpf bpf {dir}`; {for_container}"
    )
}

/// Why the gate cannot be opened or changed.
#[derive(Debug, thiserror::Error)]
pub enum GateError {
    /// The directory is not on a BPF file system.
    #[error(
        "{} is not on a BPF file system, so the gate would disappear when vipd ends: {}",
        dir.display(),
        mount_advice(dir)
    )]
    NoBpffs {
        /// The directory.
        dir: PathBuf,
    },
    /// The kernel refused to mount one.
    #[error(
        "cannot mount a BPF file system for the gate at {dir}: {source}; mount one with `mount -t \
         bpf bpf {dir}`, or name another directory with --gate-dir",
        dir = dir.display()
    )]
    Mount {
        /// Where it was to be mounted.
        dir: PathBuf,
        /// The kernel's error.
        source: io::Error,
    },
    /// The kernel does not support bpf(2).
    #[error(
        "this kernel does not support BPF programs (CONFIG_BPF_SYSCALL, CONFIG_NET_CLS_BPF), or a \
         seccomp filter blocks them"
    )]
    NoBpf,
    /// This process may not do that.
    #[error("not allowed to {doing}: {source}; {advice}")]
    Refused {
        /// The refused action.
        doing: String,
        /// The kernel's error.
        source: io::Error,
        /// What to do about it on this host.
        advice: String,
    },
    /// The kernel considers the program unsafe, or lacks a feature that it uses.
    #[error(
        "the kernel refuses the gate's program \"{program}\": {source} ({verdict}); {}",
        Platform::here().after_rejection()
    )]
    Rejected {
        /// The program's name.
        program: &'static str,
        /// The kernel's error.
        source: io::Error,
        /// The verifier's reason.
        verdict: String,
    },
    /// The gate in the directory is of another version of vipd, and still in use.
    #[error(
        "{path} was made by another version of vipd, whose gate stays open for {left:?}: stop that \
         vipd, and this one goes on by itself after that time",
        path = path.display(), left = until.since(*now)
    )]
    Layout {
        /// The file.
        path: PathBuf,
        /// The latest deadline in it.
        until: Instant,
        /// The current time.
        now: Instant,
    },
    /// The built-in object file is damaged.
    #[error("the gate's programs, which are built into vipd, are damaged: {0}; reinstall vipd")]
    Object(String),
    /// This process has another boot clock than the kernel.
    #[error(
        "the boot clock is {offset:?} off the kernel's: vipd runs in a time namespace, where the \
         gate's deadlines would be wrong; start vipd outside of it"
    )]
    Clock {
        /// The difference.
        offset: Duration,
    },
    /// There are too many addresses.
    #[error("the gate has room for {capacity} addresses and {wanted} are wanted")]
    Full {
        /// The maximum number of addresses.
        capacity: usize,
        /// The requested number.
        wanted: usize,
    },
    /// Another program uses the gate's place on an interface.
    #[error("{}: {}", .0.what, .0.remedy)]
    Occupied(Obstacle),
    /// The kernel lacks a feature.
    #[error("cannot {doing}: {source}; {advice}")]
    Unsupported {
        /// The failed action.
        doing: String,
        /// The kernel's error.
        source: io::Error,
        /// How to get the feature.
        advice: String,
    },
    /// Any other failure.
    #[error("cannot {doing}: {source}")]
    Kernel {
        /// The failed action.
        doing: String,
        /// The kernel's error.
        source: io::Error,
    },
}

impl GateError {
    /// The kernel does not know something that `module` provides.
    pub(super) fn without_module(doing: String, source: io::Error, module: &str) -> Self {
        let advice = format!(
            "the kernel lacks the module {module}: install it, and run `modprobe {module}`"
        );
        Self::Unsupported { doing, source, advice }
    }

    /// Whether a list could not be read only because other programs kept changing it.
    pub fn is_busy(&self) -> bool {
        matches!(self, Self::Kernel { source, .. } if source.kind() == io::ErrorKind::ResourceBusy)
    }

    /// Chooses the variant for a kernel error.
    pub(super) fn of(doing: impl Into<String>, source: io::Error) -> Self {
        let doing = doing.into();
        match source.raw_os_error() {
            Some(libc::ENOSYS) => Self::NoBpf,
            Some(libc::EPERM | libc::EACCES) => {
                Self::Refused { doing, source, advice: Platform::here().after_denial() }
            }
            _ => Self::Kernel { doing, source },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_missing_privileges() {
        let error = GateError::of("make a map", io::Error::from_raw_os_error(libc::EPERM));
        let message = error.to_string();
        assert!(
            message.starts_with("not allowed to make a map: Operation not permitted"),
            "{message}"
        );
        assert!(message.contains("CAP_BPF and CAP_NET_ADMIN"), "{message}");
        let error = GateError::of("make a map", io::Error::from_raw_os_error(libc::ENOSYS));
        assert!(error.to_string().contains("does not support BPF programs"), "{error}");
    }
}
