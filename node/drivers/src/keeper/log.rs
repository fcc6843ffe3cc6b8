//! A workload's log: one file with standard output and error interleaved. One rotated file is kept, to bound the size.
//! Each file has an index of its [times].
//!
//! A full or broken disk must never stop the workload. Output that cannot be written is dropped and counted, and the
//! count is logged as soon as writing works again.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use dunlin_host::clock::wall_nanos;

use crate::logs::times::{self, Stamp, TimesWriter};

/// Appends to a log and rotates it.
#[derive(Debug)]
pub(crate) struct LogWriter {
    path: PathBuf,
    max: u64,
    file: Option<File>,
    times: Option<TimesWriter>,
    size: u64,
    dropped: u64,
}

/// The path of a log's rotated file.
#[must_use]
pub(crate) fn rotated_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".1");
    PathBuf::from(name)
}

impl LogWriter {
    /// Creates a writer that appends to a log. If the log exists, an earlier run wrote it, and a restart is marked.
    #[must_use]
    pub(crate) fn new(path: PathBuf, max: u64) -> Self {
        let is_restart = path.exists();
        let mut log = Self { path, max: max.max(4096), file: None, times: None, size: 0, dropped: 0 };
        let _tried_again_at_each_write = log.open();
        if is_restart {
            log.mark_restart(Some(wall_nanos()));
        }
        log
    }

    fn open(&mut self) -> io::Result<()> {
        let file = OpenOptions::new().append(true).create(true).mode(0o640).open(&self.path)?;
        let metadata = file.metadata()?;
        self.size = metadata.len();
        self.file = Some(file);
        times::remove_unused(&self.path);
        // Output without times is better than none.
        self.times = TimesWriter::open(&self.path, &metadata).ok();
        Ok(())
    }

    /// Appends a chunk that the workload has just written.
    pub(super) fn write(&mut self, chunk: &[u8]) {
        self.write_at(Some(wall_nanos()), chunk);
    }

    /// Appends a chunk. If the log or its index is full, rotates it after the chunk's last complete line.
    pub(crate) fn write_at(&mut self, time_ns: Option<u64>, chunk: &[u8]) {
        let index_size = self.times.as_ref().map_or(0, TimesWriter::size);
        if self.size.saturating_add(chunk.len() as u64).max(index_size) <= self.max {
            self.append(time_ns, chunk);
            return;
        }
        let cut = chunk.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let (old, new) = chunk.split_at(cut);
        self.append(time_ns, old);
        self.file = None;
        // If the rename fails, the log grows until a later one succeeds.
        let _grows = fs::rename(&self.path, rotated_path(&self.path));
        self.append(time_ns, new);
    }

    /// Writes a message from the keeper itself.
    pub(super) fn note(&mut self, text: &str) {
        self.write(format!("[dunlin] {text}\n").as_bytes());
    }

    /// Records that the output of another run follows.
    pub(crate) fn mark_restart(&mut self, time_ns: Option<u64>) {
        self.stamp(time_ns, true);
    }

    /// The number of bytes that were lost since the last successful write.
    pub(crate) const fn dropped(&self) -> u64 {
        self.dropped
    }

    fn stamp(&mut self, time_ns: Option<u64>, is_restart: bool) {
        if let Some(times) = self.times.as_mut().filter(|_| self.file.is_some()) {
            times.append(Stamp { offset: self.size, time_ns, is_restart });
        }
    }

    fn append(&mut self, time_ns: Option<u64>, bytes: &[u8]) {
        if self.file.is_none() && self.open().is_err() {
            self.dropped = self.dropped.saturating_add(bytes.len() as u64);
            return;
        }
        // The time comes first, so that a reader finds it for all output that it sees.
        self.stamp(time_ns, false);
        if self.dropped > 0 {
            let line = format!("[dunlin] {} bytes of output were lost: the log could not be written\n", self.dropped);
            if self.put(line.as_bytes()) {
                self.dropped = 0;
            }
        }
        if !self.put(bytes) {
            self.dropped = self.dropped.saturating_add(bytes.len() as u64);
        }
    }

    fn put(&mut self, bytes: &[u8]) -> bool {
        let Some(file) = self.file.as_mut() else { return false };
        let written = file.write_all(bytes).is_ok();
        if written {
            self.size = self.size.saturating_add(bytes.len() as u64);
        } else if let Ok(metadata) = file.metadata() {
            // A part may have been written.
            self.size = metadata.len();
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_rotates_at_line_end_and_stays_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut log = LogWriter::new(path.clone(), 4096);
        let mut all = Vec::new();
        for n in 0..400 {
            let line = format!("line {n:04} of some text\n");
            log.write(line.as_bytes());
            all.extend_from_slice(line.as_bytes());
        }
        let mut kept = fs::read(rotated_path(&path)).unwrap();
        assert!(kept.ends_with(b"\n"));
        kept.extend(fs::read(&path).unwrap());
        assert!(all.ends_with(&kept), "both files together hold the end of the output");
        assert!(kept.len() > 4096 && kept.len() < 2 * 4096 + 64);
    }

    #[test]
    fn tiny_writes_leave_two_files_with_bounded_indexes() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogWriter::new(dir.path().join("log"), 4096);
        for _ in 0..2_000 {
            log.write(b"\n");
        }
        let files = fs::read_dir(dir.path()).unwrap();
        let sizes: Vec<u64> = files.map(|file| file.unwrap().metadata().unwrap().len()).collect();
        assert_eq!(sizes.len(), 4);
        assert!(sizes.iter().all(|size| *size < 4096 + 64), "{sizes:?}");
    }

    #[test]
    fn second_writer_appends_to_existing_log() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        LogWriter::new(path.clone(), 4096).write(b"one\n");
        LogWriter::new(path.clone(), 4096).write(b"two\n");
        assert_eq!(fs::read(&path).unwrap(), b"one\ntwo\n");
    }

    #[test]
    fn lost_output_is_counted_and_logged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("later").join("log");
        let mut log = LogWriter::new(path.clone(), 4096);
        log.write(b"gone\n");
        fs::create_dir(dir.path().join("later")).unwrap();
        log.write(b"here\n");
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(text, "[dunlin] 5 bytes of output were lost: the log could not be written\nhere\n");
    }
}
