//! The programs on the hosts: vipd and its real peers, each with a configuration and a way to start
//! it.

pub mod backend;
pub mod bgp;
pub mod bmc;
pub mod cloud;
pub mod frr;
pub mod haproxy;
pub mod keepalived;
pub mod postgresql;
mod python;
pub mod redfish;
pub mod vipd;
