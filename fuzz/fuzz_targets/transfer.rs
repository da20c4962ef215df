//! Reads any bytes as the first message of an encrypted connection.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::wire::peer::Keyring;
use vipd_linux::net::transfer::respond;

const KEY: &[u8] = b"000102030405060708090a0b0c0d0e0f";

fuzz_target!(|bytes: &[u8]| {
    let keys = Keyring::parse(KEY).expect("a key").transfer_keys("fuzz");
    assert!(respond(bytes, &keys).is_none());
    // A fuzzer cannot guess the identifier of the key, so the bytes are also tried behind it.
    let known = [&keys[0].id.0.to_be_bytes(), bytes].concat();
    assert!(respond(&known, &keys).is_none());
});
