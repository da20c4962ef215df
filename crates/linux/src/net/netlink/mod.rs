//! Reads and changes the kernel's links, addresses, routes and rules.
//!
//! * [`Monitor`] reports every change of a link or address, and repeats everything after it may
//!   have missed one. [`watch`] runs it on its own thread.
//! * [`Requests`] adds and deletes addresses.
//! * [`Routing`] lists, adds and deletes vipd's routes and rules; [`Changes`] reports when to list
//!   them again.
//! * [`neighbours()`] lists the machines that this host has talked to; [`receive_for`] gives an
//!   interface another MAC address to listen for.
//! * `link` parses every message about an interface.
//! * `socket` and `attributes` are the base of these, of the gate and of [`super::sockdiag`].
//!
//! Requests and dumps wait for the kernel's network lock, so the core thread must not use them.

pub(crate) mod attributes;
pub(crate) mod link;
mod monitor;
mod neighbours;
mod parse;
mod requests;
mod routing;
pub(crate) mod socket;

pub use monitor::{Monitor, WatchError, watch};
pub use neighbours::{neighbours, receive_for};
pub use requests::{BATCH, Change, Requests};
pub use routing::{Changes, Reason, Routing};

use netlink_packet_core::Emitable as _;
use netlink_packet_route::RouteNetlinkMessage;

/// Marks vipd's addresses (`IFA_PROTO`), routes (`rtm_protocol`) and rules (`FRA_PROTOCOL`). The
/// number is an ASCII V; no other program in `/etc/iproute2/rt_protos` uses it.
pub(crate) const PROTO: u8 = 86;

/// The bytes of `message`, without the netlink header.
fn payload(message: &RouteNetlinkMessage) -> Vec<u8> {
    let mut bytes = vec![0; message.buffer_len()];
    message.emit(&mut bytes);
    bytes
}
