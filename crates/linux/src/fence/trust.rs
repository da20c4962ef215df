//! Checks that only root and vipd's own user can change a fence agent.

use std::fs;
use std::io;
use std::path::Path;
use std::time::SystemTime;

use crate::system::trust::{self, Distrust, Flaw};

/// Checks a program and all directories above it. Returns the program's modification time and size.
///
/// # Errors
/// In words: it does not exist, is not executable, or other users can change it.
pub(crate) fn check_program(path: &Path) -> Result<(SystemTime, u64), String> {
    let fail = |why: String| format!("{}: {why}", path.display());
    let me = nix::unistd::geteuid().as_raw();
    trust::check_program(path, &[me]).map_err(|distrust| fail(describe(path, distrust)))?;
    let found = fs::metadata(path).map_err(|e| fail(e.to_string()))?;
    let changed = found.modified().map_err(|e| fail(e.to_string()))?;
    Ok((changed, found.len()))
}

fn describe(path: &Path, distrust: Distrust) -> String {
    let (at, why) = match distrust {
        Distrust::Missing(_) => return io::Error::from_raw_os_error(libc::ENOENT).to_string(),
        Distrust::Unsafe { path, why } => (path, why),
    };
    let who = match why {
        Flaw::Owner(_) => "its owner, which is neither root nor vipd's user",
        Flaw::Everybody(_) => "everybody",
        Flaw::Group(..) => "its group",
        Flaw::DirectoryOfOthers => "another user",
        Flaw::NotAFile | Flaw::NotExecutable => {
            return "is not executable".to_owned();
        }
        Flaw::WindowsLineEnds | Flaw::TooManyLinks | Flaw::Unreadable(_) => return why.to_string(),
    };
    let is_it = at == path || fs::canonicalize(path).is_ok_and(|real| real == at);
    let what = if is_it { "it" } else { "a directory above it" };
    format!("{what} can be changed by {who}: {}", at.display())
}
