//! Keeps shipped files equal to their *originals*: the files on a node's host from which a deploy took them.
//!
//! A deploy records a stack's originals ([`Planner`]). The node of an original publishes each change as a record, and
//! every start and every running container gets the newest one. This module says what a node has to do for that. The
//! agent reads and writes the files.

mod plan;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    DataOwner, EntryKind, FileTree, MountAccess, Original, OriginalContent, OriginalUse, ServiceKey, ServiceSpec,
    StackName,
};
use dunlin_gossip::wire::{RecordId, codec};
pub use plan::{OriginalsPlan, Planner};
use serde::{Deserialize, Serialize};

use crate::images::stored::StoredImage;
use crate::snapshot::Batch;
use crate::text::node_name;
use crate::view::View;

/// The content of an original that may be published.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Limit {
    /// What fits into a record, and does not look secret.
    Public,
    /// What fits into a record or into the image stores.
    Stored,
    /// A single file that fits into a record.
    SmallFile,
}

impl Limit {
    /// The limit that one use of an original sets. Of several, the greatest applies.
    #[must_use]
    pub const fn of(usage: &OriginalUse) -> Self {
        match usage {
            OriginalUse::Mount { access: MountAccess::Public, .. } => Self::Public,
            OriginalUse::Mount { access: MountAccess::ReadOnly, .. } => Self::Stored,
            OriginalUse::Mount { access: MountAccess::Writable, .. } | OriginalUse::Declared { .. } => Self::SmallFile,
        }
    }
}

/// An original on this node's host, whose changes the node has to publish.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnOriginal {
    /// The content that may be published.
    pub limit: Limit,
    /// True if the cluster has a content of it.
    pub is_published: bool,
    /// False if all containers mount the original itself, because the cluster has no other node.
    pub has_copies: bool,
    /// The changed copy that its services use in its place, if the original has been edited since.
    pub ignored_for: Option<ChangedCopy>,
}

/// A copy of a shipped file that a container has written to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedCopy {
    /// Its path.
    pub path: String,
    /// The name of its home.
    pub node: String,
}

/// The originals that a service follows, or will once its wave has come.
fn list_followed(view: &View) -> impl Iterator<Item = (&ServiceKey, &ServiceSpec, &Original)> {
    let in_force = view.stacks_with_originals().flat_map(|stack| view.services_of(stack));
    let services = in_force.map(|(key, current)| (key, &current.service)).chain(view.all_staged());
    services.flat_map(|(key, it)| view.originals_of(key, &it.spec).map(move |original| (key, &it.spec, original)))
}

/// The originals of some services.
#[must_use]
pub fn list_of_services(view: &View, services: &BTreeSet<ServiceKey>) -> Vec<Original> {
    list_followed(view).filter(|(key, ..)| services.contains(key)).map(|(.., original)| original.clone()).collect()
}

/// The originals on this node's host, by path.
#[must_use]
pub fn list_own(view: &View) -> BTreeMap<String, OwnOriginal> {
    let mut all: BTreeMap<String, OwnOriginal> = BTreeMap::new();
    for (key, spec, original) in list_followed(view).filter(|(.., original)| original.node == view.me()) {
        let limit = Limit::of(&original.usage);
        let is_published = view.content_of(original).is_some();
        let has_copies = view.nodes().keys().any(|node| *node != view.me());
        let own = OwnOriginal { limit, is_published, has_copies, ignored_for: None };
        let own = all.entry(original.path.clone()).or_insert(own);
        own.limit = own.limit.max(limit);
        own.has_copies |= matches!(original.usage, OriginalUse::Declared { .. });
        if let Some(copy) = find_changed_copy(view, &key.stack, spec, original) {
            own.ignored_for = Some(copy);
        }
    }
    all
}

/// The changed copy that hides a later edit of an original.
fn find_changed_copy(view: &View, stack: &StackName, spec: &ServiceSpec, original: &Original) -> Option<ChangedCopy> {
    let OriginalUse::Mount { source, .. } = &original.usage else { return None };
    let (file, home) = view.current_data(&DataOwner::File { stack: stack.clone(), source: source.clone() })?;
    let (written, content) = view.content_of(original)?;
    let deployed = spec.workload.shipments().iter().find(|shipment| shipment.source == *source)?;

    let is_original = home.node == original.node && file.0 == original.path;
    let is_edited = written > home.since && content.tree.digest() != deployed.tree.digest();
    (is_edited && !is_original).then(|| ChangedCopy { path: file.0.clone(), node: node_name(view, home.node) })
}

/// The sources of a service's shipments that follow an original, each with the original's path if this host has it.
pub(crate) fn list_mounted(view: &View, key: &ServiceKey, spec: &ServiceSpec) -> BTreeMap<String, Option<String>> {
    let mut mounted = BTreeMap::new();
    for original in view.originals_of(key, spec) {
        if let OriginalUse::Mount { source, .. } = &original.usage {
            mounted.insert(source.clone(), (original.node == view.me()).then(|| original.path.clone()));
        }
    }
    mounted
}

/// True if the cluster has this content for a path of this node.
#[must_use]
pub fn is_published(view: &View, path: &str, tree: &FileTree) -> bool {
    let record = view.contents.records.get(&RecordId::original_content(view.me(), path));
    record.is_some_and(|(_, content)| content.path == path && content.tree == *tree)
}

/// False for content that has nothing but folders.
#[must_use]
pub fn has_files(tree: &FileTree) -> bool {
    tree.0.iter().any(|entry| entry.kind != EntryKind::Folder)
}

/// True if the cluster's content for a path of this node has more than folders.
#[must_use]
pub fn has_published_files(view: &View, path: &str) -> bool {
    let record = view.contents.records.get(&RecordId::original_content(view.me(), path));
    record.is_some_and(|(_, content)| has_files(&content.tree))
}

/// The stored images that carry the newest content of an original.
pub fn list_stored(view: &View) -> impl Iterator<Item = StoredImage> {
    view.contents.list_stored().filter_map(StoredImage::parse)
}

/// The contents that no service follows, and that this node has to delete: its own, and those of absent nodes if it
/// has the lowest id of the live ones.
#[must_use]
pub fn list_unused(view: &View) -> BTreeSet<(NodeId, String)> {
    let contents = view.contents.records.values().map(|(_, content)| content);
    let is_first = || view.nodes().keys().find(|node| view.is_up(**node)) == Some(&view.me());
    let own = contents.filter(|content| content.node == view.me() || (!view.is_up(content.node) && is_first()));
    let mut unused: BTreeSet<(NodeId, String)> = own.map(|content| (content.node, content.path.clone())).collect();
    if !unused.is_empty() {
        for (.., original) in list_followed(view) {
            unused.remove(&(original.node, original.path.clone()));
        }
    }
    unused
}

/// The batch that publishes the content of an original, or deletes it.
pub(crate) fn record(node: NodeId, path: String, tree: Option<FileTree>) -> Batch {
    let id = RecordId::original_content(node, &path);
    Batch::from([(id, tree.map(|tree| codec::encode(&OriginalContent { node, path, tree })))])
}
