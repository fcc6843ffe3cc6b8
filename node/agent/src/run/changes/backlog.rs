//! The recent batches of changes, from which a viewer resumes after a reconnect.

use std::collections::VecDeque;
use std::sync::Arc;

use dunlin_core::query::feed::RowsByTopic;

/// The most memory of the kept batches. A viewer that has missed more gets a reset. Each command that waits is a
/// viewer, so a busy agent always holds this much.
const MAX_BYTES: usize = 1 << 20;
/// The memory of a map with few entries. Each batch has one, and another for each of its topics.
const MAP_BYTES: usize = 400;
/// The memory of a row without its texts.
const ROW_BYTES: usize = 80;

/// The rows that one pass changed.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The id of the state that the batch leads to.
    pub(crate) id: String,
    pub(crate) changes: RowsByTopic,
}

impl Batch {
    fn estimate_bytes(&self) -> usize {
        let rows = self.changes.values().flat_map(|rows| rows.iter());
        let row_bytes: usize = rows.map(|(key, row)| ROW_BYTES + key.len() + row.as_deref().map_or(0, str::len)).sum();
        MAP_BYTES * (1 + self.changes.len()) + row_bytes
    }
}

/// The newest batches, oldest first.
#[derive(Debug)]
pub(super) struct Backlog {
    /// The id of this series of batches. It differs between nodes, and from this node's earlier series.
    series: String,
    /// The number of the newest batch.
    last: u64,
    batches: VecDeque<Arc<Batch>>,
    bytes: usize,
}

impl Backlog {
    pub(super) const fn new(series: String) -> Self {
        Self { series, last: 0, batches: VecDeque::new(), bytes: 0 }
    }

    /// The id of the newest state.
    pub(super) fn last_id(&self) -> String {
        format!("{}-{}", self.series, self.last)
    }

    /// Appends a batch, and drops the oldest ones beyond the limit.
    pub(super) fn push(&mut self, changes: RowsByTopic) -> Arc<Batch> {
        self.last += 1;
        let batch = Arc::new(Batch { id: self.last_id(), changes });
        self.bytes += batch.estimate_bytes();
        self.batches.push_back(Arc::clone(&batch));
        while self.bytes > MAX_BYTES {
            self.bytes -= self.batches.pop_front().map_or(self.bytes, |oldest| oldest.estimate_bytes());
        }
        batch
    }

    /// The batches after the state with this id. None if the id is unknown, or some of them were dropped.
    pub(super) fn after(&self, id: &str) -> Option<Vec<Arc<Batch>>> {
        let (_, number) = id.rsplit_once('-').filter(|(series, _)| *series == self.series)?;
        let missed = usize::try_from(self.last.checked_sub(number.parse().ok()?)?).ok()?;
        Some(self.batches.range(self.batches.len().checked_sub(missed)?..).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use dunlin_core::query::feed::{Tables, Topic};

    use super::*;

    fn push(backlog: &mut Backlog, bytes: usize) {
        let mut tables = Tables::default();
        tables.put(Topic::Nodes, "key", &"x".repeat(bytes));
        backlog.push(tables.take_changes());
    }

    fn ids_after(backlog: &Backlog, id: &str) -> Option<String> {
        Some(backlog.after(id)?.iter().map(|batch| batch.id.as_str()).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn known_id_resumes_with_the_later_batches() {
        let mut backlog = Backlog::new("a".to_owned());
        (0..3).for_each(|_| push(&mut backlog, 1));
        assert_eq!(ids_after(&backlog, "a-1").as_deref(), Some("a-2 a-3"));
        assert_eq!(ids_after(&backlog, "a-3").as_deref(), Some(""));
        for unknown in ["a-4", "b-1", "a-x", "a", ""] {
            assert_eq!(ids_after(&backlog, unknown), None, "{unknown}");
        }
    }

    #[test]
    fn id_before_a_dropped_batch_cannot_resume() {
        let mut backlog = Backlog::new("a".to_owned());
        (0..3).for_each(|_| push(&mut backlog, MAX_BYTES / 3));
        assert!(backlog.after("a-0").is_none() && backlog.after("a-1").is_some());
        let before = backlog.last_id();
        push(&mut backlog, MAX_BYTES);
        assert!(backlog.after(&before).is_none());
        assert_eq!(backlog.bytes, 0);
    }
}
