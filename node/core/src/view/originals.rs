//! Finds the originals that a specification's shipped files follow, and their newest content.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    ContainerOption, Mode, MountAccess, Original, OriginalContent, OriginalUse, Purpose, ReplicaKey, ServiceKey,
    ServiceSpec, Slot, StackName, Workload,
};
use dunlin_gossip::wire::{Record, RecordId};

use super::View;
use super::apply::Change;
use super::mounts::binds;
use crate::contract::RUN_OF_LABEL;

/// The published contents of all originals.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contents {
    /// Each content with the time of its write.
    pub(crate) records: BTreeMap<RecordId, (Hlc, Arc<OriginalContent>)>,
    /// Counts the changes of the contents, and of the stacks' lists of originals.
    pub(crate) version: u64,
}

impl Contents {
    /// The references of the contents that lie in the image stores.
    pub(crate) fn list_stored(&self) -> impl Iterator<Item = &str> {
        self.records.values().filter_map(|(_, content)| content.tree.as_stored())
    }
}

/// True if a specification has content that follows an original. A rollback may bring one that uses it in another way.
pub(crate) fn is_followed_by(original: &Original, key: &ServiceKey, spec: &ServiceSpec) -> bool {
    match &original.usage {
        OriginalUse::Mount { source, access } => {
            let mut shipments = spec.workload.shipments().iter();
            shipments.any(|shipment| shipment.purpose == Purpose::Copy && shipment.source == *source)
                && (!is_written_by(original, spec) || *access == MountAccess::Writable)
        }
        OriginalUse::Declared { service, target, deployed } => {
            let name = spec.labels.get(RUN_OF_LABEL).map_or(key.service.as_str(), |name| name.as_str());
            name == service.as_str()
                && spec.workload.files().any(|it| it.target == *target && deployed.contains(&hash64(&it.content.0)))
        }
    }
}

/// True if a specification mounts an original for writing.
pub(crate) fn is_written_by(original: &Original, spec: &ServiceSpec) -> bool {
    let OriginalUse::Mount { source, .. } = &original.usage else { return false };
    binds(spec).any(|(path, _, mount)| path == *source && !mount.read_only)
}

impl View {
    /// The originals that a stack's last deploy has recorded.
    pub(crate) fn originals_of_stack(&self, stack: &StackName) -> &[Original] {
        self.origins.get(stack).map(|origin| origin.originals.as_slice()).unwrap_or_default()
    }

    /// The stacks that have originals.
    pub(crate) fn stacks_with_originals(&self) -> impl Iterator<Item = &StackName> {
        self.origins.iter().filter(|(_, origin)| !origin.originals.is_empty()).map(|(stack, _)| stack)
    }

    /// The originals that a service's containers follow under this specification.
    pub fn originals_of<'a>(
        &'a self,
        key: &'a ServiceKey,
        spec: &'a ServiceSpec,
    ) -> impl Iterator<Item = &'a Original> {
        self.originals_of_stack(&key.stack).iter().filter(move |original| is_followed_by(original, key, spec))
    }

    /// The only replica of each service that may write to an original, with the original's node. Only there does the
    /// host see what the container writes.
    pub(super) fn locate_writers_of_originals(&self) -> Vec<(ReplicaKey, NodeId)> {
        let mut nodes = Vec::new();
        for (key, current) in self.stacks_with_originals().flat_map(|stack| self.services_of(stack)) {
            let spec = &current.service.spec;
            // The preferences that the file states count for more.
            let has_preference = spec.placing.affinities.iter().any(|affinity| affinity.weight.is_some());
            if current.service.mode == Mode::Replicated(1)
                && !has_preference
                && let Some(original) = self.originals_of(key, spec).find(|original| is_written_by(original, spec))
            {
                nodes.push((ReplicaKey { service: key.clone(), slot: Slot::Number(1) }, original.node));
            }
        }
        nodes
    }

    /// The newest content of an original, with the time of its write. None until its node has published one.
    pub(crate) fn content_of(&self, original: &Original) -> Option<(Hlc, &OriginalContent)> {
        let (written, content) =
            self.contents.records.get(&RecordId::original_content(original.node, &original.path))?;
        (content.path == original.path).then_some((*written, &**content))
    }

    /// A specification's workload, with the newest content in each file that follows an original.
    pub(crate) fn with_newest_files(&self, key: &ServiceKey, spec: &ServiceSpec) -> Workload {
        let mut workload = spec.workload.clone();
        let Workload::Docker(container) = &mut workload else { return workload };
        for original in self.originals_of(key, spec) {
            let Some((_, content)) = self.content_of(original) else { continue };
            for option in &mut container.options {
                replace_content(option, &original.usage, content);
            }
        }
        workload
    }

    pub(super) fn apply_original_content(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        match record {
            Some(record) => {
                let Some(content) = record.read_as::<OriginalContent>() else { return Change::Unreadable };
                self.contents.records.insert(id.clone(), (record.hlc(), Arc::new(content)));
            }
            None => {
                self.contents.records.remove(id);
            }
        }
        self.contents.version += 1;
        Change::Nothing
    }
}

fn replace_content(option: &mut ContainerOption, usage: &OriginalUse, content: &OriginalContent) {
    let bytes = content.tree.as_file();
    match (option, usage) {
        // The driver keeps a container's writes only to a small file.
        (_, OriginalUse::Mount { access: MountAccess::Writable, .. }) if bytes.is_none() => {}
        (ContainerOption::Shipments(shipments), OriginalUse::Mount { source, .. }) => {
            for shipment in shipments.iter_mut().filter(|it| it.purpose == Purpose::Copy && it.source == *source) {
                shipment.tree.clone_from(&content.tree);
            }
        }
        (ContainerOption::Configs(files) | ContainerOption::Secrets(files), OriginalUse::Declared { target, .. }) => {
            if let Some(bytes) = bytes
                && let Some(file) = files.iter_mut().find(|file| file.target == *target)
            {
                file.content.0 = bytes.to_vec();
            }
        }
        _ => {}
    }
}
