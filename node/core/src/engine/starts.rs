//! Starts an own allocation once no subsystem bars it. Every run begins here.

use alloc::boxed::Box;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{AllocId, DockerView, RestartCondition};
use dunlin_gossip::time::Instant;

use super::Node;
use crate::allocation::earliest;
use crate::allocation::env::{default_variables, device_numbers, environment};
use crate::contract::{DriverCommand, Output, Outputs, StartSpec};
use crate::data::homes::{self, host_names, implicit};
use crate::network::container_names::names_for_start;
use crate::template::Task;
use crate::view::mounts::list_mount_points;

impl Node {
    /// Starts an allocation if it is due and nothing bars it. One that is barred tries again within a second.
    pub(super) fn try_start(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let is_due = self.owned.get(&id).is_some_and(|own| own.is_due_to_start(now));
        if !is_due || self.failed || !self.startup.is_adopted() {
            return;
        }
        if !self.call_owned(now, out, |owned, call| owned.prepare_start(call, id)) {
            return;
        }

        let Some(own) = self.owned.get(&id) else { return };
        let awaits_turn = self.mover.arrivals.holds(self.snapshot(), own, now);
        let is_held = |spec| self.protector.holds(&self.view, &own.record.replica.service, spec, now);
        let may_start = self.leases.allows_start(self.snapshot(), id, own, now)
            && !awaits_turn
            // Another node may have run the task to its end while this one was down.
            && (self.startup.may_claim(now) || !own.is_waiting_task(&self.view))
            && !own.has_ended_elsewhere(&self.view)
            && (own.job().is_none() || self.view.find_running_dependent(&own.record.replica.service).is_none())
            // A migration may have run while this node was down.
            && (self.startup.may_claim(now) || !own.spec().is_some_and(|spec| spec.stops_for_jobs))
            && !self.view.is_overtaken_by_migration(&own.record)
            && self.owned.has_room_for(id, own, &self.config.header)
            && !implicit::has_other_writer(self.snapshot(), id)
            && !own.spec().is_some_and(is_held)
            && self.failover.allows_start(self.situation(now), own);
        // This gate comes last, because it asks for the points of an allocation that could start.
        let may_start = may_start && !self.update_gate.holds(&self.view, id, own, now);
        let host_name = host_names::choose(self.snapshot(), id, own);

        if !self.call_owned(now, out, |owned, call| owned.join_peers(call, id, may_start)) {
            // The firewall then gets the addresses of all waiting containers in one change, before their turns.
            if awaits_turn {
                self.assign_address(id, now, out);
            }
            return;
        }
        if self.assign_address(id, now, out) {
            self.call_owned(now, out, |owned, call| owned.begin_run(call, id, host_name));
        }
    }

    /// Sends the start command for the current run of an allocation. It has the deadline of the leases, so the workload
    /// never runs without its guard.
    pub(super) fn send_start(&self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.get(&id) else { return };
        let Some(service) = &own.service else { return };
        let task = Task { id, record: &own.record, node: self.me, header: &self.config.header };
        let spec = &*task.expand(&service.spec);
        out.push(Output::Driver(DriverCommand::Start(Box::new(StartSpec {
            alloc: id,
            attempt: own.attempt,
            replica: own.record.replica.clone(),
            node: self.me,
            workload: self.view.with_newest_files(&own.record.replica.service, spec),
            reuse: self.owned.find_reuse(&self.view, own),
            names: names_for_start(self.snapshot(), own),
            labels: spec.labels.clone(),
            // The node runs a check that has a `test`, so the engine keeps the image's as it is.
            check_overrides: spec.check_overrides.filter(|_| spec.health.is_none()),
            environment: environment(id, &own.record, spec, &self.config.header),
            default_variables: default_variables(&own.record, spec),
            ports: own.record.ports.clone(),
            routed: self.owned.routed_for_start(id, own),
            host_ips: spec.host_ips.clone(),
            address: self.config.header.service_address,
            second_address: self.config.header.second_address,
            network_address: own.start_address(),
            limits: spec.limits,
            pids_limit: spec.pids_limit,
            devices: device_numbers(&own.record, &self.config.header),
            data: homes::data_here(self.snapshot(), &own.record.replica, spec),
            mount_points: list_mount_points(spec),
            memory: homes::list_memory(self.snapshot(), &own.record.replica, spec),
            implicit: implicit::mounts_for_start(self.snapshot(), &own.record.replica, service),
            peers: own.joined.iter().map(|(service, run)| (service.clone(), run.alloc)).collect(),
            has_cluster_socket: spec.docker_view != DockerView::Host,
            stop: spec.stop.clone(),
            may_be_done: service.mode.job().is_some() || spec.restart.condition != RestartCondition::Any,
            lease: self.lease_end(id, now),
            keeps_lease: own.is_leased(),
            creates_only: self.view.find_end_of_lender(&own.record).is_some(),
        }))));
    }

    /// Tells the driver the present deadline of an allocation's leases.
    pub(super) fn extend_lease(&self, id: AllocId, now: Instant, out: &mut Outputs) {
        if let Some(until) = self.lease_end(id, now) {
            let group = self.owned.get(&id).and_then(|own| self.failover.find_fence_group(&self.view, own));
            out.push(Output::Driver(DriverCommand::Extend { alloc: id, until, group }));
        }
    }

    /// The deadline that the driver gets for an allocation: the end of its replica's lease or of its data's, whichever
    /// comes first.
    fn lease_end(&self, id: AllocId, now: Instant) -> Option<Instant> {
        if planted(Bug::KeeperUntold) {
            return None;
        }
        let own = self.owned.get(&id)?;
        earliest(self.leases.deadline_of(own), self.failover.deadline_of(self.situation(now), id, own))
    }
}
