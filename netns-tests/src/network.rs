//! The network between the hosts, and the frames on it.

pub(crate) mod capture;
pub(crate) mod forge;
pub(crate) mod frame;
pub(crate) mod packet_socket;
pub(crate) mod switch;
