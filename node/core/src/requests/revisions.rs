//! Reads a service's revisions back, each with the record of who deployed it.

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::model::{RevisionId, Service, ServiceKey};
use dunlin_gossip::wire::{Record, RecordId};

use crate::engine::Node;
use crate::history::{Deployment, Revision};
use crate::text::node_name;

/// The revision that a service runs.
#[must_use]
pub fn current(node: &Node, key: &ServiceKey) -> Option<Revision> {
    let current = node.view().services().get(key)?;
    Some(read_revision(node, key, current.revision, &node.view().without_stop(key, &current.service)))
}

/// All revisions of a service: the one that was deployed last, then the kept ones from newest to oldest.
#[must_use]
pub fn revisions(node: &Node, key: &ServiceKey) -> Vec<Revision> {
    let last = node.view().last_written(key);
    let mut kept: Vec<_> = node.view().kept(key).filter(|(id, _)| last.is_none_or(|(last, _)| last != *id)).collect();
    kept.sort_by_key(|(_, kept)| core::cmp::Reverse(kept.hlc));
    let all = last.into_iter().chain(kept.into_iter().map(|(id, kept)| (id, &kept.service)));
    all.map(|(id, service)| read_revision(node, key, id, service)).collect()
}

fn read_revision(node: &Node, key: &ServiceKey, id: RevisionId, service: &Arc<Service>) -> Revision {
    let record = node.gossip().state().value(&RecordId::provenance(key, id));
    let deployment = |record: &Record| Deployment {
        at_ms: record.hlc().wall().0,
        author: record.requester().to_string(),
        node: record.author().map(|actor| node_name(node.view(), actor.node)).unwrap_or_default(),
    };
    Revision {
        id,
        service: Arc::clone(service),
        policy: node.view().rollout(key).map(|(_, rollout)| rollout.policy).unwrap_or_default(),
        provenance: record.and_then(Record::read_as),
        deployed: record.map(deployment),
    }
}
