//! The side that builds the copy.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FallocateFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::blocks::{self, BLOCK, Blocks, count_bytes};
use crate::error::{AtPath as _, CopyError};
use crate::staging::{DATA, Staging};
use crate::tree::{Entry, Summary, walk};
use crate::wire::{Channel, Command, Kind, Reply, Shape};

/// The most hashes in one reply.
const HASHES_PER_REPLY: usize = 1_024;
/// The free space is checked again after this many commands, each of which writes a block at most.
const COMMANDS_PER_CHECK: u64 = 256;

/// Carries out the commands of a [`Sender`](crate::Sender), whose roots go to these staging folders. Calls `seal` once
/// all copies are complete and durable. The sender learns of its success, and of any error.
///
/// # Errors
/// The stream ends early, a file cannot be written, or `seal` fails.
pub fn receive(
    stagings: &[Staging],
    input: impl Read,
    output: impl Write,
    seal: impl FnOnce() -> Result<(), CopyError>,
) -> Result<(), CopyError> {
    let staging = stagings.first().ok_or(CopyError::Protocol)?;
    let mut receiver = Receiver { channel: Channel::new(input, output), staging, open: None, block: Vec::new() };
    let result = receiver.run(stagings).and_then(|()| seal());
    let reply = result.as_ref().map_or_else(|error| Reply::Failed(error.to_string()), |()| Reply::Done);
    let told = receiver.channel.send_now(&reply);
    result.and(told)
}

/// The entry that commands apply to.
struct OpenEntry {
    /// Its path for messages.
    label: PathBuf,
    entry: Entry,
    /// Set for a regular file.
    file: Option<File>,
}

struct Receiver<'a, R, W: Write> {
    channel: Channel<R, W>,
    staging: &'a Staging,
    open: Option<OpenEntry>,
    block: Vec<u8>,
}

impl<'a, R: Read, W: Write> Receiver<'a, R, W> {
    /// Returns at [`Command::Seal`].
    fn run(&mut self, stagings: &'a [Staging]) -> Result<(), CopyError> {
        for count in 1_u64.. {
            match self.channel.receive()? {
                Command::Select(index) => self.staging = stagings.get(index as usize).ok_or(CopyError::Protocol)?,
                Command::List { bytes } => self.list(bytes)?,
                Command::Remove(path) => self.change(&PathBuf::from(path), remove)?,
                Command::Open(path, kind) => self.open = Some(self.open(&PathBuf::from(path), &kind)?),
                Command::Write { offset, length } => self.write(offset, length)?,
                Command::Punch { offset } => {
                    let (file, label) = open_file(self.open.as_ref())?;
                    punch(file, offset).at(label)?;
                }
                Command::Close(attributes) => {
                    let open = self.open.take().ok_or(CopyError::Protocol)?;
                    attributes.apply(&open.entry).at(&open.label)?;
                }
                Command::HardLink { path, original } => {
                    let path = PathBuf::from(path);
                    self.change(&PathBuf::from(original), |original| {
                        self.in_parent(&path, |link| fs::hard_link(original, link))
                    })?;
                }
                Command::Sync => {
                    self.staging.sync()?;
                    self.channel.send_now(&Reply::Done)?;
                }
                Command::Summarize => {
                    let root = self.root()?.ok_or(CopyError::Protocol)?;
                    let summary = Summary::of(&root, &self.label(Path::new("")))?;
                    self.channel.send_now(&Reply::Outline(summary.outline()))?;
                }
                Command::Seal => break,
            }
            if count % COMMANDS_PER_CHECK == 0 {
                self.staging.check_room(0)?;
            }
        }
        Ok(())
    }

    fn label(&self, path: &Path) -> PathBuf {
        self.staging.path().join(DATA).join(path)
    }

    /// The root of the copy, if there is one yet.
    fn root(&self) -> Result<Option<Entry>, CopyError> {
        match self.staging.entry().open(Path::new(DATA)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some).at(self.staging.path()),
        }
    }

    /// Calls `act` with a path to an entry of the copy. Only the last component of that path can be a link.
    fn in_parent<T>(&self, path: &Path, act: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let path = Path::new(DATA).join(path);
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidFilename)?;
        let parent = self.staging.entry().open(parent)?;
        act(&parent.alias().join(name))
    }

    fn change<T>(&self, path: &Path, act: impl FnOnce(&Path) -> io::Result<T>) -> Result<T, CopyError> {
        self.in_parent(path, act).at(&self.label(path))
    }

    /// Tells the sender what an earlier transfer has left. It reads all of it, because the host may have crashed since.
    fn list(&mut self, wanted: u64) -> Result<(), CopyError> {
        let mut present = 0;
        let mut linked = BTreeSet::new();
        if let Some(root) = self.root()? {
            walk(&root, &self.label(Path::new("")), |path, entry| {
                // The sender expects each file to have one name.
                if linked.contains(&entry.identity()) {
                    return self.change(path, remove);
                }
                linked.extend(entry.has_other_names().then(|| entry.identity()));
                present += count_bytes(entry);
                self.list_entry(path, entry)
            })?;
        }
        self.staging.check_room(wanted.saturating_sub(present))?;
        self.channel.send_now(&Reply::Done)
    }

    fn list_entry(&mut self, path: &Path, entry: &Entry) -> Result<(), CopyError> {
        self.channel.send(&Reply::Has(path.into(), Shape::of(&entry.metadata)))?;
        if !entry.metadata.is_file() {
            return Ok(());
        }
        let label = self.label(path);
        let mut hashes = Vec::new();
        let mut blocks = Blocks::open(entry).at(&label)?;
        while let Some((offset, bytes)) = blocks.next().at(&label)? {
            hashes.push((offset, blocks::hash(bytes)));
            if hashes.len() == HASHES_PER_REPLY {
                self.channel.send_now(&Reply::Blocks(std::mem::take(&mut hashes)))?;
            }
        }
        self.channel.send(&Reply::Blocks(hashes))
    }

    fn open(&self, path: &Path, kind: &Kind) -> Result<OpenEntry, CopyError> {
        let (entry, file) = self.change(path, |at| {
            match kind {
                Kind::File { size } => {
                    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
                    let file = File::from(rustix::fs::open(at, flags, Mode::RUSR | Mode::WUSR)?);
                    // This also fails for anything but a regular file.
                    file.set_len(*size)?;
                    return Ok((Entry::new(file.try_clone()?)?, Some(file)));
                }
                Kind::Folder => match DirBuilder::new().mode(0o700).create(at) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                    created => created?,
                },
                Kind::Link { target } => symlink(OsStr::from_bytes(target), at)?,
                Kind::PipeOrDevice { mode, device } => {
                    rustix::fs::mknodat(CWD, at, FileType::from_raw_mode(*mode), Mode::empty(), *device)?;
                }
            }
            let handle = rustix::fs::open(at, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
            Ok((Entry::new(handle.into())?, None))
        })?;
        Ok(OpenEntry { label: self.label(path), entry, file })
    }

    fn write(&mut self, offset: u64, length: u32) -> Result<(), CopyError> {
        if u64::from(length) > BLOCK {
            return Err(CopyError::Protocol);
        }
        self.block.resize(length as usize, 0);
        self.channel.input.read_exact(&mut self.block)?;
        let (file, label) = open_file(self.open.as_ref())?;
        file.write_all_at(&self.block, offset).at(label)
    }
}

fn open_file(open: Option<&OpenEntry>) -> Result<(&File, &Path), CopyError> {
    open.and_then(|open| Some((open.file.as_ref()?, open.label.as_path()))).ok_or(CopyError::Protocol)
}

fn remove(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

fn punch(file: &File, offset: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, BLOCK) {
        Err(Errno::NOTSUP) => {
            let length = file.metadata()?.len().saturating_sub(offset).min(BLOCK);
            file.write_all_at(&vec![0; length as usize], offset)
        }
        other => Ok(other?),
    }
}
