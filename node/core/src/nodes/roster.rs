//! Lists every node that was ever admitted.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::RosterEntry;
use dunlin_gossip::wire::{Class, Kind};

use crate::snapshot::Snapshot;
use crate::text::published_name;

/// A node that was once admitted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rostered {
    /// Its id.
    pub node: NodeId,
    /// Its name: what it says of itself, or else under which it was admitted.
    pub name: String,
    /// True if it was removed since.
    pub removed: bool,
    /// Its admission.
    pub entry: RosterEntry,
}

/// Everybody who was ever admitted and whose admission this version can read, in the order of their ids.
pub(crate) fn admissions(cluster: Snapshot<'_>) -> Vec<Rostered> {
    let records = cluster.gossip.state().of_kind(Class::GrowOnly, Kind::ROSTER);
    let entries = records.filter_map(|(_, record)| record.read_as::<RosterEntry>());
    entries
        .map(|entry| Rostered {
            node: entry.node,
            name: published_name(cluster.view, entry.node).unwrap_or(&entry.name).to_string(),
            removed: cluster.gossip.roster().is_removed(entry.node),
            entry,
        })
        .collect()
}
