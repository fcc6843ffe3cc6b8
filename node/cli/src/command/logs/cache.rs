//! The allocations of the followed replicas, shared by their readers, so that many cost the agent no more than one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dunlin_api::{AllocationRow, Topic};
use parking_lot::Mutex;

use crate::client::Client;
use crate::command::watch::Watch;
use crate::failure::Failure;

/// The allocations, or the error from fetching them.
type Rows = Result<Arc<Vec<AllocationRow>>, Failure>;

/// The source of the allocations, and the latest ones with the time of their request.
pub(super) struct AllocationCache(Mutex<(Watch, Option<(Instant, Rows)>)>);

impl AllocationCache {
    pub(super) fn new(client: &Client, replicas: BTreeSet<String>) -> Self {
        let watch = Watch::new(client, &[Topic::Allocations], None)
            .with_filter(move |row| row["replica"].as_str().is_some_and(|replica| replicas.contains(replica)));
        Self(Mutex::new((watch, None)))
    }

    /// Returns allocations that were requested after `since`.
    pub(super) fn fetch_since(&self, since: Instant) -> Rows {
        // The lock is held during the request, so that the other readers reuse its response.
        let mut state = self.0.lock();
        let (watch, last) = &mut *state;
        if let Some((_, rows)) = last.as_ref().filter(|(requested_at, _)| *requested_at > since) {
            return rows.clone();
        }
        let requested_at = Instant::now();
        let rows: Rows = watch.wait(Duration::ZERO).and_then(|_| watch.rows(Topic::Allocations)).map(Arc::new);
        *last = Some((requested_at, rows.clone()));
        rows
    }
}
