//! Lets one node at a time finish or delete backups. Both sides of a partition may try, and so may two clusters.
//!
//! A node writes a file to `locks`, and then looks for others. It rewrites that file while it works. It stops all
//! requests well before another node may take the file for stale.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::TargetLock;
use dunlin_gossip::time::Wall;

use super::Target;
use crate::error::CopyError;
use crate::history::repository::Location;
use crate::history::{HistoryError, Storage, draw_password};
use crate::now;

/// The right to send requests to a target. It has no end unless a [`Lock`] gives it one.
#[derive(Debug)]
pub struct Permit(AtomicU64);

impl Default for Permit {
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

impl Permit {
    /// Makes all further requests fail.
    pub fn revoke(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    /// Returns a storage whose requests fail once this permit has ended.
    #[must_use]
    pub fn guard(self: &Arc<Self>, storage: Arc<dyn Storage>) -> Arc<dyn Storage> {
        Arc::new(Guarded { storage, permit: Arc::clone(self) })
    }

    /// The time until it ends.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed).saturating_sub(now().0))
    }

    /// Checks that a request may begin.
    ///
    /// # Errors
    /// The permit has ended.
    pub fn check(&self) -> io::Result<()> {
        if self.time_left().is_zero() {
            return Err(io::Error::other("it has taken no write for 2 minutes, or this node has lost its lock there"));
        }
        Ok(())
    }

    /// Sets the end, unless it has passed.
    fn extend(&self, until: Wall) {
        let renew = |end| (now().0 < end).then_some(until.0);
        let _has_ended = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, renew);
    }
}

/// A storage that needs a permit.
#[derive(Debug)]
struct Guarded {
    storage: Arc<dyn Storage>,
    permit: Arc<Permit>,
}

impl Guarded {
    fn get(&self) -> io::Result<&dyn Storage> {
        self.permit.check()?;
        Ok(&*self.storage)
    }
}

impl Storage for Guarded {
    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        self.get()?.list(folder)
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        self.get()?.read(name, range)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.get()?.write(name, bytes)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.get()?.remove(name)
    }

    fn sync(&self, folder: &str) -> io::Result<()> {
        self.get()?.sync(folder)
    }

    fn has_room(&self, bytes: u64) -> io::Result<bool> {
        self.get()?.has_room(bytes)
    }
}

struct Holder {
    folder: Location,
    name: String,
    file: TargetLock,
    permit: Arc<Permit>,
}

impl Holder {
    fn write(&mut self) -> Result<(), CopyError> {
        self.file.at = now();
        self.folder.write(&self.name, &serde_json::to_vec(&self.file).map_err(io::Error::from)?)?;
        self.permit.extend(self.file.end());
        Ok(())
    }

    /// Fails if another node has a lock. Removes stale locks, and those of this node's earlier agents.
    fn check_alone(&self) -> Result<(), CopyError> {
        for (name, _) in self.folder.list("")?.into_iter().filter(|(name, _)| *name != self.name) {
            let found = self.folder.find(&name)?.and_then(|bytes| serde_json::from_slice::<TargetLock>(&bytes).ok());
            let Some(other) = found else { continue };
            if other.excludes(&self.file, now()) {
                return Err(HistoryError::Locked(other.host).into());
            }
            // If the caller has given up on a hung target, this may be the lock of its next run.
            self.permit.check().map_err(CopyError::Target)?;
            self.folder.remove(&name)?;
        }
        Ok(())
    }

    /// Writes the file until it is the only one, or the patience ends.
    fn acquire(&mut self, patience: Duration, pause: Duration) -> Result<(), CopyError> {
        let began = Instant::now();
        loop {
            self.write()?;
            match self.check_alone() {
                Err(CopyError::History(HistoryError::Locked(_))) if began.elapsed() < patience => {}
                result => return result,
            }
            // Two nodes that wait must not keep each other out.
            self.folder.remove(&self.name)?;
            thread::sleep(pause);
            self.permit.check().map_err(CopyError::Target)?;
            // A repeated request for that removal may arrive late.
            self.name = draw_password()?;
        }
    }

    /// A missing file means that another node has broken the lock, or that the target's disk is no longer mounted.
    fn renew(&mut self) -> Result<(), CopyError> {
        if self.folder.find(&self.name)?.is_some() {
            return self.write();
        }
        self.permit.revoke();
        Ok(())
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.permit.revoke();
        let _becomes_stale = self.folder.remove(&self.name);
    }
}

/// A lock on a target. Its end also ends the target's [`Permit`]. Dropping it does not block.
#[derive(Debug)]
pub struct Lock {
    holding: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Lock {
    /// Ends the lock, and waits until its file is gone.
    pub fn release(self) {
        drop(self.holding);
        let _has_panicked = self.thread.join();
    }
}

impl Target {
    /// Locks the target for a node, which must not hold another lock on it.
    ///
    /// # Errors
    /// Another node still has a lock after `patience`.
    pub fn lock(&self, node: NodeId, host: &str, patience: Duration) -> Result<Lock, CopyError> {
        let mut holder = Holder {
            folder: Location { storage: Arc::clone(&self.storage), ..self.cluster.location.with_folder(super::LOCKS) },
            name: draw_password()?,
            file: TargetLock { node: node.to_string(), host: host.to_owned(), at: now() },
            permit: Arc::clone(&self.permit),
        };
        // The pause depends on the node, so that two nodes do not collide each time.
        holder.acquire(patience, Duration::from_millis(1000 + 4 * u64::from(node.0[15])))?;
        let (holding, released) = mpsc::channel();
        let thread = thread::Builder::new().name("backup-lock".to_owned()).spawn(move || {
            while released.recv_timeout(TargetLock::RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                if let Err(error) = holder.renew() {
                    tracing::warn!(%error, "cannot renew the lock on a backup's target");
                }
            }
        })?;
        Ok(Lock { holding, thread })
    }
}
