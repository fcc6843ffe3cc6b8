//! Takes the commands of one stream.
//!
//! The changes of a root that is part of the last cut go to the journal. Those of a new root go straight to its files,
//! which are no state of anything before the next cut.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::thread::{Builder, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use dunlin_gossip::hash::mix;
use dunlin_gossip::invariant::Invariant::DurableCut;
use dunlin_gossip::model::Receipt;
use dunlin_gossip::time::Wall;

use super::apply::{Applier, label};
use super::damage::FirstCut;
use super::deletions::Counts;
use super::finder::{Finder, Wanted};
use super::journal::{JournalWriter, Record};
use super::kept::KeptBlocks;
use super::ledger::Ledger;
use super::rehearsal::Rehearsal;
use super::tally::{Tally, excuse_moves};
use super::{CopiedRoot, Cut, GroupCopy, Member, StreamContext};
use crate::attributes::Attributes;
use crate::blocks::{Blocks, MAX_BLOCK, MIN_BLOCK, count_bytes};
use crate::error::{AtPath as _, CopyError};
use crate::packing::Unpacker;
use crate::parents::{Parents, ParentsByRoot};
use crate::staging::{Staging, find_device, identify};
use crate::tree::{Entry, Summary, walk};
use crate::wire::boots::{Greeting, flag_boot};
use crate::wire::{
    Channel, Command, Commit, Description, HASHES_PER_MESSAGE, PARENTS_QUESTION, Reply, Run, Shape, digest_known,
    encode_flags, read_frame, read_payload,
};

/// The most known files of a root. Further ones are read.
const MAX_KNOWN: usize = 64 << 20;
/// The free space is checked again after this many commands, each of which writes a block at most.
const COMMANDS_PER_CHECK: u64 = 256;
/// The copy is synced and the journal emptied once the journal is this long or this old.
const MAX_JOURNAL: u64 = 256 << 20;
const MAX_JOURNAL_AGE: Duration = Duration::from_secs(60);
/// The time for keeping the blocks that the commit of a tail drops from the journal. A takeover ends it at once.
const KEEPING_AFTER_GAP: Duration = Duration::from_secs(1);

/// The most room that the changes in the journal take once they are applied.
#[derive(Default)]
struct Unapplied {
    entries: u64,
    bytes: u64,
}

/// For each host path among some roots, the device to which its copy would be renamed.
fn list_devices(roots: &[CopiedRoot]) -> Vec<(&Path, Option<u64>)> {
    let places = roots.iter().filter(|root| root.name.is_folder()).map(|root| Path::new(&root.name.0));
    places.map(|place| (place, find_device(place))).collect()
}

/// A digest of a token that changes with each boot.
fn bind_to_boot(token: u64) -> Option<u64> {
    crate::identify_boot().ok().map(|boot| mix(boot, token))
}

pub(super) struct Receiver<'a> {
    copy: &'a GroupCopy,
    context: &'a dyn StreamContext,
    /// The thread that saves the state from before a mass deletion, while the stream goes on.
    saving: Option<ScopedJoinHandle<'a, Result<(), CopyError>>>,
    /// True if a point has the last cut.
    is_saved: bool,
    devices: Vec<(&'a Path, Option<u64>)>,
    channel: &'a mut Channel,
    roots: &'a [CopiedRoot],
    stagings: Vec<Staging>,
    /// For each root, true if it is part of the last cut.
    is_whole: Vec<bool>,
    rehearsals: Vec<Rehearsal>,
    tallies: Vec<Tally>,
    /// One for each root, until the first cut is judged.
    first_cuts: Vec<FirstCut>,
    counts_at_gap: Counts,
    receipt_at_gap: Option<Receipt>,
    unapplied: Unapplied,
    selected: usize,
    direct: Applier,
    unpacker: Unpacker,
    finder: Finder,
    journal: JournalWriter,
    emptied_at: Instant,
    /// The root that the journal has selected in the current cut, and whether that cut has its barrier.
    journal_root: Option<usize>,
    has_barrier: bool,
    /// The number of the last cut of this stream.
    number: Option<u64>,
    replied_at: Wall,
    /// The files that the next list need not read.
    known: Vec<u64>,
    token: Option<u64>,
    /// True if the sender checks the known files after a boot of this host.
    is_greeted: bool,
    /// True if the known files are from before this host's boot.
    has_booted: bool,
    /// The parents that this stream has described.
    parents: ParentsByRoot,
}

impl<'a> Receiver<'a> {
    pub(super) fn new(
        copy: &'a GroupCopy,
        context: &'a dyn StreamContext,
        channel: &'a mut Channel,
        roots: &'a [CopiedRoot],
        kept: KeptBlocks,
        is_saved: bool,
    ) -> Result<Self, CopyError> {
        let journal = copy.prepare(roots)?;
        copy.deletions.lock().forget_uncommitted();
        let cut = copy.cut();
        let members = || cut.iter().flat_map(|cut| &cut.members);
        Ok(Self {
            copy,
            context,
            saving: None,
            is_saved,
            devices: list_devices(roots),
            channel,
            roots,
            stagings: roots.iter().map(|root| Staging::open(&root.staging)).collect::<Result<_, _>>()?,
            is_whole: roots.iter().map(|root| members().any(|it| it.root.staging == root.staging)).collect(),
            rehearsals: roots.iter().map(|_| Rehearsal::default()).collect(),
            tallies: roots.iter().map(|_| Tally::default()).collect(),
            first_cuts: roots.iter().map(|_| FirstCut::default()).collect(),
            counts_at_gap: Counts::default(),
            receipt_at_gap: None,
            unapplied: Unapplied::default(),
            selected: 0,
            unpacker: Unpacker::default(),
            finder: Finder::new(kept, roots.len()),
            direct: Applier::new(false),
            journal,
            emptied_at: Instant::now(),
            journal_root: None,
            has_barrier: false,
            number: None,
            replied_at: crate::now(),
            known: Vec::new(),
            token: None,
            is_greeted: false,
            has_booted: false,
            parents: ParentsByRoot::new(),
        })
    }

    /// Returns at [`Command::Seal`]. If the stream breaks first, the copy keeps its tail and the later blocks.
    pub(super) fn run(&mut self, scope: &'a Scope<'a, '_>) -> Result<(), CopyError> {
        let result = self.take_commands(scope);
        if !matches!(result, Err(CopyError::Stream(_))) {
            return result;
        }
        let _is_sent_again = self.journal.write_buffer();
        if let Some(gap) = self.journal.find_gap() {
            self.finder.kept.add_from_journal(gap, KEEPING_AFTER_GAP, &self.copy.urgencies);
        }
        if let Err(error) = self.commit_tail() {
            tracing::warn!(folder = ?self.copy.folder, %error, "cannot keep the writes since the last cut");
            let _is_dropped_later = self.copy.drop_uncommitted();
        }
        result
    }

    fn take_commands(&mut self, scope: &'a Scope<'a, '_>) -> Result<(), CopyError> {
        self.reply(&Reply::Ready(self.copy.cut().map_or(0, |cut| cut.number)))?;
        *self.copy.freeze_cause.lock() = None;
        let mut payload = Vec::new();
        let mut receipt = None;
        for count in 1_u64.. {
            let command = read_frame(&mut self.channel.input)?;
            read_payload(&command, &mut self.channel.input, &mut payload)?;
            match command {
                Command::Select(root) if (root as usize) < self.roots.len() => self.selected = root as usize,
                Command::List { bytes, block_size: size @ MIN_BLOCK..=MAX_BLOCK } => self.list(bytes, size)?,
                Command::Known { token, digests } if digests.is_empty() => self.on_greeting(Greeting::decode(token)),
                Command::Known { token, digests } => self.add_known(token, digests),
                Command::Token(token) => self.token = Some(token),
                Command::Parents(parents) => self.add_parents(parents)?,
                Command::Describe { blocks: PARENTS_QUESTION, .. } => self.reply(&Reply::TakesParents)?,
                // A sender of 0.5.0 asks in this way whether it may resume.
                Command::Describe { blocks, .. } if blocks.is_empty() => self.reply(&Reply::Done)?,
                Command::Describe { path, blocks, block_size: size @ MIN_BLOCK..=MAX_BLOCK } => {
                    self.describe(&PathBuf::from(path), &blocks, size)?;
                }
                Command::Clock(time) => receipt = Some(time),
                Command::Commit(commit) => {
                    self.commit(commit)?;
                    *self.copy.receipt.lock() = receipt.take();
                    self.keep_saving(scope)?;
                }
                Command::Reuse(run) => self.reuse(&run)?,
                Command::ListMisses => self.list_misses()?,
                Command::ListKept { bytes } => self.list_kept(bytes)?,
                Command::Inherit { root, path, intact } => {
                    self.tallies[self.selected].record_heir(root as usize, path.into(), intact);
                }
                Command::Gap if self.finder.has_misses() => receipt = None,
                Command::Gap if self.number.is_some() => {
                    excuse_moves(&mut self.tallies, self.roots, &self.stagings, self.copy)?;
                    self.journal.mark_gap()?;
                    self.receipt_at_gap = receipt.take();
                    self.counts_at_gap = self.copy.deletions.lock().copy_counts();
                }
                Command::TailObstacle(obstacle) => *self.copy.tail_obstacle.lock() = obstacle,
                Command::FreezeCause(cause) => *self.copy.freeze_cause.lock() = cause,
                Command::Suspect => {
                    self.journal.forget_gap();
                    self.copy.mark_suspect()?;
                    self.reply(&Reply::Done)?;
                }
                Command::Sync => {
                    self.stagings.iter().try_for_each(Staging::sync)?;
                    self.reply(&Reply::Done)?;
                }
                Command::Summarize => {
                    self.copy.release_cuts(self.context)?;
                    self.copy.catch_up(&mut self.copy.take_files())?;
                    let root = self.staging().find(Path::new(""))?.ok_or(CopyError::Protocol)?;
                    let summary = Summary::of(&root, &label(self.staging(), Path::new("")))?;
                    self.reply(&Reply::Outline(summary.outline()))?;
                }
                Command::Fail(why) => {
                    self.copy.deletions.lock().demand_point()?;
                    return Err(CopyError::Peer(why));
                }
                Command::Seal if self.number.is_some() => break,
                Command::Select(_) | Command::List { .. } | Command::Describe { .. } | Command::Seal | Command::Gap => {
                    return Err(CopyError::Protocol);
                }
                change => self.take_change(change, &payload)?,
            }
            if count % COMMANDS_PER_CHECK == 0 {
                self.staging().check_room(0)?;
            }
        }
        Ok(())
    }

    /// Starts to save the point that cuts wait for. The stream ends if they cannot go on.
    fn keep_saving(&mut self, scope: &'a Scope<'a, '_>) -> Result<(), CopyError> {
        if let Some(saving) = self.saving.take_if(|saving| saving.is_finished()) {
            saving.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        let copy = self.copy;
        let context = self.context;
        if self.saving.is_none() && copy.deletions.lock().find_unsaved().is_some() {
            self.saving = Some(Builder::new().spawn_scoped(scope, || copy.release_cuts(context)).at(&copy.folder)?);
        }
        Ok(())
    }

    fn staging(&self) -> &Staging {
        &self.stagings[self.selected]
    }

    fn reply(&mut self, reply: &Reply) -> Result<(), CopyError> {
        self.replied_at = crate::now();
        self.channel.send_now(reply)
    }

    fn take_change(&mut self, change: Command, payload: &[u8]) -> Result<(), CopyError> {
        self.finder.on_change(self.selected, &change);
        if self.is_whole[self.selected] {
            self.write_to_journal(change, payload)
        } else {
            self.direct.apply(&self.stagings[self.selected], change, payload)
        }
    }

    /// Turns each named block into an ordinary write, or into a miss.
    fn reuse(&mut self, run: &Run) -> Result<(), CopyError> {
        if !run.is_within_limits() {
            return Err(CopyError::Protocol);
        }
        let mut donor = None;
        if let Some((root, path)) = &run.donor {
            let staging = self.stagings.get(*root as usize).ok_or(CopyError::Protocol)?;
            let found = self.tallies[*root as usize].find(path.as_ref(), staging)?;
            donor = found.filter(|entry| entry.metadata.is_file()).and_then(|file| file.open_for_reading().ok());
        }
        if !self.is_whole[self.selected] {
            self.staging().check_room(run.count_bytes())?;
        }

        let end = run.first + run.hashes.len() as u32;
        let mut block = Vec::new();
        for (index, hash) in (run.first..end).zip(&run.hashes) {
            let offset = u64::from(index) * u64::from(run.block_size);
            let length = if index + 1 == end { run.last_length } else { run.block_size };
            let wanted = Wanted { hash, donor: donor.as_ref(), offset, length: length as usize };
            if self.finder.find(&wanted, self.copy, &mut self.journal, &mut block)? {
                self.take_change(Command::Write { offset, length }, &block)?;
            } else {
                self.finder.record_miss(self.selected, index);
            }
        }
        Ok(())
    }

    /// Reports the misses. No cut is dated from this reply, because it can follow the cut's moment.
    fn list_misses(&mut self) -> Result<(), CopyError> {
        self.finder.take_misses().iter().try_for_each(|reply| self.channel.send(reply, &[]))?;
        self.channel.send_now(&Reply::Done)
    }

    /// Lists the kept blocks for originals of this size. Most are outdated if they take over twice as much.
    fn list_kept(&mut self, bytes: u64) -> Result<(), CopyError> {
        if self.finder.kept.count_bytes() / 2 > bytes {
            self.finder.kept.delete()?;
        }
        for hashes in self.finder.kept.list_hashes().chunks(HASHES_PER_MESSAGE) {
            self.channel.send(&Reply::Kept(hashes.to_vec()), &[])?;
        }
        self.channel.send_now(&Reply::Done)
    }

    fn write_to_journal(&mut self, change: Command, payload: &[u8]) -> Result<(), CopyError> {
        self.rehearsals[self.selected].check(&self.stagings[self.selected], &change)?;
        // A block that cannot be unpacked would make each replay of the journal fail.
        let block = match change {
            Command::WritePacked { size, .. } => {
                self.unpacker.unpack(payload, size).map_err(|_| CopyError::Protocol)?
            }
            _ => payload,
        };
        let root = &self.roots[self.selected];
        if root.is_protected
            && let Some(first_cut) = self.first_cuts.get_mut(self.selected)
        {
            first_cut.inspect(&change, block, &self.stagings[self.selected])?;
        }
        if root.is_protected && !self.is_saved {
            self.tallies[self.selected].count(&change, root, &self.stagings[self.selected], self.copy)?;
        }
        self.unapplied.entries += u64::from(matches!(change, Command::Open(..)));
        self.unapplied.bytes += change.count_written();

        let is_rename = matches!(change, Command::Rename { .. });
        let is_link = matches!(change, Command::HardLink { .. });
        if is_rename || (is_link && !std::mem::replace(&mut self.has_barrier, true)) {
            self.append_barrier()?;
        }
        if self.journal_root.replace(self.selected) != Some(self.selected) {
            self.journal.append(&Record::Change(Command::Select(self.selected as u32)), &[])?;
        }
        self.journal.append(&Record::Change(change), payload)?;
        if is_rename { self.append_barrier() } else { Ok(()) }
    }

    fn append_barrier(&mut self) -> Result<(), CopyError> {
        self.journal_root = None;
        self.journal.append(&Record::Barrier, &[])
    }

    /// Makes the changes up to the last gap a part of the last cut. The home has marked no later number.
    fn commit_tail(&mut self) -> Result<(), CopyError> {
        let Some(last) = self.copy.cut() else { return Ok(()) };
        if !self.journal.rewind_to_gap()? {
            return Ok(());
        }
        if self
            .stagings
            .iter()
            .any(|it| it.check_room_for_entries(self.unapplied.entries, self.unapplied.bytes).is_err())
        {
            self.finder.kept.delete()?;
        }
        self.copy.deletions.lock().rewind(std::mem::take(&mut self.counts_at_gap));
        self.prepare_commit()?;
        // The lag counts cuts alone. But a point that has the time of the last cut must not pass for this state.
        let at = last.at.plus(Duration::from_millis(1));
        tracing::info!(folder = ?self.copy.folder, cut = last.number, "keeps the writes since the last cut");
        self.store_cut(Cut { changed_at: at, at, ..last })?;
        *self.copy.receipt.lock() = self.receipt_at_gap;
        Ok(())
    }

    /// Checks that the copy is still in its place, and judges the deletions since the last cut.
    fn prepare_commit(&mut self) -> Result<(), CopyError> {
        // Somebody may have deleted a staging folder.
        self.copy.cut().iter().try_for_each(Cut::check_present)?;
        // A copy cannot be renamed to a disk that was mounted after the start of the stream.
        if let Some((place, _)) = self.devices.iter().find(|(place, device)| find_device(place) != *device) {
            return Err(CopyError::Replaced(place.to_path_buf()));
        }
        for (tally, root) in self.tallies.iter_mut().zip(self.roots) {
            tally.on_cut(root, self.copy);
        }
        self.copy.deletions.lock().on_cut(self.roots)?;
        if self.first_cuts.is_empty() {
            return Ok(());
        }
        self.copy.judge_first_cut(std::mem::take(&mut self.first_cuts), self.roots, self.context.home_boot())
    }

    /// Returns once a cut is on the disk, and has room to be applied.
    fn store_cut(&mut self, cut: Cut) -> Result<(), CopyError> {
        for (staging, is_whole) in self.stagings.iter().zip(&mut self.is_whole) {
            match std::mem::replace(is_whole, true) {
                true => staging.check_room_for_entries(self.unapplied.entries, self.unapplied.bytes)?,
                false => staging.sync()?,
            }
        }
        self.journal.commit(&cut)?;
        *self.copy.home_boot.lock() = self.context.home_boot().map(str::to_owned);
        let mut ledger = self.copy.ledger.lock();
        ledger.cut = Some(cut);
        ledger.unapplied.end = self.journal.length();
        Ok(())
    }

    fn commit(&mut self, Commit { number, after_reply, bytes, is_checked }: Commit) -> Result<(), CopyError> {
        if self.finder.has_misses() {
            return Err(CopyError::Protocol);
        }
        self.finder.on_commit()?;
        excuse_moves(&mut self.tallies, self.roots, &self.stagings, self.copy)?;

        let at = self.replied_at.plus(after_reply);
        let mut members = Vec::new();
        for root in self.roots {
            members.push(Member { root: root.clone(), id: identify(&root.staging)? });
        }
        self.prepare_commit()?;
        self.copy.replace_parents(&self.parents)?;
        self.is_saved = false;

        // No stream may change the copy under the token of another. The journal has no cut yet.
        if self.number.is_none() {
            self.store_token()?;
        }
        if self.number != Some(number) {
            let checked_at = self.copy.cut().filter(|_| !is_checked).map_or(at, |last| last.checked_at);
            self.store_cut(Cut { number, changed_at: at, at, checked_at, bytes, members })?;
        } else if let Some(cut) = &mut self.copy.ledger.lock().cut {
            cut.at = at;
            cut.checked_at = if is_checked { at } else { cut.checked_at };
        }
        self.number = Some(number);
        self.journal_root = None;
        self.has_barrier = false;
        self.acknowledge(number)?;

        // While a point is being saved, the cuts wait in the journal.
        let is_held = self.copy.deletions.lock().holds_cuts() && self.journal.length() <= MAX_JOURNAL;
        if !is_held
            && let Some(mut files) = self.copy.files.try_lock()
            && self.copy.catch_up(&mut files)?.is_none()
        {
            self.unapplied = Unapplied::default();
            self.tallies.iter_mut().for_each(Tally::on_applied);
            let length = self.journal.length();
            if length > MAX_JOURNAL || (length > 0 && self.emptied_at.elapsed() > MAX_JOURNAL_AGE) {
                self.journal = self.copy.empty_journal(&mut files)?;
                self.emptied_at = Instant::now();
            }
        }
        Ok(())
    }

    /// Tells the sender that the copy has a cut. The home counts its writes as safe from then on.
    fn acknowledge(&mut self, number: u64) -> Result<(), CopyError> {
        let ledger = self.copy.ledger.lock();
        let has_cut = ledger.cut.as_ref().is_some_and(|cut| cut.number == number);
        let is_synced = self.journal.is_durable(ledger.unapplied.end);
        drop(ledger);
        DurableCut.check(has_cut && is_synced, "a cut is on the disk before it is acknowledged")?;
        self.reply(&Reply::Committed { history_error: self.copy.history_error() })
    }

    fn describe(&mut self, path: &Path, blocks: &Range<u32>, block_size: u64) -> Result<(), CopyError> {
        if self.copy.deletions.lock().holds_cuts() {
            return self.reply(&Reply::Held);
        }
        let Some(mut files) = self.copy.files.try_lock() else { return self.reply(&Reply::Held) };
        if self.copy.catch_up(&mut files)?.is_some() {
            return self.reply(&Reply::Held);
        }
        let described = self.staging().find(path)?.map(|entry| Description::of(&entry, blocks, block_size)).transpose();
        drop(files);
        self.reply(&Reply::Described(described.at(&label(self.staging(), path))?))
    }

    fn add_parents(&mut self, parents: Parents) -> Result<(), CopyError> {
        let root = self.roots.get(self.selected).filter(|_| parents.is_within_limits()).ok_or(CopyError::Protocol)?;
        if root.name.is_folder() {
            self.parents.insert(root.name.clone(), parents);
        }
        Ok(())
    }

    fn store_token(&self) -> Result<(), CopyError> {
        let ledger = self.copy.ledger.lock().clone();
        let token = self.token.and_then(bind_to_boot);
        if (ledger.token, ledger.lasting_token) == (token, self.token) {
            return Ok(());
        }
        self.copy.replace_ledger(Ledger { token, lasting_token: self.token, ..ledger })
    }

    fn on_greeting(&mut self, greeting: Greeting) {
        self.is_greeted = true;
        for first_cut in &mut self.first_cuts {
            first_cut.is_home_unchecked = greeting.is_home_unchecked;
        }
    }

    fn add_known(&mut self, token: u64, digests: Vec<u64>) {
        let ledger = self.copy.ledger.lock();
        let is_of_this_boot = ledger.token.is_some() && ledger.token == bind_to_boot(token);
        // The files and the journal are the last cut after a power cut too, unless the disk has failed.
        let is_resumed = is_of_this_boot || (self.is_greeted && ledger.lasting_token == Some(token));
        drop(ledger);

        if is_resumed && self.is_whole[self.selected] && self.known.len() < MAX_KNOWN {
            self.known.extend(digests);
            self.has_booted |= !is_of_this_boot;
            if let Some(first_cut) = self.first_cuts.get_mut(self.selected) {
                first_cut.skips_files = true;
            }
        }
    }

    /// Tells the sender what the copy has. It reads each file that the sender does not know.
    fn list(&mut self, wanted: u64, block_size: u64) -> Result<(), CopyError> {
        self.known.sort_unstable();
        let mut present = 0;
        let mut linked = BTreeSet::new();
        let mut takes_renames = true;
        if let Some(root) = self.staging().find(Path::new(""))? {
            walk(&root, &label(self.staging(), Path::new("")), |path, entry| {
                // Old data may have brought Btrfs subvolumes, and no rename leaves one.
                takes_renames &= entry.identity().0 == root.identity().0;
                // The sender writes to a file through one name, and makes the further ones again.
                if entry.has_other_names() && !linked.insert(entry.identity()) {
                    return self.channel.send(&Reply::Has(path.into(), Shape::Other, 0), &[]);
                }
                present += count_bytes(entry);
                self.list_entry(path, entry, block_size)
            })?;
        }
        self.known = Vec::new();
        self.staging().check_room(wanted.saturating_sub(present))?;
        self.channel.queue(&flag_boot(encode_flags(takes_renames), self.has_booted), &[]);
        self.reply(&Reply::Done)
    }

    fn list_entry(&mut self, path: &Path, entry: &Entry, block_size: u64) -> Result<(), CopyError> {
        let label = label(self.staging(), path);
        let attributes = Attributes::read(entry).at(&label)?.digest(entry);
        if entry.metadata.is_file() {
            if self.known.binary_search(&digest_known(path, attributes)).is_ok() {
                return self.channel.send(&Reply::HasKnown(path.into()), &[]);
            }
            let mut hashes = Vec::new();
            let mut blocks = Blocks::open(entry, block_size).at(&label)?;
            while let Some((block, _)) = blocks.next_hashed().at(&label)? {
                hashes.push(block);
                if hashes.len() == HASHES_PER_MESSAGE {
                    self.channel.send_now(&Reply::Blocks(std::mem::take(&mut hashes)))?;
                }
            }
            self.channel.queue(&Reply::Blocks(hashes), &[]);
        }
        self.channel.send(&Reply::Has(path.into(), Shape::of(&entry.metadata), attributes), &[])
    }
}
