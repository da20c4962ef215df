//! Remembers the users of scripts, so that no run waits for a directory service.
//!
//! The list of a user's groups comes from every source in `nsswitch.conf`, also for root. If LDAP is silent,
//! each lookup takes many seconds. So users are looked up ahead of the runs, each on a thread of its own.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use nix::unistd::{Gid, Uid, User};
use vipd_formats::types::Instant;

use crate::lock;
use crate::system::rights::may_change_user;
use crate::system::{clock, file};

/// After this time, scripts run with the groups that are known so far.
const GROUPS_TIME: Duration = Duration::from_secs(1);
/// After this time, they fail if not even their user is known.
const USER_TIME: Duration = Duration::from_secs(30);

static KNOWN: Mutex<BTreeMap<String, Entry>> = Mutex::new(BTreeMap::new());
static CHANGED: Condvar = Condvar::new();

/// A user, with everything that a child needs to change to it.
#[derive(Clone, Debug)]
pub(crate) struct Account {
    pub(super) name: String,
    pub(super) home: PathBuf,
    pub(super) uid: Uid,
    pub(super) gid: Gid,
    pub(super) groups: Vec<libc::gid_t>,
}

impl Account {
    pub(crate) fn uid(&self) -> u32 {
        self.uid.as_raw()
    }
}

/// Why a user has no account.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Missing {
    #[error("there is no user {0}")]
    Unknown(String),
    #[error("user {0}: {1}")]
    Failed(String, String),
}

/// What becomes of the result of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lookup {
    /// It only adds groups. While a directory is down, a lookup succeeds without those that it has.
    Supplement,
    /// It replaces what is known, and runs wait a moment for it.
    Fresh,
}

#[derive(Debug)]
struct Entry {
    found: Result<Account, Missing>,
    /// The lookup that is under way, and when it began.
    running: Option<(Lookup, Instant)>,
    wanted: Option<Lookup>,
}

/// The account of a user. This blocks only while a fresh lookup is young.
pub(super) fn find(name: &str) -> Result<Account, Missing> {
    if let Some(kind) = take_lookup(name) {
        let own = name.to_owned();
        if std::thread::Builder::new().spawn(move || look_up(&own, kind)).is_err() {
            look_up(name, kind);
        }
    }

    let mut all = lock(&KNOWN);
    loop {
        let entry = all.get(name).ok_or_else(|| Missing::Unknown(name.to_owned()))?;
        let limit = if entry.found.is_ok() { GROUPS_TIME } else { USER_TIME };
        let left = match entry.running {
            Some((Lookup::Fresh, since)) => (since + limit).since(clock::now()),
            Some((Lookup::Supplement, _)) | None => Duration::ZERO,
        };
        if left.is_zero() {
            return entry.found.clone();
        }
        all = CHANGED.wait_timeout(all, left).unwrap_or_else(PoisonError::into_inner).0;
    }
}

/// Has a user looked up again when it is next needed.
pub(super) fn expire(name: &str, has_reloaded: bool) {
    let kind = if has_reloaded { Lookup::Fresh } else { Lookup::Supplement };
    update(name, |entry| entry.wanted = entry.wanted.max(Some(kind)));
}

/// The lookup that the caller must make. Nobody else makes one meanwhile.
fn take_lookup(name: &str) -> Option<Lookup> {
    let mut all = lock(&KNOWN);
    let entry = all.entry(name.to_owned()).or_insert_with(|| Entry {
        found: Err(Missing::Failed(name.to_owned(), "its lookup takes too long".to_owned())),
        running: None,
        wanted: None,
    });
    if entry.running.is_some() {
        return None;
    }

    let wanted = entry.wanted.take();
    let kind = if entry.found.is_err() { Lookup::Fresh } else { wanted? };
    entry.running = Some((kind, clock::now()));
    Some(kind)
}

fn look_up(name: &str, kind: Lookup) {
    let local = with_local_groups(name);
    update(name, |entry| {
        // What an earlier lookup has found is more complete.
        if entry.found.is_err() {
            entry.found.clone_from(&local);
        }
    });

    let complete = local.and_then(with_all_groups);
    update(name, |entry| {
        entry.running = None;
        if kind == Lookup::Fresh {
            entry.found = complete;
        } else if let (Ok(known), Ok(new)) = (&mut entry.found, complete) {
            known.groups.extend(new.groups);
            known.groups.sort_unstable();
            known.groups.dedup();
        }
    });
}

fn update(name: &str, change: impl FnOnce(&mut Entry)) {
    if let Some(entry) = lock(&KNOWN).get_mut(name) {
        change(entry);
    }
    CHANGED.notify_all();
}

fn with_local_groups(name: &str) -> Result<Account, Missing> {
    let user =
        User::from_name(name).map_err(|e| Missing::Failed(name.to_owned(), e.to_string()))?;
    let user = user.ok_or_else(|| Missing::Unknown(name.to_owned()))?;

    let text = file::read_text(Path::new("/etc/group"), file::STATE).unwrap_or_default();
    let groups = [user.gid.as_raw()].into_iter().chain(groups_in(&text, name)).collect();
    Ok(Account { name: user.name, home: user.dir, uid: user.uid, gid: user.gid, groups })
}

/// The groups that name a member, in the format of `/etc/group`.
fn groups_in<'a>(text: &'a str, member: &'a str) -> impl Iterator<Item = libc::gid_t> + 'a {
    text.lines().filter(|line| !line.starts_with('#')).filter_map(move |line| {
        let mut fields = line.split(':').skip(2);
        let (gid, members) = (fields.next()?, fields.next()?);
        gid.parse().ok().filter(|_| members.split(',').any(|name| name == member))
    })
}

fn with_all_groups(account: Account) -> Result<Account, Missing> {
    if !may_change_user() {
        return Ok(account);
    }

    let failed = |why: String| Missing::Failed(account.name.clone(), format!("its groups: {why}"));
    let name = CString::new(account.name.as_str()).map_err(|e| failed(e.to_string()))?;
    let groups =
        nix::unistd::getgrouplist(&name, account.gid).map_err(|e| failed(e.to_string()))?;
    Ok(Account { groups: groups.into_iter().map(Gid::as_raw).collect(), ..account })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_name_makes_a_member() {
        let text =
            "adm:x:4:syslog,deploy\nsudo:x:27:deployer\n#old:x:5:deploy\ndeploy:x:1000:\nbroken";
        assert_eq!(groups_in(text, "deploy").collect::<Vec<_>>(), [4]);
    }
}
