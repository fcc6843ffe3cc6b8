//! The messages between a sender and a receiver. Each has its length in front, as four bytes.

pub(crate) mod boots;

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::io::{self, BufReader, Read, Write};
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::model::Receipt;
use dunlin_gossip::wire::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::attributes::Attributes;
use crate::blocks::{Block, Blocks, MAX_BLOCK};
use crate::error::CopyError;
use crate::parents::Parents;
use crate::tree::{Entry, MAX_PATH, MAX_SHORT_PATH};

/// The longest message in bytes. The largest messages are those with the extended attributes of a file.
const MAX_MESSAGE: usize = 1 << 20;
/// The most hashes in one message.
pub(crate) const HASHES_PER_MESSAGE: usize = 1_024;
/// The bytes that are written to a stream at once.
const CHUNK: usize = 256 * 1024;

/// A path below a root, which need not be UTF-8. The empty path is the root.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WirePath(Vec<u8>);

impl From<&Path> for WirePath {
    fn from(path: &Path) -> Self {
        Self(path.as_os_str().as_bytes().to_vec())
    }
}

impl AsRef<Path> for WirePath {
    fn as_ref(&self) -> &Path {
        OsStr::from_bytes(&self.0).as_ref()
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

/// The type of an entry, as far as it decides whether the entry's copy can be updated in place.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Shape {
    Folder,
    File,
    /// A link, a pipe or a device. Its copy is updated by removing it and creating it again.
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
    /// Asks for the entries that the copy has. `bytes` is the size of the original.
    List { bytes: u64, block_size: u64 },
    /// Removes an entry, with everything below it.
    Remove(WirePath),
    /// Opens an entry for the following commands, and creates it if it is missing.
    Open(WirePath, Kind),
    /// Writes the bytes that follow this message to the open file.
    Write { offset: u64, length: u32 },
    /// Turns a part of the open file into a hole.
    Punch { offset: u64, length: u32 },
    /// Sets the attributes of the open entry, and closes it.
    Close(Attributes),
    /// Gives the entry at `original` the further name `path`. The entry has at least `names` names in all. No file is
    /// written or removed between this command and the end of its cut.
    HardLink { path: WirePath, original: WirePath, names: u64 },
    /// Declares that the changes so far make a cut.
    Commit(Commit),
    /// Asks for an entry of the last cut, with the hashes of some of its blocks.
    Describe { path: WirePath, blocks: Range<u32>, block_size: u64 },
    /// Says that the cuts since the last complete check may be wrong.
    Suspect,
    /// Asks for the copy's outline.
    Summarize,
    /// Declares the last cut final. Nothing follows.
    Seal,
    /// Says why the sender gives up.
    Fail(String),
    /// Writes the `length` bytes that follow this message to the open file. They expand to `size` bytes first.
    WritePacked { offset: u64, length: u32, size: u32 },
    /// Asks the receiver to write its files to the disk now, so that the seal need not wait for that.
    Sync,
    /// Declares that the changes so far make a state that the originals had.
    Gap,
    /// Says why the sender has no tail although it should have one. `None` withdraws the reason.
    TailObstacle(Option<String>),
    /// Renames a folder to an unused name. The receiver must have allowed renames: see [`takes_renames`].
    Rename { from: WirePath, to: WirePath },
    /// Says which writers the sender has lately frozen, and why. `None` means that it has frozen none.
    FreezeCause(Option<String>),
    /// Names files by their [`digest_known`], which the next `List` need not read if the last cut has this token.
    Known { token: u64, digests: Vec<u64> },
    /// Gives the cuts of this stream a token.
    Token(u64),
    /// Dates the next cut or gap.
    Clock(Receipt),
    /// Describes the folders above the selected root. The receiver must have allowed that: see
    /// [`Channel::ask_takes_parents`].
    Parents(Parents),
    /// Writes blocks that the receiver should have to the open file. This and the next three commands need a receiver
    /// that has allowed them: see [`takes_names`]. No journal has them.
    Reuse(Run),
    /// Asks for the named blocks that the receiver has not found. Until then, it takes no cut and ignores each gap.
    ListMisses,
    /// Asks for the blocks that the receiver has kept of unfinished cuts. `bytes` is the size of all originals.
    ListKept { bytes: u64 },
    /// Says that the open file has the content of another file, below the offset `intact`.
    Inherit { root: u32, path: WirePath, intact: u64 },
}

/// The most blocks of a [`Run`].
pub(crate) const MAX_RUN: usize = 256;

/// Consecutive blocks of a file, by their hashes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The root and the path of a file that has the blocks at the same offsets, or had them earlier in this cut.
    pub(crate) donor: Option<(u32, WirePath)>,
    /// The index of the first block.
    pub(crate) first: u32,
    pub(crate) block_size: u32,
    /// The bytes of the last block.
    pub(crate) last_length: u32,
    pub(crate) hashes: Vec<[u8; 12]>,
}

impl Run {
    pub(crate) fn is_within_limits(&self) -> bool {
        (1..=MAX_RUN).contains(&self.hashes.len())
            && self.first.checked_add(self.hashes.len() as u32).is_some()
            && self.last_length <= self.block_size
            && u64::from(self.block_size) <= MAX_BLOCK
    }

    pub(crate) fn count_bytes(&self) -> u64 {
        (self.hashes.len() as u64).saturating_sub(1) * u64::from(self.block_size) + u64::from(self.last_length)
    }
}

/// The blocks of the [`Command::Describe`] that asks for [`Reply::TakesParents`]. A receiver of 0.5.0 answers each
/// empty range with [`Reply::Done`].
pub(crate) const PARENTS_QUESTION: Range<u32> = Range { start: u32::MAX, end: u32::MAX };

/// The flags that a sender of 0.5.0 needs to see before it uses gaps, notes and tokens. They are always set.
const FIXED_FLAGS: u32 = 0b1101;
/// The flag that allows [`Command::Rename`] in a root.
const TAKES_RENAMES: u32 = 0b0010;
/// The flag that allows paths of up to [`MAX_PATH`]. A receiver of 0.5.0 would confirm a cut that it cannot apply.
const TAKES_LONG_PATHS: u32 = 0b1_0000;
/// The flag that allows [`Command::Reuse`].
const TAKES_NAMES: u32 = 0b10_0000;

/// Ends the answer to [`Command::List`] with the root's flags, as a block that no entry follows.
pub(crate) fn encode_flags(takes_renames: bool) -> Reply {
    let index = FIXED_FLAGS | TAKES_LONG_PATHS | TAKES_NAMES | if takes_renames { TAKES_RENAMES } else { 0 };
    Reply::Blocks(vec![Block { index, hash: Block::UNKNOWN }])
}

/// True if the last blocks of the answer to [`Command::List`] allow renames.
pub(crate) fn takes_renames(blocks: &[Block]) -> bool {
    blocks.first().is_some_and(|block| block.index & TAKES_RENAMES != 0)
}

/// True if the last blocks of the answer to [`Command::List`] allow blocks to be named.
pub(crate) fn takes_names(blocks: &[Block]) -> bool {
    blocks.first().is_some_and(|block| block.index & TAKES_NAMES != 0)
}

/// The most bytes of a path that the last blocks of the answer to [`Command::List`] allow.
pub(crate) fn decode_max_path(blocks: &[Block]) -> usize {
    if blocks.first().is_some_and(|block| block.index & TAKES_LONG_PATHS != 0) { MAX_PATH } else { MAX_SHORT_PATH }
}

impl Command {
    /// The number of bytes that this command writes to a file.
    pub(crate) const fn count_written(&self) -> u64 {
        match self {
            Self::Write { length: size, .. } | Self::WritePacked { size, .. } => *size as u64,
            _ => 0,
        }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Commit {
    /// The number of the cut. A cut without changes repeats the number of the previous cut.
    pub(crate) number: u64,
    /// The time from the arrival of the last reply to the cut's moment. So the receiver dates a cut by its own clock,
    /// and never too late.
    pub(crate) after_reply: Duration,
    /// The size of the data.
    pub(crate) bytes: u64,
    /// True if a complete check of both sides has ended since the last commit with this flag.
    pub(crate) is_checked: bool,
}

/// An entry, as a check compares it.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) shape: Shape,
    /// The entry's [`Attributes::coarse_digest`].
    pub(crate) attributes: u64,
    /// A digest of a folder's names, or of a link's target.
    pub(crate) names: u64,
    pub(crate) blocks: Vec<Block>,
}

impl Description {
    pub(crate) fn of(entry: &Entry, blocks: &Range<u32>, block_size: u64) -> io::Result<Self> {
        let shape = Shape::of(&entry.metadata);
        let attributes = Attributes::read(entry)?.coarse_digest(entry);
        let (names, blocks) = match shape {
            Shape::Folder => (digest_names(entry.list()?.iter().map(AsRef::as_ref)), Vec::new()),
            Shape::File => (0, Blocks::open(entry, block_size)?.hash(blocks)?),
            Shape::Other if entry.metadata.is_symlink() => (hash64(&entry.read_link()?), Vec::new()),
            Shape::Other => (0, Vec::new()),
        };
        Ok(Self { shape, attributes, names, blocks })
    }
}

pub(crate) fn digest_names<'a>(names: impl Iterator<Item = &'a OsStr>) -> u64 {
    names.fold(0, |digest, name| mix(digest, hash64(name.as_bytes())))
}

/// Identifies a file of a copy by its path and the digest of its attributes.
pub(crate) fn digest_known(path: &Path, attributes: u64) -> u64 {
    mix(hash64(path.as_os_str().as_bytes()), attributes)
}

/// A message of the receiver.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The first message, with the number of the receiver's last cut, or 0 if it has no cut.
    Ready(u64),
    /// The copy has this entry, whose attributes have this digest.
    Has(WirePath, Shape, u64),
    /// Some blocks of the next entry.
    Blocks(Vec<Block>),
    /// Ends the answer to `List`, `Suspect`, `Sync` or `Seal`.
    Done,
    /// The cut is on the receiver's disk. `history_error` is set if the last point of history could not be saved.
    Committed {
        history_error: Option<String>,
    },
    /// The answer to `Describe`. None if there is no such entry.
    Described(Option<Description>),
    /// The copy is held at an earlier cut for now, so `Describe` has no answer.
    Held,
    Outline([u8; 32]),
    /// The receiver gives up.
    Failed {
        why: String,
        is_full: bool,
    },
    /// The copy has this file, which [`Command::Known`] has named.
    HasKnown(WirePath),
    /// The receiver knows [`Command::Parents`].
    TakesParents,
    /// A part of the answer to `ListMisses`: the indexes of blocks that a file lacks. `Done` ends the answer.
    Missed {
        root: u32,
        path: WirePath,
        blocks: Vec<Range<u32>>,
    },
    /// A part of the answer to `ListKept`: short hashes of blocks. `Done` ends the answer.
    Kept(Vec<u64>),
}

/// Appends a message, with its length in front.
pub(crate) fn frame(message: &impl Serialize, bytes: &mut Vec<u8>) {
    let encoded = codec::encode(message);
    bytes.extend((encoded.len() as u32).to_be_bytes());
    bytes.extend(encoded);
}

pub(crate) fn read_frame<T: DeserializeOwned>(input: &mut impl Read) -> Result<T, CopyError> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_MESSAGE {
        return Err(CopyError::Protocol);
    }
    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes)?;
    codec::decode(&bytes).map_err(|_| CopyError::Protocol)
}

/// Reads the bytes that follow a command.
pub(crate) fn read_payload(command: &Command, input: &mut impl Read, payload: &mut Vec<u8>) -> Result<(), CopyError> {
    let length = match command {
        Command::Write { length, .. } | Command::WritePacked { length, .. } => *length,
        _ => 0,
    };
    if command.count_written().max(length.into()) > MAX_BLOCK {
        return Err(CopyError::Protocol);
    }
    payload.resize(length as usize, 0);
    Ok(input.read_exact(payload)?)
}

/// Both directions of a stream between a [`Sender`](crate::Sender) and a [`GroupCopy`](crate::GroupCopy).
pub struct Channel {
    pub(crate) input: BufReader<Box<dyn Read + Send>>,
    output: Box<dyn Write + Send>,
    /// The bytes that are not sent yet.
    pub(crate) spool: Vec<u8>,
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel").finish_non_exhaustive()
    }
}

impl Channel {
    /// Creates a channel that reads the other side's bytes from `input`, and writes to `output`.
    pub fn new(input: impl Read + Send + 'static, output: impl Write + Send + 'static) -> Self {
        Self { input: BufReader::new(Box::new(input)), output: Box::new(output), spool: Vec::new() }
    }

    /// Adds a message and its payload to the spool. This never waits for the network.
    pub(crate) fn queue(&mut self, message: &impl Serialize, payload: &[u8]) {
        frame(message, &mut self.spool);
        self.spool.extend_from_slice(payload);
    }

    /// Queues a message, and sends the spool once it has at least `CHUNK` bytes.
    pub(crate) fn send(&mut self, message: &impl Serialize, payload: &[u8]) -> Result<(), CopyError> {
        self.queue(message, payload);
        if self.spool.len() >= CHUNK {
            self.spool.chunks(2 * CHUNK).try_for_each(|chunk| self.output.write_all(chunk))?;
            self.spool.clear();
        }
        Ok(())
    }

    /// Sends the spool, and frees its memory.
    pub(crate) fn flush(&mut self) -> Result<(), CopyError> {
        Ok(std::mem::take(&mut self.spool).chunks(CHUNK).try_for_each(|chunk| self.output.write_all(chunk))?)
    }

    pub(crate) fn send_now(&mut self, message: &impl Serialize) -> Result<(), CopyError> {
        self.queue(message, &[]);
        self.flush()
    }

    pub(crate) fn read_reply(&mut self) -> Result<Reply, CopyError> {
        match read_frame(&mut self.input)? {
            Reply::Failed { why, is_full: true } => Err(CopyError::PeerFull(why)),
            Reply::Failed { why, .. } => Err(CopyError::Peer(why)),
            reply => Ok(reply),
        }
    }

    /// Sends a command whose answer is [`Reply::Done`].
    pub(crate) fn call(&mut self, command: &Command) -> Result<(), CopyError> {
        self.send_now(command)?;
        if matches!(self.read_reply()?, Reply::Done) { Ok(()) } else { Err(CopyError::Protocol) }
    }

    /// Asks whether the receiver knows [`Command::Parents`].
    pub(crate) fn ask_takes_parents(&mut self) -> Result<bool, CopyError> {
        self.send_now(&Command::Describe { path: WirePath::default(), blocks: PARENTS_QUESTION, block_size: 0 })?;
        match self.read_reply()? {
            Reply::TakesParents => Ok(true),
            Reply::Done => Ok(false),
            _ => Err(CopyError::Protocol),
        }
    }

    /// Replaces an error of the stream by the receiver's own reason, if the receiver has sent one before it closed.
    pub(crate) fn explain(&mut self, error: CopyError) -> CopyError {
        if !matches!(error, CopyError::Stream(_)) {
            return error;
        }
        loop {
            match self.read_reply() {
                Ok(_) => {}
                Err(reason @ (CopyError::Peer(_) | CopyError::PeerFull(_))) => return reason,
                Err(_) => return error,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_receiver_with_the_flag_gets_long_paths() {
        let Reply::Blocks(own) = encode_flags(true) else { panic!("the flags are a block") };
        assert_eq!(decode_max_path(&own), MAX_PATH);

        let of_0_5_0 = Block { index: FIXED_FLAGS | TAKES_RENAMES, hash: Block::UNKNOWN };
        assert_eq!(decode_max_path(&[of_0_5_0]), 4_090);
    }

    #[test]
    fn only_receiver_with_the_flag_gets_names_of_blocks() {
        let Reply::Blocks(own) = encode_flags(false) else { panic!("the flags are a block") };
        assert!(takes_names(&own));
        assert!(!takes_names(&[Block { index: FIXED_FLAGS | TAKES_RENAMES, hash: Block::UNKNOWN }]));
    }
}
