//! Decides whether a script runs as root or as another user, outside of any sandbox.
//!
//! `vipd-scripts.service` runs as root, and takes requests like [the process for
//! commands](crate::process::commands). It trusts nothing in a request: vipd may have been taken
//! over, and anybody with the cluster's key can change its configuration. So the [list](super::list)
//! must have the whole command, the script gets no input, and of its variables only those that
//! describe an event, without characters that mean something to a shell.

use std::path::Path;

use vipd_formats::config::{Hook, Script};

use crate::process::accounts::{self, Account};
use crate::process::spawn::{self, Options};
use crate::system::trust::{self, Distrust};

use super::list::{List, Reader};

/// The search path of scripts.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const RECIPIENT: &str = "CRM_alert_recipient";
/// The variables that describe an event in a sentence, and those with a name, a number or a time.
/// A prefix would not be enough: `VIPD_RUNTIME_DIR`, for example, redirects `vipctl`.
const SENTENCES: [&str; 3] = ["VIPD_REASON", "VIPD_TEXT", "CRM_alert_desc"];
const WORDS: [&str; 27] = [
    "VIPD_HOOK",
    "VIPD_CLUSTER",
    "VIPD_NODE",
    "VIPD_KIND",
    "VIPD_WAS",
    "VIPD_GROUP",
    "VIPD_ABOUT",
    "VIPD_SEVERITY",
    "VIPD_TIME",
    "VIPD_PRIORITY",
    "VIPD_ADDRESS",
    "VIPD_ALERT",
    "VIPD_INCIDENT",
    "CRM_alert_kind",
    "CRM_alert_node",
    "CRM_alert_nodeid",
    "CRM_alert_task",
    "CRM_alert_rsc",
    "CRM_alert_rc",
    "CRM_alert_target_rc",
    "CRM_alert_status",
    "CRM_alert_interval",
    "CRM_alert_node_sequence",
    "CRM_alert_timestamp",
    "CRM_alert_timestamp_epoch",
    "CRM_alert_timestamp_usec",
    "CRM_alert_version",
];
/// Programs that run a file which one of their arguments names.
const INTERPRETERS: [&str; 15] = [
    "sh", "bash", "dash", "ksh", "zsh", "python", "perl", "ruby", "php", "node", "env", "timeout",
    "nice", "sudo", "fifo",
];

/// How to run a script that is allowed.
///
/// # Errors
/// In words: it is not on the list, or others could change it.
pub(in crate::process) fn permit(
    list: &List,
    user: String,
    argv: Vec<String>,
    env: &[(String, String)],
) -> Result<(Option<Account>, Options), String> {
    let recipient = env.iter().find(|(name, _)| name == RECIPIENT);
    let recipient = recipient.map(|(_, value)| value.clone()).unwrap_or_default();
    let script = Script { user, recipient, argv };
    list.check_script(&script, Reader::Anybody)?;
    let account = spawn::account(Some(&script.user))?;
    let uid = account.as_ref().map_or_else(|| nix::unistd::geteuid().as_raw(), Account::uid);
    check_files_of(&script, &[uid]).map_err(|why| format!("refused: {why}"))?;

    let mut variables = variables(env, &script.recipient);
    if script.argv.first().is_some_and(|program| program == Hook::MAIL) {
        keep_punctuation(&mut variables, env);
    }
    let options = Options {
        env: Some(variables),
        keep_rights: true,
        leaves_children: true,
        ..Options::default()
    };
    Ok((account, options))
}

/// Looks a user of the list up, so that none of its scripts has to wait for that.
pub(in crate::process) fn prepare(list: &List, user: &str, has_reloaded: bool) {
    if list.has_user(user) {
        accounts::expire(user, has_reloaded);
        drop(accounts::find(user));
    }
}

/// Checks that only root and the script's own user can change what it runs.
///
/// # Errors
/// See [`Distrust`].
pub fn check_files(script: &Script) -> Result<(), Distrust> {
    check_files_of(script, &Vec::from_iter(trust::uid(&script.user)))
}

/// The same if the id of that user is known.
///
/// # Errors
/// See [`Distrust`].
pub fn check_files_of(script: &Script, owners: &[u32]) -> Result<(), Distrust> {
    let Some((program, arguments)) = script.argv.split_first() else { return Ok(()) };
    trust::check_program(Path::new(program), owners)?;
    let name = program.rsplit('/').next().unwrap_or_default();
    if !INTERPRETERS.contains(&name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.')) {
        return Ok(());
    }
    // After `-c` comes a command, which may begin with a path.
    let mut first_words = arguments.iter().filter_map(|word| word.split_whitespace().next());
    match first_words.find(|word| word.starts_with('/')) {
        Some(file) => trust::check_file(Path::new(file), owners).map(drop),
        None => Ok(()),
    }
}

/// The environment of a script. `recipient` is the one that the list allows.
pub fn variables(wanted: &[(String, String)], recipient: &str) -> Vec<(String, String)> {
    let mut env = Vec::new();
    for (name, value) in wanted {
        let value = match name.as_str() {
            RECIPIENT => recipient.to_owned(),
            "VIPD_INCIDENTS" => value.split(' ').map(safe_word).collect::<Vec<_>>().join(" "),
            name if SENTENCES.contains(&name) => safe_sentence(value),
            name if WORDS.contains(&name) => safe_word(value),
            _ => continue,
        };
        env.push((name.clone(), value));
    }
    env.extend([("PATH", PATH), ("LANG", "C.UTF-8")].map(|(n, v)| (n.to_owned(), v.to_owned())));
    env
}

/// The package's own script for mail gives no sentence to a shell, so one line of any text is safe there.
fn keep_punctuation(variables: &mut [(String, String)], wanted: &[(String, String)]) {
    for (name, value) in variables.iter_mut().filter(|(name, _)| SENTENCES.contains(&name.as_str()))
    {
        if let Some((_, text)) = wanted.iter().find(|(wanted, _)| wanted == name) {
            *value = text.replace(char::is_control, " ");
        }
    }
}

/// Removes the characters that mean something to a shell. Commas keep the clauses apart.
fn safe_sentence(text: &str) -> String {
    let is_special = |c: char| !c.is_alphanumeric() && !" .,:/_-+=@%".contains(c);
    text.replace(';', ",").replace(" (", ", ").replace(") ", ", ").replace(is_special, "")
}

/// A script may use a name in a path or as an argument, so it must not lead to another directory,
/// or look like an option.
fn safe_word(text: &str) -> String {
    safe_sentence(text).replace(['/', ' '], "").trim_start_matches(['.', '-']).to_owned()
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
    fn a_sentence_stays_readable_and_a_name_is_neither_a_path_nor_an_option() {
        for (name, value, expected) in [
            ("VIPD_REASON", "now on hap1 (moved; no outage)", "now on hap1, moved, no outage"),
            ("VIPD_GROUP", "../../etc/web", "etcweb"),
            ("CRM_alert_node", "-o hap1", "ohap1"),
            ("VIPD_INCIDENT", "lb:web", "lb:web"),
            ("VIPD_INCIDENTS", "lb:web lb:dns", "lb:web lb:dns"),
            ("VIPD_INCIDENTS", "lb:web -o ../../etc/web", "lb:web o etcweb"),
        ] {
            assert_eq!(variables(&[(name.to_owned(), value.to_owned())], "")[0].1, expected);
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_request_cannot_choose_the_variables_of_a_script() {
        let env = [
            ("LD_PRELOAD", "/tmp/a.so"),
            ("PATH", "/tmp"),
            ("VIPD_A=b", "c"),
            ("VIPD_RUNTIME_DIR", "/tmp"),
            ("CRM_alert_path", "/tmp"),
            ("VIPD_REASON", "a[$(id)]; `id`"),
        ];
        let options = permit_with("script root /bin/true", &["/bin/true"], &env).unwrap();
        let env: Vec<_> = options.env.unwrap().iter().map(|(n, v)| format!("{n}={v}")).collect();
        assert_eq!(env, ["VIPD_REASON=aid, id", &format!("PATH={PATH}"), "LANG=C.UTF-8"]);
        assert!(!options.input);
        let other = permit_with("script root /bin/true", &["/bin/true"], &[(RECIPIENT, "/etc/a")]);
        assert!(other.unwrap_err().starts_with("root has not allowed it"));
    }

    #[test]
    #[ignore = "needs root"]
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
