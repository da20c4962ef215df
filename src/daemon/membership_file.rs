//! Stores who votes, and to which node this node's vote is lent.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::core::lease::record::StoredRecord;
use crate::core::status::{Condition, Severity, condition};
use crate::io::membership::{Membership, MembershipRecord};
use crate::io::{clock, wake};
use crate::types::Instant;

use super::messages::Input;
use super::state_disk::StateDisk;
use super::{StartError, io_error};

/// Without this file, this host is a new voter at the next start.
pub(super) struct MembershipFile {
    file: MembershipRecord,
    /// Locked while the file is written.
    written: Arc<Mutex<Written>>,
    /// The number of the record that is being stored; zero if there is none.
    storing: AtomicU64,
    /// Why the last record could not be stored, and since when.
    trouble: Mutex<Option<(String, Instant)>>,
    disk: StateDisk,
}

struct Written {
    /// The number of the last record that was stored.
    number: u64,
    membership: Membership,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl MembershipFile {
    /// Opens the file in the state directory `dir`; returns its content as well.
    pub(super) fn open(dir: &Path) -> Result<(Arc<Self>, Membership), StartError> {
        let file = MembershipRecord::open(dir)
            .map_err(|source| StartError::State { path: dir.to_owned(), source })?;
        let membership = file.read().map_err(io_error("random bits"))?;
        let disk = StateDisk::new(dir.to_owned());
        let written = Arc::new(Mutex::new(Written { number: 0, membership: membership.clone() }));
        let this =
            Self { file, written, storing: AtomicU64::new(0), trouble: Mutex::default(), disk };
        Ok((Arc::new(this), membership))
    }

    /// Tests the disk regularly, and keeps room on it for the next loan. A file that another program
    /// has removed or replaced is written again. It never ends.
    pub(super) async fn watch_disk(&self) {
        let (file, written) = (self.file.clone(), Arc::clone(&self.written));
        let write = move || {
            file.keep_reserve()?;
            let written = lock(&written);
            let is_lost = written.membership.record.record.is_some() && file.stored().is_none();
            if is_lost { file.store(&written.membership) } else { Ok(()) }
        };
        self.disk.watch(write).await;
    }

    /// Whether another vipd could not start on this host, because the disk does not answer.
    pub(super) fn is_disk_hung(&self) -> bool {
        self.disk.is_hung()
    }

    /// Stores who votes, and tells the core thread whether it is on the disk.
    pub(super) fn store(
        self: &Arc<Self>,
        number: u64,
        record: StoredRecord,
        inbox: &wake::Sender<Input>,
    ) {
        // The core repeats its order, but a hung disk must not block a thread for each repetition.
        if self.storing.swap(number, Ordering::Relaxed) == number {
            return;
        }
        let (this, inbox) = (Arc::clone(self), inbox.clone());
        drop(tokio::task::spawn_blocking(move || {
            let is_saved = this.write(number, &record);
            let _ = this.storing.compare_exchange(number, 0, Ordering::Relaxed, Ordering::Relaxed);
            let _ = inbox.send(Input::RecordSaved(number, is_saved));
        }));
    }

    fn write(&self, number: u64, record: &StoredRecord) -> bool {
        let mut written = lock(&self.written);
        if number < written.number {
            return false;
        }
        written.number = number;
        written.membership.record = record.clone();
        let stored = self.file.store(&written.membership);
        let mut trouble = lock(&self.trouble);
        let since = trouble.take().map_or_else(clock::now, |(_, since)| since);
        if let Err(error) = &stored {
            tracing::warn!("cannot store who votes: {error}");
            *trouble = Some((error.to_string(), since));
        }
        stored.is_ok()
    }

    /// Stores to which node this node's vote is lent, if to any. Waits for the disk.
    ///
    /// # Errors
    /// The disk failed.
    pub(super) fn lend(&self, to: Option<&str>) -> io::Result<()> {
        let mut written = lock(&self.written);
        if written.membership.lent.as_deref() == to {
            return Ok(());
        }
        let next = Membership { lent: to.map(str::to_owned), ..written.membership.clone() };
        self.file.store_with_reserve(&next)?;
        written.membership = next;
        Ok(())
    }

    pub(super) fn conditions(&self) -> impl Iterator<Item = Condition> {
        self.disk.condition().into_iter().chain(self.unstored())
    }

    fn unstored(&self) -> Option<Condition> {
        let trouble = lock(&self.trouble);
        let (why, since) = trouble.as_ref()?;
        let text = format!(
            "vipd cannot store which hosts vote ({why}): until it can, this host may not vote, and \
             `vipctl fence confirm` has no effect here. Repair the disk, or make room on it"
        );
        Some(condition("agreement-not-kept", Severity::Warn, text, *since))
    }
}
