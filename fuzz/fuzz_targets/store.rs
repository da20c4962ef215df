//! Reads any text as a request to `vipd --store`, which runs as root. No file is written.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::config;
use vipd_linux::state::config_file::valid_file;

fuzz_target!(|text: &str| {
    let _ = valid_file(text);
    // Most mutations make the length wrong, so the text is tried with the right one, too.
    let mut request = format!("{}\n{text}", text.len());
    assert_eq!(valid_file(&request).ok(), config::parse(text).is_ok().then_some(text));
    request.pop();
    assert!(valid_file(&request).is_err());
    // Root's `vipctl report` later hides the secrets in that file.
    config::without_secrets(text);
});
