//! Large configurations, scarce resources and random faults.

mod missing_resources;
mod overload;
mod paused_thread;
mod resources;
mod scale;
mod sick_host;
mod storm;
