//! The file that keeps a voter's votes for the next run. If it cannot be written, the voter goes on
//! without it, and the service runtime tries again.

use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use vipd_data::message::{self, Words};
use vipd_data::status::Condition;
use vipd_formats::backoff::Backoff;
use vipd_formats::config::Config;
use vipd_formats::types::Instant;
use vipd_linux::state::vote_store::{self, Origin, VoteStore, Votes};
use vipd_linux::system::clock;

use crate::daemon::mailbox::inbox::Inbox;
use crate::daemon::mailbox::messages::Input;

/// The first and the longest pause between attempts.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));

/// The path of the file, and why it could not be written.
pub(crate) struct VoteFile {
    path: PathBuf,
    /// Identifies the boot of the host, to which votes are bound.
    boot: u128,
    state: Mutex<State>,
    failed: Notify,
}

#[derive(Default)]
struct State {
    /// A hash of the voters in the file.
    voters: u64,
    /// The number of addresses in the file.
    addresses: usize,
    trouble: Option<(String, Instant)>,
}

impl State {
    fn configure(&mut self, config: &Config) {
        self.voters = config.voters_hash();
        self.addresses = config.groups.iter().map(|group| group.addresses.len()).sum();
    }
}

impl VoteFile {
    /// A file that is not opened yet.
    pub(crate) fn new(path: PathBuf, boot: u128) -> Self {
        Self { path, boot, state: Mutex::default(), failed: Notify::new() }
    }

    /// Reads the votes of the previous run, and opens a file for those of this run.
    ///
    /// # Errors
    /// An old file can be neither replaced nor removed, and the next run would believe its votes.
    /// This run must not vote.
    pub(crate) fn resume(
        path: PathBuf,
        boot: u128,
        config: &Config,
    ) -> io::Result<(Self, Option<VoteStore>, Option<Votes>)> {
        let file = Self::new(path, boot);
        file.state().configure(config);
        if !config.has_channel() {
            // After a reload there may be votes.
            vote_store::discard(&file.path)?;
            return Ok((file, None, None));
        }
        let addresses = file.state().addresses;
        let (vote_store, votes) = VoteStore::resume(&file.path, file.origin(), addresses)?;
        let vote_store = file.record_outcome(vote_store);
        Ok((file, vote_store, votes))
    }

    /// Opens a new file, with room for more lists. It replaces the file before when it is
    /// published.
    pub(crate) fn renew(&self, config: &Config) -> Option<VoteStore> {
        self.state().configure(config);
        self.open()
    }

    fn open(&self) -> Option<VoteStore> {
        let addresses = self.state().addresses;
        self.record_outcome(VoteStore::open(&self.path, self.origin(), addresses))
    }

    fn origin(&self) -> Origin {
        Origin { boot: self.boot, voters: self.state().voters }
    }

    fn record_outcome(&self, opened: io::Result<VoteStore>) -> Option<VoteStore> {
        let mut state = self.state();
        match opened {
            Ok(vote_store) => {
                state.trouble = None;
                Some(vote_store)
            }
            Err(error) => {
                let why = format!("{}: {error}", self.path.display());
                if state.trouble.is_none() {
                    tracing::warn!("{}", Words::from(message::Disk::Votes(&why)).text());
                }
                let since = state.trouble.as_ref().map_or_else(clock::now, |(_, since)| *since);
                state.trouble = Some((why, since));
                self.failed.notify_one();
                None
            }
        }
    }

    /// Tries again after each failure, without end. The core thread gets the new file.
    pub(crate) async fn retry(&self, inbox: &Inbox) {
        loop {
            self.failed.notified().await;
            for pause in PAUSES.pauses() {
                tokio::time::sleep(pause).await;
                if self.state().trouble.is_none() {
                    break;
                }
                if let Some(vote_store) = self.open() {
                    inbox.send(Input::VoteStore(vote_store)).await;
                    break;
                }
            }
        }
    }

    pub(crate) fn condition(&self) -> Option<Condition> {
        let state = self.state();
        let (why, since) = state.trouble.as_ref()?;
        Some(Condition::new(*since, message::Disk::Votes(why)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
