//! The commands of `vipctl` by task, for its help. clap itself prints only one flat list.

use std::fmt::Write as _;

use clap::Command;

const TASKS: [(&str, &[&str]); 6] = [
    ("See what is going on", &["status", "explain", "events", "doctor", "audit", "report"]),
    ("Work on a host", &["standby", "resume", "move", "ban", "unban", "maintenance", "wait"]),
    ("Recover and test", &["fence", "cleanup", "drill", "hook"]),
    (
        "Change the cluster",
        &["edit", "apply", "history", "revert", "check", "reload", "config", "node", "join"],
    ),
    ("Set up", &["init", "import", "migrate", "keygen"]),
    ("Other", &["schema", "completions", "man", "replay"]),
];

/// Gives the help of `vipctl` a heading for each task.
pub(super) fn grouped(vipctl: Command) -> Command {
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    let header = *vipctl.get_styles().get_header();
    for (task, names) in TASKS {
        // Writing to a string cannot fail.
        let _ = writeln!(template, "\n{header}{task}:{header:#}");
        for command in names.iter().filter_map(|name| vipctl.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(template, "  {:<12} {about}", command.get_name());
        }
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    vipctl.help_template(template)
}

#[cfg(test)]
mod tests {
    use crate::cli::Vipctl;

    #[test]
    fn the_help_lists_each_command_once_and_fits_the_screen() {
        let mut vipctl = Vipctl::with_grouped_help();
        let names: Vec<_> = vipctl
            .get_subcommands()
            .filter(|c| !c.is_hide_set())
            .map(|c| c.get_name().to_owned())
            .collect();
        let help = vipctl.render_help().to_string();
        for name in names {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name} in {help}");
        }
        assert!(help.lines().all(|line| line.len() <= 100), "{help}");
    }
}
