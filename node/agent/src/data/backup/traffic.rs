//! Counts and limits the bytes between this node and each target, and notices a target that hangs.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_api::BackupTransfer;
use dunlin_core::view::View;
use dunlin_data::{Permit, Storage};
use dunlin_gossip::id::NodeId;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::{Failure, POLL};

/// The bytes that are sent at a time. At the lowest limit, a lock's renewal waits a second behind eight uploads.
pub(super) const PIECE: usize = 16 << 10;
/// The delay that a sender may make up for, since a sleep lasts longer than asked.
const MAX_CREDIT: Duration = Duration::from_millis(50);
/// The time for a few small requests with their retries. With the report, it stays below two minutes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(105);
/// A permit lasts two minutes, so it has this much left [`ANSWER_TIMEOUT`] after the last renewal of its lock.
const LAST_OF_PERMIT: Duration = Duration::from_secs(15);
/// A shorter silence of uploads may come from the buffers of a slow link.
const LONG_SILENCE: Duration = Duration::from_secs(30);

/// Counts the uploads to a bucket that have more than one piece.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LargeUploads {
    pub(super) begun: u64,
    pub(super) ended: u64,
    pub(super) pieces: u64,
}

/// Adds up the long silences of large uploads until one ends. A retry fills buffers, so its bytes prove nothing.
#[derive(Default)]
struct Silences {
    seen: LargeUploads,
    earlier: Duration,
    current: Duration,
}

impl Silences {
    /// Takes the counts after each [`POLL`], and returns the sum.
    fn observe(&mut self, uploads: LargeUploads) -> Duration {
        if uploads.begun == uploads.ended || uploads.ended != self.seen.ended {
            *self = Self::default();
        } else if uploads.pieces == self.seen.pieces {
            self.current += POLL;
        } else {
            if self.current >= LONG_SILENCE {
                self.earlier += self.current;
            }
            self.current = Duration::ZERO;
        }
        self.seen = uploads;
        self.earlier + self.current
    }
}

/// The traffic between this node and one target.
#[derive(Debug, Default)]
struct Flow {
    row: BackupTransfer,
    /// In bytes a second, or 0.
    limit: u64,
    /// When the limit has allowed all bytes so far.
    due: Option<Instant>,
    open_meters: usize,
    open_requests: usize,
    large_uploads: LargeUploads,
    progressed_at: Option<Instant>,
}

impl Flow {
    /// Returns how long the sender of these bytes has to wait.
    fn reserve(&mut self, bytes: u64, now: Instant) -> Duration {
        let Some(nanos) = (bytes * 1_000_000_000).checked_div(self.limit) else { return Duration::ZERO };
        let start = self.due.filter(|due| *due + MAX_CREDIT > now).unwrap_or(now);
        self.due.insert(start + Duration::from_nanos(nanos)).saturating_duration_since(now)
    }
}

/// A target's location, and the host of a folder.
type Place = (String, Option<NodeId>);

/// The flows of this node.
#[derive(Debug, Default)]
pub(crate) struct Traffic(Mutex<BTreeMap<Place, Arc<Mutex<Flow>>>>);

impl Traffic {
    fn find(&self, location: &str, node: Option<NodeId>) -> Arc<Mutex<Flow>> {
        let row = BackupTransfer { target: location.to_owned(), ..BackupTransfer::default() };
        let create = || Arc::new(Mutex::new(Flow { row, ..Flow::default() }));
        Arc::clone(self.0.lock().entry((location.to_owned(), node)).or_insert_with(create))
    }

    /// Applies the names and limits of the targets, also to uploads that run.
    pub(super) fn configure(&self, view: &View) {
        for (name, target) in view.backup_targets() {
            let flow = self.find(&target.location, target.node);
            let mut flow = flow.lock();
            flow.row.target.clone_from(name);
            flow.limit = target.upload_limit;
        }
    }

    pub(super) fn open(&self, location: &str, node: Option<NodeId>) -> Arc<Meter> {
        let flow = self.find(location, node);
        flow.lock().open_meters += 1;
        Arc::new(Meter { flow, permit: Arc::default() })
    }

    pub(super) fn list(&self, node: &str) -> Vec<BackupTransfer> {
        let mut rows = Vec::new();
        for flow in self.0.lock().values() {
            let flow = flow.lock();
            let stalled_ms = match flow.progressed_at {
                Some(at) if flow.open_requests > 0 => at.elapsed().as_millis() as u64,
                _ => 0,
            };
            rows.push(BackupTransfer { node: node.to_owned(), stalled_ms, ..flow.row.clone() });
        }
        rows
    }
}

/// The use of a flow by one open target.
#[derive(Debug)]
pub(super) struct Meter {
    flow: Arc<Mutex<Flow>>,
    pub(super) permit: Arc<Permit>,
}

impl Drop for Meter {
    fn drop(&mut self) {
        let mut flow = self.flow.lock();
        flow.open_meters -= 1;
        if flow.open_meters == 0 {
            flow.row.pending_bytes = 0;
            flow.row.error = None;
        }
    }
}

impl Meter {
    pub(super) fn announce(&self, bytes: u64) {
        self.flow.lock().row.pending_bytes += bytes;
    }

    /// Blocks until the limit allows a piece, and counts it. Fails if the permit has ended.
    pub(super) fn admit(&self, bytes: usize) -> io::Result<()> {
        let pause = self.flow.lock().reserve(bytes as u64, Instant::now());
        std::thread::sleep(pause);
        self.permit.check()?;

        let mut flow = self.flow.lock();
        flow.row.sent_bytes += bytes as u64;
        flow.row.pending_bytes = flow.row.pending_bytes.saturating_sub(bytes as u64);
        flow.progressed_at = Some(Instant::now());
        Ok(())
    }

    pub(super) fn count_received(&self, bytes: usize) {
        let mut flow = self.flow.lock();
        flow.row.received_bytes += bytes as u64;
        flow.progressed_at = Some(Instant::now());
    }

    /// Records an attempt that has failed after these admitted bytes.
    pub(super) fn record_failure(&self, sent: usize, error: &io::Error) {
        let mut flow = self.flow.lock();
        flow.row.sent_bytes -= sent as u64;
        flow.row.pending_bytes += sent as u64;
        flow.row.error = Some(error.to_string());
    }

    /// Counts a request as open while it runs.
    pub(super) fn track<T>(&self, request: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let mut flow = self.flow.lock();
        if flow.open_requests == 0 {
            flow.progressed_at = Some(Instant::now());
        }
        flow.open_requests += 1;
        drop(flow);

        let result = request();

        let mut flow = self.flow.lock();
        flow.open_requests -= 1;
        if result.is_ok() {
            flow.progressed_at = Some(Instant::now());
            flow.row.error = None;
        }
        result
    }

    /// Waits for a thread that makes a few small requests. On a mount that hangs, it would never return.
    pub(super) async fn await_answer<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        timeout(ANSWER_TIMEOUT, work).await.map_err(|_| self.give_up("it does not answer in time"))
    }

    /// Returns once the target's lock is lost, or has had no renewal for [`ANSWER_TIMEOUT`].
    pub(super) async fn await_lost_lock(&self) -> Failure {
        while self.permit.time_left() > LAST_OF_PERMIT {
            sleep(POLL).await;
        }
        self.give_up("it takes no writes in time, or this node has lost its lock there")
    }

    pub(super) fn count_large_upload(&self, count: impl FnOnce(&mut LargeUploads)) {
        count(&mut self.flow.lock().large_uploads);
    }

    /// Returns once this node's large uploads hang. The lock is small, so its renewals may still succeed.
    pub(super) async fn await_hung_uploads(&self) -> Failure {
        let mut silences = Silences::default();
        loop {
            sleep(POLL).await;
            let uploads = self.flow.lock().large_uploads;
            if silences.observe(uploads) >= ANSWER_TIMEOUT {
                return self.give_up("it takes no large upload in time");
            }
        }
    }

    /// Stops all requests. The last error says more than `guess`, if there is one.
    fn give_up(&self, guess: &str) -> Failure {
        let error = self.flow.lock().row.error.clone();
        self.permit.revoke();
        Failure(format!("the target fails: {}", error.as_deref().unwrap_or(guess)))
    }
}

/// Meters a storage that takes whole files, so its limit holds on average.
#[derive(Debug)]
pub(super) struct Metered<S>(pub(super) S, pub(super) Arc<Meter>);

impl<S: Storage> Storage for Metered<S> {
    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        self.1.track(|| self.0.list(folder))
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        let bytes = self.1.track(|| self.0.read(name, range))?;
        self.1.count_received(bytes.len());
        Ok(bytes)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        bytes.chunks(PIECE).try_for_each(|piece| self.1.admit(piece.len()))?;
        self.1.track(|| self.0.write(name, bytes))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.1.track(|| self.0.remove(name))
    }

    fn sync(&self, folder: &str) -> io::Result<()> {
        self.1.track(|| self.0.sync(folder))
    }

    fn has_room(&self, bytes: u64) -> io::Result<bool> {
        self.1.track(|| self.0.has_room(bytes))
    }

    fn announce(&self, bytes: u64) {
        self.1.announce(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senders_share_the_limit_and_an_idle_time_allows_no_burst() {
        let second = Duration::from_secs(1);
        let now = Instant::now();
        let mut flow = Flow { limit: 1_000, ..Flow::default() };
        assert_eq!(flow.reserve(1_000, now), second);
        assert_eq!(flow.reserve(2_000, now), 3 * second);
        assert_eq!(flow.reserve(1_000, now + 60 * second), second);
        flow.limit = 0;
        assert_eq!(flow.reserve(1_000, now), Duration::ZERO);
    }

    #[test]
    fn long_silences_add_up_across_a_retry_until_an_upload_ends() {
        let mut silences = Silences::default();
        let mut wait = |ended, pieces, polls: u32| {
            let mut sum = Duration::ZERO;
            for _ in 0..=polls {
                sum = silences.observe(LargeUploads { begun: 2, ended, pieces });
            }
            sum
        };
        assert_eq!(wait(0, 1, 20), 20 * POLL);
        assert_eq!(wait(0, 2, 90), 90 * POLL);
        assert_eq!(wait(0, 3, 15), ANSWER_TIMEOUT);
        assert_eq!(wait(1, 3, 5), 5 * POLL);
        assert_eq!(wait(2, 3, 200), Duration::ZERO);
    }

    #[test]
    fn folder_counts_its_bytes_and_an_abandoned_upload_leaves_none_pending() {
        let folder = tempfile::tempdir().unwrap();
        let traffic = Traffic::default();
        let storage = Metered(dunlin_data::FolderStorage(folder.path().into()), traffic.open("/mnt", None));
        storage.announce(10);
        storage.write("pack", b"four").unwrap();
        storage.read("pack", Some(0..3)).unwrap();
        let row = traffic.list("oslo").remove(0);
        assert_eq!([row.sent_bytes, row.pending_bytes, row.received_bytes], [4, 6, 3]);
        drop(storage);
        assert_eq!(traffic.list("oslo")[0].pending_bytes, 0);
    }
}
