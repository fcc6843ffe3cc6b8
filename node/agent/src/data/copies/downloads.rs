//! Sends a volume of a point to a client, as a tar archive.
//!
//! A point arrives as a stream of changes, so this node first rebuilds it in `DATA/copies/downloads`.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dunlin_api::POINT_ARCHIVE_ROOT;
use dunlin_core::contract::MoveFailure;
use dunlin_core::view::journals::JOURNAL_ENDINGS;
use dunlin_drivers::on_thread;
use dunlin_gossip::model::VolumeName;
use futures_util::{Stream, stream};
use tar::{EntryType, Header};
use tokio::sync::{RwLock, mpsc, oneshot};

use super::Copier;
use super::history::PointSource;
use super::journals::append;

/// The folder of all downloads, in that of the copies.
const FOLDER: &str = "downloads";
/// The size of a piece of the archive, and how many pieces may wait for a slow client (guesses).
const PIECE: usize = 256 << 10;
const QUEUED_PIECES: usize = 4;

/// Each download holds this for reading, so that the deletion of stale ones takes none that is running.
static IN_USE: RwLock<()> = RwLock::const_new(());

/// Passes bytes from a thread to the task that answers the client.
struct Pieces(mpsc::Sender<io::Result<Bytes>>);

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes))).map_err(|_| ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Copier {
    /// Rebuilds a volume of a point, and returns its archive. An archive that is incomplete ends with an error.
    /// `roots` has all volumes of the point.
    pub(crate) async fn download_point(
        self,
        source: PointSource,
        roots: Vec<VolumeName>,
        volume: VolumeName,
    ) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + 'static, MoveFailure> {
        let downloads = self.folder.join(FOLDER);
        let (report, rebuilt) = oneshot::channel();
        let (sender, mut pieces) = mpsc::channel(QUEUED_PIECES);
        // The task outlives a client that hangs up, and so always deletes the folder.
        tokio::spawn(async move {
            let _in_use = IN_USE.read().await;
            let folder = match on_thread(move || create_folder(&downloads)).await.flatten() {
                Ok(folder) => folder,
                Err(failure) => {
                    let _client_is_gone = report.send(Err(failure));
                    return;
                }
            };
            let root = folder.join(POINT_ARCHIVE_ROOT);
            let exported = self.export_with_journals(source, &roots, volume, &root).await;
            let is_whole = exported.is_ok();
            let _client_is_gone = report.send(exported);

            let errors = sender.clone();
            if is_whole {
                let packed = on_thread(move || pack(&root, BufWriter::with_capacity(PIECE, Pieces(sender)))).await;
                if let Err(error) = packed.unwrap_or_else(|failure| Err(io::Error::other(failure.to_string()))) {
                    tracing::warn!(%error, "cannot send the files of a point");
                    let _client_is_gone = errors.send(Err(error)).await;
                }
            }
            drop(errors);
            delete(folder).await;
        });
        rebuilt.await.map_err(|_| MoveFailure::Transient("the agent is stopping".to_owned()))??;
        Ok(stream::poll_fn(move |context| pieces.poll_recv(context)))
    }

    /// Deletes the downloads that an earlier agent has left.
    pub(super) async fn delete_stale_downloads(self) {
        let _alone = IN_USE.write().await;
        delete(self.folder.join(FOLDER)).await;
    }
}

/// Creates a private folder with the lowest free number. Each path of an export gets a slot, so few paths are used.
fn create_folder(downloads: &Path) -> Result<PathBuf, MoveFailure> {
    let describe = |error| MoveFailure::Permanent(format!("{}: {error}", downloads.display()));
    fs::create_dir_all(downloads).map_err(describe)?;
    let mut number = 0_u32;
    loop {
        let folder = downloads.join(number.to_string());
        match DirBuilder::new().mode(0o700).create(&folder) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
            created => return created.map(|()| folder).map_err(describe),
        }
    }
}

async fn delete(folder: PathBuf) {
    match tokio::fs::remove_dir_all(&folder).await {
        Ok(()) => tracing::info!(?folder, "has deleted the files of a download"),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(?folder, %error, "cannot delete the files of a download"),
    }
}

/// Writes a file or folder as an archive, with any journal beside it. It leaves out sockets, pipes and devices, which
/// hold no data.
fn pack(root: &Path, to: impl Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(to);
    archive.follow_symlinks(false);
    let mut first_names: BTreeMap<u64, PathBuf> = BTreeMap::new();
    let journals = JOURNAL_ENDINGS.map(|ending| (append(root, ending), append(POINT_ARCHIVE_ROOT.as_ref(), ending)));
    let mut open: Vec<(PathBuf, PathBuf)> = journals.into_iter().filter(|(path, _)| path.exists()).collect();
    open.push((root.to_owned(), PathBuf::from(POINT_ARCHIVE_ROOT)));
    while let Some((path, name)) = open.pop() {
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                open.push((entry.path(), name.join(entry.file_name())));
            }
        } else if metadata.is_file() && metadata.nlink() > 1 {
            if let Some(first) = first_names.get(&metadata.ino()) {
                let mut header = Header::new_gnu();
                header.set_metadata(&metadata);
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                archive.append_link(&mut header, &name, first)?;
                continue;
            }
            first_names.insert(metadata.ino(), name.clone());
        } else if !metadata.is_file() && !metadata.is_symlink() {
            continue;
        }
        archive.append_path_with_name(&path, &name)?;
    }
    archive.into_inner()?.flush()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn archive_keeps_links_and_leaves_out_sockets() {
        let source = tempfile::tempdir().expect("a folder");
        let long = "n".repeat(200);
        fs::write(source.path().join(&long), "rows").expect("a file");
        fs::hard_link(source.path().join(&long), source.path().join(format!("{long}2"))).expect("a link");
        symlink("/absent", source.path().join("link")).expect("a link");
        UnixListener::bind(source.path().join("socket")).expect("a socket");
        let mut bytes = Vec::new();
        pack(source.path(), &mut bytes).expect("an archive");

        let target = tempfile::tempdir().expect("a folder");
        tar::Archive::new(bytes.as_slice()).unpack(target.path()).expect("a valid archive");
        let root = target.path().join(POINT_ARCHIVE_ROOT);
        assert_eq!(fs::read_to_string(root.join(&long)).expect("a file"), "rows");
        assert_eq!(root.join(&long).metadata().expect("a file").nlink(), 2);
        assert_eq!(fs::read_link(root.join("link")).expect("a link"), Path::new("/absent"));
        assert!(!root.join("socket").exists());
    }

    #[test]
    fn archive_of_a_database_has_its_journal() {
        let source = tempfile::tempdir().expect("a folder");
        fs::write(source.path().join("data"), "pages").expect("a file");
        fs::write(source.path().join("data-wal"), "rows").expect("a file");
        let mut bytes = Vec::new();
        pack(&source.path().join("data"), &mut bytes).expect("an archive");

        let target = tempfile::tempdir().expect("a folder");
        tar::Archive::new(bytes.as_slice()).unpack(target.path()).expect("a valid archive");
        assert_eq!(fs::read_to_string(target.path().join("data-wal")).expect("a file"), "rows");
    }

    #[test]
    fn concurrent_downloads_get_folders_of_their_own() {
        let downloads = tempfile::tempdir().expect("a folder");
        let first = create_folder(downloads.path()).expect("a folder");
        assert_ne!(create_folder(downloads.path()).expect("a folder"), first);
    }
}
