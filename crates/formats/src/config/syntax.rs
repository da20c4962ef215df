//! Reports text that is not valid TOML.

use std::collections::BTreeMap;

use super::diag::Diagnostic;
use crate::wire::text::LookAlike;

/// Combines the syntax errors with the other mistakes. Mistakes on lines with a syntax error are
/// left out, because the parser only guesses what such a line means.
pub(super) fn beside(
    syntax: Vec<toml::de::Error>,
    found: Vec<Diagnostic>,
    text: &str,
) -> Vec<Diagnostic> {
    let starts: Vec<_> = std::iter::once(0)
        .chain(text.bytes().enumerate().filter(|(_, b)| *b == b'\n').map(|(i, _)| i + 1))
        .collect();
    let line = |at: usize| starts.partition_point(|start| *start <= at);
    let mut out: BTreeMap<usize, Diagnostic> = BTreeMap::new();
    for error in syntax {
        let d = diagnostic(&error, text);
        // Further errors on the same line are usually consequences of the first one.
        let number = line(d.span.start);
        out.entry(number).or_insert_with(|| look_alike(text, starts[number - 1]).unwrap_or(d));
    }
    // Below an invalid header, keys seem to belong to the previous table.
    let header = |line: &usize| {
        let rest = starts.get(line - 1).and_then(|start| text.get(*start..));
        rest.is_some_and(|r| r.trim_start_matches([' ', '\t']).starts_with('['))
    };
    let end = out.keys().copied().find(header).unwrap_or(usize::MAX);
    let found: Vec<_> = found
        .into_iter()
        .filter(|d| line(d.span.start) < end && !out.contains_key(&line(d.span.start)))
        .collect();
    out.into_values().chain(found).collect()
}

/// Names a character that breaks the line at `start`, although it looks right.
fn look_alike(text: &str, start: usize) -> Option<Diagnostic> {
    let code = text.get(start..)?.split(['\n', '#']).next()?;
    // A byte order mark is allowed at the very beginning.
    let rest = if start == 0 { crate::wire::text::without_mark(code) } else { code };
    let (at, found) = LookAlike::find(rest)?;
    let at = start + code.len() - rest.len() + at;
    let d = Diagnostic::error(at..at + found.length(), format!("not TOML: this is {found}"));
    Some(d.help(found.remedy()))
}

fn diagnostic(error: &toml::de::Error, text: &str) -> Diagnostic {
    let span = error.span().unwrap_or(text.len()..text.len());
    let (what, expected) = match error.message().split_once(", expected ") {
        Some((what, expected)) => (what, Some(expected)),
        None => (error.message(), None),
    };
    let d = Diagnostic::error(span, format!("not TOML: {what}"));
    let d = match expected {
        Some("nothing" | "literal string") | None => d,
        Some(expected) => d.label(format!("expected {expected}")),
    };
    match help(what) {
        Some(help) => d.help(help),
        None => d,
    }
}

fn help(what: &str) -> Option<&'static str> {
    let has = |word| what.contains(word);
    if has("quoted") {
        Some("put the text in quotes: `key = \"value\"`")
    } else if has("duplicate key") {
        Some("keep one of them; tables that can occur several times need two brackets: `[[node]]`")
    } else if has("missing comma") {
        Some("close the list with `]`, or put a comma between its entries")
    } else if has("escape") || has("control") {
        Some("write a backslash twice: `\\\\`")
    } else {
        None
    }
}
