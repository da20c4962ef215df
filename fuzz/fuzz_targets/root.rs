//! Reads any bytes as a request to the root helper, and as its list.
#![no_main]

use std::path::Path;

use libfuzzer_sys::fuzz_target;
use vipd_linux::process::root::Request;
use vipd_linux::process::root::list::List;

const UNIT: &str = "haproxy.service";

fuzz_target!(|bytes: &[u8]| {
    let _ = Request::parse(bytes);
    let text = String::from_utf8_lossy(bytes);
    let mut list = List::default();
    list.add_text(Path::new("allowed"), &text);
    assert!(text.contains(UNIT) || !list.has_unit(UNIT));
});
