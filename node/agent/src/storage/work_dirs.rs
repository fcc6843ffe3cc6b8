//! Deletes the working directories that this node's replicas no longer need. The core decides which these are.

use std::sync::Arc;
use std::time::Duration;

use dunlin_core::{Node, query};
use dunlin_drivers::Drivers;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, Slot};
use tokio::time::timeout;

use crate::run::call::LoopHandle;
use crate::run::read;

/// Longest pause between two sweeps. A replica can become ready elsewhere long after it has stopped here.
const SWEEP: Duration = Duration::from_secs(60);

/// Sweeps whenever an allocation releases a directory, until the agent stops.
pub(crate) async fn sweep(handle: LoopHandle, drivers: Arc<Drivers>) {
    loop {
        let _either = timeout(SWEEP, drivers.wait_for_released_directory()).await;
        let idle = drivers.idle_directories().await;
        let Ok(unneeded) = handle.read(|node| unneeded(node, idle)).await else { return };
        if let Err(error) = drivers.remove_directories(unneeded).await {
            tracing::warn!(%error, "cannot delete the directory of a replica that has left this node");
        }
    }
}

/// Returns the replicas whose directories may be deleted. Names that are not replica names are skipped.
fn unneeded(node: &Node, mut replicas: Vec<String>) -> Vec<String> {
    let me = node.view().me();
    replicas.retain(|text| parse_replica(text, me).is_some_and(|replica| !query::is_directory_needed(node, &replica)));
    replicas
}

/// Parses `stack/service.slot` of a replica on node `me`.
fn parse_replica(text: &str, me: NodeId) -> Option<ReplicaKey> {
    let (service, slot) = text.rsplit_once('.')?;
    let slot = match slot.split_once('-') {
        _ if slot == Slot::Node(me).to_string() => Slot::Node(me),
        Some((due, number)) => Slot::Run(due.parse().ok()?, number.parse().ok()?),
        None => Slot::Number(slot.parse().ok()?),
    };
    Some(ReplicaKey { service: read::service_key(service).ok()?, slot })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_slot_parses_back() {
        // The short form of this id consists of digits.
        let me = NodeId([0x12; 16]);
        let service = read::service_key("shop/web.v2").unwrap();
        for slot in [Slot::Number(3), Slot::Node(me), Slot::Run(1_700_000_000, 2)] {
            let replica = ReplicaKey { service: service.clone(), slot };
            assert_eq!(parse_replica(&replica.to_string(), me), Some(replica));
        }
        assert_eq!(parse_replica("lost+found", me), None);
    }
}
