//! The recent batches of changes, from which a viewer resumes after a reconnect.

use std::collections::VecDeque;
use std::sync::Arc;

use dunlin_core::query::feed::RowsByTopic;

/// The most batches that are kept: at least 25 s of changes, at the highest rate.
const MAX_BATCHES: usize = 1_024;
/// The most rows that are kept, about 4 MiB. If a viewer has missed more, a reset costs about as much as resuming.
const MAX_ROWS: usize = 8_192;

/// The rows that one pass changed.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The id of the state that the batch leads to.
    pub(crate) id: String,
    pub(crate) changes: RowsByTopic,
}

impl Batch {
    fn count_rows(&self) -> usize {
        self.changes.values().map(|rows| rows.len()).sum()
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
    rows: usize,
}

impl Backlog {
    pub(super) const fn new(series: String) -> Self {
        Self { series, last: 0, batches: VecDeque::new(), rows: 0 }
    }

    /// The id of the newest state.
    pub(super) fn last_id(&self) -> String {
        format!("{}-{}", self.series, self.last)
    }

    /// Appends a batch, and drops the oldest ones beyond the limits.
    pub(super) fn push(&mut self, changes: RowsByTopic) -> Arc<Batch> {
        self.last += 1;
        let batch = Arc::new(Batch { id: self.last_id(), changes });
        self.rows += batch.count_rows();
        self.batches.push_back(Arc::clone(&batch));
        while self.batches.len() > MAX_BATCHES || self.rows > MAX_ROWS {
            self.rows -= self.batches.pop_front().map_or(self.rows, |oldest| oldest.count_rows());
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

    fn push(backlog: &mut Backlog, rows: usize) {
        let mut tables = Tables::default();
        (0..rows).for_each(|n| tables.put(Topic::Nodes, &n.to_string(), "{}"));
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
        (0..=MAX_BATCHES).for_each(|_| push(&mut backlog, 1));
        assert!(backlog.after("a-0").is_none() && backlog.after("a-1").is_some());
        let before = backlog.last_id();
        push(&mut backlog, MAX_ROWS + 1);
        assert!(backlog.after(&before).is_none());
        assert_eq!(backlog.rows, 0);
    }
}
