//! Lists the files in which two points differ. It reads chunks only where their sizes differ.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use dunlin_gossip::model::{ChangedFiles, VolumeName};

use super::format::{Id, Node, locate};
use super::packs::{Blob, BlobType, Index};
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
            Some(((file.kind, file.size, file.link_target()), file.content.as_deref().unwrap_or_default()))
        });
        let is_equal = match (one, other) {
            (Some(one), Some(other)) => one.0 == other.0 && have_equal_bytes(index, one.1, other.1)?,
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        if !is_equal {
            changes.add(&path.to_string_lossy());
        }

        let subtrees = pair.map(|node| node?.subtree);
        if subtrees[0] != subtrees[1] {
            pending.extend(read_children(index, subtrees)?.into_iter().rev().map(|(name, it)| (path.join(name), it)));
        }
    }
    Ok(changes)
}

/// Compares the contents of two files of one size. A point can have a chunk whole that another has as pages.
fn have_equal_bytes<'a>(index: &Index<'_>, mut one: &'a [Id], mut other: &'a [Id]) -> Result<bool, CopyError> {
    let measure = |id: &Id| index.locate(BlobType::Data, *id).map(Blob::plain_length);
    // The bytes that were read from `one`, and that `other` has yet to match.
    let mut ahead = Vec::new();
    while let Some(id) = other.split_off_first() {
        if ahead.is_empty() {
            let Some(first) = one.split_off_first() else { return Ok(false) };
            if first == id {
                continue;
            }
            if measure(first)? == measure(id)? {
                return Ok(false);
            }
            ahead = index.read(BlobType::Data, *first)?.plain;
        }

        let mut bytes = index.read(BlobType::Data, *id)?.plain;
        if bytes.len() > ahead.len() {
            // The sides change roles, so that `one` stays ahead.
            std::mem::swap(&mut bytes, &mut ahead);
            std::mem::swap(&mut one, &mut other);
        }
        if !ahead.starts_with(&bytes) {
            return Ok(false);
        }
        ahead.drain(..bytes.len());
    }
    Ok(ahead.is_empty() && one.is_empty())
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
