//! Clients and observers that measure what the hosts do.

pub(crate) mod arp_probe;
pub mod browser;
pub(crate) mod echo;
pub mod http;
pub(crate) mod probe;
pub mod service_monitor;
pub mod session;
pub(crate) mod timeline;
pub mod usage;
pub(crate) mod watch;
