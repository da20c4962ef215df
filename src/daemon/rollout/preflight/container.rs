//! Tests whether the engine gives the container what the daemon needs.

use rustix::thread::{CapabilitySet, capability_is_in_bounding_set};

use crate::io::system::image;

use super::{Diagnosis, Verdict};

/// A result if the container lacks `CAP_BPF`. A trial of the gate does not always show that: it also
/// succeeds with `CAP_SYS_ADMIN`, which the daemon gives up.
pub(super) fn missing_capability(verdict: Verdict, effect: &str) -> Option<Diagnosis> {
    if !image::is_inside() || capability_is_in_bounding_set(CapabilitySet::BPF) != Ok(false) {
        return None;
    }
    let text = format!("{effect}: this container lacks the capability BPF");
    Some(Diagnosis::new("kernel", verdict, text).fix(
        "add that capability; SYS_ADMIN does not replace it. Docker 20.10 does not know it, so \
         upgrade Docker or install vipd's package",
    ))
}
