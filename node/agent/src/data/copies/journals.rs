//! Keeps an SQLite database that is mounted as a single file together with its journal.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_core::contract::MoveFailure;
use dunlin_core::view::journals::{JOURNAL_ENDINGS, is_journal_of, tag_journal};
use dunlin_drivers::on_thread;
use dunlin_gossip::model::VolumeName;

use super::Copier;
use super::history::PointSource;
use crate::run::Agent;

/// SQLite writes to a database soon after it has written to its WAL. A later write has probably not used that WAL.
const MAX_CHECKPOINT_TIME: Duration = Duration::from_secs(60);

impl Copier {
    /// Selects the databases whose journals lie in a container or an archive, and so get no copy.
    pub(crate) async fn select_stranded(self, paths: BTreeSet<String>) -> BTreeSet<String> {
        let mut stranded = BTreeSet::new();
        for path in paths {
            if self.drivers.has_stranded_journal(path.as_ref()).await {
                stranded.insert(path);
            }
        }
        stranded
    }

    /// Writes a volume of a point to a path of this host. `roots` has all volumes of that point. The journal of each
    /// database that was mounted as a single file goes beside that database, where SQLite looks for it.
    pub(crate) async fn export_with_journals(
        &self,
        source: PointSource,
        roots: &[VolumeName],
        volume: VolumeName,
        path: &Path,
    ) -> Result<(), MoveFailure> {
        let is_database = roots.iter().any(|root| is_journal_of(root, &volume));
        // An earlier journal would corrupt the restored database.
        if is_database && let Some(other) = find_journal_beside(path) {
            return Err(MoveFailure::Permanent(format!("{} is in the way", other.display())));
        }
        self.export_point(source.clone(), volume.clone(), path).await?;

        let journals: Vec<VolumeName> = roots.iter().filter(|root| !root.is_folder()).cloned().collect();
        if !volume.is_folder() || journals.is_empty() {
            return Ok(());
        }
        let describe = |error: io::Error| MoveFailure::Permanent(format!("cannot restore SQLite's journal: {error}"));
        let exported = path.to_owned();
        let databases = on_thread(move || list_databases(&volume, exported, &journals)).await?.map_err(describe)?;

        for Database { original, path, journal } in databases {
            let folder = append(&path, ".dunlin-journal");
            self.export_point(source.clone(), journal.clone(), &folder).await?;
            // The volume outlasts a change from a mount of the file to one of its folder. Its journal is then outdated.
            let is_in_use = move |agent: &mut Agent| {
                let view = agent.node.view();
                view.volumes().contains_key(&journal).then(|| !view.list_lone_paths(&original).is_empty())
            };
            let is_current = if is_database { Some(true) } else { self.ask(is_in_use).await? };
            let restore = move || {
                // A cluster that does not know the volume has only the times of the files.
                let is_current = is_current.map_or_else(|| has_recent_wal(&folder, &path), Ok)?;
                move_journal(&folder, &path, is_current)
            };
            on_thread(restore).await?.map_err(describe)?;
        }
        Ok(())
    }
}

/// A restored file whose journal is a volume of the same point.
struct Database {
    /// Its path on its home.
    original: VolumeName,
    path: PathBuf,
    journal: VolumeName,
}

/// Finds the databases in a restored file or folder, because the name of a journal has only a hash of its file's path.
fn list_databases(volume: &VolumeName, exported: PathBuf, journals: &[VolumeName]) -> io::Result<Vec<Database>> {
    let mut databases = Vec::new();
    let kind = fs::symlink_metadata(&exported)?.file_type();
    let mut pending = vec![(volume.0.clone(), exported, kind)];
    while let Some((original, path, kind)) = pending.pop() {
        if kind.is_dir() {
            let entries = match fs::read_dir(&path) {
                // A copy can have paths that are too long for the kernel, unlike a mount.
                Err(error) if error.kind() == ErrorKind::InvalidFilename => continue,
                entries => entries?,
            };
            for entry in entries {
                let entry = entry?;
                pending.push((format!("{original}/{}", entry.file_name().display()), entry.path(), entry.file_type()?));
            }
        } else if kind.is_file() {
            let tag = tag_journal(&original);
            if let Some(journal) = journals.iter().find(|journal| journal.0.contains(&tag)) {
                databases.push(Database { original: VolumeName(original), path, journal: journal.clone() });
            }
        }
    }
    Ok(databases)
}

pub(super) fn append(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

fn find_journal_beside(database: &Path) -> Option<PathBuf> {
    JOURNAL_ENDINGS.iter().map(|ending| append(database, ending)).find(|path| path.symlink_metadata().is_ok())
}

/// False if a restored folder has a WAL that is much older than the last write to its database.
fn has_recent_wal(folder: &Path, database: &Path) -> io::Result<bool> {
    let written_at = database.metadata()?.modified()?;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let file = entry.metadata()?;
        let is_wal = entry.file_name().as_encoded_bytes().ends_with(b"-wal") && file.len() > 0;
        if is_wal && file.modified()? + MAX_CHECKPOINT_TIME < written_at {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Moves the journal in a restored folder beside its database, and removes that folder. A journal stays in the folder
/// unless it `is_current`, and the database has no other one.
fn move_journal(folder: &Path, database: &Path, is_current: bool) -> io::Result<()> {
    let may_move = is_current && find_journal_beside(database).is_none();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().into_string().map_err(|_| ErrorKind::InvalidFilename)?;
        // The mount point of the database is an empty file, whose name may have such an ending too.
        if let Some(ending) = JOURNAL_ENDINGS.iter().find(|ending| name.ends_with(**ending))
            && entry.metadata().is_ok_and(|file| file.is_file() && file.len() > 0)
        {
            if !may_move {
                return Ok(());
            }
            fs::rename(entry.path(), append(database, ending))?;
        }
    }
    fs::remove_dir_all(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_that_is_much_older_than_its_database_is_not_recent() {
        let folder = tempfile::tempdir().expect("a folder");
        let database = folder.path().join("app.db");
        fs::write(&database, "pages").expect("a file");
        fs::write(folder.path().join("app.db-wal"), "rows").expect("a file");
        assert!(has_recent_wal(folder.path(), &database).expect("the times"));

        let later = std::time::SystemTime::now() + 2 * MAX_CHECKPOINT_TIME;
        fs::File::open(&database).and_then(|file| file.set_modified(later)).expect("a new time");
        assert!(!has_recent_wal(folder.path(), &database).expect("the times"));
    }

    #[test]
    fn journal_that_may_not_fit_its_database_stays_in_its_folder() {
        for (is_current, beside, expected) in
            [(true, None, Some("rows")), (false, None, None), (true, Some("own"), Some("own"))]
        {
            let root = tempfile::tempdir().expect("a folder");
            let folder = root.path().join("app.db.dunlin-journal");
            let journal = root.path().join("app.db-wal");
            fs::create_dir(&folder).expect("a folder");
            fs::write(folder.join("app.db-wal"), "rows").expect("a file");
            if let Some(text) = beside {
                fs::write(&journal, text).expect("a file");
            }

            move_journal(&folder, &root.path().join("app.db"), is_current).expect("a move");
            assert_eq!(fs::read_to_string(journal).ok().as_deref(), expected);
            assert_eq!(folder.exists(), expected != Some("rows"));
        }
    }
}
