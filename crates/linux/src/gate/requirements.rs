//! What the gate needs of the kernel, and which of that a host lacks.

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};

use crate::system::image;
use crate::system::release::Linux;

/// The first version with `CAP_BPF`, and with the boot clock for programs.
const OLDEST: Linux = Linux(5, 8);
/// From this version on, maps and programs do not count as locked memory.
const UNLOCKED: Linux = Linux(5, 11);
/// The kernel gives the user namespace of the host this fixed number.
const HOST_USERS: &str = "user:[4026531837]";

/// The properties of a host that can explain why the kernel refuses the gate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Platform {
    linux: Option<Linux>,
    /// The limit of locked memory in bytes, if there is one.
    locked: Option<u64>,
    is_in_user_namespace: bool,
}

impl Platform {
    pub(super) fn here() -> Self {
        let limit = getrlimit(Resource::RLIMIT_MEMLOCK).ok().map(|(soft, _)| soft);
        let users = std::fs::read_link("/proc/self/ns/user");
        Self {
            linux: Linux::running(),
            locked: limit.filter(|limit| *limit != RLIM_INFINITY),
            is_in_user_namespace: users.is_ok_and(|name| name.as_os_str() != HOST_USERS),
        }
    }

    /// The advice for a kernel that is too old.
    pub(super) fn too_old(self) -> Option<String> {
        let linux = self.linux.filter(|linux| *linux < OLDEST)?;
        Some(format!(
            "this is {linux}, and the gate needs {OLDEST} or later: install a newer kernel"
        ))
    }

    /// The advice after the verifier has refused a program.
    pub(super) fn after_rejection(self) -> String {
        self.too_old().unwrap_or_else(|| {
            "install the latest kernel of your distribution, and report this message with the \
             output of `uname -r`"
                .to_owned()
        })
    }

    /// The advice after the kernel has denied a map or a program.
    pub(super) fn after_denial(self) -> String {
        if self.is_in_user_namespace {
            return "this is a user namespace, such as an unprivileged LXC container, where no \
                    capability allows BPF. Use a virtual machine, or do without the gate: \
                    `safety = \"vrrp\"`, and no `virtual-mac`"
                .to_owned();
        }
        let rights = image::choose(
            "vipd needs CAP_BPF and CAP_NET_ADMIN, and no seccomp filter or security module may \
             block bpf(2)",
            "the container needs the capabilities BPF and NET_ADMIN. If it has them, its seccomp \
             profile (Podman 4) or SELinux blocks bpf(2): see containers.md",
        );
        match (self.too_old(), self.linux.filter(|linux| *linux < UNLOCKED).zip(self.locked)) {
            (Some(advice), _) => advice,
            (None, Some((linux, bytes))) => format!(
                "{linux} counts the gate as locked memory, which is limited to {} KiB here: set \
                 LimitMEMLOCK=infinity in the unit, or run `ulimit -l unlimited`. Also, {rights}",
                bytes / 1024
            ),
            (None, None) => rights.to_owned(),
        }
    }
}

/// Raises the limit of locked memory as far as this process may, if the gate counts against it.
pub(super) fn make_room() {
    let set = |limit| setrlimit(Resource::RLIMIT_MEMLOCK, limit, limit);
    if UNLOCKED.is_newer_than_running() && set(RLIM_INFINITY).is_err() {
        // If the limit stays too low, the kernel refuses a map, and that error names the limit.
        let _ = getrlimit(Resource::RLIMIT_MEMLOCK).and_then(|(_, hard)| set(hard));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(major: u32, minor: u32, locked: Option<u64>) -> Platform {
        Platform { linux: Some(Linux(major, minor)), locked, is_in_user_namespace: false }
    }

    #[test]
    fn locked_memory_is_named_only_where_it_can_be_the_cause() {
        let advice = host(5, 10, Some(65536)).after_denial();
        assert!(advice.contains("64 KiB here: set LimitMEMLOCK=infinity"), "{advice}");
        for other in [host(5, 10, None), host(5, 11, Some(65536))] {
            assert!(other.after_denial().starts_with("vipd needs CAP_BPF"), "{other:?}");
        }
    }

    #[test]
    fn only_an_old_kernel_is_called_too_old() {
        let old = host(5, 4, Some(65536));
        for advice in [old.after_denial(), old.after_rejection()] {
            assert!(
                advice.starts_with("this is Linux 5.4, and the gate needs Linux 5.8"),
                "{advice}"
            );
        }
        assert!(!host(6, 1, None).after_rejection().contains("5.8"));
    }
}
