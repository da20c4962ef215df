//! Large configurations, scarce resources and random faults.

mod missing_resources;
mod overload;
mod resources;
mod scale;
mod sick_host;
mod storm;
