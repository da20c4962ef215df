//! The programs accept every command that the manual or a message tells a user to type.

use clap::Parser as _;
use clap::error::ErrorKind;
use vipd::cli::{Vipctl, Vipd};

use crate::docs::{code, files, read};

/// The words of a shell's line. Quotes are removed.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut quote) = (vec![String::new()], None);
    for c in line.chars() {
        match c {
            _ if quote == Some(c) => quote = None,
            '"' | '\'' if quote.is_none() => quote = Some(c),
            ' ' | '\n' if quote.is_none() => words.push(String::new()),
            ';' if quote.is_none() => words.extend([c.to_string(), String::new()]),
            _ => words.last_mut().unwrap().push(c),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// The calls of `vipctl` and `vipd` in a line.
fn calls(line: &str) -> Vec<Vec<String>> {
    let ends_command =
        |word: &String| word.starts_with(['|', '&', ';', '<', '>', '#']) || word == "2>&1";
    let call = |command: &[String]| {
        let command = command.strip_prefix(&["sudo".to_owned()]).unwrap_or(command);
        let is_daemon = command.first()? == "vipd";
        let start = if is_daemon { 0 } else { command.iter().position(|word| word == "vipctl")? };
        Some(command[start..].to_vec())
    };
    words(line).split(ends_command).filter_map(call).collect()
}

/// Why a call is refused. Unless it `is_typed` as it stands, it may only name a command or an option.
fn refusal(call: &[String], is_typed: bool) -> Option<String> {
    let error = match &*call[0] {
        "vipd" => Vipd::try_parse_from(call).err()?,
        _ => Vipctl::try_parse_from(call).err()?,
    };

    let is_keyword = |word: &String| {
        word.starts_with("--") || ["add", "remove", "replace", "confirm"].contains(&&**word)
    };
    let only_names = !is_typed && call.iter().skip(2).all(is_keyword);
    let is_incomplete = matches!(
        error.kind(),
        ErrorKind::MissingRequiredArgument
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            | ErrorKind::MissingSubcommand
            | ErrorKind::InvalidValue
    );
    let is_fine = !error.use_stderr() || (only_names && is_incomplete);
    (!is_fine).then(|| format!("{}: {}", call.join(" "), error.kind()))
}

/// The parts of a text between backticks that begin with one of the programs.
fn spans(text: &str) -> impl Iterator<Item = &str> {
    let starts = ["`vipctl ", "`vipd --", "`sudo vipctl ", "`sudo vipd "];
    let found = starts.into_iter().flat_map(|start| text.match_indices(start));
    found.filter_map(|(at, _)| Some(text[at + 1..].split_once('`')?.0))
}

fn assert_accepted<'a>(lines: impl Iterator<Item = (&'a str, bool)>, at_least: usize) {
    let all =
        lines.flat_map(|(line, is_typed)| calls(line).into_iter().map(move |c| (c, is_typed)));
    let all: Vec<_> = all.collect();
    assert!(all.len() >= at_least, "{}", all.len());

    let refused: Vec<_> =
        all.iter().filter_map(|(call, is_typed)| refusal(call, *is_typed)).collect();
    assert!(refused.is_empty(), "{refused:#?}");
}

#[test]
fn every_command_of_the_manual_is_accepted() {
    let pages = files("docs", ".md").into_iter().chain(["README.md".into(), "SECURITY.md".into()]);
    let manual: String = pages.map(read).collect();

    let prompted = manual.lines().map(str::trim_start).filter_map(|line| {
        line.strip_prefix("$ ")
            .or(line.strip_prefix("# ").filter(|rest| rest.starts_with("vipctl")))
    });
    let in_blocks = prompted.map(|line| (line, true));
    let in_text = spans(&manual).map(|span| (span, span.starts_with("sudo")));
    assert_accepted(in_blocks.chain(in_text), 300);
}

#[test]
fn every_command_in_a_message_is_accepted() {
    let dirs =
        ["src", "crates/core/src", "crates/formats/src", "crates/import/src", "crates/linux/src"];
    let sources = dirs.into_iter().flat_map(|dir| files(dir, ".rs"));
    let shipped = sources.filter(|path| !path.to_string_lossy().ends_with("tests.rs"));
    let text: String = shipped.map(|path| code(&read(path)).replace("\\ ", "")).collect();
    let placeholders = [" ADDRESS`", " {address}`", "add {me} {}`"];
    let text = placeholders.iter().fold(text, |text, end| {
        let (kept, _) = end.rsplit_once(' ').unwrap();
        text.replace(end, &format!("{kept} 192.0.2.1`"))
    });

    assert_accepted(spans(&text).map(|span| (span, false)), 100);
}
