//! Messages name a host, a group or a check by a hash, which does not depend on its place in a file.

use sha2::{Digest as _, Sha256};

/// Stands for a name on the wire; never zero.
pub fn name_hash(name: &str) -> u64 {
    let digest = Sha256::digest(name.as_bytes());
    digest.iter().take(8).fold(0, |all, byte| all << 8 | u64::from(*byte)) | 1
}
