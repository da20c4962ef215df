//! Checks that no other user can change a program or a list before vipd relies on it.

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

/// The most symbolic links that are followed.
const MAX_LINKS: usize = 40;
const STICKY: u32 = 0o1000;
/// No other user needs to own or to change a directory below these.
const OF_ROOT: [&str; 2] = ["/etc", "/usr"];

/// Why a program is not run.
#[derive(Debug, thiserror::Error)]
pub enum Distrust {
    /// It does not exist. It may exist on another host.
    #[error("{} is not there", .0.display())]
    Missing(PathBuf),
    /// Another user could change it, or it cannot be executed.
    #[error("{}: {why}", path.display())]
    Unsafe {
        /// The file, or a directory above it.
        path: PathBuf,
        /// What is wrong with it.
        why: Flaw,
    },
}

/// What is wrong with a program, or with a directory above it.
#[derive(Debug, thiserror::Error)]
pub enum Flaw {
    /// Another user owns it.
    #[error("belongs to user {0}, who could change it: run `chown root` for it")]
    Owner(u32),
    /// Every user may write to it.
    #[error("everybody may write to it (mode {0:04o}): run `chmod go-w`")]
    Everybody(u32),
    /// A group may write to it.
    #[error("group {0} may write to it (mode {1:04o}): run `chmod go-w`")]
    Group(u32, u32),
    /// It is a directory in which others work, such as a home, so it must keep its owner and its mode.
    #[error(
        "another user could replace files in this directory: copy the file to /usr/local/bin as \
         root, and use that copy on every host"
    )]
    DirectoryOfOthers,
    /// It is not a file.
    #[error("is not a file: name the program itself")]
    NotAFile,
    /// Its mode does not allow executing it.
    #[error("may not be executed: run `chmod +x`")]
    NotExecutable,
    /// Its first line ends with a carriage return.
    #[error(
        r"has Windows line ends, so its interpreter is not found: run `sed -i 's/\r$//'` for it"
    )]
    WindowsLineEnds,
    /// It has too many symbolic links, probably in a circle.
    #[error("too many symbolic links: check whether they form a loop")]
    TooManyLinks,
    /// It cannot be read.
    #[error("{0}")]
    Unreadable(#[from] io::Error),
}

/// Checks a program like [`check_file`], and that it may be executed.
///
/// # Errors
/// See [`Distrust`].
pub fn check_program(script: &Path, owners: &[u32]) -> Result<(), Distrust> {
    let path = check_file(script, owners)?;
    let why = match fs::metadata(&path) {
        Ok(meta) if meta.mode() & 0o111 == 0 => Flaw::NotExecutable,
        Ok(_) if has_windows_line_end(&path) => Flaw::WindowsLineEnds,
        Ok(_) => return Ok(()),
        Err(error) => error.into(),
    };
    Err(Distrust::Unsafe { path, why })
}

/// Whether the kernel would take a carriage return for a part of the interpreter's name. After an option,
/// as in `#!/usr/bin/perl -w`, the script may work.
fn has_windows_line_end(script: &Path) -> bool {
    let mut start = [0; 256];
    let length = super::file::open(script).and_then(|mut file| file.read(&mut start)).unwrap_or(0);

    let start = String::from_utf8_lossy(&start[..length]);
    let Some((first_line, _)) = start.split_once('\n') else { return false };
    first_line.starts_with("#!") && first_line.ends_with('\r') && !first_line.contains(" -")
}

/// Checks a file, all directories above it and all symbolic links on the way: root or one of
/// `owners` must own each of them, and nobody else may have write access.
///
/// Directories such as `/tmp`, in which everybody may write, are accepted if they have the sticky
/// bit: then only the owner can replace a file in them, and that owner is checked as well.
///
/// Returns the path without symbolic links.
///
/// # Errors
/// See [`Distrust`].
pub fn check_file(file: &Path, owners: &[u32]) -> Result<PathBuf, Distrust> {
    let mut remaining = parts(file);
    let mut at = PathBuf::from("/");
    let mut links = 0;
    let mut is_file = false;
    while let Some(part) = remaining.pop() {
        if part == ".." {
            at.pop();
            continue;
        }
        at.push(&part);
        let refuse = |why: Flaw| Distrust::Unsafe { path: at.clone(), why };
        let meta = fs::symlink_metadata(&at).map_err(|e| {
            if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) {
                Distrust::Missing(file.to_owned())
            } else {
                refuse(e.into())
            }
        })?;
        let is_for_others = meta.is_dir() && !OF_ROOT.iter().any(|top| at.starts_with(top));
        let changeable = |why| refuse(if is_for_others { Flaw::DirectoryOfOthers } else { why });
        if meta.uid() != 0 && !owners.contains(&meta.uid()) {
            return Err(changeable(Flaw::Owner(meta.uid())));
        }
        if meta.is_symlink() {
            links += 1;
            if links > MAX_LINKS {
                return Err(refuse(Flaw::TooManyLinks));
            }
            let to = fs::read_link(&at).map_err(|e| refuse(e.into()))?;
            at = if to.is_absolute() {
                "/".into()
            } else {
                at.parent().map(Path::to_owned).unwrap_or_default()
            };
            remaining.extend(parts(&to));
            continue;
        }
        check_mode(&meta).map_err(changeable)?;
        is_file = meta.is_file();
    }
    if is_file { Ok(at) } else { Err(Distrust::Unsafe { path: at, why: Flaw::NotAFile }) }
}

/// The id of a user of this host.
pub fn uid(name: &str) -> Option<u32> {
    nix::unistd::User::from_name(name).ok().flatten().map(|user| user.uid.as_raw())
}

/// The parts of a path, last one first, for `pop`.
fn parts(path: &Path) -> Vec<OsString> {
    let named = |part: Component<'_>| match part {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some("..".into()),
        Component::Prefix(_) | Component::RootDir | Component::CurDir => None,
    };
    path.components().rev().filter_map(named).collect()
}

fn check_mode(meta: &Metadata) -> Result<(), Flaw> {
    let mode = meta.mode();
    if meta.is_dir() && mode & STICKY != 0 {
        return Ok(());
    }
    if mode & 0o002 != 0 {
        Err(Flaw::Everybody(mode & 0o7777))
    } else if mode & 0o020 != 0 && meta.gid() != 0 {
        Err(Flaw::Group(meta.gid(), mode & 0o7777))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn set(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn a_program_that_others_can_change_is_refused() {
        let top = std::env::temp_dir().join(format!("vipd-trust-{}", std::process::id()));
        let dir = top.join("a/b");
        fs::create_dir_all(&dir).unwrap();
        let script = dir.join("notify");
        fs::write(&script, "#!/bin/sh\n").unwrap();
        let me = nix::unistd::geteuid().as_raw();
        let good = || {
            for path in [&top, &top.join("a"), &dir, &script] {
                set(path, 0o755);
            }
            check_program(&script, &[me])
        };
        good().unwrap();
        let refused = |path: &Path, mode: u32| {
            good().unwrap();
            set(path, mode);
            check_program(&script, &[me]).unwrap_err().to_string()
        };
        for (path, mode, expected) in [
            (&script, 0o757, "everybody may write to it (mode 0757)"),
            (&script, 0o644, "may not be executed"),
            (&dir, 0o777, "copy the file"),
            (&top.join("a"), 0o777, "copy the file"),
        ] {
            let why = refused(path, mode);
            assert!(why.contains(expected) && why.contains(&*path.to_string_lossy()), "{why}");
        }
        good().unwrap();
        set(&dir, 0o1777);
        check_program(&script, &[me]).unwrap();

        let far = top.join("far");
        symlink("a/../a/b/notify", &far).unwrap();
        good().unwrap();
        check_program(&far, &[me]).unwrap();
        set(&dir, 0o777);
        assert!(check_program(&far, &[me]).unwrap_err().to_string().contains("a/b"));
        let circle = top.join("circle");
        symlink("circle", &circle).unwrap();
        assert!(check_program(&circle, &[me]).unwrap_err().to_string().contains("links"));
        assert!(matches!(check_program(&top.join("none"), &[me]), Err(Distrust::Missing(_))));
        assert!(
            check_program(&top.join("a"), &[me]).unwrap_err().to_string().contains("not a file")
        );
        fs::remove_dir_all(&top).unwrap();
    }

    #[test]
    fn only_windows_line_ends_that_break_a_script_are_refused() {
        let script = std::env::temp_dir().join(format!("vipd-line-ends-{}", std::process::id()));
        for (text, is_refused) in [
            ("#!/bin/sh\r\nexit 0\r\n", true),
            ("#!/usr/bin/env python3\r\n", true),
            ("#!/usr/bin/perl -w\r\n", false),
            ("#!/bin/sh\nprintf 'PING\r\n'\n", false),
        ] {
            fs::write(&script, text).unwrap();
            set(&script, 0o755);

            let flaw = check_program(&script, &[nix::unistd::geteuid().as_raw()]).err();
            let names_cause = flaw.map(|flaw| flaw.to_string().contains("Windows line ends"));
            assert_eq!(names_cause, is_refused.then_some(true), "{text:?}");
        }
        fs::remove_file(&script).unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn a_program_of_another_user_or_group_is_refused() {
        let path = std::env::temp_dir().join(format!("vipd-stranger-{}", std::process::id()));
        fs::write(&path, "").unwrap();
        set(&path, 0o755);
        std::os::unix::fs::chown(&path, Some(4711), Some(4711)).expect("this takes root");
        assert!(check_program(&path, &[1]).unwrap_err().to_string().contains("user 4711"));
        check_program(&path, &[4711]).unwrap();
        set(&path, 0o775);
        assert!(check_program(&path, &[4711]).unwrap_err().to_string().contains("group 4711"));
        fs::remove_file(&path).unwrap();
    }
}
