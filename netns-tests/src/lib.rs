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
mod arp_probe;
pub mod browser;
mod capture;
pub mod clock;
pub mod cluster;
pub mod container;
mod disk;
mod echo;
mod error;
pub mod fenced_cluster;
mod forge;
mod frame;
pub mod freezer;
pub mod guide;
pub mod hiccups;
mod host;
pub mod http;
mod lab;
pub mod load_balancers;
pub mod many_checks;
pub mod netns;
pub mod nspawn;
mod packet_socket;
pub mod paint;
pub mod peer;
mod power;
mod probe;
mod process;
pub mod qemu;
pub mod routed;
pub mod run;
pub mod service_monitor;
pub mod session;
pub mod stack;
pub mod stats;
pub mod storm;
mod switch;
pub mod three_nodes;
mod timeline;
pub mod usage;
mod watch;
pub mod web_cluster;
mod worker;

pub use arp_probe::{ArpProbe, ArpRound};
pub use capture::{Capture, Verdict, hex};
pub use clock::{Stamp, pause, wait_until};
pub use disk::Disk;
pub use error::{Error, Result};
pub use forge::{ForgedAdvert, Injector, Random, udp_frame};
pub use frame::{Advert, Frame};
pub use host::Host;
pub use http::HttpProbe;
pub use lab::Lab;
pub use power::{Fault as PowerFault, PowerHistory, PowerSwitch};
pub use probe::Probe;
pub use process::{Proc, tree};
pub use service_monitor::ServiceMonitor;
pub use switch::Cut;
pub use three_nodes::ThreeNodes;
pub use timeline::{Answer, Gap, Holding, Timeline};
pub use watch::{AddressEvent, Watch};
pub use worker::side_by_side;
