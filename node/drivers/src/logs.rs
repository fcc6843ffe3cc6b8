//! Reads a process's log files from the start or from the last lines, across rotations, and can follow them.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dunlin_gossip::model::AllocId;
use tokio::sync::mpsc;

use crate::files::AllocDirs;
use crate::keeper::rotated_path;

/// Bytes per read.
const CHUNK: usize = 32 * 1024;
/// How often a follower polls for new output.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Sends an exec allocation's log. With `follow`, continues until it is forgotten or the receiver is dropped.
pub(crate) async fn send(dirs: AllocDirs, alloc: AllocId, follow: bool, tail: Option<usize>, to: mpsc::Sender<Bytes>) {
    let mut cursor = Some(Cursor::new(dirs.log(alloc)));
    let mut first = Some(tail);
    while let Some(mut here) = cursor.take() {
        let start = first.take();
        let dirs = dirs.clone();
        let step = tokio::task::spawn_blocking(move || {
            // Check before reading, so that output written before the allocation is forgotten is not missed.
            let known = dirs.is_known(alloc);
            if let Some(tail) = start {
                here.seek_start(tail)?;
            }
            let chunk = here.read()?;
            io::Result::Ok((here, chunk, known))
        });
        match step.await {
            Ok(Ok((here, chunk, _))) if !chunk.is_empty() => {
                if to.send(Bytes::from(chunk)).await.is_err() {
                    return;
                }
                cursor = Some(here);
            }
            Ok(Ok((here, _, known))) if follow && known => {
                tokio::select! {
                    () = to.closed() => return,
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                }
                cursor = Some(here);
            }
            Ok(Ok(_)) => return,
            Ok(Err(error)) => {
                tracing::warn!(%alloc, %error, "its log cannot be read");
                return;
            }
            Err(_ended) => return,
        }
    }
}

/// A read position in a log that may be rotated meanwhile.
#[derive(Debug)]
struct Cursor {
    path: PathBuf,
    file: Option<File>,
}

impl Cursor {
    const fn new(path: PathBuf) -> Self {
        Self { path, file: None }
    }

    /// Seeks to the start of the log, or to its last `tail` lines.
    fn seek_start(&mut self, tail: Option<usize>) -> io::Result<()> {
        let new = open(&self.path)?;
        let mut old = open(&rotated_path(&self.path))?;
        if same(new.as_ref(), old.as_ref())? {
            // The log was rotated between the two opens, so both refer to the same file.
            old = None;
        }
        let mut new = new;
        let mut old = old;
        self.file = match tail {
            None => old.or(new),
            Some(wanted) => {
                let mut missing = wanted;
                if let Some(file) = new.as_mut() {
                    missing -= seek_last_lines(file, wanted)?.min(wanted);
                }
                match old.as_mut() {
                    Some(file) if missing > 0 => {
                        seek_last_lines(file, missing)?;
                        old
                    }
                    _ => new,
                }
            }
        };
        Ok(())
    }

    /// Reads the next bytes. Empty at the current end of the log.
    fn read(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let Some(file) = self.file.as_mut() else {
                self.file = open(&self.path)?;
                match self.file {
                    Some(_) => continue,
                    None => return Ok(Vec::new()),
                }
            };
            let chunk = read_some(file)?;
            if !chunk.is_empty() {
                return Ok(chunk);
            }
            let Some(newest) = open(&self.path)? else { return Ok(chunk) };
            if same(Some(file), Some(&newest))? {
                return Ok(chunk);
            }
            // The log was rotated. The writer closed the old file before creating the new one, so this is its end.
            let rest = read_some(file)?;
            if !rest.is_empty() {
                return Ok(rest);
            }
            let older = open(&rotated_path(&self.path))?;
            // After several rotations the files in between are gone. Continue with the oldest one left.
            self.file = if same(Some(file), older.as_ref())? { Some(newest) } else { older.or(Some(newest)) };
        }
    }
}

fn open(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn same(a: Option<&File>, b: Option<&File>) -> io::Result<bool> {
    let (Some(a), Some(b)) = (a, b) else { return Ok(false) };
    Ok(a.metadata()?.ino() == b.metadata()?.ino())
}

fn read_some(file: &mut File) -> io::Result<Vec<u8>> {
    let mut chunk = vec![0; CHUNK];
    let count = file.read(&mut chunk)?;
    chunk.truncate(count);
    Ok(chunk)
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
    use std::fs;

    use super::*;

    fn all(cursor: &mut Cursor) -> String {
        let mut text = Vec::new();
        loop {
            let chunk = cursor.read().unwrap();
            if chunk.is_empty() {
                return String::from_utf8(text).unwrap();
            }
            text.extend(chunk);
        }
    }

    fn cursor(path: &Path, tail: Option<usize>) -> Cursor {
        let mut cursor = Cursor::new(path.to_owned());
        cursor.seek_start(tail).unwrap();
        cursor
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
