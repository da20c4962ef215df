//! Stores who votes, and to which node this node's vote is lent. Also tests the disk, so that a
//! full or hung one is known before vipd needs it.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use vipd_data::event::{Action, Event};
use vipd_data::message::{self, Words};
use vipd_data::status::Condition;
use vipd_data::votes::stored::StoredRecord;
use vipd_linux::lock;
use vipd_linux::state::membership::{Membership, MembershipRecord};

use crate::daemon::mailbox::inbox::Inbox;
use crate::setup::options::{StartError, io_error};

use super::store::{Saving, Store};

/// The pause between two tests of the disk.
const TEST_INTERVAL: Duration = Duration::from_secs(10);
/// How long a stop waits until the loan of this node's vote is stored.
const LOAN: Duration = Duration::from_secs(1);

/// Without this file, this host is a new voter at the next start.
pub(crate) struct MembershipFile {
    file: MembershipRecord,
    latest: Mutex<Membership>,
    store: Arc<Store<Membership>>,
    /// The number of the record that is being stored; zero if there is none.
    storing: AtomicU64,
    /// Keeps room on the disk for the next loan.
    reserve: Arc<Store<()>>,
    remount: Arc<Remount>,
}

/// The sandbox of the service keeps a directory read-only or missing after its repair, until
/// `vipd-remount.service` mounts it again.
struct Remount {
    /// `vipd-remount@.path` watches this file.
    request: PathBuf,
    is_needed: AtomicBool,
}

impl Remount {
    fn notice(&self, error: &io::Error) {
        if matches!(error.kind(), ErrorKind::ReadOnlyFilesystem | ErrorKind::NotFound) {
            self.is_needed.store(true, Ordering::Relaxed);
        }
    }

    fn request_if_needed(&self) {
        if self.is_needed.swap(false, Ordering::Relaxed) {
            // The next test of the disk tries again.
            let _ = std::fs::File::create(&self.request);
        }
    }
}

impl MembershipFile {
    /// Opens the file in the state directory `dir`; returns its content as well. `outdated` is a path
    /// in the runtime directory: see [`MembershipRecord::store_next`].
    pub(crate) fn open(
        dir: &Path,
        cache_dir: Option<&Path>,
        outdated: PathBuf,
    ) -> Result<(Arc<Self>, Membership), StartError> {
        let file = MembershipRecord::open(dir, cache_dir)
            .map_err(|source| StartError::State { path: dir.to_owned(), source })?;
        let membership = if outdated.exists() { Membership::new_voter() } else { file.read() };
        let membership = membership.map_err(io_error("random bits"))?;
        let request = outdated.with_file_name("remount");
        let remount = Arc::new(Remount { request, is_needed: AtomicBool::new(false) });
        let (target, errors, mut stored) = (file.clone(), Arc::clone(&remount), membership.clone());
        let store = Store::latest("which hosts vote", move |new: &Membership| {
            target.store_next(&stored, new, &outdated).inspect_err(|e| errors.notice(e))?;
            stored.clone_from(new);
            Ok(())
        });
        let (target, errors) = (file.clone(), Arc::clone(&remount));
        let reserve = Store::latest("a test file in the state directory", move |()| {
            target.keep_reserve().inspect_err(|e| errors.notice(e))
        });
        let (latest, storing) = (Mutex::new(membership.clone()), AtomicU64::new(0));
        Ok((Arc::new(Self { file, latest, store, storing, reserve, remount }), membership))
    }

    fn change(&self, edit: impl FnOnce(&mut Membership)) -> Saving {
        let mut latest = lock(&self.latest);
        edit(&mut latest);
        self.store.save(latest.clone())
    }

    /// Tests the disk regularly. A file that another program has removed or replaced is written
    /// again. It never ends.
    pub(crate) async fn watch_disk(&self) {
        loop {
            let mut test = std::pin::pin!(self.reserve.save(()).result());
            let works = if let Ok(result) = tokio::time::timeout(TEST_INTERVAL, &mut test).await {
                result.is_ok()
            } else {
                tracing::warn!("{}", Words::from(message::Disk::Hung(self.file.dir())).text());
                test.await.is_ok()
            };
            let remount = Arc::clone(&self.remount);
            drop(tokio::task::spawn_blocking(move || remount.request_if_needed()));
            let StoredRecord { disk, record, .. } = lock(&self.latest).record.clone();
            if works && record.is_some() {
                let file = self.file.clone();
                if let Ok(false) = tokio::task::spawn_blocking(move || file.verify(disk)).await {
                    self.change(|_| {});
                }
            }
            tokio::time::sleep(TEST_INTERVAL).await;
        }
    }

    /// Whether another vipd could not start on this host, because the disk does not answer.
    pub(crate) fn is_disk_hung(&self) -> bool {
        self.reserve.hung_since().is_some()
    }

    /// Carries out [`Action::SaveRecord`] or [`Action::SaveLoan`].
    pub(crate) fn save(self: &Arc<Self>, action: Action, inbox: &Inbox) {
        if let Action::SaveRecord { number, state } = action {
            self.store(number, *state, inbox);
        } else if let Action::SaveLoan(Some(to)) = action {
            self.lend(to, inbox);
        } else if action == Action::SaveLoan(None) {
            self.end_loan();
        }
    }

    /// Stores who votes, and tells the core thread whether it is on the disk.
    fn store(self: &Arc<Self>, number: u64, record: StoredRecord, inbox: &Inbox) {
        // The core repeats its order until it has the answer.
        if self.storing.swap(number, Ordering::Relaxed) == number {
            return;
        }
        let saving = self.change(|latest| latest.record = record);
        let (this, inbox) = (Arc::clone(self), inbox.clone());
        tokio::spawn(async move {
            let is_saved = saving.result().await.is_ok();
            let _ = this.storing.compare_exchange(number, 0, Ordering::Relaxed, Ordering::Relaxed);
            inbox.report(Event::RecordSaved(number, is_saved)).await;
        });
    }

    /// Stores that this node's vote is lent, and tells the core thread whether that is on the disk.
    fn lend(self: &Arc<Self>, to: String, inbox: &Inbox) {
        let before = lock(&self.latest).lent.clone();
        let saving = self.change(|latest| latest.lent = Some(to.clone()));
        let (this, inbox) = (Arc::clone(self), inbox.clone());
        tokio::spawn(async move {
            // The loan of an earlier run is on the disk already.
            let saved =
                if before.as_ref() == Some(&to) { Ok(()) } else { saving.within(LOAN).await };
            if let Err(why) = &saved {
                tracing::error!(
                    "vipd is stopping and cannot give its vote to {to}, because it cannot write \
                     to {}: {why}. {to} may stop serving until another host is back. Repair the \
                     disk, and start vipd again",
                    this.file.dir().display()
                );
                this.change(|latest| latest.lent = before);
            }
            inbox.report(Event::LoanSaved(saved.is_ok())).await;
        });
    }

    /// Stores that this node's vote is not lent.
    fn end_loan(&self) {
        if lock(&self.latest).lent.is_some() {
            self.change(|latest| latest.lent = None);
        }
    }

    pub(crate) fn conditions(&self) -> impl Iterator<Item = Condition> {
        let dir = self.file.dir();
        let disk = self.reserve.trouble().map(|(why, since)| {
            let fact = if self.is_disk_hung() {
                message::Disk::Hung(dir)
            } else {
                message::Disk::Failing(dir, &why)
            };
            Condition::new(since, fact)
        });
        let record = self
            .store
            .trouble()
            .map(|(why, since)| Condition::new(since, message::Disk::Membership(&why)));
        disk.into_iter().chain(record)
    }
}
