//! The side that has the original, and makes the cuts.
//!
//! A cut is made in *rounds*. Each round collects hints, and sends the blocks that differ from the copy. The first ones
//! run beside the application and send the bulk. The last one runs while all writers are frozen, and only fills a
//! spool in memory, so that it never waits for the network. The files that it has cloned are read after the freeze.

mod check;
mod clones;
mod content;
mod index;
mod open_files;
mod progress;
mod recorder;
mod round;
mod source;
pub(crate) mod tail;
mod watcher;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use check::{Check, Pass};
use dunlin_gossip::model::Lineage;
use index::{Content, Copied};
use open_files::OpenFiles;
pub use progress::Progress;
use recorder::Recorder;
use round::Round;
use source::Source;
use tail::Tail;
use watcher::{Hint, Watcher};

use crate::blocks::choose_block_size;
use crate::error::{AtPath as _, CopyError};
use crate::file_system::FileSystem;
use crate::manifest::Manifest;
use crate::packing::Packer;
use crate::root::{measure, read_mark, write_mark};
use crate::tree::{Entry, Summary};
use crate::wire::{Abilities, Channel, Command, Commit, Reply};

/// The longest freeze, unless the data's owner allows more.
pub const FREEZE_LIMIT: Duration = Duration::from_millis(500);
/// After a round this short, another would not shorten the freeze.
const SHORT_ROUND: Duration = Duration::from_millis(5);
/// A stamp proves nothing if it is younger than this, because two writes can get the same time.
const SETTLING: Duration = Duration::from_secs(2);
/// An empty cut goes to the receiver only if the last one that did is older than this.
const QUIET: Duration = Duration::from_secs(6);
/// Files of this size are followed by write events while they are busy.
const LARGE: u64 = 4 << 20;
/// A renamed folder with fewer entries and blocks is sent again, because a rename costs the receiver two syncs.
const MIN_RENAMED: u64 = 4_000;
/// The changes that wait for a cut may have this many bytes more than twice the data.
const MAX_BACKLOG: u64 = 2 << 30;
/// A stream counts on from no higher mark. A container may have written it, and marks above `i64::MAX` are unreadable.
const MAX_ADOPTED_NUMBER: u64 = 1 << 62;

/// The processes that write to the data.
pub trait Writers: Send {
    /// Their ids.
    ///
    /// # Errors
    /// They cannot be found.
    fn list(&mut self) -> io::Result<Vec<u32>>;

    /// Returns once all of them are frozen, with the time at which the freeze began. None if that takes too long.
    /// [`Self::thaw`] follows either way.
    ///
    /// # Errors
    /// They cannot be frozen.
    fn freeze(&mut self) -> io::Result<Option<Instant>>;

    /// Sets how long the next freezes may last, for writers that thaw by the clock. It is [`FREEZE_LIMIT`] at first.
    fn set_limit(&mut self, _limit: Duration) {}

    /// Lets them run again. Returns true if none has run or started since [`Self::freeze`].
    fn thaw(&mut self) -> bool;
}

/// A folder or file to copy.
#[derive(Clone, Debug)]
pub struct Original {
    /// Its path.
    pub path: PathBuf,
    /// The lineage of the cuts, if it gets the mark of each.
    pub lineage: Option<Lineage>,
}

/// The result of an attempt to make a cut.
#[derive(Debug, Default)]
pub struct CutOutcome {
    /// The moment whose state the receiver now has on its disk. None if the freeze was too short for the changes.
    pub moment: Option<Instant>,
    /// True if nothing had changed.
    pub is_empty: bool,
    /// The time for which the writers were frozen.
    pub frozen_for: Duration,
    /// The time that it took to read and send the clones of files after the freeze.
    pub clones_took: Duration,
    /// The large file for which the freeze was too short, if there is one.
    pub unfinished: Option<PathBuf>,
    /// Why the receiver could not save its last point of history.
    pub history_error: Option<String>,
}

/// Sends cuts of folders and files to a [`GroupCopy`](crate::GroupCopy). It must not be used after an error.
pub struct Sender {
    channel: Channel,
    writers: Box<dyn Writers>,
    progress: Arc<Progress>,
    sources: Vec<Source>,
    watcher: Option<Watcher>,
    recorder: Option<Recorder>,
    block_size: u64,
    /// The number of the last cut.
    number: u64,
    /// The size of the data, and its blocks when that was measured.
    measured: (u64, Option<u64>),
    backlog: u64,
    /// True if the receiver's last cut is of this stream, and nothing has been sent since.
    is_committed: bool,
    /// True if the receiver is to hear of the next cut, even if that is empty.
    pub is_awaited: bool,
    /// The number of freezes in a row that were too short.
    failed_freezes: u64,
    freeze_limit: Duration,
    replied_at: Instant,
    committed_at: Instant,
    /// The receiver's trouble with its history, as of the last commit.
    history_error: Option<String>,
    /// The checks of the entries that were written, and of all entries.
    passes: [Pass; 2],
    check: Check,
    /// The last scan of the writers' files, and the time before it.
    open_files: OpenFiles,
    scanned_at: SystemTime,
    /// True if a tail is to follow the next cut.
    pub wants_tail: bool,
    tail: Option<Tail>,
    /// The reason for a missing tail that the receiver has heard last.
    tail_obstacle: Option<String>,
    #[cfg(test)]
    pub(crate) omission: Option<tail::Omission>,
    pub(crate) renames_from: u64,
    pub(crate) follows_from: Option<u64>,
    pub(crate) clones_from: fn(FileSystem) -> u64,
    pub(crate) settling: Duration,
    pub(crate) quiet: Duration,
}

impl std::fmt::Debug for Sender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sender").field("number", &self.number).finish_non_exhaustive()
    }
}

impl Sender {
    /// Measures the originals, and learns what the receiver has from earlier streams.
    ///
    /// # Errors
    /// An original cannot be copied, or the receiver fails.
    pub fn start(
        originals: &[Original],
        channel: Channel,
        writers: Box<dyn Writers>,
        progress: Arc<Progress>,
    ) -> Result<Self, CopyError> {
        let mut sender = Self {
            channel,
            writers,
            progress,
            sources: Vec::new(),
            watcher: Some(Watcher::default()),
            recorder: None,
            block_size: 0,
            number: 0,
            measured: (0, None),
            backlog: 0,
            is_committed: false,
            is_awaited: false,
            failed_freezes: 0,
            freeze_limit: FREEZE_LIMIT,
            replied_at: Instant::now(),
            committed_at: Instant::now(),
            history_error: None,
            passes: [Pass::later(false), Pass::later(true)],
            // The first cut compares everything.
            check: Check::Ended { was_asked: false },
            open_files: OpenFiles::default(),
            scanned_at: SystemTime::UNIX_EPOCH,
            wants_tail: false,
            tail: None,
            tail_obstacle: None,
            #[cfg(test)]
            omission: None,
            renames_from: MIN_RENAMED,
            follows_from: Some(LARGE),
            clones_from: FileSystem::min_clone_size,
            settling: SETTLING,
            quiet: QUIET,
        };
        sender.list_copies(originals).map_err(|error| sender.give_up(error))?;
        Ok(sender)
    }

    /// Logs each further cut in a manifest.
    pub fn keep_manifest(&mut self, manifest: Manifest) {
        self.recorder = Some(Recorder::new(manifest));
    }

    /// Hashes all files that change, instead of asking the kernel for the ranges that were written.
    pub const fn distrust_write_events(&mut self) {
        self.follows_from = None;
    }

    /// Sets how long the next freezes may last.
    pub fn set_freeze_limit(&mut self, limit: Duration) {
        self.freeze_limit = limit;
        self.writers.set_limit(limit);
    }

    /// Works as on a host without fanotify.
    #[cfg(test)]
    pub(crate) fn drop_watcher(&mut self) {
        self.watcher = None;
    }

    /// Works as with a receiver of version 0.3.0.
    #[cfg(test)]
    pub(crate) fn forget_abilities(&mut self) {
        for source in &mut self.sources {
            source.abilities = Abilities::decode(&[]);
        }
    }

    /// True if a change is known to wait. Some changes show only in a cut.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        !self.is_committed
            || self.sources.iter().any(Source::has_work)
            || self.watcher.as_ref().is_some_and(Watcher::has_events)
    }

    /// Sends what has changed, while the application runs. The receiver does not count that as a cut.
    ///
    /// # Errors
    /// A file cannot be read, or the receiver fails.
    pub fn send_changes(&mut self) -> Result<(), CopyError> {
        self.scan_open_files(false)?;
        self.run_round(None, false).and_then(|_| self.channel.flush()).map_err(|error| self.give_up(error))
    }

    /// Returns once the receiver has written the files of its copy to the disk.
    ///
    /// # Errors
    /// The receiver fails.
    pub fn sync(&mut self) -> Result<(), CopyError> {
        // A move should fail before it stops the services.
        self.check_marks().map_err(|error| self.give_up(error))?;
        self.channel.send_now(&Command::Sync).and_then(|()| self.read_done()).map_err(|error| self.give_up(error))
    }

    /// The bytes that were last read by write events. [`Self::finish`] reads them all again.
    #[must_use]
    pub fn count_unproven_bytes(&self) -> u64 {
        let blocks: u64 = self.sources.iter().map(|it| it.index.count_blocks(|copied| copied.rests_on_events)).sum();
        blocks * self.block_size
    }

    /// Tries to make a cut, and returns once the receiver has it on its disk.
    ///
    /// # Errors
    /// A file cannot be read, the writers cannot be frozen, a check has found a missed write, or the receiver fails.
    pub fn cut(&mut self) -> Result<CutOutcome, CopyError> {
        self.cut_with_tail().map_err(|error| self.give_up(error))
    }

    /// Makes the last cut, has the receiver seal it, and returns its number. All writers must have stopped.
    ///
    /// # Errors
    /// Something has written to the original meanwhile, the copy differs, or the receiver fails.
    pub fn finish(mut self) -> Result<u64, CopyError> {
        self.make_last_cut().map_err(|error| self.give_up(error))?;
        Ok(self.number)
    }

    fn try_cut(&mut self) -> Result<CutOutcome, CopyError> {
        let mut outcome = CutOutcome::default();
        let mut previous = Duration::MAX;
        let mut moment = loop {
            let began = Instant::now();
            // An empty cut rests on this scan. Otherwise it only spares the freeze work, as a tail has done already.
            if previous == Duration::MAX && (self.is_committed || !self.has_tail()) {
                self.scan_open_files(false)?;
            }
            // After a failed freeze, the changes must not wait for a clone that may fail too.
            self.run_round(None, self.failed_freezes == 0)?;
            self.channel.flush()?;
            let took = began.elapsed();
            outcome.is_empty = self.is_committed && !self.sources.iter().any(Source::needs_freeze);
            if outcome.is_empty || took < SHORT_ROUND || took > previous / 2 {
                break began;
            }
            previous = took;
        };
        if !outcome.is_empty {
            // Many clones that are each quick can together take longer than hashing their files.
            let uses_clones = self.failed_freezes.is_multiple_of(2);
            let limit = self.freeze_limit;
            let began = self.writers.freeze().map_err(CopyError::Writers)?;
            moment = Instant::now();
            let is_complete = began.map_or(Ok(false), |began| self.run_round(Some(began + limit), uses_clones));
            let has_held = self.writers.thaw();
            outcome.frozen_for = began.map_or(limit, |began| began.elapsed().min(limit));
            self.failed_freezes = if is_complete? && has_held { 0 } else { self.failed_freezes + 1 };
            outcome.clones_took = self.send_clones()?;
            if self.failed_freezes > 0 {
                outcome.unfinished = self.sources.iter_mut().find_map(|source| source.unfinished.take());
                self.is_committed = false;
                let is_hopeless = self.backlog > 2 * self.count_bytes() + MAX_BACKLOG;
                return if is_hopeless { Err(CopyError::TooBusy) } else { self.channel.flush().map(|()| outcome) };
            }
            if let Some(path) = self.sources.iter().find_map(|it| Some(it.path.join(it.suspects.keys().next()?))) {
                return Err(CopyError::MissedWrite(path));
            }
        }
        if std::mem::take(&mut self.is_awaited)
            || !outcome.is_empty
            || !matches!(self.check, Check::Routine)
            || self.committed_at.elapsed() >= self.quiet
        {
            self.commit(moment)?;
        }
        self.log_cut();
        Ok(CutOutcome { moment: Some(moment), history_error: self.history_error.clone(), ..outcome })
    }

    /// Returns the time that it has taken.
    fn send_clones(&mut self) -> Result<Duration, CopyError> {
        let began = Instant::now();
        let (mut round, sources) = self.begin_round(None);
        sources.iter_mut().try_for_each(|source| source.send_clones(&mut round))?;
        Ok(began.elapsed())
    }

    fn log_cut(&mut self) {
        if let Some(recorder) = &mut self.recorder {
            recorder.on_cut(self.number, &self.sources, self.block_size);
        }
    }

    fn make_last_cut(&mut self) -> Result<(), CopyError> {
        // Write events name the last changes at once. The receiver stores those while this side reads the files.
        let has_head_start = self.is_committed && self.sources.iter().any(|source| !source.followed.is_empty());
        if has_head_start {
            self.try_cut()?;
            self.channel.send_now(&Command::Sync)?;
        }
        let summarize = |source: &Source| Summary::of(&source.open()?, &source.path);
        let before: Vec<Summary> = self.sources.iter().map(summarize).collect::<Result<_, _>>()?;
        // The last cut trusts no event. It walks all entries, and reads each file that may have changed.
        self.follows_from = None;
        for source in &mut self.sources {
            source.add_hint(PathBuf::new(), Hint::Tree);
            source.followed.clear();
            source.index.distrust_events();
            for path in std::mem::take(&mut source.suspects).into_keys() {
                source.add_hint(path, Hint::Written);
            }
        }
        let moment = Instant::now();
        self.scan_open_files(false)?;
        self.run_round(None, false)?;
        if has_head_start {
            self.read_done()?;
        }
        let mut outlines = Vec::new();
        for (source, before) in self.sources.iter().zip(before) {
            let after = summarize(source)?;
            if after.stamps() != before.stamps() {
                return Err(CopyError::Changed(source.path.clone()));
            }
            outlines.push((source.path.clone(), after.outline()));
        }
        self.commit(moment)?;
        for (number, (path, outline)) in (0..).zip(outlines) {
            self.channel.queue(&Command::Select(number), &[]);
            self.channel.send_now(&Command::Summarize)?;
            if !matches!(self.read_reply()?, Reply::Outline(copy) if copy == outline) {
                return Err(CopyError::Mismatch(path));
            }
        }
        self.channel.send_now(&Command::Seal)?;
        self.log_cut();
        self.read_done()
    }

    fn begin_round(&mut self, deadline: Option<Instant>) -> (Round<'_>, &mut [Source]) {
        let round = Round {
            channel: &mut self.channel,
            follows_from: self.follows_from.filter(|_| self.watcher.is_some()),
            clones_from: None,
            cloned_bytes: 0,
            watcher: &mut self.watcher,
            recorder: &mut self.recorder,
            progress: &self.progress,
            backlog: &mut self.backlog,
            block_size: self.block_size,
            settling: self.settling,
            deadline,
            may_postpone: deadline.is_some() && self.failed_freezes == 0 && self.freeze_limit == FREEZE_LIMIT,
            is_tail: false,
            renames_from: self.renames_from,
            open_files: &mut self.open_files,
            began: self.scanned_at,
            selected: None,
            packer: Packer::new(self.measured.1.is_some()),
        };
        (round, &mut self.sources)
    }

    fn scan_open_files(&mut self, is_frozen: bool) -> Result<(), CopyError> {
        if let Some(tail) = &mut self.tail {
            tail.collect_events();
        }
        self.scanned_at = SystemTime::now();
        self.open_files = self.writers.list().and_then(|pids| open_files::find(&pids)).map_err(CopyError::Writers)?;
        if let Some(tail) = &mut self.tail {
            tail.on_scan(&self.open_files, is_frozen, &mut self.sources);
        }
        Ok(())
    }

    /// Returns false if the deadline of the freeze has come first.
    fn run_round(&mut self, deadline: Option<Instant>, uses_clones: bool) -> Result<bool, CopyError> {
        let clones_from = uses_clones.then_some(self.clones_from);
        if deadline.is_some() {
            self.scan_open_files(true)?;
        }
        let (round, sources) = self.begin_round(deadline);
        for followed in sources.iter_mut().filter(|_| deadline.is_some()).flat_map(|it| it.followed.values_mut()) {
            followed.on_freeze();
        }
        let is_complete = Round { clones_from, ..round }.run(sources)?;
        self.is_committed &= self.backlog == 0 && !self.sources.iter().any(Source::has_unsent);
        Ok(is_complete)
    }

    /// Ends a cut.
    fn commit(&mut self, moment: Instant) -> Result<(), CopyError> {
        let (mut round, sources) = self.begin_round(None);
        sources.iter_mut().try_for_each(|source| source.send_links(&mut round))?;
        sources.iter_mut().try_for_each(|source| source.send_folders(&mut round))?;
        let mut bytes = 0;
        if self.backlog > 0 || !self.is_committed {
            self.number += 1;
            bytes = self.count_bytes();
            self.write_marks()?;
        } else {
            self.check_marks()?;
        }
        let after_reply = moment.saturating_duration_since(self.replied_at);
        let is_checked = matches!(self.check, Check::Ended { .. });
        self.channel.send_now(&Command::Commit(Commit { number: self.number, after_reply, bytes, is_checked }))?;
        let Reply::Committed { history_error } = self.read_reply()? else { return Err(CopyError::Protocol) };
        if is_checked {
            self.check = Check::Routine;
        }
        self.backlog = 0;
        self.is_committed = true;
        self.committed_at = moment;
        self.history_error = history_error;
        Ok(())
    }

    /// Marks the originals before the receiver has the cut. So a home that returns with an earlier mark has lost data.
    fn write_marks(&mut self) -> Result<(), CopyError> {
        self.check_marks()?;
        for source in &mut self.sources {
            let Some(lineage) = &source.lineage else { continue };
            write_mark(&source.open()?, &lineage.mark_at(self.number)).at(&source.path)?;
            source.mark_number = Some(self.number);
        }
        Ok(())
    }

    /// Fails if this stream has been replaced, or the one before has made a last cut since the offer. Also fails
    /// if a root has gone back in time: `zfs rollback` keeps its id and sends no event, so only its mark tells.
    fn check_marks(&self) -> Result<(), CopyError> {
        for source in &self.sources {
            let Some(lineage) = &source.lineage else { continue };
            let mark = read_mark(&source.open()?).at(&source.path)?;
            let number = mark.as_ref().map(|mark| mark.number);
            // An editor replaces a root that is a file with one that has no mark. Each round looks at such a root.
            let is_new_file = source.id.is_none() && mark.is_none();
            if number < source.mark_number && !is_new_file {
                return Err(CopyError::Replaced(source.path.clone()));
            }
            if number > source.mark_number || mark.is_some_and(|mark| !lineage.contains(&mark)) {
                return Err(CopyError::Busy);
            }
        }
        self.progress.advance(0)
    }

    /// The size of the data: as it was measured at the start, plus the blocks that have come or gone since.
    fn count_bytes(&mut self) -> u64 {
        let blocks: u64 = self.sources.iter().map(|source| source.index.count_blocks(|_| true)).sum();
        let first = *self.measured.1.get_or_insert(blocks);
        (self.measured.0 + blocks * self.block_size).saturating_sub(first * self.block_size)
    }

    fn list_copies(&mut self, originals: &[Original]) -> Result<(), CopyError> {
        let mut sizes = Vec::new();
        for (number, Original { path, lineage }) in originals.iter().enumerate() {
            let root = Entry::open_root(path).at(path)?;
            let file_system = FileSystem::of(&root).at(path)?;
            file_system.check_local(path)?;
            let mut source = Source::new(number, path.clone(), lineage.clone(), &root, file_system);
            source.mark_number = read_mark(&root).ok().flatten().map(|mark| mark.number);
            self.number = self.number.max(source.mark_number.filter(|it| *it <= MAX_ADOPTED_NUMBER).unwrap_or(0));
            sizes.push(measure(&root, path, |_| self.progress.advance(0))?);
            self.sources.push(source);
        }
        self.measured.0 = sizes.iter().sum();
        self.progress.total.store(self.measured.0, Ordering::Relaxed);
        self.block_size = choose_block_size(self.measured.0);
        let Reply::Ready(number) = self.read_reply()? else { return Err(CopyError::Protocol) };
        self.number = self.number.max(number);
        for (number, bytes) in sizes.into_iter().enumerate() {
            self.channel.queue(&Command::Select(number as u32), &[]);
            self.channel.send_now(&Command::List { bytes, block_size: self.block_size })?;
            self.sources[number].abilities = self.read_list(number)?;
        }
        if self.sources.iter().any(|source| source.abilities.takes_tails) {
            self.channel.queue(&Command::TailObstacle(None), &[]);
        }
        self.check_marks()
    }

    fn read_list(&mut self, root: usize) -> Result<Abilities, CopyError> {
        let mut blocks = Vec::new();
        loop {
            self.progress.advance(0)?;
            match self.read_reply()? {
                Reply::Blocks(more) => blocks.extend(more),
                Reply::Has(path, shape, attributes) => {
                    let content = Content::of(std::mem::take(&mut blocks));
                    let copied = Copied { content, ..Copied::new(shape, attributes) };
                    self.sources[root].index.insert(&PathBuf::from(path), copied);
                }
                Reply::Done => return Ok(Abilities::decode(&blocks)),
                _ => return Err(CopyError::Protocol),
            }
        }
    }

    fn read_reply(&mut self) -> Result<Reply, CopyError> {
        let reply = self.channel.read_reply();
        self.replied_at = Instant::now();
        reply
    }

    fn read_done(&mut self) -> Result<(), CopyError> {
        if matches!(self.read_reply()?, Reply::Done) { Ok(()) } else { Err(CopyError::Protocol) }
    }

    /// Returns the error to report. It first tells the receiver if the copy was wrong, because the history may be wrong
    /// too. It also tells of a root that is gone, because the last cuts may be from the middle of its deletion.
    fn give_up(&mut self, error: CopyError) -> CopyError {
        if matches!(error, CopyError::Damaged(_) | CopyError::MissedWrite(_)) {
            let _is_told = self.channel.call(&Command::Suspect);
        } else if let Some(gone) = self.sources.iter().find_map(|source| source.open().err()) {
            let _is_told = self.channel.call(&Command::Fail(gone.to_string()));
        }
        self.channel.explain(error)
    }
}
