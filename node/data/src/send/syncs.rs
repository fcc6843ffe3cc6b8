//! Puts the logged files on the home's disk, beside the stream.
//!
//! A power cut can drop the bytes of a file and keep its stamp. So an entry of the [log](super::resume) outlasts a boot
//! only if the file system was synced after the entry was made.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::source::Source;

/// A sync also writes the dirty pages of other programs. So the pause between two doubles, up to this. A guess.
const MAX_PAUSE: Duration = Duration::from_secs(300);

/// The number of the sync that covers an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Batch(u32);

impl Batch {
    /// The entries that have outlasted a boot of the home.
    pub(super) const BEFORE_BOOT: Self = Self(0);
    pub(super) const FIRST: Self = Self(1);
    /// No sync covers a file that a process has had open for writing. Its next write can reach the disk without the
    /// new stamp, as with `fdatasync`.
    pub(super) const NEVER: Self = Self(u32::MAX);

    fn next(self) -> Self {
        Self(self.0.saturating_add(1).min(Self::NEVER.0 - 1))
    }
}

/// A sync that is under way.
struct Running {
    batch: Batch,
    thread: JoinHandle<io::Result<()>>,
}

/// The syncs of the roots of one stream.
pub(super) struct Syncs {
    /// The batch of the entries that are logged now.
    pub(super) current: Batch,
    /// The last batch that is on the disk.
    pub(super) synced: Batch,
    /// The roots with entries that wait for the next sync.
    waiting: BTreeSet<usize>,
    running: Option<Running>,
    pub(super) due: Instant,
    pause: Duration,
    has_failed: bool,
}

impl Syncs {
    pub(super) fn new(synced: Batch) -> Self {
        Self {
            current: synced.next(),
            synced,
            waiting: BTreeSet::new(),
            running: None,
            due: Instant::now(),
            pause: Duration::ZERO,
            has_failed: false,
        }
    }

    /// Has the next sync cover an entry, unless an earlier one does.
    pub(super) fn adopt(&mut self, root: usize, batch: Batch) {
        if batch > self.synced && batch != Batch::NEVER && self.running.as_ref().is_none_or(|it| batch > it.batch) {
            self.current = self.current.max(batch);
            self.waiting.insert(root);
        }
    }

    #[cfg(test)]
    pub(super) fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.running.is_none()
    }

    /// Returns the batch of a sync that has ended since the last call.
    pub(super) fn collect(&mut self) -> Option<Batch> {
        let Running { batch, thread } = self.running.take_if(|it| it.thread.is_finished())?;
        if let Err(error) = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
            // The kernel reports a lost write only once, so a later sync would prove nothing.
            tracing::warn!(%error, "cannot sync copied data, so the next boot reads the latest files again");
            self.has_failed = true;
            return None;
        }
        self.synced = batch;
        Some(batch)
    }

    /// Starts a sync, if entries wait for one and the pause is over.
    pub(super) fn start(&mut self, sources: &[Source], min_pause: Duration) {
        if self.waiting.is_empty() || self.running.is_some() || self.has_failed || Instant::now() < self.due {
            return;
        }
        self.pause = (2 * self.pause).max(min_pause).min(MAX_PAUSE);
        self.due = Instant::now() + self.pause;

        match spawn_sync(sources.iter().filter(|source| self.waiting.contains(&source.number))) {
            Ok(thread) => {
                self.running = Some(Running { batch: self.current, thread });
                self.waiting.clear();
                self.current = self.current.next();
            }
            Err(error) => tracing::debug!(%error, "cannot start to sync copied data"),
        }
    }
}

fn spawn_sync<'a>(sources: impl Iterator<Item = &'a Source>) -> io::Result<JoinHandle<io::Result<()>>> {
    let mut roots: Vec<File> = Vec::new();
    for source in sources {
        roots.push(source.open().map_err(io::Error::other)?.open_for_reading()?);
    }
    Builder::new().spawn(move || roots.iter().try_for_each(|root| Ok(rustix::fs::syncfs(root)?)))
}
