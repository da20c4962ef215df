//! Sockets, and the kernel's addresses, routes and packet filters.

pub mod adverts;
pub mod cards;
pub mod client_probe;
mod closer;
pub mod conntrack;
mod containers;
pub mod firewall;
pub mod local;
pub mod nat;
pub mod netlink;
pub mod nftables;
pub mod packet;
pub mod peer;
pub mod port;
pub mod published;
pub mod queues;
pub(crate) mod raw_udp;
pub mod sockdiag;
pub mod tcp_counters;
pub mod test_frames;
pub mod tickle;
pub mod transfer;
pub mod unix_sessions;
pub mod vrf;
pub mod worker;
