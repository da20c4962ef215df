//! The acceptance run: clients of the PostgreSQL architecture, while load balancers fail and while
//! an operator works on them. vipd and keepalived get the same faults on the same hosts.

mod clients;
mod report;
mod run;
mod step;
mod targets;
mod watch;

pub use report::Report;
pub use run::{Manager, Options, run};
pub use watch::{Noticed, watch};
