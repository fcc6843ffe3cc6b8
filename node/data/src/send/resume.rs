//! Logs the files whose copies are known, so that the next stream need not read them on either side.
//!
//! An entry says that the copy of a file has certain blocks, and that the original has them too for as long as it keeps
//! a certain stamp. The entry is revoked before any change of that copy can count. The log is never synced, so it holds
//! only until the next boot. A *token* ties the log to the copy, which forgets the token if another stream changes it.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufReader, BufWriter, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dunlin_atomic_file::ignore_missing;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Sender;
use super::check::Pass;
use super::index::{Content, Copied, Inode};
use super::source::Source;
use crate::blocks::Block;
use crate::error::{AtPath as _, CopyError};
use crate::tree::remove_below;
use crate::wire::{HASHES_PER_MESSAGE, Shape, WirePath, frame, read_frame};

/// A log is rewritten once it exceeds twice its initial size by this many bytes.
const SLACK: u64 = 4 << 20;
/// A changed file may change again, so its entry waits for one more update of the log per this many blocks.
const BLOCKS_PER_WAIT: u64 = 2_048;
const MAX_WAITS: u64 = 60;
/// The pause after a failure to write the log.
const RETRY: Duration = Duration::from_secs(60);

/// A record of the log. A version of dunlin that cannot read a record ignores the whole log.
#[derive(Serialize, Deserialize)]
enum Record {
    Header {
        boot: u64,
        token: u64,
        block_size: u64,
        roots: Vec<WirePath>,
    },
    /// The following entries hold from the cut with this number on. `passes` is the progress of the checks.
    Cut {
        number: u64,
        passes: [Pass; 2],
    },
    /// Some blocks of the next file.
    Blocks(Vec<Block>),
    File {
        root: usize,
        path: WirePath,
        attributes: u64,
        inode: Inode,
        stamp: u64,
        /// True if the file was read only where write events pointed, and no check has confirmed the result.
        is_unchecked: bool,
    },
    /// Revokes the entries at and below a path.
    Revoke {
        root: usize,
        path: WirePath,
    },
}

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

/// The content of the last stream's log.
pub(super) struct Known {
    pub(super) token: u64,
    pub(super) block_size: u64,
    pub(super) number: u64,
    pub(super) passes: [Pass; 2],
    pub(super) roots: Vec<(PathBuf, KnownFiles)>,
}

impl Known {
    /// Reads the log at `path`. Returns `None` if there is no log of this boot.
    pub(super) fn read(path: &Path) -> Result<Option<Self>, CopyError> {
        let mut log = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => BufReader::new(opened.at(path)?),
        };
        let Record::Header { boot, token, block_size, roots } = read_frame(&mut log)? else { return Ok(None) };
        if boot != crate::identify_boot()? {
            return Ok(None);
        }

        let roots = roots.into_iter().map(|root| (root.into(), KnownFiles::new())).collect();
        let mut known = Self { token, block_size, number: 0, passes: [Pass::later(false), Pass::later(true)], roots };
        let mut blocks = Vec::new();
        loop {
            match read_frame(&mut log) {
                // An agent that was killed in the middle of a record has sent nothing after it.
                Err(CopyError::Stream(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    return Ok(Some(known));
                }
                record => known.add(record?, &mut blocks).ok_or(CopyError::Protocol)?,
            }
        }
    }

    fn add(&mut self, record: Record, blocks: &mut Vec<Block>) -> Option<()> {
        match record {
            Record::Header { .. } => return None,
            Record::Cut { number, passes } => {
                self.number = number;
                self.passes = passes;
            }
            Record::Blocks(more) => blocks.extend(more),
            Record::File { root, path, attributes, inode, stamp, is_unchecked } => {
                let copied = Copied {
                    content: Content::of(std::mem::take(blocks)),
                    inode,
                    stamp,
                    is_settled: true,
                    rests_on_events: true,
                    is_unchecked,
                    waits: Waits::LOGGED,
                    ..Copied::new(Shape::File, attributes)
                };
                self.roots.get_mut(root)?.1.insert(path.into(), copied);
            }
            Record::Revoke { root, path } => {
                remove_below(&mut self.roots.get_mut(root)?.1, path.as_ref());
            }
        }
        Some(())
    }
}

fn write_record(log: &mut impl Write, record: &Record) -> io::Result<()> {
    let mut bytes = Vec::new();
    frame(record, &mut bytes);
    log.write_all(&bytes)
}

fn write_entry(log: &mut impl Write, root: usize, path: &Path, copied: &Copied) -> io::Result<()> {
    for blocks in copied.content.slice(0, usize::MAX).chunks(HASHES_PER_MESSAGE) {
        write_record(log, &Record::Blocks(blocks.to_vec()))?;
    }
    let Copied { attributes, inode, stamp, .. } = *copied;
    let is_unchecked = copied.is_unchecked && copied.rests_on_events;
    write_record(log, &Record::File { root, path: path.into(), attributes, inode, stamp, is_unchecked })
}

/// The log of a running stream.
pub(super) struct ResumeLog {
    path: PathBuf,
    pub(super) token: u64,
    /// The file, and the length at which it is written anew. None while no file exists.
    file: Option<(File, u64)>,
    /// True if a file is waiting to be logged.
    pub(super) has_waiting: bool,
    /// The progress of the checks, as last written to the log.
    passes: Option<[Pass; 2]>,
    /// The next update needs a cut from after this time.
    due: Instant,
}

impl ResumeLog {
    /// Creates a log with a random token, or with `token` if the stream resumes an earlier one.
    pub(super) fn new(path: PathBuf, token: Option<u64>) -> Self {
        let token = token.unwrap_or_else(|| RandomState::new().hash_one(()));
        Self { path, token, file: None, has_waiting: true, passes: None, due: Instant::now() }
    }

    /// Revokes the entries at and below a path. The revocation must precede the next gap or cut.
    pub(super) fn revoke(&mut self, root: usize, path: &Path) -> Result<(), CopyError> {
        self.has_waiting = true;
        let Some((file, _)) = &mut self.file else { return Ok(()) };
        write_record(file, &Record::Revoke { root, path: path.into() }).or_else(|error| self.give_up(&error))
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
    fn log_files(&mut self, log: &mut impl Write, is_open: impl Fn(Inode) -> bool) -> io::Result<bool> {
        let mut has_waiting = false;
        for (folder, name, copied) in self.index.list_mut() {
            // Each cut reads an open file until its stamp has settled.
            if copied.shape != Shape::File
                || copied.waits == Waits::LOGGED
                || (!copied.is_settled && is_open(copied.inode))
            {
                continue;
            }
            if let Some(left) = copied.waits.0.checked_sub(1) {
                copied.waits = Waits(left);
                has_waiting = true;
            } else {
                copied.waits = Waits::LOGGED;
                write_entry(log, self.number, &folder.join(name), copied)?;
            }
        }
        Ok(has_waiting)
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
        let partial = log.path.with_file_name("partial.resume");
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(partial.with_file_name(""))?;
            let mut file = BufWriter::new(File::create(&partial)?);
            let boot = crate::identify_boot()?;
            let roots = self.sources.iter().map(|source| source.path.as_path().into()).collect();
            write_record(&mut file, &Record::Header { boot, token: log.token, block_size: self.block_size, roots })?;
            write_record(&mut file, &Record::Cut { number, passes: self.passes.clone() })?;
            for source in &self.sources {
                for (path, copied) in source.index.list_below(Path::new("")).filter(|it| it.1.waits == Waits::LOGGED) {
                    write_entry(&mut file, source.number, &path, copied)?;
                }
            }
            let file = file.into_inner()?;
            let limit = 2 * file.metadata()?.len() + SLACK;
            fs::rename(&partial, &log.path).map(|()| (file, limit))
        };
        match write() {
            Ok(file) => log.file = Some(file),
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
        if !log.file.as_ref().is_some_and(|(file, limit)| file.metadata().is_ok_and(|it| it.len() <= *limit)) {
            self.rewrite_log(self.number)?;
        }
        let Some(log) = &mut self.resume_log else { return Ok(()) };
        let Some((file, _)) = &log.file else { return Ok(()) };
        if !log.has_waiting && log.passes.as_ref() == Some(&self.passes) {
            return Ok(());
        }

        let mut append = || {
            let mut file = BufWriter::new(file);
            write_record(&mut file, &Record::Cut { number: self.number, passes: self.passes.clone() })?;
            let mut has_waiting = false;
            for source in self.sources.iter_mut().filter(|it| log.has_waiting && it.file_system.has_reliable_stamps()) {
                has_waiting |= source.log_files(&mut file, |inode| self.open_files.access.contains_key(&inode))?;
            }
            file.flush().map(|()| has_waiting)
        };
        match append() {
            Ok(has_waiting) => log.has_waiting = has_waiting,
            Err(error) => return log.give_up(&error),
        }
        log.passes = Some(self.passes.clone());
        log.due = Instant::now() + self.settling;
        Ok(())
    }
}
