//! Turns a tree of a point into the commands that build it.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use dunlin_gossip::model::VolumeName;

use super::format::{Id, Node, NodeType, Snapshot, locate};
use super::packs::{BlobType, Index};
use super::repository::Repository;
use super::{CHUNK, HistoryError};
use crate::error::CopyError;
use crate::wire::{Command, Kind};

/// Takes a command, and the bytes of a `Write`.
pub(crate) type Emit<'a> = &'a mut dyn FnMut(Command, &[u8]) -> Result<(), CopyError>;

pub(super) fn read_volume(
    repository: &Repository,
    snapshot: &Snapshot,
    volume: &VolumeName,
    emit: Emit<'_>,
) -> Result<(), CopyError> {
    let no_volume = || HistoryError::NoVolume(volume.clone());
    let place = locate(volume).filter(|place| snapshot.covers(place)).ok_or_else(no_volume)?;
    let index = Index::load(repository)?;
    let (tree, root) = find_root(&index, snapshot.tree, &place)?.ok_or_else(no_volume)?;
    let mut reader = Reader { index, emit, zeros: HashMap::new() };
    let mut first_names: HashMap<(u64, u64), PathBuf> = HashMap::new();
    let mut links = Vec::new();
    let mut folders = Vec::new();
    let mut pending = vec![(PathBuf::new(), tree, root)];
    while let Some((path, tree, node)) = pending.pop() {
        if node.kind == NodeType::Dir {
            let subtree = node.subtree.ok_or_else(|| HistoryError::InvalidTree(tree.to_string()))?;
            let children = reader.index.read_tree::<Node>(subtree)?;
            pending.extend(children.into_iter().rev().map(|child| (path.join(&child.name.0), subtree, child)));
            (reader.emit)(Command::Open(path.as_path().into(), Kind::Folder), &[])?;
            folders.push((path, node.to_attributes()));
        } else if node.links < 2 {
            reader.emit_entry(&path, tree, &node)?;
        } else if let Some(original) = first_names.get(&(node.device_id, node.inode)) {
            links.push(Command::HardLink {
                path: path.as_path().into(),
                original: original.as_path().into(),
                names: 2,
            });
        } else {
            reader.emit_entry(&path, tree, &node)?;
            first_names.insert((node.device_id, node.inode), path);
        }
    }
    for link in links {
        (reader.emit)(link, &[])?;
    }
    // A new entry would change its folder's times, and inherit its default ACL.
    for (path, attributes) in folders.into_iter().rev() {
        (reader.emit)(Command::Open(path.as_path().into(), Kind::Folder), &[])?;
        (reader.emit)(Command::Close(attributes), &[])?;
    }
    Ok(())
}

/// Finds the folder or file at an absolute path, with the tree that lists it. It follows no links.
fn find_root(index: &Index<'_>, top: Id, path: &Path) -> Result<Option<(Id, Node)>, CopyError> {
    let mut found = None;
    let mut next = Some(top);
    for name in path.iter().skip(1) {
        let Some(tree) = next else { return Ok(None) };
        let nodes = index.read_tree::<Node>(tree)?;
        let Some(node) = nodes.into_iter().find(|node| node.name.0 == name) else { return Ok(None) };
        next = node.subtree;
        found = Some((tree, node));
    }
    Ok(found.filter(|(_, node)| matches!(node.kind, NodeType::Dir | NodeType::File)))
}

struct Reader<'a> {
    index: Index<'a>,
    emit: Emit<'a>,
    /// The lengths of the blobs that were found to hold only zeros.
    zeros: HashMap<Id, u64>,
}

impl Reader<'_> {
    /// Emits an entry of `tree` that is no folder.
    fn emit_entry(&mut self, path: &Path, tree: Id, node: &Node) -> Result<(), CopyError> {
        let attributes = node.to_attributes();
        let kind = match node.kind {
            NodeType::File => Kind::File { size: node.size },
            NodeType::Symlink => Kind::Link { target: node.link_target() },
            _ => Kind::PipeOrDevice { mode: attributes.mode, device: node.device },
        };
        (self.emit)(Command::Open(path.into(), kind), &[])?;
        let mut offset = 0;
        for id in node.content.iter().flatten() {
            offset += self.emit_blob(*id, offset)?;
        }
        if offset != node.size {
            return Err(HistoryError::InvalidTree(tree.to_string()).into());
        }
        (self.emit)(Command::Close(attributes), &[])
    }

    /// Emits the writes for a blob that starts at `start` in its file. Returns its length.
    fn emit_blob(&mut self, id: Id, start: u64) -> Result<u64, CopyError> {
        if let Some(length) = self.zeros.get(&id) {
            return Ok(*length);
        }
        let bytes = self.index.read(BlobType::Data, id)?;
        if bytes.iter().all(|byte| *byte == 0) {
            self.zeros.insert(id, bytes.len() as u64);
        } else {
            for (offset, chunk) in (start..).step_by(CHUNK as usize).zip(bytes.chunks(CHUNK as usize)) {
                (self.emit)(Command::Write { offset, length: chunk.len() as u32 }, chunk)?;
            }
        }
        Ok(bytes.len() as u64)
    }
}
