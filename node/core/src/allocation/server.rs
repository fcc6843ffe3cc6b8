//! Tells a server from a one-off task, for a container whose file has no restart policy.
//!
//! Docker Compose restarts neither. dunlin restarts a [server](crate::view::View::is_server) after a crash, because
//! others need it. It never repeats a task that has ended by itself, because a second run may overwrite data.

use alloc::boxed::Box;

use dunlin_gossip::model::{AllocId, Phase, ReplicaKey, Service};

use super::past::Past;
use super::{Call, OwnAllocation, OwnAllocations, Urgency};
use crate::contract::{DriverCommand, Exit};
use crate::view::ends::{declares_ports, may_end};
use crate::view::{InForce, View};

/// True if an earlier container of a replica has listened on a port, and ran the same program as this revision.
pub(crate) fn has_listened_before(view: &View, past: &Past, replica: &ReplicaKey, current: &InForce) -> bool {
    let claims = view.of_replica(replica).filter(|(.., alloc)| alloc.has_listened).map(|(.., alloc)| alloc.revision);
    let gone = past.iter().filter(|past| past.has_listened && past.replica == *replica).map(|past| past.revision);
    claims.chain(gone).any(|revision| {
        revision == current.revision
            || view.at_revision(&replica.service, revision).is_some_and(|old| is_same_program(&old, &current.service))
    })
}

/// True if two revisions have the same entry point and command.
fn is_same_program(one: &Service, other: &Service) -> bool {
    let images = one.spec.workload.image().zip(other.spec.workload.image());
    images.is_some_and(|(one, other)| one.entrypoint == other.entrypoint && one.command == other.command)
}

impl OwnAllocation {
    /// True if the end of the current run is final although it is a failure: a task has ended by itself.
    pub(super) fn is_final_crash(&self, view: &View, exit: Exit) -> bool {
        let Some(service) = self.service.as_ref().filter(|it| it.spec.restarts_only_server) else { return false };
        // The guard of a lease kills without the agent.
        let may_be_fenced = exit.is_kill() && self.is_leased();
        let is_own_end = exit != Exit::Lost && !self.stop.is_interrupted() && !may_be_fenced;
        is_own_end && !exit.is_success() && !view.is_server(&self.record, service)
    }

    /// True if it waits to start, is no server, and may end for good.
    pub(crate) fn is_waiting_task(&self, view: &View) -> bool {
        self.record.phase == Phase::Pending
            && self.service.as_ref().is_some_and(|it| may_end(it) && !view.is_server(&self.record, it))
    }

    /// True if it waits to start a task that has ended on another node meanwhile.
    pub(crate) fn has_ended_elsewhere(&self, view: &View) -> bool {
        view.find_end(&self.record.replica, self.record.revision).is_some() && self.is_waiting_task(view)
    }
}

impl OwnAllocations {
    /// Tells the driver what it has to know and to find out about a run that has been started or adopted.
    pub(crate) fn watch_server(&self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get(&id).filter(|own| own.is_running()) else { return };
        let Some(service) = own.service.as_ref().filter(|it| it.spec.restarts_only_server) else { return };
        if call.view.is_server(&own.record, service) {
            call.command(DriverCommand::MarkServer { alloc: id });
        }

        // One of several replicas is watched too, because it may become the only one.
        let is_known = own.record.has_listened || declares_ports(service);
        if !is_known && let Some(image) = service.spec.workload.image() {
            call.command(DriverCommand::WatchPorts { alloc: id, image: Box::new(image.clone()) });
        }
    }

    /// Handles the driver's report that a container listens on a port.
    pub(crate) fn on_listening(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get_mut(&id).filter(|own| own.record.phase.is_live()) else { return };
        if !core::mem::replace(&mut own.record.has_listened, true) {
            self.publish(call, id, Urgency::Now);
            self.watch_server(call, id);
        }
    }
}
