//! Lists the conflicts, and finds one by its name.

use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::wire::{Record, RecordId};

use crate::conflicts::{ConflictRow, register_name, row};
use crate::engine::Node;

/// All conflicts, in the order of their registers.
#[must_use]
pub fn conflicts(node: &Node) -> Vec<ConflictRow> {
    node.gossip().state().conflicts().filter_map(|(winner, siblings)| row(node.snapshot(), winner, siblings)).collect()
}

/// The register of a conflict by its name in [`ConflictRow::what`], or without the stack where that is unambiguous.
#[must_use]
pub fn conflict_named(node: &Node, text: &str) -> Vec<(String, RecordId)> {
    let named = |winner: &Record| (register_name(node.snapshot(), winner.id()), winner.id().clone());
    let state = node.gossip().state();
    let real = state.conflicts().filter(|(winner, siblings)| row(node.snapshot(), winner, siblings).is_some());
    let all: Vec<(String, RecordId)> = real.map(|(winner, _)| named(winner)).collect();
    let exact: Vec<_> = all.iter().filter(|(name, _)| name == text).cloned().collect();
    if !exact.is_empty() {
        return exact;
    }
    all.into_iter().filter(|(name, _)| name.split_once('/').is_some_and(|(_, service)| service == text)).collect()
}
