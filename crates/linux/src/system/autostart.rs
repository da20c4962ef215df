//! Whether systemd starts a unit at boot, as the links that `systemctl enable` makes show it.

use std::fs;
use std::path::Path;

use super::{file, image};

const OWN_UNITS: [&str; 2] = ["vipd.service", "vipd-witness.service"];
/// Where an administrator, a distribution and a generator put such links.
const DIRECTORIES: [&str; 4] = [
    "/etc/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
    "/run/systemd/generator",
];

/// Whether another unit has a link to this one, and it is not masked. This reads the disk.
pub fn is_enabled(unit: &str) -> bool {
    let mask = fs::read_link(Path::new(DIRECTORIES[0]).join(unit));
    if mask.is_ok_and(|target| target == Path::new("/dev/null")) {
        return false;
    }

    let entries = DIRECTORIES.iter().flat_map(fs::read_dir).flatten().flatten();
    let mut lists = entries.map(|entry| entry.path()).filter(|path| {
        path.extension().is_some_and(|ending| ending == "wants" || ending == "requires")
    });
    lists.any(|list| list.join(unit).is_symlink())
}

/// The packaged unit in which this process runs, if that is known not to start at boot.
pub fn own_unit_if_off() -> Option<&'static str> {
    if image::is_inside() || fs::read_dir(DIRECTORIES[0]).is_err() {
        return None;
    }
    let groups = file::read_text(Path::new("/proc/self/cgroup"), file::STATE).ok()?;
    let is_own = |unit: &&str| groups.lines().any(|line| line.rsplit('/').next() == Some(unit));
    OWN_UNITS.into_iter().find(is_own).filter(|unit| !is_enabled(unit))
}
