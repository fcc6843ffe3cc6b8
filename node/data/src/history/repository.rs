//! The files of a repository. Each but `config` is named after the hash of its content.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::HistoryError;
use super::crypto::{Key, KeyFile, draw_random};
use super::format::Id;
use crate::error::{AtPath as _, CopyError};
use crate::staging::check_room;

pub(super) const DATA: &str = "data";
pub(super) const INDEX: &str = "index";
pub(super) const SNAPSHOTS: &str = "snapshots";
const KEYS: &str = "keys";
const REPOSITORY: &str = "repository";
const PASSWORD: &str = "password";
/// The extension of a file or repository that is still being written. [`AtomicFile::new`] uses it too.
const PARTIAL: &str = "partial";
/// restic demands an irreducible polynomial for its own way to cut chunks.
const POLYNOMIAL: &str = "25b468838dcb75";
/// The first byte of a compressed JSON document.
const COMPRESSED: u8 = 2;
/// The level of zstd.
pub(super) const LEVEL: i32 = 1;

#[derive(Debug)]
pub(super) struct Repository {
    pub(super) path: PathBuf,
    pub(super) key: Key,
}

impl Repository {
    /// Opens the repository in a history's folder, if there is one.
    pub(super) fn open(folder: &Path) -> Result<Option<Self>, CopyError> {
        let path = folder.join(REPOSITORY);
        if !path.try_exists().at(&path)? {
            return Ok(None);
        }
        let password_path = folder.join(PASSWORD);
        let password = fs::read(&password_path).at(&password_path)?;
        let mut failure = HistoryError::WrongPassword(password_path);
        for file in list_folder(&path.join(KEYS))? {
            let Some(id) = parse_name(&file) else { continue };
            let bytes = fs::read(&file).at(&file)?;
            if Id::of(&bytes) != id {
                failure = HistoryError::Damaged(file);
            } else if let Ok(locked) = serde_json::from_slice::<KeyFile>(&bytes)
                && let Some(key) = locked.unlock(password.trim_ascii())
            {
                return Ok(Some(Self { path, key }));
            }
        }
        Err(failure.into())
    }

    /// Creates a password and a repository. The repository gets its name last, so a crash leaves none or a whole one.
    pub(super) fn create(folder: &Path) -> Result<Self, CopyError> {
        let path = folder.join(REPOSITORY);
        let partial = path.with_extension(PARTIAL);
        ignore_missing(fs::remove_dir_all(&partial)).at(&partial)?;
        for name in [DATA, INDEX, SNAPSHOTS, KEYS, "locks"] {
            create_folder(&partial.join(name))?;
        }
        // An earlier password may open a repository that an operator has moved away.
        let password_path = folder.join(PASSWORD);
        if !password_path.try_exists().at(&password_path)? {
            write_file(&password_path, Id(draw_random().at(folder)?).to_string().as_bytes())?;
        }
        let password = fs::read(&password_path).at(&password_path)?;
        let key = Key::new(draw_random().at(folder)?);
        let locked = serde_json::to_vec(&KeyFile::lock(&key, password.trim_ascii()).at(folder)?).at(folder)?;
        write_file(&partial.join(KEYS).join(Id::of(&locked).to_string()), &locked)?;
        let id = Id(draw_random().at(folder)?);
        let config = format!(r#"{{"version":2,"id":"{id}","chunker_polynomial":"{POLYNOMIAL}"}}"#);
        write_file(&partial.join("config"), &key.seal(config.as_bytes()).at(folder)?)?;
        fs::rename(&partial, &path).at(&path)?;
        sync_parent(&path)?;
        Ok(Self { path, key })
    }

    pub(super) fn locate(&self, section: &str, id: Id) -> PathBuf {
        let name = id.to_string();
        let folder = self.path.join(section);
        if section == DATA { folder.join(&name[..2]).join(name) } else { folder.join(name) }
    }

    fn list_files(&self, section: &str) -> Result<Vec<PathBuf>, CopyError> {
        let entries = list_folder(&self.path.join(section))?;
        if section != DATA {
            return Ok(entries);
        }
        let mut files = Vec::new();
        for folder in entries.iter().filter(|entry| entry.is_dir()) {
            files.extend(list_folder(folder)?);
        }
        Ok(files)
    }

    pub(super) fn list(&self, section: &str) -> Result<Vec<Id>, CopyError> {
        let mut ids: Vec<_> = self.list_files(section)?.iter().filter_map(|file| parse_name(file)).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Deletes the files that a crash has left half written.
    pub(super) fn remove_partial_files(&self) -> Result<(), CopyError> {
        for section in [DATA, INDEX, SNAPSHOTS] {
            for file in self.list_files(section)? {
                if file.extension().is_some_and(|extension| extension == PARTIAL) {
                    fs::remove_file(&file).at(&file)?;
                }
            }
        }
        Ok(())
    }

    /// Reads and verifies an index file or a snapshot.
    pub(super) fn load<T: DeserializeOwned>(&self, section: &str, id: Id) -> Result<T, CopyError> {
        let path = self.locate(section, id);
        let sealed = fs::read(&path).at(&path)?;
        let plain = self.key.unseal(&sealed).filter(|_| Id::of(&sealed) == id);
        let json = match plain.as_deref() {
            Some([COMPRESSED, compressed @ ..]) => zstd::decode_all(compressed).ok(),
            _ => plain,
        };
        json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(|| HistoryError::Damaged(path).into())
    }

    /// Writes an index file or a snapshot durably.
    pub(super) fn store(&self, section: &str, document: &impl Serialize) -> Result<Id, CopyError> {
        let json = serde_json::to_vec(document).at(&self.path)?;
        let mut plain = vec![COMPRESSED];
        plain.extend(zstd::bulk::compress(&json, LEVEL).at(&self.path)?);
        self.write(section, &self.key.seal(&plain).at(&self.path)?)
    }

    pub(super) fn write(&self, section: &str, bytes: &[u8]) -> Result<Id, CopyError> {
        let id = Id::of(bytes);
        let path = self.locate(section, id);
        create_folder(parent(&path))?;
        write_file(&path, bytes)?;
        Ok(id)
    }

    /// Removes files. For snapshots and index files, this and all earlier changes of their folder become durable.
    pub(super) fn remove(&self, section: &str, ids: &[Id]) -> Result<(), CopyError> {
        for id in ids {
            let path = self.locate(section, *id);
            ignore_missing(fs::remove_file(&path)).at(&path)?;
        }
        sync_folder(&self.path.join(section))
    }

    pub(super) fn check_room(&self, bytes: usize) -> Result<(), CopyError> {
        check_room(&File::open(&self.path).at(&self.path)?, &self.path, bytes as u64)
    }
}

fn parse_name(file: &Path) -> Option<Id> {
    Id::parse(file.file_name()?.to_str()?)
}

fn list_folder(folder: &Path) -> Result<Vec<PathBuf>, CopyError> {
    fs::read_dir(folder).at(folder)?.map(|entry| Ok(entry.at(folder)?.path())).collect()
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

/// Creates a private folder durably, with the folders above it.
fn create_folder(path: &Path) -> Result<(), CopyError> {
    let mut builder = DirBuilder::new();
    match builder.mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        Err(error) if error.kind() == ErrorKind::NotFound && parent(path) != path => {
            create_folder(parent(path))?;
            builder.create(path).at(path)?;
        }
        created => created.at(path)?,
    }
    sync_parent(path)
}

fn sync_folder(folder: &Path) -> Result<(), CopyError> {
    File::open(folder).and_then(|folder| folder.sync_all()).at(folder)
}

pub(super) fn sync_parent(path: &Path) -> Result<(), CopyError> {
    sync_folder(parent(path))
}

pub(super) fn write_file(path: &Path, bytes: &[u8]) -> Result<(), CopyError> {
    AtomicFile::new(path).private().write(bytes, Durability::New).at(path)
}
