//! Compares the original of a move with the data at its new home, while the services run there.
//!
//! A move to the standby reads neither side of the files that have rested. So the former home makes up for that before
//! it puts its data away. A file counts only while it has the size and time of its original.

use std::ops::Range;
use std::path::{Path, PathBuf};

use dunlin_gossip::model::{ChangedFiles, VolumeName};

use crate::blocks::MIN_BLOCK;
use crate::error::{AtPath as _, CopyError};
use crate::tree::{Entry, stamp_of, walk};
use crate::wire::{Channel, Command, Description, Reply, read_frame};

/// The most parts of files, and the most blocks, that one exchange asks for.
const SLICE_PARTS: usize = 64;
const SLICE_BLOCKS: u32 = 2_048;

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
            let original = describe(self.root, self.place, &path, &blocks)?;
            let original = original.ok_or_else(|| CopyError::Changed(self.place.to_owned()))?;
            let Reply::Described(moved) = self.channel.read_reply()? else { return Err(CopyError::Protocol) };
            if moved.as_ref() == Some(&original) {
                continue;
            }
            if moved.is_some_and(|moved| moved.attributes == original.attributes) {
                let label: PathBuf = Path::new(&self.name.0).join(&path).components().collect();
                self.differing.add(&label.to_string_lossy());
            }
            self.decided = Some(path);
        }
        Ok(())
    }
}

/// Describes a part of a file. None if the file is gone, or changes meanwhile.
fn describe(root: &Entry, place: &Path, path: &Path, blocks: &Range<u32>) -> Result<Option<Description>, CopyError> {
    let Some(file) = root.find(path, place)?.filter(|file| file.metadata.is_file()) else { return Ok(None) };
    let described = Description::of(&file, blocks, MIN_BLOCK);
    if root.find(path, place)?.is_none_or(|after| stamp_of(&after) != stamp_of(&file)) {
        return Ok(None);
    }
    described.map(Some).at(&place.join(path))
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
