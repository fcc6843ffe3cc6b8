//! Writes and reads the snapshots of the cluster's repository. Each has `cluster.json` and the blobs of images.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use dunlin_gossip::time::Wall;
use ring::digest::{Context, SHA256};
use serde_json::Value;

use super::Target;
use crate::error::{AtPath as _, CopyError, ignore_damage};
use crate::history::format::{Id, Node, Snapshot, Tree};
use crate::history::packs::{BlobType, Index};
use crate::history::repository::SNAPSHOTS;
use crate::history::save::Store;
use crate::history::verified::Reuse;
use crate::history::{HistoryError, parse_id};

const STATE: &str = "cluster.json";
/// The blobs of images never change, so small chunks would gain nothing.
const CHUNK: u64 = 1 << 20;
const CHUNKS_AT_A_TIME: usize = 32;

impl Target {
    fn load_backups(&self) -> Result<Vec<(Id, Option<Snapshot>)>, CopyError> {
        let load = |id: &Id| Ok((*id, ignore_damage(self.cluster.load(SNAPSHOTS, *id))?));
        self.cluster.map(&self.cluster.list(SNAPSHOTS)?, load)
    }

    /// The id of each backup, with its summary unless that is damaged.
    pub fn list_backups(&self) -> Result<Vec<(String, Option<Value>)>, CopyError> {
        let backups = self.load_backups()?.into_iter();
        Ok(backups.map(|(id, snapshot)| (id.to_string(), snapshot.and_then(|it| it.summary))).collect())
    }

    /// Saves a backup, and returns its id. `blobs` has files by the SHA-256 of their content. It needs the
    /// [`Lock`](super::Lock), from before the first upload of the groups that the summary names.
    ///
    /// # Errors
    /// A blob cannot be read, or has another hash.
    pub fn save_backup(
        &self,
        at: Wall,
        summary: Value,
        state: &[u8],
        blobs: &BTreeMap<String, PathBuf>,
    ) -> Result<String, CopyError> {
        self.cluster.initialize()?;
        let mut store = Store::open(&self.cluster, Reuse::Listed, &|| false)?;
        let last = self.load_backups()?.into_iter().filter_map(|(_, snapshot)| snapshot).max_by_key(|it| it.time);
        let earlier = last.and_then(|last| store.index.read_tree::<Node>(last.tree).ok()).unwrap_or_default();
        let mut earlier: BTreeMap<_, _> = earlier.into_iter().map(|node| (node.name.0.clone(), node)).collect();
        let mut nodes = vec![add_file(&mut store, STATE, state, Path::new(STATE))?.0];
        for (hash, path) in blobs {
            let name = format_name(hash);
            if let Some(node) = earlier.remove(Path::new(&name).as_os_str())
                && store.has_all(node.content.as_deref().unwrap_or_default())?
            {
                nodes.push(node);
                continue;
            }
            let (node, found) = add_file(&mut store, &name, File::open(path).at(path)?, path)?;
            if Id::parse(hash) != Some(found) {
                return Err(HistoryError::Damaged(path.clone()).into());
            }
            nodes.push(node);
        }
        let tree = store.finish(&serde_json::to_vec(&Tree { nodes }).map_err(io::Error::from)?)?;
        Ok(self.cluster.store(SNAPSHOTS, &Snapshot::of_cluster(at, tree, summary))?.to_string())
    }

    /// Opens the files of a backup.
    ///
    /// # Errors
    /// It is missing or damaged.
    pub fn open_backup(&self, id: &str) -> Result<Archive<'_>, CopyError> {
        let snapshot: Snapshot = self.cluster.load(SNAPSHOTS, parse_id(id)?)?;
        let index = Index::load(&self.cluster)?;
        Ok(Archive { nodes: index.read_tree(snapshot.tree)?, index })
    }
}

fn format_name(hash: &str) -> String {
    format!("sha256-{hash}")
}

/// Returns the file's node, and the hash of all its content.
fn add_file(store: &mut Store<'_>, name: &str, mut file: impl Read, label: &Path) -> Result<(Node, Id), CopyError> {
    let mut hash = Context::new(&SHA256);
    let mut content = Vec::new();
    let mut size = 0;
    let mut chunk = Vec::new();
    while file.by_ref().take(CHUNK).read_to_end(&mut chunk).at(label)? > 0 {
        hash.update(&chunk);
        size += chunk.len() as u64;
        content.push(store.add(BlobType::Data, &chunk)?);
        chunk.clear();
    }
    let hash = hash.finish();
    Ok((Node::of_content(name, size, content), Id(std::array::from_fn(|index| hash.as_ref()[index]))))
}

/// The files of one backup. Each read fails if the file is missing or damaged.
#[expect(missing_debug_implementations, reason = "it has an entry for each chunk")]
pub struct Archive<'a> {
    index: Index<'a>,
    nodes: Vec<Node>,
}

impl Archive<'_> {
    /// Reads the cluster's state.
    pub fn read_state(&self) -> Result<Vec<u8>, CopyError> {
        let mut state = Vec::new();
        self.read(STATE, |chunk| {
            state.extend(chunk);
            Ok::<_, CopyError>(())
        })?;
        Ok(state)
    }

    /// Passes the blob with a hash to `write`, in pieces.
    pub fn read_blob<E: From<CopyError>>(
        &self,
        hash: &str,
        write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.read(&format_name(hash), write)
    }

    fn read<E: From<CopyError>>(&self, name: &str, mut write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let content = self.nodes.iter().find(|node| node.name.0 == name).and_then(|node| node.content.as_ref());
        for ids in content.ok_or_else(|| HistoryError::Missing(name.to_owned()).into())?.chunks(CHUNKS_AT_A_TIME) {
            let chunks = self.index.read_chunks(ids)?;
            ids.iter().try_for_each(|id| write(&chunks[id]))?;
        }
        Ok(())
    }
}
