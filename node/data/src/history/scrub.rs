//! Verifies the packs of a history in the background, and repairs damaged chunks from the copy.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use dunlin_gossip::model::VolumeName;
use dunlin_gossip::time::Wall;

use super::format::{Id, Node, locate};
use super::packs::{Blob, BlobType, Index};
use super::repository::DATA;
use super::save::Store;
use super::verified::{Reuse, Verdict, Verified};
use super::{History, INCOMPLETE, open_repository, parse_id};
use crate::error::{AtPath as _, CopyError};
use crate::tree::Entry;

/// The packs that one step of a scrub has read.
pub(crate) struct Findings {
    verdicts: BTreeMap<Id, Verdict>,
    /// True if no pack is left to read.
    pub(crate) is_complete: bool,
}

impl Findings {
    /// Reads the packs that have no verdict, have changed, or were last read before `since`. It takes no lock, and
    /// stops at the first pack that ends after the deadline.
    pub(crate) fn gather(folder: &Path, since: Wall, deadline: Option<Instant>) -> Result<Self, CopyError> {
        let mut findings = Self { verdicts: BTreeMap::new(), is_complete: true };
        let Some(repository) = open_repository(folder)? else { return Ok(findings) };
        let verified = Verified::load(folder);
        let mut due = Vec::new();
        for pack in repository.list(DATA)? {
            let verdict = verified.packs.get(&pack).filter(|verdict| verdict.is_current(&repository, pack));
            if verdict.is_none_or(|verdict| verdict.at < since) {
                due.push((verdict.map(|verdict| verdict.at), pack));
            }
        }

        // The oldest come first, so that frequent points starve no pack.
        due.sort_unstable();
        for (_, pack) in &due {
            findings.verdicts.insert(*pack, Verdict::reach(&repository, *pack));
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                break;
            }
        }
        findings.is_complete = findings.verdicts.len() == due.len();
        Ok(findings)
    }
}

impl History {
    /// Records findings, and stores the chunks that have no intact copy again if the roots still have their bytes.
    /// Flags the points that stay incomplete. The roots may be changing, because a chunk's id proves its bytes.
    pub(crate) fn repair(&mut self, findings: Findings, roots: &[(VolumeName, PathBuf)]) -> Result<(), CopyError> {
        let packs = self.repository.list(DATA)?;
        let mut verified = Verified::load(&self.folder);
        let known = verified.packs.len();
        let has_news = !findings.verdicts.is_empty();
        for (pack, verdict) in findings.verdicts {
            // A save may have read the pack meanwhile.
            if verified.packs.get(&pack).is_none_or(|other| !verdict.is_intact || other.at <= verdict.at) {
                verified.packs.insert(pack, verdict);
            }
        }
        verified.packs.retain(|pack, _| packs.binary_search(pack).is_ok());
        let has_damage = verified.packs.values().any(|verdict| !verdict.is_intact);
        if has_news || verified.packs.len() != known {
            match verified.store(&self.folder) {
                // A full disk must not keep a copy whose point is whole.
                Err(error) if !has_damage => tracing::warn!(%error, "cannot record which packs are verified"),
                stored => stored?,
            }
        }

        let mut incomplete = Vec::new();
        let earlier = self.read_ids(INCOMPLETE)?;
        if has_damage || !earlier.is_empty() {
            incomplete = self.repair_points(roots)?;
        }
        if incomplete.len() != earlier.len() || incomplete.iter().any(|id| !earlier.contains(id)) {
            self.write_ids(INCOMPLETE, |point| incomplete.contains(&point.id))?;
        }
        Ok(())
    }

    /// Returns the ids of the points that still lack a blob.
    fn repair_points(&self, roots: &[(VolumeName, PathBuf)]) -> Result<Vec<String>, CopyError> {
        let mut tops = Vec::new();
        for point in self.list_points()? {
            tops.push((self.load_snapshot(parse_id(&point.id)?)?.tree, point.id));
        }
        let mut store = Store::open(&self.repository, Reuse::Listed, &|| false)?;
        let mut losses = Vec::new();
        let mut whole_trees = HashSet::new();
        for (top, id) in tops {
            losses.push((id, find_losses(&mut store, top, &mut whole_trees)));
        }

        let mut repaired = 0;
        let places: HashSet<&Loss> = losses.iter().flat_map(|(_, losses)| losses).collect();
        for loss in places {
            let Loss::Chunk { id, path, offset, length } = loss else { continue };
            if store.has(BlobType::Data, *id) {
                continue;
            }
            match read_range(roots, path, *offset, *length) {
                Ok(Some(bytes)) if Id::of(&bytes) == *id => {
                    store.add_hashed(BlobType::Data, *id, &bytes)?;
                    repaired += 1;
                }
                Ok(_) => {}
                Err(error) => tracing::warn!(?path, %error, "cannot read a file of a copy to repair its history"),
            }
        }

        let mut is_lost = |loss: &Loss| !matches!(loss, Loss::Chunk { id, .. } if store.has(BlobType::Data, *id));
        losses.retain(|(_, losses)| losses.iter().any(&mut is_lost));
        store.flush(BlobType::Data)?;
        if repaired > 0 {
            tracing::warn!(folder = ?self.folder, repaired, "stored damaged chunks of a history again; check the disk");
        }
        Ok(losses.into_iter().map(|(id, _)| id).collect())
    }

    /// Plants silent damage: each pack's verdict stays current although its file has changed.
    #[cfg(test)]
    pub(crate) fn renew_stamps(&self) {
        let mut verified = Verified::load(&self.folder);
        verified.renew_stamps(&self.repository);
        verified.store(&self.folder).unwrap();
    }

    /// The ids of the points that have damage which the copy could not repair.
    pub(crate) fn list_incomplete(folder: &Path) -> Result<Vec<String>, CopyError> {
        let Some(repository) = open_repository(folder)? else { return Ok(Vec::new()) };
        Ok(Self { folder: folder.to_owned(), repository }.read_ids(INCOMPLETE)?.into_iter().collect())
    }
}

/// A blob that a point needs, and that has no intact copy.
#[derive(PartialEq, Eq, Hash)]
enum Loss {
    /// `path` is that of its file in the snapshot.
    Chunk { id: Id, path: PathBuf, offset: u64, length: u64 },
    /// A tree, or a chunk whose place is unknown. Only a save can store it again.
    Other,
}

/// Lists the losses below a tree. `whole_trees` remembers the trees that have none below them.
fn find_losses(store: &mut Store<'_>, top: Id, whole_trees: &mut HashSet<Id>) -> Vec<Loss> {
    let mut losses = Vec::new();
    let mut seen = HashSet::new();
    let mut pending = vec![(PathBuf::from("/"), top)];
    while let Some((folder, tree)) = pending.pop() {
        if whole_trees.contains(&tree) || !seen.insert(tree) {
            continue;
        }
        let Ok(nodes) = store.index.read_tree::<Node>(tree) else {
            losses.push(Loss::Other);
            continue;
        };
        for node in nodes {
            let path = folder.join(&node.name.0);
            let mut offset = 0;
            for id in node.content.into_iter().flatten() {
                let Some(length) = find_length(&store.index, id) else {
                    losses.push(Loss::Other);
                    break;
                };
                if !store.has(BlobType::Data, id) {
                    losses.push(Loss::Chunk { id, path: path.clone(), offset, length });
                }
                offset += length;
            }
            pending.extend(node.subtree.map(|subtree| (path, subtree)));
        }
    }
    if losses.is_empty() {
        whole_trees.extend(seen);
    }
    losses
}

fn find_length(index: &Index<'_>, chunk: Id) -> Option<u64> {
    index.blobs[index.find(BlobType::Data, chunk)].first().map(Blob::plain_length)
}

/// Reads a range of the file that a path of a snapshot names. None if the roots have no such file or range.
fn read_range(
    roots: &[(VolumeName, PathBuf)],
    path: &Path,
    offset: u64,
    length: u64,
) -> Result<Option<Vec<u8>>, CopyError> {
    let found = roots.iter().find_map(|(name, root)| Some((root, path.strip_prefix(locate(name)?).ok()?)));
    let Some((root, below)) = found else { return Ok(None) };
    let Some(file) = Entry::open_root(root).at(root)?.find(below, root)? else { return Ok(None) };
    if !file.metadata.is_file() || file.metadata.len() < offset + length {
        return Ok(None);
    }
    let mut bytes = vec![0; length as usize];
    file.open_for_reading().and_then(|file| file.read_exact_at(&mut bytes, offset)).at(root)?;
    Ok(Some(bytes))
}
