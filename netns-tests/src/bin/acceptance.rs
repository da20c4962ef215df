//! `make acceptance`: clients use the PostgreSQL architecture while load balancers fail and while an
//! operator works on them. Writes `netns-tests/acceptance.md`.

#![allow(clippy::print_stdout, reason = "the output is for a person")]

use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use netns_tests::acceptance::{Options, run};
use netns_tests::{Error, Result};

/// Measures what clients of the PostgreSQL architecture notice, with vipd and with keepalived
#[derive(Parser)]
struct Arguments {
    /// Leave out keepalived
    #[arg(long)]
    only_vipd: bool,
    /// Leave out the events while a database host is off
    #[arg(long)]
    short: bool,
    /// A sentence about the machine for the report, such as what else ran there
    #[arg(long, default_value = "")]
    note: String,
}

fn main() -> ExitCode {
    let Arguments { only_vipd, short, note } = Arguments::parse();
    match measure(Options { keepalived: !only_vipd, database_off: !short }, &note) {
        Ok(is_safe) => ExitCode::from(u8::from(!is_safe)),
        Err(error) => {
            eprintln!("acceptance: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns `false` if a write was lost, or two hosts with vipd answered at once.
fn measure(options: Options, note: &str) -> Result<bool> {
    let report = run(options, &|what| println!("{what}"))?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page =
        report.page(format!("{}\n{note}", machine()).trim_end(), "../docs/pictures/acceptance.svg");
    let write = |name: &str, text: &str| {
        std::fs::write(root.join(name), text).map_err(Error::io(format!("write {name}")))
    };
    write("netns-tests/acceptance.md", &page)?;
    write("docs/pictures/acceptance.svg", &report.picture())?;
    println!("\n{page}");
    Ok(report.is_safe())
}

/// The processor, the memory and the kernel of this machine.
fn machine() -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let value = |text: &str, key: &str| {
        let line = text.lines().find(|line| line.starts_with(key));
        line.and_then(|line| line.split_once(':'))
            .map_or_else(String::new, |(_, v)| v.trim().to_owned())
    };
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let model = value(&read("/proc/cpuinfo"), "model name");
    let memory = value(&read("/proc/meminfo"), "MemTotal");
    let memory: u64 = memory.trim_end_matches(" kB").parse().unwrap_or(0);
    let kernel = read("/proc/sys/kernel/osrelease");
    let load = read("/proc/loadavg");
    let load = load.split(' ').nth(2).unwrap_or_default();
    format!(
        "Machine: {processors} processors ({model}), {} GB of memory, Linux {}.\nLoad \
         average of the last 15 minutes, with the ten hosts of the run: {load}.",
        memory.div_ceil(1 << 20),
        kernel.trim()
    )
}
