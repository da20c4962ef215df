//! Reads shell scripts as far as their words show what they do with a service.
//!
//! [`effects`] says whether a script starts, stops or looks for one. `control` finds and replaces the commands
//! that control keepalived.

pub(crate) mod control;
pub mod effects;

/// Words that show a command which starts or stops services.
const MANAGERS: [&str; 7] =
    ["systemctl", "service", "rc-service", "invoke-rc.d", "init.d", "supervisorctl", "docker"];
/// Words that show one which sends a signal.
const KILLERS: [&str; 3] = ["killall", "pkill", "kill"];
/// Words that show a search for a process.
const FINDERS: [&str; 4] = ["pidof", "pgrep", "ps", "is-active"];

fn without_comment(line: &str) -> &str {
    if line.trim_start().starts_with('#') { "" } else { line.split(" #").next().unwrap_or(line) }
}

/// Splits a line at each `;`, and at both characters of `&&` and `||`.
fn commands(code: &str) -> Vec<&str> {
    let bytes = code.as_bytes();
    let is_doubled =
        |at: usize| bytes.get(at + 1) == Some(&bytes[at]) || (at > 0 && bytes[at - 1] == bytes[at]);
    let is_end =
        |at: &usize| bytes[*at] == b';' || (b"&|".contains(&bytes[*at]) && is_doubled(*at));

    let (mut all, mut start) = (Vec::new(), 0);
    for end in (0..bytes.len()).filter(is_end).chain([bytes.len()]) {
        all.push(&code[start..end]);
        start = end + 1;
    }
    all
}

/// The commands of a whole script.
fn all_commands(script: &str) -> impl Iterator<Item = &str> {
    script.lines().map(without_comment).flat_map(commands)
}

fn unquoted(word: &str) -> &str {
    word.trim_matches(['"', '\''])
}
