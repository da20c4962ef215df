//! Reads any text as HAProxy's list of servers, and as what another host offers.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::wire::haproxy::Table;
use vipd_formats::wire::offer::Offers;

fuzz_target!(|text: &str| {
    if let Ok(table) = Table::read(text) {
        assert!(table.servers().count() < text.split(['\r', '\n']).count());
        assert!(table.servers().all(|s| s.name.len() <= text.len()));
    }
    if let Some(offers) = Offers::read(text) {
        assert!(Offers::read(&offers.write()).is_some());
    }
});
