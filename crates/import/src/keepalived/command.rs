//! Converts the commands of checks and notify scripts.

use std::net::{IpAddr, SocketAddr};

use crate::Machine;
use crate::passwords::has_password;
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
        if has_password(&argv) {
            return Err(
                "its command contains a password, but everybody can read vipd.toml. Put the \
                        command into a script, and import again",
            );
        }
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

    /// Makes it what a check tests. A well-known command needs no rights, or not even a process.
    pub(super) fn put_into_check(&self, table: &mut Table, machine: &dyn Machine) {
        let arguments: Vec<_> = self.argv[1..].iter().map(String::as_str).collect();
        let plain: Vec<_> =
            arguments.iter().copied().filter(|word| !word.starts_with('-')).collect();
        let names_a_file =
            arguments.iter().any(|a| a.contains('/') && !a.contains("://") && *a != "/dev/null");
        let built_in = match (self.program(), &plain[..]) {
            ("curl", _) => http(&arguments).map(|url| ("http", url)),
            ("nc" | "ncat" | "netcat", _) => tcp(&arguments).map(|at| ("tcp", at)),
            ("bash", [text]) => redirection(text).map(|at| ("tcp", at)),
            _ => None,
        };
        let mut command = self.clone();
        match (built_in, self.program(), &arguments[..]) {
            (Some((key, target)), ..) => return table.set(key, target),
            (_, "killall", ["-0", name] | ["-q", "-0", name] | ["-0", "-q", name]) => {
                command =
                    Self { argv: vec!["pidof".into(), (*name).into()], user: None, ..command };
            }
            (_, "pidof" | "pgrep" | "curl" | "nc" | "ncat", _) if !names_a_file => {
                command.user = None;
            }
            _ => {}
        }
        command.put_into(table, machine);
    }
}

/// Recognizes a `curl` that only fetches one page, and fails if the server reports an error.
fn http(arguments: &[&str]) -> Option<String> {
    let (mut url, mut fails, mut words) = (None, false, arguments.iter().copied());
    while let Some(word) = words.next() {
        match word {
            "-o" | "--output" | "-m" | "--max-time" | "--connect-timeout" => drop(words.next()),
            "--fail" => fails = true,
            "--silent" | "--show-error" => {}
            flags if flags.starts_with('-') => {
                flags.chars().skip(1).all(|flag| "fsS".contains(flag)).then_some(())?;
                fails |= flags.contains('f');
            }
            _ if url.is_some() => return None,
            page => url = Some(page),
        }
    }
    let url = url.filter(|_| fails)?;
    let url = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
    Some(url.replacen("http://localhost", "http://127.0.0.1", 1))
}

/// Recognizes `nc -z HOST PORT`.
fn tcp(arguments: &[&str]) -> Option<String> {
    let (mut found, mut words) = (Vec::new(), arguments.iter().copied());
    while let Some(word) = words.next() {
        match word {
            "-w" => drop(words.next()),
            flags if flags.starts_with('-') => {
                flags.chars().skip(1).all(|flag| "zvn".contains(flag)).then_some(())?;
            }
            word => found.push(word),
        }
    }
    let [host, port] = found[..] else { return None };
    socket(host, port)
}

/// Recognizes `</dev/tcp/HOST/PORT`.
fn redirection(text: &str) -> Option<String> {
    let (host, port) = text.strip_prefix('<')?.trim().strip_prefix("/dev/tcp/")?.split_once('/')?;
    socket(host, port)
}

fn socket(host: &str, port: &str) -> Option<String> {
    let host = if host == "localhost" { "127.0.0.1" } else { host };
    Some(SocketAddr::new(host.parse::<IpAddr>().ok()?, port.parse().ok()?).to_string())
}
