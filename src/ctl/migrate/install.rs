//! Installs the converted files on this host. Every step can be repeated.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use vipd_import::shell::effects::Commands;
use vipd_import::{Content, Purpose};
use vipd_linux::process::root::list::OWN_FILE;
use vipd_linux::state::durable;

use crate::cli::CONFIG_FILE;
use crate::ctl::doctor::scripts::read_script;
use crate::ctl::failure::{Failure, cannot, cannot_write};
use crate::ctl::keygen::give_to_daemon;
use crate::ctl::node::{make_directory, set_aside, store_settings};

use super::plan::Plan;
use super::units::LVS_FILE;

/// Replaces a file in one step.
pub(super) fn write_file(path: &Path, mode: u32, bytes: &[u8]) -> Result<(), Failure> {
    let write = || {
        make_directory(path)?;
        durable::replace(path, mode, bytes)?;
        fs::set_permissions(path, fs::Permissions::from_mode(mode))
    };
    write().map_err(|e| cannot_write(path, &e))
}

/// The same, but a file with another content is kept as `FILE.old`.
fn replace_file(path: &Path, mode: u32, bytes: &[u8]) -> Result<(), Failure> {
    set_aside_unless_same(path, bytes)?;
    write_file(path, mode, bytes)
}

fn set_aside_unless_same(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    if fs::read(path).is_ok_and(|old| old != bytes) { set_aside(path) } else { Ok(()) }
}

pub(super) fn install(plan: &Plan) -> Result<(), Failure> {
    let (import, record) = (&plan.conversion.import, &plan.conversion.record);
    record.store()?;
    for file in &import.files {
        let secret = match &file.content {
            Content::Key => record.key.as_bytes(),
            Content::Password(password) => password,
            Content::ToInstall(_) => continue,
        };
        replace_file(Path::new(&file.path), 0o600, secret)?;
        give_to_daemon(Path::new(&file.path))?;
    }
    for file in plan.own_files() {
        match &file.purpose {
            Purpose::Script(path) => replace_file(Path::new(path), 0o700, &file.text)?,
            Purpose::Lvs => replace_file(Path::new(LVS_FILE), 0o600, &file.text)?,
        }
    }
    allow_scripts(plan)?;
    record_scripts(plan)?;

    set_aside_unless_same(CONFIG_FILE.as_ref(), import.toml.as_bytes())?;
    store_settings(CONFIG_FILE.as_ref(), &import.toml)
}

/// Lets `--undo` see whether a script has changed since. Only the record of this host gets them.
fn record_scripts(plan: &Plan) -> Result<(), Failure> {
    let mut record = plan.conversion.record.clone();
    for path in Commands::of_file(&plan.local, read_script).iter().flat_map(Commands::scripts) {
        record.add_script(plan.name(), path, read_script(path).unwrap_or_default());
    }
    record.store()
}

/// Adds the lines that root's list does not have yet.
fn allow_scripts(plan: &Plan) -> Result<(), Failure> {
    let listed = match fs::read_to_string(OWN_FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read.map_err(|e| cannot(&format!("read {OWN_FILE}"), &e))?,
    };
    let mut lines: Vec<_> = listed.lines().map(str::to_owned).collect();
    let before = lines.len();
    for line in plan.local.scripts_with_user().iter().map(ToString::to_string) {
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    if lines.len() == before {
        return Ok(());
    }
    store_settings(OWN_FILE.as_ref(), &(lines.join("\n") + "\n"))
}
