//! Finds the room that a restore needs: for the files of its point, and for a point of the data that it replaces.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use dunlin_gossip::model::VolumeName;

use super::format::{Id, Node, locate};
use super::packs::{BlobType, Index};
use super::pages::{PAGE, find_unsaved};
use super::read::find_root;
use super::repository::LEVEL;
use super::save::LONG_HOLE;
use super::{CHUNK, History, HistoryError, open_repository, parse_id};
use crate::blocks::count_bytes;
use crate::copy::GroupCopy;
use crate::error::{AtPath as _, CopyError};
use crate::staging::{count_spare_bytes, find_device, find_folder};
use crate::tree::{Entry, walk};

/// A sample stands for the bytes before it, divided by this. So a terabyte takes about 900 samples.
const SAMPLE_DIVISOR: u64 = 64;

impl GroupCopy {
    /// The bytes that each of these roots of a point takes once it is restored. It reads only the point's trees.
    ///
    /// # Errors
    /// The point is gone or damaged, or lacks one of the roots.
    pub fn measure_point(&self, id: &str, roots: &[VolumeName]) -> Result<BTreeMap<VolumeName, u64>, CopyError> {
        self.change_history(|history| history.measure(id, roots))
    }
}

impl History {
    fn measure(&self, id: &str, roots: &[VolumeName]) -> Result<BTreeMap<VolumeName, u64>, CopyError> {
        let snapshot = self.load_snapshot(parse_id(id)?)?;
        let index = Index::load(&self.repository)?;
        roots.iter().map(|root| Ok((root.clone(), measure_root(&index, snapshot.tree, root)?))).collect()
    }
}

fn measure_root(index: &Index<'_>, top: Id, root: &VolumeName) -> Result<u64, CopyError> {
    let no_volume = || HistoryError::NoVolume(root.clone());
    let (_, node) = find_root(index, top, &locate(root).ok_or_else(no_volume)?)?.ok_or_else(no_volume)?;
    let holes = [PAGE, CHUNK, LONG_HOLE].map(|length| Id::of(&vec![0; length as usize]));

    let mut bytes = 0;
    let mut linked = HashSet::new();
    let mut pending = vec![node];
    while let Some(node) = pending.pop() {
        if let Some(subtree) = node.subtree {
            pending.extend(index.read_tree::<Node>(subtree)?);
        } else if node.links < 2 || linked.insert((node.device_id, node.inode)) {
            for chunk in node.content.iter().flatten().filter(|chunk| !holes.contains(chunk)) {
                bytes += index.locate(BlobType::Data, *chunk)?.plain_length();
            }
        }
    }
    Ok(bytes)
}

/// The size of a tree on the disk.
#[derive(Debug, Default)]
struct TreeSize {
    bytes: u64,
    /// An estimate of those bytes once a history has compressed them.
    packed: u64,
}

/// Measures a tree that may be changing, or missing. The chunks in `saved` take no more room in their history.
fn measure_tree(place: &Path, saved: Option<&Index<'_>>) -> Result<TreeSize, CopyError> {
    let mut size = TreeSize::default();
    if !place.try_exists().at(place)? {
        return Ok(size);
    }

    let mut next_sample = 0;
    let mut sample = vec![0; CHUNK as usize];
    walk(&Entry::open_root(place).at(place)?, place, |path, entry| {
        let start = size.bytes;
        size.bytes += count_bytes(entry) / entry.metadata.nlink().max(1);
        while next_sample < size.bytes {
            let offset = (next_sample - start) / CHUNK * CHUNK;
            let read = entry.open_for_reading().and_then(|file| file.read_at(&mut sample, offset));
            let length = read.at(&place.join(path))?;
            let chunk = &sample[..length];
            let unsaved = saved.map_or_else(|| chunk.to_vec(), |index| find_unsaved(index, chunk));
            let packed = zstd::bulk::compress(&unsaved, LEVEL).at(place)?.len().min(unsaved.len());
            let stride = (next_sample / SAMPLE_DIVISOR).max(CHUNK);
            size.packed += stride * packed as u64 / length.max(1) as u64;
            next_sample += stride;
        }
        Ok(())
    })?;
    Ok(size)
}

/// A disk that lacks the room for a restore.
#[derive(Debug)]
pub struct Shortage {
    /// A folder on the disk.
    pub folder: PathBuf,
    /// The bytes that are missing.
    pub bytes: u64,
}

/// The bytes that restores would write to each disk of this host. A folder stands for each device.
#[derive(Debug, Default)]
pub struct RoomNeeded(BTreeMap<Option<u64>, (PathBuf, u64)>);

impl RoomNeeded {
    fn add(&mut self, path: &Path, bytes: u64) {
        let (_, sum) = self.0.entry(find_device(path)).or_insert_with(|| (find_folder(path).to_owned(), 0));
        *sum += bytes;
    }

    /// Adds a copy of this size, which replaces the content of a staging folder.
    ///
    /// # Errors
    /// That folder cannot be read.
    pub fn add_copy(&mut self, staging: &Path, bytes: u64) -> Result<(), CopyError> {
        self.add(staging, bytes.saturating_sub(measure_tree(staging, None)?.bytes));
        Ok(())
    }

    /// Adds a point of the data at these places, without the chunks that the history has already.
    ///
    /// # Errors
    /// The data or the history cannot be read.
    pub fn add_point(&mut self, history: &Path, roots: &[(VolumeName, PathBuf)]) -> Result<(), CopyError> {
        let repository = open_repository(history)?;
        let saved = repository.as_ref().map(Index::load).transpose()?;
        for (_, place) in roots {
            self.add(history, measure_tree(place, saved.as_ref())?.packed);
        }
        Ok(())
    }

    /// The first disk that could not take its bytes and keep its reserve.
    ///
    /// # Errors
    /// A disk does not tell its size.
    pub fn find_shortage(self) -> Result<Option<Shortage>, CopyError> {
        for (folder, needed) in self.0.into_values() {
            let missing = i128::from(needed) - count_spare_bytes(&File::open(&folder).at(&folder)?, &folder)?;
            if let Ok(bytes) = u64::try_from(missing) {
                return Ok(Some(Shortage { folder, bytes }));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use dunlin_gossip::model::{PointKind, PointMarks};

    use super::*;

    const SIZE: u64 = 16 * CHUNK;

    fn write_noise(path: &Path) {
        let mut noise = vec![0; SIZE as usize];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        fs::write(path, noise).unwrap();
    }

    #[test]
    fn size_of_a_root_omits_holes_second_names_and_other_roots() {
        let folder = tempfile::tempdir().unwrap();
        let at = |path: &str| folder.path().join(path);
        let roots = ["db", "photos"].map(|name| (VolumeName(name.to_owned()), at(name)));
        for (_, place) in &roots {
            fs::create_dir(place).unwrap();
            write_noise(&place.join("file"));
        }
        fs::hard_link(at("db/file"), at("db/link")).unwrap();
        File::create(at("db/sparse")).unwrap().set_len(LONG_HOLE + CHUNK).unwrap();
        let copy = GroupCopy::open(&at("copy"), "oslo").unwrap();
        let point = copy.save_data(&roots, PointKind::Last, PointMarks::new(), None).unwrap();

        let sizes = copy.measure_point(&point.id, &[VolumeName("db".to_owned())]).unwrap();
        assert_eq!(Vec::from_iter(sizes.into_values()), [SIZE]);
    }

    #[test]
    fn estimate_of_a_point_counts_only_changed_chunks() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        write_noise(&file);
        let roots = [(VolumeName("/file".to_owned()), file.clone())];
        let copy = GroupCopy::open(&folder.path().join("copy"), "oslo").unwrap();
        copy.save_data(&roots, PointKind::Last, PointMarks::new(), None).unwrap();
        File::options().write(true).open(&file).unwrap().write_all_at(b"migrated", CHUNK).unwrap();

        let mut needed = RoomNeeded::default();
        needed.add_point(&copy.history_folder(), &roots).unwrap();
        assert_eq!(needed.0.into_values().map(|(_, bytes)| bytes).sum::<u64>(), CHUNK);
    }

    #[test]
    fn estimate_of_a_point_allows_for_compression() {
        let folder = tempfile::tempdir().unwrap();
        write_noise(&folder.path().join("noise"));
        fs::write(folder.path().join("text"), "rows".repeat(SIZE as usize)).unwrap();
        let size = measure_tree(folder.path(), None).unwrap();
        assert!((SIZE..SIZE + CHUNK).contains(&size.packed), "{size:?}");
    }
}
