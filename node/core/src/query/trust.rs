//! Queries about the roster: which nodes were admitted, and by which node or token.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{RosterEntry, TokenId};
use serde::Serialize;

use crate::engine::Node;
use crate::nodes::roster;
pub use crate::nodes::roster::AdmittedNode;
use crate::text::token_text;

/// Every node that was ever admitted and whose admission this version can read, in the order of their ids.
#[must_use]
pub fn rostered(node: &Node) -> Vec<AdmittedNode> {
    roster::admissions(node.snapshot())
}

/// A node that another node admitted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct AdmittedRow {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The join token that it presented.
    pub token: String,
    /// When it was admitted (milliseconds since 1970).
    pub at_ms: u64,
    /// Its member state; none if it was removed.
    pub state: Option<MemberState>,
}

/// The nodes that were admitted by a node or by one of its tokens.
#[must_use]
pub fn admitted_by(node: &Node, who: NodeId) -> Vec<AdmittedRow> {
    let issued = tokens_of(node, who);
    let by_it = |entry: &RosterEntry| {
        entry.node != who
            && (entry.admitted_by == Some(who) || entry.token.is_some_and(|token| issued.contains(&token)))
    };
    let row = |known: AdmittedNode| AdmittedRow {
        id: known.node.to_string(),
        name: known.name,
        token: known.entry.token.map_or_else(String::new, token_text),
        at_ms: known.entry.at.0,
        state: node.gossip().member_state(known.node),
    };
    rostered(node).into_iter().filter(|known| by_it(&known.entry)).map(row).collect()
}

/// The tokens that a node issued and that were not removed.
#[must_use]
pub fn tokens_of(node: &Node, issuer: NodeId) -> Vec<TokenId> {
    node.view().tokens().values().filter(|token| token.issuer == issuer).map(|token| token.id).collect()
}
