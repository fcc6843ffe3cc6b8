//! Checks that the node which is to get some data has the devices, files and shares that its services use here.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_core::contract::MoveFailure;
use dunlin_drivers::mount_points::{find_bare, find_mount_point};
use dunlin_drivers::on_thread;

use super::peers::{BARE_MOUNT_POINT, MISSING_PATHS};
use super::{Copier, Peer};

/// Those of these paths that this host lacks. A path that the agent may not look at counts as present.
pub(crate) async fn list_missing(paths: BTreeSet<String>) -> BTreeSet<String> {
    let mut missing = BTreeSet::new();
    for path in paths {
        if matches!(tokio::fs::try_exists(&path).await, Ok(false)) {
            missing.insert(path);
        }
    }
    missing
}

/// Answers [`BARE_MOUNT_POINT`]. A mount point that cannot be checked counts as bare.
pub(crate) async fn find_bare_mount_point(mount_points: BTreeMap<String, String>) -> Option<String> {
    let first = mount_points.values().next().cloned();
    on_thread(move || find_bare(&mount_points)).await.unwrap_or(first)
}

impl Copier {
    /// Says which of these paths a peer lacks, if any.
    pub(super) async fn find_lack(&self, peer: &Peer, paths: BTreeSet<String>) -> Result<Option<String>, MoveFailure> {
        // A path that this agent does not see either is no reason to stay here.
        let paths = &paths - &list_missing(paths.clone()).await;
        if paths.is_empty() {
            return Ok(None);
        }
        let missing = MISSING_PATHS.ask(&self.net, peer.id, &paths).await.map_err(|error| peer.judge(error))?;
        if let Some(path) = missing.first() {
            return Ok(Some(format!("that host has no {path}")));
        }

        let mounted = paths.into_iter().filter_map(|path| find_mount_point(Path::new(&path)).map(|at| (path, at)));
        let mount_points = on_thread(move || mounted.collect()).await?;
        let bare = BARE_MOUNT_POINT.ask(&self.net, peer.id, &mount_points).await.map_err(|error| peer.judge(error))?;
        Ok(bare.map(|mount_point| format!("that host has not mounted {mount_point}")))
    }
}
