//! Reads the groups of the process at the other end of a Unix socket, as of the connection.

#![allow(unsafe_code, reason = "no library knows SO_PEERGROUPS")]

use std::io;
use std::os::fd::{AsFd, AsRawFd as _};

/// Enough for most users; otherwise the kernel returns the required size.
const FIRST_SIZE: usize = 32;

/// The supplementary groups of the process that connected.
///
/// # Errors
/// The kernel does not support it (before Linux 4.13).
pub fn groups(socket: &impl AsFd) -> io::Result<Vec<u32>> {
    let mut groups: Vec<libc::gid_t> = vec![0; FIRST_SIZE];
    loop {
        let size = size_of_val(groups.as_slice());
        let mut length = libc::socklen_t::try_from(size).map_err(io::Error::other)?;
        // SAFETY: the descriptor is open, and `groups` has room for `length` bytes.
        let result = unsafe {
            libc::getsockopt(
                socket.as_fd().as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_PEERGROUPS,
                groups.as_mut_ptr().cast(),
                &raw mut length,
            )
        };
        let count = usize::try_from(length).map_err(io::Error::other)? / size_of::<libc::gid_t>();
        if result == 0 {
            groups.truncate(count);
            return Ok(groups);
        }
        let error = io::Error::last_os_error();
        if error.raw_os_error() != Some(libc::ERANGE) || count <= groups.len() {
            return Err(error);
        }
        groups.resize(count, 0);
    }
}
