//! The exceptions that the gate makes during a graceful move: see `drain.bpf.h`.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use vipd_data::event::drain::DrainAddress;
use vipd_formats::types::Instant;

use super::bpf::Map;
use super::map_key;

/// The size of `struct drain`.
const SIZE: usize = 48;

/// The drains of all addresses. No call waits or allocates in the kernel, so the core thread can make
/// them. A drain takes effect only in a slot that is [marked](super::Slots::set_has_drain).
#[derive(Clone, Debug)]
pub struct Drains(pub(super) Arc<Map>);

impl Drains {
    /// Begins or renews the drain of an address, until `deadline` on the boot clock.
    ///
    /// # Errors
    /// Too many addresses have a drain.
    pub fn open_until(&self, address: &DrainAddress, id: u64, deadline: Instant) -> io::Result<()> {
        let mut value = Vec::with_capacity(SIZE);
        value.extend(deadline.nanos().to_ne_bytes());
        value.extend(id.to_ne_bytes());
        value.extend(address.own.map(map_key).unwrap_or_default());
        if let Some(forward) = address.forward {
            value.extend(forward.to.0);
            value.extend(forward.from.0);
            value.extend(forward.interface.0.to_ne_bytes());
        }
        value.resize(SIZE, 0);
        self.0.update(&map_key(address.ip), &value)
    }

    /// Ends the drain of an address, if it has one.
    ///
    /// # Errors
    /// None is known. The drain then ends at its deadline.
    pub fn shut(&self, ip: IpAddr) -> io::Result<()> {
        self.0.delete(&map_key(ip))
    }
}
