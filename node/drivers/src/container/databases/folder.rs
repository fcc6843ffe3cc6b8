//! The volume with the journal of one database, on this host. All functions block.
//!
//! A journal corrupts any other state of its database. So `DATA/journals/VOLUME.folder` records the file that the last
//! container has had, and a journal that no longer fits goes to `DATA/journals/VOLUME.set-aside-N.tar`.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_core::view::journals::JOURNAL_ENDINGS;
use serde::{Deserialize, Serialize};

use crate::container::engine::journals::records::{FileId, Version, list_names, read_version};
use crate::container::implicit::fingerprint;
use crate::files::make_private;
use crate::keeper::record::{self, create_private};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JournalFolder {
    #[serde(skip)]
    records: PathBuf,
    pub(super) volume: String,
    /// The folder of the volume.
    path: PathBuf,
    /// The name of the database in that folder.
    name: String,
    /// The database on the host.
    pub(crate) file: PathBuf,
    /// The database at the last start.
    database: Option<FileId>,
    /// When a move or a restore had last replaced the folder, at that start.
    installed: Option<SystemTime>,
    /// The fingerprint of the folder and the version of the database, once the last container has exited.
    exit: Option<(u64, Version)>,
}

/// True if this host has created or written a file since `time`. A copy gets its time from another host's clock, but that differs
/// from the time of its last change.
fn was_written_since(file: &Metadata, time: SystemTime) -> bool {
    let is_local = (file.mtime(), file.mtime_nsec()) == (file.ctime(), file.ctime_nsec());
    (is_local && file.modified().is_ok_and(|modified| modified > time)) || file.created().is_ok_and(|born| born > time)
}

impl JournalFolder {
    pub(super) fn new(records: &Path, volume: &str, path: PathBuf, name: &str, file: impl Into<PathBuf>) -> Self {
        let file = file.into();
        let records = records.to_owned();
        Self {
            records,
            volume: volume.to_owned(),
            path,
            name: name.to_owned(),
            file,
            database: None,
            installed: None,
            exit: None,
        }
    }

    /// The recorded folders. It forgets those whose volumes are gone.
    pub(super) fn list(records: &Path) -> io::Result<Vec<Self>> {
        let mut folders = Vec::new();
        for name in list_names(records)?.iter().filter(|name| name.ends_with(".folder")) {
            // A damaged record fails the next start of its own service.
            match record::read::<Self>(records, name) {
                Ok(Some(folder)) if folder.is_removed() => ignore_missing(fs::remove_file(records.join(name)))?,
                Ok(Some(folder)) => folders.push(Self { records: records.to_owned(), ..folder }),
                Ok(None) | Err(_) => {}
            }
        }
        Ok(folders)
    }

    /// False while the engine's whole folder of volumes is away, as without its disk.
    fn is_removed(&self) -> bool {
        matches!(self.path.try_exists(), Ok(false)) && self.path.ancestors().nth(2).is_some_and(Path::is_dir)
    }

    /// True if the volume has just been created.
    pub(super) fn is_new(&self) -> io::Result<bool> {
        Ok(fs::read_dir(&self.path)?.next().is_none())
    }

    fn locate_record(&self) -> String {
        format!("{}.folder", self.volume)
    }

    fn read_record(&self) -> io::Result<Option<Self>> {
        let name = self.locate_record();
        let recorded: Option<Self> = record::read(&self.records, &name).map_err(|error| {
            let path = self.records.join(&name);
            io::Error::other(format!(
                "cannot read {}: {error}; delete it unless you have replaced the file",
                path.display()
            ))
        })?;
        Ok(recorded.map(|recorded| Self { records: self.records.clone(), ..recorded }))
    }

    fn write_record(&self) -> io::Result<()> {
        make_private(&self.records)?;
        let path = self.records.join(self.locate_record());
        AtomicFile::new(&path).private().write(&serde_json::to_vec(self)?, Durability::New)
    }

    fn locate(&self, ending: &str) -> PathBuf {
        self.path.join(format!("{}{ending}", self.name))
    }

    /// The journals that have writes. Some modes of SQLite keep a finished one, empty or with zeros first.
    fn open_journals(&self) -> io::Result<Vec<(&'static str, File)>> {
        let mut journals = Vec::new();
        for ending in JOURNAL_ENDINGS {
            // A container can leave a link or a pipe here.
            let path = self.locate(ending);
            if !path.symlink_metadata().is_ok_and(|journal| journal.is_file()) {
                continue;
            }
            let open = || File::options().read(true).custom_flags(libc::O_NOFOLLOW).open(&path);
            let mut first = [0];
            if open()?.read(&mut first)? == 1 && first != [0] {
                journals.push((ending, open()?));
            }
        }
        Ok(journals)
    }

    /// Makes the folder ready for a start, while no container uses it. `installed` is the time at which a move or a
    /// restore has last replaced it, and `arrived` is the version of the database that has come with it. Returns the
    /// archive of a journal that no longer fits the database.
    pub(super) fn prepare(
        &self,
        installed: Option<SystemTime>,
        arrived: Option<Version>,
    ) -> io::Result<Option<PathBuf>> {
        // The container's user is not known. No other user of the host can enter the engine's folder of volumes.
        if fs::metadata(&self.path)?.mode() & 0o777 != 0o777 {
            fs::set_permissions(&self.path, Permissions::from_mode(0o777))?;
        }
        match File::create_new(self.locate("")) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            Ok(_) | Err(_) => {}
        }

        let file = fs::metadata(&self.file)?;
        let database = Some(FileId::of(&file));
        let recorded = self.read_record()?.filter(|recorded| recorded.installed == installed);
        let is_outdated = match &recorded {
            Some(recorded) => {
                let print = fingerprint(&self.path)?;
                let has_changed = |(folder, version)| Some(folder) == print && version != read_version(&file);
                recorded.database != database || recorded.exit.is_some_and(has_changed)
            }
            // The folder has arrived from another host or from a point, together with the database.
            None => installed.is_some_and(|time| {
                was_written_since(&file, time) || arrived.is_some_and(|version| version != read_version(&file))
            }),
        };
        let archive = if is_outdated { self.set_aside()? } else { None };
        // The start may still fail.
        let exit = recorded.filter(|_| !is_outdated).and_then(|recorded| recorded.exit);
        Self { database, installed, exit, ..self.clone() }.write_record()?;
        Ok(archive)
    }

    /// Moves the journal into an archive, and returns that. None if it has no writes.
    pub(crate) fn set_aside(&self) -> io::Result<Option<PathBuf>> {
        let journals = self.open_journals()?;
        if journals.is_empty() {
            return Ok(None);
        }

        make_private(&self.records)?;
        let mut paths = (1_u32..).map(|number| self.records.join(format!("{}.set-aside-{number}.tar", self.volume)));
        let path = paths.find(|path| !path.exists()).ok_or(ErrorKind::AlreadyExists)?;
        let mut archive = tar::Builder::new(create_private(&path)?);
        for (ending, mut journal) in journals {
            archive.append_file(format!("{}{ending}", self.name), &mut journal)?;
        }
        archive.into_inner()?.sync_all()?;
        File::open(&self.records)?.sync_all()?;

        tracing::warn!(file = ?self.file, archive = ?path, "sets a journal aside, because its database has changed");
        for ending in JOURNAL_ENDINGS.into_iter().chain(["-shm"]) {
            ignore_missing(fs::remove_file(self.locate(ending)))?;
        }
        File::open(&self.path)?.sync_all()?;
        Ok(Some(path))
    }

    /// Unpacks the journal that a container has had in its own files.
    pub(crate) fn unpack(&self, archive: &Path) -> io::Result<()> {
        for entry in tar::Archive::new(File::open(archive)?).entries()? {
            let mut entry = entry?;
            let name = entry.path_bytes().into_owned();
            let Some(ending) = JOURNAL_ENDINGS.into_iter().find(|it| name.ends_with(it.as_bytes())) else { continue };
            let path = self.locate(ending);
            ignore_missing(fs::remove_file(&path))?;
            let mut journal = File::create_new(&path)?;
            io::copy(&mut entry, &mut journal)?;

            let header = entry.header();
            let to_id = |id: u64| u32::try_from(id).ok();
            std::os::unix::fs::fchown(&journal, to_id(header.uid()?), to_id(header.gid()?))?;
            journal.set_permissions(Permissions::from_mode(header.mode()? & 0o777))?;
            journal.sync_all()?;
        }
        File::open(&self.path)?.sync_all()
    }

    /// Records that a container may change the database from now on.
    pub(super) fn record_start(&self) -> io::Result<()> {
        if self.exit.is_none() { Ok(()) } else { Self { exit: None, ..self.clone() }.write_record() }
    }

    /// Records the state in which the last container has left the folder and the database. If the folder is as it was
    /// at an earlier exit, that record stays, because the user may have changed the database since.
    pub(super) fn record_exit(&self) -> io::Result<()> {
        let (Some(recorded), Some(print)) = (self.read_record()?, fingerprint(&self.path)?) else { return Ok(()) };
        let file = match File::open(&recorded.file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };
        if recorded.exit.is_some_and(|(earlier, _)| earlier == print) {
            return Ok(());
        }

        // A power cut must not take the file back to a version before the recorded one.
        file.sync_all()?;
        Self { exit: Some((print, read_version(&file.metadata()?))), ..recorded }.write_record()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A folder that a container has left with a journal.
    fn start() -> (tempfile::TempDir, JournalFolder) {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("app.db");
        fs::write(&file, "first").unwrap();
        fs::create_dir(root.path().join("volume")).unwrap();
        let folder = JournalFolder::new(&root.path().join("records"), "v", root.path().join("volume"), "app.db", file);
        assert_eq!(folder.prepare(None, None).unwrap(), None);
        fs::write(folder.locate("-wal"), "rows").unwrap();
        (root, folder)
    }

    #[test]
    fn journal_stays_after_a_power_cut_although_its_database_has_changed() {
        let (_root, folder) = start();
        fs::write(&folder.file, "checkpoint").unwrap();
        assert_eq!(folder.prepare(None, None).unwrap(), None);
        assert!(folder.locate("-wal").exists());
    }

    #[test]
    fn journal_is_set_aside_if_its_database_changes_after_the_exit() {
        let (_root, folder) = start();
        folder.record_exit().unwrap();
        assert_eq!(folder.prepare(None, None).unwrap(), None, "a start that then fails");
        fs::write(&folder.file, "from a backup").unwrap();
        folder.record_exit().unwrap();

        let archive = folder.prepare(None, None).unwrap().unwrap();
        assert!(!folder.locate("-wal").exists());
        folder.unpack(&archive).unwrap();
        assert_eq!(fs::read_to_string(folder.locate("-wal")).unwrap(), "rows");
    }

    #[test]
    fn journal_that_has_arrived_stays_unless_its_database_was_written_here() {
        for is_written in [false, true] {
            let (_root, folder) = start();
            let installed = fs::metadata(&folder.file).unwrap().created().unwrap_or(SystemTime::UNIX_EPOCH);
            File::open(&folder.file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            // The clock of files advances in ticks.
            while is_written && fs::metadata(&folder.file).unwrap().modified().unwrap() <= installed {
                fs::write(&folder.file, "without the journal").unwrap();
            }
            assert_eq!(folder.prepare(Some(installed), None).unwrap().is_some(), is_written);
        }
    }

    #[test]
    fn journal_that_has_arrived_is_set_aside_if_a_file_with_an_old_time_has_replaced_its_database() {
        for is_replaced in [false, true] {
            let (_root, folder) = start();
            let arrived = read_version(&fs::metadata(&folder.file).unwrap());
            if is_replaced {
                // `cp -p` writes into the file, and gives it the time of the source.
                fs::write(&folder.file, "other").unwrap();
                File::open(&folder.file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            }
            assert_eq!(folder.prepare(Some(SystemTime::now()), Some(arrived)).unwrap().is_some(), is_replaced);
        }
    }

    #[test]
    fn record_matches_golden_bytes() {
        let golden = concat!(
            r#"{"volume":"v","path":"/v","name":"a.db","file":"/a.db","#,
            r#""database":{"inode":7,"born":9},"installed":{"secs_since_epoch":4,"nanos_since_epoch":6},"#,
            r#""exit":[5,[1,2,3]]}"#,
        );
        let folder: JournalFolder = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&folder).unwrap(), golden);
    }
}
