//! `GET /v1/connections`: counts the TCP connections to a group, and those that are left of an
//! earlier count. PURE.

use serde::{Deserialize, Serialize};
use vipd_formats::types::Instant;

/// The connections to a group, as known to the node that answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Connections {
    /// The group.
    pub group: String,
    /// Its holder.
    pub node: String,
    /// Boot-clock time of this answer, in nanoseconds. A later request can pass it as `before`.
    pub now: Instant,
    /// Connections that this node knows individually.
    pub known: usize,
    /// Those of them that existed at `before`; all if the request had no `before`.
    pub older: usize,
    /// Further connections, of which the holder told only the number.
    pub left_out: usize,
}

impl Connections {
    /// The connections to wait for: all that may have existed at `before`.
    pub const fn left(&self) -> usize {
        self.older + self.left_out
    }
}
