//! The addresses of the lab, and the configuration files of both programs.

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;

use netns_tests::config::{Config, Group, Node, Safety};
use netns_tests::peer::keepalived::{self, Instance, real_time};
use netns_tests::three_nodes::PATIENT_LEASE;
use netns_tests::{Error, Lab, Result};

use crate::setting::{
    FAST_INTERVAL, INTERVAL, SHORT_QUEUE_TIME, SHORTEST_LEASE, SLOW_INTERVAL, Setting, Size,
};

/// Priorities of the three hosts. The first one holds everything while it can.
pub(crate) const PRIORITIES: [u8; 3] = [200, 150, 100];
/// The network of all virtual addresses.
pub(crate) const VIRTUAL_NETWORK: &str = "10.34.0.0/16";

/// Virtual address number `n`, from 0.
pub(crate) const fn vip(n: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 34, 1, 1).to_bits() + n)
}

pub(crate) fn host_name(index: usize) -> String {
    format!("hap{}", index + 1)
}

pub(crate) fn host_address(index: usize) -> String {
    format!("192.168.34.{}", 132 + index)
}

/// The file of host number `index`.
pub(crate) fn config(lab: &Lab, setting: Setting, size: Size, index: usize) -> Result<String> {
    match setting {
        Setting::Keepalived => Ok(real_time(&of_keepalived(INTERVAL, size, index))),
        Setting::FastKeepalived => Ok(real_time(&of_keepalived(FAST_INTERVAL, size, index))),
        Setting::SlowKeepalived => Ok(of_keepalived(SLOW_INTERVAL, size, index)),
        Setting::Vrrp => Ok(with_vrrp(size)),
        Setting::Lease => Ok(with_lease(lab, &PRIORITIES, size)?.text()),
        Setting::PatientLease => Ok(with_times_of_init(lab, size)?.text()),
        Setting::PatientPair => {
            let config = with_secret(lab, &PRIORITIES[..setting.hosts()], size)?;
            Ok(patient(config).text())
        }
        Setting::ShortLease => {
            let config = with_lease(lab, &PRIORITIES, size)?;
            Ok(config.lease(SHORTEST_LEASE).queue_time(SHORT_QUEUE_TIME).text())
        }
    }
}

/// Three nodes with the lease and the interval that `vipctl init` writes.
pub(crate) fn with_times_of_init(lab: &Lab, size: Size) -> Result<Config> {
    with_lease(lab, &PRIORITIES, size).map(patient)
}

fn patient(config: Config) -> Config {
    config.lease(PATIENT_LEASE).map_groups(|group| group.interval(SLOW_INTERVAL))
}

/// A cluster with a node for each of `priorities`. Writes its secret.
pub(crate) fn with_lease(lab: &Lab, priorities: &[u8], size: Size) -> Result<Config> {
    Ok(with_secret(lab, priorities, size)?.safety(Safety::Lease))
}

fn with_secret(lab: &Lab, priorities: &[u8], size: Size) -> Result<Config> {
    let path = lab.dir().join("secret");
    if !path.exists() {
        let file = std::fs::OpenOptions::new().create_new(true).write(true).mode(0o600).open(&path);
        file.and_then(|mut file| file.write_all("5a0f".repeat(16).as_bytes()))
            .map_err(Error::io("write a secret"))?;
    }
    Ok(of_vipd(priorities, size).secret(path))
}

/// Sets the checksum that keepalived uses, so that both daemons send the same packets: by default,
/// vipd sends each advert with both checksums until it has heard a peer. The restore limit is high
/// because the benchmark deletes the address often.
fn with_vrrp(size: Size) -> String {
    let keys = "checksum = \"pseudo\"\nrestore-limit = 100";
    let config = of_vipd(&PRIORITIES, size).safety(Safety::Vrrp);
    config.map_groups(|group| group.interval(INTERVAL).keys(keys)).text()
}

fn of_vipd(priorities: &[u8], size: Size) -> Config {
    let node = |n| Node::new(&host_name(n), &host_address(n)).priority(priorities[n]);
    let group = |vrid: u8| {
        Group::new(&format!("g{vrid}"), vrid).addresses(addresses(size, vrid)).preempt(true)
    };
    Config::new("lb").nodes((0..priorities.len()).map(node)).groups((1..=size.groups).map(group))
}

fn of_keepalived(interval: Duration, size: Size, index: usize) -> String {
    let instance = |vrid| Instance {
        interval,
        addresses: addresses(size, vrid),
        ..Instance::new(vrid, PRIORITIES[index], &[])
    };
    let instances: Vec<Instance> = (1..=size.groups).map(instance).collect();
    keepalived::config(&host_name(index), &instances)
}

fn addresses(size: Size, vrid: u8) -> Vec<String> {
    let first = u32::from(vrid - 1) * size.addresses;
    (first..first + size.addresses).map(|n| format!("{}/32", vip(n))).collect()
}
