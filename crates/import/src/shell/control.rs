//! Finds the lines of a shell script that control keepalived, and replaces those that stop it.

use std::collections::BTreeMap;

use super::{FINDERS, KILLERS, MANAGERS, all_commands, commands, unquoted, without_comment};

/// Words after which a command begins. The first ones belong to the shell's grammar.
const OPENERS: [&str; 4] = ["then", "else", "do", "{"];
const CONDITIONS: [&str; 5] = ["if", "elif", "while", "until", "!"];
const WRAPPERS: [&str; 5] = ["sudo", "exec", "nohup", "env", "xargs"];
/// The most variables that are followed.
const MAX_VARIABLES: usize = 16;

/// What a script does with keepalived.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Control {
    /// The numbers of the lines that stop, start or test it.
    pub(crate) lines: Vec<usize>,
    /// The script with an `exit` in place of those commands, if all of them only stop keepalived.
    pub(crate) edited: Option<String>,
}

pub(crate) fn find_control(script: &str) -> Control {
    replace_stops(script, "exit 1")
}

/// The same, but the edited script fails only where it stopped keepalived, however else it ends.
pub(crate) fn find_control_ignoring_status(script: &str) -> Control {
    const TRAP: &str = "trap '[ $? = 99 ] || exit 0' EXIT";
    let Control { lines, edited } = replace_stops(script, "exit 99");

    let mut code = all_commands(script);
    let defeats_trap = code.any(|command| {
        let mut words = words(command).skip_while(|word| !["trap", "exec"].contains(word));
        // `exec >FILE` only redirects.
        words.nth(1).is_some_and(|next| !next.contains(['<', '>']))
    });
    let edited = edited.filter(|_| !defeats_trap).map(|text| match text.split_once('\n') {
        Some((first, rest)) if first.starts_with("#!") => format!("{first}\n{TRAP}\n{rest}"),
        _ => format!("{TRAP}; {text}"),
    });
    Control { lines, edited }
}

fn replace_stops(script: &str, replacement: &str) -> Control {
    let mut variables = BTreeMap::new();
    let mut control = Control { lines: Vec::new(), edited: Some(String::new()) };
    for (number, line) in (1..).zip(script.split_inclusive('\n')) {
        let code = without_comment(line);
        let (mut edited, mut copied, mut start) = (String::new(), 0, 0);
        for command in commands(code) {
            let expanded = expand(command, &variables);
            if acts_on_keepalived(&expanded) {
                control.lines.push(number);
                if !only_stops(&expanded) || !is_balanced(&code[..start]) {
                    control.edited = None;
                }
                edited += &line[copied..start + opening_length(command)];
                edited += replacement;
                copied = start + command.trim_end().len();
            }
            if variables.len() < MAX_VARIABLES {
                variables.extend(assignment(command));
            }
            start += command.len() + 1;
        }
        if let Some(text) = &mut control.edited {
            text.extend([&edited, &line[copied..]]);
        }
    }
    control.lines.dedup();
    control
}

/// The length of the white space and of words such as `then` before a command.
fn opening_length(command: &str) -> usize {
    let mut rest = command.trim_start();
    while let Some((_, after)) = rest.split_once([' ', '\t']).filter(|(w, _)| OPENERS.contains(w)) {
        rest = after.trim_start();
    }
    command.len() - rest.len()
}

/// The name and the value of a variable that stands for keepalived.
fn assignment(command: &str) -> Option<(&str, &str)> {
    let (name, value) = command.trim().split_once('=')?;
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    (is_name && value.len() < 256 && names_keepalived(value)).then_some((name, unquoted(value)))
}

fn expand(command: &str, variables: &BTreeMap<&str, &str>) -> String {
    let mut parts = command.split('$');
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len());
        let braced = part.strip_prefix('{').and_then(|part| part.split_once('}'));
        let (name, rest) = braced.unwrap_or(part.split_at(end));
        match variables.get(name) {
            Some(value) => out.extend([*value, rest]),
            None => out.extend(["$", part]),
        }
    }
    out
}

fn file_name(word: &str) -> &str {
    unquoted(word).rsplit('/').next().unwrap_or_default()
}

/// Whether a word is keepalived's name, unit, program or pid file, and not one of its directories.
fn names_keepalived(word: &str) -> bool {
    let word = unquoted(word);
    ["keepalived", "keepalived.service"].contains(&word)
        || ["/keepalived.pid", "bin/keepalived", "init.d/keepalived"]
            .iter()
            .any(|e| word.ends_with(e))
}

fn words(command: &str) -> impl Iterator<Item = &str> {
    command.split(|c: char| c.is_whitespace() || "|()`".contains(c)).filter(|word| !word.is_empty())
}

/// The names of the programs in a pipeline and in its substitutions.
fn programs(command: &str) -> impl Iterator<Item = &str> {
    let is_program = |word: &&str| {
        let before = OPENERS.iter().chain(&CONDITIONS).chain(&WRAPPERS);
        !word.starts_with('-')
            && !word.contains('=')
            && !before.into_iter().any(|w| *w == file_name(word))
    };
    let parts = command.split(['|', '(', ')', '`']);
    parts.filter_map(move |part| part.split_whitespace().find(is_program)).map(file_name)
}

/// keepalived's own script for init has its name.
fn manages(program: &str) -> bool {
    program == "keepalived" || MANAGERS.contains(&program)
}

fn acts_on_keepalived(command: &str) -> bool {
    let controls =
        |program| manages(program) || KILLERS.contains(&program) || FINDERS.contains(&program);
    programs(command).any(controls) && words(command).any(names_keepalived)
}

/// Whether a command ends keepalived, and `exit 1` can take its place.
fn only_stops(command: &str) -> bool {
    const ENDING: [&str; 11] =
        ["-9", "-15", "-KILL", "-TERM", "-SIGKILL", "-SIGTERM", "-f", "-x", "-q", "-e", "-ef"];
    let is_harmless = |word: &str| !word.starts_with('-') || ENDING.contains(&word);
    let kills = programs(command).any(|program| KILLERS.contains(&program))
        && words(command).skip_while(|w| !KILLERS.contains(&file_name(w))).all(is_harmless);
    let stops = programs(command).any(manages)
        && words(command).any(|word| ["stop", "restart"].contains(&word));
    // It may stop another service as well.
    let is_target = |word: &&str| {
        word.starts_with(char::is_alphabetic)
            && !["stop", "restart"].iter().chain(&OPENERS).chain(&WRAPPERS).any(|w| w == word)
            && !programs(command).any(|program| program == *word)
    };
    let is_alone = command.contains('|') || words(command).filter(is_target).all(names_keepalived);
    let first = command[opening_length(command)..].split_whitespace().next().unwrap_or_default();
    let is_statement = !CONDITIONS.contains(&first) && !first.contains(['=', '(', ')', '[']);
    let goes_on = command.trim_end().ends_with(['\\', '|']);
    (kills || stops) && is_alone && is_statement && is_balanced(command) && !goes_on
}

/// Whether all quotes and parentheses of some code are closed.
fn is_balanced(code: &str) -> bool {
    let count = |c: char| code.matches(c).count();
    ['"', '\'', '`'].into_iter().all(|quote| count(quote) % 2 == 0) && count('(') == count(')')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_stops_keepalived_becomes_a_failure() {
        for (script, edited) in [
            ("  systemctl stop keepalived\n", "  exit 1\n"),
            ("[ $n = 0 ] && sudo /usr/sbin/service keepalived stop", "[ $n = 0 ] && exit 1"),
            ("if a; then /etc/init.d/keepalived stop; fi", "if a; then exit 1; fi"),
            ("kill -TERM $(cat /run/keepalived.pid) # why", "exit 1 # why"),
            ("pidof nginx || killall keepalived >/dev/null 2>&1", "pidof nginx || exit 1"),
            ("ps -e | grep keepalived | cut -c1-7 | xargs kill", "exit 1"),
            ("unit=keepalived\nsystemctl stop \"${unit}\"\n", "unit=keepalived\nexit 1\n"),
        ] {
            let control = find_control(script);
            assert_eq!((control.lines.len(), control.edited.as_deref()), (1, Some(edited)));
        }
    }

    #[test]
    fn any_other_control_of_keepalived_is_only_named() {
        for script in [
            "systemctl start keepalived",
            "if ! pidof keepalived; then a; fi",
            "n=$(ps -C keepalived --no-header | wc -l)",
            "kill -HUP $(cat /run/keepalived.pid)",
            "systemctl stop nginx keepalived",
            "(sleep 1; systemctl stop keepalived) &",
            "down) systemctl stop keepalived ;;",
            "systemctl stop keepalived \\",
        ] {
            assert_eq!(find_control(script), Control { lines: vec![1], edited: None }, "{script}");
        }
    }

    #[test]
    fn a_line_that_only_mentions_keepalived_is_left_alone() {
        for script in [
            "# systemctl stop keepalived",
            "echo 'killall keepalived' >>/var/log/keepalived.log",
            "logger -t keepalived restarting; systemctl restart nginx",
            "systemctl start nginx >>/var/log/keepalived/notify.log",
            "/etc/keepalived/other.sh stop",
            "logs=/var/log/keepalived\npidof nginx >>$logs",
            "NAME=keepalived",
            "cd /etc/keepalived && systemctl reload nginx",
        ] {
            let edited = Some(script.to_owned());
            assert_eq!(find_control(script), Control { lines: Vec::new(), edited }, "{script}");
        }
    }
}
