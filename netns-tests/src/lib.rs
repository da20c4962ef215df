//! The lab: hosts as network namespaces on bridges, with faults, captures, probes and real peers.
//!
//! The tests of the daemon, the demo and the benchmark use it. It changes nothing outside of its
//! own namespaces: the root namespace gets no interface, no address and no daemon. Everything is
//! removed when the [`Lab`] is dropped, and also when its process is killed.
//!
//! ```no_run
//! # fn main() -> netns_tests::Result {
//! let lab = netns_tests::Lab::new("readme")?;
//! let hap1 = lab.host("hap1", &["192.168.34.132/24"])?;
//! let client = lab.host("client", &["192.168.34.200/24"])?;
//! assert!(client.run(&["ping", "-c1", "192.168.34.132"])?.status.success());
//! hap1.cut()?;
//! # Ok(())
//! # }
//! ```

#![allow(
    clippy::disallowed_methods,
    reason = "the lab measures and waits in real time; the rule is for the daemon"
)]
#![allow(
    clippy::missing_errors_doc,
    reason = "all errors are alike: the kernel or a program refused, and the error says which"
)]
#![allow(
    clippy::format_push_string,
    clippy::format_collect,
    reason = "files and commands are made once; the shorter form reads better"
)]

pub mod acceptance;
pub mod config;
mod error;
mod hosts;
mod lab;
mod network;
pub mod peer;
mod probes;
mod scenes;
mod support;

pub use error::{Error, Result};
pub use hosts::disk::Disk;
pub use hosts::host::Host;
pub use hosts::power::{Fault as PowerFault, PowerHistory, PowerSwitch};
pub use hosts::process::{Proc, tree};
pub use hosts::{container, freezer, netns, nspawn, qemu};
pub use lab::Lab;
pub use network::capture::{Capture, Verdict, hex};
pub use network::forge::{ForgedAdvert, Injector, Random, udp_frame};
pub use network::frame::{Advert, Frame};
pub use network::switch::Cut;
pub use probes::arp_probe::{ArpProbe, ArpRound};
pub use probes::http::HttpProbe;
pub use probes::probe::Probe;
pub use probes::service_monitor::ServiceMonitor;
pub use probes::timeline::{Answer, Gap, Holding, Timeline};
pub use probes::watch::{AddressEvent, Watch};
pub use probes::{browser, http, service_monitor, session, usage};
pub use scenes::three_nodes::ThreeNodes;
pub use scenes::{
    cluster, fenced_cluster, hiccups, load_balancers, many_checks, routed, stack, storm,
    three_nodes, web_cluster,
};
pub use support::clock::{Stamp, pause, wait_until};
pub use support::worker::side_by_side;
pub use support::{clock, guide, paint, run, speed, stats};
