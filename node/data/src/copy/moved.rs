//! Remembers the files that have lately got another file's content, so that the other file's removal was no deletion.
//!
//! Ransomware renames a file, and overwrites it next. So the loss of the moved content counts as that deletion.
//! Other ransomware overwrites a file first. So the files that were lately overwritten are remembered too.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dunlin_gossip::model::VolumeName;

use super::deletions::Amount;
use crate::tree::{remove_below, rename_below};

/// The most moved files of a root that are remembered. Further moves count as deletions.
pub(super) const MAX_MOVED: usize = 100_000;
/// A moved file is forgotten at the first sweep after this time.
const MEMORY: Duration = Duration::from_hours(24);
const SWEEP_INTERVAL: Duration = Duration::from_hours(1);

/// A file with the content of a removed file.
#[derive(Clone, Copy, Debug)]
pub(super) struct MovedFile {
    /// The moved content lies below this offset. A log that is still open grows beyond it.
    pub(super) intact: u64,
    /// The amount that the removal would have added to a mass deletion.
    pub(super) amount: Amount,
    pub(super) at: Instant,
}

/// The moved files of one copy. They outlast a stream, but not the agent.
#[derive(Debug, Default)]
pub(super) struct MovedFiles {
    roots: BTreeMap<VolumeName, BTreeMap<PathBuf, MovedFile>>,
    /// The files that the coming cut overwrites or removes. They are put back if its stream breaks.
    taken: Vec<(VolumeName, PathBuf, MovedFile)>,
    /// When each file has last lost content. Its rename may hide that loss, and so counts as a deletion.
    rewritten: BTreeMap<VolumeName, BTreeMap<PathBuf, Instant>>,
    swept_at: Option<Instant>,
}

impl MovedFiles {
    pub(super) fn has_room(&self, root: &VolumeName) -> bool {
        self.roots.get(root).is_none_or(|files| files.len() < MAX_MOVED)
    }

    pub(super) fn insert(&mut self, root: &VolumeName, path: PathBuf, file: MovedFile) {
        self.roots.entry(root.clone()).or_default().insert(path, file);
    }

    /// Forgets a file and returns its amount, if a change from `offset` on destroys moved content.
    pub(super) fn take_overwritten(&mut self, root: &VolumeName, path: &Path, offset: u64) -> Option<Amount> {
        let files = self.roots.get_mut(root)?;
        if offset >= files.get(path)?.intact {
            return None;
        }
        let (path, file) = files.remove_entry(path)?;
        self.taken.push((root.clone(), path, file));
        Some(file.amount)
    }

    /// Forgets the files at and below a path, and returns their amounts.
    pub(super) fn take_below(&mut self, root: &VolumeName, path: &Path) -> BTreeMap<PathBuf, Amount> {
        let files = self.roots.get_mut(root).map(|files| remove_below(files, path)).unwrap_or_default();
        self.taken.extend(files.iter().map(|(path, file)| (root.clone(), path.clone(), *file)));
        files.into_iter().map(|(path, file)| (path, file.amount)).collect()
    }

    pub(super) fn record_rewrite(&mut self, root: &VolumeName, path: &Path) {
        if self.knows_all_rewrites(root) {
            self.rewritten.entry(root.clone()).or_default().insert(path.to_owned(), Instant::now());
        }
    }

    pub(super) fn forget_rewrite(&mut self, root: &VolumeName, path: &Path) {
        if let Some(files) = self.rewritten.get_mut(root) {
            files.remove(path);
        }
    }

    pub(super) fn knows_all_rewrites(&self, root: &VolumeName) -> bool {
        self.rewritten.get(root).is_none_or(|files| files.len() < MAX_MOVED)
    }

    /// The rewritten files at and below a path.
    pub(super) fn list_rewritten<'a>(&'a self, root: &VolumeName, path: &'a Path) -> impl Iterator<Item = &'a Path> {
        let later = self.rewritten.get(root).into_iter().flat_map(|files| files.range(path.to_owned()..));
        later.map(|(other, _)| other.as_path()).take_while(move |other| other.starts_with(path))
    }

    pub(super) fn put_back_taken(&mut self) {
        for (root, path, file) in std::mem::take(&mut self.taken).into_iter().rev() {
            self.roots.entry(root).or_default().insert(path, file);
        }
    }

    pub(super) fn rename(&mut self, root: &VolumeName, from: &Path, to: &Path) {
        if let Some(files) = self.roots.get_mut(root) {
            rename_below(files, from, to);
        }
        if let Some(files) = self.rewritten.get_mut(root) {
            rename_below(files, from, to);
        }
    }

    pub(super) fn on_cut(&mut self) {
        self.taken = Vec::new();
        if self.swept_at.is_none_or(|at| at.elapsed() > SWEEP_INTERVAL) {
            self.swept_at = Some(Instant::now());
            for files in self.roots.values_mut() {
                files.retain(|_, file| file.at.elapsed() < MEMORY);
            }
            for files in self.rewritten.values_mut() {
                files.retain(|_, at| at.elapsed() < MEMORY);
            }
        }
    }
}
