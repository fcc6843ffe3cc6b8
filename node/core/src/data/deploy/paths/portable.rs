//! The rules for a *portable* path: an absolute, read-only one that a node has and others lack. A deploy fetches its
//! content from that node and ships it.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{EntryKind, FileTree, VolumeName};

use super::{Rules, SQLITE, Treatment};
use crate::contract::paths::{Finding, Kind};
use crate::data::deploy::holders::{is_missing_somewhere, is_same};
use crate::data::deploy::host_paths::{PathOwner, is_pinned};
use crate::view::mounts::{binds, is_within};

/// The start of a key or a certificate in the PEM format.
const PEM: &[u8] = b"-----BEGIN ";

/// False for content that looks secret, or that another program probably renews.
#[must_use]
pub fn may_ship_unasked(tree: &FileTree) -> bool {
    tree.0.iter().all(|entry| match &entry.kind {
        EntryKind::File(bytes) => {
            let has_pem = bytes.0.windows(PEM.len()).any(|window| window == PEM);
            entry.mode & 0o004 != 0 && !has_pem && !bytes.0.starts_with(SQLITE)
        }
        EntryKind::Folder => entry.mode & 0o005 == 0o005,
        EntryKind::Link(_) => true,
        EntryKind::Stored(_) => false,
    })
}

impl Rules<'_> {
    /// The portable paths, each with the node that has its content.
    pub(in crate::data::deploy) fn list_sources(&self) -> BTreeMap<String, NodeId> {
        self.usage.keys().filter_map(|path| Some((path.clone(), self.find_source(path)?))).collect()
    }

    /// The node from which to fetch a path. None unless it is portable.
    pub(in crate::data::deploy) fn find_source(&self, path: &str) -> Option<NodeId> {
        if !self.is_absolute_and_read_only(path) || PathOwner::of(path) != PathOwner::Service {
            return None;
        }
        // A running service keeps seeing its host's path, unless the user switches.
        if self.needs_original(path) || (self.as_before(path).is_some() && !self.deploy.is_switched(path)) {
            return None;
        }

        // A silent node may have its own version.
        let have_all_answered = self.survey.len() == self.cluster.nodes.len();
        let is_lacking = have_all_answered && is_missing_somewhere(&VolumeName(path.to_string()), self.survey);
        let holders = self.list_originals(path);
        let (node, first) = *holders.first()?;
        let is_plain = |found: &Finding| {
            found.has_content() && found.moved_note.is_none() && found.mount_point.as_deref() != Some(path)
        };
        let are_equal = holders.iter().all(|(_, found)| is_plain(found) && is_same(first, found));
        (are_equal && (is_lacking || self.is_shipped(path)) && !self.is_on_network(path)).then_some(node)
    }

    /// Treats a path that is portable, or was at the last deploy. None leaves it to the other rules.
    pub(super) fn treat_portable(&self, path: &str) -> Option<Treatment> {
        if !self.is_absolute_and_read_only(path) {
            return None;
        }
        let answer = self.deploy.fetched.get(path);
        if let Some(Some(tree)) = answer {
            return Some(Treatment::Copied(tree.clone()));
        }

        let last = *self.before.copies.get(path)?;
        let is_unreachable =
            self.list_originals(path).is_empty() || (answer.is_none() && self.find_source(path).is_some());
        Some(if is_unreachable { Treatment::Copied(last.clone()) } else { Treatment::Own })
    }

    /// The nodes that have a path. An empty folder, as `docker run -v` leaves one, does not replace shipped content.
    fn list_originals(&self, path: &str) -> Vec<(NodeId, &Finding)> {
        let mut holders = self.holders(path);
        holders.retain(|(_, found)| found.kind != Kind::EmptyFolder || !self.is_shipped(path));
        holders
    }

    fn is_absolute_and_read_only(&self, path: &str) -> bool {
        self.deploy.paths.get(path).is_some_and(|local| !local.usage.is_beside && !local.usage.is_shared)
            && !self.usage_of(path).is_written
            && self.changed_file(path).is_none()
    }

    /// True if a copy would miss the writes of a container, or if a service probably means the path of its own host.
    /// Jobs count, because a backup must not read a copy.
    fn needs_original(&self, path: &str) -> bool {
        let written = self.usage.iter().filter(|(_, usage)| usage.is_written).map(|(other, _)| other);
        let mut containers = self.survey.values().flat_map(|report| &report.containers);
        let mut users = self.deploy.services.values().filter(|it| binds(&it.spec).any(|(other, ..)| other == path));

        written
            .chain(&self.folders)
            .chain(&self.cluster.written_by_others)
            .any(|other| is_within(path, other) || is_within(other, path))
            || containers.any(|container| container.writes.union(&container.writes_around).any(|name| name.0 == path))
            || users.any(|service| service.mode.is_global() || service.mode.job().is_some() || is_pinned(service))
    }
}
