//! Prints text and JSON, and asks the operator.

use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd;

use jiff::Zoned;
use serde::Serialize;

use crate::api::view::{self, View};
use crate::cli::{Common, When};

use super::failure::{Failure, cannot};

/// The width of the output if it does not go to a terminal.
const WIDTH: usize = 100;

pub(super) fn view(common: &Common, all: bool) -> View {
    let (width, height) = size();
    // The last line is for the shell's prompt.
    let height = height.map(|lines| lines.saturating_sub(1));
    View { width, height, color: stdout_color(common.color), now: Zoned::now(), all }
}

/// The number of columns, and of lines if there is a terminal.
pub(super) fn size() -> (usize, Option<usize>) {
    if let Some((columns, lines)) = terminal_size::terminal_size_of(io::stdout()) {
        return (columns.0.into(), Some(lines.0.into()));
    }
    let columns = std::env::var("COLUMNS").ok().and_then(|c| c.parse().ok());
    (columns.unwrap_or(WIDTH), None)
}

pub(super) fn json_line(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("an answer has only string keys") + "\n"
}

/// JSON with indentation.
pub(super) fn json(value: &impl Serialize) -> String {
    serde_json::to_string_pretty(value).expect("an answer has only string keys") + "\n"
}

/// Asks the operator for confirmation. Fails without a terminal.
pub(super) fn confirmed(question: &str) -> Result<bool, Failure> {
    if !io::stdin().is_terminal() {
        let question = question.trim_start();
        let text =
            format!("{question}\nThere is no terminal for the answer. To confirm, add --yes");
        return Err(Failure::Other(text));
    }
    print(format!("{question} [y/N] ").as_bytes())?;
    let mut answer = String::new();
    io::stdin()
        .read_line(&mut answer)
        .map_err(|e| cannot("read your answer, so nothing was done", &e))?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Prints text, of which no line is wider than the terminal, or JSON.
pub(super) fn print_text(common: &Common, text: &str) -> Result<(), Failure> {
    let folded = (!common.json).then(|| fitted(text, io::stdout()));
    print(folded.as_deref().unwrap_or(text).as_bytes())
}

fn fitted(text: &str, to: impl AsFd) -> String {
    let size = terminal_size::terminal_size_of(to);
    size.map_or_else(|| text.to_owned(), |(columns, _)| view::fold(text, columns.0.into()))
}

/// Prints to stdout. `println!` would panic if the reader has closed the pipe.
pub(super) fn print(text: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(text).and_then(|()| out.flush()).map_err(Failure::Output)
}

/// Prints a remark that is no part of the command's result.
pub(super) fn print_note(text: &str) {
    // If stderr is closed, there is nowhere to report it.
    let _ = writeln!(io::stderr(), "note: {text}");
}

pub(super) fn print_error(common: &Common, text: &str) {
    let color = stderr_color(common.color);
    let (on, off) = if color { ("\x1b[1;31m", "\x1b[0m") } else { ("", "") };
    let text = fitted(&format!("{on}vipctl:{off} {}\n", text.trim_end()), io::stderr());
    // If stderr is closed, there is nowhere to report it.
    let _ = io::stderr().lock().write_all(text.as_bytes());
}

pub(super) fn stdout_color(when: When) -> bool {
    wants_color(when, io::stdout().is_terminal())
}

pub(super) fn stderr_color(when: When) -> bool {
    wants_color(when, io::stderr().is_terminal())
}

fn wants_color(when: When, is_terminal: bool) -> bool {
    match when {
        When::Always => true,
        When::Never => false,
        When::Auto => {
            is_terminal
                && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty())
                && std::env::var_os("TERM").is_none_or(|t| t != "dumb")
        }
    }
}
