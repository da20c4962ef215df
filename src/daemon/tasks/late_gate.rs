//! Opens the kernel's gate and the file of the votes, if that failed at the start.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use vipd_data::event::Event;
use vipd_formats::backoff::Backoff;
use vipd_formats::types::GateId;

use crate::daemon::kernel::gatekeeper;
use crate::daemon::mailbox::messages::Input;
use crate::daemon::state::files::NodeFiles;
use crate::daemon::state::vote_file::VoteFile;

use super::reload::Reloader;
use super::shared::Shared;

/// The first and the longest pause between attempts to open the kernel's gate.
const GATE_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));

/// Opens the file for this node's votes again after a failure. Votes are bound to the kernel's
/// gate, so without one this waits for it first.
pub(crate) async fn retry(shared: Arc<Shared>, files: Arc<NodeFiles>, reloader: Arc<Reloader>) {
    if files.votes.get().is_none() {
        let gate = wait_for_gate(&shared).await;
        let _one = reloader.reloading.lock().await;
        let file = files.votes.get_or_init(|| VoteFile::new(shared.options.vote_path(), gate.0));
        let config = shared.config();
        if config.has_channel()
            && let Some(votes) = file.renew(&config)
        {
            shared.inbox.send(Input::VoteStore(votes)).await;
        }
    }
    if let Some(file) = files.votes.get() {
        file.retry(&shared.inbox).await;
    }
}

/// Opens the kernel's gate, which was missing at the start, as soon as that is possible.
async fn wait_for_gate(shared: &Shared) -> GateId {
    let mut pause = Duration::ZERO;
    let mut last = None;
    loop {
        pause = GATE_PAUSES.after(pause);
        tokio::time::sleep(pause).await;

        let dir = shared.options.gate_dir.clone();
        let opened = tokio::task::spawn_blocking(move || gatekeeper::open_closed(&dir)).await;
        match opened {
            Ok(Ok(gate)) => {
                let (id, (to, taken)) = (gate.id, oneshot::channel());
                shared.inbox.send(Input::Gate(Box::new(gate), to)).await;
                if taken.await.is_ok() {
                    return id;
                }
            }
            Ok(Err(error)) => {
                // Each attempt may find other numbers, which are no news.
                let kind = Some(std::mem::discriminant(&error));
                if std::mem::replace(&mut last, kind) != kind {
                    let why = gatekeeper::missing(&error);
                    shared.inbox.report(Event::Gate(Err(why))).await;
                }
            }
            Err(_) => {}
        }
    }
}
