//! Deletes the working directories that this node's replicas no longer need. The core decides which these are.

use std::sync::Arc;
use std::time::Duration;

use dunlin_core::{Node, query};
use dunlin_drivers::Drivers;
use dunlin_gossip::model::{FaultKind, ReplicaKey};
use tokio::time::timeout;

use crate::run::call::LoopHandle;

/// Longest pause between two sweeps. A replica can become ready elsewhere long after it has stopped here.
const SWEEP: Duration = Duration::from_secs(60);

/// Sweeps whenever an allocation releases a directory, until the agent stops.
pub(crate) async fn sweep(handle: LoopHandle, drivers: Arc<Drivers>) {
    loop {
        let _either = timeout(SWEEP, drivers.wait_for_released_directory()).await;
        let idle = drivers.idle_directories().await;
        let Ok(unneeded) = handle.read(|node| unneeded(node, idle)).await else { return };
        let error = drivers.remove_directories(unneeded).await.err();
        if let Some(error) = &error {
            tracing::warn!(%error, "cannot delete the directory of a replica that has left this node");
        }
        drivers.faults().record(FaultKind::CLEANUP_FAILED, "the directory of a former replica", error);
    }
}

/// Returns the replicas whose directories may be deleted. Names that are not replica names are skipped.
fn unneeded(node: &Node, mut replicas: Vec<String>) -> Vec<String> {
    let me = node.view().me();
    replicas.retain(|text| {
        ReplicaKey::parse_on(me, text).is_some_and(|replica| !query::is_directory_needed(node, &replica))
    });
    replicas
}
