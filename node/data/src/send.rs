//! The sending side of a copy: it reads the original, and makes the cuts.
//!
//! A cut is made in *rounds*. Each round collects hints, and sends the blocks that differ from the copy. The first
//! rounds send the bulk. The last round needs a [`Proof`] that no writer has changed the data while it ran.

mod check;
mod clones;
mod content;
mod cut;
mod donors;
mod foreign;
mod gaps;
mod guards;
mod halt;
mod index;
mod listing;
mod log_file;
mod marks;
mod naming;
mod open_files;
mod overlays;
mod pending_reads;
mod progress;
mod recent;
mod recorder;
mod rest;
mod resume;
mod round;
mod source;
mod sweep;
mod syncs;
mod tail;
mod trust;
mod unseen;
pub(crate) mod watcher;
mod writers;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use check::{Check, Pass, Verified};
use cut::FreezeCause;
pub use cut::{CutOutcome, Hindrance, PATIENCE, Proof};
use dunlin_gossip::model::Lineage;
use foreign::ForeignFiles;
use gaps::Tracker;
use guards::Guards;
use index::Inode;
use naming::Naming;
use open_files::OpenFiles;
pub use progress::Progress;
use recent::RecentFiles;
use recorder::Recorder;
use resume::ResumeLog;
use round::{Pace, Round};
use source::Source;
use sweep::Sweep;
use tail::Tail;
use trust::PendingCheck;
use watcher::{Events, Hint, Watcher};
pub use writers::{Hold, Writers};

use crate::error::CopyError;
use crate::file_system::FileSystem;
use crate::manifest::Manifest;
use crate::packing::Packer;
use crate::parents::Parents;
use crate::stream_end::date_receipt;
use crate::tree::{Entry, Summary};
use crate::wire::{Channel, Command, Commit, Reply};

/// The longest [`Hold`], unless the data's owner allows more.
pub const FREEZE_LIMIT: Duration = Duration::from_millis(500);
/// A stamp proves nothing if it is younger than this, because two writes can get the same time.
const SETTLING: Duration = Duration::from_secs(2);
/// An empty cut goes to the receiver only if the receiver has had no cut for this long.
const QUIET: Duration = Duration::from_secs(6);
/// Files of this size are followed by write events while they are busy.
const LARGE: u64 = 4 << 20;
/// A renamed folder with fewer entries and blocks is sent again, because a rename costs the receiver two syncs.
const MIN_RENAMED: u64 = 4_000;

/// A step that a test leaves out, to show that the exact model notices.
#[cfg(test)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Omission {
    SecondLook,
    WriteEvents,
    Mappings,
    Guards,
    RunTimes,
}

fn read_clock(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer outlives the call.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// A folder or file to copy.
#[derive(Clone, Debug)]
pub struct Original {
    /// The path of the folder or file.
    pub path: PathBuf,
    /// The lineage of the cuts, if the original gets the mark of each.
    pub lineage: Option<Lineage>,
    /// The file that takes the marks of the cuts which find the original unchanged, for [`crate::write_owed_mark`].
    pub owed_mark: Option<PathBuf>,
}

/// Sends cuts of folders and files to a [`GroupCopy`](crate::GroupCopy). It must not be used after an error.
pub struct Sender {
    channel: Channel,
    writers: Box<dyn Writers>,
    progress: Arc<Progress>,
    sources: Vec<Source>,
    naming: Naming,
    watcher: Option<Watcher>,
    recorder: Option<Recorder>,
    resume_log: Option<ResumeLog>,
    block_size: u64,
    /// The number of the last cut.
    number: u64,
    /// The bytes of the data at the start of the stream, and the number of its blocks at the first cut.
    measured: (u64, Option<u64>),
    /// The bytes of changes that were sent since the last cut.
    backlog: u64,
    /// The roots that the next cut has to mark.
    changed_roots: BTreeSet<usize>,
    /// True if the receiver's last cut is of this stream, and nothing has been sent since.
    is_committed: bool,
    /// True if the next cut has to go to the receiver even if it is empty, because a caller waits for it.
    pub is_awaited: bool,
    /// When the present run of failed cuts began, and how many cuts it has.
    failures: Option<(Instant, u32)>,
    /// The number of cuts that have [stalled](CutOutcome::has_stalled) since the last successful one.
    stalls: u64,
    /// The time for which cuts may fail before they need a freeze. It is [`PATIENCE`] at first.
    pub patience: Duration,
    /// True if the data's owner allows freezes.
    pub may_freeze: bool,
    /// The longest hold. Above [`FREEZE_LIMIT`], each cut freezes all writers.
    pub freeze_limit: Duration,
    last_freeze: Option<(Instant, FreezeCause)>,
    /// The cause of freezes that was last reported to the receiver.
    reported_freeze: Option<String>,
    /// The time that the last round before a proof has taken.
    round_took: Duration,
    /// The time of the last cut that was not empty.
    changed_at: Instant,
    replied_at: Instant,
    committed_at: Instant,
    /// The receiver's error in saving its history, as of the last commit.
    history_error: Option<String>,
    /// The two passes of the check: over the entries that were written, and over all entries.
    passes: [Pass; 2],
    check: Check,
    /// For each pass, the start of a file that it has found as the index has it.
    verified: [Option<Verified>; 2],
    pending_check: PendingCheck,
    /// True if the receiver has booted since the last stream.
    has_standby_booted: bool,
    /// The check after a boot compares no slice before this time.
    rests_until: Instant,
    /// The last scan of the writers' files.
    open_files: OpenFiles,
    /// When the last scan of the writers' files began.
    scanned_at: SystemTime,
    foreign: ForeignFiles,
    /// When a process outside the containers last wrote during a freeze.
    freeze_spoilt_at: Option<Instant>,
    /// During a rest: the root, path and process of each file that a writer has closed since the rest began.
    closings: Option<Vec<(usize, PathBuf, u32)>>,
    /// The scan of the containers at the start of the last rest.
    held: OpenFiles,
    /// The files that processes outside the containers open too briefly for a scan to see. These files get guards.
    closed_by_foreigners: BTreeSet<Inode>,
    guards: Guards,
    sweep: Sweep,
    /// True if a rest has overlooked a changed file, so that the next cut has to watch the openings of files.
    pub(crate) has_overlooked: bool,
    recent: Option<RecentFiles>,
    tracker: Option<Tracker>,
    /// True if a tail is to follow the next cut.
    pub wants_tail: bool,
    tail: Option<Tail>,
    /// The reason for a missing tail that was last reported to the receiver.
    tail_obstacle: Option<String>,
    /// For each root, the parent folders that were last reported. Empty if the receiver does not accept parents.
    reported_parents: Vec<Parents>,
    #[cfg(test)]
    pub(crate) omission: Option<Omission>,
    #[cfg(test)]
    pub(crate) always_freezes: bool,
    #[cfg(test)]
    pub(crate) avoids_gaps: bool,
    #[cfg(test)]
    pub(crate) always_halts: bool,
    /// Skips the scans of the host, because most tests make too many cuts for a scan of all processes in each.
    #[cfg(test)]
    pub(crate) ignores_host: bool,
    pub(crate) max_compared: u64,
    pub(crate) min_slice: usize,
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
    /// Measures the originals, and learns what the receiver has from earlier streams. With the same `resume_log` as the
    /// last stream, neither side reads the files that have not changed since.
    ///
    /// # Errors
    /// An original cannot be copied, or the receiver fails.
    pub fn start(
        originals: &[Original],
        resume_log: Option<PathBuf>,
        channel: Channel,
        writers: Box<dyn Writers>,
        progress: Arc<Progress>,
    ) -> Result<Self, CopyError> {
        let mut sender = Self {
            channel,
            writers,
            progress,
            sources: Vec::new(),
            naming: Naming::default(),
            watcher: Some(Watcher::default()),
            recorder: None,
            resume_log: None,
            block_size: 0,
            number: 0,
            measured: (0, None),
            backlog: 0,
            changed_roots: (0..originals.len()).collect(),
            is_committed: false,
            is_awaited: false,
            failures: None,
            stalls: 0,
            patience: PATIENCE,
            may_freeze: false,
            freeze_limit: FREEZE_LIMIT,
            last_freeze: None,
            reported_freeze: None,
            round_took: Duration::ZERO,
            changed_at: Instant::now(),
            replied_at: Instant::now(),
            committed_at: Instant::now(),
            history_error: None,
            passes: [Pass::later(false), Pass::later(true)],
            // The first cut compares everything.
            check: Check::Ended { was_asked: false },
            verified: [None, None],
            pending_check: PendingCheck::None,
            has_standby_booted: false,
            rests_until: Instant::now(),
            open_files: OpenFiles::default(),
            scanned_at: SystemTime::UNIX_EPOCH,
            foreign: ForeignFiles::default(),
            freeze_spoilt_at: None,
            closings: None,
            held: OpenFiles::default(),
            closed_by_foreigners: BTreeSet::new(),
            guards: Guards::default(),
            sweep: Sweep::new(Instant::now()),
            has_overlooked: false,
            recent: None,
            tracker: None,
            wants_tail: false,
            tail: None,
            tail_obstacle: None,
            reported_parents: Vec::new(),
            #[cfg(test)]
            omission: None,
            #[cfg(test)]
            always_freezes: false,
            #[cfg(test)]
            avoids_gaps: false,
            #[cfg(test)]
            always_halts: false,
            #[cfg(test)]
            ignores_host: true,
            max_compared: unseen::MAX_COMPARED,
            min_slice: sweep::MIN_SLICE,
            renames_from: MIN_RENAMED,
            follows_from: Some(LARGE),
            clones_from: FileSystem::min_clone_size,
            settling: SETTLING,
            quiet: QUIET,
        };
        sender.list_copies(originals, resume_log).map_err(|error| sender.give_up(error))?;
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

    /// Works as on a host without fanotify.
    #[cfg(test)]
    pub(crate) fn drop_watcher(&mut self) {
        self.watcher = None;
    }

    /// True if a change or a stopped tail is known to wait for a cut. Some changes show only in a cut.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        !self.is_committed
            || (self.tail.is_some() && !self.has_tail())
            || self.sources.iter().any(Source::has_work)
            || self.watcher.as_ref().is_some_and(Watcher::has_events)
    }

    /// Sends what has changed, while the application runs. The receiver does not count that as a cut.
    ///
    /// # Errors
    /// A file cannot be read, or the receiver fails.
    pub fn send_changes(&mut self) -> Result<(), CopyError> {
        self.scan_open_files()?;
        self.run_round(Pace::Free, false).and_then(|_| self.send_misses()).map_err(|error| self.give_up(error))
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

    /// The size of the files whose last reading has relied on write events. [`Self::finish`] reads those files whole.
    #[must_use]
    pub fn count_unproven_bytes(&self) -> u64 {
        let blocks: u64 = self.sources.iter().map(|it| it.index.count_blocks(|copied| copied.rests_on_events)).sum();
        blocks * self.block_size
    }

    /// Tries to make a cut, and returns once the receiver has it on its disk.
    ///
    /// # Errors
    /// A file cannot be read, the writers cannot be held, a check has found a missed write, or the receiver fails.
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

    fn log_cut(&mut self) {
        if let Some(recorder) = &mut self.recorder {
            recorder.on_cut(self.number, &self.sources, self.block_size);
        }
    }

    fn make_last_cut(&mut self) -> Result<(), CopyError> {
        // Write events name the last changes at once, so the receiver can store them while the sender rereads files.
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
        self.scan_host(moment)?;
        self.scan_open_files()?;
        self.run_round(Pace::Free, false)?;
        if has_head_start {
            self.read_done()?;
        }
        self.send_misses()?;
        let have_guards_held = self.check_guards()?;
        let mut outlines = Vec::new();
        for (source, before) in self.sources.iter().zip(before) {
            let after = summarize(source)?;
            if after.stamps() != before.stamps() || !have_guards_held {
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

    fn begin_round(&mut self, pace: Pace) -> (Round<'_>, &mut [Source]) {
        if pace == Pace::Free {
            self.naming.prepare(&self.sources);
        }
        let round = Round {
            channel: &mut self.channel,
            naming: &mut self.naming,
            follows_from: self.follows_from.filter(|_| self.watcher.is_some()),
            clones_from: None,
            cloned_bytes: 0,
            watcher: &mut self.watcher,
            recorder: &mut self.recorder,
            resume_log: &mut self.resume_log,
            progress: &self.progress,
            backlog: &mut self.backlog,
            changed_roots: &mut self.changed_roots,
            block_size: self.block_size,
            settling: self.settling,
            pace,
            may_postpone: pace.is_frozen() && self.stalls == 0 && self.freeze_limit == FREEZE_LIMIT,
            follows_small: self.tracker.is_some(),
            renames_from: self.renames_from,
            open_files: &mut self.open_files,
            guards: &mut self.guards,
            recent: &mut self.recent,
            began: self.scanned_at,
            selected: None,
            packer: Packer::new(self.measured.1.is_some()),
        };
        (round, &mut self.sources)
    }

    fn scan_open_files(&mut self) -> Result<(), CopyError> {
        if let Some(tracker) = &mut self.tracker {
            tracker.collect_events();
        }
        if self.tracker.as_ref().is_none_or(|tracker| tracker.has_lost_events) {
            self.sweep.blind_at = Instant::now();
            self.sources.iter_mut().for_each(Source::hint_linked_files);
        }
        self.sources.iter_mut().for_each(Source::hint_unannounced_files);

        self.scanned_at = SystemTime::now();
        self.open_files = self.writers.list().and_then(|pids| open_files::find(&pids)).map_err(CopyError::Writers)?;
        for device in self.sources.iter().flat_map(|source| &source.devices) {
            self.open_files.assume_device(*device);
        }
        self.choose_own_guards()?;
        self.add_foreign_files();
        if let Some(recent) = &mut self.recent {
            recent.add(self.open_files.access.keys().copied());
        }
        if let Some(tracker) = &mut self.tracker {
            tracker.on_scan(&self.open_files, &mut self.sources);
        }
        Ok(())
    }

    /// Takes the events of fanotify. Returns `None` if they are unknown, so that all roots have to be walked.
    fn drain_events(&mut self, roots: &[Entry]) -> Option<Events> {
        let events = self.watcher.as_mut()?.drain(roots).ok()?;
        if let Some(closings) = &mut self.closings {
            closings.extend(events.closed.iter().cloned());
        }
        Some(events)
    }

    /// Waits for the calls that were changing the entries of the last rounds, and returns the open roots.
    fn wait_for_visited(&mut self) -> Result<Vec<Entry>, CopyError> {
        let wait = |source: &mut Source| source.open().and_then(|root| source.wait_for_visited(&root).map(|()| root));
        self.sources.iter_mut().map(wait).collect()
    }

    /// Sends the changes that hints name. Returns false if the deadline of `pace` has come first.
    fn run_round(&mut self, pace: Pace, uses_clones: bool) -> Result<bool, CopyError> {
        let clones_from = uses_clones.then_some(self.clones_from);
        let (round, sources) = self.begin_round(pace);
        let is_complete = Round { clones_from, ..round }.run(sources)?;
        if pace == Pace::Free {
            self.read_waiting_files()?;
        }
        self.is_committed &= self.backlog == 0 && !self.sources.iter().any(Source::has_unsent);
        Ok(is_complete)
    }

    /// Marks the roots, and has the receiver store all that was sent as the state at `moment`.
    fn commit(&mut self, moment: Instant) -> Result<(), CopyError> {
        let (mut round, sources) = self.begin_round(Pace::Free);
        sources.iter_mut().try_for_each(|source| source.send_links(&mut round))?;
        sources.iter_mut().try_for_each(|source| source.send_folders(&mut round))?;
        let mut bytes = 0;
        if self.backlog > 0 || !self.is_committed {
            self.number += 1;
            bytes = self.count_bytes();
            self.write_marks()?;
            if let Some(log) = &mut self.resume_log {
                log.prepare_cut(self.number)?;
            }
        } else {
            self.check_marks()?;
        }
        let after_reply = moment.saturating_duration_since(self.replied_at);
        let is_checked = matches!(self.check, Check::Ended { .. });
        self.queue_parents();
        self.queue_clock(moment);
        self.channel.send_now(&Command::Commit(Commit { number: self.number, after_reply, bytes, is_checked }))?;
        let Reply::Committed { history_error } = self.read_reply()? else { return Err(CopyError::Protocol) };
        if is_checked {
            self.check = Check::Routine;
            self.pending_check = PendingCheck::None;
        }
        self.naming.on_commit();
        self.backlog = 0;
        self.is_committed = true;
        self.committed_at = moment;
        self.history_error = history_error;
        Ok(())
    }

    /// Queues the changed descriptions of the folders above the roots. The receiver needs them if this host dies.
    fn queue_parents(&mut self) {
        for (source, reported) in self.sources.iter().zip(&mut self.reported_parents) {
            match Parents::read(&source.path) {
                Ok(parents) if parents != *reported => {
                    self.channel.queue(&Command::Select(source.number as u32), &[]);
                    self.channel.queue(&Command::Parents(parents.clone()), &[]);
                    *reported = parents;
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(path = ?source.path, %error, "cannot read the folders above a root"),
            }
        }
    }

    /// Tells the receiver this host's time of day at the moment of the next cut or gap.
    fn queue_clock(&mut self, moment: Instant) {
        self.channel.queue(&Command::Clock(date_receipt(SystemTime::now() - moment.elapsed())), &[]);
    }

    /// The size of the data: as it was measured at the start, plus the blocks that have come or gone since.
    fn count_bytes(&mut self) -> u64 {
        let blocks: u64 = self.sources.iter().map(|source| source.index.count_blocks(|_| true)).sum();
        let first = *self.measured.1.get_or_insert(blocks);
        (self.measured.0 + blocks * self.block_size).saturating_sub(first * self.block_size)
    }

    fn read_reply(&mut self) -> Result<Reply, CopyError> {
        let reply = self.channel.read_reply();
        self.replied_at = Instant::now();
        reply
    }

    fn read_done(&mut self) -> Result<(), CopyError> {
        if matches!(self.read_reply()?, Reply::Done) { Ok(()) } else { Err(CopyError::Protocol) }
    }

    /// Returns the error to report. The receiver first hears of a wrong copy, because its history may be wrong too, and
    /// of a root that is gone, because the last cuts may be from the middle of that root's deletion.
    fn give_up(&mut self, error: CopyError) -> CopyError {
        let error = self.attribute_to_boot(error);
        if matches!(error, CopyError::Damaged(_) | CopyError::MissedWrite(_)) {
            // The next stream has to compare everything.
            if let Some(Err(error)) = self.resume_log.as_mut().map(ResumeLog::delete) {
                tracing::warn!(%error, "cannot have a wrong copy repaired");
            }
            let _is_told = self.channel.call(&Command::Suspect);
        } else if let Some(gone) = self.sources.iter().find_map(|source| source.open().err()) {
            let _is_told = self.channel.call(&Command::Fail(gone.to_string()));
        }
        self.channel.explain(error)
    }
}
