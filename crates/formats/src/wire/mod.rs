//! Protocols: bytes to values and back. PURE: no input causes a panic, and every parser is fuzzed.
//!
//! * [`vrrp`]: adverts of version 2 and 3 for both families, with every receive check of RFC 9568
//!   §7.1 that needs no state.
//! * [`announce`]: gratuitous ARP, unsolicited neighbour advertisements, probes, and what other
//!   hosts answer.
//! * [`bgp`]: the messages of a speaker that only announces and withdraws.
//! * [`certificate`]: the certificates of servers.
//! * [`client_probe`]: the packets with which a backup asks for a virtual address.
//! * [`haproxy`], [`patroni`], [`postgresql`]: the answers of these servers to checks.
//! * [`icmp`]: echo requests and replies.
//! * [`nginx`]: its files, and the titles of its processes.
//! * [`offer`]: the ports, sites and backends of a host.
//! * [`peer`]: the authenticated messages of the voters.
//! * [`text`]: files as editors save them.
//! * [`tickle`]: packets that make clients notice that their connection is gone.

pub mod announce;
pub mod bgp;
pub mod certificate;
mod checksum;
pub mod client_probe;
pub mod haproxy;
pub mod icmp;
mod ip;
pub mod nginx;
pub mod offer;
pub mod patroni;
pub mod peer;
pub mod postgresql;
pub mod server_states;
pub mod test_frame;
pub mod text;
pub mod tickle;
pub mod vrrp;
