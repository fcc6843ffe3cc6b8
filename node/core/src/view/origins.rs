//! Tracks the node that has each stack's Compose file. The stack's new folders are made there if possible.

use alloc::collections::BTreeMap;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Origin, StackName, VolumeName};
use dunlin_gossip::wire::{Record, RecordId};

use super::View;
use super::apply::Change;
use crate::contract::DeployOptions;

impl View {
    /// This view as it would be once a deploy on this node has recorded its origin.
    #[must_use]
    pub fn with_origin(mut self, stack: &StackName, options: &DeployOptions) -> Self {
        if let Some(folder) = options.folder.clone() {
            self.set_origin(stack.clone(), Some(Origin { node: self.me, folder }));
        }
        self
    }

    /// The node whose host has a stack's Compose file.
    pub(crate) fn origin_of(&self, stack: &StackName) -> Option<NodeId> {
        self.origins.get(stack).copied()
    }

    /// The mounted folders that have no home yet, each with the origin of its stack.
    pub(super) fn new_folders(&self) -> BTreeMap<VolumeName, NodeId> {
        let mut found = BTreeMap::new();
        for (service, _, volumes) in self.mounts_where(|volumes| volumes.iter().any(VolumeName::is_folder)) {
            let Some(origin) = self.origin_of(&service.stack) else { continue };
            let new = volumes.into_iter().filter(|volume| volume.is_folder() && !self.volumes.contains_key(volume));
            found.extend(new.map(|folder| (folder, origin)));
        }
        found
    }

    pub(super) fn apply_origin(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        if let Some(stack) = core::str::from_utf8(&id.key).ok().and_then(|text| StackName::new(text).ok()) {
            self.set_origin(stack, record.and_then(Record::read_as));
        }
        Change::Nothing
    }

    fn set_origin(&mut self, stack: StackName, origin: Option<Origin>) {
        // Over SSH, the folder is written as `HOST:/PATH`, and is on no node.
        match origin.filter(|origin| origin.folder.starts_with('/')) {
            Some(origin) => self.origins.insert(stack, origin.node),
            None => self.origins.remove(&stack),
        };
    }
}
