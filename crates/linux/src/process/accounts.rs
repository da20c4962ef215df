//! Remembers the users of scripts, so that no run waits for a directory service.
//!
//! The list of a user's groups comes from every source in `nsswitch.conf`, also for root. If LDAP is silent,
//! each lookup takes many seconds. So a user is looked up once, on a thread of its own, and again after a reload.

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

#[derive(Debug)]
struct Entry {
    found: Result<Account, Missing>,
    /// When the lookup began that is under way.
    lookup_since: Option<Instant>,
    is_outdated: bool,
}

/// The account of a user. This blocks only while a lookup is young.
pub(super) fn find(name: &str) -> Result<Account, Missing> {
    if needs_lookup(name) {
        let own = name.to_owned();
        if std::thread::Builder::new().spawn(move || look_up(&own)).is_err() {
            look_up(name);
        }
    }

    let mut all = lock(&KNOWN);
    loop {
        let entry = all.get(name).ok_or_else(|| Missing::Unknown(name.to_owned()))?;
        let limit = if entry.found.is_ok() { GROUPS_TIME } else { USER_TIME };
        let left = entry.lookup_since.map(|since| (since + limit).since(clock::now()));
        let Some(left) = left.filter(|left| !left.is_zero()) else { return entry.found.clone() };
        all = CHANGED.wait_timeout(all, left).unwrap_or_else(PoisonError::into_inner).0;
    }
}

/// Has a user looked up again when it is next needed.
pub(super) fn expire(name: &str) {
    if let Some(entry) = lock(&KNOWN).get_mut(name) {
        entry.is_outdated = true;
    }
}

/// Whether the caller must look the user up. Nobody else does that meanwhile.
fn needs_lookup(name: &str) -> bool {
    let mut all = lock(&KNOWN);
    let entry = all.entry(name.to_owned()).or_insert_with(|| Entry {
        found: Err(Missing::Failed(name.to_owned(), "its lookup takes too long".to_owned())),
        lookup_since: None,
        is_outdated: true,
    });

    let is_needed = entry.lookup_since.is_none() && (entry.is_outdated || entry.found.is_err());
    if is_needed {
        entry.lookup_since = Some(clock::now());
        entry.is_outdated = false;
    }
    is_needed
}

fn look_up(name: &str) {
    let local = with_local_groups(name);
    update(name, |entry| {
        // What an earlier lookup has found is more complete.
        if entry.found.is_err() {
            entry.found.clone_from(&local);
        }
    });

    let complete = local.and_then(with_all_groups);
    update(name, |entry| {
        entry.found = complete;
        entry.lookup_since = None;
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
