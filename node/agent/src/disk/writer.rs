//! The thread that writes to the state file.

use std::path::Path;
use std::sync::mpsc;
use std::time::Instant;

use dunlin_gossip::contract::{PersistOp, PersistSeq};
use redb::Database;
use tokio::sync::watch;

use super::{DiskError, Progress, RECORDS, catch_damage, wrap};

/// Maximum number of requests in one commit.
const GROUP: usize = 4_096;

/// One request of the core.
pub(super) struct Job {
    pub(super) seq: PersistSeq,
    pub(super) ops: Vec<PersistOp>,
}

/// Commits the queued requests in groups, until the queue is closed or a commit fails.
pub(super) fn commit_all(
    path: &Path,
    queue: &mpsc::Receiver<Job>,
    report: &watch::Sender<Progress>,
    commit: impl Fn(&[Job]) -> Result<(), redb::Error>,
) {
    while let Ok(first) = queue.recv() {
        let mut group = vec![first];
        while group.len() < GROUP {
            let Ok(next) = queue.try_recv() else { break };
            group.push(next);
        }
        let last = group.last().map_or(PersistSeq(0), |job| job.seq);
        let began = Instant::now();
        let done = catch_damage(path, || commit(&group).map_err(|error| DiskError::from_redb(path, &error)));
        if let Err(error) = done {
            report.send_modify(|progress| progress.failed = Some(error.to_string()));
            return;
        }
        let took = began.elapsed();
        report.send_modify(|progress| {
            progress.persisted = last;
            progress.commits += 1;
            progress.spent += took;
            progress.last = took;
        });
    }
}

/// Writes a group of requests in one transaction.
pub(super) fn commit(database: &Database, group: &[Job]) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    {
        let mut table = transaction.open_table(RECORDS)?;
        for op in group.iter().flat_map(|job| &job.ops) {
            match op {
                PersistOp::Put { slot, bytes } => {
                    table.insert(slot.as_slice(), wrap(slot, bytes).as_slice())?;
                }
                PersistOp::Delete { slot } => {
                    table.remove(slot.as_slice())?;
                }
            }
        }
    }
    transaction.commit()?;
    Ok(())
}
