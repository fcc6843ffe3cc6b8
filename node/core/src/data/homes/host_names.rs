//! Lets a replica with data keep its host name. RabbitMQ, for one, finds its files by that name.
//!
//! A container's default host name is the id of its allocation. The first allocation with data records its id, and all
//! later ones take that. The record outlives the service, as points and backups of the data do.

use dunlin_gossip::model::{AllocId, ReplicaKey, Workload};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{RecordId, codec};

use super::implicit::mounts_for_start;
use crate::allocation::OwnAllocation;
use crate::data::deploy::host_paths::PathOwner;
use crate::data::deploy::protection::list_homeless_of;
use crate::snapshot::{Batch, Snapshot};

/// The recorded name of a replica. After a partition the older one counts, as the older home does.
pub(crate) fn read(state: &State, replica: &ReplicaKey) -> Option<AllocId> {
    state.upcoming(&RecordId::host_name(replica)).iter().min_by_key(|record| record.hlc())?.read_as()
}

fn has_data(cluster: Snapshot<'_>, own: &OwnAllocation) -> bool {
    let Some(service) = &own.service else { return false };
    if service.mode.job().is_some() || !matches!(service.spec.workload, Workload::Docker(_)) {
        return false;
    }

    // Data without a home counts too: it may lie on a share, or get its home with the next deploy.
    let replica = &own.record.replica;
    let homeless = list_homeless_of(&replica.service.stack, &[service]);
    homeless.iter().any(|name| PathOwner::of(name) != PathOwner::System)
        || !own.reach(cluster.view).is_empty()
        || !mounts_for_start(cluster, replica, service).recorded.is_empty()
}

/// The name with which an allocation starts. None if its replica has never had data.
pub(crate) fn choose(cluster: Snapshot<'_>, id: AllocId, own: &OwnAllocation) -> Option<AllocId> {
    let replica = &own.record.replica;
    let known = read(cluster.gossip.state(), replica).or(own.record.host_name);
    if known.is_some() || !has_data(cluster, own) {
        return known;
    }

    // The last host may have failed before it could record the name, or have run version 0.3.0.
    let started = cluster.view.of_replica(replica).filter(|(.., alloc)| alloc.ready_once || alloc.endpoint.is_some());
    let last = started.max_by_key(|(.., alloc)| alloc.epoch);
    Some(last.map_or(id, |(_, last, alloc)| alloc.host_name.unwrap_or(last)))
}

/// The writes that record the names of this node's containers with data.
pub(crate) fn plan_records(cluster: Snapshot<'_>) -> Batch {
    let mut batch = Batch::new();
    for (id, own) in cluster.owned.iter().filter(|(_, own)| own.may_run() && has_data(cluster, own)) {
        let register = RecordId::host_name(&own.record.replica);
        let is_due = match read(cluster.gossip.state(), &own.record.replica) {
            None => true,
            // Version 0.3.0 has started it under a new name, and its newest data has that name.
            Some(recorded) => own.record.host_name.is_none() && recorded != *id,
        };
        if is_due && batch.iter().all(|(other, _)| *other != register) {
            batch.push((register, Some(codec::encode(&own.record.host_name.unwrap_or(*id)))));
        }
    }
    batch
}
