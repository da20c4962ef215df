//! The gate's compiled programs match their source code. The test needs clang and fails without it.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::process::Command;

#[test]
fn the_compiled_gate_matches_its_source_code() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/gate.sh");
    let output = Command::new(script).arg("--check").output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "scripts/gate.sh --check: {errors}");
}
