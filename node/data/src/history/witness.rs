//! Asks the newest point which side is right, where a copy and its original differ at the same size and time.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use dunlin_gossip::model::VolumeName;

use super::format::{Id, Node, locate};
use super::packs::{BlobType, Index};
use super::read::find_root;
use super::{History, open_repository, parse_id};
use crate::error::{AtPath as _, CopyError};
use crate::tree::Entry;

/// The newest point of a history.
pub(crate) struct Witness<'a> {
    index: Index<'a>,
    tree: Id,
}

impl Witness<'_> {
    /// Calls `ask` if the history in a folder has a point. It takes no lock, so a prune can make it fail.
    pub(crate) fn consult(
        folder: &Path,
        ask: impl FnOnce(&Witness<'_>) -> Result<(), CopyError>,
    ) -> Result<(), CopyError> {
        let Some(repository) = open_repository(folder)? else { return Ok(()) };
        let history = History { folder: folder.to_owned(), repository };
        let Some(newest) = history.list_points()?.pop() else { return Ok(()) };
        let tree = history.load_snapshot(parse_id(&newest.id)?)?.tree;
        ask(&Witness { index: Index::load(&history.repository)?, tree })
    }

    /// True if the point has the bytes that a file has around an offset. None if it lacks that version of the file.
    pub(crate) fn confirms(
        &self,
        root: &VolumeName,
        path: &Path,
        file: &Entry,
        offset: u64,
    ) -> Result<Option<bool>, CopyError> {
        let Some(place) = locate(root) else { return Ok(None) };
        let Some((_, saved)) = find_root(&self.index, self.tree, &place.join(path))? else { return Ok(None) };
        let present = Node::read(&saved.name.0, file).at(path)?;
        if saved.size != present.size || saved.mtime != present.mtime {
            return Ok(None);
        }

        let mut start = 0;
        for id in saved.content.into_iter().flatten() {
            let length = self.index.locate(BlobType::Data, id)?.plain_length();
            if offset < start + length {
                let mut chunk = vec![0; length as usize];
                file.open_for_reading().and_then(|file| file.read_exact_at(&mut chunk, start)).at(path)?;
                return Ok(Some(id == Id::of(&chunk)));
            }
            start += length;
        }
        Ok(None)
    }
}
