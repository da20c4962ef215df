//! Reads any bytes as the messages with which PostgreSQL answers a start-up packet, and as an answer of Patroni.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::wire::patroni::{Body, MAX_FOLLOWERS};
use vipd_formats::wire::postgresql::message;

fuzz_target!(|bytes: &[u8]| {
    assert!(Body::read(bytes).followers.is_none_or(|all| all.len() <= MAX_FOLLOWERS));

    let mut left = bytes;
    while let Ok(Some((_, length))) = message(left) {
        assert!(length > 1);
        // A complete message is never longer than the bytes that are left.
        left = &left[length..];
    }
});
