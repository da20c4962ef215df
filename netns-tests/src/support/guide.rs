//! Finds the commands of the documents, so that tests can run them as a reader would.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::nspawn::Host;
use crate::{peer, run};

/// How long it may take to make a package.
const PACKING: Duration = Duration::from_mins(2);

/// The text of a document, by its path in the repository.
///
/// # Panics
/// If there is none.
pub fn document(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// The code blocks below a heading: the info string after the back quotes, and the text.
///
/// # Panics
/// If there is no such heading.
pub fn blocks(document: &str, heading: &str) -> Vec<(String, String)> {
    let (_, section) = document.split_once(&format!("\n{heading}\n")).expect("the heading");
    let end = section.find("\n## ").unwrap_or(section.len());
    all_blocks(&section[..end])
}

/// All blocks of code of a document.
///
/// # Panics
/// Never: a block is open where text is added to it.
pub fn all_blocks(document: &str) -> Vec<(String, String)> {
    let mut found: Vec<(String, String)> = Vec::new();
    let mut is_open = false;
    for line in document.lines().map(str::trim_start) {
        match (line.strip_prefix("```"), is_open) {
            (Some(info), false) => found.push((info.to_owned(), String::new())),
            (None, true) => {
                let (_, text) = found.last_mut().expect("a block is open");
                text.extend([line, "\n"]);
            }
            (Some(_), true) | (None, false) => {}
        }
        is_open ^= line.starts_with("```");
    }
    found
}

/// The text of the first block with the info string `info`.
///
/// # Panics
/// If there is none.
pub fn block(all: &[(String, String)], info: &str) -> String {
    let found = all.iter().find(|(is, _)| is == info);
    found.unwrap_or_else(|| panic!("no block {info:?} in {all:?}")).1.clone()
}

/// The commit of the last release, and its version. `scripts/old-package.sh` reads the commit here.
pub const LAST_RELEASE: &str = "7bd338a8";
/// See [`LAST_RELEASE`].
pub const LAST_VERSION: &str = "0.8.0";

/// Makes the Debian package in `out`, from the programs that were built for the test. The variable
/// `VIPD_PACKAGE` names another one, to see whether a test fails with it.
///
/// # Panics
/// If it cannot be made.
pub fn package(out: &Path) -> PathBuf {
    std::env::var_os("VIPD_PACKAGE").map_or_else(|| pack("deb", out), PathBuf::from)
}

/// The Debian package of an earlier release. The first call builds it from the git history.
///
/// # Panics
/// If it cannot be made.
pub fn old_package(commit: &str) -> PathBuf {
    run_script("old-package.sh", &[commit], Duration::from_hours(1)).into()
}

/// Links the programs of the test again, so that they start on older systems, as `make deb` does.
///
/// # Panics
/// If that fails, or they still need a newer glibc.
pub fn make_portable() {
    let profile = if cfg!(debug_assertions) { "dev" } else { "release" };
    run_script("portable.sh", &[profile], Duration::from_mins(30));
    let built = built();
    run_script("glibc.sh", &[&format!("{built}/vipd"), &format!("{built}/vipctl")], PACKING);
}

/// Like [`package`], for any `kind` of `scripts/package.sh`.
///
/// # Panics
/// If it cannot be made.
pub fn pack(kind: &str, out: &Path) -> PathBuf {
    run_script("package.sh", &[kind, &built(), &out.display().to_string()], PACKING).into()
}

/// Builds the packages of `make arm64` in `out`, and returns their paths, one in each line.
///
/// # Panics
/// If they cannot be made.
pub fn pack_for_arm64(out: &str) -> String {
    run_script("arm64.sh", &[out], Duration::from_mins(25))
}

/// The directory of the programs that were built for the test.
fn built() -> String {
    let vipd = peer::vipd::binary("vipd").expect("vipd is built");
    vipd.parent().expect("a directory").display().to_string()
}

/// Runs one of the project's scripts, and returns its output.
fn run_script(name: &str, arguments: &[&str], limit: Duration) -> String {
    let script = format!("{}/../scripts/{name}", env!("CARGO_MANIFEST_DIR"));
    // With the variables that cargo sets for a test, another cargo would build dependencies again.
    let of_cargo =
        |name: &String| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let unset: Vec<_> = names.filter(of_cargo).map(|name| format!("--unset={name}")).collect();
    let mut argv = vec!["env"];
    argv.extend(unset.iter().map(String::as_str));
    // Compression would only take time.
    argv.extend(["DPKG_DEB_COMPRESSOR_TYPE=none", &script]);
    argv.extend(arguments);
    let made = run::output(&argv, "", limit).unwrap_or_else(|e| panic!("{e}"));
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    String::from_utf8_lossy(&made.stdout).trim().to_owned()
}

/// Runs `make install` for a host, from outside of it.
///
/// # Panics
/// If it fails.
pub fn install(machine: &Host) -> String {
    let argv = [
        "make".to_owned(),
        "-C".to_owned(),
        format!("{}/..", env!("CARGO_MANIFEST_DIR")),
        "install".to_owned(),
        format!("BUILD={}", built()),
        format!("DESTDIR={}", machine.path("/").display()),
    ];
    let argv: Vec<_> = argv.iter().map(String::as_str).collect();
    run::stdout(&argv).unwrap_or_else(|e| panic!("{e}"))
}
