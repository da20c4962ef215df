//! Reads the scripts of checks and hooks, and reports what will not work as it did.

use std::collections::BTreeMap;
use std::path::Path;

use crate::notes::{Notes, Place};
use crate::plan::{HostFile, Names, Plan, Purpose, quoted};
use crate::{Machine, text};
use vipd_formats::wire::text::BYTE_ORDER_MARK;

use super::command::Command;
use super::host::Host;
use super::lines::{host_of, locate};
use crate::shell::control::{Control, find_control, find_control_ignoring_status};

const SHELLS: [&str; 5] = ["sh", "bash", "dash", "ksh", "zsh"];
/// Further programs that run a file which one of their arguments names.
const INTERPRETERS: [&str; 8] = ["python", "perl", "ruby", "php", "env", "timeout", "nice", "sudo"];
/// Programs of the system, which need not be read.
const WELL_KNOWN: &str = "cat curl docker echo false grep killall logger nc ncat netcat pgrep pidof \
    ping pkill service sleep systemctl test touch true wget";

/// What a command is run for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Use {
    Check,
    /// A check whose failure only lowered the priority, so that it must not forbid serving now.
    WeightedCheck,
    Hook,
}

impl Use {
    fn find_control(self, script: &str) -> Control {
        match self {
            Self::Check | Self::Hook => find_control(script),
            Self::WeightedCheck => find_control_ignoring_status(script),
        }
    }
}

/// What reading the scripts of a command has shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    /// keepalived cannot start it, or it could never pass without keepalived.
    Useless,
    /// It stops keepalived. This command fails instead.
    Stops(Command),
    /// It controls keepalived in a way that needs an edit.
    Controls,
}

pub(super) struct Scripts<'a> {
    pub(super) machine: &'a dyn Machine,
    dir: &'a str,
    found: BTreeMap<(String, Command, Use), Found>,
    /// The file names of the edited copies, by the path of the original.
    names: BTreeMap<(String, Use), String>,
    free_names: Names,
    /// Each copy, by its host and its file name.
    copies: BTreeMap<(String, String), HostFile>,
}

impl<'a> Scripts<'a> {
    pub(super) fn new(machine: &'a dyn Machine, dir: &'a str) -> Self {
        let (found, names, free_names, copies) = Default::default();
        Self { machine, dir, found, names, free_names, copies }
    }

    /// Reads the scripts of a command, once for each host.
    pub(super) fn inspect(
        &mut self,
        command: &Command,
        usage: Use,
        at: &Place,
        host: &Host,
        notes: &mut Notes,
    ) -> Found {
        let key = (host.name.clone(), command.clone(), usage);
        if let Some(found) = self.found.get(&key) {
            return found.clone();
        }
        if command.has_shell {
            let text = "this command needs a shell, which keepalived 2 does not use. vipd runs it with bash";
            notes.mistake(at, text);
        }
        let mut found = inspect_words(command, usage, at, notes);
        for path in script_paths(&command.absolute(self.machine)) {
            let script = match self.read(&path, host) {
                Ok(Some(script)) => script,
                Ok(None) => continue,
                Err(why) => {
                    notes.changed(at, unread(&path, &host.name, &why, usage));
                    continue;
                }
            };
            let is_program = command.absolute(self.machine)[0] == path;
            if is_program && let Some(flaw) = first_line_flaw(&script) {
                notes.mistake(at, not_started(&path, flaw, usage));
                found = Found::Useless;
                if usage != Use::Hook {
                    break;
                }
            }
            let Control { lines, edited } = usage.find_control(&script);
            if lines.is_empty() {
                continue;
            }
            let may_copy =
                usage != Use::Hook && found == Found::Nothing && can_copy(command, &script);
            let Some(edited) = edited.filter(|_| may_copy) else {
                notes.left_out(at, controls_keepalived(&path, &lines, usage));
                found = Found::Controls;
                continue;
            };
            let copy = self.add_copy(&path, usage, host, &edited);
            let argv = command.absolute(self.machine).into_iter();
            let argv = argv.map(|word| word.replace(&path, &copy)).collect();
            notes.changed(at, stops_keepalived(&path, &lines, &format!("its copy {copy}"), usage));
            found = Found::Stops(Command { argv, ..command.clone() });
        }
        self.found.insert(key, found.clone());
        found
    }

    /// The text of a script on a host; `None` if it is a compiled program.
    fn read(&self, path: &str, host: &Host) -> Result<Option<String>, String> {
        let main = Path::new(&*host.file.file);
        let read = self.machine.read(&locate(main, main, path).display().to_string());
        // The script of this host stands in for one that was not copied.
        let bytes =
            if host_of(main).is_some() { read } else { read.or_else(|_| self.machine.read(path)) };
        let bytes = bytes?;
        // With its byte order mark, which keeps the kernel from seeing the `#!`.
        let mark = if bytes.starts_with(BYTE_ORDER_MARK.as_bytes()) { BYTE_ORDER_MARK } else { "" };
        Ok(text::decode(&bytes).ok().map(|script| format!("{mark}{script}")))
    }

    /// Returns the path of the copy, which is the same on all hosts.
    fn add_copy(&mut self, original: &str, usage: Use, host: &Host, script: &str) -> String {
        let name = self.names.entry((original.to_owned(), usage)).or_insert_with(|| {
            self.free_names.like(original.rsplit('/').next().unwrap_or_default())
        });
        let target = format!("{}/scripts/{name}", self.dir);
        let file = HostFile {
            host: host.name.clone(),
            purpose: Purpose::Script(target.clone()),
            original: Some(original.to_owned()),
            text: text::encode(script),
        };
        self.copies.insert((host.name.clone(), name.clone()), file);
        target
    }

    pub(super) fn add_copies(self, plan: &mut Plan) {
        for ((host, name), file) in self.copies {
            let target = format!("{}/scripts/{name}", self.dir);
            let step = format!(
                "On {host}, make sure that only root can change {name}, and install its edited copy"
            );
            let file_name = format!("script.{name}.{host}");
            let path = plan.add_host_file(&file_name, file);
            let command = format!("install -D -m 700 {} {}", quoted(&path), quoted(&target));
            plan.add_step(step, &[&command]);
        }
    }
}

/// Looks at the command itself, which may pass a whole script to a shell.
fn inspect_words(command: &Command, usage: Use, at: &Place, notes: &mut Notes) -> Found {
    let place = command.argv.iter().position(|word| word == "-c").map(|ix| ix + 1);
    let place = place.filter(|ix| SHELLS.contains(&command.program()) && *ix < command.argv.len());
    let script = place.map_or_else(|| command.argv.join(" "), |ix| command.argv[ix].clone());
    let Control { lines, edited } = usage.find_control(&script);
    if lines.is_empty() {
        return Found::Nothing;
    }
    if usage == Use::Hook {
        notes.left_out(at, controls_keepalived("the command", &lines, usage));
        return Found::Controls;
    }
    let (Some(ix), Some(edited)) = (place, edited) else {
        let text = "the command stops, starts or tests keepalived, which no longer runs. The check \
                    is left out. If it also tests your service, add one that does only that";
        notes.left_out(at, text);
        return Found::Useless;
    };
    notes.changed(at, stops_keepalived("the command", &lines, "a command", usage));
    let mut command = command.clone();
    command.argv[ix] = edited;
    Found::Stops(command)
}

/// The words of a command that may be scripts.
fn script_paths(argv: &[String]) -> Vec<String> {
    let name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let is_interpreter = |path: &str| {
        let name = name(path);
        let name = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
        SHELLS.contains(&name) || INTERPRETERS.contains(&name)
    };
    let is_known = |path: &str| WELL_KNOWN.split_whitespace().any(|known| known == name(path));
    let mut paths = Vec::new();
    let mut is_run = true;
    let arguments = argv[1..].iter().flat_map(|word| word.split([' ', '\t', ';']));
    for word in [argv[0].as_str()].into_iter().chain(arguments) {
        let has_suffix = [".sh", ".py", ".pl"].iter().any(|suffix| word.ends_with(suffix));
        if word.starts_with('/')
            && (is_run || has_suffix)
            && !is_interpreter(word)
            && !is_known(word)
        {
            paths.push(word.to_owned());
        }
        let is_option = word.starts_with(|c: char| c == '-' || c.is_ascii_digit());
        is_run = is_interpreter(word) || (is_run && is_option);
    }
    paths.truncate(4);
    paths
}

/// Why the kernel cannot run a script.
fn first_line_flaw(script: &str) -> Option<&'static str> {
    let first = script.split('\n').next().unwrap_or_default();
    if !first.starts_with("#!") {
        Some("does not begin with #!")
    } else if first.ends_with('\r') {
        Some("has the line ends of Windows")
    } else {
        None
    }
}

/// Whether an edited copy of a script in another directory does the same. Only root may read it.
fn can_copy(command: &Command, script: &str) -> bool {
    let first = script.lines().next().filter(|line| line.starts_with("#!"));
    let is_shell = match first {
        Some(line) => line.split([' ', '/']).any(|word| SHELLS.contains(&word)),
        None => SHELLS.contains(&command.program()),
    };
    let knows_its_place = ["dirname", "${0%", "BASH_SOURCE"].iter().any(|w| script.contains(w));
    is_shell && !knows_its_place && command.user.as_deref() == Some("root")
}

fn name_lines(lines: &[usize]) -> String {
    let numbers: Vec<_> = lines.iter().map(ToString::to_string).collect();
    format!("{} {}", if lines.len() == 1 { "line" } else { "lines" }, numbers.join(", "))
}

fn unread(path: &str, host: &str, why: &str, usage: Use) -> String {
    let missing = match usage {
        Use::Check | Use::WeightedCheck => {
            "If it is missing there, keepalived ignored the check, but vipd does not. "
        }
        Use::Hook => "",
    };
    format!(
        "{path} of {host} was not read: {why}. {missing}If it stops or tests keepalived, that has no \
         effect with vipd. Look at it on {host}, or copy it beside that host's keepalived.conf and \
         import again"
    )
}

fn not_started(path: &str, flaw: &str, usage: Use) -> String {
    let effect = match usage {
        Use::Check | Use::WeightedCheck => {
            "so keepalived 2.2.7 cannot run it, and its failure moved nothing. The check is left out"
        }
        Use::Hook => "so keepalived 2.2.7 cannot run it. vipd tries to, with /bin/sh",
    };
    format!("{path} {flaw}, {effect}. Correct the script, and import again")
}

fn stops_keepalived(name: &str, lines: &[usize], instead: &str, usage: Use) -> String {
    let (does, other_failures) = if usage == Use::WeightedCheck {
        (
            "gives way",
            ". If the script fails in another line, its weight no longer moves the address",
        )
    } else {
        ("gives up the address", "")
    };
    format!(
        "{name} stops keepalived in {}. vipd runs {instead}, which fails there instead, and the \
         original stays as it is. The host now {does} when the check has failed or \
         timed out `fall` times, and takes part again as soon as it passes{other_failures}",
        name_lines(lines)
    )
}

fn controls_keepalived(name: &str, lines: &[usize], usage: Use) -> String {
    let instead = match usage {
        Use::Check | Use::WeightedCheck => "To give up the address, write `exit 1`",
        Use::Hook => "To give up the address, write `vipctl standby --yes`",
    };
    format!(
        "{name} stops, starts or tests keepalived in {}. That moves no address of vipd. {instead}. \
         Edit the script on each host only when that host changes to vipd, because keepalived still \
         needs those lines",
        name_lines(lines)
    )
}
