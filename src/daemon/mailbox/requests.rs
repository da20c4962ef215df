//! How the service runtime talks to the core thread, and to threads that wait for a disk.

use std::future::Future;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::sync::oneshot;

use crate::api::{ReloadError, ReloadReport, Unavailable};
use crate::io::system::notify::{self, Watchdog};
use crate::io::system::{clock, wake};
use crate::types::Instant;

use super::messages::Input;

/// How long the core thread may take to answer.
pub(crate) const ANSWER: Duration = Duration::from_secs(1);
/// How long to wait when its mailbox is full.
const FULL: Duration = Duration::from_millis(5);

/// Sends a request and waits for the answer.
pub(crate) async fn ask<T>(
    inbox: &wake::Sender<Input>,
    input: impl FnOnce(oneshot::Sender<T>) -> Input,
) -> Result<T, Unavailable> {
    let (to, answer) = oneshot::channel();
    inbox.try_send(input(to)).map_err(|_| Unavailable::Late(ANSWER))?;
    match tokio::time::timeout(ANSWER, answer).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(_)) => Err(Unavailable::Stopping),
        Err(_) => Err(Unavailable::Late(ANSWER)),
    }
}

/// Sends an input that must not be lost: waits while the mailbox is full.
pub(crate) async fn send(inbox: &wake::Sender<Input>, mut input: Input) {
    while let Err(wake::Full(back)) = inbox.try_send(input) {
        input = back;
        tokio::time::sleep(FULL).await;
    }
}

/// Asks whether all these core threads are alive; returns when the first of them answered.
pub(crate) async fn ping(inboxes: &[wake::Sender<Input>]) -> Option<Instant> {
    let answers = try_join_all(inboxes.iter().map(|inbox| ask(inbox, Input::Ping))).await;
    answers.ok()?.into_iter().min()
}

/// Reports to systemd's watchdog, but only while all these core threads answer.
pub(crate) async fn notify_watchdog(inboxes: Vec<wake::Sender<Input>>) {
    let Some(watchdog) = Watchdog::from_env() else { return };
    let mut interval = tokio::time::interval(watchdog.period());
    loop {
        interval.tick().await;
        if let Some(answered) = ping(&inboxes).await {
            watchdog.ping(answered, clock::now());
        }
    }
}

/// Runs a reload and tells systemd and the log how it went. `state` is what the daemon does now.
pub(crate) async fn reload(
    state: &str,
    work: impl Future<Output = Result<ReloadReport, ReloadError>>,
) -> Result<ReloadReport, ReloadError> {
    notify::reloading();
    let result = work.await;
    match &result {
        Ok(report) if report.changes.is_empty() => {
            tracing::info!("configuration reloaded: nothing changed");
        }
        Ok(report) => tracing::info!(changes = report.changes.join("; "), "configuration reloaded"),
        Err(error) => tracing::error!(
            "reload refused, so the previous configuration stays in force. Correct this, and run \
             `vipctl reload`: {error}"
        ),
    }
    let refused = if result.is_ok() { "" } else { "; last reload refused" };
    notify::ready(&format!("{state}{refused}"));
    result
}
