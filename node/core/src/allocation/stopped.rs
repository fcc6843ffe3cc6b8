//! Keeps the container of an ended allocation, so that the replica's next claim on this node starts it again.
//!
//! A restart, a stop and a failed start each end a claim, and must not cost the files in the container. So it waits
//! until the replica has started again on any node. Only an update or a removal deletes such files at once.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::model::{AllocId, Allocation, Epoch, NodeHeader, Phase, Prefer, ReplicaKey};

use super::{Call, Effect, OwnAllocation, OwnAllocations};
use crate::contract::{ContainerReuse, DriverCommand, StoppedContainer};
use crate::revisions::hash_container;
use crate::view::View;

/// True if the cluster no longer has a replica. `was_stopped` is true if an operator had stopped its service: the record
/// of that stop may go before the service gets its replicas back.
fn is_removed(call: &Call<'_>, replica: &ReplicaKey, was_stopped: bool) -> bool {
    let view = call.view;
    let current = view.services().get(&replica.service);
    let is_stopped = match view.stop_of(&replica.service) {
        Some(stopped) => stopped.mode.has(replica.slot),
        None => was_stopped && current.is_some_and(|current| current.service.mode.count() == Some(0)),
    };
    let is_known = view.is_stack_intact(&replica.service.stack) && !call.gossip.needs_copy();
    is_known && !is_stopped && view.wanted(replica).is_none()
}

/// A claim under which a container's replica has started again.
fn find_successor<'a>(view: &'a View, container: &'a StoppedContainer) -> Option<&'a Allocation> {
    let claims = view.of_replica(&container.replica).filter(|(node, id, alloc)| {
        let is_later = alloc.phase.is_live() || (alloc.phase != Phase::Stopping && alloc.epoch > container.epoch);
        *id != container.alloc && alloc.endpoint.is_some() && is_later && view.is_up(*node)
    });
    claims.map(|(.., alloc)| alloc).max_by_key(|alloc| alloc.epoch)
}

/// The command that ends the wait of a container. None while its replica may still start it.
fn judge(call: &Call<'_>, container: &StoppedContainer) -> Option<DriverCommand> {
    let alloc = container.alloc;
    if is_removed(call, &container.replica, container.is_stopped_by_user) {
        return Some(DriverCommand::Forget { alloc });
    }

    let successor = find_successor(call.view, container)?;
    let service = call.view.at_revision(&container.replica.service, successor.revision);
    let is_update = service.is_some_and(|service| hash_container(&service.spec) != container.spec_hash);
    // If the successor has taken the container, there is nothing to set aside.
    Some(if is_update { DriverCommand::Forget { alloc } } else { DriverCommand::SetAside { alloc } })
}

impl OwnAllocation {
    /// The hash of its specification, if it runs a container.
    pub(crate) fn hash_container(&self) -> Option<u64> {
        self.spec().filter(|spec| spec.workload.image().is_some()).map(hash_container)
    }
}

impl OwnAllocations {
    /// Tells the driver what becomes of the workload of an allocation that is gone.
    pub(crate) fn dispose_of(&mut self, call: &mut Call<'_>, alloc: AllocId, own: &OwnAllocation) {
        let Allocation { replica, epoch, host_name, endpoint, phase, .. } = &own.record;
        let is_process = own.spec().is_some_and(|spec| spec.workload.image().is_none());
        // The record of a stop can arrive a moment after the service has lost its replicas. A running container takes
        // longer than that to stop.
        let has_no_replicas =
            call.view.services().get(&replica.service).is_some_and(|it| it.service.mode.count() == Some(0));
        let is_stopped_by_user =
            call.view.stop_of(&replica.service).is_some() || (has_no_replicas && *phase == Phase::Pending);
        if is_process || is_removed(call, replica, is_stopped_by_user) {
            return call.command(DriverCommand::Forget { alloc });
        }
        // A start may have succeeded just before its stop arrived.
        let may_have_run = endpoint.is_some() || *phase == Phase::Stopping;
        let Some(spec_hash) = own.hash_container().filter(|_| may_have_run) else {
            return call.command(DriverCommand::SetAside { alloc });
        };

        let container = StoppedContainer {
            alloc,
            replica: replica.clone(),
            epoch: *epoch,
            spec_hash,
            host_name: host_name.unwrap_or(alloc),
            is_stopped_by_user,
        };
        if let Some(command) = judge(call, &container) {
            return call.command(command);
        }
        call.command(DriverCommand::Keep(Box::new(container.clone())));
        self.add_stopped(container);
        call.effects.extend([Effect::StoppedChanged, Effect::Examine(replica.clone())]);
    }

    /// Adds a container that the driver keeps.
    pub(crate) fn add_stopped(&mut self, container: StoppedContainer) {
        let all = self.stopped.entry(container.replica.clone()).or_default();
        all.retain(|other| other.alloc != container.alloc);
        all.push(container);
        all.sort_by_key(|container| Reverse(container.epoch));
    }

    /// Drops the entries of restored claims. The driver was told to keep their containers before their ends were on disk.
    pub(crate) fn drop_claimed_from_stopped(&mut self) {
        self.stopped.retain(|_, all| {
            all.retain(|container| !self.map.contains_key(&container.alloc));
            !all.is_empty()
        });
    }

    /// True if the driver keeps the container of this ended allocation.
    pub(crate) fn is_kept(&self, alloc: AllocId) -> bool {
        self.stopped.values().flatten().any(|container| container.alloc == alloc)
    }

    /// The replicas that have a stopped container here.
    pub(crate) fn list_stopped(&self) -> impl Iterator<Item = &ReplicaKey> {
        self.stopped.keys()
    }

    /// The list for this node's header, by which `dunlin start` finds the containers of stopped services.
    pub(crate) fn describe_stopped(&self) -> BTreeMap<ReplicaKey, Epoch> {
        let newest = self.stopped.values().filter_map(|all| all.first());
        let listed = newest.filter(|container| container.is_stopped_by_user).take(NodeHeader::MAX_STOPPED);
        listed.map(|container| (container.replica.clone(), container.epoch)).collect()
    }

    /// Ends the wait of a replica's stopped containers, if it has started again or is removed.
    pub(crate) fn review_stopped(&mut self, call: &mut Call<'_>, replica: &ReplicaKey) {
        let Some(mut all) = self.stopped.remove(replica) else { return };
        all.retain_mut(|container| {
            container.is_stopped_by_user |= call.view.stop_of(&replica.service).is_some();
            let Some(command) = judge(call, container) else { return true };
            call.command(command);
            false
        });
        if !all.is_empty() {
            self.stopped.insert(replica.clone(), all);
        }
        call.effects.push(Effect::StoppedChanged);
    }

    /// Handles a workload that does not run, and for which the driver has no orders.
    pub(crate) fn on_unknown_workload(&self, call: &mut Call<'_>, alloc: AllocId) {
        if !self.map.contains_key(&alloc) && !self.is_kept(alloc) {
            call.command(DriverCommand::SetAside { alloc });
        }
    }

    /// The stopped containers that an allocation may start, the newest first.
    fn list_reusable(&self, view: &View, own: &OwnAllocation) -> Vec<&StoppedContainer> {
        let Some(all) = self.stopped.get(&own.record.replica) else { return Vec::new() };
        // The files of a container are outdated if the replica has run on another host since.
        let replica = &own.record.replica;
        let runs = view.of_replica(replica).filter(|(.., alloc)| alloc.endpoint.is_some());
        let runs = runs.map(|(node, _, alloc)| (alloc.epoch, node)).chain(view.find_stopped_container(replica));
        let elsewhere = runs.filter(|(_, node)| *node != view.me()).map(|(epoch, _)| epoch).max();
        let is_newest = |container: &StoppedContainer| elsewhere < Some(container.epoch);
        let spec_hash = own.hash_container();
        all.iter().filter(|container| Some(container.spec_hash) == spec_hash && is_newest(container)).collect()
    }

    /// The containers that the next run of an allocation may use.
    pub(crate) fn find_reuse(&self, view: &View, own: &OwnAllocation) -> ContainerReuse {
        ContainerReuse {
            allocs: self.list_reusable(view, own).iter().map(|container| container.alloc).collect(),
            needs_epoch: own.spec().is_some_and(|spec| matches!(spec.prefer, Prefer::New | Prefer::Majority)),
        }
    }

    /// The host name of the stopped container that an allocation is about to start. DNS has to answer for it.
    pub(super) fn find_inherited_name(&self, view: &View, id: AllocId) -> Option<AllocId> {
        self.list_reusable(view, self.map.get(&id)?).first().map(|container| container.host_name)
    }
}
