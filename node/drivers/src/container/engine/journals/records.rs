//! The files in `DATA/journals` about journals in containers. All functions block.
//!
//! | file | content |
//! |---|---|
//! | `KEY.CONTAINER.mounted` | a mount whose journal may be in that container ([`MountedFile`]) |
//! | `KEY.tar` | the journal, while no container has it |
//! | `KEY.saved` | the state of the database to which that archive belongs ([`FileState`]) |
//! | `KEY.set-aside-N.tar` | a journal that no longer fits its database; only an operator deletes it |

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_core::data::deploy::copy_name;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::files::make_private;
use crate::keeper::record;
use crate::paths::read_head;

/// Tells a file from one that a restore or a move has put in its place. A device's number can change with a boot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct FileId {
    inode: u64,
    /// The nanoseconds from 1970 to its creation, if its file system knows that.
    born: Option<u128>,
}

impl FileId {
    pub(crate) fn of(file: &Metadata) -> Self {
        let born = file.created().ok().and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        Self { inode: file.ino(), born: born.map(|time| time.as_nanos()) }
    }
}

/// A database as its container has left it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct FileState {
    id: FileId,
    /// None if the file was not in its place, as after a rename or without its disk.
    version: Option<Version>,
    /// When the agent noticed the exit, in seconds since 1970.
    seen_at: i64,
    /// The engine's time of that exit. It changes if a user starts the container again.
    exit: String,
}

impl FileState {
    fn matches(&self, file: &Metadata) -> bool {
        let is_unchanged = match self.version {
            Some(version) => version == read_version(file),
            None => file.mtime() <= self.seen_at,
        };
        self.id == FileId::of(file) && is_unchanged
    }
}

/// A file's size, and the seconds and nanoseconds of its last change.
pub(crate) type Version = (u64, i64, i64);

pub(crate) fn read_version(file: &Metadata) -> Version {
    (file.len(), file.mtime(), file.mtime_nsec())
}

/// A single file that a container mounts for writing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct MountedFile {
    /// The container's replica, or its scheduled job.
    pub(super) owner: String,
    pub(super) container: String,
    pub(super) source: String,
    pub(super) target: String,
    id: FileId,
    /// None until the container has exited.
    state: Option<FileState>,
}

/// True for a text, such as a configuration. An encrypted database has no header by which to know it.
fn is_text(path: &str) -> bool {
    read_head(path.as_ref()).is_ok_and(|head| !head.is_empty() && !head.contains(&0))
}

fn name_prefix(owner: &str) -> String {
    format!("{}+", owner.replace('/', "+"))
}

pub(crate) fn list_names(folder: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

/// Reads a record. The error names the file and the remedy, because only an operator may give up a journal.
fn read_record<T: DeserializeOwned>(folder: &Path, name: &str, remedy: &str) -> io::Result<Option<T>> {
    record::read(folder, name)
        .map_err(|error| io::Error::other(format!("cannot read {}/{name}: {error}; {remedy}", folder.display())))
}

fn write_durably(path: &Path, value: &impl Serialize) -> io::Result<()> {
    AtomicFile::new(path).private().write(&serde_json::to_vec(value)?, Durability::New)
}

fn remove_durably(folder: &Path, name: &str) -> io::Result<()> {
    ignore_missing(fs::remove_file(folder.join(name)))?;
    File::open(folder)?.sync_all()
}

/// Finds a saved journal with writes for a file as that is now, whichever replica or target has had it.
pub(super) fn find_archive(folder: &Path, file: &Path) -> io::Result<Option<PathBuf>> {
    let file = fs::metadata(file)?;
    for name in list_names(folder)?.iter().filter(|name| name.ends_with(".saved")) {
        let archive = folder.join(name).with_extension("tar");
        if matches!(record::read::<FileState>(folder, name), Ok(Some(saved)) if saved.matches(&file))
            && archive.exists()
            && super::archive::has_writes(&archive)?
        {
            return Ok(Some(archive));
        }
    }
    Ok(None)
}

/// Deletes an archive and its record.
pub(super) fn remove_archive(archive: &Path) -> io::Result<()> {
    fs::remove_file(archive)?;
    ignore_missing(fs::remove_file(archive.with_extension("saved")))?;
    File::open(archive.with_file_name(""))?.sync_all()
}

/// Renames an archive so that no start unpacks it, and returns its new path.
pub(crate) fn set_archive_aside(archive: &Path) -> io::Result<PathBuf> {
    let mut paths = (1_u32..).map(|number| archive.with_extension(format!("set-aside-{number}.tar")));
    let path = paths.find(|path| !path.exists()).ok_or(ErrorKind::AlreadyExists)?;
    fs::rename(archive, &path)?;
    ignore_missing(fs::remove_file(archive.with_extension("saved")))?;
    File::open(archive.with_file_name(""))?.sync_all()?;
    Ok(path)
}

/// Lists the containers' mounts of a file. A damaged record fails only its own replica, which reports it.
fn list_mounts_of(folder: &Path, id: FileId) -> io::Result<Vec<MountedFile>> {
    let names = list_names(folder)?.into_iter().filter(|name| name.ends_with(".mounted"));
    let files = names.filter_map(|name| record::read::<MountedFile>(folder, &name).ok()?);
    Ok(files.filter(|file| file.id == id).collect())
}

impl MountedFile {
    /// Describes a mount, if the agent sees a file at its source that is a database or may become one.
    pub(super) fn find(owner: &str, container: &str, source: String, target: String) -> Option<Self> {
        let file = fs::metadata(&source).ok()?;
        if !file.is_file() || is_text(&source) {
            return None;
        }
        Some(Self {
            owner: owner.to_owned(),
            container: container.to_owned(),
            source,
            target,
            id: FileId::of(&file),
            state: None,
        })
    }

    /// The files of one container, by its id, or of all containers of an owner.
    pub(super) fn list(folder: &Path, of: &str) -> io::Result<Vec<Self>> {
        let mut files = Vec::new();
        for name in list_names(folder)? {
            let Some(stem) = name.strip_suffix(".mounted") else { continue };
            if stem.starts_with(&name_prefix(of)) || stem.ends_with(&format!(".{of:.12}")) {
                let container = stem.rsplit_once('.').map_or(stem, |(_, id)| id);
                let remedy = format!("save any journal in {container} with `docker cp`, then move this file away");
                files.extend(read_record::<Self>(folder, &name, &remedy)?);
            }
        }
        Ok(files)
    }

    /// The mounts of the file at this path, in all containers.
    pub(super) fn list_at(folder: &Path, source: &Path) -> io::Result<Vec<Self>> {
        list_mounts_of(folder, FileId::of(&fs::metadata(source)?))
    }

    fn name(&self, ending: &str) -> String {
        format!("{}{}.{ending}", name_prefix(&self.owner), copy_name(&self.target))
    }

    fn record_name(&self) -> String {
        self.name(&format!("{:.12}.mounted", self.container))
    }

    pub(super) fn record(&self, folder: &Path) -> io::Result<()> {
        make_private(folder)?;
        write_durably(&folder.join(self.record_name()), self)
    }

    pub(super) fn is_recorded(&self, folder: &Path) -> io::Result<bool> {
        folder.join(self.record_name()).try_exists()
    }

    /// Records the state in which an exit has left the file, unless the record has it. Returns that record.
    pub(super) fn record_exit(&self, folder: &Path, exit: String) -> io::Result<Self> {
        let mut recorded: Self = record::read(folder, &self.record_name())?.ok_or(ErrorKind::NotFound)?;
        if recorded.state.as_ref().is_some_and(|state| state.exit == exit) {
            return Ok(recorded);
        }

        let file = fs::metadata(&self.source).ok().filter(|file| FileId::of(file) == self.id);
        // A power cut must not take the file back to a version before the recorded one.
        if file.is_some()
            && let Ok(opened) = File::open(&self.source)
        {
            opened.sync_all()?;
        }
        let seen_at = jiff::Timestamp::now().as_second();
        recorded.state = Some(FileState { id: self.id, version: file.as_ref().map(read_version), seen_at, exit });
        recorded.record(folder)?;
        Ok(recorded)
    }

    /// Records that whatever journal the container still has is outdated.
    pub(super) fn forget(&self, folder: &Path) -> io::Result<()> {
        remove_durably(folder, &self.record_name())
    }

    /// Saves the archive that `download` writes, unless that returns false because there is no journal. Returns the new
    /// path of an archive that was in the way, which takes two containers that have overlapped.
    pub(super) fn save_archive(
        &self,
        folder: &Path,
        download: impl FnOnce(&Path) -> io::Result<bool>,
    ) -> io::Result<Option<PathBuf>> {
        if is_text(&self.source) {
            return Ok(None);
        }
        let partial = folder.join(self.name("partial"));
        let has_journal = download(&partial);
        if !matches!(has_journal, Ok(true)) {
            ignore_missing(fs::remove_file(&partial))?;
            return has_journal.map(|_| None);
        }

        let archive = folder.join(self.name("tar"));
        let displaced = if archive.try_exists()? { Some(set_archive_aside(&archive)?) } else { None };
        write_durably(&folder.join(self.name("saved")), &self.state)?;
        fs::rename(partial, &archive)?;
        File::open(folder)?.sync_all()?;
        tracing::info!(?archive, file = self.source, "has saved the journal of a database for its next container");
        Ok(displaced)
    }

    /// Sets this mount's archive aside, and returns its new path. One without writes is deleted instead.
    pub(super) fn retire_archive(&self, folder: &Path) -> io::Result<Option<PathBuf>> {
        let archive = folder.join(self.name("tar"));
        if !archive.try_exists()? {
            return Ok(None);
        }
        if !super::archive::has_writes(&archive)? {
            return remove_archive(&archive).map(|()| None);
        }

        // The journal may fit, but its record is damaged.
        let remedy = "move this file away to start without the journal, which is then set aside";
        read_record::<FileState>(folder, &self.name("saved"), remedy)?;
        set_archive_aside(&archive).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_match_golden_bytes() {
        let golden = concat!(
            r#"{"owner":"a/b.1","container":"0f","source":"/a","target":"/b.db","id":{"inode":7,"born":9},"#,
            r#""state":{"id":{"inode":7,"born":9},"version":[1,2,3],"seen_at":4,"exit":"x"}}"#,
        );
        let file: MountedFile = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&file).unwrap(), golden);
    }

    #[test]
    fn file_that_was_away_at_the_exit_matches_only_without_later_writes() {
        let file = tempfile::tempfile().unwrap().metadata().unwrap();
        let state = FileState { id: FileId::of(&file), version: None, seen_at: file.mtime(), exit: String::new() };
        assert!(state.matches(&file));
        assert!(!FileState { seen_at: file.mtime() - 1, ..state }.matches(&file));
    }

    /// Records a mount of the folder's `app.db`.
    fn mount(folder: &Path, owner: &str) -> MountedFile {
        let source = folder.join("app.db");
        fs::write(&source, b"SQLite format 3\0").unwrap();
        let file = MountedFile::find(owner, "0f", source.display().to_string(), "/app.db".to_owned()).unwrap();
        file.record(folder).unwrap();
        file
    }

    #[test]
    fn damaged_record_stays_and_its_error_names_file_and_remedy() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path();
        let web = mount(folder, "shop/web.1");
        let mut archive = tar::Builder::new(File::create(folder.join(web.name("tar"))).unwrap());
        archive.append_path_with_name(folder.join("app.db"), "app.db-wal").unwrap();
        archive.finish().unwrap();
        for name in [web.name("saved"), web.record_name()] {
            fs::write(folder.join(name), "damaged").unwrap();
        }

        for (name, error) in [
            (web.name("saved"), web.retire_archive(folder).unwrap_err()),
            (web.record_name(), MountedFile::list(folder, &web.owner).unwrap_err()),
        ] {
            assert!(error.to_string().contains(&name), "{error}");
            assert!(error.to_string().contains("move this file away"), "{error}");
            assert_eq!(fs::read_to_string(folder.join(name)).unwrap(), "damaged");
        }
    }
}
