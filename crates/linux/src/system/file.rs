//! Opens and reads files without blocking on a named pipe and without reading more than a given
//! size.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;

/// The largest state file that is read.
pub const STATE: u64 = 16 << 20;

/// Opens the regular file at `path` for reading.
///
/// # Errors
/// It cannot be read, or is no regular file.
pub fn open(path: &Path) -> io::Result<File> {
    // Merely opening a device can have an effect: a watchdog begins to count.
    let kind = fs::metadata(path)?.file_type();
    if kind.is_char_device() || kind.is_fifo() {
        return Err(not_regular());
    }
    open_regular(File::options().read(true), path)
}

/// Opens or creates the regular file at `path` with `options`. The path belongs to vipd: anything
/// else there is removed, also a file that vipd's user may not open. A new file is readable only by
/// its owner, unless `options` set another mode.
///
/// # Errors
/// The file cannot be opened, or whatever is in its place cannot be removed.
pub fn open_or_create(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    options.create(true);
    open_regular(options, path).or_else(|error| {
        let is_refused = error.kind() == io::ErrorKind::PermissionDenied;
        let is_in_the_way =
            |meta: &fs::Metadata| !meta.is_symlink() && (is_refused || !meta.is_file());
        if !fs::symlink_metadata(path).is_ok_and(|meta| is_in_the_way(&meta)) {
            return Err(error);
        }
        remove(path)?;
        open_regular(options, path)
    })
}

/// Removes the file, socket, named pipe or empty directory at `path`, if there is one.
///
/// # Errors
/// It could not be removed.
pub fn remove(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => fs::remove_dir(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(crate) fn open_regular(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    regular(options.custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path)?)
}

fn regular(file: File) -> io::Result<File> {
    if file.metadata()?.is_file() { Ok(file) } else { Err(not_regular()) }
}

fn not_regular() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")
}

/// Reads the regular file at `path`, of at most `longest` bytes.
///
/// # Errors
/// The file cannot be read, is longer, or is not a regular file.
pub fn read(path: &Path, longest: u64) -> io::Result<Vec<u8>> {
    read_all(open(path)?, longest)
}

/// Like [`read`], but `path` must not be a symbolic link.
///
/// # Errors
/// As [`read`], or it is a link.
pub(crate) fn read_no_link(path: &Path, longest: u64) -> io::Result<Vec<u8>> {
    let flags = libc::O_NONBLOCK | libc::O_NOCTTY | libc::O_NOFOLLOW;
    read_all(regular(File::options().read(true).custom_flags(flags).open(path)?)?, longest)
}

fn read_all(file: File, longest: u64) -> io::Result<Vec<u8>> {
    // Files in /proc have no size, and would be read in many small pieces.
    let mut bytes = Vec::with_capacity(4096);
    file.take(longest + 1).read_to_end(&mut bytes)?;
    if u64::try_from(bytes.len()).is_ok_and(|length| length <= longest) {
        Ok(bytes)
    } else {
        Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("longer than {longest} bytes")))
    }
}

/// Reads a text file, as [`read`] does.
///
/// # Errors
/// As [`read`], or the file is not UTF-8.
pub fn read_text(path: &Path, longest: u64) -> io::Result<String> {
    let bytes = read(path, longest)?;
    vipd_formats::wire::text::decode(bytes)
        .map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_a_named_pipe_or_an_endless_file_fails_at_once() {
        let dir = std::env::temp_dir().join(format!("vipd-file-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let (pipe, plain) = (dir.join("pipe"), dir.join("plain"));
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert_eq!(read(&pipe, 9).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        let endless = read(Path::new("/dev/zero"), 9).unwrap_err();
        assert_eq!(endless.kind(), io::ErrorKind::InvalidInput);
        fs::write(&plain, "123456789").unwrap();
        assert_eq!(read_text(&plain, 9).unwrap(), "123456789");
        assert_eq!(read(&plain, 8).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_named_pipe_or_a_directory_is_replaced_by_the_file() {
        let dir = std::env::temp_dir().join(format!("vipd-own-{}", std::process::id()));
        fs::create_dir_all(dir.join("directory")).unwrap();
        nix::unistd::mkfifo(&dir.join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        fs::write(dir.join("file"), "kept").unwrap();
        for name in ["directory", "pipe", "file", "missing"] {
            let path = dir.join(name);
            io::Write::write_all(
                &mut open_or_create(&path, File::options().append(true)).unwrap(),
                b"+",
            )
            .unwrap();
            let expected = if name == "file" { "kept+" } else { "+" };
            assert_eq!(read_text(&path, 9).unwrap(), expected, "{name}");
        }
        fs::create_dir(dir.join("used")).unwrap();
        fs::write(dir.join("used/by-somebody"), "").unwrap();
        assert!(open_or_create(&dir.join("used"), File::options().write(true)).is_err());
        fs::remove_dir_all(&dir).unwrap();
    }
}
