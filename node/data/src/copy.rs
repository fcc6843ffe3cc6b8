//! The side that holds the copy of a group of folders and files.
//!
//! Its folder has the files `state.json` and `parents.json`, the journal, the kept blocks and the history. Each root
//! has a staging folder on the file system of its final place. The staging folders, with the journal replayed, always
//! hold one whole cut.

mod age;
mod apply;
mod damage;
mod deletions;
mod finder;
mod journal;
mod kept;
mod ledger;
mod moved;
mod points;
mod receive;
mod rehearsal;
mod reservations;
mod room;
mod scrub;
mod tally;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use apply::Applier;
use deletions::{Deletions, Position};
use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_gossip::invariant::Invariant::WholeState;
use dunlin_gossip::model::{Receipt, VolumeName};
use journal::{JournalReader, JournalWriter, Record};
pub use kept::Urgency;
use kept::{KeptBlocks, Urgencies, delete_kept_blocks};
use ledger::Ledger;
pub use ledger::{CopiedRoot, Cut, Member};
use parking_lot::{Mutex, MutexGuard};
pub use points::PinnedPoint;
use receive::Receiver;
use reservations::Reservation;

use crate::error::{AtPath as _, CopyError};
use crate::history::PointKind;
use crate::parents::{Parents, ParentsByRoot};
use crate::staging::{self, DATA, Staging};
use crate::wire::{Channel, Command, Reply};

const STATE: &str = "state.json";
const JOURNAL: &str = "journal";
const PARENTS: &str = "parents.json";

/// The right to read or change the files of the last cut.
#[derive(Debug)]
struct Files {
    /// True if a crash or an error has left a part of `unapplied` applied.
    is_replay: bool,
    /// The staging folders to which the journal has been applied since their last sync.
    unsynced: BTreeSet<PathBuf>,
}

impl Files {
    /// Syncs those of these staging folders that need it. The disks of the others can sleep.
    fn sync(&mut self, stagings: &[PathBuf]) -> Result<(), CopyError> {
        for staging in stagings.iter().filter(|staging| self.unsynced.contains(*staging)) {
            Staging::open(staging)?.sync()?;
        }
        self.unsynced.clear();
        Ok(())
    }
}

/// The point that has to be saved before more of the journal is applied.
#[derive(Clone, Copy, Debug)]
enum DuePoint {
    BeforeDeletion(Position),
    /// That of the first [`Reservation`].
    Reserved,
}

/// The knowledge and the decisions of the agent that receives a stream.
pub trait StreamContext: Sync {
    /// The id of the boot in which the sender's host runs, if it has told that.
    fn home_boot(&self) -> Option<&str> {
        None
    }

    /// Deletes a point of the copy's history, if that can spare one.
    fn make_room(&self) {}

    /// Learns that a set-aside point has the good versions of damaged files.
    fn on_damage(&self) {}
}

impl StreamContext for () {}

/// The copy of one group, and its history. Only one may exist for a folder.
#[derive(Debug)]
pub struct GroupCopy {
    folder: PathBuf,
    /// This host's name, for its points.
    host: String,
    // The locks, in the order in which they are taken.
    stream: Mutex<()>,
    history: Mutex<()>,
    files: Mutex<Files>,
    deletions: Mutex<Deletions>,
    reservations: Mutex<VecDeque<Reservation>>,
    ledger: Mutex<Ledger>,
    /// The folders above the host paths of the last cut, as they were on its home.
    parents: Mutex<ParentsByRoot>,
    history_error: Mutex<Option<String>>,
    /// The work that the last complete scrub of the history has done.
    scrubbed: Mutex<Option<scrub::Scope>>,
    /// When an hourly point last lacked room, and the free bytes then. None once a point has gone.
    shortage: Mutex<Option<(std::time::Instant, u64)>>,
    /// The boot of the home from which the last cut is, if this process has received that.
    home_boot: Mutex<Option<String>>,
    tail_obstacle: Mutex<Option<String>>,
    freeze_cause: Mutex<Option<String>>,
    receipt: Mutex<Option<Receipt>>,
    /// The number of threads that wait in [`Self::take_files`].
    waiting: AtomicUsize,
    /// Each [`PinnedPoint`] holds a clone.
    pins: Arc<()>,
    urgencies: Urgencies,
}

fn read_parents(path: &Path) -> io::Result<ParentsByRoot> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(ParentsByRoot::new()),
        read => Ok(serde_json::from_slice(&read?)?),
    }
}

impl GroupCopy {
    /// Opens the copy in a folder, which need not exist yet.
    ///
    /// # Errors
    /// Its state or its journal cannot be read.
    pub fn open(folder: &Path, host: &str) -> Result<Self, CopyError> {
        let mut ledger: Ledger = match fs::read(folder.join(STATE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ledger::default(),
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).at(&folder.join(STATE))?,
        };
        let journal = folder.join(JOURNAL);
        match JournalReader::open(&journal, ledger.unapplied.end).and_then(|it| it.find_last_cut(ledger.epoch)) {
            Ok(Some((cut, end))) => {
                ledger.cut = Some(cut);
                ledger.unapplied.end = end;
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error).at(&journal),
            Ok(None) | Err(_) => {}
        }
        ledger.follow_renames();
        ledger.attach_lineages();
        if let Some(cut) = &mut ledger.cut
            && let Some(at) = age::read_confirmation(folder, cut)
        {
            cut.at = cut.at.max(at);
        }
        let parents = read_parents(&folder.join(PARENTS)).unwrap_or_else(|error| {
            tracing::warn!(?folder, %error, "cannot read the modes of the folders above a copy; new ones are private");
            ParentsByRoot::new()
        });
        Ok(Self {
            folder: folder.to_owned(),
            host: host.to_owned(),
            stream: Mutex::default(),
            history: Mutex::default(),
            files: Mutex::new(Files { is_replay: true, unsynced: BTreeSet::new() }),
            deletions: Mutex::new(Deletions::open(folder, &ledger)?),
            reservations: Mutex::default(),
            ledger: Mutex::new(ledger),
            parents: Mutex::new(parents),
            history_error: Mutex::default(),
            scrubbed: Mutex::default(),
            shortage: Mutex::default(),
            home_boot: Mutex::default(),
            tail_obstacle: Mutex::default(),
            receipt: Mutex::default(),
            freeze_cause: Mutex::default(),
            waiting: AtomicUsize::new(0),
            pins: Arc::default(),
            urgencies: Urgencies::default(),
        })
    }

    /// The last whole cut.
    #[must_use]
    pub fn cut(&self) -> Option<Cut> {
        self.ledger.lock().cut.clone()
    }

    /// Why the last stream has sent no writes between its cuts, if its group should get them.
    #[must_use]
    pub fn tail_obstacle(&self) -> Option<String> {
        self.tail_obstacle.lock().clone()
    }

    /// The containers that the last stream has lately frozen, with the reason.
    #[must_use]
    pub fn freeze_cause(&self) -> Option<String> {
        self.freeze_cause.lock().clone()
    }

    /// The roots of the last cut that have these names.
    ///
    /// # Errors
    /// It lacks one.
    pub fn find_members(&self, names: &[VolumeName]) -> Result<Vec<Member>, CopyError> {
        let members = self.cut().ok_or(CopyError::Incomplete)?.members;
        let find = |name: &VolumeName| {
            members.iter().find(|member| member.root.name == *name).cloned().ok_or(CopyError::Incomplete)
        };
        names.iter().map(find).collect()
    }

    /// The folders above a root of the last cut, as they were on its home.
    #[must_use]
    pub fn find_parents(&self, name: &VolumeName) -> Parents {
        self.parents.lock().get(name).cloned().unwrap_or_default()
    }

    /// True if it has staging folders, with or without a whole cut.
    #[must_use]
    pub fn has_copy(&self) -> bool {
        !self.ledger.lock().stagings.is_empty()
    }

    /// Takes the cuts of a [`Sender`](crate::Sender), or a point from a history, and deletes the copies of other
    /// roots. It first saves its last cut as `last_point`, if that is set. Calls `seal` with the final cut, if one
    /// comes. The sender learns of any error.
    ///
    /// # Errors
    /// The stream ends early, a file cannot be written, or `seal` fails.
    pub fn receive(
        &self,
        roots: &[CopiedRoot],
        last_point: Option<PointKind>,
        channel: Channel,
        seal: impl FnOnce(&Cut) -> Result<(), CopyError>,
    ) -> Result<(), CopyError> {
        self.receive_in(&(), roots, last_point, channel, seal)
    }

    /// Does the work of [`Self::receive`] for a copy whose history an agent looks after.
    ///
    /// # Errors
    /// The stream ends early, a file cannot be written, or `seal` fails.
    pub fn receive_in(
        &self,
        context: &dyn StreamContext,
        roots: &[CopiedRoot],
        last_point: Option<PointKind>,
        mut channel: Channel,
        seal: impl FnOnce(&Cut) -> Result<(), CopyError>,
    ) -> Result<(), CopyError> {
        // An earlier stream ends as soon as its thread notices that.
        let _stream = self.stream.lock();
        let result = std::thread::scope(|scope| {
            let mut kept = KeptBlocks::open(&self.folder, &self.urgencies)?;
            let end = self.ledger.lock().unapplied.end;
            kept.add_from_journal(end, Duration::MAX, &self.urgencies);
            self.drop_uncommitted()?;

            self.release_cuts(context)?;
            if let Some(kind) = last_point {
                self.save_replaced(kind, context)?;
                self.deletions.lock().forget()?;
            }
            Receiver::new(self, context, &mut channel, roots, kept, last_point.is_some())?.run(scope)?;
            seal(&self.settle()?)
        });
        let reply = result.as_ref().map_or_else(
            |error| Reply::Failed { why: error.to_string(), is_full: matches!(error, CopyError::NoRoom(_)) },
            |()| Reply::Done,
        );
        let told = channel.send_now(&reply);
        drop(channel);
        // The next stream takes the blocks of a broken one from the journal. A takeover should not wait for that.
        if !matches!(result, Err(CopyError::Stream(_))) {
            let _is_dropped_later = self.drop_uncommitted();
        }
        if matches!(result, Err(CopyError::NoRoom(_))) {
            let _is_deleted_later = delete_kept_blocks(&self.folder);
        }
        if matches!(result, Err(CopyError::Peer(_))) {
            // The home has lost the data, so no cut waits that would be worth more than this point.
            self.save_before_deletion()?;
        }
        result.and(told)
    }

    /// The time of the last writes that a stream has brought since this was opened.
    #[must_use]
    pub fn receipt(&self) -> Option<Receipt> {
        *self.receipt.lock()
    }

    /// Has streams stop keeping the blocks of unfinished cuts, so that a takeover does not wait for that.
    pub fn urge(&self) -> Urgency {
        self.urgencies.add()
    }

    /// Waits for the stream to end, and makes the last cut ready to be installed.
    ///
    /// # Errors
    /// There is no whole cut, or it cannot be written.
    pub fn seal(&self) -> Result<Cut, CopyError> {
        let _urgency = self.urge();
        let _stream = self.stream.lock();
        if let Err(error) = self.drop_uncommitted().and_then(|()| delete_kept_blocks(&self.folder)) {
            tracing::warn!(%error, "cannot delete the blocks of unfinished cuts");
        }
        if let Err(error) = self.save_before_deletion().or_else(|error| self.skip_point(error)) {
            // This copy may be the only one left, so a broken history must not keep it from use.
            tracing::warn!(folder = ?self.folder, %error, "applies cuts without the point from before them");
            self.deletions.lock().forget()?;
        }
        self.settle()
    }

    /// Runs `install`, which renames a root of the copy, while no point is being saved from that.
    pub fn hold_files<T>(&self, install: impl FnOnce() -> T) -> T {
        let _files = self.take_files();
        install()
    }

    /// Forgets the last cut, and the staging folders that are gone.
    ///
    /// # Errors
    /// The state cannot be written.
    pub fn end_cut(&self) -> Result<(), CopyError> {
        let _stream = self.stream.lock();
        let _files = self.take_files();
        let mut stagings = self.ledger.lock().stagings.clone();
        stagings.retain(|staging| staging.try_exists().unwrap_or(true));
        self.forget_cut(stagings)
    }

    /// Deletes the copy.
    ///
    /// # Errors
    /// A stream is using it, or a file cannot be written.
    pub fn clear(&self) -> Result<(), CopyError> {
        let _stream = self.stream.try_lock().ok_or(CopyError::Busy)?;
        let _files = self.take_files();
        let stagings = self.ledger.lock().stagings.clone();
        // The cut goes first, so that a crash leaves no half-deleted files that pass for a whole copy.
        self.forget_cut(stagings.clone())?;
        stagings.iter().try_for_each(|path| staging::discard(path))?;
        self.forget_cut(Vec::new())
    }

    /// Deletes the old data that [`Self::absorb`] has taken, if its disk is too full for a copy.
    ///
    /// # Errors
    /// A stream is using the copy, or a file cannot be deleted.
    pub fn clear_base_if_full(&self) -> Result<(), CopyError> {
        let Ledger { stagings, cut, .. } = self.ledger.lock().clone();
        let room = stagings.iter().try_for_each(|staging| Staging::open(staging)?.check_room(0));
        if cut.is_none() && matches!(room, Err(CopyError::NoRoom(_))) { self.clear() } else { Ok(()) }
    }

    /// Renames old data into a staging folder, so that the next stream need not send all of it again. No cut may
    /// have that folder, and the journal must be empty.
    ///
    /// # Errors
    /// A stream is using the copy, or the data cannot be renamed.
    pub fn absorb(&self, data: &Path, staging: &Path) -> Result<(), CopyError> {
        let _stream = self.stream.try_lock().ok_or(CopyError::Busy)?;
        let _files = self.take_files();
        let mut ledger = self.ledger.lock().clone();
        if ledger.cut.iter().flat_map(|cut| &cut.members).any(|member| member.root.staging == staging) {
            return Err(CopyError::Occupied(staging.to_owned()));
        }
        if !ledger.stagings.iter().any(|other| other == staging) {
            ledger.stagings.push(staging.to_owned());
        }
        self.replace_ledger(ledger)?;
        staging::discard(staging)?;
        let folder = Staging::open(staging)?;
        tracing::info!(from = ?data, to = ?staging, "takes old data out of its place; a point or the copy has had it");
        fs::rename(data, staging.join(DATA)).at(data)?;
        folder.sync()
    }

    /// Locks the files. An hourly point that is being saved gives way, so that a promotion need not wait for it.
    fn take_files(&self) -> MutexGuard<'_, Files> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let files = self.files.lock();
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        files
    }

    /// Puts the last cut on the disk, with its marks.
    fn settle(&self) -> Result<Cut, CopyError> {
        self.save_before_deletion()?;
        let mut files = self.take_files();
        let cut = self.cut().ok_or(CopyError::Incomplete)?;
        cut.check_present()?;
        self.empty_journal(&mut files)?;
        for member in cut.members.iter().filter(|member| member.root.is_marked) {
            // Data without a standby may move to a file system that takes no marks.
            if let Err(error) = member.mark(cut.number)
                && member.root.is_protected
            {
                return Err(error);
            }
        }
        Ok(cut)
    }

    /// Makes the copy ready for a stream of these roots, and returns the empty journal.
    fn prepare(&self, roots: &[CopiedRoot]) -> Result<JournalWriter, CopyError> {
        let mut files = self.take_files();
        let before = self.ledger.lock().stagings.clone();
        if self.cut().is_some_and(|cut| cut.check_present().is_err()) {
            self.forget_cut(before.clone())?;
        }
        self.empty_journal(&mut files)?;
        let wanted: Vec<PathBuf> = roots.iter().map(|root| root.staging.clone()).collect();
        let unwanted: Vec<PathBuf> = before.into_iter().filter(|staging| !wanted.contains(staging)).collect();
        self.rename_stagings(&unwanted, &wanted)?;
        let mut ledger = self.ledger.lock().clone();
        if let Some(cut) = &mut ledger.cut {
            cut.members.retain(|member| wanted.contains(&member.root.staging));
        }
        ledger.cut.take_if(|cut| cut.members.is_empty());
        ledger.begin_stream(roots);
        // The state names each staging folder for as long as it may exist.
        self.replace_ledger(Ledger { stagings: [&wanted[..], &unwanted].concat(), ..ledger.clone() })?;
        unwanted.iter().try_for_each(|staging| staging::discard(staging))?;
        let journal = JournalWriter::create(&self.folder.join(JOURNAL), ledger.epoch)?;
        self.replace_ledger(Ledger { stagings: wanted, ..ledger })?;
        Ok(journal)
    }

    /// Takes staging folders to their new parents, as those that version 0.3.0 made beside the data. The journal must
    /// be empty. A copy on another file system is sent again, because it could not be installed.
    fn rename_stagings(&self, old: &[PathBuf], new: &[PathBuf]) -> Result<(), CopyError> {
        use io::ErrorKind::{CrossesDevices, DirectoryNotEmpty, NotFound};

        for from in old {
            let Some(to) = new.iter().find(|to| to.file_name() == from.file_name()) else { continue };
            let mut ledger = self.ledger.lock().clone();
            ledger.stagings.retain(|other| other != to);
            ledger.stagings.push(to.clone());
            self.replace_ledger(ledger)?;

            let empty = Staging::open(to)?;
            tracing::info!(?from, ?to, "renames a copy");
            if let Err(error) = fs::rename(from, to)
                && !matches!(error.kind(), NotFound | CrossesDevices | DirectoryNotEmpty)
            {
                return Err(error).at(from);
            }
            self.ledger.lock().follow_renames();
            empty.sync()?;
        }
        Ok(())
    }

    /// Applies the cuts that wait in the journal. It stops at a cut that has to become a point first.
    fn catch_up(&self, files: &mut Files) -> Result<Option<DuePoint>, CopyError> {
        let mut deletions = self.deletions.lock();
        let ledger = self.ledger.lock().clone();
        let reserved = self.reservations.lock().front().and_then(|first| first.shorten(&ledger));
        let reachable = reserved.as_ref().unwrap_or(&ledger);
        let mut end = reachable.unapplied.end;
        let mut unsaved = reserved.is_some().then_some(DuePoint::Reserved);
        match deletions.find_unsaved() {
            Some(before) if reserved.is_none() || before.offset <= end => {
                end = before.offset;
                unsaved = Some(DuePoint::BeforeDeletion(before));
            }
            Some(_) => {}
            None => deletions.on_applied(reachable),
        }
        drop(deletions);

        if ledger.unapplied.is_empty() {
            files.is_replay = false;
            return Ok(unsaved);
        }
        ledger.cut.iter().try_for_each(Cut::check_present)?;
        let stagings: Vec<Staging> = ledger.stagings.iter().map(|it| Staging::open(it)).collect::<Result<_, _>>()?;
        let path = self.folder.join(JOURNAL);
        let mut journal = JournalReader::open(&path, ledger.unapplied.start).at(&path)?;
        let mut applier = Applier::new(std::mem::replace(&mut files.is_replay, true));
        let mut selected = None;
        let mut payload = Vec::new();
        while journal.offset < end {
            let record = journal.next(&mut payload).map_err(io::Error::other).at(&path)?;
            match record {
                Record::Change(Command::Select(root)) => {
                    selected = stagings.get(root as usize);
                    files.unsynced.extend(ledger.stagings.get(root as usize).cloned());
                }
                Record::Change(change) => applier.apply(selected.ok_or(CopyError::Protocol)?, change, &payload)?,
                Record::Barrier => {
                    files.sync(&ledger.stagings)?;
                    self.write_state(&Ledger { unapplied: journal.offset..ledger.unapplied.end, ..ledger.clone() })?;
                    self.ledger.lock().unapplied.start = journal.offset;
                }
                Record::Commit(_) => self.ledger.lock().unapplied.start = journal.offset,
            }
        }
        files.is_replay = false;
        Ok(unsaved)
    }

    /// Puts the last cut on the disk, and starts the journal again. Only the stream's thread may call it.
    fn empty_journal(&self, files: &mut Files) -> Result<JournalWriter, CopyError> {
        self.drop_uncommitted()?;
        if self.catch_up(files)?.is_some() {
            return Err(CopyError::Busy);
        }
        let ledger = self.ledger.lock().clone();
        WholeState.check(ledger.unapplied.is_empty(), "the files have each cut of a journal that is emptied")?;
        files.sync(&ledger.stagings)?;
        let epoch = ledger.epoch + 1;
        self.replace_ledger(Ledger { epoch, unapplied: 0..0, ..ledger })?;
        self.deletions.lock().on_applied(&self.ledger.lock());
        JournalWriter::create(&self.folder.join(JOURNAL), epoch)
    }

    /// Frees the room of changes that have not become a cut. The caller must hold the lock `stream`.
    fn drop_uncommitted(&self) -> Result<(), CopyError> {
        let path = self.folder.join(JOURNAL);
        let end = self.ledger.lock().unapplied.end;
        if fs::metadata(&path).is_ok_and(|journal| journal.len() > end) {
            fs::File::options().write(true).open(&path).and_then(|journal| journal.set_len(end)).at(&path)?;
        }
        Ok(())
    }

    fn forget_cut(&self, stagings: Vec<PathBuf>) -> Result<(), CopyError> {
        let epoch = self.ledger.lock().epoch + 1;
        self.replace_ledger(Ledger { stagings, epoch, ..Ledger::default() })?;
        self.reservations.lock().clear();
        self.deletions.lock().forget()?;
        delete_kept_blocks(&self.folder)?;
        ignore_missing(fs::remove_file(self.folder.join(JOURNAL))).at(&self.folder)
    }

    fn replace_ledger(&self, ledger: Ledger) -> Result<(), CopyError> {
        self.write_state(&ledger)?;
        *self.ledger.lock() = ledger;
        Ok(())
    }

    fn list_parents(&self) -> ParentsByRoot {
        self.parents.lock().clone()
    }

    /// Only the stream's thread may call it.
    fn replace_parents(&self, parents: &ParentsByRoot) -> Result<(), CopyError> {
        if *self.parents.lock() == *parents {
            return Ok(());
        }
        let path = self.folder.join(PARENTS);
        let bytes = serde_json::to_vec(parents).at(&path)?;
        AtomicFile::new(&path).private().write(&bytes, Durability::New).at(&path)?;
        self.parents.lock().clone_from(parents);
        Ok(())
    }

    fn write_state(&self, ledger: &Ledger) -> Result<(), CopyError> {
        self.create_folder()?;
        let path = self.folder.join(STATE);
        let bytes = serde_json::to_vec(ledger).at(&path)?;
        AtomicFile::new(&path).private().write(&bytes, Durability::New).at(&path)
    }

    fn create_folder(&self) -> Result<(), CopyError> {
        if self.folder.is_dir() {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.folder).at(&self.folder)?;
        fs::File::open(&self.folder).and_then(|folder| Ok(rustix::fs::syncfs(folder)?)).at(&self.folder)
    }
}
