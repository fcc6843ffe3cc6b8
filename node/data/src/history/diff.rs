//! Lists the files in which two points differ. It reads only their trees.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use dunlin_gossip::model::{ChangedFiles, VolumeName};

use super::format::{Id, Node, locate};
use super::packs::Index;
use super::read::find_root;
use crate::error::CopyError;

/// An entry as each of the two points has it.
type Pair = [Option<Node>; 2];

/// Compares the content of some roots in two trees. A tree that is none has no files.
pub(super) fn list_changes(
    index: &Index<'_>,
    trees: [Option<Id>; 2],
    volumes: &[VolumeName],
) -> Result<ChangedFiles, CopyError> {
    let mut pending = Vec::new();
    for volume in volumes.iter().rev() {
        let mut roots = Pair::default();
        for (root, tree) in roots.iter_mut().zip(trees) {
            let Some((tree, place)) = tree.zip(locate(volume)) else { continue };
            *root = find_root(index, tree, &place)?.map(|(_, node)| node);
        }
        pending.push((PathBuf::from(&volume.0), roots));
    }

    let mut changes = ChangedFiles::default();
    while let Some((path, pair)) = pending.pop() {
        let [one, other] = pair.each_ref().map(|node| {
            let file = node.as_ref().filter(|node| node.subtree.is_none())?;
            Some((file.kind, &file.content, file.link_target()))
        });
        if one != other {
            changes.add(&path.to_string_lossy());
        }

        let subtrees = pair.map(|node| node?.subtree);
        if subtrees[0] != subtrees[1] {
            pending.extend(read_children(index, subtrees)?.into_iter().rev().map(|(name, it)| (path.join(name), it)));
        }
    }
    Ok(changes)
}

fn read_children(index: &Index<'_>, trees: [Option<Id>; 2]) -> Result<BTreeMap<OsString, Pair>, CopyError> {
    let mut children: BTreeMap<OsString, Pair> = BTreeMap::new();
    for (side, tree) in trees.into_iter().enumerate() {
        let Some(tree) = tree else { continue };
        for child in index.read_tree::<Node>(tree)? {
            let pair = children.entry(child.name.0.clone()).or_default();
            pair[side] = Some(child);
        }
    }
    Ok(children)
}
