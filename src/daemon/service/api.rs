//! Answers the requests of the API: each goes to the task that it concerns.

use std::time::Duration;

use vipd_data::event::drain::LONGEST_IN_SHUTDOWN;
use vipd_data::message;
use vipd_data::status::{Condition, Status};
use vipd_formats::config::edit::Edit;
use vipd_formats::types::Instant;
use vipd_linux::state::events::{self, EventLog};
use vipd_operations::hook::State;
use vipd_operations::requests::decisions::{DecisionReport, DecisionRequest};
use vipd_operations::rollout::history::{self, EarlierFile};

use crate::api::{
    ApplyReport, ApplyRequest, Backend, Connections, Departure, FenceOrder, FileOfHost, HookReport,
    Invitation, MoveReport, ReloadError, ReloadReport, ShutdownReport, Unavailable,
};
use crate::daemon::rollout::joining;
use crate::daemon::rollout::node::files_of_hosts;
use crate::daemon::state::replaced_files;
use crate::daemon::tasks::reload::Caller;
use crate::daemon::tasks::{drains, moving};

use super::Service;

impl Service {
    /// The core's status, completed with what the tasks know. It lacks the numbers of connections,
    /// because counting them takes long on a busy host, and no verdict depends on them.
    pub(super) async fn status_for_verdict(&self) -> Result<Status, Unavailable> {
        let mut status = self.shared.inbox.status().await?;
        let (hooks, conditions) = self.shared.events.hooks.status();
        status.hooks = hooks;
        status.conditions.extend(conditions);
        status.conditions.extend(self.files.conditions());
        if let Some((why, since)) = self.listen_error.now() {
            status.conditions.push(Condition::new(since, message::Port::Http(&why)));
        }
        status.conditions.extend(self.rollout.host.conditions());
        status.conditions.extend(self.reloader.conditions(&status));
        status.conditions.extend(self.readiness.conditions());
        self.fencing.complete(&mut status);
        self.checks.complete(&mut status);

        // An earlier reading could lack a route that all hosts have just got, and blame this one.
        self.monitoring.check_default_routes(&self.shared.config());
        self.monitoring.complete(&mut status);
        Ok(status)
    }
}

impl Backend for Service {
    async fn status(&self) -> Result<Status, Unavailable> {
        let mut status = self.status_for_verdict().await?;
        self.clients.complete(&mut status);
        self.shared.freshness.complete(&self.shared.config(), &mut status);
        Ok(status)
    }

    async fn reload(&self, force: bool) -> Result<ReloadReport, ReloadError> {
        self.reloader.reload(if force { Caller::Insisting } else { Caller::Operator }).await
    }

    async fn hand_over(&self, group: String, node: String) -> Result<MoveReport, ReloadError> {
        moving::hand_over(&self.shared.inbox, &group, &node).await
    }

    async fn prepare_drains(
        &self,
        departure: Departure,
        seconds: Option<u32>,
    ) -> Result<(), ReloadError> {
        drains::prepare(&self.shared, &departure, seconds).await
    }

    async fn begin_shutdown(&self) -> Result<ShutdownReport, ReloadError> {
        self.shutdown_ordered.notify_one();

        let mut times: Vec<_> =
            self.shared.config().groups.iter().map(|group| group.graceful).collect();
        // Without any drain, vipd may already be ending.
        if let Ok(status) = self.shared.inbox.status().await {
            let drains = status.groups.iter().filter_map(|group| group.drain.as_ref());
            let own = drains.filter(|drain| drain.node == status.node);
            times.extend(own.map(|drain| Duration::from_secs(drain.seconds_left.into())));
        }

        let longest = times.into_iter().max().unwrap_or_default();
        Ok(ShutdownReport { seconds: longest.min(LONGEST_IN_SHUTDOWN).as_secs() })
    }

    async fn drill(&self, group: String) -> Result<String, ReloadError> {
        moving::drill(&self.shared.inbox, &group).await
    }

    async fn fence(&self, node: String, order: FenceOrder) -> Result<(), ReloadError> {
        self.fencing.order_fence(&node, order).await
    }

    async fn connections(
        &self,
        group: String,
        before: Option<Instant>,
    ) -> Result<Connections, ReloadError> {
        let status = self.shared.inbox.status().await?;
        self.clients.count(&status, &group, before).ok_or_else(|| {
            ReloadError::Refused(format!(
                "this node cannot count the connections to {group:?}: the group is unknown, or its \
                 holder has not reported them. Check `vipctl status`, or move without --drain"
            ))
        })
    }

    async fn decide(&self, asked: DecisionRequest) -> Result<DecisionReport, ReloadError> {
        self.files.decisions.decide(&self.shared.inbox, asked).await
    }

    fn fence_history(&self) -> Vec<events::Record> {
        self.files.history.fencing_events()
    }

    async fn invite(&self, edit: Edit, by: Option<String>) -> Result<Invitation, ReloadError> {
        joining::invite(&self.rollout.host, edit, by).await
    }

    async fn files(&self) -> Result<Vec<FileOfHost>, ReloadError> {
        Ok(files_of_hosts(&self.rollout).await)
    }

    async fn replaced_files(&self) -> Result<Vec<EarlierFile>, ReloadError> {
        let kept = replaced_files::read(&self.shared.options.state_dir).await;
        let kept = kept
            .map_err(|why| ReloadError::Refused(format!("cannot read the earlier files: {why}")))?;

        let in_force = self.shared.in_force();
        let described =
            tokio::task::spawn_blocking(move || history::describe(kept, &in_force.text));
        Ok(described.await.map_err(|_| Unavailable::Stopping)?)
    }

    async fn apply(&self, asked: ApplyRequest, file: String) -> Result<ApplyReport, ReloadError> {
        self.rollout.apply(&asked, file).await
    }

    async fn hook(
        &self,
        name: String,
        group: Option<String>,
        state: String,
    ) -> Result<HookReport, ReloadError> {
        let state = State::of(&state).ok_or_else(|| {
            ReloadError::Refused(format!(
                "a group has no state {state:?}; use active, backup, fault or stop"
            ))
        })?;
        let report = self.shared.events.hooks.test(&name, group.as_deref(), state).await;
        report.map_err(ReloadError::Refused)
    }

    fn events(&self) -> &EventLog {
        &self.shared.events.log
    }
}
