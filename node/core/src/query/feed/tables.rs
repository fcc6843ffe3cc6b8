//! The tables of the change stream: rows as JSON text by topic and key, and which of them changed.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

/// A table of the change stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Topic {
    /// What is wrong now, by `key`.
    Problems,
    /// Nodes, by `id`.
    Nodes,
    /// Stacks, by name.
    Stacks,
    /// Services, by `stack/service`.
    Services,
    /// Allocations by `id`, and waiting replicas by `replica`.
    Allocations,
    /// Rollouts, by `stack/service`.
    Rollouts,
    /// The agent's recent events, by a counter.
    Events,
}

impl Topic {
    /// All topics, in the order in which they are sent.
    pub const ALL: [Self; 7] =
        [Self::Problems, Self::Nodes, Self::Stacks, Self::Services, Self::Allocations, Self::Rollouts, Self::Events];

    /// The topic's name, which is also the path of its listing.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Problems => "problems",
            Self::Nodes => "nodes",
            Self::Stacks => "stacks",
            Self::Services => "services",
            Self::Allocations => "allocations",
            Self::Rollouts => "rollouts",
            Self::Events => "events",
        }
    }

    /// The topic with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|topic| topic.as_str() == name)
    }
}

/// Rows as JSON text by key. In a set of changes, `None` means that the row was deleted.
pub type Rows = BTreeMap<Arc<str>, Option<Arc<str>>>;

/// Rows by topic. Clones share the rows.
pub type RowsByTopic = BTreeMap<Topic, Arc<Rows>>;

/// The current rows of all topics.
#[derive(Debug, Default)]
pub struct Tables {
    rows: RowsByTopic,
    changed: RowsByTopic,
}

impl Tables {
    /// Sets a row. Nothing changes if it has this text already.
    pub fn put(&mut self, topic: Topic, key: &str, row: &str) {
        let table = self.rows.entry(topic).or_default();
        if table.get(key).is_some_and(|old| old.as_deref() == Some(row)) {
            return;
        }
        let key: Arc<str> = key.into();
        let row: Arc<str> = row.into();
        Arc::make_mut(table).insert(Arc::clone(&key), Some(Arc::clone(&row)));
        Arc::make_mut(self.changed.entry(topic).or_default()).insert(key, Some(row));
    }

    /// Deletes a row, if it exists.
    pub fn delete(&mut self, topic: Topic, key: &str) {
        let Some(table) = self.rows.get_mut(&topic).filter(|table| table.contains_key(key)) else { return };
        Arc::make_mut(table).remove(key);
        Arc::make_mut(self.changed.entry(topic).or_default()).insert(key.into(), None);
    }

    /// All current rows.
    #[must_use]
    pub const fn rows(&self) -> &RowsByTopic {
        &self.rows
    }

    /// Returns the rows that were set or deleted since the last call.
    pub fn take_changes(&mut self) -> RowsByTopic {
        core::mem::take(&mut self.changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_row_and_missing_row_are_no_changes() {
        let mut tables = Tables::default();
        tables.put(Topic::Nodes, "a", "1");
        assert_eq!(tables.take_changes().len(), 1);
        tables.put(Topic::Nodes, "a", "1");
        tables.delete(Topic::Nodes, "b");
        assert!(tables.take_changes().is_empty());
    }

    #[test]
    fn copy_of_the_rows_keeps_a_deleted_row() {
        let mut tables = Tables::default();
        tables.put(Topic::Nodes, "a", "1");
        let copy = tables.rows().clone();
        tables.delete(Topic::Nodes, "a");
        assert_eq!(copy[&Topic::Nodes]["a"].as_deref(), Some("1"));
        assert_eq!(tables.take_changes()[&Topic::Nodes]["a"], None);
    }
}
