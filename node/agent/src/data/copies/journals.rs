//! Keeps an SQLite database that is mounted as a single file together with its journal.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use dunlin_core::contract::MoveFailure;
use dunlin_core::view::journals::{JOURNAL_ENDINGS, is_journal_of};
use dunlin_drivers::on_thread;
use dunlin_gossip::model::VolumeName;

use super::Copier;
use super::history::PointSource;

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

    /// Writes a volume of a point to a path of this host. If it is a database, and `roots` has the volume with its
    /// journal, that journal goes beside it, where SQLite looks for it.
    pub(crate) async fn export_with_journal(
        &self,
        source: PointSource,
        roots: &[VolumeName],
        volume: VolumeName,
        path: &Path,
    ) -> Result<(), MoveFailure> {
        let Some(journal) = roots.iter().find(|root| is_journal_of(root, &volume)) else {
            return self.export_point(source, volume, path).await;
        };
        // An earlier journal would corrupt the restored database.
        if let Some(other) = JOURNAL_ENDINGS.iter().map(|ending| append(path, ending)).find(|other| other.exists()) {
            return Err(MoveFailure::Permanent(format!("{} is in the way", other.display())));
        }

        let folder = append(path, ".dunlin-journal");
        self.export_point(source.clone(), volume, path).await?;
        self.export_point(source, journal.clone(), &folder).await?;
        let database = path.to_owned();
        let moved = on_thread(move || move_journal(&folder, &database)).await?;
        moved.map_err(|error| MoveFailure::Permanent(format!("cannot put its journal beside it: {error}")))
    }
}

fn append(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

/// Moves the journal in a restored folder beside its database, and removes that folder.
fn move_journal(folder: &Path, database: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().into_string().map_err(|_| ErrorKind::InvalidFilename)?;
        // The mount point of the database is an empty file, whose name may have such an ending too.
        if let Some(ending) = JOURNAL_ENDINGS.iter().find(|ending| name.ends_with(**ending))
            && entry.metadata().is_ok_and(|file| file.is_file() && file.len() > 0)
        {
            fs::rename(entry.path(), append(database, ending))?;
        }
    }
    fs::remove_dir_all(folder)
}
