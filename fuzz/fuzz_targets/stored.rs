//! Reads any bytes as each file of the state directory.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd::daemon::state::state_dir::{NODE, WITNESS};
use vipd_linux::state::lease_trace;
use vipd_linux::state::stored::Shape;

fuzz_target!(|bytes: &[u8]| {
    for (file, _) in NODE.iter().chain(WITNESS) {
        let (flaw, rest) = (file.flaw(bytes), file.readable_part(bytes));
        // What a repair leaves needs no further repair.
        assert!(rest.is_empty() || file.flaw(&rest).is_none());
        assert!(flaw.is_some() || file.shape != Shape::Whole || rest == bytes);
    }
    let rest = lease_trace::FILE.readable_part(bytes);
    assert_eq!(lease_trace::parse(&rest).count(), lease_trace::parse(bytes).count());
});
