//! Keeps the [marks](crate::root) of the originals in step with the cuts.

use std::collections::BTreeSet;

use dunlin_gossip::model::Mark;

use super::Sender;
use super::source::Source;
use crate::error::{AtPath as _, CopyError};
use crate::owed_mark::OwedMark;
use crate::root::{read_mark, write_mark};

impl Source {
    /// Returns the mark of this root. Fails if another stream has marked the root, or the root has gone back in time:
    /// `zfs rollback` keeps the root's id and sends no event, so only the mark shows it.
    fn check_mark(&self) -> Result<Option<Mark>, CopyError> {
        let Some(lineage) = &self.lineage else { return Ok(None) };
        let mark = read_mark(&self.open()?).at(&self.path)?;
        let number = mark.as_ref().map(|mark| mark.number);
        // An editor replaces a root that is a file by a new file without a mark. Each round looks at such a root.
        let is_new_file = self.id.is_none() && mark.is_none();
        if number < self.mark_number && !is_new_file {
            return Err(CopyError::Replaced(self.path.clone()));
        }
        if number > self.mark_number.max(self.owed_number) || mark.as_ref().is_some_and(|it| !lineage.contains(it)) {
            return Err(CopyError::Busy);
        }
        Ok(mark)
    }

    fn find_disk(&self) -> Result<u64, CopyError> {
        Ok(self.open()?.identity().0)
    }
}

impl Sender {
    /// Marks the originals before the receiver has the cut. So a home that returns with an earlier mark has lost data.
    pub(super) fn write_marks(&mut self) -> Result<(), CopyError> {
        self.check_marks()?;
        let to_mark = self.take_roots_to_mark()?;
        for source in &mut self.sources {
            let Some(lineage) = &source.lineage else { continue };
            // If the agent's disk accepts no writes, the mark goes on the root instead of being recorded as owed.
            let owed = source.owed_mark.as_deref().and_then(|path| OwedMark::lock(path).ok());
            // A cancelled stream must not write after the next offer has put the owed marks on their roots.
            self.progress.advance(0)?;

            if !to_mark.contains(&source.number)
                && let Some((owed, present)) = owed.as_ref().zip(source.check_mark()?)
                && owed.record(&source.path, &present, self.number).is_ok()
            {
                source.owed_number = Some(self.number);
            } else {
                write_mark(&source.open()?, &lineage.mark_at(self.number)).at(&source.path)?;
                source.mark_number = Some(self.number);
            }
        }
        Ok(())
    }

    /// The changed roots, and one marked root on the disk of each changed file that has no mark of its own.
    ///
    /// Only a mark on such a file's disk shows that the disk has returned to a snapshot. One mark suffices, because the
    /// receiver then refuses the whole group. The root that changed last gets it, so that idle folders stay untouched.
    fn take_roots_to_mark(&mut self) -> Result<BTreeSet<usize>, CopyError> {
        let changed = std::mem::take(&mut self.changed_roots);
        let (marked, unmarked): (Vec<_>, Vec<_>) = self.sources.iter().partition(|source| source.lineage.is_some());
        let mut to_mark = changed.clone();
        for file in unmarked.iter().filter(|file| changed.contains(&file.number)) {
            let disk = file.find_disk()?;
            let mut neighbours = Vec::new();
            for source in &marked {
                if source.find_disk()? == disk {
                    neighbours.push(source);
                }
            }
            let busiest = neighbours.iter().max_by_key(|source| (changed.contains(&source.number), source.mark_number));
            to_mark.extend(busiest.map(|source| source.number));
        }
        Ok(to_mark)
    }

    /// Fails if this stream has been replaced, the previous stream has made a last cut since the offer, or a root has
    /// gone back in time.
    pub(super) fn check_marks(&self) -> Result<(), CopyError> {
        for source in &self.sources {
            source.check_mark()?;
        }
        self.progress.advance(0)
    }
}
