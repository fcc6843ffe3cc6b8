//! Lists every node that was ever admitted.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::RosterEntry;
use dunlin_gossip::wire::Kind;

use crate::snapshot::Snapshot;
use crate::text::published_name;

/// A node that was once admitted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AdmittedNode {
    /// Its id.
    pub node: NodeId,
    /// The name that it publishes, or else the name under which it was admitted.
    pub name: String,
    /// True if it was removed since.
    pub removed: bool,
    /// Its roster entry.
    pub entry: RosterEntry,
}

/// Every node that was ever admitted and whose roster entry this version can read, sorted by id.
pub(crate) fn admissions(cluster: Snapshot<'_>) -> Vec<AdmittedNode> {
    let records = cluster.gossip.state().of_kind(Kind::ROSTER);
    let entries = records.filter_map(|(_, record)| record.read_as::<RosterEntry>());
    entries
        .map(|entry| AdmittedNode {
            node: entry.node,
            name: published_name(cluster.view, entry.node).unwrap_or(&entry.name).to_string(),
            removed: cluster.gossip.roster().is_removed(entry.node),
            entry,
        })
        .collect()
}
