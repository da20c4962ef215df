//! Takes decisions of operators from the API to the core, and stores them.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use vipd_data::event::decisions::Decision;
use vipd_data::event::{AllDecisions, Resume};
use vipd_data::message;
use vipd_data::status::Condition;
use vipd_formats::config::Config;
use vipd_formats::types::Instant;
use vipd_linux::lock;
use vipd_linux::state::decisions::{self, DecisionFile};
use vipd_linux::system::clock;
use vipd_operations::requests::decisions::{DecisionReport, DecisionRequest, decision_order};

use crate::api::ReloadError;
use crate::daemon::mailbox::inbox::Inbox;
use crate::daemon::mailbox::messages::Input;

use super::state_dir::StateDir;
use super::store::{Saving, Store};

/// How long the API waits for the disk.
const DISK: Duration = Duration::from_secs(2);
/// How often to look whether the other hosts have sent decisions that could not be read.
const AGAIN: Duration = Duration::from_secs(10);

pub(crate) struct DecisionStore {
    /// The decisions, with the time from which their remaining time counts.
    decisions: Arc<Store<(u64, Vec<Decision>)>>,
    latest: Mutex<AllDecisions>,
    /// Why the file could not be read at the start, and when that was; `None` once what is missing
    /// is known again.
    unreadable: Mutex<Option<(String, Instant)>>,
    /// Whether other hosts know the decisions, too.
    has_others: bool,
}

/// Milliseconds since 1970, UTC.
pub(crate) fn utc() -> u64 {
    u64::try_from(Timestamp::now().as_millisecond()).unwrap_or(0)
}

impl DecisionStore {
    /// Opens the store in `dir`, and adds what it has to `resume`.
    pub(crate) fn open(
        dir: &Path,
        state: &StateDir,
        config: &Config,
        resume: &mut Resume,
    ) -> Arc<Self> {
        let file = DecisionFile::new(dir);
        let path = decisions::FILE.path(dir);
        let mut unreadable = state.trouble(&path);
        match file.read(utc()) {
            Ok(all) => resume.decisions = all,
            Err(error) => unreadable = Some(format!("{}: {error}", path.display())),
        }
        let write = move |(at, all): &(u64, Vec<Decision>)| file.write(*at, all);
        Arc::new(Self {
            decisions: Store::latest("the decisions of operators", write),
            latest: Mutex::default(),
            unreadable: Mutex::new(unreadable.map(|why| (why, clock::now()))),
            has_others: config.nodes.len() > 1,
        })
    }

    /// Stores these decisions, or later ones that have arrived before them.
    pub(crate) fn save(&self, decided: AllDecisions) -> Saving {
        let mut latest = lock(&self.latest);
        if decided.number >= latest.number {
            *latest = decided;
        }
        self.decisions.save((utc(), latest.all.clone()))
    }

    /// If the file could not be read, waits until all other hosts have sent their decisions.
    pub(crate) async fn wait_for_unread(self: Arc<Self>, inbox: Inbox) {
        while self.has_others && lock(&self.unreadable).is_some() {
            tokio::time::sleep(AGAIN).await;
            let known = inbox.ask(Input::Decisions).await;
            if known.is_ok_and(|known| known.shared && known.unheard.is_empty()) {
                *lock(&self.unreadable) = None;
            }
        }
    }

    /// Reports that the file cannot be written, or could not be read.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let kept = self
            .decisions
            .trouble()
            .map(|(why, since)| Condition::new(since, message::Disk::Decisions(&why)));
        let read = lock(&self.unreadable)
            .clone()
            .map(|(why, since)| Condition::new(since, message::Disk::DecisionsUnreadable(&why)));
        kept.into_iter().chain(read).collect()
    }

    /// Applies an operator's decision and stores it; the report says if it could not be stored.
    pub(crate) async fn decide(
        &self,
        inbox: &Inbox,
        asked: DecisionRequest,
    ) -> Result<DecisionReport, ReloadError> {
        let status = inbox.status().await?;
        let shared = inbox.ask(Input::Decisions).await?.shared;
        let order = decision_order(&status, shared, &asked, utc()).map_err(ReloadError::Refused)?;
        let Some(order) = order else {
            let mut text = "nothing to change: this is already the case".to_owned();
            // The command may have been meant for another host.
            if let Some(other) = status.decisions.iter().find(|other| other.topic == asked.topic) {
                text = format!("{text}. Did you mean `{}`?", other.ends_with);
            }
            return Ok(DecisionReport { text, shared, unheard: Vec::new(), not_kept: None });
        };
        let words = order.about.describe(order.on);
        let (about, version) = (order.about.clone(), order.at);
        let decided = inbox.ask(|to| Input::Decide(Box::new(order), to)).await?;
        let said = decided.all.iter().find(|d| d.about == about && d.at == version);
        if said.is_none() {
            return Err(ReloadError::Refused(
                "too many standbys, bans and maintenances are in force: end one first. `vipctl \
                 status` lists them"
                    .to_owned(),
            ));
        }
        // The operator has seen what is missing.
        *lock(&self.unreadable) = None;
        let (shared, unheard) = (decided.shared, decided.unheard.clone());
        let not_kept = self.save(decided).within(DISK).await.err();
        Ok(DecisionReport { text: words, shared, unheard, not_kept })
    }
}
