//! Reads any bytes as the certificate of a server.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::wire::certificate::Certificate;

fuzz_target!(|bytes: &[u8]| {
    let Some(certificate) = Certificate::parse(bytes) else { return };
    assert!(!(certificate.is_version_1 && certificate.has_alternative_names));
    // The name is shown to people.
    assert!(!certificate.common_name().unwrap_or_default().contains(char::is_control));
});
