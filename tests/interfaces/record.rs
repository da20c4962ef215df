//! Compares this build with the record of the last release.
//!
//! The record has one entry on each line. An entry begins with its kind, and has one of these forms:
//!
//! | entry | holds if this build |
//! |---|---|
//! | `THING` | has the thing |
//! | `THING is A, B`, `THING needs A, B` | has the thing, with nothing but A or B |
//! | `THING has A, B`, `THING takes A, B` | has the thing, with A and B, and perhaps more |
//!
//! So an input may accept more than it did, and an output may promise more. With `VIPD_RECORD`, the
//! interfaces of this build become the record.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// All kinds of entries. `netns-tests/tests/commands/signals.rs` checks those of the kind `signal`.
const KINDS: [&str; 13] = [
    "argument", "command", "exit", "flag", "hook", "json", "key", "metric", "name", "output",
    "route", "signal", "variable",
];
const AT_MOST: [&str; 2] = [" is ", " needs "];
const AT_LEAST: [&str; 2] = [" has ", " takes "];

/// The empty list, or no value after a flag.
pub(super) const NOTHING: &str = "nothing";
/// Stands for every value on a command line.
pub(super) const ANY_TEXT: &str = "any text";

/// Writes the values of an entry.
pub(super) fn list(values: impl IntoIterator<Item = impl Into<String>>) -> String {
    let values: BTreeSet<String> = values.into_iter().map(Into::into).collect();
    if values.is_empty() { NOTHING.to_owned() } else { Vec::from_iter(values).join(", ") }
}

/// Splits an entry into its subject with the verb, and its values.
fn split(entry: &str) -> (&str, Vec<&str>) {
    let verbs = AT_MOST.iter().chain(&AT_LEAST);
    match verbs.filter_map(|verb| Some(entry.find(verb)? + verb.len())).min() {
        Some(end) => (&entry[..end], entry[end..].split(", ").collect()),
        None => (entry, Vec::new()),
    }
}

fn kind(entry: &str) -> &str {
    entry.split(' ').next().unwrap_or_default()
}

/// Whether an input that takes `wide` also takes `narrow`.
fn covers(wide: &str, narrow: &str) -> bool {
    let range = |text: &str| {
        let (from, to) = text.split_once("..")?;
        Some((from.parse::<i128>().ok()?, to.parse::<i128>().ok()?))
    };
    wide == narrow
        || (wide == ANY_TEXT && narrow != NOTHING)
        || range(wide).zip(range(narrow)).is_some_and(|(w, n)| w.0 <= n.0 && n.1 <= w.1)
}

/// How the entries of this build break a released one; `None` if it holds.
fn broken(released: &str, today: &BTreeMap<&str, Vec<&str>>) -> Option<String> {
    let (subject, then) = split(released);
    let Some(now) = today.get(subject) else { return Some("gone".to_owned()) };
    let holds = if AT_MOST.iter().any(|verb| subject.ends_with(verb)) {
        let needs_nothing = subject.ends_with(" needs ") && *now == [NOTHING];
        needs_nothing || now.iter().all(|value| then.contains(value))
    } else {
        then.iter().all(|value| now.iter().any(|wide| covers(wide, value)))
    };
    (!holds).then(|| format!("now {}", now.join(", ")))
}

const HEADING: &str = "# The interfaces of the last release. record.rs explains the format.\n\n";

fn path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/interfaces/last-release.txt")
}

fn recorded() -> Vec<String> {
    let text = fs::read_to_string(path()).unwrap();
    text.strip_prefix(HEADING).unwrap().lines().map(str::to_owned).collect()
}

/// Tests run at the same time, and may all write the same record.
static FILE: Mutex<()> = Mutex::new(());

/// Fails unless every recorded entry of these kinds holds. `today` are the entries of this build.
pub(super) fn hold(kinds: &[&str], today: impl IntoIterator<Item = String>) {
    let entries: BTreeSet<String> = today.into_iter().collect();
    let today: BTreeMap<_, _> = entries.iter().map(|entry| split(entry)).collect();
    assert_eq!(today.len(), entries.len(), "two entries have the same subject: {entries:#?}");

    let _file = FILE.lock().unwrap_or_else(PoisonError::into_inner);
    let (released, others): (Vec<_>, Vec<_>) =
        recorded().into_iter().partition(|entry| kinds.contains(&kind(entry)));
    let breaks: Vec<_> = released
        .iter()
        .filter_map(|entry| Some(format!("{entry}: {}", broken(entry, &today)?)))
        .collect();
    assert!(
        breaks.is_empty(),
        "this build breaks programs that follow the manual of the last release. If users gain by that, \
         write the upgrade step into the changelog, and delete these entries:\n{}",
        breaks.join("\n")
    );

    if std::env::var_os("VIPD_RECORD").is_some() {
        let all: BTreeSet<_> =
            others.iter().chain(&entries).map(|entry| format!("{entry}\n")).collect();
        fs::write(path(), HEADING.to_owned() + &all.into_iter().collect::<String>()).unwrap();
    }
}

#[test]
fn the_record_has_entries_of_every_kind_and_of_no_other() {
    let _file = FILE.lock().unwrap_or_else(PoisonError::into_inner);
    let recorded = recorded();
    let kinds: BTreeSet<_> = recorded.iter().map(|entry| kind(entry)).collect();
    assert_eq!(kinds, KINDS.into());
}

#[test]
fn additions_hold_and_losses_do_not() {
    let rows = [
        ("name a", "name a", true),
        ("name a", "name b", false),
        ("json a is integer", "json a is string", false),
        ("json a is integer", "json a is integer, null", false),
        ("json a is integer, null", "json a is integer", true),
        ("json a has x, y", "json a has x, y, z", true),
        ("json a has x, y", "json a has x, z", false),
        ("command a needs nothing", "command a needs --b", false),
        ("command a needs --b", "command a needs nothing", true),
        ("flag -a takes 7", "flag -a takes any text", true),
        ("flag -a takes any text", "flag -a takes 7", false),
        ("flag -a takes nothing", "flag -a takes any text", false),
        ("key a takes 1..9", "key a takes 0..10", true),
        ("key a takes 1..9", "key a takes 2..10", false),
    ];
    for (released, today, holds) in rows {
        assert_eq!(broken(released, &[split(today)].into()).is_none(), holds, "{released}/{today}");
    }
}
