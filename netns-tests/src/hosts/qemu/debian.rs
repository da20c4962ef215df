//! What the machines take from Debian's packages, such as kernels and their default settings.
//! Downloads are kept below `target/qemu`.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};

use super::architecture::Architecture;
use crate::{Error, Result, run};

/// Where downloads are kept.
pub(super) const CACHE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/qemu");
const UNPACK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/unpack.sh");
/// Time limit for downloading and unpacking.
const DOWNLOAD: Duration = Duration::from_mins(10);

/// A Debian release, for its kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Debian 11, with Linux 5.10: BPF maps count as locked memory.
    Bullseye,
    /// Debian 12, with Linux 6.1: BPF programs are filters of `tc`.
    Bookworm,
    /// Debian 13, with Linux 6.12, which has TCX.
    Trixie,
}

impl Release {
    fn codename(self) -> &'static str {
        match self {
            Self::Bullseye => "bullseye",
            Self::Bookworm => "bookworm",
            Self::Trixie => "trixie",
        }
    }

    /// The package with the default sysctls, apart from those of systemd.
    fn sysctl_package(self) -> &'static str {
        match self {
            Self::Bullseye | Self::Bookworm => "procps",
            Self::Trixie => "linux-sysctl-defaults",
        }
    }
}

/// A kernel with its modules.
#[derive(Debug)]
pub(super) struct Kernel {
    root: PathBuf,
    version: String,
}

impl Kernel {
    /// Finds the kernel of a release below `target/qemu`, or gets it from a mirror.
    pub(super) fn get(release: Release, architecture: Architecture) -> Result<Self> {
        let name = format!("{}-{}", release.codename(), architecture.name());
        let image = format!("linux-image-{}", architecture.name());
        let packages = [&image, "systemd", release.sysctl_package()];
        let root = unpack(&name, release, architecture, &packages)?;
        let _one_at_a_time = lock()?;
        if !root.join("lib").exists() {
            symlink("usr/lib", root.join("lib")).map_err(Error::io("link /lib"))?;
        }
        let version = names(&root.join("lib/modules"))?.pop();
        let version =
            version.ok_or(Error::Answer { what: image, text: "no modules".to_owned() })?;
        let kernel = Self { root, version };
        if !kernel.modules().join("modules.dep").exists() {
            let root = kernel.root.display().to_string();
            run::stdout_within(&["depmod", "-b", &root, &kernel.version], "", DOWNLOAD)?;
        }
        Ok(kernel)
    }

    pub(super) fn image(&self) -> PathBuf {
        self.root.join("boot").join(format!("vmlinuz-{}", self.version))
    }

    pub(super) fn modules(&self) -> PathBuf {
        self.root.join("lib/modules").join(&self.version)
    }

    /// The sysctls of a default installation, as a file for the `sysctl` of `busybox`.
    pub(super) fn sysctls(&self) -> Result<String> {
        let dir = self.root.join("usr/lib/sysctl.d");
        let mut settings = String::new();
        for name in names(&dir)? {
            let text = fs::read_to_string(dir.join(name)).map_err(Error::io("read sysctls"))?;
            for line in text.lines().filter(|line| line.contains('=')) {
                // `busybox` knows neither optional keys nor patterns. These stand for interfaces,
                // and a machine starts with only one.
                settings += &line.trim_start_matches('-').replace('*', "lo");
                settings.push('\n');
            }
        }
        Ok(settings)
    }
}

/// The directory `name` below `target/qemu`, with these packages and all that they depend on.
pub(super) fn unpack(
    name: &str,
    release: Release,
    architecture: Architecture,
    packages: &[&str],
) -> Result<PathBuf> {
    let _one_at_a_time = lock()?;
    let dir = format!("{CACHE}/{name}");
    let command = [&[UNPACK, &dir, release.codename(), architecture.name()], packages].concat();
    run::stdout_within(&command, "", DOWNLOAD)?;
    Ok(dir.into())
}

fn lock() -> Result<Flock<File>> {
    fs::create_dir_all(CACHE).map_err(Error::io("make target/qemu"))?;
    let lock = File::create(Path::new(CACHE).join("lock")).map_err(Error::io("make a lock"))?;
    Flock::lock(lock, FlockArg::LockExclusive)
        .map_err(|(_, errno)| Error::errno("lock target/qemu")(errno))
}

/// The sorted names of the entries of a directory.
fn names(dir: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(dir).map_err(Error::io(format!("list {}", dir.display())))?;
    let mut names: Vec<_> =
        entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    Ok(names)
}
