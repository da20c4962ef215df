//! The version of the running kernel.

use std::fmt;
use std::path::Path;

use super::file;

/// The first two numbers of a version of Linux. Distributions add later features to old versions,
/// so it can explain a failure, but does not predict one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Linux(pub u32, pub u32);

impl Linux {
    /// The version of this host; `None` if it cannot be read.
    pub fn running() -> Option<Self> {
        let release = file::read_text(Path::new("/proc/sys/kernel/osrelease"), 256).ok()?;
        let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
        Some(Self(numbers.next()?.ok()?, numbers.next()?.ok()?))
    }

    /// Whether this host is known to run a version before this one.
    pub fn is_newer_than_running(self) -> bool {
        Self::running().is_some_and(|running| running < self)
    }
}

impl fmt::Display for Linux {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Linux {}.{}", self.0, self.1)
    }
}
