//! Rules of the architecture: the order of the folders, and what pure code must not use.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Pure code gets all its inputs as arguments. Its crates have no dependency that could break that, so this is
/// what remains: the clocks, threads, sockets and files of the standard library and of `jiff`.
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
    "std::sync::Mutex",
    "RwLock",
    "UdpSocket",
    "TcpStream",
    "Zoned",
    "HashMap",
    "HashSet",
    "println!",
];

const CORE: &str = "crates/core/src";
const LINUX: &str = "crates/linux/src";
const ALERTS: &str = "crates/operations/src/alerts";
const PURE: [&str; 5] =
    ["crates/formats/src", "crates/data/src", CORE, "crates/operations/src", "crates/import/src"];

/// The top-level parts of a crate, inner to outer. Each may use only those before it. Cargo does the same for
/// the crates themselves.
const LAYERS: &[(&str, &str)] = &[
    ("crates/formats/src", "types backoff reported wire config"),
    (CORE, "parts group host controllers report node"),
    (
        LINUX,
        "system state net client process nginx hook proxy check fence attach bgp container gate",
    ),
    ("src", "cli api setup preflight daemon ctl bin"),
];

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

fn all_sources() -> Vec<PathBuf> {
    PURE.into_iter().chain([LINUX, "src"]).flat_map(sources).collect()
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

/// All paths in some code that begin in its crate. Groups, as in `{a, b}`, are
/// expanded.
fn paths(code: &str) -> Vec<String> {
    let is_name = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let (mut all, mut groups, mut word) = (Vec::new(), Vec::<String>::new(), String::new());
    for c in code.chars().chain([';']) {
        if is_name(c) {
            word.push(c);
            continue;
        }
        let path = groups.last().cloned().unwrap_or_default() + &word;
        if c == '{' && word.ends_with("::") {
            groups.push(path);
        } else if !word.is_empty() {
            all.push(path);
        }
        if c == '}' {
            groups.pop();
        }
        word.clear();
    }
    all.retain(|path| ["crate::", "super::"].iter().any(|root| path.starts_with(root)));
    all
}

/// What a file uses, each as a path in the repository, such as `crates/linux/src/net/port/Port`.
fn imports(file: &Path) -> BTreeSet<PathBuf> {
    let code: Vec<_> = lines(file).into_iter().map(|(_, line)| line).collect();
    let resolve = |path: String| {
        let mut place = file.with_extension("");
        if place.ends_with("mod") {
            place.pop();
        }
        for name in path.split("::") {
            match name {
                "crate" => {
                    place = file.ancestors().find(|dir| dir.ends_with("src")).unwrap().into();
                }
                "super" => drop(place.pop()),
                _ => place.push(name),
            }
        }
        place
    };
    paths(&code.join("\n")).into_iter().map(resolve).collect()
}

/// The file or the folder directly inside `folder` that contains `path`.
fn part(folder: &Path, path: &Path) -> Option<String> {
    let first = path.strip_prefix(folder).ok()?.iter().next()?;
    Some(first.to_str()?.trim_end_matches(".rs").to_owned())
}

#[test]
fn imported_paths_are_found() {
    assert_eq!(
        paths("use crate::io::{a::{self, B},\n c};"),
        ["crate::io::a::self", "crate::io::a::B", "crate::io::c"]
    );
    assert_eq!(paths("fn f() { a(super::HOPS, std::cli) }"), ["super::HOPS"]);
    assert_eq!(paths("pub(crate) fn nothing() {"), Vec::<String>::new());
    assert!(imports(Path::new("src/ctl/moving.rs")).contains(Path::new("src/ctl/failure/Failure")));
}

#[test]
fn each_layer_uses_only_those_before_it() {
    let mut wrong = Vec::new();
    for (folder, order) in LAYERS {
        let place = |path: &Path| {
            let name = part(Path::new(folder), path)?;
            order.split(' ').position(|layer| layer == name)
        };

        for file in sources(folder) {
            let Some(own) = place(&file) else {
                assert_eq!(file.parent(), Some(Path::new(folder)), "add its folder to LAYERS");
                continue;
            };
            let upwards = imports(&file).into_iter().filter(|used| place(used) > Some(own));
            wrong.extend(upwards.map(|used| format!("{} uses {}", file.display(), used.display())));
        }
    }
    assert!(wrong.is_empty(), "against the order in LAYERS:\n{}", wrong.join("\n"));
}

/// The files of one subject may use each other, except for those of the alerts.
#[test]
fn no_folders_use_each_other_in_a_circle() {
    let files: Vec<_> = all_sources().into_iter().map(|file| (imports(&file), file)).collect();
    let folders: BTreeSet<_> = files.iter().map(|(_, file)| file.parent().unwrap()).collect();

    // Events and the status contain each other.
    for folder in folders.iter().filter(|folder| !folder.ends_with("crates/data/src")) {
        let counts = |name: &String| {
            let is_alert = *folder == Path::new(ALERTS) && name != "mod";
            is_alert || folders.contains(&*folder.join(name))
        };
        let mut uses: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (used, file) in &files {
            let Some(own) = part(folder, file).filter(counts) else { continue };
            let others =
                used.iter().filter_map(|path| part(folder, path)).filter(|name| *name != own);
            uses.entry(own.clone()).or_default().extend(others);
        }

        while let Some(lowest) =
            uses.iter().find(|(_, used)| used.iter().all(|name| !uses.contains_key(name)))
        {
            let lowest = lowest.0.clone();
            uses.remove(&lowest);
        }
        assert!(uses.is_empty(), "a circle in {}: {uses:#?}", folder.display());
    }
}

#[test]
fn pure_modules_stay_pure() {
    let mut wrong = Vec::new();
    for file in PURE.into_iter().flat_map(sources) {
        for (number, line) in lines(&file) {
            let named = |word: &&&str| line.contains(**word);
            for word in IMPURE.iter().filter(named) {
                wrong.push(format!("{}:{number}: `{word}`", file.display()));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "this belongs in crates/linux/src or src/daemon:\n{}",
        wrong.join("\n")
    );
}

/// The daemon alone connects the core with the real world.
#[test]
fn only_the_daemon_runs_the_core() {
    for file in sources("src").into_iter().filter(|file| !file.starts_with("src/daemon")) {
        let examines_files = file.starts_with("src/ctl") || file.starts_with("src/preflight");
        let forbidden = if examines_files { "Node::new(" } else { "vipd_core" };

        let is_used = lines(&file).iter().any(|(_, line)| line.contains(forbidden));
        assert!(!is_used, "{} uses {forbidden}", file.display());
    }
}
