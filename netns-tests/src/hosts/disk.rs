//! Small file systems that can be filled.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::{Error, Host, Result, run};

/// A small file system in the place of a directory of vipd. Make it before vipd starts.
#[derive(Debug)]
pub struct Disk(PathBuf);

impl Disk {
    /// Holds what vipd keeps while the host runs.
    pub fn runtime(host: &Host) -> Result<Self> {
        Self::at(host.run_dir()?.join("vipd"))
    }

    /// Holds what vipd keeps across a boot.
    pub fn state(host: &Host) -> Result<Self> {
        Self::at(host.dir().join("state"))
    }

    fn at(path: PathBuf) -> Result<Self> {
        fs::create_dir_all(&path).map_err(Error::io("make a directory"))?;
        let (flags, size) = (MsFlags::empty(), Some("size=8m"));
        mount(Some("tmpfs"), &path, Some("tmpfs"), flags, size)
            .map_err(Error::errno("mount a tmpfs"))?;
        Ok(Self(path))
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Uses up all its room.
    pub fn fill(&self) -> Result {
        let mut file = File::create(self.0.join("filler")).map_err(Error::io("make a file"))?;
        while file.write_all(&[1; 4096]).is_ok() {}
        Ok(())
    }

    /// Makes it read-only, or writable again. No program may have a file open for writing.
    pub fn set_read_only(&self, is_read_only: bool) -> Result {
        let mut flags = MsFlags::MS_REMOUNT;
        flags.set(MsFlags::MS_RDONLY, is_read_only);
        let remount = |flags| mount(None::<&str>, &self.0, None::<&str>, flags, None::<&str>);
        // Only the file system is read-only. A daemon would keep its copy of a read-only mount.
        remount(flags)
            .and_then(|()| remount(MsFlags::MS_REMOUNT | MsFlags::MS_BIND))
            .map_err(Error::errno("mount a tmpfs again"))
    }

    /// Undoes [`Disk::fill`].
    pub fn free(&self) -> Result {
        fs::remove_file(self.0.join("filler")).map_err(Error::io("remove a file"))
    }

    /// Removes all files.
    pub fn erase(&self) -> Result {
        run::stdout(&["find", &self.0.to_string_lossy(), "-mindepth", "1", "-delete"]).map(drop)
    }

    /// Makes a backup of its files.
    pub fn back_up(&self) -> Result {
        // tar reports a failure if vipd writes a file meanwhile, but completes the archive.
        let argv = ["tar", "-C", &self.0.to_string_lossy(), "-cf", &self.backup(), "."];
        run::output(&argv, "", run::DEADLINE).map(drop)
    }

    /// Puts the files of the last backup back.
    pub fn restore(&self) -> Result {
        run::stdout(&["tar", "-C", &self.0.to_string_lossy(), "-xf", &self.backup()]).map(drop)
    }

    fn backup(&self) -> String {
        format!("{}.tar", self.0.display())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}
