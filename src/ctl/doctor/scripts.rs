//! Reads the scripts of hooks and checks on this host.

use std::path::Path;

use nix::unistd::{AccessFlags, access};
use vipd_linux::system::file;

/// The most bytes of a script.
const LONGEST: u64 = 256 << 10;

/// The text of a file, if that is a script.
pub(super) fn read_script(path: &str) -> Option<String> {
    let text = file::read_text(Path::new(path), LONGEST).ok()?;

    let is_executable = access(path, AccessFlags::X_OK).is_ok();
    let has_suffix = Path::new(path).extension().is_some_and(|suffix| suffix == "sh");
    (text.starts_with("#!") || is_executable || has_suffix).then_some(text)
}
