//! The lines of `/etc/vipd/allowed` with which root lets vipd run a script as another user.
//!
//! A line has everything that the configuration could use to make a script do something else: the
//! user, the recipient of an alert agent, and every argument. So whoever may change the configuration
//! can only choose among the commands that root has written down.

use std::fmt;

use super::{Check, Config, Hook, HookKind, Probe, Style};

/// Stands for the state that a notify script receives.
const STATE: &str = "@STATE";
const STATES: [&str; 4] = ["MASTER", "BACKUP", "FAULT", "STOP"];
/// Stands for the priority that a notify script receives.
const PRIORITY: &str = "@PRIORITY";
const RECIPIENT: &str = "recipient=";

/// A command with its user: `script USER [recipient=TEXT] PATH ARGUMENT...`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Script {
    /// The user that runs it.
    pub user: String,
    /// The value of `CRM_alert_recipient`, or empty.
    pub recipient: String,
    /// Its absolute path and its arguments.
    pub argv: Vec<String>,
}

impl Script {
    /// Reads a line; `None` if it is no valid line of this kind.
    pub fn parse(line: &str) -> Option<Self> {
        let mut words = shlex::split(line)?.into_iter().peekable();
        words.next_if(|kind| kind == "script")?;
        let user = words.next()?;
        let recipient = words.next_if(|word| word.starts_with(RECIPIENT));
        let recipient = recipient.map_or_else(String::new, |word| word[RECIPIENT.len()..].into());
        words.peek().filter(|program| program.starts_with('/'))?;
        Some(Self { user, recipient, argv: words.collect() })
    }

    /// Whether this line allows `call`.
    pub fn allows(&self, call: &Self) -> bool {
        let fits = |(listed, given): (&String, &String)| match listed.as_str() {
            _ if listed == given => true,
            STATE => STATES.contains(&given.as_str()),
            PRIORITY => given.parse::<u8>().is_ok(),
            _ => false,
        };
        (&self.user, &self.recipient, self.argv.len())
            == (&call.user, &call.recipient, call.argv.len())
            && self.argv.iter().zip(&call.argv).all(fits)
    }

    fn of_check(check: &Check) -> Option<Self> {
        let Probe::Run { argv, user, .. } = &check.what else { return None };
        Some(Self { user: user.clone()?, recipient: String::new(), argv: argv.clone() })
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Only a zero byte cannot be quoted, and no valid file has one.
        let quoted = |word: &str| shlex::try_quote(word).unwrap_or_default().into_owned();
        write!(f, "script {}", quoted(&self.user))?;
        if !self.recipient.is_empty() {
            write!(f, " {RECIPIENT}{}", quoted(&self.recipient))?;
        }
        self.argv.iter().try_for_each(|word| write!(f, " {}", quoted(word)))
    }
}

impl Config {
    /// The lines that the checks and hooks with a `user` need.
    pub fn scripts_with_user(&self) -> Vec<Script> {
        let hooks = self.hooks.iter().flat_map(|hook| self.scripts_of(hook));
        let mut all: Vec<_> =
            self.checks.iter().filter_map(Script::of_check).chain(hooks).collect();
        all.sort();
        all.dedup();
        all
    }

    /// The lines that a hook needs; none without a `user`.
    pub fn scripts_of(&self, hook: &Hook) -> Vec<Script> {
        let HookKind::Run { argv, user: Some(user) } = &hook.what else { return Vec::new() };
        let script = |more: &[&str]| Script {
            user: user.clone(),
            recipient: hook.recipient.clone().unwrap_or_default(),
            argv: argv.iter().cloned().chain(more.iter().map(|&word| word.to_owned())).collect(),
        };
        let Style::Keepalived { group } = hook.style else { return vec![script(&[])] };
        let kind = if group { "GROUP" } else { "INSTANCE" };
        let names = self.groups.iter().map(|group| &group.name);
        let names = names.filter(|name| hook.groups.is_empty() || hook.groups.contains(name));
        let names = names.map(|name| hook.argument.as_ref().unwrap_or(name));
        names.map(|name| script(&[kind, name, STATE, PRIORITY])).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(line: &str) -> Script {
        Script::parse(line).unwrap()
    }

    #[test]
    fn a_line_allows_only_its_own_command() {
        let listed = script("script root /bin/n 'a b' INSTANCE web @STATE @PRIORITY # why");
        assert!(listed.allows(&script("script root /bin/n 'a b' INSTANCE web FAULT 100")));
        for other in [
            "script bob /bin/n 'a b' INSTANCE web FAULT 100",
            "script root /bin/n a b INSTANCE web FAULT 100",
            "script root /bin/n 'a b' INSTANCE mail FAULT 100",
            "script root /bin/n 'a b' INSTANCE web --force 100",
            "script root /bin/n 'a b' INSTANCE web FAULT '1;id'",
            "script root /bin/n 'a b' INSTANCE web FAULT 100 more",
            "script root recipient=/etc/passwd /bin/n 'a b' INSTANCE web FAULT 100",
        ] {
            assert!(!listed.allows(&script(other)), "{other}");
        }
    }

    #[test]
    fn a_line_is_read_as_it_was_written() {
        let argv = ["/bin/sh", "-c", "echo \"it's\" #1 $HOME \\", ""].map(String::from).to_vec();
        let written = Script { user: "root".into(), recipient: "a b".into(), argv };
        assert_eq!(script(&written.to_string()), written);
        for bad in ["script root", "script /bin/true", "script root true", "script root '/bin/a"] {
            assert_eq!(Script::parse(bad), None, "{bad}");
        }
    }
}
