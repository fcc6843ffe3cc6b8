//! Lets a replica that has ended run again when a request brings it back.

use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{Mode, ReplicaKey, RevisionId, ServiceKey};
use dunlin_gossip::wire::{self, Kind, RecordId, codec};

use crate::snapshot::Batch;
use crate::view::{View, service_key};

/// Puts the deletions of obsolete ends in front of a batch that writes their services. A sweep deletes them only after
/// a minute. Until then a start, or a deploy after a removal, would make them valid again and run nothing.
pub(super) fn delete_obsolete(view: &View, batch: Batch) -> Batch {
    let mut deletions = Batch::new();
    for (id, payload) in batch.iter().filter(|(id, _)| matches!(id.kind, Kind::SERVICE | Kind::STAGED)) {
        if let Some((key, payload)) = service_key(&id.key).zip(payload.as_ref()) {
            deletions.extend(list_revived(view, &key, payload).into_iter().map(|id| (id, None)));
        }
    }
    deletions.extend(batch);
    deletions
}

/// The registers of the ends that do not hold now, and would hold for this value of their service.
fn list_revived(view: &View, key: &ServiceKey, payload: &[u8]) -> Vec<RecordId> {
    if view.list_finished_replicas(key).next().is_none() {
        return Vec::new();
    }
    let mode = codec::decode_known::<Mode>(payload).ok().map(|(mode, _)| mode);
    let Some(mode) = mode.filter(|mode| mode.job().is_none()) else { return Vec::new() };
    let revision = RevisionId(hash64(wire::specification(payload).unwrap_or_default()));

    let is_in_force = |replica: &ReplicaKey| view.wanted(replica).is_some_and(|current| current.revision == revision);
    let replicas = view.list_finished_replicas(key).filter(|replica| {
        mode.has(replica.slot)
            && !is_in_force(replica)
            && view.list_results(replica).any(|end| end.revision == revision)
    });
    replicas.map(RecordId::finish).collect()
}
