//! Keeps the time at which the home last confirmed a cut across a power cut. An empty cut by itself touches no disk, so
//! the copy of idle data would then seem as old as its last change.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use dunlin_gossip::time::Wall;

use super::{Cut, GroupCopy};
use crate::error::{AtPath as _, CopyError};

/// The file with the number of a cut, the time of its change, and the time of its last confirmation.
const CONFIRMED: &str = "confirmed";

/// The last confirmation of a cut that is on the disk.
pub(super) fn read_confirmation(folder: &Path, cut: &Cut) -> Option<Wall> {
    let bytes = fs::read(folder.join(CONFIRMED)).ok()?;
    let (&[number, changed_at, at], []) = bytes.as_chunks() else { return None };
    let [number, changed_at, at] = [number, changed_at, at].map(u64::from_be_bytes);
    (number == cut.number && changed_at == cut.changed_at.0).then_some(Wall(at))
}

impl GroupCopy {
    /// Writes the time of the last cut to the disk, unless it is there.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save_age(&self) -> Result<(), CopyError> {
        let Some(cut) = self.cut() else { return Ok(()) };
        if cut.at == read_confirmation(&self.folder, &cut).unwrap_or(cut.changed_at) {
            return Ok(());
        }

        let path = self.folder.join(CONFIRMED);
        let bytes = [cut.number, cut.changed_at.0, cut.at.0].map(u64::to_be_bytes);
        let file = File::options().write(true).create(true).truncate(false).open(&path).at(&path)?;
        file.write_all_at(bytes.as_flattened(), 0).and_then(|()| file.sync_data()).at(&path)
    }
}
