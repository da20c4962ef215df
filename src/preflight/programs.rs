//! Tests the programs that vipd runs: hooks, checks, proxies and the agents of clouds.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use vipd_data::finding::Verdict;
use vipd_formats::config::{Config, Hook, HookKind, Probe, ProxyKind, Script};
use vipd_formats::types::{Named as _, named};
use vipd_linux::process::root::list::{List, Reader};
use vipd_linux::process::{root, spawn};
use vipd_linux::system::rights::{self, DAEMON};
use vipd_linux::system::trust::{self, Distrust, Flaw};
use vipd_linux::{attach, hook};

use super::{Diagnosis, Preflight, Purpose, sandbox};

/// The name of the test that compares the scripts with root's list.
pub(crate) const UNLISTED: &str = "script";

/// What a program is run for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Hook,
    Check,
    Proxy,
}

named!(Kind {
    "hook" => Hook,
    "check" => Check,
    "proxy" => Proxy,
});

/// A command in the file.
pub(super) struct Program<'a> {
    kind: Kind,
    name: &'a str,
    pub(super) argv: &'a [String],
    pub(super) user: Option<&'a str>,
}

pub(super) fn all(config: &Config) -> impl Iterator<Item = Program<'_>> {
    let hooks = config.hooks.iter().filter_map(|hook| {
        let HookKind::Run { argv, user } = &hook.what else { return None };
        Some(Program { kind: Kind::Hook, name: &hook.name, argv, user: user.as_deref() })
    });
    let checks = config.checks.iter().filter_map(|check| {
        let Probe::Run { argv, user, .. } = &check.what else { return None };
        Some(Program { kind: Kind::Check, name: &check.name, argv, user: user.as_deref() })
    });
    let proxies = config.groups.iter().filter_map(|group| {
        let ProxyKind::Command { argv, user } = &group.proxy.as_ref()?.what else { return None };
        Some(Program { kind: Kind::Proxy, name: &group.name, argv, user: user.as_deref() })
    });
    hooks.chain(checks).chain(proxies)
}

/// Tests the files of the programs. `missing` and `refused` are the verdicts on one that is not there,
/// and on one that vipd would not run. A hook that it refuses is always an error.
pub(crate) fn files(config: &Config, missing: Verdict, refused: Verdict) -> Vec<Diagnosis> {
    all(config).filter_map(|program| program.examine(missing, refused)).collect()
}

impl Program<'_> {
    pub(super) fn result(&self, verdict: Verdict, text: &str) -> Diagnosis {
        let kind = self.kind.word();
        Diagnosis::new(kind, verdict, format!("{kind} {}: {text}", self.name))
    }

    fn examine(&self, missing: Verdict, refused: Verdict) -> Option<Diagnosis> {
        let Self { kind, argv, user, .. } = *self;
        let own =
            || [trust::uid("nobody"), trust::uid(DAEMON), Some(nix::unistd::geteuid().as_raw())];
        let owners = match user {
            // Without the package, the user of a script depends on who starts vipd.
            None if !List::is_installed() => own().into_iter().flatten().collect(),
            user => Vec::from_iter(trust::uid(user.unwrap_or(DAEMON))),
        };
        let checked = match user.filter(|_| List::is_installed() && kind != Kind::Proxy) {
            Some(user) => {
                let (user, argv) = (user.to_owned(), argv.to_vec());
                root::scripts::check_files(&Script { user, recipient: String::new(), argv })
            }
            None => trust::check_program(Path::new(argv.first()?), &owners),
        };
        let refused = if kind == Kind::Hook { Verdict::Error } else { refused };
        let (verdict, text) = match checked {
            Ok(()) if owners.is_empty() => {
                (Verdict::Warning, format!("this host has no user {}", user?))
            }
            Ok(()) => return None,
            Err(why @ Distrust::Missing(_)) => (missing, format!("{why} on this host")),
            Err(why @ Distrust::Unsafe { why: Flaw::Unreadable(_), .. }) if user.is_some() => {
                (Verdict::Note, format!("only root can check {why}"))
            }
            // vipd runs a proxy whoever could change it.
            Err(Distrust::Unsafe {
                why: Flaw::Owner(_) | Flaw::Everybody(_) | Flaw::Group(..) | Flaw::DirectoryOfOthers,
                ..
            }) if kind == Kind::Proxy => return None,
            Err(why) => (refused, format!("vipd would refuse to run it: {why}")),
        };
        Some(self.result(verdict, &text))
    }
}

/// Why the daemon, which calls this, could not have a hook run now. `lines` are those that the hook needs
/// in root's list.
pub(crate) fn why_hook_is_refused(hook: &Hook, lines: Vec<Script>) -> Option<String> {
    let HookKind::Run { argv, user } = &hook.what else { return None };
    let path = Path::new(argv.first()?);
    let Some(user) = user.as_deref().filter(|user| spawn::is_out_of_reach(user)) else {
        let refusal = hook::check_script(path, user.as_deref()).err();
        return refusal.or_else(|| sandbox::why_closed(path));
    };

    let script = lines.first()?.clone();
    if let Some(why) = List::refusals(lines, Reader::Anybody).into_iter().next() {
        return Some(why);
    }
    let Some(uid) = spawn::uid(user) else { return Some(format!("this host has no user {user}")) };
    // Root sees more than the daemon does in its sandbox.
    match root::scripts::check_files_of(&script, &[uid]).err()? {
        Distrust::Unsafe { why: Flaw::Unreadable(_), .. } => None,
        Distrust::Missing(path) if sandbox::hidden_directory(&path).is_some() => None,
        why @ Distrust::Missing(_) => Some(why.to_string()),
        why @ Distrust::Unsafe { .. } => Some(format!("refused: {why}")),
    }
}

/// Why the program of a proxy could not be run. vipd runs it whoever could change it.
pub(crate) fn why_not_executable(program: &str) -> Option<String> {
    let path = Path::new(program);
    if !path.is_absolute() || sandbox::hidden_directory(path).is_some() {
        return None;
    }
    match std::fs::metadata(path) {
        Ok(about) if about.mode() & 0o111 == 0 => Some(format!("{program} may not be executed")),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Some(format!("{program} is not there"))
        }
        Ok(_) | Err(_) => None,
    }
}

/// What it means if [`has_sendmail`] fails.
pub(crate) const NO_SENDMAIL: &str = "this host has no `sendmail`, so it cannot send mail. Install one, such as postfix or msmtp-mta";

/// Whether the script that sends mail would find its program.
pub(crate) fn has_sendmail() -> bool {
    root::scripts::PATH.split(':').any(|dir| Path::new(dir).join("sendmail").exists())
}

/// Warns of hooks that cannot send their mail.
pub(super) fn sendmail(config: &Config) -> impl Iterator<Item = Diagnosis> {
    let cannot_send = |hook: &Program<'_>| {
        hook.argv.first().is_some_and(|path| path == Hook::MAIL) && !has_sendmail()
    };
    all(config).filter(cannot_send).map(|hook| hook.result(Verdict::Warning, NO_SENDMAIL))
}

/// Finds the scripts that vipd would not run, because root's list does not have them.
pub(super) fn unlisted(tests: &Preflight, config: &Config) -> Vec<Diagnosis> {
    let needs_root = |script: &Script| match tests.purpose {
        Purpose::Apply => spawn::is_out_of_reach(&script.user),
        Purpose::Check | Purpose::Doctor { .. } => script.user != DAEMON && List::is_installed(),
    };
    let scripts: Vec<_> = config.scripts_with_user().into_iter().filter(needs_root).collect();

    if tests.purpose == Purpose::Check && !scripts.is_empty() && rights::is_another_user() {
        let text = "only root can check whether the scripts with a `user` are allowed";
        return vec![Diagnosis::new(UNLISTED, Verdict::Note, text.to_owned())];
    }

    // The daemon also shows its obstacles in the status.
    let reader =
        if tests.purpose == Purpose::Apply { Reader::Anybody } else { Reader::Administrator };
    let refusals = List::refusals(scripts, reader);
    let verdict = tests.fault(Verdict::Warning);
    let result = |why| Diagnosis::new(UNLISTED, verdict, format!("a script would not run: {why}"));
    refusals.into_iter().map(result).collect()
}

/// The agents of clouds that vipd could not run.
pub(super) fn agents(tests: &Preflight) -> impl Iterator<Item = Diagnosis> {
    let agents = tests.config.groups.iter().flat_map(|group| &group.attach);
    agents.filter_map(|agent| attach::check_agent(agent).err()).map(|why| {
        Diagnosis::new("attach", tests.fault(Verdict::Warning), why)
            .fix("install the agent and what it needs on every node, as root")
    })
}

/// The mistakes that the supplied agents of clouds find in their parameters.
pub(super) async fn agent_parameters(config: &Config) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    for group in &config.groups {
        let tag = format!("vipd validate {} {}", std::process::id(), group.name);
        if let Some(why) = attach::refusal(group, &tag).await {
            let text = format!("no host could attach {}: {why}", group.name);
            let fix = "correct its `attach`; clouds.md lists the parameters";
            found.push(Diagnosis::bad("attach", text).fix(fix));
        }
    }
    found
}
