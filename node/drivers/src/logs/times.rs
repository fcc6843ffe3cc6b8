//! The index that says when each part of a log file was written.
//!
//! The log itself has only the workload's bytes, so every release reads it. The index is a list of 16-byte stamps, each
//! for the output from its offset up to the next stamp. Output before the first stamp has no time.
//!
//! The name of an index has the identity of its log file. So the two stay a pair through a rotation, also one by a
//! keeper that knows no index.

use std::collections::VecDeque;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use dunlin_host::clock::unix_nanos;

use crate::keeper::log::rotated_path;

/// The size of a stamp: its offset and its time, both big endian.
const STAMP: usize = 16;
/// The bit of the offset that marks a restart.
const RESTART: u64 = 1 << 63;
/// The start of an index's file name.
const PREFIX: &str = "log.times.";
/// Stamps per read.
const STAMPS_PER_READ: usize = 512;

/// The time of the output that starts at an offset of a log file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stamp {
    pub(crate) offset: u64,
    /// Nanoseconds since 1970.
    pub(crate) time_ns: Option<u64>,
    /// True if another run starts here.
    pub(crate) is_restart: bool,
}

impl Stamp {
    fn encode(self) -> [u8; STAMP] {
        let offset = self.offset | if self.is_restart { RESTART } else { 0 };
        (u128::from(offset) << 64 | u128::from(self.time_ns.unwrap_or(0))).to_be_bytes()
    }

    fn decode(bytes: [u8; STAMP]) -> Self {
        let [a, b, c, d, e, f, g, h, time @ ..] = bytes;
        let offset = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
        let time_ns = Some(u64::from_be_bytes(time)).filter(|time| *time != 0);
        Self { offset: offset & !RESTART, time_ns, is_restart: offset & RESTART != 0 }
    }
}

/// The index of the log file with this metadata. File systems reuse inodes, so the name also has the time of creation.
fn index_path(log: &Path, file: &Metadata) -> PathBuf {
    log.with_file_name(format!("{PREFIX}{}.{}", file.ino(), file.created().map_or(0, unix_nanos)))
}

/// Removes the indexes beside a log whose files are gone.
pub(crate) fn remove_unused(log: &Path) {
    let used = [log, &rotated_path(log)].map(|file| fs::metadata(file).ok().map(|file| index_path(log, &file)));
    for entry in log.parent().and_then(|folder| fs::read_dir(folder).ok()).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && !used.contains(&Some(entry.path())) {
            let _tried_again_at_next_rotation = fs::remove_file(entry.path());
        }
    }
}

/// Appends stamps to an index.
#[derive(Debug)]
pub(crate) struct TimesWriter {
    index: File,
    size: u64,
}

impl TimesWriter {
    /// Opens the index of a log file. Drops the stamps of output that a power cut has taken from the file.
    pub(crate) fn open(log: &Path, file: &Metadata) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(file.len() == 0 && file.created().is_err());
        let index = options.mode(0o640).open(index_path(log, file))?;
        let mut size = index.metadata()?.len() / STAMP as u64 * STAMP as u64;
        let mut last = [0; STAMP];
        while let Some(before) = size.checked_sub(STAMP as u64) {
            index.read_exact_at(&mut last, before)?;
            if Stamp::decode(last).offset <= file.len() {
                break;
            }
            size = before;
        }
        index.set_len(size)?;
        Ok(Self { index, size })
    }

    pub(crate) const fn size(&self) -> u64 {
        self.size
    }

    /// Appends a stamp. If that fails, the output keeps the previous time, and the next stamp replaces any fragment.
    pub(crate) fn append(&mut self, stamp: Stamp) {
        if self.index.write_all_at(&stamp.encode(), self.size).is_ok() {
            self.size += STAMP as u64;
        }
    }
}

/// Reads the stamps of an index that may still grow, or not exist yet.
#[derive(Debug)]
pub(super) struct TimesReader {
    path: PathBuf,
    index: Option<File>,
    position: u64,
    ahead: VecDeque<Stamp>,
}

impl TimesReader {
    pub(super) fn new(log: &Path, file: &Metadata) -> Self {
        let path = index_path(log, file);
        // Open it now, because a rotation removes it.
        Self { index: File::open(&path).ok(), path, position: 0, ahead: VecDeque::new() }
    }

    /// Returns the next stamp without consuming it.
    pub(super) fn peek(&mut self) -> io::Result<Option<Stamp>> {
        if self.index.is_none() {
            self.index = File::open(&self.path).ok();
        }
        if let Some(index) = self.index.as_ref().filter(|_| self.ahead.is_empty()) {
            let mut bytes = [0; STAMP * STAMPS_PER_READ];
            let count = index.read_at(&mut bytes, self.position)?;
            let (stamps, _fragment) = bytes[..count].as_chunks::<STAMP>();
            self.ahead.extend(stamps.iter().copied().map(Stamp::decode));
            self.position += (stamps.len() * STAMP) as u64;
        }
        Ok(self.ahead.front().copied())
    }

    /// Consumes the next stamp if it is at or before an offset.
    pub(super) fn take_until(&mut self, offset: u64) -> io::Result<Option<Stamp>> {
        Ok(self.peek()?.filter(|stamp| stamp.offset <= offset).and_then(|_| self.ahead.pop_front()))
    }
}
