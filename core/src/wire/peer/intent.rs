//! What a node tells the others so that the holder can decide on a handover. Releases before 0.4.0
//! skip it.
//!
//! ```text
//! group 8, wants 1
//! ```

use serde::{Deserialize, Serialize};

use super::codec::{Input, Malformed};

/// A node that sends this hands the group over by itself when it is the holder of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Intent {
    /// The hash of the group's name.
    pub group: u64,
    /// Whether this backup of a pair is healthier than the holder, and has confirmed that.
    pub wants: bool,
}

pub(super) fn put(intent: &Intent, out: &mut Vec<u8>) {
    out.extend(intent.group.to_be_bytes());
    out.push(intent.wants.into());
}

pub(super) fn take(input: &mut Input<'_>) -> Result<Intent, Malformed> {
    Ok(Intent { group: input.u64()?, wants: input.flags(1)? != 0 })
}
