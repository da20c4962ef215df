//! Signals that the daemon is sent.

use std::time::Duration;

use netns_tests::config::Node;
use netns_tests::peer::vipd::{Vipd, Witness};
use netns_tests::three_nodes::{Kind, ThreeNodes};
use netns_tests::{Lab, Result, wait_until};
use nix::sys::signal::Signal;

use crate::common::{File, GROUP, SECOND, VIP, VIP_NET, host};

/// Only a test that fails waits this long.
const PATIENCE: Duration = Duration::from_secs(10);

fn file() -> String {
    let keys = String::new();
    File { nodes: &[("hap1", 132, 150)], routers: &[], addresses: &[VIP_NET], keys }.text()
}

/// The entries `signal NAME is MEANING` of the record of the last release.
fn released_signals() -> Vec<(Signal, String)> {
    let text = include_str!("../../../tests/interfaces/last-release.txt");
    let entries = text.lines().filter_map(|line| line.strip_prefix("signal ")?.split_once(" is "));
    entries.map(|(name, meaning)| (name.parse().expect("a signal"), meaning.to_owned())).collect()
}

#[test]
fn released_signals_keep_their_meaning() -> Result {
    let lab = Lab::new("signals")?;
    let signals = released_signals();
    assert!(signals.len() >= 6, "{signals:?}");
    let host = host(&lab, "hap1", 132)?;
    for (signal, meaning) in signals {
        let mut vipd = Vipd::start(&host, &file())?;
        vipd.wait_role(GROUP, "active", PATIENCE)?;
        wait_until("the address", PATIENCE, || host.has(VIP.into()))?;
        host.write("vipd/vipd.toml", &file().replace("priority = 150", "priority = 151"))?;
        let is_reloaded = |vipd: &Vipd| Ok(vipd.status()?["groups"][0]["priority"] == 151);
        vipd.process.signal(signal)?;
        let keeps_address = match meaning.as_str() {
            "stop and release the addresses" => false,
            "stop and leave the addresses" => true,
            "reload" | "ignored" => {
                if meaning == "ignored" {
                    assert!(!is_reloaded(&vipd)?, "{signal}");
                    vipd.process.signal(Signal::SIGHUP)?;
                }
                wait_until(&format!("a reload after {signal}"), PATIENCE, || is_reloaded(&vipd))?;
                vipd.process.term()?;
                false
            }
            other => panic!("{signal} has the unknown meaning {other:?}"),
        };
        let ended = vipd.process.wait(PATIENCE).inspect_err(|_| eprintln!("after {signal}"))?;
        assert_eq!((ended.code(), host.has(VIP.into())?), (Some(0), keeps_address), "{signal}");
    }
    Ok(())
}

#[test]
fn a_witness_ignores_sigusr2() -> Result {
    let cluster = ThreeNodes::new("usr2", Kind::Lease)?;
    let config = cluster.builder_of(&[0, 1]).witness(Node::numbered(2)).text();
    let mut witness = Witness::start(&cluster.hosts[2], &[&config])?;
    wait_until("the witness", PATIENCE, || Ok(witness.status().is_ok()))?;
    witness.process.signal(Signal::SIGUSR2)?;
    // A witness that stops would answer the first of these at most.
    for _ in 0..3 {
        witness.status()?;
    }
    assert!(witness.process.is_running());
    Ok(())
}

#[test]
fn a_sighup_during_the_start_does_not_end_the_daemon() -> Result {
    let lab = Lab::new("early-hup")?;
    let host = host(&lab, "hap1", 132)?;
    let mut vipd = Vipd::start(&host, &file())?;
    let lock = vipd.runtime().join("vipd.lock");
    wait_until("the lock", 10 * SECOND, || Ok(lock.exists()))?;
    vipd.process.signal(Signal::SIGHUP)?;
    vipd.wait_role(GROUP, "active", 5 * SECOND)?;
    Ok(())
}
