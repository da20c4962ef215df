//! Checks that the process in a pid file runs. A pidfd reports its end immediately.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::process::pidfd::{self, Pidfd};
use crate::system::reason::reason;

use super::cached_file::CachedFile;
use super::{Kind, Limit, ProbeError, ProbeResult};

const MAX_SIZE: u64 = 4096;

pub(super) struct Process {
    file: CachedFile<u32>,
    /// The process of the last probe.
    running: Option<(u32, Pidfd)>,
}

impl Process {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { file: CachedFile::new(path), running: None }
    }
}

impl Kind for Process {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let shown = self.file.path().display().to_string();
        let reading = self.file.get(read);
        let read = limit.run(reading, &format!("{shown} cannot be read")).await;
        let read = read.and_then(|read| read).map_err(ProbeError::Unknown)?;
        let pid = match read {
            Ok(pid) => pid,
            Err(e) => {
                self.running = None;
                return Err(match e.raw_os_error() {
                    Some(libc::ENOENT) => ProbeError::Failed(format!("there is no {shown}")),
                    Some(_) => ProbeError::Unknown(format!("{shown}: {}", reason(&e))),
                    None => ProbeError::Failed(format!("{shown} holds no process number")),
                });
            }
        };
        if self.running.as_ref().is_none_or(|(running, fd)| *running != pid || has_ended(fd)) {
            // The process id may belong to a new process by now; the pid file says that it is the
            // right one.
            self.running = None;
            let fd = pidfd::open(pid).map_err(|e| match e.raw_os_error() {
                Some(libc::ESRCH) | None => {
                    ProbeError::Failed(format!("process {pid} of {shown} is gone"))
                }
                _ => ProbeError::Unknown(format!("process {pid}: {}", reason(&e))),
            })?;
            self.running = Some((pid, fd));
        }
        match &self.running {
            Some((_, fd)) if !has_ended(fd) => Ok(format!("process {pid} is there")),
            _ => {
                self.running = None;
                Err(format!("process {pid} of {shown} is gone").into())
            }
        }
    }

    /// Waits until the process of the last probe ends.
    async fn changed(&mut self) {
        match &self.running {
            Some((_, fd)) if fd.readable().await.is_ok() => self.running = None,
            _ => std::future::pending().await,
        }
    }
}

/// Also true before the process is reaped. Asks the kernel, because the runtime may not know yet.
fn has_ended(fd: &Pidfd) -> bool {
    let mut fds = [PollFd::new(fd.get_ref().as_fd(), PollFlags::POLLIN)];
    poll(&mut fds, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
}

fn read(path: &Path) -> io::Result<u32> {
    let mut text = String::new();
    File::open(path)?.take(MAX_SIZE).read_to_string(&mut text)?;
    let number = text.split_whitespace().next().and_then(|word| word.parse().ok());
    number.filter(|pid| *pid > 0).ok_or_else(|| io::ErrorKind::InvalidData.into())
}
