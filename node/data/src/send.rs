//! The side that has the original.
//!
//! The sender keeps the hash of each block of the copy, so a pass needs no answers. A pass skips a file only if the
//! file's stamp proves that it has not changed since it was read.

use std::collections::btree_map::Entry as Slot;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use crate::attributes::Attributes;
use crate::blocks::{self, Blocks, Hash, count_bytes};
use crate::error::{AtPath as _, CopyError};
use crate::file_system::FileSystem;
use crate::tree::{Entry, Stamp, Summary, walk};
use crate::wire::{Channel, Command, Kind, Reply, Shape};

/// A stamp proves nothing if it is younger than this. Two writes can get the same time, and a direct write gets its
/// time before it reaches the disk.
const SETTLING: Duration = Duration::from_secs(60);

/// The progress of a [`Sender`], which other threads may read.
#[derive(Debug, Default)]
pub struct Progress {
    total: AtomicU64,
    copied: AtomicU64,
    is_cancelled: AtomicBool,
}

impl Progress {
    /// The bytes that the first pass has covered, and the bytes of the original at its start.
    pub fn bytes(&self) -> (u64, u64) {
        let total = self.total.load(Ordering::Relaxed);
        (self.copied.load(Ordering::Relaxed).min(total), total)
    }

    /// Makes the sender fail at its next block or file.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    fn advance(&self, bytes: u64) -> Result<(), CopyError> {
        self.copied.fetch_add(bytes, Ordering::Relaxed);
        if self.is_cancelled.load(Ordering::Relaxed) { Err(CopyError::Cancelled) } else { Ok(()) }
    }
}

/// An entry of the copy.
#[derive(Debug)]
struct Copied {
    shape: Shape,
    /// The stamp of the original when it was read, if any later write would change it.
    stamp: Option<Stamp>,
    /// The blocks that are no holes, by offset.
    blocks: Vec<(u64, Hash)>,
    /// True if the current pass has found its original.
    is_seen: bool,
}

impl Copied {
    const fn new(shape: Shape) -> Self {
        Self { shape, stamp: None, blocks: Vec::new(), is_seen: false }
    }
}

/// A folder or file, and the state of its copy.
#[derive(Debug)]
struct Root {
    path: PathBuf,
    copy: BTreeMap<PathBuf, Copied>,
}

/// Sends folders and files to [`receive`](crate::receive). It must not be used after an error.
#[derive(Debug)]
pub struct Sender<R, W: Write> {
    channel: Channel<R, W>,
    roots: Vec<Root>,
    progress: Arc<Progress>,
    pub(crate) settling: Duration,
}

impl<R: Read, W: Write> Sender<R, W> {
    /// Measures the roots, and learns what the receiver has from earlier transfers.
    ///
    /// # Errors
    /// A root cannot be copied, or the receiver fails.
    pub fn start(paths: &[PathBuf], input: R, output: W, progress: Arc<Progress>) -> Result<Self, CopyError> {
        let mut sender = Self { channel: Channel::new(input, output), roots: Vec::new(), progress, settling: SETTLING };
        for (index, path) in (0..).zip(paths) {
            let copy = sender.explain(|sender| sender.list_copy(index, path))?;
            sender.roots.push(Root { path: path.clone(), copy });
        }
        Ok(sender)
    }

    /// Sends what has changed, while the application runs. The copy is then no state that the original ever had.
    ///
    /// # Errors
    /// A file cannot be read, or the receiver fails.
    pub fn send_changes(&mut self) -> Result<(), CopyError> {
        self.for_each_root(|pass, root| {
            pass.settled_before = settle(root, pass.settling).at(pass.label)?;
            pass.send_tree(root)?;
            pass.channel.send_now(&Command::Sync)?;
            expect_done(pass.channel)
        })
    }

    /// Sends the last changes, and returns once the receiver has a complete and durable copy.
    ///
    /// # Errors
    /// Something has written to the original meanwhile, the copy differs, or the receiver fails.
    pub fn finish(mut self) -> Result<(), CopyError> {
        let mut before = Vec::new();
        for Root { path, .. } in &self.roots {
            before.push(Summary::of(&Entry::open_root(path).at(path)?, path)?);
        }
        self.for_each_root(|pass, root| {
            pass.send_tree(root)?;
            pass.send_links_and_folders(root)?;
            pass.channel.send(&Command::Summarize)?;
            pass.channel.send_now(&Command::Sync)
        })?;
        for (Root { path, .. }, before) in self.roots.iter().zip(before) {
            let after = Summary::of(&Entry::open_root(path).at(path)?, path)?;
            let Reply::Outline(outline) = read_reply(&mut self.channel)? else { return Err(CopyError::Protocol) };
            expect_done(&mut self.channel)?;
            if after.stamps() != before.stamps() {
                return Err(CopyError::Changed(path.clone()));
            }
            if outline != after.outline() {
                return Err(CopyError::Mismatch(path.clone()));
            }
        }
        self.channel.send_now(&Command::Seal)?;
        expect_done(&mut self.channel)
    }

    fn list_copy(&mut self, index: u32, path: &Path) -> Result<BTreeMap<PathBuf, Copied>, CopyError> {
        let root = Entry::open_root(path).at(path)?;
        FileSystem::of(&root).at(path)?.check_local(path)?;
        let mut bytes = 0;
        let mut linked = BTreeSet::new();
        walk(&root, path, |_, entry| {
            if !entry.has_other_names() || linked.insert(entry.identity()) {
                bytes += count_bytes(entry);
            }
            self.progress.advance(0)
        })?;
        self.progress.total.fetch_add(bytes, Ordering::Relaxed);
        self.channel.send(&Command::Select(index))?;
        self.channel.send_now(&Command::List { bytes })?;
        let mut listed: Vec<(PathBuf, Copied)> = Vec::new();
        loop {
            match (read_reply(&mut self.channel)?, listed.last_mut()) {
                (Reply::Has(path, shape), _) => listed.push((path.into(), Copied::new(shape))),
                (Reply::Blocks(blocks), Some((_, last))) => last.blocks.extend(blocks),
                (Reply::Done, _) => return Ok(listed.into_iter().collect()),
                _ => return Err(CopyError::Protocol),
            }
            self.progress.advance(0)?;
        }
    }

    fn for_each_root(
        &mut self,
        mut work: impl FnMut(&mut Pass<'_, R, W>, &Entry) -> Result<(), CopyError>,
    ) -> Result<(), CopyError> {
        self.explain(|Self { channel, roots, progress, settling }| {
            for (index, Root { path, copy }) in (0..).zip(roots) {
                channel.send(&Command::Select(index))?;
                let root = Entry::open_root(path).at(path)?;
                let mut pass = Pass {
                    channel,
                    progress,
                    label: path,
                    copy,
                    settling: *settling,
                    settled_before: None,
                    hard_links: Vec::new(),
                };
                work(&mut pass, &root)?;
            }
            Ok(())
        })
    }

    /// Runs `work`. If the receiver has closed the stream, returns the receiver's reason for that.
    fn explain<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, CopyError>) -> Result<T, CopyError> {
        let error = match work(self) {
            Err(CopyError::Stream(error)) => error,
            other => return other,
        };
        loop {
            match read_reply(&mut self.channel) {
                Ok(_) => {}
                Err(reason @ CopyError::Receiver(_)) => return Err(reason),
                Err(_) => return Err(CopyError::Stream(error)),
            }
        }
    }
}

fn read_reply(channel: &mut Channel<impl Read, impl Write>) -> Result<Reply, CopyError> {
    match channel.receive()? {
        Reply::Failed(why) => Err(CopyError::Receiver(why)),
        reply => Ok(reply),
    }
}

fn expect_done(channel: &mut Channel<impl Read, impl Write>) -> Result<(), CopyError> {
    if matches!(read_reply(channel)?, Reply::Done) { Ok(()) } else { Err(CopyError::Protocol) }
}

/// Returns the time before which a file must have changed last, for its stamp to reveal all later writes. None if no
/// stamp does.
///
/// A write to a mapped page that is dirty already changes no stamp. So this first has all pages written back.
fn settle(root: &Entry, settling: Duration) -> io::Result<Option<SystemTime>> {
    if Shape::of(&root.metadata) == Shape::Other || !FileSystem::of(root)?.has_reliable_stamps() {
        return Ok(None);
    }
    let before = SystemTime::now() - settling;
    rustix::fs::syncfs(File::open(root.alias())?)?;
    Ok(Some(before))
}

/// One pass over one root.
struct Pass<'a, R, W: Write> {
    channel: &'a mut Channel<R, W>,
    progress: &'a Progress,
    label: &'a Path,
    copy: &'a mut BTreeMap<PathBuf, Copied>,
    settling: Duration,
    settled_before: Option<SystemTime>,
    /// Each further name of a file, with the name under which the file was sent.
    hard_links: Vec<(PathBuf, PathBuf)>,
}

impl<R: Read, W: Write> Pass<'_, R, W> {
    /// Sends all but the further names of files, so that a write to one name of the copy changes no other.
    fn send_tree(&mut self, root: &Entry) -> Result<(), CopyError> {
        let mut first_names = BTreeMap::new();
        walk(root, self.label, |path, entry| {
            if entry.has_other_names() {
                match first_names.entry(entry.identity()) {
                    Slot::Vacant(slot) => slot.insert(path.to_owned()),
                    Slot::Occupied(first) => {
                        self.hard_links.push((path.to_owned(), first.get().clone()));
                        return Ok(());
                    }
                };
            }
            self.send_entry(path, entry)
        })?;
        let gone = self.copy.iter_mut().filter_map(|(path, it)| (!std::mem::take(&mut it.is_seen)).then_some(path));
        for path in gone.cloned().collect::<Vec<_>>() {
            self.remove(&path)?;
        }
        Ok(())
    }

    fn send_entry(&mut self, path: &Path, entry: &Entry) -> Result<(), CopyError> {
        let shape = Shape::of(&entry.metadata);
        let stamp = Stamp::of(entry);
        match self.copy.get_mut(path) {
            Some(old) if old.shape == shape && (shape == Shape::Folder || old.stamp == Some(stamp)) => {
                old.is_seen = true;
                return self.progress.advance(0);
            }
            Some(old) if old.shape == shape && shape == Shape::File => {}
            Some(_) => self.remove(path)?,
            None => {}
        }
        let label = self.label.join(path);
        let metadata = &entry.metadata;
        let kind = match shape {
            Shape::Folder => Kind::Folder,
            Shape::File => Kind::File { size: metadata.len() },
            Shape::Other if metadata.is_symlink() => Kind::Link { target: entry.read_link().at(&label)? },
            Shape::Other => Kind::PipeOrDevice { mode: metadata.mode(), device: metadata.rdev() },
        };
        self.channel.send(&Command::Open(path.into(), kind))?;
        let mut copied = self.copy.remove(path).unwrap_or_else(|| Copied::new(shape));
        if shape == Shape::File {
            copied.blocks = self.send_blocks(entry, &label, &copied.blocks)?;
        }
        if shape != Shape::Folder {
            self.channel.send(&Command::Close(Attributes::read(entry).at(&label)?))?;
        }
        let changed = SystemTime::UNIX_EPOCH + Duration::from_secs(metadata.ctime().try_into().unwrap_or(0));
        let changed = changed + Duration::from_nanos(metadata.ctime_nsec().try_into().unwrap_or(0));
        copied.stamp = self.settled_before.is_some_and(|before| changed < before).then_some(stamp);
        copied.is_seen = true;
        self.copy.insert(path.to_owned(), copied);
        self.progress.advance(0)
    }

    /// Sends the blocks of a file that differ from `old`, and returns all its blocks.
    fn send_blocks(&mut self, entry: &Entry, label: &Path, old: &[(u64, Hash)]) -> Result<Vec<(u64, Hash)>, CopyError> {
        let mut new = Vec::new();
        let mut blocks = Blocks::open(entry).at(label)?;
        while let Some((offset, bytes)) = blocks.next().at(label)? {
            let block = (offset, blocks::hash(bytes));
            if old.binary_search(&block).is_err() {
                self.channel.send(&Command::Write { offset, length: bytes.len() as u32 })?;
                self.channel.output.write_all(bytes)?;
            }
            new.push(block);
            self.progress.advance(bytes.len() as u64)?;
        }
        for (offset, _) in old.iter().filter(|(offset, _)| *offset < entry.metadata.len()) {
            if new.binary_search_by_key(offset, |(offset, _)| *offset).is_err() {
                self.channel.send(&Command::Punch { offset: *offset })?;
            }
        }
        new.shrink_to_fit();
        Ok(new)
    }

    /// Removes an entry of the copy and all below it, if it is there.
    fn remove(&mut self, path: &Path) -> Result<(), CopyError> {
        let below = self.copy.range(path.to_owned()..).map(|(other, _)| other);
        let removed: Vec<PathBuf> = below.take_while(|other| other.starts_with(path)).cloned().collect();
        for other in &removed {
            self.copy.remove(other);
        }
        if removed.is_empty() { Ok(()) } else { self.channel.send(&Command::Remove(path.into())) }
    }

    /// Ends the last pass. The attributes of folders come last, because each new name changes a folder's time.
    fn send_links_and_folders(&mut self, root: &Entry) -> Result<(), CopyError> {
        for (path, original) in &self.hard_links {
            self.channel
                .send(&Command::HardLink { path: path.as_path().into(), original: original.as_path().into() })?;
        }
        for (path, _) in self.copy.iter().rev().filter(|(_, copied)| copied.shape == Shape::Folder) {
            let attributes = root.open(path).and_then(|folder| Attributes::read(&folder)).at(&self.label.join(path))?;
            self.channel.send(&Command::Open(path.as_path().into(), Kind::Folder))?;
            self.channel.send(&Command::Close(attributes))?;
        }
        Ok(())
    }
}
