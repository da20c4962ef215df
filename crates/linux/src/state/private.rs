//! Keeps the files with a user's settings and commands from other users. Any of them may have a secret.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

use nix::unistd::{Group, geteuid};
use vipd_formats::config;

use crate::system::rights::DAEMON;
use crate::system::{file, trust};

use super::durable;

/// Writes a file that only its owner and vipd may read.
///
/// # Errors
/// The disk failed, or the rights cannot be set.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    durable::replace(path, 0o600, text.as_bytes())?;
    restrict(path)
}

/// Lets only its owner and vipd read a file.
///
/// # Errors
/// The rights cannot be changed.
pub fn restrict(path: &Path) -> io::Result<()> {
    if geteuid().is_root() {
        chown(path, None, Group::from_name(DAEMON)?.map(|group| group.gid.as_raw()))?;
    }
    fs::set_permissions(path, Permissions::from_mode(0o640))
}

/// The same if every user may read it. Otherwise its rights are the administrator's choice, and stay.
///
/// # Errors
/// The rights cannot be read or changed.
pub fn close(path: &Path) -> io::Result<()> {
    if is_open(&fs::metadata(path)?) { restrict(path) } else { Ok(()) }
}

/// Closes root's list, the configuration and its copies in `dir`. Other files there stay as they are,
/// because scripts may need them.
pub(crate) fn close_settings(dir: &Path) -> io::Result<()> {
    let mut result = Ok(());
    for entry in fs::read_dir(dir)?.flatten() {
        let path = entry.path();
        let is_due =
            |about: Metadata| about.is_file() && (is_open(&about) || has_lost_group(&about));

        // vipd itself follows a link with one of these names.
        let is_read = entry.file_name() == "vipd.toml" || entry.file_name() == "allowed";
        let about = if is_read { fs::metadata(&path) } else { entry.metadata() };

        if about.is_ok_and(is_due) && has_settings(&path) {
            result = result.and(restrict(&path));
        }
    }
    result
}

fn is_open(about: &Metadata) -> bool {
    about.mode() & 0o004 != 0
}

/// `scp` keeps the mode of a file, but not its group. vipd could then not read it.
fn has_lost_group(about: &Metadata) -> bool {
    (about.uid(), about.gid(), about.mode() & 0o777) == (0, 0, 0o640)
}

fn has_settings(path: &Path) -> bool {
    match path.file_name().and_then(|name| name.to_str()) {
        // A list that others could change must not become trusted by this.
        Some("allowed") => trust::check_file(path, &[]).is_ok(),
        Some(name) if name.starts_with("vipd.toml") || name == "new.toml" => true,
        _ => file::read_text(path, file::STATE).is_ok_and(|text| config::parse(&text).is_ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn only_settings_are_closed_and_no_list_becomes_trusted() {
        let dir = std::env::temp_dir().join(format!("vipd-private-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let valid = include_str!("../../../../conf/minimal.toml");

        for (name, text, before, after) in [
            ("vipd.toml", "[broken", 0o644, 0o640),
            ("vipd.toml", valid, 0o600, 0o600),
            ("yesterday", valid, 0o664, 0o640),
            ("allowed", "unit a.service", 0o644, 0o640),
            ("allowed", "unit a.service", 0o666, 0o666),
            ("notify", "#!/bin/sh", 0o755, 0o755),
            ("notify.toml", "channel = 'ops'", 0o644, 0o644),
        ] {
            let path = dir.join(name);
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();

            close_settings(&dir).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, after, "{name}");
        }

        for (link, after) in [("other.toml", 0o644), ("vipd.toml", 0o640)] {
            let checkout = dir.join("checkout").join(link);
            fs::create_dir_all(dir.join("checkout")).unwrap();
            fs::write(&checkout, valid).unwrap();
            fs::set_permissions(&checkout, Permissions::from_mode(0o644)).unwrap();
            file::remove(&dir.join(link)).unwrap();
            std::os::unix::fs::symlink(&checkout, dir.join(link)).unwrap();

            close_settings(&dir).unwrap();
            assert_eq!(fs::metadata(&checkout).unwrap().mode() & 0o777, after, "{link}");
        }
        fs::remove_dir_all(&dir).unwrap();
    }
}
