//! Finds a second proxy beside that of the unit, as a reload with `haproxy -sf` outside systemd leaves one.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use vipd_data::progress::Listener;

use crate::net::sockdiag;
use crate::system::cgroup::Cgroup;

/// The news that the unit runs waits for this look.
const LIMIT: Duration = Duration::from_millis(100);

/// An address at which both the unit and another program listen, on the same interfaces.
pub(super) async fn shared_address(unit: &str) -> Option<SocketAddr> {
    let unit = unit.to_owned();
    timeout(LIMIT, spawn_blocking(move || find(&unit))).await.ok()?.ok()?
}

fn find(unit: &str) -> Option<SocketAddr> {
    let cgroup = Cgroup::of_unit(unit).ok()?.id;
    let all = sockdiag::proxy::listeners().ok()?;
    let (own, others): (Vec<Listener>, Vec<Listener>) =
        all.into_iter().partition(|one| one.cgroup == Some(cgroup));

    let place = |one: &Listener| (one.address, one.interface);
    let is_shared = |one: &&Listener| others.iter().any(|other| place(other) == place(one));
    own.iter().find(is_shared).map(|one| one.address)
}
