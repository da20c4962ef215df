//! Access control of the API.
//!
//! Members of `vipd-monitor` may connect and read. Members of `vipd-operator` may also give orders.
//! Only root may change the configuration, which names commands, or let a new host have the keys.
//! The group `vipd` belongs to the daemon alone, because it can read the secrets.

use std::time::Duration;

use nix::unistd::{Gid, Group, Uid, User};
use tokio::net::UnixStream;
use vipd_linux::system::peer_groups;

/// How long the lookup of a caller's name may take.
const NAME_TIME: Duration = Duration::from_millis(500);

/// The system groups whose members may use the API.
#[derive(Clone, Copy, Debug, Default)]
pub struct Access {
    /// Its members may connect; `None` leaves that to the daemon's own group.
    pub monitors: Option<Gid>,
    /// Its members may give orders; `None` leaves that to root and the daemon's own user.
    pub operators: Option<Gid>,
}

impl Access {
    /// The groups that exist on this host.
    pub(crate) fn of_this_host() -> Self {
        // A failed lookup counts as a missing group.
        let find = |name| Group::from_name(name).ok().flatten().map(|group| group.gid);
        Self { monitors: find("vipd-monitor"), operators: find("vipd-operator") }
    }

    /// A witness runs as a temporary user that is in no group, so it cannot share the socket.
    pub(crate) fn of_a_witness() -> Self {
        Self { monitors: None, ..Self::of_this_host() }
    }

    fn is_operator(&self, uid: u32, groups: &[u32]) -> bool {
        is_owner(uid) || self.operators.is_some_and(|gid| groups.contains(&gid.as_raw()))
    }
}

fn is_owner(uid: u32) -> bool {
    uid == 0 || uid == Uid::effective().as_raw()
}

/// The process that sent a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    pub(super) uid: u32,
    pub(super) pid: Option<i32>,
    pub(super) is_operator: bool,
    /// May change the configuration of all hosts, and get the keys: root, and the daemon's own user.
    pub(super) is_owner: bool,
}

impl Caller {
    /// Reads the credentials that the kernel recorded; `None` if the other end is gone.
    pub(super) fn of(stream: &UnixStream, access: &Access) -> Option<Self> {
        let peer = stream.peer_cred().ok()?;
        let mut groups = peer_groups::groups(stream).unwrap_or_default();
        groups.push(peer.gid());
        let is_operator = access.is_operator(peer.uid(), &groups);
        let is_owner = is_owner(peer.uid());
        Some(Self { uid: peer.uid(), pid: peer.pid(), is_operator, is_owner })
    }

    /// The user name that is stored with a decision. Only root may name another user, as `sudo`
    /// does.
    pub(super) async fn name(self, requested: Option<String>) -> String {
        if let Some(requested) = requested.filter(|_| self.uid == 0) {
            return requested;
        }
        let uid = Uid::from_raw(self.uid);
        // A command must not wait for a directory service.
        let lookup = tokio::task::spawn_blocking(move || User::from_uid(uid).ok().flatten());
        let user =
            tokio::time::timeout(NAME_TIME, lookup).await.ok().and_then(Result::ok).flatten();
        user.map_or_else(|| format!("uid {}", self.uid), |user| user.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_operators_and_root_may_give_orders() {
        let access = Access { monitors: Some(Gid::from_raw(10)), operators: Some(20.into()) };
        let rows = [(0, 0, true), (61_000, 10, false), (61_000, 20, true), (61_000, 30, false)];
        for (uid, group, expected) in rows {
            assert_eq!(access.is_operator(uid, &[group]), expected, "uid {uid}, group {group}");
        }
        assert!(!Access::default().is_operator(61_000, &[0, 10, 20]), "a host without the groups");
    }
}
