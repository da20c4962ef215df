//! Rules of the architecture: the order of the folders, and what pure code must not use.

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

const CORE: &str = "crates/core/src";
const LINUX: &str = "crates/linux/src";
const PURE: [&str; 3] = ["crates/formats/src", CORE, "crates/import/src"];

/// The parts of a folder, inner to outer. Each may use only those before it, so that no imports go
/// in a circle. The files of one part may use each other, and so may parts that `+` joins. A file
/// belongs to the part with the longest name that fits.
const LAYERS: &[(&str, &str)] = &[
    ("crates/formats/src", "types backoff reported wire config"),
    ("crates/formats/src/wire", "peer bgp"),
    ("crates/formats/src/config", "sections walk rules"),
    (
        CORE,
        concat!(
            // Rules that need nothing else, and the data that all parts exchange.
            "health lease/votes node/event+monitoring/status+monitoring/message commands/finding ",
            // The lease and the components of a group. They know neither the group nor the host.
            "lease addresses health/client_probe/question node/out node/group/lifecycle ",
            "commands/limits vrrp pair proxy connections drain/departure ",
            // Their owners.
            "node/group node/host+addresses/interfaces ",
            // The components that work on all groups.
            "addresses/kernel addresses/routes vrrp/receive node/affinity lease/groups node/stop ",
            "fencing commands pair/channel health/peers monitoring connections/stale_sessions ",
            "health/client_probe drain addresses/move_watch addresses/cloud addresses/bgp ",
            // The node, and what runs beside it.
            "monitoring/report node commands/requests commands/rollout lease/audit ",
            "monitoring/verdict monitoring/hook monitoring/alerts",
        ),
    ),
    ("crates/import/src", "keepalived pacemaker"),
    (LINUX, "system state net client process hook proxy check fence attach bgp container gate"),
    ("crates/linux/src/net", "netlink port sockdiag"),
    ("src", "cli api setup preflight daemon ctl bin"),
    ("src/api", "view web"),
    ("src/ctl", "status doctor init migrate report"),
    ("src/daemon", "kernel mailbox state realtime tasks rollout service witness"),
];

/// The parts of the core that the API and the access to Linux may use. A probe needs
/// `health/progress` to know during its run what the kernel's figures mean.
const PLAIN_DATA: &str = "node/event lease/votes lease/audit monitoring/status monitoring/message \
    monitoring/verdict commands/finding commands/requests commands/rollout health/progress";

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

/// All paths in some code that begin in its crate or in the core. Groups, as in `{a, b}`, are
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
    all.retain(|path| {
        ["crate::", "super::", "vipd_core::"].iter().any(|root| path.starts_with(root))
    });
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
                "vipd_core" => place = CORE.into(),
                "super" => drop(place.pop()),
                _ => place.push(name),
            }
        }
        place
    };
    paths(&code.join("\n")).into_iter().map(resolve).collect()
}

/// The position in `order` of the part of `folder` that contains `path`.
fn place(folder: &str, order: &str, path: &Path) -> Option<usize> {
    let module = path.strip_prefix(folder).ok()?.with_extension("");
    let layers = order.split(' ').enumerate();
    let parts = layers.flat_map(|(place, layer)| layer.split('+').map(move |part| (place, part)));
    let fitting = parts.filter(|(_, part)| module.starts_with(part));
    fitting.max_by_key(|(_, part)| part.len()).map(|(place, _)| place)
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
                let place = |path| place(folder, order, path);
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
        let ordered = if parent.starts_with(CORE) { Path::new(CORE) } else { parent };
        let is_listed = LAYERS.iter().any(|(name, order)| {
            Path::new(name) == ordered && place(name, order, folder).is_some()
        });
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
    for file in [sources("src"), sources(LINUX)].concat() {
        if file.starts_with("src/daemon") {
            continue;
        }
        let creates_node = lines(&file).iter().any(|(_, line)| line.contains("Node::new("));
        assert!(!creates_node, "{}", file.display());

        if file.starts_with("src/ctl") || file.starts_with("src/preflight") {
            continue;
        }
        for used in imports(&file).iter().filter(|used| used.starts_with(CORE)) {
            assert!(
                place(CORE, PLAIN_DATA, used).is_some(),
                "{} uses {}",
                file.display(),
                used.display()
            );
        }
    }
}
