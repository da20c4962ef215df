//! Tests of single parts of vipd that need root or installed programs, such as clang, HAProxy and
//! PostgreSQL. `make test-system` installs those programs and runs the tests; `cargo test` leaves
//! them out. A test fails if something that it needs is missing.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

#[path = "../fake/mod.rs"]
#[allow(dead_code, reason = "the tests in ../main.rs use the rest")]
mod fake;
#[path = "../namespace/mod.rs"]
mod namespace;
#[path = "../scratch.rs"]
mod scratch;

mod access;
mod check;
mod fence;
mod gate;
mod gate_object;
mod hooks;
mod io_dumps;
mod io_netlink;
mod io_peer;
mod io_port;
mod io_sockdiag;
mod notices;
mod proxy_command;
mod web;
