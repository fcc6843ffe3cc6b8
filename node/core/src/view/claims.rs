//! The allocations of one replica, ordered by node and id.
//!
//! A replica nearly always has one allocation. It is stored inline, so copying a page of replicas does not allocate
//! memory for each.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::slice;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation};

/// An allocation with its node and id.
pub(super) type Claim = (NodeId, AllocId, Arc<Allocation>);

/// A non-empty list of claims.
#[derive(Clone, Debug)]
pub(super) enum Claims {
    One(Claim),
    More(Vec<Claim>),
}

impl Claims {
    pub(super) fn as_slice(&self) -> &[Claim] {
        match self {
            Self::One(claim) => slice::from_ref(claim),
            Self::More(claims) => claims,
        }
    }

    /// Inserts a claim, or replaces the one with the same node and id.
    pub(super) fn put(&mut self, claim: Claim) {
        let key = |claim: &Claim| (claim.0, claim.1);
        match self {
            Self::One(held) if key(held) == key(&claim) => *held = claim,
            Self::One(held) => {
                let mut both = Vec::from([held.clone(), claim]);
                both.sort_unstable_by_key(key);
                *self = Self::More(both);
            }
            Self::More(claims) => match claims.binary_search_by_key(&key(&claim), key) {
                Ok(at) => {
                    if let Some(held) = claims.get_mut(at) {
                        *held = claim.clone();
                    }
                }
                Err(at) => claims.insert(at, claim),
            },
        }
    }

    /// Removes a claim if others remain. Returns true if it is the only one: the caller then drops the list.
    pub(super) fn drop_or_last(&mut self, node: NodeId, id: AllocId) -> bool {
        let is_it = |claim: &Claim| (claim.0, claim.1) == (node, id);
        match self {
            Self::One(held) => is_it(held),
            Self::More(claims) => {
                claims.retain(|claim| !is_it(claim));
                if claims.len() == 1
                    && let Some(last) = claims.pop()
                {
                    *self = Self::One(last);
                }
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use dunlin_gossip::model::{
        Epoch, Mode, ReplicaKey, Service, ServiceKey, ServiceName, ServiceSpec, Slot, StackName, Workload,
    };
    use dunlin_gossip::rng::Seed;
    use dunlin_gossip::time::Wall;

    use super::*;
    use crate::claims::rules;
    use crate::view::View;

    #[test]
    fn lookup_by_replica_and_by_node_find_same_claims() {
        let stack = StackName::new("shop").expect("a name");
        let service = ServiceName::new("web").expect("a name");
        let service = ServiceKey { stack, service };
        let run = |due| ReplicaKey { service: service.clone(), slot: Slot::Run(due, 1) };
        let mut view = View::empty(NodeId([9; 16]));
        let spec = ServiceSpec::bare(Workload::program("web"));
        view.suppose(&service, Some(Service { mode: Mode::Replicated(1), spec }));
        let current = view.services()[&service].clone();
        let (_, claim) = rules::new_claim(view.me(), &run(0), &current, Vec::new(), Vec::new(), Epoch(0), Wall(0));
        let mut oracle = BTreeMap::new();
        let mut rng = Seed(1).rng();
        for step in 0..1_500 {
            // First overwrite a few ids repeatedly, then give each node too many claims for a linear scan.
            let ids = if step < 500 { 3 } else { 200 };
            let [node, id, due] = [3, ids, 4].map(|bound| rng.below(bound));
            let node = NodeId(u128::from(node).to_be_bytes());
            let id = AllocId(id);
            let new = Allocation { replica: run(due), epoch: Epoch(step), ..claim.clone() };
            let new = (due > 0).then(|| Arc::new(new));
            let before = match &new {
                Some(new) => oracle.insert((node, id), Arc::clone(new)),
                None => oracle.remove(&(node, id)),
            };
            assert_eq!(view.set_allocation(node, id, new), before);
            for replica in (1..4).map(run) {
                let all = oracle.values().map(|alloc| &**alloc).filter(|alloc| alloc.replica == replica);
                let all: Vec<&Allocation> = all.collect();
                assert!(view.of_replica(&replica).map(|(.., alloc)| alloc).eq(all.iter().copied()));
                let nodes = view.nodes().iter();
                let by_node = nodes.flat_map(|(node, known)| view.claims_at(*node, known, &service, replica.slot));
                assert!(by_node.eq(all));
            }
        }
    }
}
