//! Commands, flags, arguments and variables, from the definitions that parse the command lines.

use clap::{Arg, ArgAction, Command, CommandFactory as _};
use vipd::cli::{Vipctl, Vipd};

use super::record::{self, ANY_TEXT, NOTHING, list};

/// A value of each type. Those that an argument accepts stand for its type.
const SAMPLES: [&str; 9] =
    ["7", "5000", "0.5", "90s", "2h", "192.0.2.1", "192.0.2.1/24", "fd00::1", "hap1=192.0.2.1"];

#[test]
fn released_commands_flags_and_variables_remain() {
    let mut entries = Vec::new();
    for mut program in [Vipd::command(), Vipctl::command()] {
        program.build();
        command(program.get_name(), &program, &mut entries);
    }
    record::hold(&["command", "flag", "argument", "variable"], entries);
}

fn command(path: &str, this: &Command, entries: &mut Vec<String>) {
    let required = this.get_arguments().filter(|arg| arg.is_required_set()).map(name);
    let sub = this.is_subcommand_required_set().then(|| "a command".to_owned());
    entries.push(format!("command {path} needs {}", list(required.chain(sub))));
    let is_program = !path.contains(' ');
    for arg in this.get_arguments() {
        if is_program || !(arg.is_global_set() || arg.get_id() == "help") {
            argument(path, arg, entries);
        }
    }
    // `help` repeats all commands.
    for sub in this.get_subcommands().filter(|_| this.get_name() != "help") {
        for name in sub.get_all_aliases().chain([sub.get_name()]) {
            command(&format!("{path} {name}"), sub, entries);
        }
    }
}

/// The long name of a flag, or the position of an argument.
fn name(arg: &Arg) -> String {
    match (arg.get_long(), arg.get_index()) {
        (Some(long), _) => format!("--{long}"),
        (None, Some(position)) => format!("#{position}"),
        (None, None) => format!("-{}", arg.get_short().unwrap()),
    }
}

fn argument(path: &str, arg: &Arg, entries: &mut Vec<String>) {
    let kind = if arg.is_positional() { "argument" } else { "flag" };
    let aliases = arg.get_all_aliases().unwrap_or_default();
    let mut names: Vec<_> = aliases.iter().map(|alias| format!("--{alias}")).collect();
    names.push(name(arg));
    for name in &names {
        entries.push(format!("{kind} {path} {name} takes {}", list(values(arg))));
        if matches!(arg.get_action(), ArgAction::Append) {
            entries.push(format!("{kind} {path} {name} may be repeated"));
        }
        if arg.is_global_set() {
            entries.push(format!("{kind} {path} {name} may follow every command"));
        }
    }
    for short in arg.get_all_short_aliases().unwrap_or_default().into_iter().chain(arg.get_short())
    {
        entries.push(format!("flag {path} -{short} has {}", meanings(&names)));
    }
    if let Some(variable) = arg.get_env() {
        entries.push(format!("variable {path} {} has {}", variable.display(), meanings(&names)));
    }
}

fn meanings(names: &[String]) -> String {
    list(names.iter().map(|name| format!("the meaning of {name}")))
}

/// What may follow a flag, or stand for an argument.
fn values(arg: &Arg) -> Vec<String> {
    let count = arg.get_num_args().unwrap();
    let accepts = |sample: &str| {
        let alone = Arg::new("value").value_parser(arg.get_value_parser().clone());
        Command::new("test").arg(alone).try_get_matches_from(["test", sample]).is_ok()
    };
    let words = arg.get_possible_values();
    let words = words.iter().flat_map(clap::builder::PossibleValue::get_name_and_aliases);
    let mut all: Vec<&str> = Vec::new();
    if count.min_values() == 0 {
        all.push(NOTHING);
    }
    if count.takes_values() && accepts("anything else") {
        all.push(ANY_TEXT);
    } else if count.takes_values() {
        all.extend(words.chain(SAMPLES).filter(|sample| accepts(sample)));
    }
    all.into_iter().map(str::to_owned).collect()
}
