//! Cargo's build script: sets `VIPD_COMMIT` to the commit that is being built.
//!
//! That is the variable of the same name, if it is set. Otherwise it is what `git archive` wrote
//! into this file, or what git says, or "unknown".

use std::path::Path;
use std::process::Command;

/// `git archive` replaces this with the commit: see `.gitattributes`.
const ARCHIVED: &str = "$Format:%H$";
/// As many digits as git shows at least.
const DIGITS: usize = 7;

fn main() {
    println!("cargo::rerun-if-env-changed=VIPD_COMMIT");
    println!("cargo::rerun-if-changed=src/build.rs");
    let commit = std::env::var("VIPD_COMMIT")
        .ok()
        .or_else(|| (!ARCHIVED.starts_with('$')).then(|| ARCHIVED.to_owned()))
        .or_else(checked_out)
        .filter(|commit| commit.bytes().all(|byte| byte.is_ascii_hexdigit()));
    let short = commit.as_deref().and_then(|commit| commit.get(..DIGITS));
    println!("cargo::rustc-env=VIPD_COMMIT={}", short.unwrap_or("unknown"));
}

fn checked_out() -> Option<String> {
    // Without this, sources inside another repository would get the commit of that one.
    Path::new(".git").exists().then_some(())?;
    // The log of HEAD grows with each commit, also while HEAD names the same branch.
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", file])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    // Whoever builds a checkout trusts it already, also root in the checkout of a user.
    let output =
        Command::new("git").args(["-c", "safe.directory=*"]).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
