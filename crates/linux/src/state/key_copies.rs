//! Lets the services use a key in `/etc/vipd` that only its owner may read.
//!
//! Before each start, stop and reload, root copies such keys to a directory in memory that the group `vipd`
//! may read. The original keeps its owner and mode, so configuration management finds nothing to
//! correct. A copy is named after the state of its original, so an outdated one is never used.
//! Of a file without valid keys, the services learn only what is wrong with it.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown,
};
use std::path::{Path, PathBuf};

use nix::unistd::{Group, geteuid};
use vipd_formats::wire::peer::{KeyError, Keyring};
use zeroize::Zeroizing;

use crate::system::rights::DAEMON;
use crate::system::{file, image};

use super::{durable, private};

/// Only keys in this directory are copied: whoever may apply a file can name any path in it.
pub(crate) const ORIGINALS: &str = "/etc/vipd";
/// The largest file that can be one of keys.
const LONGEST: u64 = 1 << 16;
/// Ends the name of a file that says why its original was not copied.
const MISTAKE: &str = "-mistake";

/// Copies the keys that a service could not read, removes earlier copies, and closes the settings beside
/// them to other users. Does nothing unless root calls it on a host with the package.
///
/// # Errors
/// A directory cannot be read or written.
pub fn refresh() -> io::Result<()> {
    // The image has no other secret to which a link could lead.
    let is_closed = |dir: Metadata| dir.uid() == 0 && dir.mode() & 0o022 == 0 || image::is_inside();
    let is_safe = fs::metadata(ORIGINALS).is_ok_and(is_closed);
    if !geteuid().is_root() || !is_safe {
        return Ok(());
    }
    let Some(group) = Group::from_name(DAEMON)? else { return Ok(()) };

    // A container may have the directory read-only, and then runs with the rights that it finds.
    let closed = private::close_settings(Path::new(ORIGINALS));
    let closed = if image::is_inside() { Ok(()) } else { closed };
    refresh_in(Path::new(ORIGINALS), copies(), group.gid.as_raw()).and(closed)
}

fn copies() -> &'static Path {
    Path::new(if image::is_inside() { "/run/vipd/keys" } else { "/run/vipd-keys" })
}

fn refresh_in(originals: &Path, copies: &Path, group: u32) -> io::Result<()> {
    let mut wanted = Vec::new();
    for entry in fs::read_dir(originals)? {
        let path = entry?.path();
        let Ok(about) = fs::metadata(&path) else { continue };
        let is_shared = about.gid() == group && about.mode() & 0o040 != 0;
        // vipd refuses a key that everybody can read.
        if is_shared || about.mode() & 0o007 != 0 {
            continue;
        }
        let Ok(text) = file::read(&path, LONGEST).map(Zeroizing::new) else { continue };
        match Keyring::parse(&text) {
            Ok(_) => wanted.push((name(&about), text)),
            Err(why) => wanted.push((name(&about) + MISTAKE, describe(why).into_bytes().into())),
        }
    }
    if wanted.is_empty() && !copies.exists() {
        return Ok(());
    }
    let dir = own_directory(copies)?;
    // This path leads to the directory that was checked, even if another one gets its name.
    let copies = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
    share(&copies, group, 0o750)?;
    let mut current = Vec::new();
    for (name, text) in wanted {
        let copy = copies.join(name);
        if !copy.exists() {
            durable::replace(&copy, 0o600, &text)?;
        }
        share(&copy, group, 0o640)?;
        current.push(copy);
    }
    let earlier = fs::read_dir(copies)?.flatten().map(|entry| entry.path());
    earlier.filter(|copy| !current.contains(copy)).try_for_each(|copy| file::remove(&copy))
}

/// Opens or creates a directory that no other user can change. In the image, the daemon may have
/// put a link or a directory of its own there.
fn own_directory(path: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let dir =
        File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(path)?;
    let about = dir.metadata()?;
    if about.is_dir() && about.uid() == geteuid().as_raw() && about.mode() & 0o022 == 0 {
        return Ok(dir);
    }
    let shown = path.display();
    Err(io::Error::other(format!("{shown} is a link, or another user can change it. Remove it")))
}

/// Names no character: the file may hold a password that the services must not know.
fn describe(why: KeyError) -> String {
    if let KeyError::Character { line, .. } = why {
        return format!(
            "line {line} has a character that is no hexadecimal digit, and may be invisible"
        );
    }
    why.to_string()
}

fn share(path: &Path, group: u32, mode: u32) -> io::Result<()> {
    chown(path, None, Some(group))?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Changes whenever the file is replaced or written to.
fn name(original: &Metadata) -> String {
    format!("{}-{}.{}", original.ino(), original.ctime(), original.ctime_nsec())
}

/// The current copy of the key in `path`, if there is one.
pub fn copy_of(path: &Path) -> Option<PathBuf> {
    Some(copies().join(name(&fs::metadata(path).ok()?))).filter(|copy| copy.exists())
}

/// What is wrong with the keys in `path`, if only root could find that out.
pub fn mistake_in(path: &Path) -> Option<String> {
    let about = fs::metadata(path).ok().filter(|_| is_denied(path))?;
    file::read_text(&copies().join(name(&about) + MISTAKE), LONGEST).ok()
}

/// The file from which this process reads `path`: its copy, if it may not read the original.
pub fn readable(path: &Path) -> PathBuf {
    is_denied(path).then(|| copy_of(path)).flatten().unwrap_or_else(|| path.to_owned())
}

/// Whether `path` was written since the last start or reload, and only the next one makes it readable.
pub fn awaits_copy(path: &Path) -> bool {
    path.parent() == Some(Path::new(ORIGINALS)) && is_denied(path) && copy_of(path).is_none()
}

/// Whether this process lacks the right to read `path`.
pub(crate) fn is_denied(path: &Path) -> bool {
    file::open(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_or_an_open_directory_in_the_place_of_the_copies_is_left_alone() {
        let dir = std::env::temp_dir().join(format!("vipd-key-link-{}", std::process::id()));
        let (link, target) = (dir.join("link"), dir.join("target"));
        fs::create_dir_all(&target).unwrap();
        fs::write(target.join("file"), "").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        let group = nix::unistd::getegid().as_raw();
        for (copies, mode) in [(&link, 0o700), (&target, 0o770)] {
            share(&target, group, mode).unwrap();
            let result = refresh_in(&dir, copies, group);
            assert!(target.join("file").exists(), "{copies:?}");
            assert!(result.unwrap_err().to_string().ends_with("Remove it"));
        }
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn only_current_keys_that_the_group_cannot_read_are_copied() {
        let dir = std::env::temp_dir().join(format!("vipd-key-copies-{}", std::process::id()));
        let (originals, copies) = (dir.join("etc"), dir.join("run"));
        fs::create_dir_all(&originals).unwrap();
        let group = nix::unistd::getegid().as_raw();
        let write = |name: &str, text: &str, mode| {
            durable::replace(&originals.join(name), mode, text.as_bytes()).unwrap();
            share(&originals.join(name), group, mode).unwrap();
        };
        let refreshed = || {
            refresh_in(&originals, &copies, group).unwrap();
            let all = fs::read_dir(&copies).unwrap();
            all.map(|copy| fs::read_to_string(copy.unwrap().path()).unwrap()).collect::<Vec<_>>()
        };
        let [old, new] = ["0123456789abcdef", "fedcba9876543210"].map(|digits| digits.repeat(4));
        write("secret", &old, 0o600);
        write("shared", &new, 0o640);
        write("public", &new, 0o604);
        assert_eq!(refreshed(), [old]);
        write("secret", &new, 0o400);
        assert_eq!(refreshed(), [new]);
        write("secret", "a password", 0o600);
        let [mistake] = &refreshed()[..] else { panic!("not one file") };
        assert!(mistake.starts_with("line 1") && !mistake.contains("a password"), "{mistake}");
        fs::remove_dir_all(&dir).unwrap();
    }
}
