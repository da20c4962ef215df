//! Rules of the architecture: which module may use which others, what pure code must not use, and
//! how long a function may be.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Pure code gets all its inputs as arguments. It must not name a clock, a thread, a socket or a
/// file.
const IMPURE: &[&str] = &[
    "::now()",
    "SystemTime",
    "std::time::Instant",
    "std::fs",
    "std::env",
    "std::thread",
    "std::process",
    "std::os",
    "std::sync::mpsc",
    "Mutex",
    "UdpSocket",
    "TcpStream",
    "tokio",
    "nix::",
    "libc::",
    "rustix",
    "socket2",
    "netlink_",
    "tracing",
    "zbus",
    "jiff",
    "HashMap",
    "HashSet",
    "println!",
    "rand::",
];

const PURE: &[&str] = &["types", "wire", "config", "core", "import"];

/// The modules that each module may import with `use crate::…`. A path names a module, or a file in
/// it.
const MAY_USE: &[(&str, &[&str])] = &[
    ("types", &[]),
    ("wire", &["types"]),
    ("config", &["types", "wire"]),
    ("core", &["types", "wire", "config"]),
    (
        "io",
        &[
            "types",
            "wire",
            "config",
            "core::audit",
            "core::event",
            "core::lease",
            "core::routing",
            "core::status",
            "core::decisions",
        ],
    ),
    (
        "gate",
        &[
            "types",
            "io::clock",
            "io::file",
            "io::netlink::attributes",
            "io::netlink::socket",
            "io::nftables",
            "io::release",
        ],
    ),
    ("cli", &["types", "config"]),
    (
        "api",
        &[
            "types",
            "core::audit",
            "core::status",
            "core::decisions",
            "config",
            "io::peer_groups",
            "io::events",
            "io::clock",
            "io::file",
            "cli",
        ],
    ),
    ("import", &["types", "api::output"]),
    ("daemon", &["types", "wire", "config", "core", "io", "gate", "api", "cli"]),
];

/// The maximum length of a function in lines.
const FUNCTION: usize = 70;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Every `.rs` file below `dir`, relative to the root, sorted.
fn sources(dir: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut todo = vec![root().join(dir)];
    while let Some(path) = todo.pop() {
        if path.is_dir() {
            todo.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push(path.strip_prefix(root()).unwrap().to_owned());
        }
    }
    found.sort();
    found
}

/// The files of a module: one file, or all files in its directory.
fn module(name: &str) -> Vec<PathBuf> {
    let file = PathBuf::from(format!("src/{name}.rs"));
    if root().join(&file).exists() { vec![file] } else { sources(&format!("src/{name}")) }
}

/// The lines of a file without comments and unit tests, with their numbers.
fn lines(file: &Path) -> Vec<(usize, String)> {
    let text = fs::read_to_string(root().join(file)).unwrap();
    let lines: Vec<_> = text.lines().collect();
    // `#[cfg(test)] mod name;` declares tests in another file, and shipped code may follow.
    let has_tests = |pair: &[&str]| pair[0].starts_with("#[cfg(test)]") && !pair[1].ends_with(';');
    let end = lines.windows(2).position(has_tests).unwrap_or(lines.len());
    (1..)
        .zip(lines[..end].iter().map(|line| line.split("//").next().unwrap_or("").to_owned()))
        .collect()
}

/// All `crate::` paths in a line. Paths in a group, as in `{a, b}`, are separate.
fn used(line: &str) -> Vec<String> {
    let mut all = Vec::new();
    for rest in line.split("crate::").skip(1) {
        if let Some(group) = rest.strip_prefix('{') {
            let names = group.split('}').next().unwrap_or_default().split(',');
            all.extend(names.map(|name| name.trim().to_owned()));
        } else {
            let end = rest.find(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':'));
            all.push(rest[..end.unwrap_or(rest.len())].to_owned());
        }
    }
    all
}

#[test]
fn imported_paths_are_found_in_a_line() {
    assert_eq!(used("use crate::io::{wake, clock};"), ["io::"]);
    assert_eq!(used("use crate::{io, core::event};"), ["io", "core::event"]);
    assert_eq!(used("a(crate::wire::vrrp::HOPS, crate::cli)"), ["wire::vrrp::HOPS", "cli"]);
    assert_eq!(used("pub(crate) fn nothing() {"), Vec::<String>::new());
}

#[test]
fn modules_import_only_what_they_may() {
    let mut wrong = Vec::new();
    for (name, allowed) in MAY_USE {
        for file in module(name) {
            for (number, line) in lines(&file) {
                for path in used(&line) {
                    let is_in =
                        |module: &str| path == module || path.starts_with(&format!("{module}::"));
                    if !is_in(name) && !allowed.iter().any(|a| is_in(a)) {
                        wrong.push(format!("{}:{number}: {}", file.display(), line.trim()));
                    }
                }
            }
        }
    }
    assert!(wrong.is_empty(), "not allowed by MAY_USE:\n{}", wrong.join("\n"));
}

#[test]
fn every_module_has_its_rules() {
    let read = |file| fs::read_to_string(root().join(file)).unwrap();
    let text = read("src/pure.rs") + &read("src/lib.rs");
    let modules: BTreeSet<_> =
        text.lines().filter_map(|l| l.strip_prefix("pub mod ")?.strip_suffix(';')).collect();
    assert_eq!(modules, MAY_USE.iter().map(|(name, _)| *name).collect());
}

#[test]
fn pure_modules_stay_pure() {
    let mut wrong = Vec::new();
    for file in PURE.iter().flat_map(|name| module(name)) {
        for (number, line) in lines(&file) {
            let named = |word: &&&str| line.contains(**word);
            for word in IMPURE.iter().filter(named) {
                wrong.push(format!("{}:{number}: `{word}`", file.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "this belongs in src/io or src/daemon:\n{}", wrong.join("\n"));
}

/// The daemon alone connects the core with the real world.
#[test]
fn only_the_daemon_runs_the_core() {
    for file in sources("src") {
        let creates_node = lines(&file).iter().any(|(_, line)| line.contains("Node::new("));
        let allowed = file.starts_with("src/daemon") || file.starts_with("src/core");
        assert!(allowed || !creates_node, "{}", file.display());
    }
}

/// rustfmt puts the closing brace of a function at the indentation of its first line.
#[test]
fn no_function_is_too_long() {
    let mut wrong = Vec::new();
    for file in sources("src") {
        let text = fs::read_to_string(root().join(&file)).unwrap();
        let mut open: Option<(usize, usize, String)> = None;
        for (number, line) in (1..).zip(text.lines()) {
            let indent = line.len() - line.trim_start().len();
            let starts = line.contains("fn ") && !line.trim_start().starts_with("//");
            match &open {
                None if starts && !line.trim_end().ends_with(['}', ';']) => {
                    open = Some((number, indent, line.trim().to_owned()));
                }
                Some((start, of, name)) if indent == *of && line.trim() == "}" => {
                    let length = number - start + 1;
                    if length > FUNCTION {
                        wrong.push(format!("{}:{start}: {length}: {name}", file.display()));
                    }
                    open = None;
                }
                None | Some(_) => {}
            }
        }
    }
    assert!(wrong.is_empty(), "longer than {FUNCTION} lines:\n{}", wrong.join("\n"));
}
