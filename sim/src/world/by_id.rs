//! Maps each node id to its one host. Every packet needs a lookup, so this is a sorted vector and not a tree.

use dunlin_gossip::id::NodeId;

use crate::world::net::HostNo;

/// Sorted by node id. Ids are hashes, so a lookup estimates the position and scans from there.
#[derive(Debug, Default)]
pub(crate) struct ById(Vec<(NodeId, HostNo)>);

impl ById {
    fn find(&self, node: &NodeId) -> Result<usize, usize> {
        let Self(all) = self;
        let guess = usize::try_from((u128::from(node.short()) * all.len() as u128) >> 64).unwrap_or(0);
        // This is the only comparison of ids that compiles without a branch.
        let is_behind = |(other, _): &&(NodeId, HostNo)| node <= other;
        let before = all[..guess].iter().rev().take_while(is_behind).count();
        let after = all[guess..].iter().take_while(|entry| !is_behind(entry)).count();
        let place = guess - before + after;
        if all.get(place).is_some_and(|(other, _)| other == node) { Ok(place) } else { Err(place) }
    }

    /// The host of a node.
    pub(crate) fn get(&self, node: &NodeId) -> Option<&HostNo> {
        self.find(node).ok().and_then(|place| self.0.get(place)).map(|(_, no)| no)
    }

    pub(crate) fn contains_key(&self, node: &NodeId) -> bool {
        self.find(node).is_ok()
    }

    /// Replaces the node of a host.
    pub(crate) fn replace(&mut self, before: &NodeId, node: NodeId, no: HostNo) {
        if let Ok(place) = self.find(before) {
            self.0.remove(place);
        }
        if let Err(place) = self.find(&node) {
            self.0.insert(place, (node, no));
        }
    }

    /// All entries, in order of node ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&NodeId, &HostNo)> {
        self.0.iter().map(|(node, no)| (node, no))
    }
}

impl FromIterator<(NodeId, HostNo)> for ById {
    fn from_iter<T: IntoIterator<Item = (NodeId, HostNo)>>(all: T) -> Self {
        let mut all: Vec<_> = all.into_iter().collect();
        all.sort_unstable();
        Self(all)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use dunlin_gossip::rng::Seed;

    use super::*;

    #[test]
    fn lookups_match_btree_map() {
        let mut rng = Seed(1).rng();
        let mut node = || NodeId((u128::from(rng.next_u64()) << 64).to_be_bytes());
        let nodes: Vec<NodeId> = (0..300).map(|_| node()).collect();
        let mut tree: BTreeMap<NodeId, HostNo> = nodes.iter().copied().zip(0..).collect();
        let mut all: ById = tree.iter().map(|(node, no)| (*node, *no)).collect();
        for (no, before) in (0..).zip(&nodes).step_by(2) {
            let after = node();
            tree.remove(before);
            tree.insert(after, no);
            all.replace(before, after, no);
            assert!(all.get(before).is_none() && all.get(&after) == Some(&no));
        }
        assert!(all.iter().eq(tree.iter()));
        assert!(nodes.iter().all(|node| all.get(node) == tree.get(node)));
    }
}
