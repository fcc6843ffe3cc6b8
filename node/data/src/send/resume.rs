//! Logs the files whose copies are known, so that the next stream need not read them on either side.
//!
//! An entry says that the copy of a file has certain blocks, and that the original has them too for as long as it keeps
//! a certain stamp. The entry is revoked before any change of that copy can count. A *token* ties the log to the copy,
//! which forgets the token if another stream changes it.
//!
//! The log is synced before each cut, with the number of that cut. So a log that has lost revocations, by a power cut
//! or with a snapshot, lacks the number of the receiver's cut.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dunlin_atomic_file::ignore_missing;
use parking_lot::Mutex;

use super::Sender;
use super::check::Pass;
use super::index::{Content, Copied, Inode};
use super::log_file::{LogReader, LogWriter, Record};
use super::source::Source;
use super::syncs::{Batch, Syncs};
use super::trust::PendingCheck;
use crate::blocks::Block;
use crate::error::{AtPath as _, CopyError};
use crate::tree::remove_below;
use crate::wire::{Command, HASHES_PER_MESSAGE, Shape};

/// A log is rewritten once it exceeds twice its initial size by this many bytes.
const SLACK: u64 = 4 << 20;
/// A changed file may change again, so its entry waits for one more update of the log per this many blocks.
const BLOCKS_PER_WAIT: u64 = 2_048;
const MAX_WAITS: u64 = 60;
/// The pause after a failure to write the log.
const RETRY: Duration = Duration::from_secs(60);

/// The number of updates of the log for which a file has to stay unchanged before it is logged. It is one byte, because
/// each entry of the index has one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Waits(u8);

impl Waits {
    pub(super) const LOGGED: Self = Self(u8::MAX);
    /// After one update, a stamp has settled, and no event has named a write with the same stamp.
    pub(super) const ONE: Self = Self(1);

    /// The wait of a file that has just been read.
    pub(super) fn choose(copied: &Copied, is_new: bool) -> Self {
        let for_size = if is_new { 0 } else { (copied.content.count() / BLOCKS_PER_WAIT).min(MAX_WAITS) };
        Self(for_size as u8 + u8::from(!copied.is_settled))
    }
}

/// The files of one root, by their paths.
pub(super) type KnownFiles = BTreeMap<PathBuf, Copied>;

/// A root of the last stream's log.
pub(super) struct KnownRoot {
    pub(super) path: PathBuf,
    /// The number of its device at that time. None in a log of 0.5.0.
    pub(super) device: Option<u64>,
    pub(super) files: KnownFiles,
}

/// The content of the last stream's log.
pub(super) struct Known {
    pub(super) token: u64,
    pub(super) block_size: u64,
    /// The entries hold from the cut with this number on.
    first_cut: u64,
    /// The log has the revocations up to the cut with this number.
    last_cut: u64,
    pub(super) passes: [Pass; 2],
    pub(super) roots: Vec<KnownRoot>,
    pub(super) synced: Batch,
    pub(super) pending_check: PendingCheck,
    /// True if the log is of an earlier boot.
    pub(super) has_booted: bool,
}

impl Known {
    /// Reads the log at `path`. Returns `None` if there is no log that a stream could resume.
    pub(super) fn read(path: &Path) -> Result<Option<Self>, CopyError> {
        let mut log = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => LogReader::new(opened.at(path)?),
        };
        let Some(mut known) = Self::begin(log.read()?, crate::identify_boot()?) else { return Ok(None) };

        let mut blocks = Vec::new();
        loop {
            match log.read() {
                Ok(record) => known.add(record, &mut blocks).ok_or(CopyError::Protocol)?,
                // An agent that was killed in the middle of a record has sent nothing after it.
                Err(CopyError::Stream(error)) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(CopyError::Protocol) if known.has_booted => break,
                Err(error) => return Err(error),
            }
        }
        if known.has_booted {
            known.keep_synced_files();
        }
        Ok(Some(known))
    }

    fn begin(header: Record, present_boot: u64) -> Option<Self> {
        let (boot, token, block_size, last_cut, roots): (_, _, _, _, Vec<_>) = match header {
            Record::Header { boot, token, block_size, roots } => {
                (boot, token, block_size, 0, roots.into_iter().map(|(path, device)| (path, Some(device))).collect())
            }
            Record::OldHeader { boot, token, block_size, roots } if boot == present_boot => {
                (boot, token, block_size, u64::MAX, roots.into_iter().map(|path| (path, None)).collect())
            }
            _ => return None,
        };
        let roots = roots.into_iter().map(|(path, device)| KnownRoot { path: path.into(), device, files: [].into() });
        Some(Self {
            token,
            block_size,
            first_cut: 0,
            last_cut,
            passes: [Pass::later(false), Pass::later(true)],
            roots: roots.collect(),
            synced: Batch::BEFORE_BOOT,
            pending_check: PendingCheck::None,
            has_booted: boot != present_boot,
        })
    }

    /// True if the log describes the cut with this number.
    pub(super) fn describes(&self, cut: u64) -> bool {
        (self.first_cut..=self.last_cut).contains(&cut)
    }

    /// Drops the entries that a power cut may have made wrong, and those that only write events vouch for.
    fn keep_synced_files(&mut self) {
        for root in &mut self.roots {
            root.files.retain(|_, copied| copied.batch <= self.synced && !copied.rests_on_events);
            for copied in root.files.values_mut() {
                copied.batch = Batch::BEFORE_BOOT;
            }
        }
        // The times of the passes count from the last boot.
        self.passes = [Pass::later(false), Pass::later(true)];
        self.synced = Batch::BEFORE_BOOT;
        self.pending_check = PendingCheck::AfterHomeBoot;
    }

    fn add(&mut self, record: Record, blocks: &mut Vec<Block>) -> Option<()> {
        match record {
            Record::Header { .. } | Record::OldHeader { .. } => return None,
            Record::Cut { number, passes } => {
                self.first_cut = number;
                self.passes = passes;
            }
            Record::Blocks(more) => blocks.extend(more),
            Record::OldFile { root, path, attributes, inode, stamp, is_unchecked } => {
                let batch = Batch::FIRST;
                let file =
                    Record::File { root, path, attributes, inode, stamp, rests_on_events: true, is_unchecked, batch };
                return self.add(file, blocks);
            }
            Record::File { root, path, attributes, inode, stamp, rests_on_events, is_unchecked, batch } => {
                let copied = Copied {
                    content: Content::of(std::mem::take(blocks)),
                    inode,
                    stamp,
                    is_settled: true,
                    rests_on_events,
                    is_unchecked,
                    waits: Waits::LOGGED,
                    batch,
                    ..Copied::new(Shape::File, attributes)
                };
                self.roots.get_mut(root)?.files.insert(path.into(), copied);
            }
            Record::Revoke { root, path } => {
                remove_below(&mut self.roots.get_mut(root)?.files, path.as_ref());
            }
            Record::Opened { root, path } => {
                if let Some(copied) = self.roots.get_mut(root)?.files.get_mut(path.as_ref()) {
                    copied.batch = Batch::NEVER;
                }
            }
            Record::Complete(number) => self.last_cut = number,
            Record::Synced(batch) => self.synced = batch,
            Record::Pending(check) => self.pending_check = check,
        }
        Some(())
    }
}

fn write_entry(log: &mut LogWriter, root: usize, path: &Path, copied: &Copied) -> io::Result<()> {
    for blocks in copied.content.slice(0, usize::MAX).chunks(HASHES_PER_MESSAGE) {
        log.write(&Record::Blocks(blocks.to_vec()))?;
    }
    let Copied { attributes, inode, stamp, rests_on_events, batch, .. } = *copied;
    let is_unchecked = copied.is_unchecked && rests_on_events;
    log.write(&Record::File { root, path: path.into(), attributes, inode, stamp, rests_on_events, is_unchecked, batch })
}

/// The log of a running stream.
pub(super) struct ResumeLog {
    path: PathBuf,
    pub(super) token: u64,
    /// The file, and the length at which it is written anew. None while no file exists.
    file: Option<(LogWriter, u64)>,
    /// True if a file is waiting to be logged.
    pub(super) has_waiting: bool,
    /// The progress of the checks, as last written to the log.
    checks: Option<([Pass; 2], PendingCheck)>,
    /// The next update needs a cut from after this time.
    due: Instant,
    /// The time of the last update. A later write gives a file a time that no entry has.
    updated_at: SystemTime,
    has_unsynced_revocation: bool,
    /// True if a change since the last sync may have given a file the attributes of a revoked entry.
    may_have_lookalike: bool,
    syncs: Syncs,
}

impl ResumeLog {
    /// Creates a log with a random token, or continues the log that the stream resumes.
    pub(super) fn new(path: PathBuf, resumed: Option<&Known>) -> Self {
        Self {
            path,
            token: resumed.map_or_else(|| RandomState::new().hash_one(()), |known| known.token),
            file: None,
            has_waiting: true,
            checks: None,
            due: Instant::now(),
            updated_at: SystemTime::now(),
            has_unsynced_revocation: false,
            may_have_lookalike: false,
            syncs: Syncs::new(resumed.map_or(Batch::BEFORE_BOOT, |known| known.synced)),
        }
    }

    /// Revokes the entries at and below a path. The revocation must precede the next gap or cut.
    pub(super) fn revoke(&mut self, root: usize, path: &Path) -> Result<(), CopyError> {
        self.has_waiting = true;
        self.has_unsynced_revocation = true;
        self.change(|file| file.write(&Record::Revoke { root, path: path.into() }).and_then(|()| file.flush()))
    }

    /// Notes a change of the copy, for [`Self::prepare_gap`].
    pub(super) fn on_sent(&mut self, command: &Command) {
        self.may_have_lookalike |= match command {
            Command::Open(..)
            | Command::Write { .. }
            | Command::WritePacked { .. }
            | Command::Punch { .. }
            | Command::Reuse(_)
            | Command::Inherit { .. }
            | Command::Remove(_) => false,
            Command::Close(attributes) => !self.is_since_update(attributes.modified),
            _ => true,
        };
    }

    fn is_since_update(&self, (seconds, nanoseconds): (i64, i64)) -> bool {
        let (Ok(seconds), Ok(nanoseconds)) = (seconds.try_into(), nanoseconds.try_into()) else { return false };
        let time = UNIX_EPOCH.checked_add(Duration::new(seconds, nanoseconds));
        time.is_some_and(|time| self.updated_at < time && time <= SystemTime::now())
    }

    /// Syncs the revocations that a gap needs. Most need none, because the receiver rejects an entry whose file has a
    /// new time. So an ordinary write does not wait for this disk on its way to the receiver.
    pub(super) fn prepare_gap(&mut self) -> Result<(), CopyError> {
        if self.has_unsynced_revocation && self.may_have_lookalike { self.sync() } else { Ok(()) }
    }

    /// Puts all revocations on the disk, before the receiver gets the cut with this number.
    pub(super) fn prepare_cut(&mut self, number: u64) -> Result<(), CopyError> {
        self.change(|file| file.write(&Record::Complete(number)))?;
        self.sync()
    }

    fn sync(&mut self) -> Result<(), CopyError> {
        self.has_unsynced_revocation = false;
        self.may_have_lookalike = false;
        self.change(LogWriter::sync)
    }

    /// Gives the log up if `change` fails.
    fn change(&mut self, change: impl FnOnce(&mut LogWriter) -> io::Result<()>) -> Result<(), CopyError> {
        let Some((file, _)) = &mut self.file else { return Ok(()) };
        change(file).or_else(|error| self.give_up(&error))
    }

    pub(super) fn delete(&mut self) -> Result<(), CopyError> {
        self.file = None;
        // A read-only disk refuses to remove even a file that it does not have.
        if self.path.exists() { ignore_missing(fs::remove_file(&self.path)).at(&self.path) } else { Ok(()) }
    }

    fn give_up(&mut self, error: &io::Error) -> Result<(), CopyError> {
        tracing::warn!(path = ?self.path, %error, "cannot log the copied files, so the next stream reads them all");
        self.due = Instant::now() + RETRY;
        self.delete()
    }
}

impl Source {
    /// Counts an update for each waiting file, and logs those whose wait is over. Returns true if others still wait.
    fn log_files(&mut self, log: &mut LogWriter, syncs: &mut Syncs, open: &BTreeSet<Inode>) -> io::Result<bool> {
        let mut has_waiting = false;
        for (folder, name, copied) in self.index.list_mut() {
            // Each cut reads an open file until its stamp has settled.
            let is_open = open.contains(&copied.inode);
            if copied.shape != Shape::File || copied.waits == Waits::LOGGED || (!copied.is_settled && is_open) {
                continue;
            }
            if let Some(left) = copied.waits.0.checked_sub(1) {
                copied.waits = Waits(left);
                has_waiting = true;
            } else {
                copied.waits = Waits::LOGGED;
                copied.batch = if is_open { Batch::NEVER } else { syncs.current };
                syncs.adopt(self.number, copied.batch);
                write_entry(log, self.number, &folder.join(name), copied)?;
            }
        }
        Ok(has_waiting)
    }

    /// Keeps the entries of open files from outlasting a boot. Returns true if it has found a new one.
    fn log_open_files(&mut self, log: &mut LogWriter, open: &BTreeSet<Inode>) -> io::Result<bool> {
        let mut has_found = false;
        for (path, _) in self.index.find(open) {
            if let Some(copied) = self.index.get_mut(&path)
                && copied.waits == Waits::LOGGED
                && std::mem::replace(&mut copied.batch, Batch::NEVER) != Batch::NEVER
            {
                log.write(&Record::Opened { root: self.number, path: path.as_path().into() })?;
                has_found = true;
            }
        }
        Ok(has_found)
    }
}

impl Sender {
    /// Replaces the log by a new log with only the valid entries. `number` is the cut that the receiver has.
    pub(super) fn rewrite_log(&mut self, number: u64) -> Result<(), CopyError> {
        // The thread of a stream that has been replaced must not replace the log of its successor.
        static REPLACING: Mutex<()> = Mutex::new(());
        let _alone = REPLACING.lock();
        self.progress.advance(0)?;

        let Some(log) = &mut self.resume_log else { return Ok(()) };
        let mut roots = Vec::new();
        for source in &self.sources {
            roots.push((source.path.as_path().into(), source.open()?.identity().0));
        }
        let partial = log.path.with_file_name("partial.resume");
        let folder = partial.with_file_name("");
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
            let mut file = LogWriter::new(File::create(&partial)?);
            let boot = crate::identify_boot()?;
            file.write(&Record::Header { boot, token: log.token, block_size: self.block_size, roots })?;
            file.write(&Record::Cut { number, passes: self.passes.clone() })?;
            file.write(&Record::Pending(self.pending_check))?;
            file.write(&Record::Synced(log.syncs.synced))?;
            for source in &self.sources {
                for (path, copied) in source.index.list_below(Path::new("")).filter(|it| it.1.waits == Waits::LOGGED) {
                    log.syncs.adopt(source.number, copied.batch);
                    write_entry(&mut file, source.number, &path, copied)?;
                }
            }
            file.write(&Record::Complete(number))?;
            file.sync()?;
            fs::rename(&partial, &log.path)?;
            File::open(&folder)?.sync_all().map(|()| file)
        };
        match write() {
            Ok(file) => {
                let limit = 2 * file.length + SLACK;
                log.file = Some((file, limit));
            }
            Err(error) => {
                let _is_overwritten_later = fs::remove_file(partial);
                log.give_up(&error)?;
            }
        }
        Ok(())
    }

    /// Logs the files that have stayed unchanged for long enough. The receiver must have the cut of `moment`.
    pub(super) fn update_log(&mut self, moment: Instant) -> Result<(), CopyError> {
        let Some(log) = self.resume_log.as_ref().filter(|log| log.due <= moment) else { return Ok(()) };
        if log.file.as_ref().is_none_or(|(file, limit)| file.length > *limit) {
            self.rewrite_log(self.number)?;
        }
        let Some(log) = &mut self.resume_log else { return Ok(()) };
        let Some((file, _)) = &mut log.file else { return Ok(()) };
        let open: BTreeSet<Inode> = self.open_files.access.keys().copied().collect();
        let checks = (self.passes.clone(), self.pending_check);
        let has_news = log.has_waiting || log.checks.as_ref() != Some(&checks);

        let mut append = || {
            if has_news {
                file.write(&Record::Cut { number: self.number, passes: self.passes.clone() })?;
                file.write(&Record::Pending(self.pending_check))?;
            }
            let mut has_waiting = false;
            let mut needs_sync = false;
            for source in self.sources.iter_mut().filter(|it| it.file_system.has_reliable_stamps()) {
                has_waiting |= log.has_waiting && source.log_files(file, &mut log.syncs, &open)?;
                needs_sync |= source.log_open_files(file, &open)?;
            }
            if let Some(batch) = log.syncs.collect() {
                file.write(&Record::Synced(batch))?;
                needs_sync = true;
            }
            if needs_sync { file.sync() } else { file.flush() }.map(|()| has_waiting)
        };
        match append() {
            Ok(has_waiting) => log.has_waiting = has_waiting,
            Err(error) => return log.give_up(&error),
        }
        log.syncs.start(&self.sources, self.settling);
        if has_news {
            log.checks = Some(checks);
            log.due = Instant::now() + self.settling;
            log.updated_at = SystemTime::now();
        }
        Ok(())
    }

    /// True if the log says that all its files are on the disk.
    #[cfg(test)]
    pub(crate) fn has_synced_files(&self) -> bool {
        self.resume_log.as_ref().is_some_and(|log| !log.has_waiting && log.syncs.is_done())
    }

    #[cfg(test)]
    pub(crate) fn postpone_syncs(&mut self) {
        if let Some(log) = &mut self.resume_log {
            log.syncs.due = Instant::now() + Duration::from_hours(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attributes::Attributes;
    use crate::wire::{WirePath, frame};

    /// The records as 0.5.0 declares them.
    #[derive(serde::Serialize)]
    enum Released {
        Header { boot: u64, token: u64, block_size: u64, roots: Vec<WirePath> },
        Cut { number: u64, passes: [Pass; 2] },
        Blocks(Vec<Block>),
        File { root: usize, path: WirePath, attributes: u64, inode: Inode, stamp: u64, is_unchecked: bool },
    }

    fn read_released_log(boot: u64) -> Option<Known> {
        let path = WirePath::from(Path::new("a"));
        let mut bytes = Vec::new();
        for record in [
            Released::Header { boot, token: 7, block_size: 8_192, roots: vec![path.clone()] },
            Released::Cut { number: 3, passes: [Pass::later(false), Pass::later(true)] },
            Released::Blocks(vec![Block { index: 0, hash: [1; 12] }]),
            Released::File { root: 0, path, attributes: 4, inode: 5, stamp: 6, is_unchecked: false },
        ] {
            frame(&record, &mut bytes);
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        Known::read(file.path()).unwrap()
    }

    #[test]
    fn log_of_0_5_0_holds_until_the_next_boot_and_its_files_count_as_unverified() {
        let boot = crate::identify_boot().unwrap();
        let known = read_released_log(boot).unwrap();
        assert!(known.describes(9));
        let file = &known.roots[0].files[Path::new("a")];
        assert_eq!(file.content.count(), 1);
        assert!(file.rests_on_events);

        assert!(read_released_log(!boot).is_none());
    }

    #[test]
    fn gap_waits_for_a_revocation_only_if_a_file_may_get_an_earlier_time() {
        let now = UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed();
        for (seconds, is_synced) in [(now, false), (now - 60, true), (now + 3_600, true), (-1, true)] {
            let mut log = ResumeLog::new(PathBuf::new(), None);
            log.updated_at -= Duration::from_secs(10);
            log.revoke(0, Path::new("a")).unwrap();
            let modified = (seconds, 0);
            let attributes = Attributes { user: 0, group: 0, mode: 0, accessed: (0, 0), modified, extended: [].into() };
            log.on_sent(&Command::Close(attributes));
            log.prepare_gap().unwrap();
            assert_eq!(!log.has_unsynced_revocation, is_synced, "{seconds}");
        }
    }
}
