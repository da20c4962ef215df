//! `vipctl`: see [`vipd::ctl`].

use std::process::ExitCode;

fn main() -> ExitCode {
    vipd::ctl::main()
}
