//! Limits on speed and processor time. They hold only on an idle machine, so only
//! `make bench-limits` enforces them.

const TIMED_TESTS: &str = include_str!("../../suites/timed.txt");

/// Like `assert!`, for a condition that a busy machine can break although vipd works.
#[macro_export]
macro_rules! assert_fast {
    ($($assertion:tt)+) => {
        if $crate::speed::is_enforced() {
            assert!($($assertion)+);
        }
    };
}

/// Whether this run enforces the limits.
///
/// # Panics
/// If the calling test is not in the timed suite, because no run would enforce its limit.
pub fn is_enforced() -> bool {
    // The thread of a test has its name. Threads that it starts have none.
    if let Some(test) = std::thread::current().name().filter(|name| name.contains("::")) {
        let is_listed = TIMED_TESTS.lines().any(|line| !line.is_empty() && test.starts_with(line));
        assert!(is_listed, "add {test} to netns-tests/suites/timed.txt");
    }

    std::env::var_os("VIPD_TIMED").is_some()
}
