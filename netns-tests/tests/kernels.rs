//! vipd on the kernels of Debian 11, 12 and 13, in emulated machines: three hosts with the rights of
//! the shipped unit, and the tests of the gate.
//!
//! Emulation is slow, so tests that measure time are skipped.

#![allow(clippy::print_stdout, reason = "prints the output of the tests in the machine")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use netns_tests::qemu::{Cluster, Machine, Network, Release, VIP, tools};
use netns_tests::{Error, Result};

/// Time limit for all tests of the gate.
const LIMIT: Duration = Duration::from_mins(20);
/// Programs that the tests of the gate need.
const TOOLS: [&str; 5] = ["ip", "tc", "nft", "ping", "unshare"];
/// Tests that measure time.
const TIMED: [&str; 2] = ["frames_pass_until_the_deadline", "the_gate_stays_open_without_vipd"];
/// Tests that need TCX, which Linux 6.1 does not have.
const TCX: [&str; 6] = [
    "a_program_that_uses_an_old_address_table_is_replaced",
    "the_gate_stays_when_queueing_disciplines_are_deleted",
    "the_gate_moves_itself_before_other_programs",
    "programs_behind_the_gate_still_see_its_frames",
    "network_namespaces_do_not_share_a_gate",
    "a_new_interface_gets_the_gate",
];

/// The program with the tests of vipd's parts, from the last `cargo test`.
fn parts() -> Result<PathBuf> {
    let here = std::env::current_exe().map_err(Error::io("find this program"))?;
    let entries = std::fs::read_dir(here.parent().unwrap_or(Path::new(".")));
    let entries = entries.map_err(Error::io("list the built programs"))?.flatten();
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let paths = entries.map(|entry| entry.path());
    let built = paths.filter(|path| path.extension().is_none() && name(path).starts_with("parts-"));
    let built = built.max_by_key(|path| path.metadata().and_then(|meta| meta.modified()).ok());
    built.ok_or_else(|| Error::Answer {
        what: "the tests of vipd's parts".to_owned(),
        text: "not there: build them first, with `cargo test --workspace --no-run`".to_owned(),
    })
}

fn gate(name: &str, release: Release, skipped: &[&str]) -> Result {
    let tests = parts()?;
    let programs = [vec![tests.clone()], tools(&TOOLS)?].concat();
    let mut machine = Machine::with(name, release, "", &programs)?;
    println!("{}", machine.run("uname -r")?);
    let tests = tests.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let skip: Vec<_> = skipped.iter().flat_map(|test| ["--skip", test]).collect();
    let command = format!("{tests} gate:: --test-threads=1 {} 2>&1", skip.join(" "));
    let (status, printed) = machine.run_for(&command, LIMIT)?;
    println!("{printed}");
    assert_eq!(status, "0");
    Ok(())
}

#[test]
#[ignore = "takes minutes"]
fn the_gate_works_on_debian_12() -> Result {
    gate("bookworm", Release::Bookworm, &[TIMED.as_slice(), &TCX].concat())
}

#[test]
#[ignore = "takes minutes"]
fn the_gate_works_on_debian_13() -> Result {
    gate("trixie", Release::Trixie, &TIMED)
}

fn boot(name: &str, release: Release) -> Result<Cluster> {
    let mut cluster = Cluster::boot(name, release, env!("CARGO_BIN_EXE_arp_rounds").as_ref())?;
    println!("{}", cluster.machine.run("uname -r")?);
    Ok(cluster)
}

/// The hosts serve, another one replaces a frozen holder, and two never answer at once.
fn survive_a_frozen_holder(cluster: &mut Cluster) -> Result {
    let first = cluster.wait_served(None)?;
    cluster.signal(first, "STOP")?;
    let second = cluster.wait_served(Some(first))?;
    let addresses = cluster.run(first, "/usr/bin/ip addr show lan")?;
    assert!(addresses.contains(VIP), "only the gate silences a frozen host: {addresses}");
    cluster.signal(first, "CONT")?;
    cluster.wait("the end of the old lease", |cluster| {
        Ok(cluster.ctl(first, "events")?.1.contains("releasing"))
    })?;
    cluster.wait_served(None)?;
    let (single, several) = cluster.rounds()?;
    println!("{second} replaced {first}; {single} rounds with one holder, {several} with two");
    assert_eq!(several, 0);
    Ok(())
}

fn platform(name: &str, release: Release) -> Result {
    let mut cluster = boot(name, release)?;
    cluster.connect(Network::Flat)?;
    cluster.start(&Cluster::config("lease"))?;
    survive_a_frozen_holder(&mut cluster)
}

#[test]
#[ignore = "takes minutes"]
fn three_hosts_serve_with_the_rights_of_the_unit_on_debian_11() -> Result {
    platform("unit-11", Release::Bullseye)
}

#[test]
fn three_hosts_serve_with_the_rights_of_the_unit_on_debian_12() -> Result {
    platform("unit-12", Release::Bookworm)
}

#[test]
#[ignore = "takes minutes"]
fn three_hosts_serve_with_the_rights_of_the_unit_on_debian_13() -> Result {
    platform("unit-13", Release::Trixie)
}
