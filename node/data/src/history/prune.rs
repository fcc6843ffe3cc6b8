//! Deletes the blobs that no snapshot uses.

use super::format::{References, Snapshot};
use super::packs::{Blob, BlobType, Index, NewPack};
use super::repository::{DATA, Repository, SNAPSHOTS};
use super::verified::Verified;
use crate::error::{CopyError, is_full};

/// Each save ends with small packs. Once there are more than [`MAX_SMALL_PACKS`], they are merged.
const SMALL_PACK: u64 = 256 * 1024;
const MAX_SMALL_PACKS: usize = 100;

pub(super) fn prune(repository: &Repository) -> Result<(), CopyError> {
    repository.remove_partial_files()?;
    let mut index = Index::load(repository)?;
    let mut is_used = mark_used(repository, &index)?;
    unmark_spare_copies(&index, &mut is_used);
    let mut used = vec![Vec::new(); index.packs.len()];
    for (position, blob) in index.blobs.iter().enumerate().filter(|(position, _)| is_used[*position]) {
        used[blob.pack as usize].push(position);
    }
    // On a full disk, the next save completes the repair. Deleting whole packs needs no room.
    let repaired = index.repair();
    let unused: Vec<_> = (0..used.len()).filter(|pack| used[*pack].is_empty()).collect();
    index.delete_packs(&unused)?;
    match repaired.and_then(|()| repack(repository, &index, &used)) {
        Err(CopyError::File { source, .. } | CopyError::Target(source)) if is_full(&source) => Ok(()),
        other => other,
    }
}

/// Tells for each blob of the index whether a snapshot uses it. Fails if it cannot read a snapshot or a tree.
fn mark_used(repository: &Repository, index: &Index<'_>) -> Result<Vec<bool>, CopyError> {
    let mut is_used = vec![false; index.blobs.len()];
    let mut pending = Vec::new();
    for id in repository.list(SNAPSHOTS)? {
        pending.push(repository.load::<Snapshot>(SNAPSHOTS, id)?.tree);
    }
    while let Some(tree) = pending.pop() {
        let copies = &mut is_used[index.find(BlobType::Tree, tree)];
        if copies.contains(&true) {
            continue;
        }
        copies.fill(true);
        for node in index.read_tree::<References>(tree)? {
            pending.extend(node.subtree);
            for id in node.content.into_iter().flatten() {
                is_used[index.find(BlobType::Data, id)].fill(true);
            }
        }
    }
    Ok(is_used)
}

/// Keeps one intact copy of each used blob that has several. If none is intact, all stay.
fn unmark_spare_copies(index: &Index<'_>, is_used: &mut [bool]) {
    let mut start = 0;
    for copies in index.blobs.chunk_by(|left, right| left.key() == right.key()) {
        let marks = &mut is_used[start..start + copies.len()];
        start += copies.len();
        if copies.len() > 1
            && marks[0]
            && let Some(intact) = copies.iter().position(|copy| index.read_copy(copy).is_ok())
        {
            marks.fill(false);
            marks[intact] = true;
        }
    }
}

/// Moves the used blobs out of packs that are small, damaged or mostly unused. `used` has their positions by pack.
///
/// It may take the room for one pack from the disk's reserve: old packs go as soon as a new one holds their blobs.
fn repack(repository: &Repository, index: &Index<'_>, used: &[Vec<usize>]) -> Result<(), CopyError> {
    let is_small = |pack: usize| !used[pack].is_empty() && index.packs[pack].bytes < SMALL_PACK;
    let merges_small = (0..used.len()).filter(|pack| is_small(*pack)).count() > MAX_SMALL_PACKS;
    let verified = Verified::of(repository);
    let mut result = Ok(());
    for kind in [BlobType::Data, BlobType::Tree] {
        let mut new = NewPack::default();
        let mut emptied = Vec::new();
        for (pack, positions) in used.iter().enumerate() {
            let mut blobs: Vec<&Blob> = positions.iter().map(|position| &index.blobs[*position]).collect();
            let bytes: u64 = blobs.iter().map(|blob| u64::from(blob.length)).sum();
            let is_wasteful = bytes * 2 < index.packs[pack].bytes || (merges_small && is_small(pack));
            let is_damaged = verified.packs.get(&index.packs[pack].id).is_some_and(|verdict| !verdict.is_intact);
            if !(is_wasteful || is_damaged) || blobs.is_empty() || blobs.iter().any(|blob| blob.kind != kind) {
                continue;
            }
            blobs.sort_unstable_by_key(|blob| blob.offset);
            let verify = |bytes: Vec<u8>| {
                blobs.iter().try_for_each(|blob| index.open(blob, blob.slice(&bytes, 0)).map(drop)).map(|()| bytes)
            };
            match repository.read(DATA, index.packs[pack].id, None).and_then(verify) {
                Ok(bytes) => {
                    blobs.iter().for_each(|blob| new.add_from(&bytes, blob));
                    emptied.push(pack);
                }
                Err(error @ CopyError::Target(_)) => return Err(error),
                // The scrub reports the points that need the damaged blob.
                Err(_) if !is_wasteful => {}
                // A damaged pack stays as it is, and does not stop the work on the others.
                Err(error) => result = Err(error),
            }
            if new.is_full() {
                new.flush(repository)?;
                index.delete_packs(&std::mem::take(&mut emptied))?;
            }
        }
        new.flush(repository)?;
        index.delete_packs(&emptied)?;
    }
    result
}
