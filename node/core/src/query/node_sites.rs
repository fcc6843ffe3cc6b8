//! The rows of nodes with their outside addresses and sites.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::NodeHeader;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{NodeRow, node_row};
use crate::engine::Node;
use crate::lenient::read_flattened;

/// A node, with the fields that version 0.4.0 lacks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ExtendedNodeRow {
    /// The fields of every version.
    #[serde(flatten, deserialize_with = "read_flattened")]
    pub base: NodeRow,
    /// The public address under which other sites see it, or empty.
    #[serde(default)]
    pub outside_address: String,
    /// True if the internet reaches it at that address.
    #[serde(default)]
    pub entry: bool,
    /// The lowest outside address of its site, or empty.
    #[serde(default)]
    pub site: String,
}

/// All nodes with their sites, in the order of their names.
#[must_use]
pub fn extended_nodes(node: &Node) -> Vec<ExtendedNodeRow> {
    let mut rows: Vec<ExtendedNodeRow> =
        node.view().nodes().keys().filter_map(|id| extended_node_row(node, *id)).collect();
    rows.sort_by(|a, b| (&a.base.name, &a.base.id).cmp(&(&b.base.name, &b.base.id)));
    rows
}

/// The row of a node, unless it is unknown or removed.
pub(super) fn extended_node_row(node: &Node, id: NodeId) -> Option<ExtendedNodeRow> {
    let view = node.view();
    let outside = view.nodes().get(&id)?.stated().and_then(NodeHeader::outside_address);
    Some(ExtendedNodeRow {
        base: node_row(node, id)?,
        outside_address: outside.as_ref().map_or_else(String::new, ToString::to_string),
        entry: view.sites().is_entry(id),
        site: view.sites().of(id).as_ref().map_or_else(String::new, ToString::to_string),
    })
}
