//! Compares the entries of one root with their copies, and sends what differs.
//!
//! Hints only say where to look. An entry is skipped only if its stamp proves that it has not changed since it was
//! read.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dunlin_gossip::hash::hash64;
use dunlin_gossip::wire::codec;

use dunlin_gossip::model::Lineage;

use super::Original;
use super::clones::Cloner;
use super::content::{FileState, Followed};
use super::donors::Keys;
use super::index::{Copied, Index, Inode, inode_of};
use super::resume::Waits;
use super::round::{Pace, Round};
use super::watcher::Hint;
use crate::attributes::Attributes;
use crate::error::{AtPath as _, CopyError};
use crate::file_system::FileSystem;
use crate::staging::CopyId;
use crate::tree::{Entry, Identity, MAX_SHORT_PATH, check_length, rebase, remove_below, rename_below, stamp_of};
use crate::wire::{Command, Kind, Shape};
use crate::write_events::wait_for_lock;

/// A long round waits for the locks of its entries once it has visited this many, so that their paths need no memory.
const MAX_VISITED: usize = 4_096;

/// Without write events, each round looks at a root's files with several names, unless it has more than this.
const MAX_POLLED_LINKS: usize = 1_024;

/// The names of a file that has several. The receiver writes only to the first name.
#[derive(Debug)]
struct Names {
    first: PathBuf,
    further: BTreeSet<PathBuf>,
}

/// A link, a pipe or a device.
pub(super) struct Special {
    kind: Kind,
    attributes: Attributes,
    /// A digest of all that the entry's copy has. A time would miss a second change within one tick of the clock.
    pub(super) stamp: u64,
}

impl Special {
    pub(super) fn read(entry: &Entry) -> io::Result<Self> {
        let metadata = &entry.metadata;
        let kind = match metadata.is_symlink() {
            true => Kind::Link { target: entry.read_link()? },
            false => Kind::PipeOrDevice { mode: metadata.mode(), device: metadata.rdev() },
        };
        let attributes = Attributes::read(entry)?;
        let stamp = hash64(&codec::encode(&(&kind, attributes.digest(entry), entry.identity())));
        Ok(Self { kind, attributes, stamp })
    }
}

/// A folder or file, and the state of its copy.
#[derive(Debug)]
pub(super) struct Source {
    /// The index of this root among the group's roots.
    pub(super) number: usize,
    pub(super) path: PathBuf,
    /// The lineage of the cuts, if this root gets their marks.
    pub(super) lineage: Option<Lineage>,
    /// The number of the mark that this stream last wrote, or else found at its start.
    pub(super) mark_number: Option<u64>,
    /// The file that takes the marks of the cuts which find this root unchanged.
    pub(super) owed_mark: Option<PathBuf>,
    /// The number of the last mark in the file `owed_mark`.
    pub(super) owed_number: Option<u64>,
    /// Identifies the root, if it is a folder.
    pub(super) id: Option<CopyId>,
    pub(super) file_system: FileSystem,
    /// The devices of this root's files, if `/proc/PID/maps` may name others.
    pub(super) devices: BTreeSet<u64>,
    pub(super) index: Index,
    /// The entries that are still to be looked at.
    pub(super) hints: BTreeMap<PathBuf, Hint>,
    /// The folders that are gone, and the hints below them. They are removed last, because they may have a new name.
    vanished: BTreeMap<PathBuf, Hint>,
    /// The files that wait until their [donors](super::donors) are chosen.
    pub(super) awaiting_donor: BTreeMap<PathBuf, Keys>,
    /// The entries that rounds have looked at, and for whose locks the sender has yet to wait.
    pub(super) visited: BTreeSet<PathBuf>,
    /// False if the copy spans Btrfs subvolumes, because a rename cannot cross their borders.
    pub(super) takes_renames: bool,
    /// The most bytes of a path that the receiver can apply.
    pub(super) max_path: usize,
    /// The large files whose writes are known by range.
    pub(super) followed: BTreeMap<PathBuf, Followed>,
    pub(super) cloner: Cloner,
    /// The files that a round has not read, because the last round of the cut will clone them.
    pub(super) deferred: BTreeSet<PathBuf>,
    /// The files that the last round has cloned.
    pub(super) clones: BTreeMap<PathBuf, FileState>,
    /// The large file that the last round was reading when it had to end.
    pub(super) unfinished: Option<PathBuf>,
    /// The entries that a check has found changed, each with a block that differs. A hint must explain each change.
    pub(super) suspects: BTreeMap<PathBuf, Option<u32>>,
    /// The files in which the [sweep](super::sweep) has found a change without an event, until their stamps settle.
    pub(super) unannounced: BTreeSet<PathBuf>,
    /// The files with several names, for which the index has not been searched yet.
    newly_linked: BTreeSet<Inode>,
    names: BTreeMap<Identity, Names>,
    /// The file of each name in `names`.
    linked: BTreeMap<PathBuf, Identity>,
    /// The further names of files that wait for the end of the cut.
    unsent_links: BTreeMap<PathBuf, Identity>,
    /// The attributes of folders that wait for the end of the cut, with their digests.
    unsent_folders: BTreeMap<PathBuf, (Attributes, u64)>,
}

impl Source {
    pub(super) fn new(number: usize, original: Original, root: &Entry, file_system: FileSystem) -> Self {
        let Original { path, lineage, owed_mark } = original;
        Self {
            number,
            cloner: Cloner::new(&path),
            path,
            lineage,
            mark_number: None,
            owed_mark,
            owed_number: None,
            id: root.metadata.is_dir().then(|| CopyId::of(&root.metadata)),
            file_system,
            devices: BTreeSet::new(),
            index: Index::default(),
            hints: [(PathBuf::new(), Hint::Tree)].into(),
            vanished: BTreeMap::new(),
            awaiting_donor: BTreeMap::new(),
            visited: BTreeSet::new(),
            takes_renames: false,
            max_path: MAX_SHORT_PATH,
            followed: BTreeMap::new(),
            deferred: BTreeSet::new(),
            clones: BTreeMap::new(),
            unfinished: None,
            suspects: BTreeMap::new(),
            unannounced: BTreeSet::new(),
            newly_linked: BTreeSet::new(),
            names: BTreeMap::new(),
            linked: BTreeMap::new(),
            unsent_links: BTreeMap::new(),
            unsent_folders: BTreeMap::new(),
        }
    }

    /// Opens the root. A folder must still be the one that the standby has agreed to. A file need not be,
    /// because editors replace files.
    pub(super) fn open(&self) -> Result<Entry, CopyError> {
        let root = Entry::open_root(&self.path).at(&self.path)?;
        let id = root.metadata.is_dir().then(|| CopyId::of(&root.metadata));
        if id == self.id { Ok(root) } else { Err(CopyError::Replaced(self.path.clone())) }
    }

    pub(super) fn add_hint(&mut self, path: PathBuf, hint: Hint) {
        let known = self.hints.entry(path).or_insert(hint);
        *known = hint.max(*known);
    }

    /// Has the next round compare the stamps of the files with several names. Fanotify misses a write through a name
    /// outside the roots.
    pub(super) fn hint_linked_files(&mut self) {
        if self.names.len() <= MAX_POLLED_LINKS {
            for path in self.names.values().map(|names| names.first.clone()).collect::<Vec<_>>() {
                self.add_hint(path, Hint::Touched);
            }
        }
    }

    /// Has the next round compare the stamps of the files that have lately changed without an event.
    pub(super) fn hint_unannounced_files(&mut self) {
        for path in self.unannounced.clone() {
            self.add_hint(path, Hint::Touched);
        }
    }

    /// True if entries are still to be looked at.
    pub(super) fn has_work(&self) -> bool {
        self.has_hints() || !self.awaiting_donor.is_empty()
    }

    /// True if entries can be looked at without waiting for another root.
    pub(super) fn has_hints(&self) -> bool {
        !self.hints.is_empty() || !self.vanished.is_empty()
    }

    pub(super) fn has_unsent_links(&self) -> bool {
        !self.unsent_links.is_empty()
    }

    /// True if changes wait for the end of the cut.
    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent_links.is_empty() || !self.unsent_folders.is_empty()
    }

    /// True if a call that is still in progress may explain a check's finding, or may change a followed file.
    pub(super) fn has_doubts(&self) -> bool {
        !self.suspects.is_empty() || self.followed.values().any(Followed::is_in_doubt)
    }

    pub(super) fn recall_deferred(&mut self) {
        for path in std::mem::take(&mut self.deferred) {
            self.add_hint(path, Hint::Written);
        }
    }

    /// Waits for a call that is changing an entry.
    pub(super) fn wait_for_lock(&self, entry: &Entry) -> io::Result<()> {
        if entry.metadata.is_file() && self.file_system.stamps_after_writing() { Ok(()) } else { wait_for_lock(entry) }
    }

    /// The visited entries and the folders above them. A folder comes after its entries, because a rename in the folder
    /// can mislead the search for the entries.
    pub(super) fn list_visited(&self) -> Vec<PathBuf> {
        let paths: BTreeSet<&Path> = self.visited.iter().flat_map(|path| path.ancestors()).collect();
        paths.into_iter().rev().map(Path::to_owned).collect()
    }

    /// Waits for the calls that were changing the visited entries. Each sends an event before it releases its lock.
    pub(super) fn wait_for_visited(&mut self, root: &Entry) -> Result<(), CopyError> {
        for path in self.list_visited() {
            if let Some(entry) = root.find(&path, &self.path)? {
                self.wait_for_lock(&entry).at(&self.path.join(path))?;
            }
        }
        self.visited.clear();
        Ok(())
    }

    /// Looks at the entries that have hints, until the round's budget is spent.
    pub(super) fn follow_hints(&mut self, round: &mut Round<'_>, root: &Entry) -> Result<(), CopyError> {
        while !round.is_spent()
            && let Some((path, hint)) = self.hints.pop_first()
        {
            if round.pace == Pace::Free && self.visited.len() > MAX_VISITED {
                self.wait_for_visited(root)?;
            }
            if !round.pace.is_frozen() {
                self.visited.insert(path.clone());
            }
            if hint == Hint::Replaced {
                remove_below(&mut self.followed, &path);
            }
            // The file's size must be read after its ranges.
            if let Some(followed) = self.followed.get_mut(&path) {
                followed.collect();
            }
            match (root.find(&path, &self.path)?, path.parent()) {
                (None, Some(parent)) if self.index.has_folder(&path) || root.find(parent, &self.path)?.is_none() => {
                    let known = self.vanished.entry(path).or_insert(hint);
                    *known = hint.max(*known);
                }
                (None, _) => self.remove(round, root, &path)?,
                (Some(_), Some(parent)) if !self.index.has_folder(parent) => self.add_hint(parent.into(), Hint::Tree),
                (Some(entry), _) if entry.metadata.is_dir() => self.visit_folder(round, root, &path, &entry, hint)?,
                (Some(entry), _) => self.visit_other(round, root, &path, &entry, hint)?,
            }
        }
        for (path, _) in self.index.find(&std::mem::take(&mut self.newly_linked)) {
            self.add_hint(path, Hint::Touched);
        }
        Ok(())
    }

    /// Removes the entries that no hint has found under another name, until the round's budget is spent.
    pub(super) fn remove_vanished(&mut self, round: &mut Round<'_>, root: &Entry) -> Result<(), CopyError> {
        while !round.is_spent()
            && let Some((path, _)) = self.vanished.pop_first()
        {
            if !round.pace.is_frozen() {
                self.visited.insert(path.clone());
            }
            match root.find(&path, &self.path)? {
                Some(_) => self.add_hint(path, Hint::Replaced),
                None => self.remove(round, root, &path)?,
            }
        }
        Ok(())
    }

    /// The path that a folder has in the copy, if a rename to `path` is possible and worth its cost.
    fn find_old_path(&self, round: &Round<'_>, path: &Path, folder: &Entry) -> Option<PathBuf> {
        let old = round.watcher.as_ref()?.find_path(self.number, folder)?;
        let is_possible = self.takes_renames && self.index.has_folder(&old) && !path.starts_with(&old);
        (is_possible && self.index.weigh(&old) >= round.renames_from).then_some(old)
    }

    /// Renames a folder of the copy. The caller must then compare all below it, because its events are lost.
    fn rename(&mut self, round: &mut Round<'_>, root: &Entry, from: &Path, to: &Path) -> Result<(), CopyError> {
        round.send(self.number, &Command::Rename { from: from.into(), to: to.into() }, &[])?;
        round.revoke(self.number, from)?;
        round.forget(self.number, from);
        self.index.rename(from, to);
        if let Some(recorder) = round.recorder {
            self.index.list_below(to).for_each(|(path, _)| recorder.on_change(self.number, &path, false));
        }

        remove_below(&mut self.followed, from);
        remove_below(&mut self.clones, from);
        self.suspects.retain(|path, block| block.is_some() || !path.starts_with(from));
        rename_below(&mut self.suspects, from, to);
        rename_below(&mut self.awaiting_donor, from, to);
        rename_below(&mut self.unsent_folders, from, to);
        rename_below(&mut self.unsent_links, from, to);
        rename_below(&mut self.linked, from, to);
        for names in self.names.values_mut() {
            names.first = rebase(&names.first, from, to);
            names.further = names.further.iter().map(|name| rebase(name, from, to)).collect();
        }

        let hints = [remove_below(&mut self.hints, from), remove_below(&mut self.vanished, from)].concat();
        for (path, hint) in hints.into_iter().filter(|(path, _)| path != from) {
            self.add_hint(rebase(&path, from, to), hint);
        }
        self.add_hint(from.to_owned(), Hint::Replaced);
        self.note_new_name(root, from)
    }

    fn visit_folder(
        &mut self,
        round: &mut Round<'_>,
        root: &Entry,
        path: &Path,
        folder: &Entry,
        hint: Hint,
    ) -> Result<(), CopyError> {
        check_length(path, self.max_path, &self.path)?;
        let inode = inode_of(folder.identity());
        let is_new = !self.index.has_folder(path);
        if is_new {
            self.remove(round, root, path)?;
            if let Some(old) = self.find_old_path(round, path, folder) {
                self.rename(round, root, &old, path)?;
            } else {
                round.send(self.number, &Command::Open(path.into(), Kind::Folder), &[])?;
                self.index.insert(path, Copied::new(Shape::Folder, 0));
            }
            self.note_new_name(root, path)?;
        }
        let Some(copied) = self.index.get(path) else { return Ok(()) };
        let sent = copied.attributes;
        let must_list = hint > Hint::Touched || is_new || copied.inode != inode;
        self.index.set_inode(path, inode);
        let label = self.path.join(path);
        if must_list {
            round.watch(self.number, path, folder, &label);
        }
        // The attributes are read once the folder is watched, so that no change falls in between.
        let folder = folder.open(Path::new("")).at(&label)?;
        let attributes = Attributes::read(&folder).at(&label)?;
        let digest = attributes.digest(&folder);
        if digest != sent || self.unsent_folders.contains_key(path) {
            self.unsent_folders.insert(path.to_owned(), (attributes, digest));
        }
        self.suspects.remove(path);
        if must_list { self.visit_entries(round, root, path, &folder) } else { Ok(()) }
    }

    fn visit_entries(
        &mut self,
        round: &mut Round<'_>,
        root: &Entry,
        path: &Path,
        folder: &Entry,
    ) -> Result<(), CopyError> {
        let label = self.path.join(path);
        let names = folder.list().at(&label)?;
        let gone = self.index.names(path).filter(|old| names.binary_search_by(|name| (**name).cmp(old)).is_err());
        for gone in gone.map(|name| path.join(name)).collect::<Vec<_>>() {
            self.remove(round, root, &gone)?;
        }
        for name in names {
            if round.is_spent() {
                self.add_hint(path.to_owned(), Hint::Tree);
                return Ok(());
            }
            let child = path.join(&name);
            match folder.find(name.as_ref(), &label)? {
                Some(entry) if entry.metadata.is_dir() || self.followed.contains_key(&child) => {
                    self.add_hint(child, Hint::Tree);
                }
                // The child's own hint follows, and a second visit would clone or read it again.
                Some(_) if self.hints.contains_key(&child) => {}
                Some(entry) => self.visit_other(round, root, &child, &entry, Hint::Touched)?,
                None => self.remove(round, root, &child)?,
            }
        }
        self.index.compact(path);
        Ok(())
    }

    /// Looks at an entry that is no folder.
    fn visit_other(
        &mut self,
        round: &mut Round<'_>,
        root: &Entry,
        path: &Path,
        entry: &Entry,
        hint: Hint,
    ) -> Result<(), CopyError> {
        round.progress.advance(0)?;
        check_length(path, self.max_path, &self.path)?;
        if !self.file_system.has_one_device() && self.devices.insert(entry.metadata.dev()) {
            round.open_files.assume_device(entry.metadata.dev());
        }
        if self.record_name(round, root, path, entry, hint)? {
            return Ok(());
        }
        let shape = Shape::of(&entry.metadata);
        let label = self.path.join(path);
        // A link or a pipe is read each time. It is sent only if it differs, because its further names go with it.
        let special = (shape == Shape::Other).then(|| Special::read(entry)).transpose().at(&label)?;
        let stamp = special.as_ref().map_or_else(|| stamp_of(entry), |special| special.stamp);
        let copied = self.index.get(path).filter(|copied| copied.shape == shape);
        let is_quiet = hint < Hint::Written && !round.is_mapped(entry) && !self.followed.contains_key(path);
        if copied.is_some_and(|it| it.stamp == stamp && (special.is_some() || (it.is_settled && is_quiet))) {
            // A check misses an entry while a folder above it has another name.
            if self.suspects.get(path) == Some(&None) {
                self.suspects.remove(path);
            }
            return Ok(());
        }
        if copied.is_none() || special.is_some() {
            self.remove(round, root, path)?;
            self.index.insert(path, Copied::new(shape, 0));
            self.note_new_name(root, path)?;
            self.record_name(round, root, path, entry, hint)?;
        }
        let Some(Special { kind, attributes, .. }) = special else { return self.send_file(round, path, entry, hint) };
        let copied = Copied::new(shape, attributes.digest(entry));
        self.index.insert(path, Copied { stamp, is_unchecked: true, ..copied });
        self.index.set_inode(path, inode_of(entry.identity()));
        round.send(self.number, &Command::Open(path.into(), kind), &[])?;
        round.send(self.number, &Command::Close(attributes), &[])
    }

    /// Keeps track of files with several names. Returns true if this is a further name, which has no content to send.
    fn record_name(
        &mut self,
        round: &mut Round<'_>,
        root: &Entry,
        path: &Path,
        entry: &Entry,
        hint: Hint,
    ) -> Result<bool, CopyError> {
        let identity = entry.identity();
        if self.linked.get(path).is_some_and(|known| *known != identity) {
            self.remove(round, root, path)?;
        }
        if let Some(first) = self.names.get(&identity).map(|names| names.first.clone()).filter(|first| first != path) {
            if root.find(&first, &self.path)?.is_some_and(|found| found.identity() == identity) {
                if !self.linked.contains_key(path) {
                    self.add_further_name(round, root, path, identity)?;
                }
                self.add_hint(first, hint.min(Hint::Written));
                return Ok(true);
            }
            self.remove(round, root, &first)?;
            self.add_hint(first, Hint::Replaced);
        }
        // A root that is a file has no further names in its copy, and that copy must never be removed.
        if entry.has_other_names() && self.id.is_some() && !self.linked.contains_key(path) {
            self.linked.insert(path.to_owned(), identity);
            self.names.insert(identity, Names { first: path.to_owned(), further: BTreeSet::new() });
            self.newly_linked.insert(inode_of(identity));
        }
        Ok(false)
    }

    fn add_further_name(
        &mut self,
        round: &mut Round<'_>,
        root: &Entry,
        path: &Path,
        identity: Identity,
    ) -> Result<(), CopyError> {
        self.remove(round, root, path)?;
        // The removal of `path` may have removed the file's first name below it.
        let Some(names) = self.names.get_mut(&identity) else {
            self.add_hint(path.to_owned(), Hint::Replaced);
            return Ok(());
        };
        names.further.insert(path.to_owned());
        self.linked.insert(path.to_owned(), identity);
        self.unsent_links.insert(path.to_owned(), identity);
        self.index.insert(path, Copied::new(Shape::Other, 0));
        self.index.set_inode(path, inode_of(identity));
        self.note_new_name(root, path)
    }

    /// True for a name of a file whose content is sent under another name.
    pub(super) fn is_further_name(&self, path: &Path) -> bool {
        self.linked.get(path).and_then(|identity| self.names.get(identity)).is_some_and(|names| names.first != path)
    }

    /// Removes an entry of the copy and all below it, if it is there.
    fn remove(&mut self, round: &mut Round<'_>, root: &Entry, path: &Path) -> Result<(), CopyError> {
        if self.index.get(path).is_some_and(|copied| copied.shape == Shape::Folder || copied.waits == Waits::LOGGED) {
            round.revoke(self.number, path)?;
        }
        if round.naming.donors.is_active() {
            for (path, copied) in self.index.list_below(path) {
                round.naming.donors.add_departed(self.number, path, copied);
            }
        }
        let is_unsent = self.unsent_links.contains_key(path);
        if self.index.remove(path) && !is_unsent {
            round.send(self.number, &Command::Remove(path.into()), &[])?;
            self.note_new_name(root, path)?;
        }
        round.forget(self.number, path);
        remove_below(&mut self.followed, path);
        remove_below(&mut self.clones, path);
        remove_below(&mut self.awaiting_donor, path);
        remove_below(&mut self.suspects, path);
        remove_below(&mut self.unsent_folders, path);
        remove_below(&mut self.unsent_links, path);
        for (name, identity) in remove_below(&mut self.linked, path) {
            let Some(names) = self.names.get_mut(&identity) else { continue };
            if names.further.remove(&name) {
                continue;
            }
            // The file is sent again under another name. A replay of the journal could not write to the removed name.
            for further in self.names.remove(&identity).into_iter().flat_map(|names| names.further) {
                self.remove(round, root, &further)?;
                self.add_hint(further, Hint::Replaced);
            }
        }
        Ok(())
    }

    /// Has the cut end with the attributes of the parent of `path`, because a new or removed name changes its time.
    fn note_new_name(&mut self, root: &Entry, path: &Path) -> Result<(), CopyError> {
        let Some(parent) = path.parent().filter(|parent| !self.unsent_folders.contains_key(*parent)) else {
            return Ok(());
        };
        match root.find(parent, &self.path)?.filter(|folder| folder.metadata.is_dir()) {
            Some(folder) => {
                let attributes = Attributes::read(&folder).at(&self.path.join(parent))?;
                let digest = attributes.digest(&folder);
                self.unsent_folders.insert(parent.to_owned(), (attributes, digest));
            }
            None => self.add_hint(parent.to_owned(), Hint::Replaced),
        }
        Ok(())
    }

    /// Sends the further names of files. They come after all writes of a cut, in all roots.
    pub(super) fn send_links(&mut self, round: &mut Round<'_>) -> Result<(), CopyError> {
        for (path, identity) in std::mem::take(&mut self.unsent_links) {
            let Names { first, further } = self.names.get(&identity).ok_or(CopyError::Protocol)?;
            let names = 1 + further.len() as u64;
            let link = Command::HardLink { path: path.as_path().into(), original: first.as_path().into(), names };
            round.send(self.number, &link, &[])?;
        }
        Ok(())
    }

    /// Sends the attributes of folders, which come last before a cut or a gap.
    pub(super) fn send_folders(&mut self, round: &mut Round<'_>) -> Result<(), CopyError> {
        for (path, (attributes, digest)) in std::mem::take(&mut self.unsent_folders) {
            if let Some(copied) = self.index.get_mut(&path) {
                copied.attributes = digest;
                copied.is_unchecked = true;
            }
            round.send(self.number, &Command::Open(path.as_path().into(), Kind::Folder), &[])?;
            round.send(self.number, &Command::Close(attributes), &[])?;
        }
        Ok(())
    }
}
