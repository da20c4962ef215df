//! The parameters of the requests, as the client writes them and the server reads them.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use vipd_formats::types::Instant;

use super::FenceOrder;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReloadQuery {
    #[serde(default)]
    pub(super) force: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MoveQuery {
    pub(super) group: String,
    pub(super) node: String,
    /// Seconds.
    pub(super) graceful: Option<u32>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DrillQuery {
    pub(super) group: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ConnectionsQuery {
    pub(super) group: String,
    pub(super) before: Option<Instant>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FenceQuery {
    pub(super) node: String,
    pub(super) order: FenceOrder,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HookQuery {
    pub(super) name: String,
    pub(super) group: Option<String>,
    pub(super) state: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct InviteQuery {
    pub(super) name: String,
    pub(super) address: IpAddr,
    pub(super) replaces: Option<String>,
    #[serde(default)]
    pub(super) keys: String,
    pub(super) by: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EventsQuery {
    pub(super) after: Option<u64>,
    pub(super) limit: Option<usize>,
    /// Seconds.
    pub(super) wait: Option<u32>,
    pub(super) group: Option<String>,
}
