//! `vipctl`: see [`vipd::ctl`].

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    vipd::ctl::main()
}
