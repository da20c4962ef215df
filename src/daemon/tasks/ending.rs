//! Signals, and the ways in which a run ends: a stop, a restart, and a shutdown of the host.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use vipd_data::event::Event;
use vipd_data::event::decisions::About;
use vipd_linux::net::sockdiag;
use vipd_linux::system::notify;
use vipd_operations::requests::decisions::groups_left_unserved;

use crate::daemon::mailbox::inbox::Inbox;
use crate::daemon::state::files::NodeFiles;
use crate::setup::load::load;
use crate::setup::startup::{SignalRequest, Signals};
use crate::setup::waiting::{RELOAD, blocking};

use super::host_shutdown::HostShutdown;
use super::reload::{Caller, Reloader};
use super::shared::Shared;

/// How long a stop may be put off to find the groups without a successor, and to reset their clients.
const STATUS_LIMIT: Duration = Duration::from_millis(250);
const RESET_LIMIT: Duration = Duration::from_secs(5);

/// It never ends.
pub(crate) async fn handle_signals(
    shared: Arc<Shared>,
    files: Arc<NodeFiles>,
    reloader: Arc<Reloader>,
    mut signals: Signals,
) {
    loop {
        match signals.next().await {
            SignalRequest::Stop(signal) => {
                reset_clients_without_successor(&shared).await;
                stop(&shared.inbox, signal);
            }
            SignalRequest::Leave(signal) => leave(&shared, &files, signal).await,
            SignalRequest::Reload => {
                // Do not wait here: the disk may not answer. The log shows the outcome.
                let reloader = Arc::clone(&reloader);
                drop(tokio::spawn(async move { reloader.reload(Caller::Operator).await }));
            }
        }
    }
}

/// Gives up every address, and ends.
pub(crate) fn stop(inbox: &Inbox, signal: &str) {
    tracing::info!(
        signal,
        "vipd is stopping and gives up its addresses. Another host takes over if it can"
    );
    notify::stopping("giving up every address");
    tell_core(inbox, Event::Stop);
}

/// Gives up every address when a shutdown of this host is announced, before systemd stops the
/// proxies.
pub(crate) async fn stop_before_host(
    shared: Arc<Shared>,
    by_unit: Arc<Notify>,
    announced: oneshot::Sender<HostShutdown>,
) {
    let Some(shutdown) = HostShutdown::announced(&by_unit).await else { return };
    // The service waits for it until this task is aborted.
    let _ = announced.send(shutdown);
    tracing::info!(
        "this host is shutting down, so vipd gives up its addresses before the proxy stops. \
         Another host takes over if it can"
    );
    reset_clients_without_successor(&shared).await;
    tell_core(&shared.inbox, Event::Shutdown);
}

/// The next holder resets the clients of this one. If there is none, this host must do it while its
/// gate is still open.
async fn reset_clients_without_successor(shared: &Shared) {
    let Ok(Ok(status)) = tokio::time::timeout(STATUS_LIMIT, shared.inbox.status()).await else {
        return;
    };
    let unserved = groups_left_unserved(&status, &About::standby(&status.node));
    let config = shared.config();
    let groups = config.groups.iter().filter(|group| unserved.contains(&group.name));
    let addresses: Vec<_> = groups.flat_map(|group| &group.addresses).map(|a| a.ip).collect();

    if !addresses.is_empty() {
        // The stop closes the connections once more, and reports a failure.
        let _ =
            tokio::task::spawn_blocking(move || sockdiag::end_connections(&addresses, RESET_LIMIT))
                .await;
    }
}

/// Ends so that the next run can continue. It must start before the lease runs out.
async fn leave(shared: &Shared, files: &NodeFiles, why: &str) {
    if let Some(trouble) = start_problem(shared, files).await {
        tracing::warn!(
            "vipd gives up its addresses instead of keeping them during the restart, because \
             it could not continue afterwards: {trouble}. Another host takes over if it can. \
             Run `vipctl check` before you start vipd"
        );
        return stop(&shared.inbox, why);
    }
    tracing::info!(
        why,
        "vipd ends for a restart. It keeps its addresses in place where it can, so that \
         clients are still served"
    );
    tell_core(&shared.inbox, Event::Restart);
    notify::stopping("restarting");
}

/// Why the next run would not start, or not keep the watchdog alive that this run leaves armed.
async fn start_problem(shared: &Shared, files: &NodeFiles) -> Option<String> {
    if files.membership.is_disk_hung() {
        return Some("the disk does not answer".to_owned());
    }
    let armed = shared.config().watchdog.clone().map(|watchdog| watchdog.device);
    let options = shared.options.clone();
    match blocking(RELOAD, move || load(&options)).await {
        Ok(Ok(next)) => {
            let next = next.config.watchdog.as_ref().map(|watchdog| &watchdog.device);
            (armed.is_some() && armed.as_ref() != next)
                .then(|| "the configuration names another watchdog, or none".to_owned())
        }
        Ok(Err(error)) => Some(error.to_string()),
        Err(error) => Some(error.to_string()),
    }
}

fn tell_core(inbox: &Inbox, end: Event<'static>) {
    if inbox.try_report(end).is_err() {
        tracing::error!(
            "vipd cannot stop, because its core thread hangs. Its addresses may stay on this host. \
             If it does not end, kill it and run `vipd --cleanup`"
        );
    }
}
