//! Changes the files of a copy, as the sender's commands say.
//!
//! A replay repeats commands whose effect, and that of later commands, may be on the disk already. That ends in the
//! same state: a command that finds another entry than it did the first time is followed by that entry's removal.
//! A rename stands between two barriers, so a replay finds either its old name or its result.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FallocateFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::error::{AtPath as _, CopyError};
use crate::packing::Unpacker;
use crate::staging::{DATA, Staging};
use crate::tree::{Entry, has_vanished};
use crate::wire::{Command, Kind};

/// The entry that commands apply to.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "there is only one")]
enum Open {
    Nothing,
    /// A replay has not found the entry's folder.
    Skipped,
    Entry {
        /// Its path for messages.
        label: PathBuf,
        entry: Entry,
        /// Set for a regular file.
        file: Option<File>,
    },
}

pub(super) struct Applier {
    open: Open,
    unpacker: Unpacker,
    is_replay: bool,
}

impl Applier {
    pub(super) fn new(is_replay: bool) -> Self {
        Self { open: Open::Nothing, unpacker: Unpacker::default(), is_replay }
    }

    pub(super) fn apply(&mut self, staging: &Staging, command: Command, payload: &[u8]) -> Result<(), CopyError> {
        match (command, &self.open) {
            (Command::Remove(path), _) => self.change(staging, &PathBuf::from(path), remove).map(drop),
            (Command::HardLink { path, original, .. }, _) => {
                let path = PathBuf::from(path);
                let link = |original: &Path| {
                    // In a replay, a folder of a later cut may have taken the original's name.
                    if fs::symlink_metadata(original)?.is_dir() {
                        return Err(Errno::NOENT.into());
                    }
                    in_parent(staging, &path, |at| replace(at, || fs::hard_link(original, at)))
                };
                self.change(staging, &PathBuf::from(original), link).map(drop)
            }
            (Command::Rename { from, to }, _) => {
                let rename = |old: &Path| in_parent(staging, to.as_ref(), |new| fs::rename(old, new));
                self.change(staging, from.as_ref(), rename).map(drop)
            }
            (Command::Open(path, kind), _) => {
                let path = PathBuf::from(path);
                self.open = match self.change(staging, &path, |at| open(at, &kind))? {
                    Some((entry, file)) => Open::Entry { label: label(staging, &path), entry, file },
                    None => Open::Skipped,
                };
                Ok(())
            }
            (
                Command::Write { .. } | Command::WritePacked { .. } | Command::Punch { .. } | Command::Close(_),
                Open::Skipped,
            ) => Ok(()),
            (Command::Write { offset, .. }, Open::Entry { label, file: Some(file), .. }) => {
                file.write_all_at(payload, offset).at(label)
            }
            (Command::WritePacked { offset, size, .. }, Open::Entry { label, file: Some(file), .. }) => {
                self.unpacker.unpack(payload, size).and_then(|block| file.write_all_at(block, offset)).at(label)
            }
            (Command::Punch { offset, length }, Open::Entry { label, file: Some(file), .. }) => {
                punch(file, offset, length.into()).at(label)
            }
            (Command::Close(attributes), Open::Entry { label, entry, .. }) => {
                attributes.apply(entry).at(label)?;
                self.open = Open::Nothing;
                Ok(())
            }
            _ => Err(CopyError::Protocol),
        }
    }

    /// Calls `act` with a path to an entry of the copy. None if a replay does not find it.
    fn change<T>(
        &self,
        staging: &Staging,
        path: &Path,
        act: impl FnOnce(&Path) -> io::Result<T>,
    ) -> Result<Option<T>, CopyError> {
        match in_parent(staging, path, act) {
            Err(error) if self.is_replay && has_vanished(&error) => Ok(None),
            result => result.map(Some).at(&label(staging, path)),
        }
    }
}

/// The path of an entry of a copy, for messages.
pub(super) fn label(staging: &Staging, path: &Path) -> PathBuf {
    staging.path().join(DATA).join(path)
}

/// Calls `act` with a path to an entry of the copy. Only the last component of that path can be a link.
fn in_parent<T>(staging: &Staging, path: &Path, act: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let path = Path::new(DATA).join(path);
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidFilename)?;
    let parent = staging.entry().open(parent)?;
    // A link's alias would lead on to its target.
    if !parent.metadata.is_dir() {
        return Err(Errno::NOTDIR.into());
    }
    act(&parent.alias().join(name))
}

/// Creates an entry, and first removes another that has its name.
fn replace<T>(at: &Path, create: impl Fn() -> io::Result<T>) -> io::Result<T> {
    match create() {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => remove(at).and_then(|()| create()),
        created => created,
    }
}

/// Opens an entry, and creates it if it is missing or of another kind. A regular file is also opened for writing.
pub(super) fn open(at: &Path, kind: &Kind) -> io::Result<(Entry, Option<File>)> {
    let existing = || fs::symlink_metadata(at);
    let open = |flags| rustix::fs::open(at, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
    match kind {
        Kind::File { size } => {
            let file = File::from(match existing().is_ok_and(|found| found.is_file()) {
                true => open(OFlags::WRONLY)?,
                false => replace(at, || Ok(open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?))?,
            });
            let entry = Entry::new(file.try_clone()?)?;
            if entry.metadata.len() != *size {
                file.set_len(*size)?;
            }
            return Ok((entry, Some(file)));
        }
        Kind::Folder if existing().is_ok_and(|found| found.is_dir()) => {}
        Kind::Folder => replace(at, || DirBuilder::new().mode(0o700).create(at))?,
        Kind::Link { target } => replace(at, || symlink(OsStr::from_bytes(target), at))?,
        Kind::PipeOrDevice { mode, device } => {
            replace(at, || Ok(rustix::fs::mknodat(CWD, at, FileType::from_raw_mode(*mode), Mode::empty(), *device)?))?;
        }
    }
    Ok((Entry::new(open(OFlags::PATH)?.into())?, None))
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

fn punch(file: &File, offset: u64, length: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length) {
        Err(Errno::NOTSUP) => {
            let length = file.metadata()?.len().saturating_sub(offset).min(length);
            file.write_all_at(&vec![0; length as usize], offset)
        }
        other => Ok(other?),
    }
}
