//! Turns a tree of a point into the commands that build it.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_gossip::model::VolumeName;

use super::format::{Id, Node, NodeType, Snapshot, locate};
use super::packs::{BlobType, Index};
use super::{CHUNK, HistoryError};
use crate::error::CopyError;
use crate::wire::{Channel, Command, Commit, Kind, Reply};

/// The most steps, and bytes of chunks, that are gathered for one read.
const MAX_STEPS: usize = 20_000;
const MAX_BYTES: u64 = 32 << 20;

/// Takes a command, and the bytes of a `Write`.
pub(crate) type Emit<'a> = &'a mut dyn FnMut(Command, &[u8]) -> Result<(), CopyError>;

/// Sends volumes and folders to a copy that has no cut, as one final cut. `read` emits the commands for one of them.
/// The receiver learns of any error.
pub(crate) fn send_volumes(
    volumes: &[VolumeName],
    mut channel: Channel,
    mut read: impl FnMut(&VolumeName, Emit<'_>) -> Result<(), CopyError>,
) -> Result<(), CopyError> {
    let mut send = || {
        let Reply::Ready(0) = channel.read_reply()? else { return Err(CopyError::Protocol) };
        let takes_parents = channel.ask_takes_parents()?;
        for (root, volume) in (0..).zip(volumes) {
            channel.queue(&Command::Select(root), &[]);
            // A broken stream may have left a part of a copy. Only an entry that exists can be removed.
            channel.queue(&Command::Open(Path::new("").into(), Kind::Folder), &[]);
            channel.queue(&Command::Remove(Path::new("").into()), &[]);
            read(volume, &mut |command, payload| match command {
                Command::Parents(_) if !takes_parents => Ok(()),
                _ => channel.send(&command, payload),
            })?;
        }
        let commit = Commit { number: 1, after_reply: Duration::ZERO, bytes: 0, is_checked: true };
        channel.send_now(&Command::Commit(commit))?;
        channel.read_reply()?;
        channel.call(&Command::Seal)
    };
    let sent = send();
    if let Err(error) = &sent {
        let _has_left = channel.send_now(&Command::Fail(error.to_string()));
    }
    sent
}

pub(super) fn read_volume(
    index: &Index<'_>,
    snapshot: &Snapshot,
    volume: &VolumeName,
    emit: Emit<'_>,
) -> Result<(), CopyError> {
    let no_volume = || HistoryError::NoVolume(volume.clone());
    let place = locate(volume).filter(|place| snapshot.covers(place)).ok_or_else(no_volume)?;
    let (tree, root) = find_root(index, snapshot.tree, &place)?.ok_or_else(no_volume)?;
    if let Some(parents) = snapshot.parents.get(volume) {
        emit(Command::Parents(parents.clone()), &[])?;
    }

    let mut reader = Reader { index, emit, steps: Vec::new(), bytes: 0 };
    let mut first_names: HashMap<(u64, u64), PathBuf> = HashMap::new();
    let mut links = Vec::new();
    let mut folders = Vec::new();
    let mut pending = vec![(PathBuf::new(), tree, root)];
    while let Some((path, tree, node)) = pending.pop() {
        if node.kind == NodeType::Dir {
            let subtree = node.subtree.ok_or_else(|| HistoryError::InvalidTree(tree.to_string()))?;
            let children = reader.index.read_tree::<Node>(subtree)?;
            pending.extend(children.into_iter().rev().map(|child| (path.join(&child.name.0), subtree, child)));
            reader.queue(Step::Command(Command::Open(path.as_path().into(), Kind::Folder)))?;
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
        reader.queue(Step::Command(link))?;
    }
    // A new entry would change its folder's times, and inherit its default ACL.
    for (path, attributes) in folders.into_iter().rev() {
        reader.queue(Step::Command(Command::Open(path.as_path().into(), Kind::Folder)))?;
        reader.queue(Step::Command(Command::Close(attributes)))?;
    }
    reader.flush()
}

/// Finds the folder or file at an absolute path, with the tree that lists it. It follows no links.
pub(super) fn find_root(index: &Index<'_>, top: Id, path: &Path) -> Result<Option<(Id, Node)>, CopyError> {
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

enum Step {
    Command(Command),
    /// Write a chunk at this offset of the open file.
    Chunk(Id, u64),
}

/// Gathers steps, so that many chunks are read at once.
struct Reader<'a> {
    index: &'a Index<'a>,
    emit: Emit<'a>,
    steps: Vec<Step>,
    /// The bytes of the chunks in `steps`. A chunk that repeats, as in a hole, counts once.
    bytes: u64,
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
        self.queue(Step::Command(Command::Open(path.into(), kind)))?;
        let mut offset = 0;
        for id in node.content.iter().flatten() {
            let length = self.index.locate(BlobType::Data, *id)?.plain_length();
            if !matches!(self.steps.last(), Some(Step::Chunk(last, _)) if last == id) {
                self.bytes += length;
            }
            self.queue(Step::Chunk(*id, offset))?;
            offset += length;
        }
        if offset != node.size {
            return Err(HistoryError::InvalidTree(tree.to_string()).into());
        }
        self.queue(Step::Command(Command::Close(attributes)))
    }

    fn queue(&mut self, step: Step) -> Result<(), CopyError> {
        self.steps.push(step);
        if self.steps.len() < MAX_STEPS && self.bytes < MAX_BYTES { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> Result<(), CopyError> {
        let ids = self.steps.iter().filter_map(|step| if let Step::Chunk(id, _) = step { Some(*id) } else { None });
        let mut chunks = self.index.read_chunks(&ids.collect::<Vec<_>>())?;
        // Zeros stay a hole.
        chunks.values_mut().filter(|bytes| bytes.iter().all(|byte| *byte == 0)).for_each(Vec::clear);
        self.bytes = 0;
        for step in self.steps.drain(..) {
            match step {
                Step::Command(command) => (self.emit)(command, &[])?,
                Step::Chunk(id, start) => {
                    for (offset, piece) in (start..).step_by(CHUNK as usize).zip(chunks[&id].chunks(CHUNK as usize)) {
                        (self.emit)(Command::Write { offset, length: piece.len() as u32 }, piece)?;
                    }
                }
            }
        }
        Ok(())
    }
}
