//! `vipctl keygen`.

use std::io::{self, Write as _};
use std::path::Path;

use vipd_linux::state::secret;
use vipd_linux::system::rights::{self, DAEMON, Rights};

use crate::cli::{KeygenArgs, exit};

use super::failure::Failure;
use super::terminal::print;

pub(super) fn keygen(args: &KeygenArgs) -> Result<u8, Failure> {
    let Some(file) = &args.file else {
        return print(secret::new_key()?.as_bytes()).map(|()| exit::OK);
    };
    let id = if args.add { secret::add(file)? } else { secret::create(file)? };
    if !args.add {
        give_to_daemon(file)?;
    }
    let shown = file.display();
    print(format!("{shown}: key {id}\n").as_bytes()).map(|()| exit::OK)
}

/// Makes vipd's user the owner of a secret file. Warns if that user does not exist.
pub(super) fn give_to_daemon(file: &Path) -> Result<(), Failure> {
    let name = file.display();
    let result = rights::give_to_daemon(file).map_err(|e| {
        Failure::Other(format!(
            "cannot make {DAEMON} the owner of {name}: {e}\nvipd cannot read the file until you \
             run `chown {DAEMON} {name}`"
        ))
    })?;
    if result == Rights::NoSuchUser {
        let warning = format!(
            "warning: only root can read {name}, because this host has no user {DAEMON}. Unless you \
             start vipd by hand as root, run `systemd-sysusers`, then `chown {DAEMON} {name}`\n"
        );
        // A closed stderr is no reason to fail: the file is complete.
        let _ = io::stderr().write_all(warning.as_bytes());
    }
    Ok(())
}
