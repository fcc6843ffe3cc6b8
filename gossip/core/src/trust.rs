//! Follows the roster in the replicated state and reports to the shell which peers it may talk to.
//!
//! Admissions and removals are facts in the replicated state, and a removal always wins. This module only knows which
//! node a key or certificate belongs to. The shell has the cryptography and verifies them.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;

use crate::contract::PeerChange;
use crate::id::NodeId;
use crate::model::RosterEntry;
use crate::paged::PagedMap;
use crate::state::State;
use crate::wire::{Class, Kind, Record, RecordId};

/// The roster as last reported to the shell.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    admitted: PagedMap<NodeId, Arc<AdmittedNode>>,
    removed: BTreeSet<NodeId>,
}

/// The data about one node that was last reported to the shell.
#[derive(Debug)]
struct AdmittedNode {
    /// The hash of the node's admission record.
    admission: u64,
    entry: RosterEntry,
    addresses: Vec<SocketAddr>,
}

impl Roster {
    /// True if the node is admitted and not removed.
    #[must_use]
    pub fn admits(&self, node: NodeId) -> bool {
        self.admitted.contains_key(&node)
    }

    /// True if the node was removed.
    #[must_use]
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// The admitted nodes, in order.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.admitted.keys().copied()
    }

    /// The node that founded the cluster: the earliest admitted node without `admitted_by`. A cluster has only one.
    #[must_use]
    pub fn founder(&self) -> Option<NodeId> {
        let founders = self.admitted.values().map(|known| &known.entry).filter(|entry| entry.admitted_by.is_none());
        founders.min_by_key(|entry| (entry.at, entry.node)).map(|entry| entry.node)
    }

    /// Loads the roster from the state at boot and reports every peer, in order of node id. Removals come first, so
    /// that a removed node learns of its removal from any node that it contacts.
    pub fn load(&mut self, state: &State, mut report: impl FnMut(PeerChange)) {
        let removals = state.of_kind(Kind::REMOVAL).filter_map(|(id, _)| node_of(id));
        self.removed = removals.collect();
        for node in &self.removed {
            report(PeerChange::Removed { node: *node });
        }
        let nodes: Vec<NodeId> = state.of_kind(Kind::ROSTER).filter_map(|(id, _)| node_of(id)).collect();
        let changes = nodes.into_iter().filter_map(|node| self.refresh(state, node));
        changes.chain(state.forgotten_nodes().map(|node| PeerChange::Forgotten { node })).for_each(report);
    }

    /// Updates the roster after a register changed. Returns the change to report to the shell, if any.
    pub fn follow(&mut self, state: &State, id: &RecordId) -> Option<PeerChange> {
        match (id.class, id.kind) {
            (Class::GrowOnly, Kind::ROSTER) => {
                let node = node_of(id)?;
                if state.value(id).is_some() {
                    return self.refresh(state, node);
                }
                self.admitted.remove(&node);
                state.forgotten(node).map(|_| PeerChange::Forgotten { node })
            }
            (Class::OneWriter, Kind::HEADER) => self.refresh(state, node_of(id)?),
            (Class::GrowOnly, Kind::REMOVAL) => {
                let node = node_of(id)?;
                let new = self.removed.insert(node);
                self.admitted.remove(&node);
                new.then_some(PeerChange::Removed { node })
            }
            _ => None,
        }
    }

    fn refresh(&mut self, state: &State, node: NodeId) -> Option<PeerChange> {
        if self.removed.contains(&node) {
            return None;
        }
        // An unreadable entry admits nobody here. It stays in the state for nodes that can read it.
        let admission = state.value(&RecordId::roster(node))?;
        let known = self.admitted.get(&node);
        let read: RosterEntry;
        let entry = match known.filter(|known| known.admission == admission.hash()) {
            Some(known) => &known.entry,
            None => {
                read = admission.read_as()?;
                &read
            }
        };
        if entry.node != node {
            return None;
        }
        let header = state.value(&RecordId::header(node)).and_then(Record::header);
        let mut addresses = header.map(|header| header.list_dial_addresses()).unwrap_or_default();
        for address in &entry.addresses {
            if !addresses.contains(address) {
                addresses.push(*address);
            }
        }
        // The usual case: the header changed for another reason.
        if known.is_some_and(|known| known.entry == *entry && known.addresses == addresses) {
            return None;
        }
        let entry = entry.clone();
        let known = AdmittedNode { admission: admission.hash(), entry: entry.clone(), addresses: addresses.clone() };
        self.admitted.insert(node, Arc::new(known));
        Some(PeerChange::Admitted { entry, addresses })
    }
}

fn node_of(id: &RecordId) -> Option<NodeId> {
    id.key.first_chunk::<16>().map(|key| NodeId(*key))
}
