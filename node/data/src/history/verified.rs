//! Remembers which packs were read back from the disk, so that a save need not read them again.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use dunlin_gossip::time::Wall;
use rustix::fs::{Advice, fadvise};
use serde::{Deserialize, Serialize};

use super::PointKind;
use super::format::Id;
use super::packs::{Blob, Index, is_pack_intact};
use super::repository::{DATA, Repository};
use super::save::read_clock;
use super::storage::{FolderStorage, Storage as _};
use crate::error::{AtPath as _, CopyError};
use crate::tree::{Entry, stamp_of};

/// The file beside the repository.
const VERIFIED: &str = "verified.json";

/// The stored chunks that a save may use without reading them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reuse {
    /// All that the index lists, unless their pack is known to be damaged.
    Listed,
    /// Those in packs that were verified and have not changed since. The data must stay, so that it can repair them.
    Verified,
    /// None, because the point may become the only copy of its data.
    Nothing,
}

impl Reuse {
    /// The rule for a point whose data may be deleted right after it, unless it is hourly.
    pub(crate) const fn choose(kind: PointKind) -> Self {
        match kind {
            PointKind::Hourly => Self::Listed,
            PointKind::Last | PointKind::SetAside => Self::Nothing,
        }
    }
}

/// The result of reading one pack back.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Verdict {
    /// The stamp of its file before the read.
    stamp: u64,
    pub(super) at: Wall,
    pub(super) is_intact: bool,
}

impl Verdict {
    /// Reads a pack, and verifies each of its blobs. A pack that cannot be read counts as damaged.
    pub(super) fn reach(repository: &Repository, pack: Id) -> Self {
        let at = read_clock();
        let path = repository.locate(DATA, pack);
        let stamp = read_stamp(&path).unwrap_or_default();
        let is_intact = match read_from_disk(&path) {
            Ok(bytes) => is_pack_intact(repository, &bytes),
            // A prune may have deleted it.
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => {
                tracing::warn!(?path, %error, "cannot read a pack of a history");
                false
            }
        };
        Self { stamp, at, is_intact }
    }

    /// True if the pack's file has not changed since the read.
    pub(super) fn is_current(&self, repository: &Repository, pack: Id) -> bool {
        read_stamp(&repository.locate(DATA, pack)).is_ok_and(|stamp| stamp == self.stamp)
    }
}

fn read_stamp(path: &Path) -> io::Result<u64> {
    Entry::open_root(path).map(|file| stamp_of(&file))
}

/// Reads a synced file past the page cache, which could hide damage, and leaves the cache to the workloads.
fn read_from_disk(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let mut bytes = Vec::new();
    let _is_only_advice = fadvise(&file, 0, None, Advice::DontNeed);
    file.read_to_end(&mut bytes)?;
    let _is_only_advice = fadvise(&file, 0, None, Advice::DontNeed);
    Ok(bytes)
}

/// The results of the checks of one history. Losing them only costs reads.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Verified {
    pub(super) packs: BTreeMap<Id, Verdict>,
}

impl Verified {
    pub(super) fn load(folder: &Path) -> Self {
        let path = folder.join(VERIFIED);
        match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(verified) => verified,
            Err(error) if error.kind() == ErrorKind::NotFound => Self::default(),
            Err(error) => {
                tracing::warn!(?path, %error, "cannot read which packs are verified, so all are read again");
                Self::default()
            }
        }
    }

    /// The verdicts on the packs of a repository. A backup's target has none.
    pub(super) fn of(repository: &Repository) -> Self {
        let location = &repository.location;
        if location.is_remote { Self::default() } else { Self::load(&location.label) }
    }

    pub(super) fn store(&self, folder: &Path) -> Result<(), CopyError> {
        FolderStorage(folder.to_owned()).write(VERIFIED, &serde_json::to_vec(self).at(folder)?).at(folder)
    }

    #[cfg(test)]
    pub(super) fn renew_stamps(&mut self, repository: &Repository) {
        for (pack, verdict) in &mut self.packs {
            verdict.stamp = read_stamp(&repository.locate(DATA, *pack)).unwrap();
        }
    }
}

/// Decides which stored chunks one save may use.
pub(super) struct Verifier<'a> {
    repository: &'a Repository,
    reuse: Reuse,
    verified: Verified,
    has_news: bool,
    /// For each pack that the save has met, whether its chunks count without a read of their own.
    is_trusted: HashMap<Id, bool>,
}

impl<'a> Verifier<'a> {
    pub(super) fn new(repository: &'a Repository, reuse: Reuse) -> Self {
        Self { repository, reuse, verified: Verified::of(repository), has_news: false, is_trusted: HashMap::new() }
    }

    pub(super) fn accepts(&mut self, index: &Index<'_>, copy: &Blob) -> bool {
        let pack = index.packs[copy.pack as usize].id;
        let is_trusted = match self.is_trusted.get(&pack) {
            Some(is_trusted) => *is_trusted,
            None => self.judge(pack),
        };
        self.is_trusted.insert(pack, is_trusted);
        is_trusted || index.read_copy(copy).is_ok()
    }

    fn judge(&mut self, pack: Id) -> bool {
        match (self.reuse, self.verified.packs.get(&pack)) {
            (Reuse::Listed, earlier) => earlier.is_none_or(|verdict| verdict.is_intact),
            (Reuse::Verified, Some(verdict)) if verdict.is_current(self.repository, pack) => verdict.is_intact,
            (Reuse::Verified | Reuse::Nothing, _) => {
                let verdict = Verdict::reach(self.repository, pack);
                self.verified.packs.insert(pack, verdict);
                self.has_news = true;
                verdict.is_intact
            }
        }
    }

    /// Records the packs that the save has read. A failure must not cost the point.
    pub(super) fn finish(self) {
        if self.has_news
            && let Err(error) = self.verified.store(&self.repository.location.label)
        {
            tracing::warn!(%error, "cannot record which packs of a history are verified");
        }
    }
}
