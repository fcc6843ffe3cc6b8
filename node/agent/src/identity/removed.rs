//! Deletes the cluster's keys, records and secrets from a node that was removed. A mark takes their place: it keeps
//! later agents out, and tells an uninstall what the node has left on its host.

use std::path::Path;
use std::{fs, io};

use dunlin_atomic_file::{AtomicFile, Durability};
use dunlin_drivers::removal::delete_workload_files;
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_transport::{Credentials, NodeKeys};
use serde::{Deserialize, Serialize};

use super::setup::SetupError;
use super::turned_away;
use crate::kept_data::Inventory;
use crate::uninstall::{self, UninstallError, system_error};

/// The name of the mark in the data directory.
pub(crate) const MARK_FILE: &str = "removed";
/// The files and folders with the cluster's keys and records.
const SECRET_FILES: [&str; 4] = ["keys", "state.redb", "twin", turned_away::FOLDER];

/// The facts that outlast a removed node's keys. None is secret.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) inventory: Inventory,
}

impl Mark {
    pub(crate) fn load(data: &Path) -> Result<Option<Self>, SetupError> {
        let path = data.join(MARK_FILE);
        match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(mark) => Ok(Some(mark)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(SetupError::Mark { path, source }),
        }
    }
}

/// The cluster and the node of a data directory, whether that was removed or not.
pub(crate) fn load_identity(data: &Path) -> Result<Option<(ClusterId, NodeId)>, SetupError> {
    if let Some(mark) = Mark::load(data)? {
        return Ok(Some((mark.cluster, mark.node)));
    }
    let keys = NodeKeys::load(data)?;
    Ok(Credentials::load(data)?.zip(keys).map(|(credentials, keys)| (credentials.cluster, keys.id())))
}

/// Fails for the data directory of a removed node. Its agent may still have a token, and must not join again by itself.
///
/// # Errors
/// [`SetupError::Removed`].
pub fn refuse_removed(data: &Path) -> Result<(), SetupError> {
    if data.join(MARK_FILE).exists() { Err(SetupError::Removed { data: data.to_owned() }) } else { Ok(()) }
}

/// Marks the directory of a node that was removed, and deletes its secrets. A second call completes an interrupted one.
/// The caller holds the directory's lock.
pub(crate) fn delete_secrets(data: &Path) -> Result<(), UninstallError> {
    let Some((cluster, node)) = load_identity(data)? else { return Ok(()) };
    let path = data.join(MARK_FILE);
    if !path.exists() {
        tracing::info!("this node was removed, so it deletes the cluster's keys, records and secrets");
        let mark = Mark { cluster, node, inventory: Inventory::read(data, node) };
        let text = serde_json::to_vec(&mark).map_err(io::Error::from);
        text.and_then(|text| AtomicFile::new(&path).write(&text, Durability::New)).map_err(system_error(&path))?;
    }
    for path in SECRET_FILES.map(|name| data.join(name)) {
        uninstall::delete(&path).map_err(system_error(&path))?;
    }

    let running = uninstall::block_on(delete_workload_files(data, cluster, node)).map_err(system_error(data))?;
    if running.is_empty() { Ok(()) } else { Err(UninstallError::StillRunning(running)) }
}
