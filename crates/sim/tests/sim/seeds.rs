//! Which seeds a search plays, by the variables of the environment.

use std::ops::Range;
use std::time::Instant;

pub(crate) fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The number in `VIPD_SEEDS`, with which `make sim` asks for long searches.
pub(crate) fn long_search() -> Option<u64> {
    number("VIPD_SEEDS")
}

/// The seeds of a search: `many` in a long one, the `usual` ones with `VIPD_SEEDS=full`, and
/// otherwise a fifth of those. `SIM_SEED` selects one seed, and `SIM_COUNT` their number.
pub(crate) fn selected(usual: u64, many: u64) -> Range<u64> {
    if let Some(seed) = number("SIM_SEED") {
        return seed..seed + 1;
    }

    let count = match std::env::var("VIPD_SEEDS").as_deref() {
        Ok("full") => usual,
        _ if long_search().is_some() => many,
        _ => usual.div_ceil(5),
    };
    0..number("SIM_COUNT").unwrap_or(count)
}

#[allow(clippy::disallowed_methods, reason = "the speed of this machine is not part of the test")]
pub(crate) fn clock() -> Instant {
    Instant::now()
}

#[allow(clippy::print_stdout, reason = "a search reports what it has played")]
pub(crate) fn print_line(line: &str) {
    println!("{line}");
}
