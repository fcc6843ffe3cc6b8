//! Sends the blocks of a regular file that differ from its copy. It reads the whole file, unless write events name the
//! ranges that were written. The last round only clones a large file, if its file system can do that.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::clones::start_writeback;
use super::donors::{Donor, Keys, MIN_LARGE};
use super::index::{Content, Inode, inode_of};
use super::naming::join_runs;
use super::open_files::Access;
use super::resume::Waits;
use super::round::{Pace, Round};
use super::source::Source;
use super::watcher::Hint;
use crate::attributes::Attributes;
use crate::blocks::{Block, Blocks, count_bytes};
use crate::error::{AtPath as _, CopyError};
use crate::tree::{Entry, Identity, stamp_of};
use crate::wire::{Command, Kind, Run};
use crate::write_events::{FileWatch, Written};

/// The most files of a root that are followed.
const MAX_FOLLOWED: usize = 320;
/// For a search for a gap, open files of this size are followed too, up to `MAX_FOLLOWED_WITH_SMALL` files in a root.
const SMALL: u64 = 64 << 10;
const MAX_FOLLOWED_WITH_SMALL: usize = 64;
/// A file is no longer followed after this long without a write, because the events slow all writes on the host a bit.
const IDLE: Duration = Duration::from_secs(600);
/// The first freeze that would have to read a larger followed file whole ends early, and the file is read after it.
const TOO_LARGE_TO_FREEZE: u64 = 32 << 20;
/// The most files of a root that one round clones. Each takes a descriptor.
const MAX_CLONES: usize = 128;
const ALL: Range<u32> = 0..u32::MAX;

/// The part of a followed file that may differ from its copy.
#[derive(Debug)]
enum Unread {
    Ranges(Vec<Range<u64>>),
    All,
}

/// A large file whose writes are known by range.
#[derive(Debug)]
pub(super) struct Followed {
    watch: FileWatch,
    identity: Identity,
    unread: Unread,
    /// The ranges that were written in a mapped file since the start of this cut. The kernel reports a page just before
    /// it marks the page as dirty, so a guard can miss the page. The next cut guards and reads these ranges once more.
    dirtied: Vec<Range<u64>>,
    /// True if an operation that no range describes may still be in progress. The whole file is read after its end.
    is_in_doubt: bool,
    /// True while free rounds leave the [first read](super::pending_reads) until the doubt has ended.
    is_waiting: bool,
    written_at: Instant,
}

impl Followed {
    pub(super) fn collect(&mut self) {
        let written = self.watch.take();
        if let Written::Ranges(new) = &written
            && self.sees_mapped_writes()
        {
            self.dirtied.extend_from_slice(new);
        }
        match (written, &mut self.unread) {
            (Written::Ranges(new), _) if new.is_empty() => return,
            (Written::Ranges(new), Unread::Ranges(ranges)) => ranges.extend(new),
            (Written::Ranges(_), Unread::All) => {}
            (Written::Unknown, unread) => {
                *unread = Unread::All;
                self.is_in_doubt = true;
            }
        }
        self.written_at = Instant::now();
    }

    /// Collects the ranges for a new cut.
    pub(super) fn begin_cut(&mut self) {
        let dirtied = std::mem::take(&mut self.dirtied);
        if let Unread::Ranges(ranges) = &mut self.unread {
            ranges.extend(dirtied);
        }
        self.collect();
    }

    pub(super) const fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// True if the file has had no write for `IDLE`. A mapped file is never idle, because after its first write without
    /// events it would have to be read whole.
    pub(super) fn is_idle(&self) -> bool {
        self.written_at.elapsed() > IDLE && !self.sees_mapped_writes()
    }

    /// True if the ranges include each page that has become dirty.
    pub(super) fn sees_mapped_writes(&self) -> bool {
        self.watch.sees_mapped_writes()
    }

    pub(super) const fn has_unread(&self) -> bool {
        !matches!(&self.unread, Unread::Ranges(ranges) if ranges.is_empty())
    }

    pub(super) fn read_again_if_in_doubt(&mut self) {
        if self.is_in_doubt {
            self.unread = Unread::All;
        }
    }

    /// Records that each operation from before the last [`Self::collect`] has ended.
    pub(super) fn end_doubt(&mut self) {
        self.read_again_if_in_doubt();
        self.is_in_doubt = false;
    }

    pub(super) const fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    pub(super) fn end_wait(&mut self, have_calls_ended: bool) {
        self.is_waiting = false;
        if have_calls_ended {
            self.end_doubt();
        }
    }

    /// Marks these blocks as unread again, because a round has taken them and not finished them.
    pub(super) fn put_back(&mut self, blocks: &[Range<u32>], block_size: u64) {
        let offset = |index: u32| u64::from(index) * block_size;
        if let Unread::Ranges(ranges) = &mut self.unread {
            ranges.extend(blocks.iter().map(|blocks| offset(blocks.start)..offset(blocks.end)));
        }
    }

    /// Takes the indexes of the blocks to read.
    fn take(&mut self, block_size: u64, is_frozen: bool) -> Vec<Range<u32>> {
        let index = |index: u64| u32::try_from(index).unwrap_or(u32::MAX);
        self.is_in_doubt &= !is_frozen;
        self.is_waiting = false;
        match std::mem::replace(&mut self.unread, Unread::Ranges(Vec::new())) {
            Unread::Ranges(ranges) => merge(
                ranges.iter().map(|it| index(it.start / block_size)..index(it.end.div_ceil(block_size))).collect(),
            ),
            Unread::All => vec![ALL],
        }
    }
}

/// Sorts ranges, and joins those that touch.
fn merge(mut ranges: Vec<Range<u32>>) -> Vec<Range<u32>> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        if touches {
            last.end = last.end.max(next.end);
        }
        touches
    });
    ranges
}

/// A file as a round has found it, and a reader of that file or of its clone.
#[derive(Debug)]
pub(super) struct FileState {
    reader: Blocks,
    size: u64,
    attributes: Attributes,
    digest: u64,
    inode: Inode,
    pub(super) stamp: u64,
    is_settled: bool,
}

/// Sends the changes of one file. The command that opens the file on the receiver goes out before the first change.
struct Update<'a, 'b> {
    round: &'a mut Round<'b>,
    root: usize,
    open: Option<Command>,
    donor: Option<Arc<Donor>>,
    /// The named blocks that wait for their successors.
    run: Option<Run>,
    /// True if a block was left to a later visit.
    has_postponed: bool,
}

impl Update<'_, '_> {
    fn send(&mut self, command: &Command, payload: &[u8]) -> Result<(), CopyError> {
        if let Some(open) = self.open.take() {
            self.round.send(self.root, &open, &[])?;
        }
        self.round.send(self.root, command, payload)
    }

    /// Names a block if the receiver should have it, and sends it otherwise. A postponed block loses its hash.
    fn send_block(&mut self, block: &mut Block, bytes: &[u8]) -> Result<(), CopyError> {
        let block_size = self.round.block_size;
        let Some(next) = self.round.naming.name(*block, bytes.len(), block_size, self.donor.as_deref()) else {
            let offset = u64::from(block.index) * block_size;
            return self.send(&Command::Write { offset, length: bytes.len() as u32 }, bytes);
        };
        if self.round.naming.must_postpone(&next) {
            block.hash = Block::UNKNOWN;
            self.has_postponed = true;
        } else if !self.run.as_mut().is_some_and(|run| join_runs(run, &next)) {
            self.send_run()?;
            self.run = Some(next);
        }
        Ok(())
    }

    fn send_run(&mut self) -> Result<(), CopyError> {
        self.run.take().map_or(Ok(()), |run| self.send(&Command::Reuse(run), &[]))
    }

    /// Tells the receiver if the file, which now has these blocks, has the content of its donor.
    fn send_inheritance(&mut self, blocks: &[Block], size: u64) -> Result<(), CopyError> {
        let Some(donor) = self.donor.take() else { return Ok(()) };
        let Some(end) = donor.find_intact_end(blocks, self.round.block_size) else { return Ok(()) };
        let path = donor.path.as_path().into();
        self.send(&Command::Inherit { root: donor.root as u32, path, intact: end.min(size) }, &[])
    }

    /// Brings a range of the copy and of `blocks` up to date. Returns false if the round's budget was spent first.
    fn send_range(
        &mut self,
        file: &mut Blocks,
        label: &Path,
        range: &Range<u32>,
        blocks: &mut Vec<Block>,
    ) -> Result<bool, CopyError> {
        let block_size = self.round.block_size;
        let mut new = Vec::new();
        let mut end = range.end;
        file.select(range);
        while let Some((mut block, bytes)) = file.next_hashed().at(label)? {
            if self.round.is_spent() {
                end = block.index;
                break;
            }
            if blocks.binary_search(&block).is_err() {
                self.send_block(&mut block, bytes)?;
            }
            new.push(block);
            self.round.progress.advance(bytes.len() as u64)?;
        }
        self.send_run()?;
        let old = blocks.partition_point(|it| it.index < range.start)..blocks.partition_point(|it| it.index < end);
        for hole in blocks[old.clone()].iter().filter(|it| new.binary_search_by_key(&it.index, |it| it.index).is_err())
        {
            self.send(&Command::Punch { offset: u64::from(hole.index) * block_size, length: block_size as u32 }, &[])?;
        }
        blocks.splice(old, new);
        Ok(end == range.end)
    }
}

impl Source {
    /// Starts or stops to follow a file, as the ways in which it is open allow.
    fn update_following(&mut self, round: &Round<'_>, path: &Path, file: &Entry, hint: Hint) {
        let inode = inode_of(file.identity());
        let is_guarded = round.guards.contains(inode);
        let access = round.open_files.access.get(&inode).copied();
        let is_visible = |watch: &FileWatch| {
            watch.sees_mapped_writes() == is_guarded
                && match access {
                    None | Some(Access::Buffered) => true,
                    Some(Access::Direct) => watch.sees_direct_writes(),
                    Some(Access::Mapped) => false,
                }
        };
        if let Some(followed) = self.followed.get(path) {
            if followed.identity != file.identity() || !is_visible(&followed.watch) {
                self.followed.remove(path);
            }
            return;
        }
        let is_busy = (access.is_some() || hint == Hint::Written) && access != Some(Access::Mapped);
        let takes_small = round.follows_small && access.is_some() && self.followed.len() < MAX_FOLLOWED_WITH_SMALL;
        let min_size = round.follows_from.map(|size| if takes_small { size.min(SMALL) } else { size });
        let is_large = min_size.is_some_and(|size| file.metadata.len() >= size);
        if is_busy && is_large && round.pace == Pace::Free && self.followed.len() < MAX_FOLLOWED {
            let folder = self.path.join(path).parent().and_then(|parent| match self.id {
                Some(_) => self.open().ok(),
                None => Entry::open_root(parent).ok(),
            });
            let start = if is_guarded { FileWatch::start_with_mappings } else { FileWatch::start };
            let Some(watch) = folder.and_then(|folder| start(file, &folder).ok()).filter(is_visible) else { return };
            let identity = file.identity();
            let followed = Followed {
                watch,
                identity,
                unread: Unread::All,
                dirtied: Vec::new(),
                is_in_doubt: true,
                is_waiting: self.should_wait_for_calls(round, path, file),
                written_at: Instant::now(),
            };
            self.followed.insert(path.to_owned(), followed);
        }
    }

    fn should_clone(&self, round: &Round<'_>, path: &Path, file: &Entry) -> bool {
        round.clones_from.is_some_and(|min_size| count_bytes(file) >= min_size(self.file_system))
            && !self.followed.contains_key(path)
            && self.deferred.len() + self.clones.len() < MAX_CLONES
            && self.cloner.accepts(file)
    }

    /// True if reading the file can wait, because a last round is due and would read it again. A new file is never
    /// deferred, because sending it takes long.
    fn should_defer(&self, round: &Round<'_>, path: &Path, file: &Entry) -> bool {
        let Some(copied) = self.index.get(path).filter(|copied| copied.stamp != 0) else { return false };
        let is_cut_due = copied.stamp != stamp_of(file) || *round.backlog > 0;
        round.pace == Pace::Free && is_cut_due && !round.is_settled(file)
    }

    /// Updates the copy of a file that the index has, or leaves that to [`Self::send_clones`].
    pub(super) fn send_file(
        &mut self,
        round: &mut Round<'_>,
        path: &Path,
        file: &Entry,
        hint: Hint,
    ) -> Result<(), CopyError> {
        self.update_following(round, path, file, hint);
        self.clones.remove(path);
        if round.pace == Pace::Free && self.followed.get(path).is_some_and(Followed::is_waiting) {
            self.deferred.insert(path.to_owned());
            return Ok(());
        }
        let label = self.path.join(path);
        let reopened;
        let mut file = file;
        if !round.pace.is_frozen() {
            // A write can send its only event before it changes the size.
            reopened = self.wait_for_lock(file).and_then(|()| file.open(Path::new(""))).at(&label)?;
            file = &reopened;
            self.visited.insert(path.to_owned());
        }

        let should_clone = self.should_clone(round, path, file);
        if should_clone && self.should_defer(round, path, file) {
            self.deferred.insert(path.to_owned());
            start_writeback(file).at(&label)?;
            return Ok(());
        }

        let size = file.metadata.len();
        let count = u32::try_from(size.div_ceil(round.block_size)).unwrap_or(u32::MAX);
        let mut ranges = vec![ALL];
        let mut has_page_events = false;
        if let Some(followed) = self.followed.get_mut(path) {
            ranges = followed.take(round.block_size, round.pace.is_frozen());
            if ranges == [ALL] && round.may_postpone && size > TOO_LARGE_TO_FREEZE {
                followed.unread = Unread::All;
                round.pace = Pace::Frozen(Instant::now());
                self.add_hint(path.to_owned(), hint);
                return Ok(());
            }
            #[cfg(test)]
            if !ranges.is_empty() && ranges != [ALL] {
                round.progress.reads_by_range.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            }
            if followed.sees_mapped_writes() {
                has_page_events = true;
                // A page that stays dirty sends no further event, so its range has to be read again.
                if !ranges.is_empty() && !round.guards.guard_by_events(file, round.pace).at(&label)? {
                    followed.put_back(&ranges, round.block_size);
                }
            }
            // A new size can cut the last block short.
            ranges.push(count.saturating_sub(1)..count);
        }

        let inode = inode_of(file.identity());
        if let Some(recent) = round.recent
            && self.index.get(path).is_some_and(|copied| copied.stamp == 0 || copied.inode != inode)
        {
            // A file that is new at this path may have been opened in a folder that fanotify does not watch.
            recent.add([inode]);
        }

        let is_settled = self.settle_stamp(round, path, file, has_page_events).at(&label)?;
        let attributes = Attributes::read(file).at(&label)?;
        let mut state = FileState {
            reader: Blocks::open(file, round.block_size).at(&label)?,
            size,
            digest: attributes.digest(file),
            attributes,
            inode,
            stamp: stamp_of(file),
            is_settled,
        };
        if self.wait_for_donor(round, path, &mut state, &ranges)? {
            return Ok(());
        }
        let clone = match round.pace.deadline() {
            Some(deadline) if should_clone => self.cloner.clone_file(file, &label, round.cloned_bytes, deadline),
            _ => None,
        };
        let Some(clone) = &clone else { return self.send_blocks(round, path, state, &merge(ranges), hint) };
        #[cfg(test)]
        let clone = if round.progress.ignores_clones.load(std::sync::atomic::Ordering::Relaxed) { file } else { clone };
        state.reader = Blocks::open(clone, round.block_size).at(&label)?;
        round.cloned_bytes += count_bytes(file);
        self.keep_clone(round, path, state)
    }

    /// Guards a mapped file, and returns true if each later write to the file changes its stamp or sends an event.
    fn settle_stamp(
        &self,
        round: &mut Round<'_>,
        path: &Path,
        file: &Entry,
        has_page_events: bool,
    ) -> io::Result<bool> {
        let inode = inode_of(file.identity());
        let mut is_settled = self.file_system.has_reliable_stamps() && round.is_settled(file);
        if is_settled && round.open_files.mapped_read_only.contains(&inode) {
            // After `mprotect`, only a write to a clean page changes the stamp.
            is_settled = start_writeback(file)?;
        }

        if has_page_events {
            is_settled &= !self.followed.get(path).is_some_and(Followed::has_unread);
        } else if round.guards.contains(inode) {
            is_settled &= round.guards.guard_by_stamp(file, round.pace)?;
        }
        Ok(is_settled)
    }

    /// Returns true if a file is new at its path and may have a donor, and so has to wait until that is chosen.
    fn wait_for_donor(
        &mut self,
        round: &mut Round<'_>,
        path: &Path,
        state: &mut FileState,
        ranges: &[Range<u32>],
    ) -> Result<bool, CopyError> {
        let donors = &mut round.naming.donors;
        let Some(copied) = self.index.get(path) else { return Ok(false) };
        if !donors.is_active() || donors.has_chosen(self.number, path) {
            return Ok(false);
        }
        let count = state.size.div_ceil(round.block_size);
        if copied.inode == state.inode {
            // A rotation may copy a log, and then truncate it.
            if copied.content.count() >= MIN_LARGE.max(2 * count) {
                donors.add_departed(self.number, path.to_owned(), copied);
            }
            return Ok(false);
        }

        let first = state.reader.next_hashed().at(&self.path.join(path))?.map(|(block, _)| block);
        let mut keys = Keys::new(state.inode, first, state.digest, count >= MIN_LARGE);
        if copied.attributes != 0 && first == copied.content.first() {
            // The receiver's list has no inodes.
            if copied.inode == 0 {
                return Ok(false);
            }
            keys = keys.narrow();
        }
        if !self.awaiting_donor.contains_key(path) {
            donors.add_departed(self.number, path.to_owned(), copied);
            if !donors.may_have(keys) {
                return Ok(false);
            }
            self.put_off(round, path, state)?;
        }
        if let Some(followed) = self.followed.get_mut(path) {
            followed.put_back(ranges, round.block_size);
        }
        self.awaiting_donor.insert(path.to_owned(), keys);
        Ok(true)
    }

    /// Keeps a clone until the hold ends. Meanwhile, a writer that is not frozen may change or remove the original.
    fn keep_clone(&mut self, round: &mut Round<'_>, path: &Path, state: FileState) -> Result<(), CopyError> {
        self.index.set_inode(path, state.inode);
        self.put_off(round, path, &state)?;
        self.clones.insert(path.to_owned(), state);
        Ok(())
    }

    /// Records that the blocks of a file are sent later.
    fn put_off(&mut self, round: &mut Round<'_>, path: &Path, state: &FileState) -> Result<(), CopyError> {
        let Some(copied) = self.index.get_mut(path) else { return Ok(()) };
        copied.is_settled = false;
        // The receiver does not have a new file yet, and would fail to remove it.
        if copied.attributes == 0 {
            round.send(self.number, &Command::Open(path.into(), Kind::File { size: 0 }), &[])?;
            round.send(self.number, &Command::Close(state.attributes.clone()), &[])?;
        }
        Ok(())
    }

    /// Frees the clones of a round that a writer has disturbed, and leaves their files to the next round.
    pub(super) fn discard_clones(&mut self) {
        self.deferred.extend(std::mem::take(&mut self.clones).into_keys());
    }

    /// Sends the files that the last round has cloned, and frees their clones.
    pub(super) fn send_clones(&mut self, round: &mut Round<'_>) -> Result<(), CopyError> {
        for (path, state) in std::mem::take(&mut self.clones) {
            #[cfg(test)]
            round.progress.reads_of_clones.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            self.send_blocks(round, &path, state, &[ALL], Hint::Written)?;
        }
        Ok(())
    }

    /// Sends the blocks in these ranges that differ, and the attributes. If the round ends first, the hint stays.
    fn send_blocks(
        &mut self,
        round: &mut Round<'_>,
        path: &Path,
        state: FileState,
        ranges: &[Range<u32>],
        hint: Hint,
    ) -> Result<(), CopyError> {
        let FileState { mut reader, size, attributes, digest, inode, stamp, is_settled } = state;
        let label = self.path.join(path);
        let count = u32::try_from(size.div_ceil(round.block_size)).unwrap_or(u32::MAX);
        self.index.set_inode(path, inode);
        let Some(copied) = self.index.get_mut(path) else { return Ok(()) };
        let mut blocks = copied.content.take();
        blocks.truncate(blocks.partition_point(|block| block.index < count));
        let donor = round.naming.donors.take_chosen(self.number, path);
        let open = Some(Command::Open(path.into(), Kind::File { size }));
        let mut update = Update { round, root: self.number, open, donor, run: None, has_postponed: false };
        let mut is_complete = true;
        for range in ranges {
            is_complete = is_complete && update.send_range(&mut reader, &label, range, &mut blocks)?;
        }
        if is_complete {
            update.send_inheritance(&blocks, size)?;
        } else if let Some(donor) = update.donor.take() {
            update.round.naming.donors.put_back(self.number, path, donor);
        }
        if update.open.is_none() || copied.attributes != digest {
            update.send(&Command::Close(attributes), &[])?;
            copied.is_unchecked = true;
        }
        let has_postponed = update.has_postponed;
        if let Some(last) = blocks.last_mut().filter(|last| !is_complete && last.index + 1 == count) {
            last.hash = Block::UNKNOWN;
        }
        let has_changed = update.open.is_none() || copied.stamp != stamp;
        let is_new = copied.stamp == 0;
        let is_proven = copied.is_settled && copied.stamp == stamp && !copied.rests_on_events;
        copied.rests_on_events = ranges != [ALL] && !is_proven;
        copied.content = Content::of(blocks);
        copied.attributes = digest;
        copied.stamp = stamp;
        let is_unproven = self.followed.get(path).is_some_and(Followed::is_in_doubt);
        copied.is_settled = is_settled && is_complete && !is_unproven && !has_postponed;

        if has_changed {
            round.naming.donors.add_file(copied);
            if copied.waits == Waits::LOGGED {
                round.revoke(self.number, path)?;
            }
            copied.waits = Waits::choose(copied, is_new);
        }
        if let Some(log) = round.resume_log {
            let is_ready = copied.is_settled || !round.open_files.access.contains_key(&inode);
            log.has_waiting |= is_ready && copied.waits != Waits::LOGGED;
        }

        if has_postponed {
            round.naming.postpone(self.number, path);
            if let Some(followed) = self.followed.get_mut(path) {
                followed.put_back(ranges, round.block_size);
            }
        }
        if !is_complete {
            // The label of a root that is a file ends with a slash.
            self.unfinished = (size > TOO_LARGE_TO_FREEZE).then(|| label.components().collect());
            if let Some(followed) = self.followed.get_mut(path) {
                followed.put_back(ranges, round.block_size);
            }
            self.add_hint(path.to_owned(), hint);
        } else if self.suspects.get(path).is_some_and(|it| it.is_none_or(|at| ranges.iter().any(|it| it.contains(&at))))
        {
            self.suspects.remove(path);
        }
        Ok(())
    }
}
