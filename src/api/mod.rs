//! HTTP+JSON over the unix socket: status, events, commands. See `docs/reference/api.md`.

pub mod access;
pub mod audit;
pub mod client;
pub mod connections;
pub mod draining;
pub mod manual;
pub mod output;
mod query;
mod route;
pub mod server;
pub(crate) mod view;
pub mod web;

use std::future::Future;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::status::{HookCall, Status};
use vipd_formats::config::edit::Edit;
use vipd_formats::types::Instant;
use vipd_linux::state::events::{EventLog, Record};

/// How long a request for events may wait.
pub(crate) const LONGEST_WAIT: Duration = Duration::from_secs(30);

/// What the API needs from the daemon. The provided methods are those of a witness, which refuses.
pub trait Backend: Send + Sync + 'static {
    /// The core's snapshot of everything it knows. The implementation limits the wait.
    fn status(&self) -> impl Future<Output = Result<Status, Unavailable>> + Send;

    /// Reloads the configuration and applies the changes if the file is valid. With `force`, also
    /// if another node may then serve the same addresses for a while.
    fn reload(&self, force: bool)
    -> impl Future<Output = Result<ReloadReport, ReloadError>> + Send;

    /// Moves a group to a node. Answers when the node holds it, or when the move has failed.
    fn hand_over(
        &self,
        _group: String,
        _node: String,
    ) -> impl Future<Output = Result<MoveReport, ReloadError>> + Send {
        std::future::ready(only_nodes())
    }

    /// Prepares the drains of the command that follows: for so many seconds, or as the file says.
    fn prepare_drains(
        &self,
        _departure: Departure,
        seconds: Option<u32>,
    ) -> impl Future<Output = Result<(), ReloadError>> + Send {
        std::future::ready(if seconds.is_some() { only_nodes() } else { Ok(()) })
    }

    /// The host shuts down, so vipd drains and stops.
    fn begin_shutdown(&self) -> impl Future<Output = Result<ShutdownReport, ReloadError>> + Send {
        std::future::ready(only_nodes())
    }

    /// Silences the holder of a group as if it had lost its power. Returns the holder's name.
    fn drill(&self, _group: String) -> impl Future<Output = Result<String, ReloadError>> + Send {
        std::future::ready(only_nodes())
    }

    /// Passes on an operator's order about the fencing of a node; refuses an impossible one.
    fn fence(
        &self,
        _node: String,
        _order: FenceOrder,
    ) -> impl Future<Output = Result<(), ReloadError>> + Send {
        std::future::ready(only_nodes())
    }

    /// Counts the connections to a group, and those of them that existed at `before`.
    fn connections(
        &self,
        _group: String,
        _before: Option<Instant>,
    ) -> impl Future<Output = Result<Connections, ReloadError>> + Send {
        std::future::ready(only_nodes())
    }

    /// Makes or ends an operator's decision. Answers when it is in force.
    fn decide(
        &self,
        _asked: DecisionRequest,
    ) -> impl Future<Output = Result<DecisionReport, ReloadError>> + Send {
        std::future::ready(only_nodes())
    }

    /// All events about fencing, oldest first, also those of earlier runs.
    fn fence_history(&self) -> Vec<Record> {
        Vec::new()
    }

    /// Calls a hook as if `group` became `state`.
    fn hook(
        &self,
        _name: String,
        _group: Option<String>,
        _state: String,
    ) -> impl Future<Output = Result<HookReport, ReloadError>> + Send {
        std::future::ready(only_nodes())
    }

    /// Which host has which configuration file.
    fn files(&self) -> impl Future<Output = Result<Vec<FileOfHost>, ReloadError>> + Send {
        std::future::ready(only_nodes())
    }

    /// The files that vipd has replaced on this host, the latest first.
    fn replaced_files(&self) -> impl Future<Output = Result<Vec<EarlierFile>, ReloadError>> + Send {
        std::future::ready(only_nodes())
    }

    /// Lets all hosts store and load a configuration file, or only says what that would change.
    fn apply(
        &self,
        _asked: ApplyRequest,
        _file: String,
    ) -> impl Future<Output = Result<ApplyReport, ReloadError>> + Send {
        std::future::ready(only_nodes())
    }

    /// Makes a token with which a new host joins the cluster.
    ///
    /// # Errors
    /// The file cannot have the new host, or the cluster has no secret.
    fn invite(
        &self,
        _edit: Edit,
        _by: Option<String>,
    ) -> impl Future<Output = Result<Invitation, ReloadError>> + Send {
        async { only_nodes() }
    }

    /// The recent events.
    fn events(&self) -> &EventLog;
}

fn only_nodes<T>() -> Result<T, ReloadError> {
    Err(ReloadError::Refused("a witness cannot do this: run the command on a node".to_owned()))
}

pub use connections::Connections;
pub use vipd_operations::requests::decisions::{DecisionReport, DecisionRequest};
pub use vipd_operations::requests::drain::Departure;
pub use vipd_operations::requests::errors::{ReloadError, Unavailable};
pub use vipd_operations::requests::fencing::FenceOrder;
pub use vipd_operations::requests::moving::MoveReport;
pub use vipd_operations::rollout::history::EarlierFile;
pub use vipd_operations::rollout::report::{ApplyReport, ApplyRequest, FileOfHost, Invitation};

/// The answer to the news that the host shuts down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ShutdownReport {
    /// For how long it drains at most.
    pub seconds: u64,
}

/// The result of a hook that an operator called.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct HookReport {
    /// The name of the hook.
    pub name: String,
    /// Its script or its URL.
    pub target: String,
    /// The call.
    pub call: HookCall,
}

/// What a reload changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ReloadReport {
    /// One line for each difference; empty if the file has the same meaning as before.
    pub changes: Vec<String>,
    /// Warnings about the file, as text; empty if there are none.
    pub warnings: String,
}

/// The body of every answer that is not 200.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ErrorBody {
    /// The kind of error, for programs: `unavailable`, `refused`, `bad-request`, `not-found`, ...
    pub error: String,
    /// The explanation for people.
    pub detail: String,
}

/// The answer to `GET /v1/health`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Health {
    /// The daemon's version.
    pub version: String,
    /// The commit from which it was built, as a short hash, or `unknown`.
    #[serde(default)]
    pub commit: Option<String>,
}

/// A condition for tests, about the host `about` unless that is empty.
#[cfg(test)]
pub(crate) fn condition(
    name: &str,
    severity: vipd_data::status::Severity,
    about: &str,
) -> vipd_data::status::Condition {
    let (text, since) = (format!("text of {name} {about}"), Instant::BOOT);
    let about = (!about.is_empty()).then(|| about.to_owned());
    vipd_data::status::Condition {
        name: name.into(),
        severity,
        text,
        since,
        about,
        subject: None,
        groups: Vec::new(),
    }
}
