//! Decides whether a script runs as root or as another user, outside of any sandbox.
//!
//! `vipd-scripts.service` runs as root, and takes requests like [the process for
//! commands](crate::io::process::commands). It trusts nothing in a request: vipd may have been taken
//! over, and anybody with the cluster's key can change its configuration. So the [list](super::list)
//! must have the whole command, the script gets no input, and of its variables only those that
//! describe an event, without characters that mean something to a shell.

use std::path::Path;

use crate::config::Script;
use crate::io::process::spawn::{self, Account, Options};
use crate::io::system::trust::{self, Distrust};

use super::list::List;

/// The search path of scripts.
pub(in crate::io) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const RECIPIENT: &str = "CRM_alert_recipient";
/// Programs that run a file which one of their arguments names.
const INTERPRETERS: [&str; 14] = [
    "sh", "bash", "dash", "ksh", "zsh", "python", "perl", "ruby", "php", "node", "env", "timeout",
    "nice", "sudo",
];

/// How to run a script that is allowed.
///
/// # Errors
/// In words: it is not on the list, or others could change it.
pub(in crate::io::process) fn permit(
    list: &List,
    user: String,
    argv: Vec<String>,
    env: &[(String, String)],
) -> Result<(Option<Account>, Options), String> {
    let recipient = env.iter().find(|(name, _)| name == RECIPIENT);
    let recipient = recipient.map(|(_, value)| value.clone()).unwrap_or_default();
    let script = Script { user, recipient, argv };
    list.check_script(&script)?;
    check_files(&script).map_err(|why| format!("refused: {why}"))?;
    let options = Options {
        env: Some(variables(env, &script.recipient)),
        keep_rights: true,
        leaves_children: true,
        ..Options::default()
    };
    Ok((spawn::account(Some(&script.user))?, options))
}

/// Checks that only root and the script's own user can change what it runs.
///
/// # Errors
/// See [`Distrust`].
pub fn check_files(script: &Script) -> Result<(), Distrust> {
    let owners = Vec::from_iter(trust::uid(&script.user));
    let Some((program, arguments)) = script.argv.split_first() else { return Ok(()) };
    trust::check_program(Path::new(program), &owners)?;
    let name = program.rsplit('/').next().unwrap_or_default();
    if !INTERPRETERS.contains(&name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.')) {
        return Ok(());
    }
    // After `-c` comes a command, which may begin with a path.
    let mut first_words = arguments.iter().filter_map(|word| word.split_whitespace().next());
    match first_words.find(|word| word.starts_with('/')) {
        Some(file) => trust::check_file(Path::new(file), &owners).map(drop),
        None => Ok(()),
    }
}

fn variables(wanted: &[(String, String)], recipient: &str) -> Vec<(String, String)> {
    let describes_event = |name: &str| {
        (name.starts_with("VIPD_") || name.starts_with("CRM_alert_"))
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let is_special = |c: char| !c.is_alphanumeric() && !" .,:/_-+=@%".contains(c);
    let harmless = |(name, value): &(String, String)| match name.as_str() {
        RECIPIENT => (name.clone(), recipient.to_owned()),
        _ => (name.clone(), value.replace(is_special, "")),
    };
    let fixed = [("PATH", PATH), ("LANG", "C.UTF-8")].map(|(n, v)| (n.to_owned(), v.to_owned()));
    wanted.iter().filter(|(name, _)| describes_event(name)).map(harmless).chain(fixed).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn permit_with(line: &str, argv: &[&str], env: &[(&str, &str)]) -> Result<Options, String> {
        let mut list = List::default();
        list.add_text(Path::new("allowed"), line);
        let argv = argv.iter().map(|&word| word.to_owned()).collect();
        let env: Vec<_> = env.iter().map(|&(n, v)| (n.to_owned(), v.to_owned())).collect();
        permit(&list, "root".to_owned(), argv, &env).map(|(_, options)| options)
    }

    #[test]
    fn a_request_cannot_choose_the_variables_of_a_script() {
        let env = [
            ("LD_PRELOAD", "/tmp/a.so"),
            ("PATH", "/tmp"),
            ("VIPD_A=b", "c"),
            ("VIPD_REASON", "a[$(id)]; `id`"),
        ];
        let options = permit_with("script root /bin/true", &["/bin/true"], &env).unwrap();
        let env: Vec<_> = options.env.unwrap().iter().map(|(n, v)| format!("{n}={v}")).collect();
        assert_eq!(env, ["VIPD_REASON=aid id", &format!("PATH={PATH}"), "LANG=C.UTF-8"]);
        assert!(!options.input);
        let other = permit_with("script root /bin/true", &["/bin/true"], &[(RECIPIENT, "/etc/a")]);
        assert!(other.unwrap_err().ends_with("script root recipient=/etc/a /bin/true"));
    }

    #[test]
    fn a_listed_script_that_others_can_change_is_refused() {
        let path = std::env::temp_dir().join(format!("vipd-listed-{}", std::process::id()));
        let file = path.to_str().unwrap();
        std::fs::write(&path, "").unwrap();
        for (mode, is_allowed) in [(0o755, true), (0o757, false)] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            for argv in [&[file][..], &["/bin/sh", "-e", file]] {
                let result = permit_with(&format!("script root {}", argv.join(" ")), argv, &[]);
                assert_eq!(result.is_ok(), is_allowed, "{argv:?}: {result:?}");
            }
        }
        std::fs::remove_file(&path).unwrap();
    }
}
