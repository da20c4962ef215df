//! Finds the VRF of an address of this host. Only a socket that is bound to a VRF reaches its
//! interfaces.
//!
//! The searches wait for the kernel's network lock, so the core thread must not use them.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

use socket2::Socket;
use vipd_data::event::KernelAddress;
use vipd_formats::config::Net;
use vipd_formats::types::IfIndex;

use super::netlink::Requests;
use super::netlink::link::Interface;

/// One of these exists if the kernel has loaded its driver for VRFs.
const DRIVER: [&str; 2] = ["/sys/module/vrf", "/proc/sys/net/vrf"];
/// How long the kernel may take to list its addresses.
const LIMIT: Duration = Duration::from_secs(2);

/// The addresses of a node, one for each path, with their VRFs. Empty if none is in a VRF.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vrfs(Vec<(IpAddr, Option<IfIndex>)>);

impl Vrfs {
    /// Finds those of these addresses.
    ///
    /// # Errors
    /// The kernel does not list its interfaces or addresses.
    pub fn find(own: impl Iterator<Item = IpAddr>) -> io::Result<Self> {
        let all = addresses()?;
        let found: Vec<_> = own.map(|ip| (ip, vrf(&all, |here| here.ip == ip))).collect();
        Ok(Self(if found.iter().any(|(_, vrf)| vrf.is_some()) { found } else { Vec::new() }))
    }

    /// The VRF of one of the addresses.
    pub fn of(&self, own: IpAddr) -> Option<IfIndex> {
        self.0.iter().find(|(ip, _)| *ip == own)?.1
    }

    /// The VRF that leads to the `nth` address of another host.
    pub fn of_path(&self, nth: usize) -> Option<IfIndex> {
        self.0.get(nth).or(self.0.first())?.1
    }
}

/// The VRF with the network of another host's address, for a host that does not know its own yet.
pub fn towards(other: IpAddr) -> Option<IfIndex> {
    vrf(&addresses().ok()?, |here| Net::of(here.ip, here.prefix) == Net::of(other, here.prefix))
}

/// Whether this host can have a VRF. This does not wait.
pub fn has_driver() -> bool {
    DRIVER.iter().any(|path| Path::new(path).exists())
}

/// Whether an interface has this address, in a VRF or outside.
pub fn is_on_interface(ip: IpAddr) -> bool {
    let all = Requests::open().and_then(|mut kernel| kernel.list(LIMIT));
    all.is_ok_and(|all| all.iter().any(|here| here.ip == ip))
}

/// Moves a socket of either family into a VRF, or out of it. This does not wait.
pub(crate) fn bind(socket: &Socket, vrf: Option<IfIndex>) -> io::Result<()> {
    socket.bind_device_by_index_v4(vrf.and_then(|index| NonZeroU32::new(index.0)))
}

/// The VRF of the addresses that fit; `None` if one of them is outside of all VRFs.
fn vrf(
    all: &[(KernelAddress, Option<IfIndex>)],
    fits: impl Fn(&KernelAddress) -> bool,
) -> Option<IfIndex> {
    all.iter().filter(|(here, _)| fits(here)).map(|(_, vrf)| *vrf).min()?
}

/// The addresses of this host, each with its VRF. Empty on a host without VRFs.
fn addresses() -> io::Result<Vec<(KernelAddress, Option<IfIndex>)>> {
    let mut members = BTreeMap::new();
    if has_driver() {
        members
            .extend(Interface::list()?.iter().filter_map(|link| Some((link.index, link.vrf()?))));
    }
    if members.is_empty() {
        return Ok(Vec::new());
    }
    let all = Requests::open()?.list(LIMIT)?.into_iter();
    let with_vrf = |here: KernelAddress| {
        let vrf = members.get(&here.index).copied();
        (here, vrf)
    };
    Ok(all.map(with_vrf).collect())
}
