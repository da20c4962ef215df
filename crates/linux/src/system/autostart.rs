//! Whether systemd starts a unit at boot, as the links that `systemctl enable` makes and the
//! administrator's own units show it.

use std::fs;
use std::path::{Path, PathBuf};

use super::{file, image};

const OWN_UNITS: [&str; 2] = ["vipd.service", "vipd-witness.service"];
/// Where an administrator, a distribution and a generator put such links.
const DIRECTORIES: [&str; 4] = [
    "/etc/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
    "/run/systemd/generator",
];
/// The settings with which a unit starts others.
const DEPENDENCIES: [&str; 4] = ["Wants", "Requires", "BindsTo", "Upholds"];
/// Through how many units such a dependency is followed.
const MAX_DEPTH: u8 = 4;

/// Whether a unit starts at boot. This reads the disk.
pub fn is_enabled(unit: &str) -> bool {
    starts(&DIRECTORIES.map(Path::new), unit, MAX_DEPTH)
}

/// It does if it is not masked, and another unit has a link to it, or starts and names it. Only units in
/// the first of the `directories` are read, because those of packages do not name vipd.
fn starts(directories: &[&Path], unit: &str, depth: u8) -> bool {
    if is_mask(&directories[0].join(unit)) {
        return false;
    }

    let lists = directories.iter().flat_map(|directory| entries(directory)).filter(|path| {
        path.extension().is_some_and(|ending| ending == "wants" || ending == "requires")
    });
    // The administrator's link to /dev/null overrides that of a package in a list of the same name.
    let is_overridden = |list: &Path| {
        list.file_name().is_some_and(|name| is_mask(&directories[0].join(name).join(unit)))
    };
    if lists.filter(|list| !is_overridden(list)).any(|list| list.join(unit).is_symlink()) {
        return true;
    }

    // As with a link, a target is taken to be reached.
    let is_target =
        |name: &str| Path::new(name).extension().is_some_and(|ending| ending == "target");
    let runs = |other: &String| is_target(other) || starts(directories, other, depth - 1);
    depth > 0 && units_that_start(directories[0], unit).iter().any(runs)
}

fn is_mask(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target == Path::new("/dev/null"))
}

/// The units whose file or drop-ins in this directory start `unit`.
fn units_that_start(directory: &Path, unit: &str) -> Vec<String> {
    let mut found = Vec::new();
    for path in entries(directory) {
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
        let (other, files) = match name.strip_suffix(".d") {
            Some(other) => (other, entries(&path).filter(|file| is_drop_in(file)).collect()),
            None => (name, vec![path.clone()]),
        };

        let mut texts = files.iter().filter_map(|path| file::read_text(path, file::STATE).ok());
        if other != unit && texts.any(|text| names_as_dependency(&text, unit)) {
            found.push(other.to_owned());
        }
    }
    found
}

fn is_drop_in(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "conf")
}

fn names_as_dependency(text: &str, unit: &str) -> bool {
    let settings = text.lines().filter_map(|line| line.split_once('='));
    let mut dependencies = settings.filter(|(key, _)| DEPENDENCIES.contains(&key.trim()));
    dependencies.any(|(_, units)| units.split_whitespace().any(|name| name == unit))
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_unit_that_another_one_wants_starts_if_that_one_does() {
        let dir = std::env::temp_dir().join(format!("vipd-autostart-{}", std::process::id()));
        let wants = dir.join("multi-user.target.wants");
        fs::create_dir_all(&wants).unwrap();
        fs::create_dir_all(dir.join("haproxy.service.d")).unwrap();
        let is_enabled = || starts(&[&dir], "vipd.service", MAX_DEPTH);

        let drop_in = dir.join("haproxy.service.d/vipd.conf");
        fs::write(&drop_in, "[Unit]\nWants = network.target vipd.service\n").unwrap();
        assert!(!is_enabled(), "HAProxy does not start");
        symlink("/lib/systemd/system/haproxy.service", wants.join("haproxy.service")).unwrap();
        assert!(is_enabled());

        symlink("/dev/null", dir.join("vipd.service")).unwrap();
        assert!(!is_enabled(), "it is masked");
        fs::remove_file(dir.join("vipd.service")).unwrap();

        fs::write(&drop_in, "[Unit]\nAfter=vipd.service\n#Wants=vipd.service\n").unwrap();
        assert!(!is_enabled(), "an order starts nothing");
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_link_to_nothing_overrides_that_of_a_package() {
        let dir = std::env::temp_dir().join(format!("vipd-overridden-{}", std::process::id()));
        let [own, vendor] = ["etc", "lib"].map(|name| dir.join(name));
        let link = |directory: &Path, target| {
            let wants = directory.join("multi-user.target.wants");
            fs::create_dir_all(&wants).unwrap();
            symlink(target, wants.join("vipd.service")).unwrap();
            starts(&[&own, &vendor], "vipd.service", MAX_DEPTH)
        };

        assert!(link(&vendor, "../vipd.service"));
        assert!(!link(&own, "/dev/null"));
        fs::remove_dir_all(&dir).unwrap();
    }
}
