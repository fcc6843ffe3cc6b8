//! A table of records about data, which finds those of one node or one volume without a scan.
//!
//! Each node has the records of all groups, and works with a few of them several times a second.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DataGroup, MoveOrder, OldData, Succession, VolumeName};

use super::mounts::list_enclosing;

/// A record that is about some nodes and some data.
pub trait Subjects {
    /// The nodes by which it is found.
    fn nodes(&self) -> impl Iterator<Item = NodeId>;
    /// The volumes and folders by which it is found.
    fn data(&self) -> impl Iterator<Item = &VolumeName>;
}

impl Subjects for DataGroup {
    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.standby.into_iter().chain([self.home])
    }

    fn data(&self) -> impl Iterator<Item = &VolumeName> {
        self.members.keys().chain(self.excluded.keys())
    }
}

impl Subjects for Succession {
    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.standby().into_iter().chain([self.home])
    }

    fn data(&self) -> impl Iterator<Item = &VolumeName> {
        self.members.keys().chain(self.replaced.keys())
    }
}

impl Subjects for MoveOrder {
    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        [self.from, self.to].into_iter()
    }

    fn data(&self) -> impl Iterator<Item = &VolumeName> {
        self.members.keys()
    }
}

impl Subjects for OldData {
    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        [self.node].into_iter()
    }

    fn data(&self) -> impl Iterator<Item = &VolumeName> {
        self.members.keys()
    }
}

fn hash_subjects(record: &impl Subjects) -> impl Iterator<Item = u64> {
    record.nodes().map(|node| hash64(&node.0)).chain(record.data().map(|name| hash64(name.0.as_bytes())))
}

/// Records by their ids. All lists are in the order of those.
#[derive(Clone, Debug)]
pub struct Table<K, V> {
    records: BTreeMap<K, Arc<V>>,
    /// The hash of each subject of each record. The id is none only in the lower bound of a search.
    index: BTreeSet<(u64, Option<K>)>,
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self { records: BTreeMap::new(), index: BTreeSet::new() }
    }
}

impl<K: Ord + Copy, V: Subjects> Table<K, V> {
    /// True if it has no record.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// True if it has a record with this id.
    pub fn contains_key(&self, id: &K) -> bool {
        self.records.contains_key(id)
    }

    /// The record with this id.
    pub fn get(&self, id: &K) -> Option<&V> {
        self.records.get(id).map(|record| &**record)
    }

    /// All records, with their ids.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> + Clone {
        self.records.iter().map(|(id, record)| (id, &**record))
    }

    /// All records.
    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.records.values().map(|record| &**record)
    }

    /// The records that name a node, in any role.
    pub fn of_node(&self, node: NodeId) -> impl Iterator<Item = (&K, &V)> {
        self.find(hash64(&node.0)).filter(move |(_, record)| record.nodes().any(|it| it == node))
    }

    /// The records that name some of this data, or a folder around it.
    pub(crate) fn of_data<'a>(&self, names: impl IntoIterator<Item = &'a VolumeName>) -> BTreeMap<&K, &V> {
        let mut found = BTreeMap::new();
        if self.is_empty() {
            return found;
        }
        for name in names {
            for outer in list_enclosing(&name.0).chain(name.is_folder().then_some("/")) {
                let candidates = self.find(hash64(outer.as_bytes()));
                found.extend(candidates.filter(|(_, record)| record.data().any(|it| it.0 == outer)));
            }
        }
        found
    }

    fn find(&self, hash: u64) -> impl Iterator<Item = (&K, &V)> {
        let entries = self.index.range((hash, None)..).take_while(move |(other, _)| *other == hash);
        entries.filter_map(|(_, id)| id.as_ref()).filter_map(|id| Some((id, self.get(id)?)))
    }

    /// Sets or removes a record, and returns the one before.
    pub(crate) fn set(&mut self, id: K, record: Option<Arc<V>>) -> Option<Arc<V>> {
        let before = self.records.remove(&id);
        for hash in before.as_deref().into_iter().flat_map(hash_subjects) {
            self.index.remove(&(hash, Some(id)));
        }

        if let Some(record) = record {
            self.index.extend(hash_subjects(&*record).map(|hash| (hash, Some(id))));
            self.records.insert(id, record);
        }
        before
    }

    #[cfg(test)]
    pub(crate) fn edit(&mut self, id: K, change: impl FnOnce(&mut V))
    where
        V: Clone,
    {
        let mut record = self[&id].clone();
        change(&mut record);
        self.set(id, Some(Arc::new(record)));
    }
}

#[cfg(test)]
impl<K: Ord, V> core::ops::Index<&K> for Table<K, V> {
    type Output = V;

    fn index(&self, id: &K) -> &V {
        &self.records[id]
    }
}
