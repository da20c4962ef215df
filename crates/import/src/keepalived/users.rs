//! Finds the user of the scripts that name none. If there is no such user, keepalived ignores them.

use crate::Machine;
use crate::notes::{Notes, Place};

use super::syntax::{Statement, command_words};

/// The user that keepalived prefers. Debian's package does not create it.
const ACCOUNT: &str = "keepalived_script";
const SECURITY: &str = "enable_script_security";
/// The keywords of `global_defs` whose value may be followed by a user.
const WITH_USER: &str = "notify_fifo notify_fifo_script vrrp_notify_fifo vrrp_notify_fifo_script \
    lvs_notify_fifo lvs_notify_fifo_script startup_script shutdown_script";

/// The user of the scripts that name none.
#[derive(Debug)]
pub(super) enum DefaultUser {
    Known(String),
    /// keepalived ignores them on this host, which lacks the account.
    Missing {
        host: String,
    },
    /// keepalived needs the account, and the import cannot see whether this host has it.
    Unseen {
        host: String,
        stand_in: &'static str,
    },
}

impl DefaultUser {
    /// `settings` are the lines of all blocks `global_defs`, in their order.
    pub(super) fn find(host: &str, settings: &[&Statement], machine: &dyn Machine) -> Self {
        let names_user = |line: &&&Statement| line.key() == "script_user" && line.words.len() > 1;
        if let Some(line) = settings.iter().rfind(names_user) {
            return Self::Known(line.word(1).to_owned());
        }

        let seen = machine.has_user_on(host, ACCOUNT);
        let has_account = seen.unwrap_or_else(|| machine.has_user(ACCOUNT));
        let user = if has_account { ACCOUNT } else { "root" };
        match seen {
            Some(false) if needs_account(settings) => Self::Missing { host: host.to_owned() },
            None if needs_account(settings) => {
                Self::Unseen { host: host.to_owned(), stand_in: user }
            }
            Some(_) | None => Self::Known(user.to_owned()),
        }
    }

    /// The user of the script `what`, which may have `named` its own. `None` if it is left out.
    pub(super) fn of_script<'a>(
        &'a self,
        named: Option<&'a str>,
        (at, what): (&Place, &str),
        notes: &mut Notes,
    ) -> Option<&'a str> {
        if named.is_some() {
            return named;
        }

        match self {
            Self::Known(user) => Some(user),
            Self::Missing { host } => {
                let text = format!(
                    "{what}: keepalived ignores it on {host}, because {SECURITY} is set and that \
                     host has no user {ACCOUNT}. It is left out there. To use it, add \
                     `script_user root` to global_defs, and import again"
                );
                notes.block_ignored(at, text);
                None
            }
            Self::Unseen { host, stand_in } => {
                let text = format!(
                    "{what}: it now runs as {stand_in} on {host}. With {SECURITY}, keepalived ran \
                     it only if that host has the user {ACCOUNT}, which the import could not see. \
                     If `id {ACCOUNT}` fails there, it has never run: test it, or remove it and \
                     import again"
                );
                notes.changed(at, text);
                Some(stand_in)
            }
        }
    }
}

/// Whether keepalived refuses to fall back to root. It chooses once, at the first line that needs the
/// user, so such a line above `enable_script_security` makes it root for all scripts.
fn needs_account(settings: &[&Statement]) -> bool {
    let needs_user = |line: &Statement| {
        let names_none = command_words(&line.text).is_some_and(|words| words.len() == 2);
        names_none && WITH_USER.split_whitespace().any(|key| key == line.key())
    };
    let first = settings.iter().find(|line| line.key() == SECURITY || needs_user(line));
    first.is_some_and(|line| line.key() == SECURITY)
}
