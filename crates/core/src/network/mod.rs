//! Keeps the kernel's addresses and routes as the groups want them, and hands received packets to
//! the groups.

pub(crate) mod kernel;
mod lifetimes;
mod missing;
pub(crate) mod receive;
pub mod routing;
