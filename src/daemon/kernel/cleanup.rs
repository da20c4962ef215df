//! Finds and removes what earlier vipd processes left in the kernel.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use vipd_data::event::routing;
use vipd_data::event::{AddressSpec, KernelAddress};
use vipd_linux::gate;
use vipd_linux::net::netlink::{BATCH, Change, Requests, Routing};
use vipd_linux::system::image;
use vipd_linux::system::release::Linux;

use crate::setup::instance;

use super::gatekeeper::{self, LOOPBACK};

/// How long the kernel may take for each answer.
const LIMIT: Duration = Duration::from_secs(5);

/// The addresses on this host that an earlier run of this vipd has added. The kernel marks them;
/// kernels before 5.18 do not, so `stored` are those that the earlier run wrote down.
///
/// An address that another program has added since is not included, even if vipd had it before.
/// Neither is one that another vipd on this host may have added.
pub(crate) fn leftover_addresses(
    this: (&str, &str),
    gate_dir: &Path,
    stored: &BTreeSet<IpAddr>,
) -> BTreeSet<IpAddr> {
    let Ok(mut present) = addresses() else { return stored.clone() };
    present.retain(|a| a.index != LOOPBACK);
    let has_marks = !Linux(5, 18).is_newer_than_running();
    let own = present.iter().filter(|a| stored.contains(&a.ip) && (a.ours || !has_marks));
    let own = own.map(|a| a.ip).collect();
    if instance::running().iter().any(|name| *name != instance::name(this)) {
        return own;
    }
    let mut leftover: BTreeSet<_> = present.iter().filter(|a| a.ours).map(|a| a.ip).collect();
    let others = gatekeeper::filter(gate_dir).and_then(|mut filter| filter.others(&leftover));
    let others = others.unwrap_or_default();
    leftover.retain(|ip| !others.contains_key(ip));
    leftover.extend(own);
    leftover
}

fn addresses() -> Result<Vec<KernelAddress>, String> {
    let listed = Requests::open().and_then(|mut kernel| kernel.list(LIMIT));
    listed.map_err(|e| format!("listing the addresses of this host failed: {e}"))
}

/// Removes everything of vipd from the kernel; returns a sentence about each thing.
///
/// The virtual addresses go first, also those that another program added: without the gate, this
/// host would answer for them, and another host may serve them.
pub(crate) fn run(runtime_dir: &Path, gate_dir: &Path) -> Result<Vec<String>, String> {
    if let Some(name) = instance::running().first() {
        let stop = image::choose("run `systemctl stop vipd`", "stop its container");
        return Err(format!("{name} runs on this host: {stop} first"));
    }
    let mut removed = remove_addresses(&instance::stored_addresses(runtime_dir))?;
    removed.extend(remove_routes()?);
    removed.extend(gate::remove_all(gate_dir).map_err(|e| e.to_string())?);
    // From now on, other programs may use these addresses.
    instance::forget_addresses(runtime_dir);
    Ok(removed.iter().map(|what| format!("removed {what}")).collect())
}

/// Removes the addresses that vipd has added or `stored`, and those behind one of its gates.
fn remove_addresses(stored: &BTreeSet<IpAddr>) -> Result<Vec<String>, String> {
    let mut leftover = addresses()?;
    let present = leftover.iter().map(|a| a.ip).collect();
    let gated = gatekeeper::filter(Path::new("")).and_then(|mut filter| filter.others(&present));
    // Without nftables there are none.
    let gated = gated.unwrap_or_default();
    leftover.retain(|a| a.ours || stored.contains(&a.ip) || gated.contains_key(&a.ip));
    let mut kernel = Requests::open().map_err(|e| format!("no access to the kernel: {e}"))?;
    let specs: Vec<AddressSpec> = leftover.iter().map(KernelAddress::spec).collect();
    let mut removed = BTreeSet::new();
    for batch in specs.chunks(BATCH) {
        let changes: Vec<_> = batch.iter().map(Change::Delete).collect();
        for (spec, result) in batch.iter().zip(kernel.apply(&changes, LIMIT)) {
            result.map_err(|e| format!("removing {} failed: {e}. Remove it by hand", spec.ip))?;
            removed.insert(spec.ip);
        }
    }
    Ok(removed.into_iter().map(|ip| format!("the address {ip}")).collect())
}

fn remove_routes() -> Result<Vec<String>, String> {
    let fail = |e: std::io::Error| format!("listing routes and rules failed: {e}");
    let mut kernel = Routing::open().map_err(fail)?;
    let leftover: Vec<_> = kernel.list(LIMIT).map_err(fail)?.into_iter().collect();
    let changes: Vec<_> = leftover.iter().cloned().map(routing::Change::Delete).collect();
    let mut removed = Vec::new();
    for (entry, result) in leftover.iter().zip(kernel.apply(&changes, LIMIT)) {
        result.map_err(|e| format!("removing the {entry} failed: {e}. Remove it by hand"))?;
        removed.push(format!("the {entry}"));
    }
    Ok(removed)
}
