//! Begins a stream: measures the originals, and learns what the receiver has from earlier streams.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use super::check::{Check, Pass};
use super::index::{Content, Copied};
use super::resume::{Known, KnownFiles, ResumeLog};
use super::source::Source;
use super::{Original, Sender};
use crate::blocks::choose_block_size;
use crate::error::{AtPath as _, CopyError};
use crate::file_system::FileSystem;
use crate::parents::Parents;
use crate::root::{measure, read_mark};
use crate::tree::Entry;
use crate::wire::{Command, HASHES_PER_MESSAGE, Reply, decode_max_path, digest_known, takes_names, takes_renames};

/// The highest number of a mark from which a stream continues to count. A container may have written the mark, and
/// marks above `i64::MAX` are unreadable.
const MAX_ADOPTED_NUMBER: u64 = 1 << 62;

impl Sender {
    pub(super) fn list_copies(&mut self, originals: &[Original], log: Option<PathBuf>) -> Result<(), CopyError> {
        let sizes: Vec<u64> = originals.iter().map(|original| self.add_source(original)).collect::<Result<_, _>>()?;
        self.measured.0 = sizes.iter().sum();
        self.progress.total.store(self.measured.0, Ordering::Relaxed);
        self.block_size = choose_block_size(self.measured.0);
        let Reply::Ready(held) = self.read_reply()? else { return Err(CopyError::Protocol) };
        self.number = self.number.max(held);
        let is_after_0_5_0 = self.channel.ask_takes_parents()?;
        if is_after_0_5_0 {
            self.reported_parents = vec![Parents::default(); originals.len()];
        }

        // The last stream has ended by now, so its log has all revocations that matter.
        let mut known = log.as_deref().and_then(|log| self.read_known(log, held));
        // A receiver of 0.5.0 would save no point of the files that this host's boot may have damaged.
        known.take_if(|known| known.has_booted && !is_after_0_5_0);
        if let Some(known) = &known {
            self.greet(known);
        }
        let mut has_resumed = false;
        for (root, bytes) in sizes.into_iter().enumerate() {
            self.channel.queue(&Command::Select(root as u32), &[]);
            let mut files = match &mut known {
                Some(known) => self.announce_known(root, known)?,
                None => KnownFiles::new(),
            };
            let announced = files.len();
            self.channel.send_now(&Command::List { bytes, block_size: self.block_size })?;
            self.read_list(root, &mut files)?;
            has_resumed |= files.len() < announced;
        }
        self.list_kept_blocks(held)?;
        self.channel.queue(&Command::TailObstacle(None), &[]);

        let resumed = known.filter(|_| has_resumed);
        if let Some(known) = &resumed {
            // The first cut does not compare everything, so the last stream's check goes on.
            self.check = Check::Routine;
            let has_same_roots = known.roots.iter().map(|root| &root.path).eq(originals.iter().map(|it| &it.path));
            self.passes = if has_same_roots { known.passes.clone() } else { [Pass::later(false), Pass::now(true)] };
            self.plan_check_after_boot(known);
        }
        if let Some(path) = log {
            self.resume_log = Some(ResumeLog::new(path, resumed.as_ref()));
            if let Err(error) = self.rewrite_log(held) {
                // The first cut without a token voids the old log.
                tracing::debug!(%error, "goes on without a log of the copied files");
                self.resume_log = None;
            }
        }
        if let Some(log) = &self.resume_log {
            self.channel.queue(&Command::Token(log.token), &[]);
        }
        self.check_marks()
    }

    /// Adds a source for an original, and returns the size of the original in bytes.
    fn add_source(&mut self, original: &Original) -> Result<u64, CopyError> {
        let path = &original.path;
        let root = Entry::open_root(path).at(path)?;
        let file_system = FileSystem::of(&root).at(path)?;
        file_system.check_local(path)?;
        let mut source = Source::new(self.sources.len(), original.clone(), &root, file_system);
        source.mark_number = read_mark(&root).ok().flatten().map(|mark| mark.number);
        self.number = self.number.max(source.mark_number.filter(|it| *it <= MAX_ADOPTED_NUMBER).unwrap_or(0));
        let bytes = measure(&root, path, |_| self.progress.advance(0))?;
        self.sources.push(source);
        Ok(bytes)
    }

    /// Reads the last stream's log and adopts its size of blocks, if a receiver with the cut `held` may resume it.
    fn read_known(&mut self, path: &Path, held: u64) -> Option<Known> {
        let known = Known::read(path).unwrap_or_else(|error| {
            tracing::info!(?path, ?error, "cannot read the log of the last stream, and compares all data");
            None
        });
        // Data that has grown much needs larger blocks, or its hashes would take too much memory.
        let known = known.filter(|it| it.describes(held) && it.block_size >= self.block_size / 2)?;
        self.block_size = known.block_size;
        Some(known)
    }

    /// Tells the receiver which files of a root it need not read, and returns them.
    fn announce_known(&mut self, root: usize, known: &mut Known) -> Result<KnownFiles, CopyError> {
        let source = &self.sources[root];
        let Some(found) = known.roots.iter_mut().find(|it| it.path == source.path) else {
            return Ok(KnownFiles::new());
        };
        if known.has_booted {
            source.renumber_device(found)?;
        }

        let files = std::mem::take(&mut found.files);
        let digests: Vec<u64> = files.iter().map(|(path, copied)| digest_known(path, copied.attributes)).collect();
        for digests in digests.chunks(HASHES_PER_MESSAGE) {
            self.channel.queue(&Command::Known { token: known.token, digests: digests.to_vec() }, &[]);
        }
        Ok(files)
    }

    /// Fills the index of a root from the receiver's list, and moves each file that the receiver confirms from `known`
    /// to the index. Also records which commands the receiver accepts for the root.
    fn read_list(&mut self, root: usize, known: &mut KnownFiles) -> Result<(), CopyError> {
        let mut blocks = Vec::new();
        loop {
            self.progress.advance(0)?;
            match self.read_reply()? {
                Reply::Blocks(more) => blocks.extend(more),
                Reply::Has(path, shape, attributes) => {
                    let content = Content::of(std::mem::take(&mut blocks));
                    self.sources[root]
                        .index
                        .insert(path.as_ref(), Copied { content, ..Copied::new(shape, attributes) });
                }
                Reply::HasKnown(path) => {
                    let copied = known.remove(path.as_ref()).ok_or(CopyError::Protocol)?;
                    self.sources[root].index.insert(path.as_ref(), copied);
                }
                Reply::Done => {
                    self.record_standby_boot(&blocks);
                    self.sources[root].takes_renames = takes_renames(&blocks);
                    self.sources[root].max_path = decode_max_path(&blocks);
                    self.naming.is_allowed = takes_names(&blocks);
                    return Ok(());
                }
                _ => return Err(CopyError::Protocol),
            }
        }
    }
}
