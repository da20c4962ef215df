//! The stored history of this node: its events, its fencings and what they require of the power of
//! others, the failures of its proxies, and which groups had a lease.

use std::path::Path;
use std::sync::{Arc, Mutex};

use jiff::Timestamp;
use vipd_data::event::leased::Leased;
use vipd_data::event::{NodePower, ProxyFailures, Resume};
use vipd_data::message::{self, Name};
use vipd_data::status::Condition;
use vipd_linux::lock;
use vipd_linux::state::events::Record;
use vipd_linux::state::failures::{FailureFile, Moment};
use vipd_linux::state::history::{self, FENCING_EVENTS, History};
use vipd_linux::state::{durable, power, stored};
use vipd_linux::system::clock;

use super::decisions::utc;
use super::state_dir::LEASED;
use super::store::Store;

/// Events that may wait for the disk.
const WAITING: usize = 1024;

pub(crate) struct HistoryFiles {
    events: Arc<Store<Record>>,
    /// The events about fencing are kept for longer, and apart.
    fencing: Arc<Store<Record>>,
    fencing_events: Mutex<Vec<Record>>,
    power: Arc<Store<Vec<NodePower>>>,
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
        let (mut file, fencing_events) = History::open_fencing(dir);
        let fencing =
            Store::appending("fencing events", FENCING_EVENTS, move |all| file.add_all(all));
        let (dir, fencing_events) = (dir.to_owned(), Mutex::new(fencing_events));
        let write = move |all: &Vec<NodePower>| power::write(&dir, Timestamp::now(), all);
        let power = Store::latest("which hosts must be switched on", write);
        (Self { events, fencing, fencing_events, power, failures, leased, boot }, past)
    }

    pub(crate) fn add(&self, record: Record) {
        let kind = &record.note.kind;
        if kind.is_fencing() || matches!(kind, Name::WatchdogReset | Name::SelfFenced) {
            let mut all = lock(&self.fencing_events);
            all.push(record.clone());
            let excess = all.len().saturating_sub(FENCING_EVENTS);
            all.drain(..excess);
            self.fencing.save(record.clone());
        }
        self.events.save(record);
    }

    /// All events about fencing, oldest first.
    pub(crate) fn fencing_events(&self) -> Vec<Record> {
        lock(&self.fencing_events).clone()
    }

    pub(crate) fn save_power(&self, all: Vec<NodePower>) {
        self.power.save(all);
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
