//! The names of nodes and services, as events and answers show them.

use dunlin_core::Node;
use dunlin_core::contract::{Rejection, RequestRejection};
use dunlin_core::text::published_name;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::ServiceKey;

/// A node's name: the one that it publishes, else the one in its admission, else its id.
pub(crate) fn name(node: &Node, id: NodeId) -> String {
    known_name(node, id).unwrap_or_else(|| id.to_string())
}

/// The name that a node publishes, or else the name in its admission. None after its removal.
pub(crate) fn known_name(node: &Node, id: NodeId) -> Option<String> {
    let published = published_name(node.view(), id).cloned();
    published.or_else(|| Some(node.admission_of(id)?.name)).map(|name| name.to_string())
}

/// Parses `stack/service`. The service need not exist.
pub(crate) fn service_key(text: &str) -> Result<ServiceKey, Rejection> {
    ServiceKey::parse(text).ok_or_else(|| RequestRejection::NotAServiceKey { text: text.into() }.into())
}
