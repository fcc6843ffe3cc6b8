//! Remembers the files that the writers have had open lately, so that a [rest](super::rest) overlooks none.
//!
//! A file leaves `/proc` before the kernel sends the event of its closing, and a throttle can stop the closing thread
//! in between. Such a file was open at the start of the cut, or has been opened since. Fanotify reports each opening,
//! also for reading. These events slow the application, so a group gets them only after a rest has overlooked a file.

use std::collections::BTreeSet;

use super::Sender;
use super::index::Inode;
use super::source::Source;
use crate::error::CopyError;
use crate::tree::Entry;

/// The most files that are remembered for one cut. A hold has to look at each file twice, and readers open many.
const MAX_FILES: usize = 2_048;

#[derive(Default)]
pub(super) struct RecentFiles {
    /// The files of the scans and of the openings since the start of this cut.
    current: BTreeSet<Inode>,
    /// The files of the previous cut. They are kept because the event of an opening comes before `/proc` shows a file.
    earlier: BTreeSet<Inode>,
    /// True if each closing from before this cut has sent its event, and no opening has been lost since.
    pub(super) is_complete: bool,
}

impl RecentFiles {
    pub(super) fn add(&mut self, inodes: impl IntoIterator<Item = Inode>) {
        self.current.extend(inodes);
        if self.current.len() > MAX_FILES {
            self.current.clear();
            self.is_complete = false;
        }
    }
}

impl Sender {
    /// Forgets the files of the cut before the last. A scan and a wait for the calls have to follow.
    pub(super) fn renew_recent_files(&mut self) -> Result<(), CopyError> {
        if self.has_overlooked && self.recent.is_none() {
            let roots: Vec<Entry> = self.sources.iter().map(Source::open).collect::<Result<_, _>>()?;
            match self.watcher.as_mut().map(|watcher| watcher.watch_openings(&roots)) {
                Some(Ok(())) => self.recent = Some(RecentFiles::default()),
                Some(Err(error)) => tracing::debug!(%error, "cannot watch the openings of files"),
                None => {}
            }
            self.has_overlooked = false;
        }

        self.collect_openings()?;
        if let Some(recent) = &mut self.recent {
            recent.earlier = std::mem::take(&mut recent.current);
            recent.is_complete = true;
        }
        Ok(())
    }

    /// The files that a writer may be closing. `None` if the list would be incomplete.
    pub(super) fn list_recent_files(&mut self) -> Result<Option<BTreeSet<Inode>>, CopyError> {
        self.collect_openings()?;
        Ok(self.recent.as_ref().filter(|recent| recent.is_complete).map(|recent| &recent.current | &recent.earlier))
    }

    fn collect_openings(&mut self) -> Result<(), CopyError> {
        let Some(recent) = &mut self.recent else { return Ok(()) };
        let roots: Vec<Entry> = self.sources.iter().map(Source::open).collect::<Result<_, _>>()?;
        match self.watcher.as_ref().map(|watcher| watcher.drain_openings(&roots)) {
            Some(Ok(events)) => {
                recent.is_complete &= !events.has_overflowed;
                recent.add(events.files.into_keys());
            }
            Some(Err(_)) | None => self.recent = None,
        }
        Ok(())
    }
}
