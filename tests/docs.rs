//! The documents match the code: every name that an operator may see is explained, and every file
//! and command that they mention exists.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::CommandFactory as _;
use vipd_data::message::Name;

const CONDITIONS: &str = "docs/reference/conditions.md";
const REFERENCE: &str = "docs/reference/reference.md";
const NAMES: &str = "## Conditions and notes";
/// The documents at the top of the repository.
const TOP: [&str; 5] =
    ["README.md", "CONTRIBUTING.md", "CHANGELOG.md", "ARCHITECTURE.md", "SECURITY.md"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

pub(crate) fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

pub(crate) fn files(dir: &str, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut todo = vec![root().join(dir)];
    while let Some(dir) = todo.pop() {
        for entry in fs::read_dir(&dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display())) {
            let path = entry.expect("a directory that can be listed").path();
            if path.is_dir() {
                todo.push(path);
            } else if path.to_string_lossy().ends_with(suffix) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// Every document, by its path from here.
fn documents() -> BTreeMap<String, String> {
    let top = TOP.iter().map(|name| root().join(name)).filter(|path| path.exists());
    let dirs = ["docs", "conf/reference", "crates", "netns-tests", "tests/rfc9568"];
    let all = top.chain(dirs.into_iter().flat_map(|dir| files(dir, ".md")));
    all.map(|path| {
        let name = path.strip_prefix(root()).expect("a file of ours").display().to_string();
        (name, read(path))
    })
    .collect()
}

// ---- names of counters ----

/// The shipped code of a source file on one line, without comments, tests and line breaks.
pub(crate) fn code(source: &str) -> String {
    // `#[cfg(test)] mod name;` declares tests in another file, and shipped code may follow.
    let is_declaration = |at: usize| source[at..].lines().nth(1).is_some_and(|l| l.ends_with(';'));
    let tests = source.match_indices("#[cfg(test)]").find(|(at, _)| !is_declaration(*at));
    let shipped = &source[..tests.map_or(source.len(), |(at, _)| at)];
    let lines = shipped.lines().map(str::trim).filter(|line| !line.starts_with("//"));
    lines.collect::<Vec<_>>().join(" ")
}

/// Whether a string literal could be the name of a counter, a condition or a note.
fn is_name(text: &str) -> bool {
    let mut chars = text.chars();
    chars.next().is_some_and(|c| c.is_ascii_lowercase())
        && chars.all(|c| c.is_ascii_lowercase() || c == '-')
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The string literals in `code` that could be names, each with its position.
fn literals(code: &str) -> impl Iterator<Item = (usize, &str)> {
    let quotes = code.match_indices('"').map(|(at, _)| at);
    let pairs: Vec<usize> = quotes.collect();
    let names = pairs.windows(2).map(|pair| (pair[0], &code[pair[0] + 1..pair[1]]));
    names.filter(|(_, text)| is_name(text)).collect::<Vec<_>>().into_iter()
}

/// The text from the bracket at `open` to the one that closes it.
fn bracketed(code: &str, open: usize) -> &str {
    let mut depth = 0_usize;
    for (at, byte) in code.bytes().enumerate().skip(open) {
        match byte {
            b'(' | b'{' => depth += 1,
            b')' | b'}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return &code[open..=at];
        }
    }
    &code[open..]
}

// ---- headings ----

/// Every heading with its line number.
fn headings(document: &str) -> Vec<(usize, &str)> {
    let mut fenced = false;
    let mut found = Vec::new();
    for (at, line) in document.lines().enumerate() {
        if line.starts_with("```") {
            fenced = !fenced;
        } else if !fenced && line.starts_with('#') {
            found.push((at, line.trim_start_matches('#').trim()));
        }
    }
    found
}

/// The anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

#[test]
fn every_condition_and_note_has_a_heading() {
    let page = read(CONDITIONS);
    let anchors: Vec<String> = headings(&page).iter().map(|(_, h)| anchor(h)).collect();
    let names: BTreeSet<_> = Name::ALL.iter().map(Name::to_string).collect();
    let missing: Vec<_> = names.iter().filter(|name| !anchors.contains(name)).collect();
    assert!(missing.is_empty(), "{CONDITIONS} has no heading for {missing:?}");

    let (_, section) = page.split_once(NAMES).expect("the section of the names");
    let explained = headings(section).into_iter().map(|(_, h)| h).filter(|h| is_name(h));
    let unknown: Vec<_> = explained.filter(|h| !names.contains(*h)).collect();
    assert!(
        unknown.is_empty(),
        "{CONDITIONS} explains names that the source code does not have: {unknown:?}"
    );
}

#[test]
fn every_counter_is_explained() {
    let reference = read(REFERENCE);
    let election = code(&read("crates/core/src/parts/vrrp/election.rs"));
    let at = election.find("fn named(").expect("the counters' names");
    let open = at + election[at..].find('{').expect("a body");
    let parse = vipd_formats::wire::vrrp::ParseError::ALL_NAMES;
    let counters: Vec<_> =
        literals(bracketed(&election, open)).map(|(_, name)| name).chain(parse).collect();
    assert!(counters.contains(&"advertisements-sent") && counters.len() > parse.len() + 5);
    for counter in counters {
        assert!(reference.contains(&format!("`{counter}`")), "{REFERENCE}: {counter}");
    }
}

#[test]
fn no_document_has_the_same_heading_twice() {
    for (name, text) in documents() {
        let mut seen = BTreeSet::new();
        for (line, heading) in headings(&text) {
            // The changelog has the same headings in each version.
            let is_new = seen.insert(anchor(heading)) || name == "CHANGELOG.md";
            assert!(is_new, "{name}:{}: a second {heading:?}", line + 1);
        }
    }
}

// ---- links ----

/// The targets of `[text](target)` outside of code blocks, with their line numbers.
fn links(document: &str) -> Vec<(usize, &str)> {
    let mut fenced = false;
    let mut found = Vec::new();
    for (at, line) in document.lines().enumerate() {
        fenced ^= line.starts_with("```");
        if fenced {
            continue;
        }
        let ends = line.match_indices("](").map(|(i, _)| &line[i + 2..]);
        found.extend(ends.filter_map(|rest| Some((at + 1, rest.split_once(')')?.0))));
    }
    found
}

#[test]
fn every_link_has_a_target() {
    for (name, text) in documents() {
        let dir = root().join(&name);
        let dir = dir.parent().expect("a file is in a directory");
        for (line, link) in links(&text).into_iter().filter(|(_, l)| !l.contains("://")) {
            let (path, fragment) = link.split_once('#').map_or((link, None), |(p, f)| (p, Some(f)));
            let target = if path.is_empty() { root().join(&name) } else { dir.join(path) };
            assert!(target.exists(), "{name}:{line}: there is no {link}");
            if let Some(fragment) = fragment
                && target.extension().is_some_and(|e| e == "md")
            {
                let document = read(&target);
                let exists = headings(&document).iter().any(|(_, h)| anchor(h) == fragment);
                assert!(exists, "{name}:{line}: there is no heading for {link}");
            }
        }
    }
}

#[test]
fn the_table_of_contents_links_to_every_page() {
    assert!(read("README.md").contains("](docs/index.md)"));

    let contents = read("docs/index.md");
    for page in documents().keys().filter_map(|name| name.strip_prefix("docs/")) {
        let is_listed = contents.contains(&format!("]({page})"));
        assert!(is_listed || page == "index.md", "docs/index.md has no link to {page}");
    }
}

/// Messages and example files send the reader to `page.md`, or to `"Heading" in page.md`.
#[test]
fn every_page_and_heading_that_a_message_names_exists() {
    let pages: BTreeMap<_, _> = files("docs", ".md")
        .into_iter()
        .map(|path| (path.file_stem().unwrap().to_string_lossy().into_owned(), read(path)))
        .collect();
    let programs = [
        "src",
        "crates/formats",
        "crates/data",
        "crates/core",
        "crates/operations",
        "crates/linux",
        "crates/import",
    ];
    let programs = programs.iter().flat_map(|dir| files(dir, ".rs")).map(|path| code(&read(path)));
    let others = ["conf", "packaging/attach", "systemd"].iter().flat_map(|dir| files(dir, ""));

    let mut checked_headings = 0;
    for text in programs.chain(others.map(read)) {
        let text = text.replace("\\ ", "").replace("\\\"", "\"");
        for (at, _) in text.match_indices(".md") {
            let (before, name) = text[..at].rsplit_once([' ', '/', '"', '`', '[']).unwrap();
            if !is_name(name) {
                continue;
            }
            let page = pages.get(name).unwrap_or_else(|| panic!("there is no page {name}.md"));

            let Some(before) = before.strip_suffix("\" in") else { continue };
            let (_, wanted) = before.rsplit_once('"').unwrap();
            let exists = headings(page).iter().any(|(_, heading)| *heading == wanted);
            assert!(exists, "{name}.md has no heading {wanted:?}");
            checked_headings += 1;
        }
    }
    assert!(checked_headings > 5, "{checked_headings}");
}

/// The installed paths of the files in a directory of `conf`.
fn examples(dir: &str) -> Vec<String> {
    let installed = |path: PathBuf| {
        format!("examples/{dir}/{}", path.file_name().unwrap_or_default().display())
    };
    files(&format!("conf/{dir}"), "").into_iter().map(installed).collect()
}

/// Installed documents are all in one directory, without the source code.
#[test]
fn every_link_of_an_installed_document_has_a_target() {
    let installed: BTreeSet<_> =
        files("docs", ".md")
            .into_iter()
            .chain(["README.md", "CHANGELOG.md", "SECURITY.md"].map(PathBuf::from))
            .chain(["LICENSE-MIT", "LICENSE-APACHE"].map(PathBuf::from))
            .filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()))
            .chain(["vipd", "minimal", "active-active"].map(|name| format!("examples/{name}.toml")))
            .chain(files("docs/pictures", "").iter().filter_map(|path| {
                Some(format!("pictures/{}", path.file_name()?.to_string_lossy()))
            }))
            .chain(["recipes", "reference", "container", "ansible"].into_iter().flat_map(examples))
            .collect();
    for name in documents()
        .into_keys()
        .filter(|name| !name.starts_with("conf/"))
        .filter(|name| installed.contains(name.rsplit('/').next().unwrap_or(name)))
    {
        let sed = ["-E", "-f", "scripts/installed-links.sed", &name];
        let output = Command::new("sed").args(sed).current_dir(root()).output().expect("sed runs");
        let text = String::from_utf8(output.stdout).expect("text");
        assert!(output.status.success() && !text.is_empty(), "{name}");
        for (line, link) in links(&text).into_iter().filter(|(_, l)| !l.contains("://")) {
            let path = link.split('#').next().unwrap_or_default();
            assert!(path.is_empty() || installed.contains(path), "{name}:{line}: {link}");
        }
    }
}

/// Paths of this repository, wherever a document mentions them.
#[test]
fn every_path_mentioned_exists() {
    let dirs = [
        "src/",
        "crates/",
        "docs/",
        "tests/",
        "conf/",
        "systemd/",
        "scripts/",
        "netns-tests/",
        "fuzz/",
    ];
    for (name, text) in documents() {
        for (at, line) in text.lines().enumerate() {
            let words = line.split(|c: char| c.is_whitespace() || "`()[]|,;\"'".contains(c));
            for word in words.map(|w| w.trim_end_matches(['.', ':'])) {
                let path = word.split(['#', ':']).next().unwrap_or_default();
                if dirs.iter().any(|d| path.starts_with(d)) && !path.contains(['*', '{', '<']) {
                    assert!(root().join(path).exists(), "{name}:{}: there is no {path}", at + 1);
                }
            }
        }
    }
}

// ---- quoted files, commands and tests ----

#[test]
fn the_first_configuration_is_the_minimal_example() {
    let page = read("docs/reference/configuration.md");
    let block = page.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next());
    assert_eq!(block.expect("the page shows a configuration"), read("conf/minimal.toml"));
}

#[test]
fn every_command_mentioned_exists() {
    let vipctl = vipd::cli::Vipctl::command();
    let commands: BTreeSet<_> = vipctl.get_subcommands().map(clap::Command::get_name).collect();
    let mut mentioned = BTreeSet::new();
    for (name, text) in documents() {
        for (at, line) in text.lines().enumerate() {
            // A command is at the start of a code span or behind a prompt. Elsewhere `vipctl` is a
            // noun.
            for start in ["`vipctl ", "$ vipctl ", "# vipctl ", "sudo vipctl "] {
                for (i, _) in line.match_indices(start) {
                    let rest = &line[i + start.len()..];
                    let word = rest
                        .split(|c: char| !c.is_ascii_lowercase() && c != '-')
                        .next()
                        .unwrap_or("");
                    let exists = commands.contains(word);
                    assert!(exists, "{name}:{}: vipctl has no command {word:?}", at + 1);
                    mentioned.insert(word.to_owned());
                }
            }
        }
    }
    assert!(mentioned.contains("status") && mentioned.contains("check"), "{mentioned:?}");
    let reference = read(REFERENCE);
    for command in commands {
        let span = format!("`vipctl {command}");
        assert!(reference.contains(&span), "{REFERENCE} does not mention {span}`");
    }
}

/// The table of blind spots names tests. Every word with four underscores or more is taken for one.
#[test]
fn every_test_mentioned_exists() {
    let tests: String = files("netns-tests/tests", ".rs").into_iter().map(read).collect();
    let text = read("netns-tests/tests/checks/blind-spots.md");
    let words = text.split(|c: char| !is_word_char(c));
    let named: BTreeSet<_> = words.filter(|word| word.matches('_').count() > 3).collect();
    assert!(named.len() > 20, "{named:?}");
    for name in named {
        assert!(tests.contains(&format!("fn {name}(")), "there is no test {name}");
    }
}

#[test]
fn every_make_target_mentioned_exists() {
    let makefile = read("Makefile");
    let targets: BTreeSet<_> = makefile
        .lines()
        .filter(|line| !line.starts_with(['\t', ' ', '#', '.']))
        .filter_map(|line| Some(line.split_once(':')?.0))
        .collect();
    for (name, text) in documents() {
        for start in ["`make ", "$ make ", "# make "] {
            for (i, _) in text.match_indices(start) {
                let rest = &text[i + start.len()..];
                let end = |c: char| !(c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
                let word = rest.split(end).next().unwrap_or_default();
                assert!(targets.contains(word), "{name}: make has no target {word:?}");
            }
        }
    }
}
