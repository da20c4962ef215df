//! Decides from the status whether an operator's request is possible now, and says why not.

pub mod decisions;
pub mod drain;
pub mod errors;
pub mod fencing;
pub mod moving;
pub mod reloading;
