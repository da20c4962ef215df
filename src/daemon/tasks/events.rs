//! Records the events of a node: in the log, in the histories on disk, and for the hooks and metrics.

use std::sync::Arc;

use jiff::Timestamp;
use vipd_data::status::Note;
use vipd_linux::lock;
use vipd_linux::state::events::{EventLog, Limiter, Record};

use crate::api::web::metrics::Takeovers;
use crate::daemon::state::files::NodeFiles;

use super::hooks::Hooks;

pub(crate) struct Events {
    node: String,
    pub(crate) log: Arc<EventLog>,
    pub(crate) hooks: Hooks,
    pub(crate) takeovers: Arc<Takeovers>,
    files: Arc<NodeFiles>,
    /// Limits events that packets of other hosts cause.
    limiter: std::sync::Mutex<Limiter>,
}

impl Events {
    /// Goes on after the events of the `past`.
    pub(crate) fn new(node: &str, files: Arc<NodeFiles>, past: Vec<Record>) -> Self {
        let log = Arc::new(EventLog::resume(node, Timestamp::now(), past));
        let (hooks, takeovers) = (Hooks::new(Arc::clone(&log), node), Arc::default());
        Self {
            node: node.to_owned(),
            log,
            hooks,
            takeovers,
            files,
            limiter: std::sync::Mutex::default(),
        }
    }

    pub(crate) fn note(&self, note: Note) {
        let Some(note) = lock(&self.limiter).pass(note) else { return };
        self.hooks.queue_event(&note);
        if let (Some(group), Some(moved)) = (&note.group, &note.moved)
            && moved.to == self.node
        {
            self.takeovers.add(group, moved);
        }
        let wall = Timestamp::now();
        let id = self.log.append(wall, note.clone());
        self.files.history.add(Record { id, wall, node: self.node.clone(), note });
    }
}
