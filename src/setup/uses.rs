//! Which interfaces the groups of a node need.
//!
//! Without the gate on one of them, the node cannot serve. Any other interface that has no room for
//! the gate is closed for the virtual addresses instead.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use nix::net::if_::if_nametoindex;
use vipd_data::event::KernelAddress;
use vipd_formats::config::{Config, Net};
use vipd_formats::types::IfIndex;
use vipd_linux::net::netlink::Requests;

/// How long the kernel may take to list its addresses.
const LIMIT: Duration = Duration::from_secs(2);

/// What a file says about the interfaces of a node. It includes every interface on which a virtual
/// address may be put, and those that lead to the network of one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Uses {
    /// The interfaces that are named.
    names: BTreeSet<String>,
    /// The node's address, if its interface is the default for a virtual address.
    own: Option<IpAddr>,
    /// The virtual addresses, except those whose network is on every interface.
    addresses: BTreeSet<IpAddr>,
}

impl Uses {
    /// Those of the node with the index `me`.
    pub(crate) fn of(config: &Config, me: usize) -> Self {
        let mut uses = Self::default();
        for group in &config.on_node(me).groups {
            for address in &group.addresses {
                match address.interface.as_ref().or(group.interface.as_ref()) {
                    Some(name) => drop(uses.names.insert(name.clone())),
                    None => uses.own = config.nodes.get(me).map(|node| node.address),
                }
                if !matches!(address.ip, IpAddr::V6(ip) if ip.is_unicast_link_local()) {
                    uses.addresses.insert(address.ip);
                }
            }
        }
        uses
    }

    /// The interfaces that are needed now.
    ///
    /// # Errors
    /// The kernel does not list its addresses.
    pub(crate) fn interfaces(&self) -> io::Result<BTreeSet<IfIndex>> {
        let named = self.names.iter().filter_map(|name| if_nametoindex(name.as_str()).ok());
        let is_needed = |here: &KernelAddress| {
            let network = Net::of(here.ip, here.prefix);
            let is_on_it = |ip: &IpAddr| Net::of(*ip, here.prefix) == network;
            self.own == Some(here.ip)
                || self.addresses.contains(&here.ip)
                || self.addresses.iter().any(is_on_it)
        };
        let present = Requests::open()?.list(LIMIT)?;
        let found = present.into_iter().filter(is_needed).map(|address| address.index);
        Ok(named.map(IfIndex).chain(found).collect())
    }
}
