//! Tries the changes of a cut on a scratch entry, before the cut is acknowledged.
//!
//! The standby's file system may hold less than the home's: fewer extended attributes, shorter links, smaller files. A
//! cut that fails while it is applied would leave the copy between two states.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use dunlin_atomic_file::ignore_missing;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::wire::codec;
use rustix::fs::FileType;
use rustix::io::Errno;
use serde::Serialize;

use super::apply::{label, open, remove};
use crate::attributes::Attributes;
use crate::error::CopyError;
use crate::file_system::FileSystem;
use crate::staging::{DATA, PROBE, Staging};
use crate::tree::Entry;
use crate::wire::{Command, Kind};

/// The most demands that are remembered.
const MAX_PASSED: usize = 4_096;
/// Sizes of files count as different demands in steps of this many bytes.
const SIZE_STEP: u64 = 1 << 30;

/// The demands that the file system of one staging folder has met. Most changes repeat one, and need no trial.
#[derive(Debug, Default)]
pub(super) struct Rehearsal {
    passed: BTreeSet<u64>,
    /// The entry that the last `Open` has named.
    path: PathBuf,
}

impl Rehearsal {
    /// Fails if the file system refuses a change like this one.
    pub(super) fn check(&mut self, staging: &Staging, change: &Command) -> Result<(), CopyError> {
        let result = match change {
            Command::Open(path, kind) => self.check_entry(staging, path.as_ref(), kind),
            Command::HardLink { path, names, .. } => self.check_link(staging, path.as_ref(), *names),
            Command::Rename { to, .. } => self.check_entry(staging, to.as_ref(), &Kind::Folder),
            Command::Close(attributes) => self.check_attributes(staging, attributes),
            _ => Ok(()),
        };
        let Err(source) = result else { return Ok(()) };
        // ext4 answers extended attributes that are too large as it does a full disk.
        staging.check_room(0)?;
        Err(CopyError::CannotHold { path: label(staging, &self.path), source })
    }

    fn check_link(&mut self, staging: &Staging, path: &Path, names: u64) -> io::Result<()> {
        self.check_entry(staging, path, &Kind::File { size: 0 })?;
        self.try_once(&("names", names), || match names <= FileSystem::of(staging.entry())?.max_names() {
            true => Ok(()),
            false => Err(Errno::MLINK.into()),
        })
    }

    fn check_entry(&mut self, staging: &Staging, path: &Path, kind: &Kind) -> io::Result<()> {
        path.clone_into(&mut self.path);
        let name = path.file_name().unwrap_or_else(|| OsStr::new(DATA));
        let (file_type, size) = match kind {
            Kind::Folder => (FileType::Directory, 0),
            Kind::File { size } => (FileType::RegularFile, size / SIZE_STEP),
            Kind::Link { target } => (FileType::Symlink, target.len() as u64),
            Kind::PipeOrDevice { mode, .. } => (FileType::from_raw_mode(*mode), 0),
        };
        let demand = (file_type.as_raw_mode(), size, name.len(), name.to_str().is_some());
        self.try_once(&demand, || with_scratch(staging, name, kind, |_| Ok(())))
    }

    fn check_attributes(&mut self, staging: &Staging, attributes: &Attributes) -> io::Result<()> {
        // Only a folder takes a default ACL.
        let is_folder = FileType::from_raw_mode(attributes.mode) == FileType::Directory;
        let kind = if is_folder { Kind::Folder } else { Kind::File { size: 0 } };
        let sizes: Vec<_> = attributes.extended.iter().map(|(name, value)| (name, value.len())).collect();
        let demand = ("attributes", is_folder, attributes.user, attributes.group, sizes);
        self.try_once(&demand, || with_scratch(staging, OsStr::new(DATA), &kind, |entry| attributes.apply(entry)))
    }

    fn try_once(&mut self, demand: &impl Serialize, trial: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let demand = hash64(&codec::encode(demand));
        if self.passed.contains(&demand) {
            return Ok(());
        }
        trial()?;
        if self.passed.len() == MAX_PASSED {
            self.passed.clear();
        }
        self.passed.insert(demand);
        Ok(())
    }
}

/// Creates an entry beside the copy, calls `act` with it, and removes it.
fn with_scratch(
    staging: &Staging,
    name: &OsStr,
    kind: &Kind,
    act: impl FnOnce(&Entry) -> io::Result<()>,
) -> io::Result<()> {
    let folder = staging.entry().alias().join(PROBE);
    ignore_missing(remove(&folder))?;
    fs::create_dir(&folder)?;
    let result = open(&folder.join(name), kind).and_then(|(entry, _)| act(&entry));
    remove(&folder).and(result)
}
