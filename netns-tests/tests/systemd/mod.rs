//! The packaged units on a real systemd.

mod service;
mod service_fence;
mod service_join;
mod service_lease;
mod service_scripts;
mod service_witness;
