//! The messages between a sender and a receiver. Each has its length in front, as four bytes.

use std::ffi::OsString;
use std::io::{BufReader, BufWriter, Read, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use dunlin_gossip::wire::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::attributes::Attributes;
use crate::blocks::Hash;
use crate::error::CopyError;

/// The longest message. The extended attributes of one file are the largest part of any.
const MAX_MESSAGE: usize = 1 << 20;
/// The size of the buffers on both sides of a stream.
const BUFFER: usize = 256 * 1024;

/// A path below a root, which need not be UTF-8. The empty path is the root.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WirePath(Vec<u8>);

impl From<&Path> for WirePath {
    fn from(path: &Path) -> Self {
        Self(path.as_os_str().as_bytes().to_vec())
    }
}

impl From<WirePath> for PathBuf {
    fn from(path: WirePath) -> Self {
        OsString::from_vec(path.0).into()
    }
}

/// The type of an entry, with what it takes to create one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Kind {
    Folder,
    File { size: u64 },
    Link { target: Vec<u8> },
    PipeOrDevice { mode: u32, device: u64 },
}

/// Whether an entry of the copy can be updated in place, and by what.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Shape {
    Folder,
    File,
    /// The entry is removed and created again.
    Other,
}

impl Shape {
    pub(crate) fn of(metadata: &std::fs::Metadata) -> Self {
        match (metadata.is_dir(), metadata.is_file()) {
            (true, _) => Self::Folder,
            (_, true) => Self::File,
            _ => Self::Other,
        }
    }
}

/// A message of the sender.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// The following commands are about the root with this index.
    Select(u32),
    /// Asks what the copy has. The original has this many bytes.
    List { bytes: u64 },
    /// Removes an entry, with everything below it.
    Remove(WirePath),
    /// Opens an entry for the following commands, and creates it if it is missing.
    Open(WirePath, Kind),
    /// Writes the bytes that follow this message to the open file.
    Write { offset: u64, length: u32 },
    /// Turns a block of the open file into a hole.
    Punch { offset: u64 },
    /// Sets the attributes of the open entry, and closes it.
    Close(Attributes),
    /// Gives an entry another name.
    HardLink { path: WirePath, original: WirePath },
    /// Makes the copy durable.
    Sync,
    /// Asks for the copy's outline.
    Summarize,
    /// Declares the copies of all roots complete. Nothing follows.
    Seal,
}

/// A message of the receiver.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The copy has this entry.
    Has(WirePath, Shape),
    /// More blocks of the last entry, by offset.
    Blocks(Vec<(u64, Hash)>),
    /// Ends the answer to `List`, `Sync` or `Seal`.
    Done,
    Outline([u8; 32]),
    /// The receiver gives up.
    Failed(String),
}

/// Both directions of a stream.
#[derive(Debug)]
pub(crate) struct Channel<R, W: Write> {
    pub(crate) input: BufReader<R>,
    pub(crate) output: BufWriter<W>,
}

impl<R: Read, W: Write> Channel<R, W> {
    pub(crate) fn new(input: R, output: W) -> Self {
        Self { input: BufReader::with_capacity(BUFFER, input), output: BufWriter::with_capacity(BUFFER, output) }
    }

    pub(crate) fn send(&mut self, message: &impl Serialize) -> Result<(), CopyError> {
        let bytes = codec::encode(message);
        let length = u32::try_from(bytes.len()).map_err(|_| CopyError::Protocol)?;
        self.output.write_all(&length.to_be_bytes())?;
        Ok(self.output.write_all(&bytes)?)
    }

    /// Sends a message without waiting for more.
    pub(crate) fn send_now(&mut self, message: &impl Serialize) -> Result<(), CopyError> {
        self.send(message)?;
        Ok(self.output.flush()?)
    }

    pub(crate) fn receive<T: DeserializeOwned>(&mut self) -> Result<T, CopyError> {
        let mut length = [0; 4];
        self.input.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > MAX_MESSAGE {
            return Err(CopyError::Protocol);
        }
        let mut bytes = vec![0; length];
        self.input.read_exact(&mut bytes)?;
        codec::decode(&bytes).map_err(|_| CopyError::Protocol)
    }
}
