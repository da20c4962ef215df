//! Reads any text as HAProxy's list of servers, and as what another host offers.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::wire::haproxy::Table;
use vipd_formats::wire::offer::Offers;
use vipd_formats::wire::server_states::{ServerStates, state_file};

fuzz_target!(|text: &str| {
    if let Ok(table) = Table::read(text) {
        assert!(table.servers().count() < text.split(['\r', '\n']).count());
        assert!(table.servers().all(|s| s.name.len() <= text.len()));
    }
    let states = ServerStates::read(text);
    assert!(states.origin("b/s", &states).is_none() || text.contains('s'));
    assert!(state_file(text).is_none() || text.contains("server-state-file"));
    if let Some(offers) = Offers::read(text) {
        assert!(Offers::read(&offers.write()).is_some());
    }
});
