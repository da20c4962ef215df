//! Time, threads, commands and output.

pub mod clock;
pub mod guide;
pub mod paint;
pub mod run;
pub mod speed;
pub mod stats;
pub(crate) mod worker;
