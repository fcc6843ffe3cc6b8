//! The records of the [resume log](super::resume), and their bytes.
//!
//! A power cut can leave anything behind the last sync. So a checksum follows each record, and covers all earlier ones.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Write as _};

use dunlin_gossip::hash::{hash64, mix};
use serde::{Deserialize, Serialize};

use super::check::Pass;
use super::index::Inode;
use super::syncs::Batch;
use super::trust::PendingCheck;
use crate::blocks::Block;
use crate::error::CopyError;
use crate::wire::{WirePath, frame, read_frame};

/// A record of the log. A version of dunlin that cannot read a record ignores the whole log.
#[derive(Serialize, Deserialize)]
pub(super) enum Record {
    /// Begins a log of 0.5.0, which has no checksums and was never synced.
    OldHeader {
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
    /// An entry of 0.5.0, which may rest on write events.
    OldFile {
        root: usize,
        path: WirePath,
        attributes: u64,
        inode: Inode,
        stamp: u64,
        is_unchecked: bool,
    },
    /// Revokes the entries at and below a path.
    Revoke {
        root: usize,
        path: WirePath,
    },
    /// Begins a log. Each root has its path and the number of its device.
    Header {
        boot: u64,
        token: u64,
        block_size: u64,
        roots: Vec<(WirePath, u64)>,
    },
    File {
        root: usize,
        path: WirePath,
        attributes: u64,
        inode: Inode,
        stamp: u64,
        rests_on_events: bool,
        /// True if the pass over the written entries has yet to compare the file.
        is_unchecked: bool,
        batch: Batch,
    },
    /// The log has all revocations of the cuts up to this number.
    Complete(u64),
    /// The files of the batches up to this one are on the home's disk.
    Synced(Batch),
    /// A process has had this file open for writing.
    Opened {
        root: usize,
        path: WirePath,
    },
    Pending(PendingCheck),
}

fn encode(record: &Record) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame(record, &mut bytes);
    bytes
}

pub(super) struct LogWriter {
    file: BufWriter<File>,
    checksum: u64,
    /// The bytes that were written.
    pub(super) length: u64,
}

impl LogWriter {
    pub(super) fn new(file: File) -> Self {
        Self { file: BufWriter::new(file), checksum: 0, length: 0 }
    }

    pub(super) fn write(&mut self, record: &Record) -> io::Result<()> {
        let mut bytes = encode(record);
        self.checksum = mix(self.checksum, hash64(&bytes));
        bytes.extend(self.checksum.to_be_bytes());
        self.length += bytes.len() as u64;
        self.file.write_all(&bytes)
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.file.flush()?;
        self.file.get_ref().sync_data()
    }
}

pub(super) struct LogReader {
    file: BufReader<File>,
    /// None in a log of 0.5.0.
    checksum: Option<u64>,
    is_at_start: bool,
}

impl LogReader {
    pub(super) fn new(file: File) -> Self {
        Self { file: BufReader::new(file), checksum: Some(0), is_at_start: true }
    }

    pub(super) fn read(&mut self) -> Result<Record, CopyError> {
        let record = read_frame(&mut self.file)?;
        if std::mem::take(&mut self.is_at_start) && matches!(record, Record::OldHeader { .. }) {
            self.checksum = None;
        }
        let Some(checksum) = &mut self.checksum else { return Ok(record) };

        let mut stored = [0; 8];
        self.file.read_exact(&mut stored)?;
        *checksum = mix(*checksum, hash64(&encode(&record)));
        if *checksum == u64::from_be_bytes(stored) { Ok(record) } else { Err(CopyError::Protocol) }
    }
}
