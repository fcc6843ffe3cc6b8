//! Stores the files and folders of a point as blobs.

use std::collections::{HashMap, HashSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dunlin_gossip::model::VolumeName;
use dunlin_gossip::time::Wall;
use zstd::bulk::Compressor;

use super::format::{Id, Node, NodeType, Time, locate};
use super::packs::{BlobType, Index, NewPack};
use super::pages::{count_spare_pages, has_pages};
use super::repository::{LEVEL, Repository};
use super::verified::{Reuse, Verifier};
use super::{CHUNK, HistoryError, Point, PointKind};
use crate::blocks::{Blocks, count_bytes};
use crate::error::{AtPath as _, CopyError};
use crate::tree::{Entry, walk};

/// The size of the blob that long holes repeat.
pub(super) const LONG_HOLE: u64 = 4 << 20;
/// The largest file. Even a hole costs an id for each [`LONG_HOLE`], and containers choose the sizes.
const MAX_FILE: u64 = 16 << 40;
/// The longest description of a folder. Offsets in a pack have 32 bits.
const MAX_TREE: usize = 1 << 31;
/// A ctime can repeat within a tick, so it counts only if it was this much older than the save that recorded it.
const SETTLED_MILLIS: u64 = 3_000;
/// The most [`Room::margin`]: a few times the size at which a journal is emptied.
const MAX_MARGIN: u64 = 1 << 30;

/// The room on the disk of a history, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    pub(crate) free: u64,
    /// A routine point leaves this much above the disk's reserve, for the cuts that arrive during its save.
    pub(crate) margin: u64,
}

impl Room {
    pub(crate) fn measure(folder: &Path) -> Result<Self, CopyError> {
        let disk = rustix::fs::statvfs(folder).at(folder)?;
        let margin = (disk.f_blocks / 100).saturating_mul(disk.f_frsize).min(MAX_MARGIN);
        Ok(Self { free: disk.f_bavail.saturating_mul(disk.f_frsize), margin })
    }
}

pub(super) fn read_clock() -> Wall {
    Wall(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64))
}

/// Stores the roots durably. Returns the top tree and the bytes of the files.
/// `previous` is the top tree of an earlier point, and the start of its save.
pub(super) fn save_roots(
    repository: &Repository,
    roots: &[(VolumeName, PathBuf)],
    new: &Point,
    reuse: Reuse,
    previous: Option<(Id, Wall)>,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<(Id, u64), CopyError> {
    let roots = sort_roots(roots)?;
    let mut store = Store::open(repository, reuse, is_cancelled)?;
    if new.kind == PointKind::Hourly && !new.precedes_deletion {
        store.margin = Room::measure(&repository.location.label)?.margin as usize;
    }
    let mut saver = Saver {
        path: PathBuf::from("/"),
        top: Folder::new(&store.index, previous.map(|(tree, _)| tree)),
        open: Vec::new(),
        settled: Time::from_wall(Wall(previous.map_or(0, |(_, start)| start.0.saturating_sub(SETTLED_MILLIS)))),
        linked: HashMap::new(),
        bytes: 0,
        store,
    };
    for (place, source) in roots {
        let root = Entry::open_root(source).at(source)?;
        walk(&root, source, |path, entry| {
            if path == crate::old_copy::NOTE && entry.metadata.is_file() {
                return Ok(());
            }
            let label = if path.as_os_str().is_empty() { source.to_owned() } else { source.join(path) };
            saver.add(&place.join(path), entry, &label)
        })?;
    }
    saver.enter(Path::new("/"))?;
    Ok((saver.store.finish(&saver.top.finish())?, saver.bytes))
}

/// Returns each root's path in the snapshot and on the disk, in the order of a walk.
fn sort_roots(roots: &[(VolumeName, PathBuf)]) -> Result<Vec<(PathBuf, &Path)>, HistoryError> {
    let mut located: Vec<_> = roots.iter().map(|(volume, source)| (locate(volume), volume, source)).collect();
    located.sort();
    let mut sorted: Vec<(PathBuf, &Path)> = Vec::new();
    for (place, volume, source) in located {
        let place = place.filter(|place| sorted.last().is_none_or(|(last, _)| !place.starts_with(last)));
        sorted.push((place.ok_or_else(|| HistoryError::InvalidRoot(volume.clone()))?, source));
    }
    Ok(sorted)
}

/// Adds the blobs that a repository lacks.
pub(super) struct Store<'a> {
    repository: &'a Repository,
    pub(super) index: Index<'a>,
    /// Decides which stored chunks count. A stored tree counts only once it is read.
    verifier: Verifier<'a>,
    /// The number of small chunks that new data may still add.
    pub(super) spare_pages: usize,
    /// The bytes that stay free above the disk's reserve.
    margin: usize,
    is_cancelled: &'a dyn Fn() -> bool,
    compressor: Compressor<'static>,
    /// The open pack for each type of blob.
    packs: [NewPack; 2],
    /// The blobs that this save has added, and the trees that it has verified.
    known: HashSet<(BlobType, Id)>,
    /// The blobs of zeros that this save has added, by length.
    zeros: HashMap<u64, Id>,
}

impl<'a> Store<'a> {
    pub(super) fn open(
        repository: &'a Repository,
        reuse: Reuse,
        is_cancelled: &'a dyn Fn() -> bool,
    ) -> Result<Self, CopyError> {
        repository.remove_partial_files()?;
        let mut index = Index::load(repository)?;
        index.repair()?;
        Ok(Self {
            repository,
            spare_pages: count_spare_pages(&index),
            index,
            verifier: Verifier::new(repository, reuse),
            margin: 0,
            is_cancelled,
            compressor: Compressor::new(LEVEL).at(&repository.location.label)?,
            packs: Default::default(),
            known: HashSet::new(),
            zeros: HashMap::new(),
        })
    }

    /// Adds the top tree, and makes all blobs durable.
    pub(super) fn finish(mut self, top: &[u8]) -> Result<Id, CopyError> {
        let tree = self.add(BlobType::Tree, top)?;
        self.flush(BlobType::Data)?;
        self.flush(BlobType::Tree)?;
        self.verifier.finish();
        Ok(tree)
    }

    pub(super) fn check_cancelled(&self) -> Result<(), CopyError> {
        if (self.is_cancelled)() { Err(CopyError::Cancelled) } else { Ok(()) }
    }

    /// True if the repository has a chunk, which may be damaged.
    pub(super) fn is_listed(&self, id: Id) -> bool {
        self.known.contains(&(BlobType::Data, id)) || !self.index.find(BlobType::Data, id).is_empty()
    }

    pub(super) fn has(&mut self, kind: BlobType, id: Id) -> bool {
        if self.known.contains(&(kind, id)) {
            return true;
        }
        if kind == BlobType::Data {
            let copies = &self.index.blobs[self.index.find(kind, id)];
            return copies.iter().any(|copy| self.verifier.accepts(&self.index, copy));
        }
        let is_intact = self.index.read(kind, id).is_ok();
        self.known.extend(is_intact.then_some((kind, id)));
        is_intact
    }

    pub(super) fn has_all(&mut self, content: &[Id]) -> Result<bool, CopyError> {
        for id in content {
            self.check_cancelled()?;
            if !self.has(BlobType::Data, *id) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn add(&mut self, kind: BlobType, plain: &[u8]) -> Result<Id, CopyError> {
        self.check_cancelled()?;
        self.add_hashed(kind, Id::of(plain), plain)
    }

    /// Adds a blob whose id the caller has computed.
    pub(super) fn add_hashed(&mut self, kind: BlobType, id: Id, plain: &[u8]) -> Result<Id, CopyError> {
        if self.has(kind, id) {
            return Ok(id);
        }
        let compressed = self.compressor.compress(plain).at(&self.repository.location.label)?;
        let (bytes, uncompressed_length) =
            if compressed.len() < plain.len() { (compressed.as_slice(), plain.len() as u32) } else { (plain, 0) };
        let pack = &mut self.packs[kind as usize];
        pack.add(kind, id, &self.repository.seal(bytes)?, uncompressed_length);
        self.known.insert((kind, id));
        if pack.is_full() {
            self.flush(kind)?;
        }
        Ok(id)
    }

    pub(super) fn flush(&mut self, kind: BlobType) -> Result<(), CopyError> {
        let pack = &mut self.packs[kind as usize];
        self.repository.check_room(pack.bytes.len() + self.margin)?;
        pack.flush(self.repository)
    }

    /// Appends blobs with this many zeros in total to a file's content.
    fn add_zeros(&mut self, mut left: u64, content: &mut Vec<Id>) -> Result<(), CopyError> {
        while left > 0 {
            let length = if left >= LONG_HOLE { LONG_HOLE } else { left.min(CHUNK) };
            let id = match self.zeros.get(&length) {
                Some(id) => *id,
                None => self.add(BlobType::Data, &vec![0; length as usize])?,
            };
            self.zeros.insert(length, id);
            content.push(id);
            left -= length;
        }
        Ok(())
    }

    fn add_file(&mut self, entry: &Entry, label: &Path, previous: Option<&Node>) -> Result<Vec<Id>, CopyError> {
        let size = entry.metadata.size();
        if size > MAX_FILE {
            return Err(HistoryError::TooLarge(label.to_owned()).into());
        }
        let mut content = Vec::new();
        let mut end = 0;
        let has_pages = has_pages(&self.index, size, previous);
        let mut blocks = Blocks::open(entry, CHUNK).at(label)?;
        while let Some((offset, bytes)) = blocks.next().at(label)? {
            self.add_zeros(offset - end, &mut content)?;
            if has_pages {
                self.add_pages(bytes, &mut content)?;
            } else {
                content.push(self.add(BlobType::Data, bytes)?);
            }
            end = offset + bytes.len() as u64;
        }
        // `Blocks` does not tell a lost end from a hole.
        if end < size && entry.open(Path::new("")).at(label)?.metadata.size() < size {
            return Err(HistoryError::Shrunk(label.to_owned()).into());
        }
        self.add_zeros(size - end, &mut content)?;
        Ok(content)
    }
}

/// A folder whose entries are being added.
struct Folder {
    /// Its tree so far.
    json: Vec<u8>,
    /// Its entries in the previous point that the walk has not passed yet.
    previous: std::iter::Peekable<std::vec::IntoIter<Node>>,
}

impl Folder {
    fn new(index: &Index<'_>, previous: Option<Id>) -> Self {
        // If the previous tree is damaged, all files are read.
        let previous = previous.and_then(|tree| index.read_tree(tree).ok()).unwrap_or_default();
        Self { json: br#"{"nodes":["#.to_vec(), previous: previous.into_iter().peekable() }
    }

    fn take_previous(&mut self, node: &Node) -> Option<Node> {
        while self.previous.next_if(|old| old.name.0 < node.name.0).is_some() {}
        self.previous.next_if(|old| old.name == node.name)
    }

    fn finish(mut self) -> Vec<u8> {
        self.json.pop_if(|last| *last == b',');
        self.json.extend(b"]}\n");
        self.json
    }
}

/// Builds trees from entries that come in the order of a walk.
struct Saver<'a> {
    store: Store<'a>,
    /// The path of the innermost open folder in the snapshot.
    path: PathBuf,
    top: Folder,
    /// The open folders below the top, outermost first.
    open: Vec<(Node, Folder)>,
    /// A ctime of the previous point can be trusted if it is older than this.
    settled: Time,
    /// The content of the files that have several names.
    linked: HashMap<(u64, u64), Vec<Id>>,
    bytes: u64,
}

impl Saver<'_> {
    fn innermost(&mut self) -> &mut Folder {
        self.open.last_mut().map_or(&mut self.top, |(_, folder)| folder)
    }

    fn add(&mut self, path: &Path, entry: &Entry, label: &Path) -> Result<(), CopyError> {
        self.store.check_cancelled()?;
        self.enter(path.parent().unwrap_or(path))?;
        let mut node = Node::read(path.file_name().unwrap_or_default(), entry).at(label)?;
        if node.kind == NodeType::Dir {
            self.open_folder(node);
            return Ok(());
        }
        if node.kind == NodeType::File {
            node.content = Some(self.add_content(&node, entry, label)?);
        }
        self.append(&node)
    }

    fn add_content(&mut self, node: &Node, entry: &Entry, label: &Path) -> Result<Vec<Id>, CopyError> {
        if let Some(content) = self.linked.get(&entry.identity()) {
            return Ok(content.clone());
        }
        let stamp = |node: &Node| (node.size, node.mtime, node.ctime, node.inode);
        let previous = self.innermost().take_previous(node);
        let unchanged = previous.as_ref().filter(|old| stamp(old) == stamp(node) && old.ctime < self.settled);
        let content = match unchanged.and_then(|old| old.content.as_ref()) {
            Some(content) if self.store.has_all(content)? => content.clone(),
            _ => self.store.add_file(entry, label, previous.as_ref())?,
        };
        if entry.has_other_names() {
            self.linked.insert(entry.identity(), content.clone());
        }
        self.bytes += count_bytes(entry);
        Ok(content)
    }

    /// Closes and opens folders until `path` is the innermost one.
    fn enter(&mut self, path: &Path) -> Result<(), CopyError> {
        while !path.starts_with(&self.path)
            && let Some((mut node, folder)) = self.open.pop()
        {
            node.subtree = Some(self.store.add(BlobType::Tree, &folder.finish())?);
            self.path.pop();
            self.append(&node)?;
        }
        for name in path.iter().skip(1 + self.open.len()) {
            self.open_folder(Node::above_roots(name));
        }
        Ok(())
    }

    fn open_folder(&mut self, node: Node) {
        let previous = self.innermost().take_previous(&node).and_then(|old| old.subtree);
        self.path.push(&node.name.0);
        self.open.push((node, Folder::new(&self.store.index, previous)));
    }

    fn append(&mut self, node: &Node) -> Result<(), CopyError> {
        let json = &mut self.innermost().json;
        let written = serde_json::to_writer(&mut *json, node);
        json.push(b',');
        if json.len() > MAX_TREE {
            return Err(HistoryError::TooLarge(self.path.clone()).into());
        }
        written.at(&self.path)
    }
}
