//! Reads any bytes as a received Ethernet frame.
#![no_main]

use libfuzzer_sys::fuzz_target;
use std::net::IpAddr;
use vipd_formats::wire::{announce, client_probe, test_frame};

fuzz_target!(|frame: &[u8]| {
    if let Some(claim) = announce::parse_arp(frame) {
        let IpAddr::V4(ip) = claim.ip else { panic!("ARP is IPv4") };
        let same = announce::parse_arp(&announce::gratuitous_arp(claim.mac, ip));
        assert!(same.is_some_and(|same| (same.ip, same.mac) == (claim.ip, claim.mac)));
    }
    // The cookie is taken from the frame, because a fuzzer cannot guess it either.
    for cookie in frame.as_chunks().0.iter().skip(9).take(8).map(|word| u32::from_be_bytes(*word)) {
        client_probe::reset(frame.get(2..).unwrap_or_default(), client_probe::Cookie(cookie));
    }
    test_frame::token(frame);
    check_nd(frame);
    // A fuzzer cannot guess a checksum, so the frame is tried with a correct one, too.
    if let Some(fixed) = with_checksum(frame) {
        check_nd(&fixed);
    }
});

fn check_nd(frame: &[u8]) {
    if let Some(claim) = announce::parse_nd(frame) {
        let IpAddr::V6(ip) = claim.ip else { panic!("neighbour discovery is IPv6") };
        let same = announce::parse_nd(&announce::unsolicited_na(claim.mac, ip, true));
        // A solicitation may wrongly have a multicast source. No announcement can claim such an
        // address.
        let claimed = same.is_some_and(|same| (same.ip, same.mac) == (claim.ip, claim.mac));
        assert!(claimed || ip.is_multicast());
    }
}

/// The frame with a correct ICMPv6 checksum, if it is long enough for one.
fn with_checksum(frame: &[u8]) -> Option<Vec<u8>> {
    let length = usize::from(u16::from_be_bytes(*frame.get(18..20)?.first_chunk()?));
    let mut fixed = frame.to_vec();
    fixed.get_mut(56..58)?.fill(0);
    let message = fixed.get(54..54 + length)?;
    let mut sum = 58 + u64::try_from(length).ok()?;
    for part in [&fixed[22..54], message] {
        for pair in part.chunks(2) {
            sum += u64::from(pair[0]) << 8 | u64::from(*pair.get(1).unwrap_or(&0));
        }
    }
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    let checksum = !u16::try_from(sum).ok()?;
    fixed[56..58].copy_from_slice(&checksum.to_be_bytes());
    Some(fixed)
}
