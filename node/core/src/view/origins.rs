//! Tracks the node that has each stack's Compose file. The stack's new folders are made there if possible.
//!
//! The services of a project that has moved in prefer the host on which Docker Compose ran them. That host has their
//! images, and clients know its address.

use alloc::collections::BTreeMap;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Origin, ReplicaKey, Slot, StackName, VolumeName};
use dunlin_gossip::wire::{Record, RecordId};

use super::View;
use super::apply::Change;
use crate::contract::{DeployOptions, MoveIn};

impl View {
    /// This view as it would be once a deploy on this node has recorded its origin.
    #[must_use]
    pub fn with_origin(mut self, stack: &StackName, options: &DeployOptions) -> Self {
        if let Some(origin) = self.next_origin(stack, options) {
            self.set_origin(stack.clone(), Some(origin));
        }
        self
    }

    /// This view as it would be once this node has recorded that a project moves in.
    #[must_use]
    pub fn with_move_in(mut self, move_in: &MoveIn) -> Self {
        self.set_origin(move_in.stack.clone(), Some(move_in.origin(self.me)));
        for (volume, home) in move_in.homes(self.me, Hlc::default()) {
            self.set_home(&volume, Some(home));
        }
        self
    }

    /// The origin that a deploy on this node records. None if the deploy names no folder.
    pub(crate) fn next_origin(&self, stack: &StackName, options: &DeployOptions) -> Option<Origin> {
        Some(Origin {
            node: self.me,
            folder: options.folder.clone()?,
            moved_in_on: self.moved_in_on(stack, options),
            knows_sites: self.origins.get(stack).is_some_and(|origin| origin.knows_sites),
            originals: self.originals_of_stack(stack).to_vec(),
        })
    }

    /// The node on which the project of a deploy has moved in from Docker Compose, if it has. Once the stack is removed,
    /// only a deploy from its last folder counts as the same project.
    #[must_use]
    pub fn moved_in_on(&self, stack: &StackName, options: &DeployOptions) -> Option<NodeId> {
        let origin = self.origins.get(stack)?;
        let is_same_project = self.stacks().contains_key(stack) || options.folder.as_ref() == Some(&origin.folder);
        if is_same_project { origin.moved_in_on } else { None }
    }

    /// The first replica of each service that has moved in, with the node on which Docker Compose ran it.
    pub(super) fn moved_in_replicas(&self) -> BTreeMap<ReplicaKey, NodeId> {
        let mut nodes = BTreeMap::new();
        for (stack, origin) in &self.origins {
            let Some(node) = origin.moved_in_on else { continue };
            for (service, current) in self.services_of(stack) {
                // The preferences that the file states count for more.
                if current.service.spec.placing.affinities.iter().all(|affinity| affinity.weight.is_none()) {
                    nodes.insert(ReplicaKey { service: service.clone(), slot: Slot::Number(1) }, node);
                }
            }
        }
        nodes
    }

    /// The node whose host has a stack's Compose file.
    pub(crate) fn origin_of(&self, stack: &StackName) -> Option<NodeId> {
        // Over SSH, the folder is written as `HOST:/PATH`, and is on no node.
        self.origins.get(stack).filter(|origin| origin.folder.starts_with('/')).map(|origin| origin.node)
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
        let originals = origin.as_ref().map(|origin| origin.originals.as_slice()).unwrap_or_default();
        self.contents.version += u64::from(originals != self.originals_of_stack(&stack));
        match origin {
            Some(origin) => self.origins.insert(stack, origin),
            None => self.origins.remove(&stack),
        };
    }
}
