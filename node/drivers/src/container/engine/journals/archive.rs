//! Copies a file's journal out of a stopped container into a tar archive.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::MountPoint;
use bollard::query_parameters::DownloadFromContainerOptions;
use bytes::{Buf as _, Bytes};
use dunlin_core::view::journals::JOURNAL_ENDINGS;
use futures_util::stream::LocalBoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::runtime::Handle;

use super::records::MountedFile;
use crate::container::calls::{call, status, text};
use crate::keeper::record::create_private;

/// Reads an answer of the engine on a thread that may block.
struct Answer<'a> {
    pieces: LocalBoxStream<'a, Result<Bytes, Error>>,
    rest: Bytes,
}

impl Read for Answer<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match Handle::current().block_on(call(self.pieces.try_next())) {
                Ok(Some(piece)) => self.rest = piece,
                Ok(None) => return Ok(0),
                Err(error) if status(&error) == Some(404) => return Err(ErrorKind::NotFound.into()),
                Err(error) => return Err(io::Error::other(text(&error))),
            }
        }
        (&mut self.rest).reader().read(buffer)
    }
}

/// Writes an archive with a file's journals, and syncs it. False if the container has none. Blocks.
pub(super) fn download(docker: &Docker, file: &MountedFile, mounts: &[MountPoint], to: &Path) -> io::Result<bool> {
    // To read one path, the engine sets up all mounts. It would create a missing source as an empty folder.
    let sources = mounts.iter().filter(|mount| mount.typ.as_deref() == Some("bind")).flat_map(|mount| &mount.source);
    if sources.map(Path::new).all(Path::exists) {
        match write_archive(to, |archive| copy_by_path(docker, file, archive)) {
            Ok(has_journal) => return Ok(has_journal),
            Err(error) => tracing::info!(file.container, %error, "reads a whole container to find a journal"),
        }
    }

    let paths = JOURNAL_ENDINGS.map(|ending| PathBuf::from(format!("{}{ending}", file.target.trim_start_matches('/'))));
    let export = docker.export_container(&file.container).boxed_local();
    write_archive(to, |archive| copy_files(export, archive, |path| paths.iter().any(|wanted| wanted == path)))
}

/// False if each journal in an archive is finished. Some modes of SQLite keep such a one, empty or with zeros first.
pub(super) fn has_writes(archive: &Path) -> io::Result<bool> {
    for entry in tar::Archive::new(File::open(archive)?).entries()? {
        let mut first = [0];
        if entry?.read(&mut first)? == 1 && first != [0] {
            return Ok(true);
        }
    }
    Ok(false)
}

fn write_archive(to: &Path, fill: impl FnOnce(&mut tar::Builder<File>) -> io::Result<bool>) -> io::Result<bool> {
    let mut archive = tar::Builder::new(create_private(to)?);
    let has_files = fill(&mut archive)?;
    if has_files {
        archive.into_inner()?.sync_all()?;
    }
    Ok(has_files)
}

fn copy_by_path(docker: &Docker, file: &MountedFile, to: &mut tar::Builder<File>) -> io::Result<bool> {
    let mut has_files = false;
    for ending in JOURNAL_ENDINGS {
        let options = DownloadFromContainerOptions { path: format!("{}{ending}", file.target) };
        let answer = docker.download_from_container(&file.container, Some(options)).boxed_local();
        match copy_files(answer, to, |path| path.components().count() == 1) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            copied => has_files |= copied?,
        }
    }
    Ok(has_files)
}

/// Copies the wanted files of an engine's archive, without their folders. False if none has content.
fn copy_files(
    pieces: LocalBoxStream<'_, Result<Bytes, Error>>,
    to: &mut tar::Builder<File>,
    is_wanted: impl Fn(&Path) -> bool,
) -> io::Result<bool> {
    let mut has_files = false;
    for entry in tar::Archive::new(Answer { pieces, rest: Bytes::new() }).entries()? {
        let entry = entry?;
        let path = entry.path()?.into_owned();
        let original = entry.header();
        if !original.entry_type().is_file() || entry.size() == 0 || !is_wanted(&path) {
            continue;
        }

        let mut header = tar::Header::new_gnu();
        header.set_size(entry.size());
        header.set_mode(original.mode()?);
        header.set_uid(original.uid()?);
        header.set_gid(original.gid()?);
        header.set_mtime(original.mtime()?);
        to.append_data(&mut header, path.file_name().unwrap_or_default(), entry)?;
        has_files = true;
    }
    Ok(has_files)
}
