//! Reads any text as HAProxy's list of servers.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::wire::haproxy::servers;

fuzz_target!(|text: &str| {
    if let Ok(found) = servers(text) {
        assert!(found.len() < text.lines().count());
        assert!(found.iter().all(|s| s.name.len() <= text.len()));
    }
});
