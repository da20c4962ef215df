//! Reads any bytes as an IP packet with an advert, and as the reply to a ping.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::types::Family;
use vipd_formats::wire::icmp::{self, Mark};
use vipd_linux::net::adverts;

const MARK: Mark = *b"the mark";

fuzz_target!(|packet: &[u8]| {
    if let Some(router) = adverts::parse(packet, false) {
        assert_eq!(router.from.is_ipv4(), packet[0] >> 4 == 4);
    }
    for family in [Family::V4, Family::V6] {
        if icmp::is_reply(family, packet, MARK) {
            assert!(packet.windows(MARK.len()).any(|part| part == MARK));
        }
    }
});
