//! Compares the original of a move with the data at its new home, while the services run there.
//!
//! A move to the standby reads neither side of the files that have rested. So the former home makes up for that before
//! it puts its data away. A file counts only while it has the size and time of its original.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use dunlin_gossip::model::{ChangedFiles, VolumeName};

use crate::attributes::Attributes;
use crate::blocks::{Block, Blocks, MIN_BLOCK};
use crate::error::{AtPath as _, CopyError};
use crate::tree::{Entry, stamp_of, walk};
use crate::wire::{Channel, Command, Description, Reply, Shape, read_frame};

/// The most parts of files, and the most blocks, that one exchange asks for.
const SLICE_PARTS: usize = 64;
const SLICE_BLOCKS: u32 = 2_048;
/// The errors with which a disk or a file system reports a damaged file.
const DAMAGE: [i32; 3] = [libc::EIO, libc::EBADMSG, libc::EUCLEAN];

/// Some blocks of an original.
struct Part {
    path: PathBuf,
    blocks: Range<u32>,
}

struct Comparison<'a> {
    name: &'a VolumeName,
    place: &'a Path,
    root: &'a Entry,
    channel: Channel,
    parts: Vec<Part>,
    /// The last file of which no further part is of interest, because it has been written or differs.
    decided: Option<PathBuf>,
    differing: &'a mut ChangedFiles,
}

impl Comparison<'_> {
    fn add_file(&mut self, path: &Path, file: &Entry) -> Result<(), CopyError> {
        let count = u32::try_from(file.metadata.len().div_ceil(MIN_BLOCK)).unwrap_or(u32::MAX);
        for start in (0..count).step_by(SLICE_BLOCKS as usize) {
            if self.decided.as_deref() == Some(path) {
                break;
            }
            self.parts
                .push(Part { path: path.to_owned(), blocks: start..count.min(start.saturating_add(SLICE_BLOCKS)) });
            let blocks: usize = self.parts.iter().map(|part| part.blocks.len()).sum();
            if self.parts.len() >= SLICE_PARTS || blocks >= SLICE_BLOCKS as usize {
                self.compare_parts()?;
            }
        }
        Ok(())
    }

    fn compare_parts(&mut self) -> Result<(), CopyError> {
        for Part { path, blocks } in &self.parts {
            let ask = Command::Describe { path: path.as_path().into(), blocks: blocks.clone(), block_size: MIN_BLOCK };
            self.channel.queue(&ask, &[]);
        }
        self.channel.flush()?;

        for Part { path, blocks } in std::mem::take(&mut self.parts) {
            let label = self.place.join(&path);
            let file = self.root.find(&path, self.place)?.ok_or_else(|| CopyError::Changed(self.place.to_owned()))?;
            let original = hash_blocks(&file, &blocks).at(&label)?;
            let Reply::Described(moved) = self.channel.read_reply()? else { return Err(CopyError::Protocol) };

            if let Some(moved) = moved
                && has_attributes(&file, moved.attributes).at(&label)?
            {
                if moved.shape == Shape::File && moved.blocks == original {
                    continue;
                }
                let name: PathBuf = Path::new(&self.name.0).join(&path).components().collect();
                self.differing.add(&name.to_string_lossy());
            }
            self.decided = Some(path);
        }
        Ok(())
    }
}

fn hash_blocks(file: &Entry, blocks: &Range<u32>) -> io::Result<Vec<Block>> {
    Blocks::open(file, MIN_BLOCK)?.hash(blocks)
}

/// True if `digest` is of a copy of this file's attributes, on a file system with any precision of times.
fn has_attributes(file: &Entry, digest: u64) -> io::Result<bool> {
    let mut attributes = Attributes::read(file)?;
    Ok((0..=9).any(|digits| {
        attributes.modified.1 -= attributes.modified.1 % 10_i64.pow(digits);
        attributes.digest(file) == digest
    }))
}

/// Describes a part of a moved file. None if the file is gone or hidden, or changes meanwhile.
///
/// The digest has the exact time, because a service can write on both hosts within one second. A file that cannot be
/// read has the shape `Other`, so it differs. An error would keep the former home from ever taking a copy.
fn describe(root: &Entry, place: &Path, path: &Path, blocks: &Range<u32>) -> Result<Option<Description>, CopyError> {
    let find = || match root.find(path, place) {
        Err(CopyError::MountPoint(_)) => Ok(None),
        found => found,
    };
    let Some(file) = find()?.filter(|file| file.metadata.is_file()) else { return Ok(None) };
    let attributes = Attributes::read(&file);
    let hashed = hash_blocks(&file, blocks);
    if find()?.is_none_or(|after| stamp_of(&after) != stamp_of(&file)) {
        return Ok(None);
    }

    let attributes = attributes.at(&place.join(path))?.digest(&file);
    let (shape, blocks) = match hashed {
        Ok(blocks) => (Shape::File, blocks),
        Err(error) if error.raw_os_error().is_some_and(|code| DAMAGE.contains(&code)) => (Shape::Other, Vec::new()),
        Err(error) => return Err(error).at(&place.join(path)),
    };
    Ok(Some(Description { shape, attributes, names: 0, blocks }))
}

/// Adds the files of the original at `place` to `differing` that have other bytes at the new home, with the same size
/// and time. The new home runs [`describe_moved`].
///
/// # Errors
/// The original cannot be read, or the new home fails.
pub fn compare_moved(
    name: &VolumeName,
    place: &Path,
    channel: Channel,
    differing: &mut ChangedFiles,
) -> Result<(), CopyError> {
    let root = Entry::open_root(place).at(place)?;
    let mut comparison = Comparison { name, place, root: &root, channel, parts: Vec::new(), decided: None, differing };
    walk(&root, place, |path, entry| if entry.metadata.is_file() { comparison.add_file(path, entry) } else { Ok(()) })?;
    comparison.compare_parts()?;
    comparison.channel.call(&Command::Seal)
}

/// Answers [`compare_moved`] for the data at `place`, or for no data. The former home learns of any error.
///
/// # Errors
/// The data cannot be read, or the stream ends early.
pub fn describe_moved(place: Option<&Path>, mut channel: Channel) -> Result<(), CopyError> {
    let result = answer(place, &mut channel);
    let reply = match &result {
        Ok(()) => Reply::Done,
        Err(error) => Reply::Failed { why: error.to_string(), is_full: false },
    };
    let told = channel.send_now(&reply);
    result.and(told)
}

fn answer(place: Option<&Path>, channel: &mut Channel) -> Result<(), CopyError> {
    let root = place.map(|place| Entry::open_root(place).at(place)).transpose()?;
    loop {
        match read_frame(&mut channel.input)? {
            Command::Describe { path, blocks, block_size: MIN_BLOCK } if blocks.len() <= SLICE_BLOCKS as usize => {
                let described = match root.as_ref().zip(place) {
                    Some((root, place)) => describe(root, place, path.as_ref(), &blocks)?,
                    None => None,
                };
                channel.send_now(&Reply::Described(described))?;
            }
            Command::Seal => return Ok(()),
            _ => return Err(CopyError::Protocol),
        }
    }
}
