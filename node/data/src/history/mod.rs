//! Points of history of a group of volumes, in a repository of restic's format, version 2.
//!
//! `restic --repo FOLDER/repository --password-file FOLDER/password` reads it without dunlin. In a snapshot, a volume
//! lies at `/volumes/NAME` and a host path at `/host/PATH`.
//!
//! A save makes packs durable, then their index files, and then the snapshot. A prune removes these files in the
//! reverse order. No file changes once it has its name, so an interruption leaves only unused files behind.

pub(crate) mod backup;
mod cache;
mod crypto;
mod diff;
mod format;
mod packs;
mod pages;
mod prune;
mod read;
mod repository;
pub(crate) mod room;
mod save;
mod scrub;
mod storage;
#[cfg(test)]
mod tests;
mod verified;
pub(crate) mod witness;

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_atomic_file::ignore_missing;
use dunlin_gossip::model::{ChangedFiles, VolumeName};
pub use dunlin_gossip::model::{Point, PointKind};
use dunlin_gossip::time::Wall;

pub use self::cache::expire_index_caches;
use self::crypto::draw_random;
use self::format::{Id, Snapshot};
pub(crate) use self::read::send_volumes;
use self::repository::{DATA, INDEX, Location, Repository, SNAPSHOTS};
pub(crate) use self::save::Room;
pub(crate) use self::scrub::Findings;
pub use self::storage::{FolderStorage, Storage};
pub(crate) use self::verified::Reuse;
use crate::error::{AtPath as _, CopyError};
use crate::parents::ParentsByRoot;

/// The size of a chunk in bytes. A file that changes in place has [smaller ones](pages).
const CHUNK: u64 = 64 * 1024;
/// Files beside the repository with one id a line: the suspect points, and the points whose marks are dismissed.
const SUSPECT: &str = "suspect";
const DISMISSED: &str = "dismissed";
/// The file with the ids of the points that have damage which the copy could not repair.
const INCOMPLETE: &str = "incomplete";
const REPOSITORY: &str = "repository";
const PASSWORD: &str = "password";

/// Why a point cannot be saved, read or removed.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// A file of the repository fails its checks.
    #[error("{0:?} is damaged: it has the wrong content")]
    Damaged(PathBuf),
    /// No pack holds the blob with this id.
    #[error("the repository is damaged: the object {0} is missing")]
    Missing(String),
    /// The points with these ids need a damaged blob.
    #[error(
        "damaged points cannot be restored whole: {}; check the disk, and delete them with `dunlin volume history`",
        .0.iter().map(|id| id.get(..8).unwrap_or(id)).collect::<Vec<_>>().join(", ")
    )]
    Incomplete(Vec<String>),
    /// The blob with this id is intact, but does not describe a valid folder.
    #[error("the repository is damaged: the object {0} describes no valid folder")]
    InvalidTree(String),
    /// The password in this file opens no key.
    #[error("the password in {0:?} does not open the history")]
    WrongPassword(PathBuf),
    /// A backup's target has no repository.
    #[error(
        "the target holds no backups; check its path, and that its disk is mounted; begin anew on an empty disk with \
         `dunlin backup add PATH` on its host; if that fails too, run `dunlin backup rm NAME` first"
    )]
    NoBackups,
    /// The given key does not open the backups on a target.
    #[error("the key is wrong; give the one that `dunlin backup add` printed for this target")]
    WrongKey,
    /// A target that is being added holds backups or other files already.
    #[error("the target holds backups or other files; give the backups' key with --key-file, or choose another path")]
    HasBackups,
    /// The node with this name holds the lock of the target.
    #[error("{0} is working on the target; if that node has failed, its lock ends within 5 minutes")]
    Locked(String),
    /// No point has this id.
    #[error("the history has no point {0:?}")]
    NoPoint(String),
    /// The point does not hold this volume.
    #[error("this point of the history does not hold {}", .0.describe())]
    NoVolume(VolumeName),
    /// A root has no place of its own in a snapshot.
    #[error("cannot save {}: its name is invalid, or it lies within another folder of its group", .0.describe())]
    InvalidRoot(VolumeName),
    /// A file or folder exceeds a limit of the format.
    #[error("{0:?} is too large for the history")]
    TooLarge(PathBuf),
    /// The end of a file vanished during a save.
    #[error("{0:?} shrank while it was saved; stop the program that writes there")]
    Shrunk(PathBuf),
}

/// A folder with a repository and its password. Only one `History` may exist for a folder, because it takes no locks.
#[derive(Debug)]
pub(crate) struct History {
    folder: PathBuf,
    repository: Repository,
}

impl History {
    /// Opens the history in a folder, and creates it if it is missing.
    ///
    /// # Errors
    /// The folder cannot be written, or its repository has lost its password or key.
    pub(crate) fn open(folder: &Path) -> Result<Self, CopyError> {
        let repository = match open_repository(folder)? {
            Some(repository) => repository,
            None => create_repository(folder)?,
        };
        Ok(Self { folder: folder.to_owned(), repository })
    }

    /// Lists the points in a folder, oldest first. This writes nothing, and may run during any other call. Damaged
    /// snapshots are left out, so that they do not hide intact ones; [`Self::remove`] reports them.
    ///
    /// # Errors
    /// The repository cannot be opened or read.
    pub(crate) fn list(folder: &Path) -> Result<Vec<Point>, CopyError> {
        let Some(repository) = open_repository(folder)? else { return Ok(Vec::new()) };
        Self { folder: folder.to_owned(), repository }.list_points()
    }

    fn read_ids(&self, file: &str) -> Result<BTreeSet<String>, CopyError> {
        let path = self.folder.join(file);
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeSet::new()),
            read => Ok(String::from_utf8_lossy(&read.at(&path)?).lines().map(str::to_owned).collect()),
        }
    }

    /// Replaces a file with the ids of the points that `is_listed` chooses.
    fn write_ids(&mut self, file: &str, is_listed: impl Fn(&Point) -> bool) -> Result<(), CopyError> {
        let lines: String = self.list_points()?.into_iter().filter(is_listed).map(|point| point.id + "\n").collect();
        FolderStorage(self.folder.clone()).write(file, lines.as_bytes()).at(&self.folder)
    }

    pub(crate) fn list_points(&self) -> Result<Vec<Point>, CopyError> {
        let suspects = &self.read_ids(SUSPECT)? | &self.read_ids(INCOMPLETE)?;
        let dismissed = self.read_ids(DISMISSED)?;
        let mut points = Vec::new();
        for id in self.repository.list(SNAPSHOTS)? {
            match self.load_snapshot(id) {
                Ok(snapshot) => points.extend(snapshot.to_point(id)),
                Err(CopyError::History(HistoryError::NoPoint(_) | HistoryError::Damaged(_))) => {}
                Err(error) => return Err(error),
            }
        }
        for point in &mut points {
            point.is_suspect = suspects.contains(&point.id);
            if dismissed.contains(&point.id) {
                point.marks.clear();
            }
        }
        points.sort_by_key(|point| (point.at, point.saved_at));
        Ok(points)
    }

    fn load_snapshot(&self, id: Id) -> Result<Snapshot, CopyError> {
        match self.repository.load(SNAPSHOTS, id) {
            Err(CopyError::File { source, .. }) if source.kind() == ErrorKind::NotFound => {
                Err(HistoryError::NoPoint(id.to_string()).into())
            }
            loaded => loaded,
        }
    }

    /// Saves folders and single files, which must not change meanwhile, as a new point.
    ///
    /// A point that is not hourly may become the only copy of its data. So its save verifies each stored pack that it
    /// uses again, and replaces damaged ones.
    ///
    /// # Errors
    /// A root cannot be read, the disk has no room, or the save is cancelled. The next save uses the chunks that were
    /// stored until then, unless [`Self::remove`] deletes them first.
    pub(crate) fn save(
        &mut self,
        new: Point,
        host: &str,
        roots: &[(VolumeName, PathBuf)],
        parents: ParentsByRoot,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Point, CopyError> {
        let reuse = Reuse::choose(new.kind);
        self.save_reusing(reuse, new, host, roots, parents, is_cancelled)
    }

    /// Saves a point as [`Self::save`] does, but reads the stored chunks that `reuse` does not cover.
    pub(crate) fn save_reusing(
        &mut self,
        reuse: Reuse,
        new: Point,
        host: &str,
        roots: &[(VolumeName, PathBuf)],
        parents: ParentsByRoot,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Point, CopyError> {
        let saved_at = save::read_clock();
        let points = self.list_points()?;
        let previous = points.iter().filter(|point| point.saved_at <= saved_at).max_by_key(|point| point.saved_at);
        let previous = match previous {
            Some(point) => Some((self.load_snapshot(parse_id(&point.id)?)?.tree, point.saved_at)),
            None => None,
        };
        let (tree, bytes) = save::save_roots(&self.repository, roots, &new, reuse, previous, is_cancelled)?;
        let volumes = roots.iter().map(|(volume, _)| volume.clone()).collect();
        let point = Point { saved_at, volumes, bytes, ..new };
        let id = self.repository.store(SNAPSHOTS, &Snapshot::new(&point, host, tree, parents))?;
        Ok(Point { id: id.to_string(), ..point })
    }

    /// Removes points, if they exist. Then deletes the data that no point uses, even if `ids` is empty.
    ///
    /// # Errors
    /// A file cannot be removed, or another point is damaged. The data that such a point may use stays.
    pub(crate) fn remove(&mut self, ids: &[String]) -> Result<(), CopyError> {
        let ids = ids.iter().map(|id| parse_id(id)).collect::<Result<Vec<_>, _>>()?;
        self.repository.remove(SNAPSHOTS, &ids)?;
        prune::prune(&self.repository)
    }

    /// Flags as suspect the existing points whose data is from `since` or later.
    ///
    /// # Errors
    /// The list of suspect points cannot be written.
    pub(crate) fn mark_suspect(&mut self, since: Wall) -> Result<(), CopyError> {
        self.write_ids(SUSPECT, |point| point.is_suspect || point.at >= since)
    }

    pub(crate) fn dismiss(&mut self, ids: &[String]) -> Result<(), CopyError> {
        self.write_ids(DISMISSED, |point| point.marks.is_empty() || ids.contains(&point.id))
    }

    /// Adds a set-aside point that has the files of the point `id`.
    pub(crate) fn set_aside(&mut self, id: &str, host: &str) -> Result<Point, CopyError> {
        let original = self.list_points()?.into_iter().find(|point| point.id == id);
        let original = original.ok_or_else(|| HistoryError::NoPoint(id.to_owned()))?;
        let point = Point {
            kind: PointKind::SetAside,
            precedes_deletion: false,
            precedes_boot: false,
            precedes_update: None,
            ..original
        };
        self.repeat(point, host)
    }

    /// Stores the newest hourly point again, flagged as preceding a deletion, unless it has that flag already.
    pub(crate) fn repeat_before_deletion(&mut self, host: &str) -> Result<(), CopyError> {
        let hourly = self.list_points()?.into_iter().filter(|point| point.kind == PointKind::Hourly);
        if let Some(newest) = hourly.max_by_key(|point| (point.saved_at, point.precedes_deletion))
            && !newest.precedes_deletion
        {
            self.repeat(Point { precedes_deletion: true, ..newest }, host)?;
        }
        Ok(())
    }

    /// Stores a changed point under a new id. The point keeps its `saved_at`, because later saves rely on that time.
    fn repeat(&mut self, point: Point, host: &str) -> Result<Point, CopyError> {
        let Snapshot { tree, parents, .. } = self.load_snapshot(parse_id(&point.id)?)?;
        let id = self.repository.store(SNAPSHOTS, &Snapshot::new(&point, host, tree, parents))?.to_string();
        if point.is_suspect {
            self.write_ids(SUSPECT, |other| other.is_suspect || other.id == id)?;
        }
        Ok(Point { id, ..point })
    }

    pub(crate) fn compare(&self, point: &Point, other: Option<&str>) -> Result<ChangedFiles, CopyError> {
        let read_tree = |id| self.load_snapshot(parse_id(id)?).map(|snapshot| snapshot.tree);
        let trees = [Some(read_tree(&point.id)?), other.map(read_tree).transpose()?];
        diff::list_changes(&packs::Index::load(&self.repository)?, trees, &point.volumes)
    }

    /// Emits the commands that build a root of a point, or a folder or file within a host path, in an empty place. A
    /// `Write` comes with its bytes. After an error, the commands so far make an incomplete tree.
    pub(crate) fn read(&self, id: &str, volume: &VolumeName, emit: read::Emit<'_>) -> Result<(), CopyError> {
        let snapshot = self.load_snapshot(parse_id(id)?)?;
        read::read_volume(&packs::Index::load(&self.repository)?, &snapshot, volume, emit)
    }
}

fn locate_repository(folder: &Path) -> Location {
    let storage = Arc::new(FolderStorage(folder.to_owned()));
    Location { storage, label: folder.to_owned(), folder: REPOSITORY.to_owned(), is_remote: false }
}

/// Opens the repository in a history's folder, if there is one.
fn open_repository(folder: &Path) -> Result<Option<Repository>, CopyError> {
    if !folder.join(REPOSITORY).try_exists().at(folder)? {
        return Ok(None);
    }
    let path = folder.join(PASSWORD);
    let repository = Repository::unlock(locate_repository(folder), &fs::read(&path).at(&path)?)?;
    Ok(Some(repository.ok_or(HistoryError::WrongPassword(path))?))
}

/// Creates a password and a repository. The repository gets its name last, so a crash leaves no partial repository.
fn create_repository(folder: &Path) -> Result<Repository, CopyError> {
    let location = locate_repository(folder).with_folder("repository.partial");
    let partial = folder.join(&location.folder);
    ignore_missing(fs::remove_dir_all(&partial)).at(&partial)?;
    for name in [DATA, INDEX, SNAPSHOTS, "locks"] {
        storage::create_folder(&partial.join(name)).at(&partial)?;
    }
    // An existing password is kept, because it may open a repository that an operator has moved away.
    let path = folder.join(PASSWORD);
    if !path.try_exists().at(&path)? {
        location.storage.write(PASSWORD, draw_password().at(&path)?.as_bytes()).at(&path)?;
    }
    let repository = Repository::create(location, &fs::read(&path).at(&path)?)?.with_folder(REPOSITORY);
    fs::rename(&partial, folder.join(REPOSITORY)).at(&partial)?;
    repository.location.storage.sync("").at(folder)?;
    Ok(repository)
}

/// Returns 64 random hexadecimal digits.
///
/// # Errors
/// The system gives no random numbers.
pub fn draw_password() -> std::io::Result<String> {
    Ok(Id(draw_random()?).to_string())
}

fn parse_id(text: &str) -> Result<Id, HistoryError> {
    Id::parse(text).ok_or_else(|| HistoryError::NoPoint(text.to_owned()))
}
