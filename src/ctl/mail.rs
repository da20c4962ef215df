//! Lets root allow the hook that sends mail, during `vipctl init` and `vipctl join`.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;

use vipd_formats::config::{Config, Hook, Script};
use vipd_linux::process::root::list::{List, OWN_FILE, Reader};
use vipd_linux::state::private;

use crate::preflight::programs::{NO_SENDMAIL, has_sendmail};

use super::failure::{Failure, cannot_write};
use super::node::make_directory;
use super::terminal::{confirmed, print};

/// Whether `sendmail` can take a text only for a recipient, and not for an option, a file or a program.
pub(super) fn is_address(text: &str) -> bool {
    let is_name = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphanumeric())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || "._+-".contains(c))
    };
    text.split_once('@').is_some_and(|(user, domain)| is_name(user) && is_name(domain))
}

/// The lines of root's list that only send mail. The file may come from another host, so no other
/// command is ever offered.
pub(super) fn lines(config: &Config) -> Vec<Script> {
    let mut all = config.scripts_with_user();
    all.retain(|script| match script.argv.split_first() {
        Some((program, rest)) if program == Hook::MAIL && script.recipient.is_empty() => {
            let addresses = rest.strip_prefix(&["-f".to_owned()]).unwrap_or(rest);
            addresses.iter().all(|word| is_address(word))
        }
        _ => false,
    });
    all
}

/// The shell command that adds a line to root's list.
pub(super) fn command(line: &Script) -> String {
    format!("echo \"{line}\" | sudo tee -a {OWN_FILE}")
}

/// Shows each missing line, and adds it if root agrees. `yes` is that answer in advance.
/// Returns whether none is missing any more.
pub(super) fn allow(config: &Config, yes: bool) -> Result<bool, Failure> {
    let mut lines = lines(config);
    if !lines.is_empty() && !has_sendmail() {
        print(format!("warning: {NO_SENDMAIL}.\n\n").as_bytes())?;
    }

    lines.retain(|line| {
        List::is_installed() && List::read().check_script(line, Reader::Administrator).is_err()
    });
    let mut is_complete = true;
    for line in lines {
        print(format!("To send mail, vipd needs this line in {OWN_FILE}:\n  {line}\n").as_bytes())?;
        let outcome = if yes || (io::stdin().is_terminal() && confirmed("Add it?")?) {
            append(&line).map_err(|e| cannot_write(OWN_FILE.as_ref(), &e))?;
            "It was added.".to_owned()
        } else {
            is_complete = false;
            format!("warning: this host sends no mail until you run:\n  {}", command(&line))
        };
        print(format!("{outcome}\n\n").as_bytes())?;
    }
    Ok(is_complete)
}

fn append(line: &Script) -> io::Result<()> {
    make_directory(OWN_FILE.as_ref())?;
    let old = std::fs::read(OWN_FILE).unwrap_or_default();
    let mut file = File::options().append(true).create(true).mode(0o600).open(OWN_FILE)?;
    if old.is_empty() {
        private::restrict(OWN_FILE.as_ref())?;
    } else if !old.ends_with(b"\n") {
        writeln!(file)?;
    }
    writeln!(file, "{line}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_mail_is_offered_to_root() {
        for (run, is_offered) in [
            ("'/usr/lib/vipd/mail', 'ops+lb@example.com'", true),
            ("'/usr/lib/vipd/mail', '-f', 'lb@example.com', 'root@localhost'", true),
            ("'/usr/lib/vipd/mail', '|/tmp/a@b'", false),
            ("'/usr/lib/vipd/mail', '-Ca@b'", false),
            ("'/bin/sh', 'ops@example.com'", false),
        ] {
            let file = format!(
                "cluster = {{ name = 'c' }}\nnode = [{{ name = 'a', address = '192.0.2.1' }}]\n\
                 group = [{{ name = 'g', vrid = 1, addresses = ['192.0.2.9/24'] }}]\n\
                 hook = [{{ run = [{run}], user = 'root' }}]"
            );
            let (config, _) = vipd_formats::config::parse(&file).unwrap();
            assert_eq!(!lines(&config).is_empty(), is_offered, "{run}");
        }
    }
}
