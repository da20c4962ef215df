//! Tests of single parts of vipd, all in one program, so that it is linked only once. The
//! simulator, the model and the test that counts allocations are separate programs.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

mod fake;
mod kit;
mod namespace;

mod api;
mod check;
mod config;
mod docs;
mod fence;
mod gate;
mod gate_object;
mod hooks;
mod import;
mod interfaces;
mod io_dumps;
mod io_netlink;
mod io_peer;
mod io_port;
mod io_sockdiag;
mod layers;
mod packaging;
mod peer;
mod proxy_command;
mod reload;
mod rfc9568;
mod stored;
mod vipctl;
mod web;
mod wire;
