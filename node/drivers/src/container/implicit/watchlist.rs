//! The unnamed volumes and copies of shipped files that have no home yet, and the check for writes to them.
//!
//! It also has the host's own files that containers mount for writing ([`super::originals`]).
//!
//! Each entry is a file in `DATA/watched`, and is on disk before its container starts. All functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dunlin_atomic_file::ignore_missing;
use dunlin_core::contract::{DataOrigin, WrittenData};
use dunlin_core::view::journals::{JOURNAL_ENDINGS, find_database, find_partner, is_journal_of};
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::limits::MAX_SPEC;
use dunlin_gossip::model::{AllocId, VolumeName};
use dunlin_gossip::time::Wall;
use dunlin_host::clock;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::copies;
use super::originals::Writers;
use crate::container::shipments::lock_writes;
use crate::files::{AllocDirs, make_private};
use crate::keeper::record;
use crate::paths::read_at_most;

/// The [`fingerprint`] of a folder without files.
pub(super) const EMPTY: u64 = 0;
/// The ending of an original's entry. Version 0.5.0 must not read that, because it would delete the unwritten file.
const ORIGINAL: &str = "original";
/// A volume with more entries counts as written, because checking it would take too long.
const MAX_ENTRIES: usize = 500_000;
/// The pause between two checks of an entry, as a multiple of the time that a check takes.
const REST_FACTOR: u32 = 200;
/// Reports that the core leaves unanswered are repeated at growing intervals, up to this one.
const MAX_REPEAT: Duration = Duration::from_secs(60);

/// A watched volume or copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    /// The volume's name, or the copy's path.
    pub(super) volume: VolumeName,
    /// The mount that it was created for. `None` if its content may be lost.
    pub(super) origin: Option<DataOrigin>,
    /// The allocation that mounted it last for writing.
    pub(super) alloc: Option<AllocId>,
    /// Where its content is. `None` if this agent cannot read that; it then counts as written.
    pub(super) path: Option<PathBuf>,
    /// The fingerprints with which it counts as unwritten.
    pub(super) unwritten: Vec<u64>,
    /// As in [`WrittenData::since`].
    pub(super) since: Option<Wall>,
    /// Set for a host's own file. It identifies the inode that has the `unwritten` content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) original: Option<u64>,
}

/// Whether a container has written to a volume or copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Content {
    /// It is as dunlin or the engine made it, or it is gone.
    Unwritten,
    Written,
    /// It cannot be read right now.
    Unknown,
}

impl Entry {
    pub(super) fn check(&self) -> Content {
        let Some(path) = &self.path else { return Content::Written };
        let is_journal = matches!(&self.origin, Some(DataOrigin::Owner(owner)) if find_database(owner).is_some());
        match if is_journal { measure_journals(path) } else { fingerprint(path) } {
            Ok(Some(found)) if self.unwritten.contains(&found) => Content::Unwritten,
            Ok(_) => Content::Written,
            Err(error) if error.kind() == ErrorKind::NotFound => Content::Unwritten,
            // A container can lock out an agent that is not root.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Content::Written,
            Err(_) => Content::Unknown,
        }
    }
}

#[derive(Debug)]
struct Watched {
    entry: Entry,
    /// When it was first found written.
    written_at: Option<Instant>,
    next_check: Instant,
}

impl Watched {
    fn new(entry: Entry) -> Self {
        Self { entry, written_at: None, next_check: Instant::now() }
    }
}

type Entries = BTreeMap<VolumeName, Watched>;

/// The watched volumes and copies of one node.
#[derive(Debug)]
pub(crate) struct Watchlist {
    pub(super) dirs: AllocDirs,
    /// `None` until the entries have been read from disk.
    entries: Mutex<Option<Entries>>,
    /// The writers of the entries that are originals.
    writers: Mutex<BTreeMap<VolumeName, Writers>>,
}

impl Watchlist {
    pub(super) const fn new(dirs: AllocDirs) -> Self {
        Self { dirs, entries: Mutex::new(None), writers: Mutex::new(BTreeMap::new()) }
    }

    fn with_entries<T>(&self, work: impl FnOnce(&mut Entries) -> io::Result<T>) -> io::Result<T> {
        let mut entries = self.entries.lock();
        match &mut *entries {
            Some(entries) => work(entries),
            unread @ None => work(unread.insert(self.load()?)),
        }
    }

    fn load(&self) -> io::Result<Entries> {
        let mut entries = copies::find_earlier_copies(&self.dirs);
        let files = match fs::read_dir(self.dirs.watched()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            files => files?.collect::<io::Result<_>>()?,
        };
        let is_entry = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "json" || ending == ORIGINAL);
        for path in files.iter().map(fs::DirEntry::path).filter(is_entry) {
            match serde_json::from_slice(&fs::read(&path)?) {
                Ok(entry) => entries.push(note_unseen_write(entry)),
                Err(error) => tracing::warn!(path = %path.display(), %error, "skipping an unreadable file"),
            }
        }
        Ok(entries.into_iter().map(|entry| (entry.volume.clone(), Watched::new(entry))).collect())
    }

    /// Adds or replaces an entry.
    pub(super) fn save(&self, entry: Entry) -> io::Result<()> {
        self.with_entries(|entries| {
            let folder = self.dirs.watched();
            make_private(&folder)?;
            record::write(&folder, &file_name(&entry), &entry)?;
            fs::File::open(folder)?.sync_all()?;
            entries.insert(entry.volume.clone(), Watched::new(entry));
            Ok(())
        })
    }

    /// Watches a host's own file that an allocation is about to mount for writing.
    pub(super) fn watch_original(&self, path: &Path, origin: DataOrigin, alloc: AllocId) -> io::Result<()> {
        let volume = VolumeName(path.display().to_string());
        let mut writers = self.writers.lock();
        let path = Some(path.to_owned());
        let new = Entry { volume, origin: None, alloc: None, path, unwritten: Vec::new(), since: None, original: None };
        let mut entry = self.find(&new.volume)?.unwrap_or(new);
        writers.entry(entry.volume.clone()).or_default().check(&mut entry);
        self.save(Entry { origin: Some(origin), alloc: Some(alloc), original: entry.original.or(Some(0)), ..entry })
    }

    fn find(&self, volume: &VolumeName) -> io::Result<Option<Entry>> {
        self.with_entries(|entries| Ok(entries.get(volume).map(|watched| watched.entry.clone())))
    }

    /// Checks whether a container has written to a volume or file. An edit that comes from a host does not count.
    fn check(&self, entry: &Entry) -> io::Result<Content> {
        if entry.original.is_some() {
            let mut writers = self.writers.lock();
            let Some(known) = self.find(&entry.volume)? else { return Ok(Content::Unknown) };
            let mut checked = known.clone();
            let content = writers.entry(known.volume).or_default().check(&mut checked);
            if checked.unwritten != known.unwritten || checked.original != known.original {
                self.save(Entry { since: None, ..checked })?;
            }
            return Ok(content);
        }
        match entry.check() {
            // An edit of the original may be on its way into the copy.
            Content::Written if entry.volume.is_folder() => {
                let _lock = lock_writes();
                Ok(self.find(&entry.volume)?.map_or(Content::Unknown, |entry| entry.check()))
            }
            content => Ok(content),
        }
    }

    pub(super) fn remove(&self, volume: &VolumeName) -> io::Result<()> {
        let mut writers = self.writers.lock();
        writers.remove(volume);
        self.with_entries(|entries| {
            let Some(Watched { entry, .. }) = entries.remove(volume) else { return Ok(()) };
            if volume.is_folder() && entry.original.is_none() {
                copies::forget_earlier_copy(volume.0.as_ref())?;
            }
            ignore_missing(fs::remove_file(self.dirs.watched().join(file_name(&entry))))
        })
    }

    pub(super) fn is_empty(&self) -> io::Result<bool> {
        self.with_entries(|entries| Ok(entries.is_empty()))
    }

    /// False if the list is known to be empty. This function does not block.
    pub(super) fn may_have_work(&self) -> bool {
        !self.entries.try_lock().is_some_and(|entries| entries.as_ref().is_some_and(BTreeMap::is_empty))
    }

    pub(super) fn select(&self, is_selected: impl Fn(&Entry) -> bool) -> io::Result<Vec<Entry>> {
        self.select_watched(|watched| is_selected(&watched.entry))
    }

    fn select_watched(&self, is_selected: impl Fn(&Watched) -> bool) -> io::Result<Vec<Entry>> {
        self.with_entries(|entries| {
            Ok(entries.values().filter(|watched| is_selected(watched)).map(|watched| watched.entry.clone()).collect())
        })
    }

    /// Checks the entries whose turn has come, and returns the written ones.
    pub(super) fn report_due(&self) -> io::Result<Vec<WrittenData>> {
        let now = Instant::now();
        self.report(self.select_watched(|watched| watched.next_check <= now)?)
    }

    /// Checks the entries that an allocation may have written to, and returns the written ones.
    pub(super) fn report_after_exit(&self, alloc: AllocId) -> io::Result<Vec<WrittenData>> {
        self.report(self.select(|entry| entry.alloc == Some(alloc) || entry.volume.is_folder())?)
    }

    fn report(&self, entries: Vec<Entry>) -> io::Result<Vec<WrittenData>> {
        let mut reports = Vec::new();
        for entry in entries {
            let Some(origin) = entry.origin.clone() else { continue };
            let began = Instant::now();
            let is_written = self.check(&entry).is_ok_and(|content| content == Content::Written);
            let now = Instant::now();
            let is_watched = self.with_entries(|entries| {
                let Some(watched) = entries.get_mut(&entry.volume) else { return Ok(false) };
                let mut pause = (now - began) * REST_FACTOR;
                if is_written {
                    pause = pause.max((now - *watched.written_at.get_or_insert(now)).min(MAX_REPEAT));
                }
                watched.next_check = now + pause;
                Ok(true)
            })?;
            if is_written && is_watched {
                reports.extend(self.report_partner(&origin, &entry)?);
                reports.push(WrittenData { volume: entry.volume, origin, alloc: entry.alloc, since: entry.since });
            }
        }
        Ok(reports)
    }

    /// Counts the journal of a written database as written too, and the database of a written journal. Each is useless
    /// without the other.
    fn report_partner(&self, origin: &DataOrigin, written: &Entry) -> io::Result<Option<WrittenData>> {
        let DataOrigin::Owner(owner) = origin else { return Ok(None) };
        let Some(origin) = find_partner(owner).map(DataOrigin::Owner) else { return Ok(None) };
        let is_partner = |entry: &Entry| {
            let is_pair =
                is_journal_of(&entry.volume, &written.volume) || is_journal_of(&written.volume, &entry.volume);
            is_pair && entry.origin.as_ref() == Some(&origin)
        };
        let Some(partner) = self.select(is_partner)?.pop() else { return Ok(None) };
        if partner.original.is_none() && !partner.unwritten.is_empty() {
            self.save(Entry { unwritten: Vec::new(), ..partner.clone() })?;
        }
        Ok(Some(WrittenData { volume: partner.volume, origin, alloc: partner.alloc, since: written.since }))
    }

    /// The volumes and copies that are not mounted and hold no data. `mounted` has the last components of names.
    pub(super) fn find_unneeded(&self, mounted: &BTreeSet<String>) -> io::Result<Vec<VolumeName>> {
        let is_mounted = |path: &Path| path.file_name().is_some_and(|name| mounted.contains(&*name.to_string_lossy()));
        let mut unused = self.select(|entry| !is_mounted(entry.volume.0.as_ref()))?;
        // A host's own file may be a link, which the engine may report by the name of its target.
        unused
            .retain(|it| it.original.is_none() || !fs::canonicalize(&it.volume.0).is_ok_and(|path| is_mounted(&path)));
        let unused = unused.into_iter();
        let is_unwritten = |entry: &Entry| self.check(entry).is_ok_and(|content| content == Content::Unwritten);
        let unneeded = unused.filter(|entry| entry.origin.is_none() || is_unwritten(entry));
        Ok(unneeded.map(|entry| entry.volume).collect())
    }
}

/// Marks an entry that is already written when the agent starts.
fn note_unseen_write(entry: Entry) -> Entry {
    let is_unseen = entry.since.is_none() && entry.origin.is_some() && entry.check() == Content::Written;
    if is_unseen { Entry { since: Some(clock::wall()), ..entry } } else { entry }
}

fn file_name(entry: &Entry) -> String {
    let ending = if entry.original.is_some() { ORIGINAL } else { "json" };
    format!("{:016x}.{ending}", hash64(entry.volume.0.as_bytes()))
}

/// A hash that changes with every write: of a file's content, or of the names and change times of a folder's files and
/// links. Empty folders, sockets and pipes do not count. `None` if the file or folder is too large.
pub(crate) fn fingerprint(root: &Path) -> io::Result<Option<u64>> {
    if fs::metadata(root)?.is_file() {
        return Ok(read_at_most(root, MAX_SPEC)?.map(|bytes| hash64(&bytes)));
    }
    let mut sum = EMPTY;
    let is_complete = walk_files(root, |path, metadata| {
        let facts = [metadata.len(), metadata.ctime().cast_unsigned(), metadata.ctime_nsec().cast_unsigned()];
        // A sum does not depend on the order of the entries.
        sum = sum.wrapping_add(facts.into_iter().fold(hash64(path.as_os_str().as_bytes()), mix));
    })?;
    Ok(is_complete.then_some(sum))
}

/// The bytes of the journals in a folder, in place of its [`fingerprint`]. A mere reader leaves them empty.
fn measure_journals(root: &Path) -> io::Result<Option<u64>> {
    let mut bytes = EMPTY;
    let is_complete = walk_files(root, |path, metadata| {
        if JOURNAL_ENDINGS.iter().any(|ending| path.as_os_str().as_bytes().ends_with(ending.as_bytes())) {
            bytes += metadata.len();
        }
    })?;
    Ok(is_complete.then_some(bytes))
}

/// Visits the files and links below a folder. Returns false if it gave up because there are too many.
pub(super) fn walk_files(root: &Path, mut visit: impl FnMut(&Path, &fs::Metadata)) -> io::Result<bool> {
    // An entry that vanishes during the walk proves nothing. It must not look like a missing volume.
    let unless_vanished = |error: io::Error| match error.kind() {
        ErrorKind::NotFound => io::Error::other(error),
        _ => error,
    };
    let mut count = 0;
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).map_err(unless_vanished)? {
            let entry = entry.map_err(unless_vanished)?;
            let metadata = entry.metadata().map_err(unless_vanished)?;
            if metadata.is_dir() {
                folders.push(entry.path());
            } else if metadata.is_file() || metadata.is_symlink() {
                visit(&entry.path(), &metadata);
            }
            count += 1;
            if count > MAX_ENTRIES {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn folder_counts_as_written_after_a_file_is_added_changed_or_removed() {
        let changes: [fn(&Path) -> io::Result<()>; 3] = [
            |root| fs::write(root.join("sub/new"), ""),
            |root| fs::write(root.join("sub/old"), "longer"),
            |root| fs::remove_file(root.join("sub/old")),
        ];
        for change in changes {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("sub")).unwrap();
            fs::write(root.path().join("sub/old"), "image").unwrap();
            let before = fingerprint(root.path()).unwrap();
            change(root.path()).unwrap();
            assert_ne!(fingerprint(root.path()).unwrap(), before);
        }
    }

    #[test]
    fn empty_folders_and_sockets_are_no_writes() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("temp")).unwrap();
        let _socket = UnixListener::bind(root.path().join("temp/socket")).unwrap();
        assert_eq!(fingerprint(root.path()).unwrap(), Some(EMPTY));
    }

    #[test]
    fn volume_that_the_agent_cannot_read_counts_as_written() {
        let entry = Entry {
            volume: VolumeName("v".into()),
            origin: None,
            alloc: None,
            path: None,
            unwritten: vec![],
            since: None,
            original: None,
        };
        assert_eq!(entry.check(), Content::Written);
    }
}
