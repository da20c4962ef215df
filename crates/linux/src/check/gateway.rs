//! Checks whether the default gateway of this host's network answers.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_indextoname;
use vipd_formats::config::Probe;
use vipd_formats::types::IfIndex;

use super::{ProbeError, Prober};

/// The IPv4 routes of this network namespace.
const ROUTES: &str = "/proc/thread-self/net/route";
/// How long to wait for an answer, and how often to ask.
const ANSWER: Duration = Duration::from_millis(400);
const ATTEMPTS: usize = 3;

/// Returns a default gateway if none answers on the interface with the address `own`. `None` if one
/// answers, if there is none, and if that cannot be determined.
pub async fn unreachable(own: IpAddr) -> Option<Ipv4Addr> {
    let found = tokio::task::spawn_blocking(move || gateways_near(own)).await.ok()?;
    let mut silent = None;
    for gateway in found {
        let mut prober = Prober::new(&Probe::Neighbour(IpAddr::V4(gateway)));
        for _ in 0..ATTEMPTS {
            match prober.probe(ANSWER).await {
                Ok(_) | Err(ProbeError::Unknown(_)) => return None,
                Err(ProbeError::Failed(_)) => silent = Some(gateway),
            }
        }
    }
    silent
}

/// Whether the interface with the address `own` has a default gateway that can be asked.
pub fn exists(own: IpAddr) -> bool {
    !gateways_near(own).is_empty()
}

/// The default gateways on an interface.
pub fn on(IfIndex(index): IfIndex) -> Vec<Ipv4Addr> {
    let Ok(name) = if_indextoname(index) else { return Vec::new() };
    gateways(&fs::read_to_string(ROUTES).unwrap_or_default(), &name.to_string_lossy())
}

fn gateways_near(own: IpAddr) -> Vec<Ipv4Addr> {
    let mut all = getifaddrs().into_iter().flatten();
    let interface = all.find(|a| {
        let ip = a.address.as_ref().and_then(|a| a.as_sockaddr_in()).map(|a| IpAddr::V4(a.ip()));
        ip == Some(own)
    });
    let Some(interface) = interface else { return Vec::new() };
    gateways(&fs::read_to_string(ROUTES).unwrap_or_default(), &interface.interface_name)
}

/// Reads the default gateways of an interface from the kernel's route table. Its columns start with
/// interface, destination and gateway; addresses are hexadecimal, in the machine's byte order.
fn gateways(table: &str, interface: &str) -> Vec<Ipv4Addr> {
    let line = |line: &str| {
        let mut fields = line.split_whitespace();
        let name = fields.next()?;
        let destination = fields.next()?;
        let gateway = fields.next()?;
        let mask = fields.nth(4)?;
        let number = |text| u32::from_str_radix(text, 16).ok();
        let is_default = number(destination)? == 0 && number(mask)? == 0 && name == interface;
        let gateway = Ipv4Addr::from(number(gateway)?.to_ne_bytes());
        Some(gateway).filter(|gateway| is_default && !gateway.is_unspecified())
    };
    table.lines().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_default_gateways_of_the_interface_are_found() {
        let hex = |ip: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(ip));
        let none = hex([0; 4]);
        let gateway = hex([192, 168, 34, 1]);
        let other = hex([10, 0, 0, 1]);
        let table = format!(
            "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
             eth0\t{none}\t{gateway}\t0003\t0\t0\t0\t{none}\t0\t0\t0\n\
             eth1\t{none}\t{other}\t0003\t0\t0\t0\t{none}\t0\t0\t0\n\
             eth0\t{}\t{none}\t0001\t0\t0\t0\t{}\t0\t0\t0\n",
            hex([192, 168, 34, 0]),
            hex([255, 255, 255, 0]),
        );
        assert_eq!(gateways(&table, "eth0"), [Ipv4Addr::new(192, 168, 34, 1)]);
        assert!(gateways(&table, "eth2").is_empty());
        assert!(gateways("", "eth0").is_empty());
    }
}
