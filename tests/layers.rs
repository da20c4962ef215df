//! Rules of the architecture: the order of the folders, what pure code must not use, and how long a
//! function may be.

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
    "std::sync::Mutex",
    "RwLock",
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
    "Zoned",
    "HashMap",
    "HashSet",
    "println!",
    "rand::",
];

const PURE: [&str; 2] = ["crates/core/src", "crates/import/src"];

/// The parts of a folder, inner to outer. Each may use only those before it, so that no imports go
/// in a circle. The files of one part may use each other.
const LAYERS: &[(&str, &str)] = &[
    (
        "crates/core/src",
        "types wire config health votes model verdict lease links group host network voting fencing cluster \
         attach bgp report node requests rollout audit hook monitor connections",
    ),
    ("crates/core/src/wire", "peer bgp"),
    ("crates/core/src/config", "sections walk rules"),
    ("crates/core/src/group", "proxy pair"),
    ("crates/core/src/cluster", "peer_health holders client_probe drain"),
    ("crates/import/src", "keepalived pacemaker"),
    ("src", "io gate cli api daemon ctl bin"),
    ("src/api", "view web"),
    ("src/ctl", "status doctor init migrate"),
    ("src/daemon", "setup kernel mailbox state realtime tasks rollout service witness"),
    (
        "crates/linux/src",
        "system state net client process hook proxy check fence attach bgp container",
    ),
    ("crates/linux/src/net", "netlink port sockdiag"),
];

/// The layers of the core that a part of the shell may use, unless it is the daemon or `vipctl`.
const PLAIN_DATA: [&str; 6] = ["votes", "model", "verdict", "requests", "rollout", "audit"];

/// The most lines of code in a function. Blank lines and comments do not count.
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

fn all_sources() -> Vec<PathBuf> {
    [sources("crates/core/src"), sources("crates/import/src"), sources("src")].concat()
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

/// All paths in some code that begin with `crate::` or `super::`. Groups, as in `{a, b}`, are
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
    all.retain(|path| path.starts_with("crate::") || path.starts_with("super::"));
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

/// The name of the part of `folder` that contains `path`.
fn part<'a>(folder: &str, path: &'a Path) -> Option<&'a str> {
    Path::new(path.strip_prefix(folder).ok()?.iter().next()?).file_stem()?.to_str()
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
    for file in all_sources() {
        for used in imports(&file) {
            for (folder, order) in LAYERS {
                let place =
                    |path| order.split(' ').position(|name| Some(name) == part(folder, path));
                if place(&file).is_some_and(|own| place(&used) > Some(own)) {
                    wrong.push(format!("{} uses {}", file.display(), used.display()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "against the order in LAYERS:\n{}", wrong.join("\n"));
}

/// Otherwise two folders could use each other unnoticed.
#[test]
fn every_folder_beside_another_one_has_its_place_in_the_order() {
    let folders: BTreeSet<_> =
        all_sources().iter().map(|f| f.parent().unwrap().to_owned()).collect();
    for folder in folders.iter().filter(|folder| !folder.ends_with("src")) {
        let parent = folder.parent().unwrap();
        let is_alone = folders.iter().filter(|other| other.parent() == Some(parent)).count() == 1;
        let order = LAYERS.iter().find(|(name, _)| Path::new(name) == parent).map(|(_, all)| all);
        let is_listed = order.is_some_and(|all| all.split(' ').any(|name| folder.ends_with(name)));
        assert!(is_alone || is_listed, "add {} to LAYERS", folder.display());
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
    for file in sources("src").iter().filter(|file| !file.starts_with("src/daemon")) {
        let creates_node = lines(file).iter().any(|(_, line)| line.contains("Node::new("));
        assert!(!creates_node, "{}", file.display());
        for used in imports(file).iter().filter(|_| !file.starts_with("src/ctl")) {
            let is_data = part("src/core", used).is_none_or(|layer| PLAIN_DATA.contains(&layer));
            // A probe must know during its run what the kernel's figures mean.
            let is_for_probes = used.starts_with("src/core/health/progress");
            assert!(is_data || is_for_probes, "{} uses {}", file.display(), used.display());
        }
    }
}

/// The first line of each function in `text`, and its number of lines of code.
fn function_lengths(text: &str) -> Vec<(&str, usize)> {
    let is_code = |line: &&str| !line.trim().is_empty() && !line.trim().starts_with("//");
    let indent = |line: &str| line.len() - line.trim_start().len();

    let mut lengths = Vec::new();
    let mut code = text.lines().filter(is_code);
    while let Some(first) = code.next() {
        let opens_function = first.contains("fn ") && !first.ends_with(['}', ';']);
        if !opens_function {
            continue;
        }

        // rustfmt puts the closing brace at the indentation of the first line.
        let is_last = |line: &str| line.trim() == "}" && indent(line) == indent(first);
        if let Some(between) = code.position(is_last) {
            lengths.push((first.trim(), between + 2));
        }
    }
    lengths
}

#[test]
fn only_code_counts_towards_the_length_of_a_function() {
    let text =
        "// fn a\nfn b() {\n    // Why.\n    if c {\n    }\n\n    d(); // Why.\n}\nfn e() {}";
    assert_eq!(function_lengths(text), [("fn b() {", 5)]);
}

#[test]
fn no_function_is_too_long() {
    let mut wrong = Vec::new();
    for file in all_sources() {
        let text = fs::read_to_string(root().join(&file)).unwrap();
        for (name, length) in function_lengths(&text) {
            if length > FUNCTION {
                wrong.push(format!("{}: {length}: {name}", file.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "more than {FUNCTION} lines of code:\n{}", wrong.join("\n"));
}
