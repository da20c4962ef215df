//! Renders the man pages from the command lines and the [`examples`].

use std::io;

use clap::{Command, CommandFactory as _};
use clap_mangen::Man;

use super::{MANUAL, VIPCTL_EXIT, Vipctl, Vipd, examples};

/// All man pages with their file names. The page of `vipctl` comes first.
///
/// # Errors
/// The renderer can return errors, but not when it writes to memory.
pub(crate) fn man_pages() -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut vipctl = Vipctl::command().disable_help_subcommand(true);
    vipctl.build();

    let mut commands = vec![vipctl.clone(), Vipd::command()];
    add_subcommands(&vipctl, &mut commands);

    let file = ("vipd.toml.5".to_owned(), vipd_formats::config::manual().into_bytes());
    commands.iter().map(page).chain([Ok(file)]).collect()
}

/// Adds all commands below `parent`, named as their pages are: `vipctl-node-add`.
fn add_subcommands(parent: &Command, commands: &mut Vec<Command>) {
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = format!("{}-{}", parent.get_name(), command.get_name());
        let command = command.clone().name(name).after_long_help(VIPCTL_EXIT);
        commands.push(command.clone());
        add_subcommands(&command, commands);
    }
}

fn page(command: &Command) -> io::Result<(String, Vec<u8>)> {
    let name = command.get_name();
    let man = Man::new(command.clone())
        .section("8")
        .manual("vipd")
        .source(concat!("vipd ", env!("CARGO_PKG_VERSION")));

    let mut text = Vec::new();
    man.render_title(&mut text)?;
    man.render_name_section(&mut text)?;
    man.render_synopsis_section(&mut text)?;
    man.render_description_section(&mut text)?;
    man.render_options_section(&mut text)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut text)?;
    }

    if let Some(help) = command.get_after_long_help() {
        text.extend(sections(&help.to_string()).bytes());
    }
    text.extend(section_of_examples(name).bytes());
    text.extend(see_also(name).bytes());
    Ok((format!("{name}.8"), text))
}

/// Converts `Exit status:` and the indented table below it into a section of a man page.
fn sections(help: &str) -> String {
    let mut out = String::new();
    for line in help.lines().map(escape) {
        let continues_item = line.starts_with("   ");
        if continues_item {
            out.extend([line.trim_start(), "\n"]);
        } else if let Some(item) = line.strip_prefix("  ") {
            let (head, text) = item.split_once("  ").unwrap_or((item, ""));
            out.extend([".TP\n\\fB", head, "\\fR\n", text.trim_start(), "\n"]);
        } else if let Some(title) = line.strip_suffix(':') {
            out.extend([".SH \"", &title.to_uppercase(), "\"\n"]);
        }
    }
    out
}

fn section_of_examples(page: &str) -> String {
    let mut out = ".SH EXAMPLES\n".to_owned();
    for example in examples::of(page) {
        out.extend([".PP\n", &escape(example.purpose), ":\n"]);
        out.extend([".IP\n.EX\n", &escape(example.command), "\n.EE\n"]);
    }
    out
}

fn see_also(page: &str) -> String {
    let other = if page == "vipctl" { "vipd" } else { "vipctl" };
    format!(
        ".SH \"SEE ALSO\"\n.BR {other} (8),\n.BR vipd.toml (5)\n.PP\n\
         The manual begins at {MANUAL}/index.md.\n"
    )
}

fn escape(text: &str) -> String {
    text.replace('\\', "\\e").replace('-', "\\-")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages_of_commands() -> Vec<(String, String)> {
        let pages = man_pages().unwrap().into_iter();
        let pages = pages.filter(|(name, _)| name != "vipd.toml.5");
        pages.map(|(name, text)| (name, String::from_utf8(text).unwrap())).collect()
    }

    #[test]
    fn every_page_has_exit_statuses_and_an_example() {
        let pages = pages_of_commands();
        assert_eq!((pages[0].0.as_str(), pages.len()), ("vipctl.8", 41));
        for (name, text) in pages {
            assert!(text.contains(".SH \"EXIT STATUS\"\n.TP\n\\fB0\\fR\n"), "{name}: {text}");
            assert!(text.contains(".SH EXAMPLES\n.PP\n"), "{name} has no example");
        }
    }

    #[test]
    fn every_page_that_another_one_names_exists() {
        let pages = pages_of_commands();
        let lines = pages.iter().flat_map(|(_, text)| text.lines());
        let named: Vec<_> = lines
            .filter(|line| line.starts_with("vipctl") && line.ends_with("(8)"))
            .map(|line| line.replace("\\-", "-").replace("(8)", ".8"))
            .collect();

        assert!(named.contains(&"vipctl-node-add.8".to_owned()), "{named:?}");
        for wanted in named {
            assert!(pages.iter().any(|(name, _)| *name == wanted), "{wanted}");
        }
    }

    #[test]
    fn an_item_of_two_lines_is_one_paragraph() {
        let section = sections("Signals:\n  SIGHUP  read the\n          file\n");
        assert_eq!(section, ".SH \"SIGNALS\"\n.TP\n\\fBSIGHUP\\fR\nread the\nfile\n");
    }
}
