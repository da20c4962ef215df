//! Tests of single parts of vipd, all in one program, so that it is linked only once. The
//! simulator, the model and the test that counts allocations are separate programs.
//!
//! Any user can run these tests. Those that need root or installed programs are in `system`,
//! except for a few with `#[ignore]` that share code with their neighbours here.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

mod fake;
mod namespace;
mod scratch;

mod advice;
mod api;
mod config;
mod docs;
mod full_run;
mod import;
mod interfaces;
mod layers;
mod packaging;
mod peer;
mod recipes;
mod reload;
mod rfc9568;
mod stored;
mod suites;
mod vipctl;
mod wire;
