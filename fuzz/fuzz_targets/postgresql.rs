//! Reads any bytes as the messages with which PostgreSQL answers a start-up packet.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::wire::postgresql::message;

fuzz_target!(|bytes: &[u8]| {
    let mut left = bytes;
    while let Ok(Some((_, length))) = message(left) {
        assert!(length > 1);
        // A complete message is never longer than the bytes that are left.
        left = &left[length..];
    }
});
