//! Lets the first read of a large file that is newly followed wait for the writers' calls.
//!
//! A mapping or a call from before the start of a file's write events has no event. A read counts only after a scan
//! has found no such mapping, and all such calls have ended. An earlier read would have to be repeated.

use std::path::Path;

use super::Sender;
use super::content::Followed;
use super::index::inode_of;
use super::round::{Pace, Round};
use super::source::Source;
use super::watcher::Hint;
use super::writers::wait_for_calls;
use crate::error::CopyError;
use crate::tree::Entry;

/// Files wait from this many times the size from which they are followed. A guess: below that, a second read costs
/// less than the scans and the wait.
const SIZE_FACTOR: u64 = 8;

impl Source {
    /// True if a file that is about to be followed should wait. A new file never does, because the index already lists
    /// it, and the receiver would fail to remove it.
    pub(super) fn should_wait_for_calls(&self, round: &Round<'_>, path: &Path, file: &Entry) -> bool {
        round.follows_from.is_some_and(|size| file.metadata.len() >= size.saturating_mul(SIZE_FACTOR))
            && self.index.get(path).is_some_and(|it| it.stamp != 0 && it.inode == inode_of(file.identity()))
    }
}

impl Sender {
    /// Reads the files that a free round has left waiting. If the calls do not end in time, the files stay in doubt.
    pub(super) fn read_waiting_files(&mut self) -> Result<(), CopyError> {
        if !self.sources.iter().flat_map(|source| source.followed.values()).any(Followed::is_waiting) {
            return Ok(());
        }
        self.renew_foreign_files()?;
        self.scan_open_files()?;
        self.scan_after_lost_events()?;
        let have_calls_ended = wait_for_calls(&self.list_running());

        let (mut round, sources) = self.begin_round(Pace::Free);
        for source in sources {
            let mut paths = Vec::new();
            for (path, followed) in source.followed.iter_mut().filter(|(_, followed)| followed.is_waiting()) {
                followed.end_wait(have_calls_ended);
                paths.push(path.clone());
            }
            for path in paths {
                source.deferred.remove(&path);
                source.add_hint(path, Hint::Written);
            }

            let root = source.open()?;
            source.follow_hints(&mut round, &root)?;
        }
        Ok(())
    }
}
