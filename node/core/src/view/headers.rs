//! Reads what nodes state about themselves, and whether they are present.

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::NodeHeader;

use super::View;

/// The headers of the nodes that are up.
pub(crate) fn live_headers(view: &View) -> impl Iterator<Item = (NodeId, &NodeHeader)> {
    let live = view.nodes().iter().filter(|(_, known)| view.is_up_state(known.state));
    live.filter_map(|(node, known)| Some((*node, known.stated()?)))
}

/// The header that a node has published.
pub(crate) fn header_of(view: &View, node: NodeId) -> Option<&NodeHeader> {
    view.nodes().get(&node)?.stated()
}

/// A node's label `zone`, whether its agent or an operator has set that.
pub(crate) fn zone_of(view: &View, node: NodeId) -> Option<&str> {
    view.nodes().get(&node)?.header.as_ref()?.labels.get("zone").map(|zone| zone.as_str())
}

/// True if a member is alive or suspect, so a write can wait for it.
pub(crate) const fn is_there(state: MemberState) -> bool {
    matches!(state, MemberState::Alive | MemberState::Suspect)
}
