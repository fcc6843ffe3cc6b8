//! The thread that writes to the state file, and its queue.
//!
//! The queue keeps only the last write of each slot, so it never blocks and does not grow with rewrites. One commit
//! takes all that is queued. If the disk is full, the thread retries until there is room. Any other error is final:
//! after a failed fsync, later ones can report success for data that was dropped.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_gossip::contract::{PersistOp, PersistSeq};
use dunlin_gossip::id::{ClusterId, Generation};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use parking_lot::{Condvar, Mutex};
use redb::Database;
use tokio::sync::watch;

use super::{CACHE_BYTES, DiskError, Progress, RECORDS, catch_damage, set_running, wrap, write_meta};

/// The pause before a commit that found no room is retried.
const RETRY: Duration = Duration::from_secs(2);

/// The new content of slots. `None` deletes.
pub(super) type Changes = BTreeMap<Vec<u8>, Option<Arc<[u8]>>>;

/// The requests that the thread has not taken yet.
#[derive(Default)]
pub(super) struct Queue {
    pending: Mutex<Pending>,
    changed: Condvar,
}

#[derive(Default)]
struct Pending {
    changes: Changes,
    /// The last request, if there is any.
    last: Option<PersistSeq>,
    is_closed: bool,
}

impl Queue {
    pub(super) fn push(&self, seq: PersistSeq, ops: Vec<PersistOp>) {
        let mut pending = self.pending.lock();
        pending.last = Some(seq);
        pending.changes.extend(ops.into_iter().map(|op| match op {
            PersistOp::Put(record) => (record.slot(), Some(record.bytes().clone())),
            PersistOp::Delete { slot } => (slot, None),
        }));
        self.changed.notify_one();
    }

    /// Makes the thread exit after one more attempt.
    pub(super) fn close(&self) {
        self.pending.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Waits for a request, or at most [`RETRY`] for the end if `is_retry`. Then takes all requests.
    fn take(&self, is_retry: bool) -> Pending {
        let mut pending = self.pending.lock();
        if is_retry {
            self.changed.wait_while_for(&mut pending, |pending| !pending.is_closed, RETRY);
        } else {
            self.changed.wait_while(&mut pending, |pending| pending.last.is_none() && !pending.is_closed);
        }
        let empty = Pending { is_closed: pending.is_closed, ..Pending::default() };
        std::mem::replace(&mut pending, empty)
    }
}

/// The state file of one boot. It is closed after an error, because redb refuses all further writes.
pub(super) struct Store {
    path: PathBuf,
    cluster: ClusterId,
    generation: Generation,
    database: Option<Database>,
}

impl Store {
    pub(super) const fn new(path: PathBuf, cluster: ClusterId, generation: Generation) -> Self {
        Self { path, cluster, generation, database: None }
    }

    /// Opens the file unless it is open, and records this boot in it. A file that has vanished is not created anew.
    pub(super) fn open(&mut self) -> Result<&Database, redb::Error> {
        let database = match self.database.take() {
            Some(database) => database,
            None => {
                // After a failed fsync, the cache can hold pages that look written and are not.
                let _best_effort =
                    posix_fadvise(File::open(&self.path)?, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
                let database = Database::builder().set_cache_size(CACHE_BYTES).open(&self.path)?;
                write_meta(&database, self.cluster, Some(self.generation))?;
                set_running(&database, true)?;
                database
            }
        };
        Ok(self.database.insert(database))
    }

    pub(super) fn commit(&mut self, changes: &Changes) -> Result<(), redb::Error> {
        let done = commit(self.open()?, changes);
        if done.is_err() {
            self.database = None;
        }
        done
    }

    /// The open file. None if the last commit failed.
    pub(super) fn into_database(self) -> Option<Database> {
        self.database
    }
}

/// Commits the queued requests in groups, until the queue is closed or the disk fails.
pub(super) fn commit_all(
    path: &Path,
    queue: &Queue,
    report: &watch::Sender<Progress>,
    mut commit: impl FnMut(&Changes) -> Result<(), redb::Error>,
) {
    let mut group = Pending::default();
    while !group.is_closed {
        let taken = queue.take(group.last.is_some());
        group.changes.extend(taken.changes);
        group.last = taken.last.or(group.last);
        group.is_closed = taken.is_closed;
        let Some(last) = group.last else { continue };
        let began = Instant::now();
        match catch_damage(path, || commit(&group.changes).map_err(|error| DiskError::from_redb(path, &error))) {
            Ok(()) => {
                group.changes.clear();
                group.last = None;
                let took = began.elapsed();
                report.send_modify(|progress| {
                    progress.persisted = last;
                    progress.is_full = false;
                    progress.commits += 1;
                    progress.spent += took;
                    progress.last = took;
                });
            }
            Err(DiskError::Full { .. }) => report.send_modify(|progress| progress.is_full = true),
            Err(error) => return report.send_modify(|progress| progress.failed = Some(error.to_string())),
        }
    }
}

/// Writes changes in one transaction.
pub(super) fn commit(database: &Database, changes: &Changes) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    {
        let mut table = transaction.open_table(RECORDS)?;
        for (slot, bytes) in changes {
            match bytes {
                Some(bytes) => table.insert(slot.as_slice(), wrap(slot, bytes).as_slice())?,
                None => table.remove(slot.as_slice())?,
            };
        }
    }
    transaction.commit()?;
    Ok(())
}
