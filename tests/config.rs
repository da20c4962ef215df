//! The configuration file: valid files have the right values, mistakes are explained.
//!
//! `tests/config/*.toml` are broken or dubious files. The `.txt` file beside each has the expected
//! diagnostics. `VIPD_BLESS=1 cargo test --test parts config::` writes them again: read the
//! difference.

pub(crate) mod checks;
mod fence;
pub(crate) mod files;
mod lease;
mod properties;
mod values;
