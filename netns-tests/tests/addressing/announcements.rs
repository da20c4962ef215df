//! A new holder announces the address, so clients do not wait for their ARP caches to expire.

use netns_tests::three_nodes::{ECHO, Kind, ThreeNodes, VIP};
use netns_tests::{Probe, Result, Stamp};

use crate::common::{MS, SECOND};

fn client_follows(label: &str, kind: Kind) -> Result {
    let mut cluster = ThreeNodes::started(label, kind)?;
    let old = cluster.wait_ready()?;

    // The client does not ask again for an hour, so only an announcement can redirect it.
    let client = &cluster.client;
    client.sysctl("net/ipv4/neigh/eth0/base_reachable_time_ms", "7200000")?;
    let probe = Probe::start(client, (VIP, ECHO).into(), 10 * MS)?;
    assert_eq!(probe.wait_answer(Stamp::now(), 5 * SECOND)?.host, cluster.hosts[old].name());

    cluster.power_loss(old)?;
    let answer = probe.wait_answer(Stamp::now(), 5 * SECOND)?;
    assert_ne!(answer.host, cluster.hosts[old].name());
    Ok(())
}

#[test]
fn a_client_follows_a_failover_with_a_lease() -> Result {
    client_follows("follow-lease", Kind::Lease)
}

#[test]
fn a_client_follows_a_failover_in_plain_vrrp() -> Result {
    client_follows("follow-vrrp", Kind::Vrrp)
}
