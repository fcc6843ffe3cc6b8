//! The file in which changes wait until their cut is whole, and until the copy has them on its disk.
//!
//! Each cut ends with a checksum, so a crash leaves whole cuts and a rest that counts for nothing.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Cut;
use crate::error::{AtPath as _, CopyError};
use crate::staging::check_room;
use crate::wire::{Command, frame, read_frame, read_payload};

/// The bytes that are written or read at once.
const BUFFER: usize = 256 * 1024;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Record {
    /// The bytes of a write follow it.
    Change(Command),
    /// No earlier record is replayed once a later one is applied. After a hard link or a rename, it could reach the
    /// wrong file.
    Barrier,
    /// The end of a cut. The checksum of the cut's records follows it.
    Commit(Cut),
}

/// Starts a checksum. The epoch changes whenever the journal is emptied, so no record from before can count again.
fn begin_checksum(epoch: u64) -> blake3::Hasher {
    let mut checksum = blake3::Hasher::new();
    checksum.update(&epoch.to_be_bytes());
    checksum
}

/// Appends to a journal.
#[derive(Debug)]
pub(super) struct JournalWriter {
    path: PathBuf,
    file: File,
    epoch: u64,
    checksum: blake3::Hasher,
    buffer: Vec<u8>,
    length: u64,
    /// The length at the last sync.
    synced: u64,
    /// The length and the checksum at the last gap since the last cut.
    gap: Option<(u64, blake3::Hasher)>,
}

impl JournalWriter {
    /// Opens a journal, and empties it.
    pub(super) fn create(path: &Path, epoch: u64) -> Result<Self, CopyError> {
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path).at(path)?;
        Ok(Self {
            path: path.to_owned(),
            file,
            epoch,
            checksum: begin_checksum(epoch),
            buffer: Vec::new(),
            length: 0,
            synced: 0,
            gap: None,
        })
    }

    pub(super) const fn length(&self) -> u64 {
        self.length + self.buffer.len() as u64
    }

    /// True if a crash would keep the journal up to this offset.
    pub(super) const fn is_durable(&self, offset: u64) -> bool {
        offset <= self.synced
    }

    pub(super) fn append(&mut self, record: &Record, payload: &[u8]) -> Result<(), CopyError> {
        frame(record, &mut self.buffer);
        self.buffer.extend_from_slice(payload);
        if self.buffer.len() >= BUFFER { self.write_buffer() } else { Ok(()) }
    }

    /// Records that the journal may end here.
    pub(super) fn mark_gap(&mut self) -> Result<(), CopyError> {
        self.write_buffer()?;
        self.gap = Some((self.length, self.checksum.clone()));
        Ok(())
    }

    /// Drops the records after the last gap. Returns false if no gap has followed the last cut.
    pub(super) fn rewind_to_gap(&mut self) -> Result<bool, CopyError> {
        let Some(gap) = self.gap.take() else { return Ok(false) };
        (self.length, self.checksum) = gap;
        self.buffer.clear();
        self.file.set_len(self.length).at(&self.path).map(|()| true)
    }

    /// The offset of the last gap since the last cut.
    pub(super) fn find_gap(&self) -> Option<u64> {
        self.gap.as_ref().map(|(offset, _)| *offset)
    }

    pub(super) fn forget_gap(&mut self) {
        self.gap = None;
    }

    /// Ends a cut, and returns once it is on the disk.
    pub(super) fn commit(&mut self, cut: &Cut) -> Result<(), CopyError> {
        self.forget_gap();
        self.append(&Record::Commit(cut.clone()), &[])?;
        self.write_buffer()?;
        self.buffer = self.checksum.finalize().as_bytes().to_vec();
        self.write_buffer()?;
        self.checksum = begin_checksum(self.epoch);
        self.file.sync_data().at(&self.path)?;
        self.synced = self.length;
        Ok(())
    }

    /// Makes all records readable.
    pub(super) fn write_buffer(&mut self) -> Result<(), CopyError> {
        check_room(&self.file, self.path.parent().unwrap_or(&self.path), self.buffer.len() as u64)?;
        self.file.write_all_at(&self.buffer, self.length).at(&self.path)?;
        self.checksum.update(&self.buffer);
        self.length += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

/// Reads a journal from an offset on.
#[derive(Debug)]
pub(super) struct JournalReader {
    file: BufReader<File>,
    pub(super) offset: u64,
    /// Set while the records are being verified.
    checksum: Option<blake3::Hasher>,
}

impl Read for JournalReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.offset += count as u64;
        if let Some(checksum) = &mut self.checksum {
            checksum.update(&buffer[..count]);
        }
        Ok(count)
    }
}

impl JournalReader {
    pub(super) fn open(path: &Path, offset: u64) -> io::Result<Self> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        Ok(Self { file: BufReader::with_capacity(BUFFER, file), offset, checksum: None })
    }

    /// Reads a record. `payload` gets the bytes of a write, or the checksum of a cut.
    pub(super) fn next(&mut self, payload: &mut Vec<u8>) -> Result<Record, CopyError> {
        let record = read_frame(self)?;
        match &record {
            Record::Change(command) => read_payload(command, self, payload)?,
            Record::Barrier => {}
            Record::Commit(_) => {
                let checksum = self.checksum.take();
                payload.resize(blake3::OUT_LEN, 0);
                self.read_exact(payload)?;
                if checksum.is_some_and(|checksum| checksum.finalize() != payload[..]) {
                    return Err(CopyError::Protocol);
                }
            }
        }
        Ok(record)
    }

    /// Finds the last whole cut from here on, with the offset of its end.
    pub(super) fn find_last_cut(mut self, epoch: u64) -> io::Result<Option<(Cut, u64)>> {
        let mut last = None;
        let mut payload = Vec::new();
        loop {
            self.checksum.get_or_insert_with(|| begin_checksum(epoch));
            match self.next(&mut payload) {
                Ok(Record::Commit(cut)) => last = Some((cut, self.offset)),
                Ok(_) => {}
                Err(CopyError::Stream(error)) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
                Err(_) => return Ok(last),
            }
        }
    }
}
