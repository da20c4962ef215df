//! All files that a node keeps up to date while it runs.

use std::sync::{Arc, OnceLock};

use vipd_data::status::Condition;

use crate::daemon::mailbox::inbox::Inbox;
use crate::setup::instance::Instance;

use super::decisions::DecisionStore;
use super::history_files::HistoryFiles;
use super::membership_file::MembershipFile;
use super::state_dir::StateDir;
use super::vote_file::VoteFile;

pub(crate) struct NodeFiles {
    pub(crate) instance: Instance,
    pub(crate) dir: Arc<StateDir>,
    pub(crate) membership: Arc<MembershipFile>,
    /// Empty while there is no gate, to which votes are bound.
    pub(crate) votes: OnceLock<VoteFile>,
    pub(crate) decisions: Arc<DecisionStore>,
    pub(crate) history: HistoryFiles,
}

impl NodeFiles {
    /// Tests the disk, and waits for what could not be read. It never ends.
    pub(crate) async fn watch(self: Arc<Self>, inbox: Inbox) {
        let unread = Arc::clone(&self.decisions).wait_for_unread(inbox);
        tokio::join!(self.membership.watch_disk(), self.dir.watch(), unread);
    }

    /// The files that cannot be read or written.
    pub(crate) fn conditions(&self) -> impl Iterator<Item = Condition> {
        let all = self.decisions.conditions().into_iter().chain(self.membership.conditions());
        let all = all.chain(self.dir.conditions()).chain(self.history.conditions());
        all.chain(self.votes.get().and_then(VoteFile::condition))
    }
}
