//! The stored history of this node: its events, the failures of its proxies, and which groups had a
//! lease.

use std::path::Path;
use std::sync::Arc;

use crate::core::model::event::{ProxyFailures, Resume};
use crate::core::model::leased::Leased;
use crate::core::model::message;
use crate::core::model::status::Condition;
use crate::io::state::events::Record;
use crate::io::state::failures::{FailureFile, Moment};
use crate::io::state::history::{self, History};
use crate::io::state::{durable, stored};
use crate::io::system::clock;

use super::decisions::utc;
use super::state_dir::LEASED;
use super::store::Store;

/// Events that may wait for the disk.
const WAITING: usize = 1024;

pub(crate) struct HistoryFiles {
    pub(crate) events: Arc<Store<Record>>,
    failures: Arc<Store<(Moment, Vec<ProxyFailures>)>>,
    leased: Arc<Store<Leased>>,
    /// Identifies the boot of the host.
    boot: String,
}

fn now(boot: &str) -> Moment {
    Moment { boot: clock::now(), utc: utc(), id: boot.to_owned() }
}

impl HistoryFiles {
    /// Opens the files in the state directory, and adds to `resume` what the core needs of them.
    /// Returns the events as well, oldest first.
    pub(crate) fn open(dir: &Path, resume: &mut Resume) -> (Self, Vec<Record>) {
        let (mut file, past) = History::open_events(dir);
        resume.moves = history::last_moves(&past);
        let events = Store::appending("events", WAITING, move |all| file.add_all(all));
        let (file, boot) = (FailureFile::new(dir), clock::boot_id().unwrap_or_default());
        resume.failures = file.read(&now(&boot));
        let write = move |(at, all): &(Moment, Vec<ProxyFailures>)| file.write(at, all);
        let failures = Store::latest("the failures of proxies", write);
        let path = LEASED.path(dir);
        resume.leased = stored::read(&path).unwrap_or_default();
        let write = move |groups: &Leased| {
            LEASED.protect(&path)?;
            durable::replace_json(&path, [groups])
        };
        let leased = Store::latest("which groups have a lease", write);
        (Self { events, failures, leased, boot }, past)
    }

    pub(crate) fn save_leased(&self, groups: Leased) {
        self.leased.save(groups);
    }

    pub(crate) fn save_failures(&self, all: Vec<ProxyFailures>) {
        self.failures.save((now(&self.boot), all));
    }

    pub(crate) fn conditions(&self) -> impl Iterator<Item = Condition> {
        let failures = self
            .failures
            .trouble()
            .map(|(why, since)| Condition::new(since, message::Disk::ProxyFailures(&why)));
        let events = self
            .events
            .trouble()
            .map(|(why, since)| Condition::new(since, message::Disk::Events(&why)));
        failures.into_iter().chain(events)
    }
}
