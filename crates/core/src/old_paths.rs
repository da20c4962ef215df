//! The paths under which earlier releases had the public modules. New code does not use them.

#![allow(missing_docs, reason = "the documentation shows only the current paths")]

pub use vipd_formats::{config, named, types, wire};

pub use crate::commands::requests;
pub use crate::commands::rollout;
pub use crate::lease::audit;
pub use crate::lease::groups as voting;
pub use crate::lease::votes;
pub use crate::monitoring::alerts as monitor;
pub use crate::monitoring::hook;
pub use crate::monitoring::report;
pub use crate::monitoring::verdict;

pub mod host {
    pub use crate::addresses::interfaces;
}

pub mod model {
    pub use crate::commands::finding;
    pub use crate::monitoring::message;
    pub use crate::monitoring::message::duration;
    pub use crate::monitoring::status;
    pub use crate::monitoring::status::faults;
    pub use crate::monitoring::status::moves;
    pub use crate::node::event;
    pub use crate::node::event::decisions;
    pub use crate::node::event::drain;
    pub use crate::node::event::fencing;
    pub use crate::node::event::leased;
    pub use crate::node::event::notice;
    pub use crate::node::event::reach;
    pub use crate::node::event::routing;

    /// 0.5.0 and 0.6.0 had different modules under this name.
    pub mod activity {
        pub use crate::health::progress::*;
        pub use crate::node::event::activity::*;
    }
}

pub mod network {
    pub use crate::addresses::routes as routing;
}

#[doc(hidden)]
#[allow(non_upper_case_globals, reason = "these were the variants of `ctl::doctor::Verdict`")]
impl model::finding::Verdict {
    pub const Good: Self = Self::Ok;
    pub const Bad: Self = Self::Error;
}
