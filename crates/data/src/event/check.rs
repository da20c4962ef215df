//! What the daemon reports of a health check.

use std::sync::Arc;

use vipd_formats::types::Instant;
use vipd_formats::wire::offer::Backends;

use crate::progress::{Replication, Sign};

/// The result of a run, and the verdict that follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct CheckResult {
    /// The name of the check.
    pub name: Box<str>,
    /// When the run began.
    pub began: Instant,
    /// Whether it passed; `None` if it had no result.
    pub passed: Option<bool>,
    /// The verdict after this run; `None` if it is unknown.
    pub verdict: Option<bool>,
    /// The details, as text.
    pub found: Box<str>,
    /// When the first run began, if this one and those before it have timed out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_since: Option<Instant>,
    /// What the check shows about the proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign: Option<Sign>,
    /// What HAProxy offers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backends: Option<Arc<Backends>>,
    /// What Patroni says besides the role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Arc<Replication>>,
}
