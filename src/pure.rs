//! The inner layers of vipd, which have no effects. Begin with the guide in [`core`].

pub mod config;
pub mod core;
pub mod types;
pub mod wire;
