//! Finds what works in root's shell, but not in the sandboxes of the packaged units.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use vipd_data::finding::Verdict;
use vipd_formats::config::{Attach, Config, Device, Probe, Trust};
use vipd_linux::process::commands;
use vipd_linux::process::root::list::List;
use vipd_linux::system::{file, image, trust};

use super::programs::{self, Program};
use super::{Diagnosis, Preflight, Purpose};

/// The unit and the user of programs without `user`.
const COMMANDS: &str = "vipd-commands";
/// What `ProtectHome=` and `TemporaryFileSystem=` of the units hide.
const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];
/// The settings of a drop-in that give programs further rights.
const RIGHTS: [&str; 5] = ["User", "Group", "Supplementary", "Ambient", "SystemCall"];
/// Programs that send signals to other users or change their own user, which the sandbox forbids.
const PRIVILEGED: [&str; 6] = ["killall", "pkill", "ping", "arping", "sudo", "runuser"];

pub(super) fn run_tests(tests: &Preflight, config: &Config) -> Vec<Diagnosis> {
    let is_started_by_hand = tests.purpose == Purpose::Apply && !commands::are_sandboxed();
    let mut found = Vec::new();
    if !List::is_installed() || image::is_inside() || is_started_by_hand {
        return found;
    }
    let verdict = tests.fault(Verdict::Warning);
    if !is_changed("vipd", &["ProtectHome", "TemporaryFileSystem", "Bind"]) {
        found.extend(paths(config).iter().filter_map(|path| {
            let stops_start = (config.has_channel() && config.secret.as_ref() == Some(path))
                || config.groups.iter().any(|group| group.password_file.as_ref() == Some(path));
            hidden(path, if stops_start { Verdict::Error } else { verdict })
        }));
    }
    if !is_changed(COMMANDS, &RIGHTS) {
        found.extend(confined(config).filter_map(|program| lacks_rights(&program, verdict)));
    }
    found
}

/// Whether a drop-in of a service has one of these settings. Then the operator knows better.
pub(super) fn is_changed(service: &str, settings: &[&str]) -> bool {
    let dirs = ["/etc", "/run"].map(|top| format!("{top}/systemd/system/{service}.service.d"));
    let files = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
    let mut texts = files.flat_map(|entry| file::read_text(&entry.path(), file::STATE));
    texts.any(|text| text.lines().any(|line| settings.iter().any(|key| line.starts_with(key))))
}

fn confined(config: &Config) -> impl Iterator<Item = Program<'_>> {
    programs::all(config).filter(|program| program.user.is_none())
}

/// Everything that is opened or run in a sandbox.
fn paths(config: &Config) -> Vec<PathBuf> {
    let mut all: Vec<_> = config.secret_files().into_iter().map(Path::to_owned).collect();
    for check in &config.checks {
        if let Probe::File { path, .. }
        | Probe::Process(path)
        | Probe::Haproxy { socket: path, .. } = &check.what
        {
            all.push(path.clone());
        }
    }
    for tls in config.tls_with_files() {
        if let Trust::File(path) = &tls.trust {
            all.push(path.clone());
        }
        all.extend(tls.identity.iter().flat_map(|own| [own.certificate.clone(), own.key.clone()]));
    }
    all.extend(config.nodes.iter().flat_map(|node| &node.fence).map(Device::path));
    all.extend(config.groups.iter().flat_map(|group| &group.attach).map(Attach::path));
    for program in confined(config) {
        let mut words = program.argv.iter().map(PathBuf::from);
        all.extend(words.next());
        // An argument that does not exist may be a scratch file of the program.
        all.extend(words.filter(|word| word.is_absolute() && word.is_file()));
    }
    all.sort();
    all.dedup();
    all
}

/// The directory that the sandbox hides, if the path or its link leads there.
pub(super) fn hidden_directory(path: &Path) -> Option<&'static str> {
    let target = fs::canonicalize(path).or_else(|_| fs::read_link(path)).unwrap_or_default();
    HIDDEN.into_iter().find(|dir| path.starts_with(dir) || target.starts_with(dir))
}

fn hidden(path: &Path, verdict: Verdict) -> Option<Diagnosis> {
    let dir = hidden_directory(path)?;
    let text = format!("vipd cannot see {}, because its sandbox hides {dir}", path.display());
    let fix = "use another place, such as /etc/vipd, /usr/local/bin or /run";
    Some(Diagnosis::new("sandbox", verdict, text).fix(fix))
}

/// The first program in a line of a script that needs rights. The `ping` of a database client needs none.
fn privileged_program(line: &str) -> Option<&str> {
    let names = line.split_whitespace().filter_map(|word| word.rsplit("bin/").next());
    let is_client = |name: &str| name.ends_with("-cli") || name.ends_with("admin");
    names.take_while(|name| !is_client(name)).find(|name| PRIVILEGED.contains(name))
}

/// Only reads the program: running a hook, or a script of a file that is not in force, could do harm.
fn lacks_rights(program: &Program<'_>, verdict: Verdict) -> Option<Diagnosis> {
    let path = fs::canonicalize(program.argv.first()?).ok()?;
    if let Some(closed) = path.ancestors().find(|part| is_closed(part)) {
        let text = format!("it runs as user {COMMANDS}, who may not use {}", closed.display());
        let fix = "move it to /usr/local/bin with mode 755, or set `user`";
        return Some(program.result(verdict, &text).fix(fix));
    }
    let script = file::read_text(&path, file::STATE).ok().filter(|text| text.starts_with("#!"));
    let command = program.argv.join(" ");
    let lines = script.iter().flat_map(|text| text.lines()).chain([command.as_str()]);
    let name =
        lines.filter(|line| !line.trim_start().starts_with('#')).find_map(privileged_program)?;

    let text = format!("it seems to run `{name}`, which fails in the sandbox, as user {COMMANDS}");
    let fix = "set `user = \"root\"`; for a check, `unit`, `process` or `ping` needs no script";
    Some(program.result(Verdict::Warning, &text).fix(fix))
}

/// For the daemon: why the user of commands may not run a program.
pub(super) fn why_closed(program: &Path) -> Option<String> {
    if !commands::are_sandboxed() || image::is_inside() {
        return None;
    }
    let path = fs::canonicalize(program).ok()?;
    let closed = path.ancestors().find(|part| is_closed(part))?;
    (!is_changed(COMMANDS, &RIGHTS))
        .then(|| format!("it runs as user {COMMANDS}, who may not use {}", closed.display()))
}

/// Whether the user of commands can certainly not enter or execute this.
fn is_closed(path: &Path) -> bool {
    let Ok(about) = fs::metadata(path) else { return false };
    let has_acl = rustix::fs::getxattr(path, "system.posix_acl_access", &mut [0_u8; 0]).is_ok();
    let bits = if about.gid() == 0 { 0o001 } else { 0o011 };
    about.mode() & bits == 0 && !has_acl && trust::uid(COMMANDS) != Some(about.uid())
}
