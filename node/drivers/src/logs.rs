//! Reads a process's log files from the start or from the last lines, across rotations, and can follow them.

mod sink;
pub(crate) mod times;

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_core::log_frames::Frame;
use dunlin_gossip::model::AllocId;
use dunlin_host::clock::unix_nanos;
pub use sink::LogQuery;
pub(crate) use sink::{Done, Sink};
use times::TimesReader;

use crate::blocking::blocking;
use crate::files::AllocDirs;
use crate::keeper::log::rotated_path;

/// Bytes per read.
const CHUNK: usize = 64 * 1024;
/// How often a follower polls for new output.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Sends the log files of an allocation. A follower gets new output until the allocation is forgotten.
pub(crate) async fn send(dirs: AllocDirs, alloc: AllocId, mut sink: Sink) -> Result<(), Done> {
    let mut cursor = None;
    loop {
        let dirs = dirs.clone();
        let step = blocking(move || {
            // Check before reading, so that output written before the end is not missed.
            let is_following =
                sink.is_following() && dirs.is_known(alloc) && dirs.list_needed_attempts(alloc).is_empty();
            let mut cursor = cursor.map_or_else(|| Cursor::open(dirs.log(alloc), sink.query.tail), Ok)?;
            let has_read = cursor.read(&mut sink)?;
            Ok((Some(cursor), sink, has_read, is_following))
        });
        let has_read;
        let is_following;
        (cursor, sink, has_read, is_following) = step.await.map_err(|error| {
            tracing::warn!(%alloc, %error, "its log cannot be read");
            Done
        })?;
        if !has_read {
            sink.catch_up();
        }
        sink.flush().await?;
        match (has_read, is_following) {
            (true, _) => {}
            (false, true) => sink.pause(POLL_INTERVAL).await?,
            (false, false) => return Ok(()),
        }
    }
}

/// A read position in a log that may be rotated meanwhile.
#[derive(Debug)]
struct Cursor {
    path: PathBuf,
    file: Option<LogFile>,
}

impl Cursor {
    /// Opens a log at its start, or at its last `tail` lines.
    fn open(path: PathBuf, tail: Option<usize>) -> io::Result<Self> {
        let mut new = LogFile::open(&path)?;
        // If the log was rotated between the two opens, both refer to the same file.
        let mut old = LogFile::open(&rotated_path(&path))?.filter(|old| !old.is_same(new.as_ref()));
        if let Some(mut missing) = tail {
            if let Some(new) = &mut new {
                missing -= new.seek_tail(missing)?;
            }
            old = old.filter(|_| missing > 0);
            if let Some(old) = &mut old {
                old.seek_tail(missing)?;
            }
        }
        Ok(Self { path, file: old.or(new) })
    }

    /// Reads the next part. Returns false at the current end of the log.
    fn read(&mut self, sink: &mut Sink) -> io::Result<bool> {
        loop {
            let Some(file) = self.file.as_mut() else {
                self.file = LogFile::open(&self.path)?;
                match self.file {
                    Some(_) => continue,
                    None => return Ok(false),
                }
            };
            if file.read(sink)? {
                return Ok(true);
            }
            let Some(newest) = LogFile::open(&self.path)?.filter(|newest| !newest.is_same(Some(file))) else {
                return Ok(false);
            };
            // The log was rotated. The writer closed the old file before creating the new one, so this is its end.
            if file.read(sink)? {
                return Ok(true);
            }
            // After several rotations the files in between are gone. Continue with the oldest one left.
            let older = LogFile::open(&rotated_path(&self.path))?.filter(|older| !older.is_same(Some(file)));
            self.file = older.or(Some(newest));
        }
    }
}

/// A read position in one file of a log, and in its times.
#[derive(Debug)]
struct LogFile {
    file: File,
    inode: u64,
    offset: u64,
    times: TimesReader,
    /// The time of the output at `offset`.
    time_ns: Option<u64>,
}

impl LogFile {
    fn open(path: &Path) -> io::Result<Option<Self>> {
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let metadata = file.metadata()?;
        let times = TimesReader::new(path, &metadata);
        Ok(Some(Self { file, inode: metadata.ino(), offset: 0, times, time_ns: None }))
    }

    fn is_same(&self, other: Option<&Self>) -> bool {
        other.is_some_and(|other| other.inode == self.inode)
    }

    /// Seeks to the start of the last `wanted` lines, and returns how many it found.
    fn seek_tail(&mut self, wanted: usize) -> io::Result<usize> {
        let found = seek_last_lines(&mut self.file, wanted)?;
        self.offset = self.file.stream_position()?;
        // If the file has fewer lines, the restarts at its start are part of the tail.
        if found == wanted {
            while let Some(stamp) = self.times.take_until(self.offset)? {
                self.time_ns = stamp.time_ns;
            }
        }
        Ok(found)
    }

    /// Reads the next chunk, and the restarts up to its end. Returns false if there is no output.
    fn read(&mut self, sink: &mut Sink) -> io::Result<bool> {
        let mut chunk = vec![0; CHUNK];
        let count = self.file.read(&mut chunk)?;
        let end = self.offset + count as u64;
        let mut rest = &chunk[..count];
        loop {
            let length = self.times.peek()?.map_or(end, |next| next.offset.clamp(self.offset, end)) - self.offset;
            let (output, after) = rest.split_at(usize::try_from(length).map_err(io::Error::other)?);
            if !output.is_empty() && !self.is_untimed_before(sink.query.since_ns)? {
                sink.push(Frame::output(self.time_ns, output));
            }
            rest = after;
            self.offset += length;
            let Some(stamp) = self.times.take_until(end)? else { return Ok(count > 0) };
            self.time_ns = stamp.time_ns;
            if stamp.is_restart {
                sink.push(Frame::restart(stamp.time_ns));
            }
        }
    }

    /// True if the output at this position has no time, but is known to be older than `since_ns`.
    fn is_untimed_before(&mut self, since_ns: Option<u64>) -> io::Result<bool> {
        let Some(since) = since_ns.filter(|_| self.time_ns.is_none()) else { return Ok(false) };
        let written_by = match self.times.peek()?.and_then(|next| next.time_ns) {
            Some(time) => time,
            None => unix_nanos(self.file.metadata()?.modified()?),
        };
        Ok(written_by <= since)
    }
}

/// Seeks to the start of the last `wanted` lines, and returns how many it found.
fn seek_last_lines(file: &mut File, wanted: usize) -> io::Result<usize> {
    let length = file.seek(SeekFrom::End(0))?;
    if wanted == 0 || length == 0 {
        return Ok(0);
    }
    let mut found = 0;
    let mut end = length;
    while end > 0 {
        let start = end.saturating_sub(CHUNK as u64);
        let mut block = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(&mut block)?;
        for (at, byte) in block.iter().enumerate().rev() {
            let after = start + at as u64 + 1;
            // The final newline does not start another line.
            if *byte == b'\n' && after < length {
                found += 1;
                if found == wanted {
                    file.seek(SeekFrom::Start(after))?;
                    return Ok(found);
                }
            }
        }
        end = start;
    }
    file.seek(SeekFrom::Start(0))?;
    Ok(found + 1)
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;
    use std::fs;

    use dunlin_core::log_frames::{FrameDecoder, FrameKind};
    use futures_util::FutureExt as _;
    use tokio::sync::mpsc;

    use super::*;
    use crate::keeper::log::LogWriter;

    fn read_to_end(cursor: &mut Cursor, query: LogQuery) -> Vec<u8> {
        let (to, mut from) = mpsc::channel(1);
        let mut sink = Sink::new(query, to);
        while cursor.read(&mut sink).unwrap() {}
        let _is_done = sink.flush().now_or_never().expect("the channel has room");
        from.try_recv().unwrap_or_default().into()
    }

    fn all(cursor: &mut Cursor) -> String {
        String::from_utf8(read_to_end(cursor, LogQuery::default())).unwrap()
    }

    fn cursor(path: &Path, tail: Option<usize>) -> Cursor {
        Cursor::open(path.to_owned(), tail).unwrap()
    }

    /// Reads a log as text in which each piece of output follows its time, and `|` is a restart.
    fn timed(path: &Path, query: LogQuery) -> String {
        let mut decoder = FrameDecoder::default();
        decoder.push(&read_to_end(&mut cursor(path, query.tail), LogQuery { is_framed: true, ..query }));
        let mut text = String::new();
        while let Some(frame) = decoder.next_frame().unwrap() {
            let time = frame.time_ns.map_or_else(|| "?".to_owned(), |time| time.to_string());
            match frame.kind {
                FrameKind::Output => write!(text, "{time}:{}", str::from_utf8(frame.payload).unwrap()).unwrap(),
                FrameKind::Restart | FrameKind::CaughtUp => text.push('|'),
            }
        }
        text
    }

    #[test]
    fn times_select_output_and_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut log = LogWriter::new(path.clone(), 4096);
        log.write_at(Some(10), b"a\nb\n");
        log.mark_restart(Some(20));
        log.write_at(Some(30), b"c\n");
        let read =
            |tail, since_ns, until_ns| timed(&path, LogQuery { tail, since_ns, until_ns, ..LogQuery::default() });
        assert_eq!(read(None, None, None), "10:a\nb\n|30:c\n");
        assert_eq!(read(None, Some(11), None), "|30:c\n");
        assert_eq!(read(None, Some(30), None), "30:c\n");
        assert_eq!(read(None, None, Some(10)), "10:a\nb\n");
        assert_eq!(read(Some(2), None, None), "10:b\n|30:c\n");
        assert_eq!(read(Some(1), None, None), "30:c\n");
    }

    #[test]
    fn times_stay_with_their_file_through_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut log = LogWriter::new(path.clone(), 4096);
        let line = "x".repeat(2_999) + "\n";
        for time in 1..=5 {
            log.write_at(Some(time), line.as_bytes());
        }
        assert_eq!(timed(&path, LogQuery::default()), format!("3:{line}4:{line}5:{line}"));
    }

    #[test]
    fn output_of_older_release_has_no_time_and_is_left_out_only_if_known_to_be_older() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        fs::write(&path, "old\n").unwrap();
        let since = |time| timed(&path, LogQuery { since_ns: Some(time), ..LogQuery::default() });
        assert_eq!(since(1), "?:old\n");
        assert_eq!(since(u64::MAX), "");
        LogWriter::new(path.clone(), 4096).write_at(Some(u64::MAX), b"new\n");
        assert_eq!(since(1), format!("?:old\n|{}:new\n", u64::MAX));
        assert_eq!(since(u64::MAX), format!("{}:new\n", u64::MAX));
    }

    #[test]
    fn times_of_output_lost_in_power_cut_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut log = LogWriter::new(path.clone(), 4096);
        for time in 1..=3 {
            log.write_at(Some(time), b"a\n");
        }
        File::options().write(true).open(&path).unwrap().set_len(2).unwrap();
        LogWriter::new(path.clone(), 4096).write_at(Some(9), b"bcd\n");
        assert_eq!(timed(&path, LogQuery::default()), "1:a\n|9:bcd\n");
    }

    #[test]
    fn tail_spans_current_and_rotated_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        fs::write(rotated_path(&path), "1\n2\n3\n").unwrap();
        fs::write(&path, "4\n5\n").unwrap();
        assert_eq!(all(&mut cursor(&path, None)), "1\n2\n3\n4\n5\n");
        assert_eq!(all(&mut cursor(&path, Some(1))), "5\n");
        assert_eq!(all(&mut cursor(&path, Some(2))), "4\n5\n");
        assert_eq!(all(&mut cursor(&path, Some(3))), "3\n4\n5\n");
        assert_eq!(all(&mut cursor(&path, Some(9))), "1\n2\n3\n4\n5\n");
        assert_eq!(all(&mut cursor(&path, Some(0))), "");
        fs::write(&path, "4\n5\nunfinished").unwrap();
        assert_eq!(all(&mut cursor(&path, Some(2))), "5\nunfinished");
    }

    #[test]
    fn reader_continues_across_rotation_without_gap() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        fs::write(&path, "1\n").unwrap();
        let mut cursor = cursor(&path, None);
        assert_eq!(all(&mut cursor), "1\n");
        fs::write(&path, "1\n2\n").unwrap();
        fs::rename(&path, rotated_path(&path)).unwrap();
        fs::write(&path, "3\n").unwrap();
        assert_eq!(all(&mut cursor), "2\n3\n");
        // Rotate twice between two reads: the reader continues with the files that are left.
        fs::rename(&path, rotated_path(&path)).unwrap();
        fs::write(&path, "4\n").unwrap();
        fs::rename(&path, rotated_path(&path)).unwrap();
        fs::write(&path, "5\n").unwrap();
        assert_eq!(all(&mut cursor), "4\n5\n");
    }

    #[test]
    fn missing_log_is_empty_until_it_is_created() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut cursor = cursor(&path, Some(5));
        assert_eq!(all(&mut cursor), "");
        fs::write(&path, "1\n").unwrap();
        assert_eq!(all(&mut cursor), "1\n");
    }
}
