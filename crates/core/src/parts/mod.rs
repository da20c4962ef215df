//! The lease, and the parts of a group. None of them knows the group or the host that owns it, so each can be
//! tested alone.

pub mod addresses;
pub mod connections;
pub mod departure;
pub mod health;
pub mod lease;
pub(crate) mod lifecycle;
pub mod limits;
pub(crate) mod offer;
pub mod out;
pub mod pair;
pub mod proxy;
pub mod question;
pub mod vrrp;
