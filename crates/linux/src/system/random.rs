//! Random numbers.

use std::fs::File;
use std::io::{self, Read as _};

/// A random number that identifies a run of the daemon.
///
/// # Errors
/// The kernel's random source cannot be read.
pub fn bits() -> io::Result<u128> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u128::from_ne_bytes(bytes))
}

/// A number that only needs to differ between hosts and is not secret; 0 if the kernel has none
/// yet.
pub fn word() -> u32 {
    let mut bytes = [0; 4];
    let got = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::INSECURE);
    got.map_or(0, |_| u32::from_ne_bytes(bytes))
}
