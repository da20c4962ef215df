//! Converts the commands of checks and notify scripts.

use crate::Machine;
use crate::notes::{Notes, Place};
use crate::plan::Table;

use super::syntax::command_words;

const SEARCH_PATH: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// A command with its user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Command {
    /// Never empty.
    pub(super) argv: Vec<String>,
    /// `None` if it needs no rights.
    pub(super) user: Option<String>,
    /// Whether a shell was put before it.
    pub(super) has_shell: bool,
}

impl Command {
    /// Reads a command. `gets_more` is whether keepalived appends arguments.
    pub(super) fn read(text: &str, user: &str, gets_more: bool) -> Result<Self, &'static str> {
        let mut argv = command_words(text).filter(|words| !words.is_empty());
        let argv = argv.take().ok_or("the command is empty, or a quote is not closed")?;

        let is_operator = |word: &str| {
            ["|", "||", "&&", "&", "[["].contains(&word)
                || word.trim_start_matches(['1', '2', '&']).starts_with(['>', '<'])
                || word.ends_with(';')
        };
        // Only those outside of quotes count.
        let mut unquoted = text.split(['"', '\'']).step_by(2).flat_map(str::split_whitespace);
        let user = Some(user.to_owned());
        if !unquoted.any(is_operator) {
            return Ok(Self { argv, user, has_shell: false });
        }
        let script = if gets_more { format!("{text} \"$@\"") } else { text.to_owned() };
        let argv = ["/bin/bash", "-c", &script].into_iter().chain(gets_more.then_some("bash"));
        Ok(Self { argv: argv.map(str::to_owned).collect(), user, has_shell: true })
    }

    /// A command that succeeds while a process with this name, or with this command line, exists.
    pub(super) fn process(name: &str, is_full: bool) -> Self {
        let literal =
            |c: char| r"\.[](){}*+?|^$".contains(c).then_some('\\').into_iter().chain([c]);
        let pattern: String = name.chars().flat_map(literal).collect();
        let argv = if is_full {
            ["pgrep", "-f", &format!("^{pattern}( |$)")].map(String::from)
        } else {
            ["pgrep", "-x", &pattern].map(String::from)
        };
        Self { argv: argv.into(), user: None, has_shell: false }
    }

    pub(super) fn program(&self) -> &str {
        self.argv[0].rsplit('/').next().unwrap_or_default()
    }

    /// Its words, beginning with the absolute path of a program.
    pub(super) fn absolute(&self, machine: &dyn Machine) -> Vec<String> {
        let mut argv = self.argv.clone();
        if !argv[0].starts_with('/') {
            let mut paths = SEARCH_PATH.iter().map(|dir| format!("{dir}/{}", argv[0]));
            match paths
                .find(|path| machine.list(path).is_some_and(|found| found == [path.as_str()]))
            {
                Some(path) => argv[0] = path,
                None => argv.insert(0, "/usr/bin/env".to_owned()),
            }
        }
        argv
    }

    /// Makes it the `run` of a hook or a check.
    pub(super) fn put_into(&self, table: &mut Table, machine: &dyn Machine) {
        table.set("run", self.absolute(machine));
        table.set_some("user", self.user.as_deref());
    }
}

/// Reports the group after a user, in the `words` of a line that begin with that user.
pub(super) fn report_group(at: &Place, what: &str, words: &[String], notes: &mut Notes) {
    let [user, group, ..] = words else { return };
    if group != user {
        let text = format!(
            "{what}: vipd runs commands with the groups of the user {user}, and cannot choose the \
             group {group}. Make {user} a member of it, but leave this line as it is for keepalived. \
             `vipctl migrate` then needs --force"
        );
        notes.left_out(at, text);
    }
}
