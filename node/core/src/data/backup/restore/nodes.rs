//! Maps the nodes of a backup to those of the present cluster, and their labels and names in constraints with them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::slice;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Constraint, ConstraintOp, DriverKind, NodeHeader};
use dunlin_placement::ConstraintSet;

use super::Restore;
use crate::contract::BackupRejection;
use crate::data::backup::state::{ClusterState, SavedService};
use crate::text::listed;

const LABEL: &str = "node.labels.";
const NAME: &str = "node.hostname";
const ID: &str = "node.id";

pub(super) struct NodeMap<'a> {
    saved: &'a ClusterState,
    /// The live nodes of this version, with the labels that they will have.
    headers: BTreeMap<NodeId, NodeHeader>,
    /// The node for each old name.
    pub(super) by_name: BTreeMap<String, NodeId>,
}

impl<'a> NodeMap<'a> {
    /// An old node becomes the chosen one, or the one with its name. The others spread by the size of their data.
    pub(super) fn new(restore: Restore<'a>, chosen: &BTreeMap<String, String>) -> Result<Self, BackupRejection> {
        let Restore { view, saved, summary, .. } = restore;
        let live = view.nodes().iter().filter(|(id, _)| view.is_up(**id) && !view.is_drained(**id));
        let headers = live.filter_map(|(id, known)| Some((*id, known.header.as_deref()?.clone()))).collect();
        let mut map = Self { saved, headers, by_name: BTreeMap::new() };
        let mut sizes: BTreeMap<&String, u64> = saved.nodes.values().map(|node| (&node.name, 0)).collect();
        for part in &summary.parts {
            let home = part.roots.keys().find_map(|root| saved.nodes.get(&saved.homes.get(root)?.0.node.to_string()));
            if let Some(size) = home.and_then(|home| sizes.get_mut(&home.name)) {
                *size += part.bytes.max(1);
            }
        }
        for (old, new) in chosen {
            if !sizes.contains_key(old) {
                let known = listed(sizes.into_keys().cloned().collect());
                return Err(BackupRejection::UnknownNode { name: old.clone(), known });
            }
            map.find_present(new).ok_or_else(|| BackupRejection::UnfitNode { name: new.clone() })?;
        }
        let find_fixed = |old: &String| map.find_present(chosen.get(old).unwrap_or(old));
        let mut olds: Vec<_> = sizes.into_iter().map(|(old, size)| (old, size, find_fixed(old))).collect();
        olds.sort_by_key(|(_, size, fixed)| (fixed.is_none(), Reverse(*size)));
        // The bytes and the number of the old nodes that each node stands for.
        let mut loads: BTreeMap<NodeId, (u64, usize)> = BTreeMap::new();
        for (old, size, fixed) in olds {
            let emptiest = map.headers.iter().min_by_key(|(id, header)| {
                let (bytes, count) = loads.get(*id).copied().unwrap_or_default();
                (!map.has_engine(**id), count > 0, if size > 0 { bytes } else { 0 }, count, &header.name)
            });
            let node = fixed.or_else(|| emptiest.map(|(id, _)| *id)).ok_or(BackupRejection::NoEngine)?;
            let load = loads.entry(node).or_default();
            *load = (load.0 + size, load.1 + 1);
            map.by_name.insert(old.clone(), node);
        }
        Ok(map)
    }

    fn find_present(&self, name: &str) -> Option<NodeId> {
        self.headers.iter().find(|(_, header)| header.name.as_str() == name).map(|(id, _)| *id)
    }

    pub(super) fn has_engine(&self, node: NodeId) -> bool {
        self.headers.get(&node).is_some_and(|header| header.drivers.contains(&DriverKind::Docker))
    }

    /// The node that stands for the old one with this id.
    pub(super) fn find_by_id(&self, id: &str) -> Option<NodeId> {
        self.by_name.get(&self.saved.nodes.get(id)?.name).copied()
    }

    /// Gives nodes the labels of their old ones that these services ask for, and returns them. A label that any node
    /// has already is left to the operator.
    pub(super) fn copy_labels<'s>(
        &mut self,
        services: impl Iterator<Item = &'s SavedService>,
    ) -> BTreeMap<NodeId, BTreeMap<String, String>> {
        let mut keys: BTreeSet<&str> = BTreeSet::new();
        for spec in services.map(|saved| &saved.service.0.spec) {
            keys.extend(spec.constraints.iter().filter_map(|constraint| constraint.attribute.strip_prefix(LABEL)));
            keys.extend(spec.placing.skews.iter().map(|skew| skew.label.as_str()));
            keys.extend(spec.placing.affinities.iter().filter_map(|affinity| affinity.label.as_deref()));
        }
        keys.retain(|key| self.headers.values().all(|header| !header.labels.contains_key(*key)));
        let mut copied: BTreeMap<NodeId, BTreeMap<String, String>> = BTreeMap::new();
        for old in self.saved.nodes.values() {
            let Some(node) = self.by_name.get(&old.name) else { continue };
            let Some(header) = self.headers.get_mut(node) else { continue };
            for (key, value) in old.labels.iter().filter(|(key, _)| keys.contains(key.as_str())) {
                header.labels.insert(key.clone(), value.clone());
                copied.entry(*node).or_default().insert(key.clone(), value.clone());
            }
        }
        copied
    }

    /// Puts the new nodes into constraints. Then drops those on names and labels that would leave no node, or exclude
    /// the `home` of the data. Returns the changes as sentences.
    pub(super) fn adapt(&self, constraints: &mut Vec<Constraint>, home: Option<NodeId>) -> Vec<String> {
        let mut nodes: Vec<_> = self.headers.iter().filter(|(id, _)| home.is_none_or(|home| home == **id)).collect();
        let mut changes = Vec::new();
        for old in core::mem::take(constraints) {
            let new = Constraint { value: self.rename(&old).unwrap_or_else(|| old.value.clone()), ..old.clone() };
            let set = ConstraintSet::new(slice::from_ref(&new));
            let fitting: Vec<_> = nodes.iter().copied().filter(|(id, it)| set.violated(**id, it).is_none()).collect();
            let why = if home.is_some() { "the node with its data does not meet it" } else { "no node meets it" };
            if !fitting.is_empty() || nodes.is_empty() {
                nodes = fitting;
                changes.extend((new != old).then(|| format!("`{old}` becomes `{new}`")));
            } else if [NAME, ID].contains(&&*old.attribute) || old.attribute.starts_with(LABEL) {
                changes.push(format!("`{old}` is dropped, because {why}"));
                continue;
            } else {
                changes.push(format!("`{old}` keeps it from running, because {why}"));
            }
            constraints.push(new);
        }
        changes
    }

    /// The value of a constraint that lists nodes, if one of them changes.
    fn rename(&self, constraint: &Constraint) -> Option<String> {
        use ConstraintOp::{Equal, In, NotEqual, NotIn};
        let rename = |old: &str| match constraint.attribute.as_str() {
            NAME => Some(self.headers.get(self.by_name.get(old)?)?.name.to_string()),
            ID => Some(self.find_by_id(old)?.to_string()),
            _ => None,
        };
        let old: Vec<&str> = constraint.value.split(',').map(str::trim).collect();
        let new: Vec<String> = old.iter().map(|old| rename(old).unwrap_or_else(|| (*old).to_string())).collect();
        (matches!(constraint.op, Equal | NotEqual | In | NotIn) && new != old).then(|| new.join(", "))
    }
}
