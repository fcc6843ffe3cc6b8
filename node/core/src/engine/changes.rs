//! Passes a changed record, member or host to the subsystems that it concerns.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::{MemberReason, MemberState};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, ExitKind, Exposure, NodeHeader, Port, PortHolder, PublicAddresses, Slot};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{Kind, RecordId};

use super::Node;
use crate::claims::holddown;
use crate::contract::{AllocationEvent, DesiredEvent, NetworkEvent, NodeEvent, Outputs};
use crate::data::homes;
use crate::dns_names;
use crate::lease::Leases;
use crate::network::floating;
use crate::snapshot::snapshot;
use crate::view::headers::{header_of, is_there, zone_of};
use crate::view::{Change, ServiceChange};

impl Node {
    pub(super) fn on_changed(&mut self, id: &RecordId, now: Instant, wall: Wall, out: &mut Outputs) {
        out.cost += 1;
        if id.writer() == Some(self.me) {
            self.journal.touch_record(id);
            self.owned.schedule_record_check(now);
            return;
        }
        if id.kind == Kind::VOTERS && *id == RecordId::voters() {
            self.call_leases(now, wall, out, Leases::on_voter_list);
        }
        if id.kind == Kind::NOTIFY_TARGET {
            self.notifier.on_target_changed(now);
        }
        let flaps = id.writer().filter(|_| id.kind == Kind::HEADER).map(|node| holddown::flaps_of(&self.view, node));
        let faults = id.writer().filter(|_| id.kind == Kind::HEADER).map(|node| self.view.stated_faults(node));
        let taken = id.writer().filter(|_| id.kind == Kind::HEADER).map(|node| self.taken_ports(node));
        let held = id.writer().filter(|_| id.kind == Kind::HEADER).map(|node| floating::held_by(&self.view, node));
        let change = self.view.apply(self.gossip.state(), id, now, wall);
        self.journal.record_change(id, &change, wall);
        if matches!(change, Change::Volume { .. } | Change::Move | Change::Protection | Change::Orders(_)) {
            self.failover.mark_changed(&self.view, now);
        }
        match change {
            Change::Nothing => {}
            Change::Services(changes) => {
                for change in &changes {
                    self.on_service(change, now);
                }
                self.release_dependents(None);
            }
            Change::Rollout { service, services } => self.on_rollout(&service, &services, now),
            Change::Allocation { node, before, after, begins } => {
                self.on_allocation(node, before.as_deref(), after.as_deref(), now);
                // A service's first claim can arrive before the records that show that its dependencies are ready.
                if let Some(claim) = after.filter(|_| begins) {
                    self.scheduler.mark_service(snapshot!(self), &claim.replica.service);
                }
            }
            Change::Header(node) => {
                // Its zone, its site or its version may have changed.
                let has_zone = zone_of(&self.view, node).is_some() || self.view.default_zone(node).is_some();
                if self.voters().voters.contains(&self.me) && has_zone {
                    self.leases.schedule_check(now);
                }
                self.log_flaps(node, flaps.unwrap_or_default(), wall);
                self.on_faults_changed(node, &faults.unwrap_or_default(), now, out);
                self.log_taken_ports(node, &taken.unwrap_or_default());
                self.log_new_owner(node, &held.unwrap_or_default());
                self.names.mark_node(node);
                self.release_dependents(None);
                self.scheduler.sweep(now);
            }
            Change::Refusal(replica) => {
                self.release_dependents(None);
                self.scheduler.mark_outdated(snapshot!(self), &replica.service);
                self.scheduler.mark_group(&self.view, &replica.service);
                self.scheduler.mark(replica);
                self.scheduler.sweep(now);
            }
            Change::Stop(service) => {
                self.release_dependents(Some(&service));
                self.call_owned(now, out, |owned, call| owned.hasten_stops(call, &service));
            }
            Change::Sizing { service, decision, services } => {
                self.on_sizing(&service, decision.as_deref(), &services, now)
            }
            Change::Token(token) => self.on_token(id, token, now),
            Change::Finish(replica) => self.on_finish(&replica, now),
            Change::Wave(stack, by) => self.on_wave(&stack, by),
            Change::Orders(node) => self.on_orders(node, now, out),
            Change::Volume { volume, had_data } => self.on_volume(&volume, had_data, now, out),
            Change::Move => {
                self.protector.mark_changed();
                self.update_gate.hasten(now);
            }
            Change::Update => self.update_gate.wake(now),
            Change::Group { id, before } => self.on_group(id, before.as_deref(), now),
            Change::Protection => self.protector.on_protection(),
            Change::OldData { id, before } => self.on_old_data(id, before.as_deref(), now),
            Change::Succession { id, before } => self.on_succession(id, before.as_deref(), now),
            Change::VirtualAddress { service, from, to } => {
                self.log.service(&service, NetworkEvent::VirtualAddressChanged { from, to });
            }
            Change::Unreadable => self.log_unreadable(id),
            Change::LeftOut => self.log_poisoned(id),
        }
        if id.kind == Kind::HEADER || id.kind == Kind::ROUTE_SETTINGS {
            self.scheduler.mark_duplicates(snapshot!(self));
        }
        self.scheduler.mark_unwanted(snapshot!(self), id);
        self.mark_contested(id);
        self.merges.on_changed(self.gossip.state(), id, self.me);
        self.log_unknown_fields(id);
    }

    /// The cluster ports that other programs have on a node's host, each with its holder.
    pub(crate) fn taken_ports(&self, node: NodeId) -> BTreeMap<Port, Option<PortHolder>> {
        let taken = header_of(&self.view, node).into_iter().flat_map(|header| &header.taken_ports);
        taken.map(|taken| (taken.port, taken.holder.clone())).collect_map()
    }

    /// Logs how the ports that other programs have on a node's host differ from `before`.
    pub(crate) fn log_taken_ports(&mut self, node: NodeId, before: &BTreeMap<Port, Option<PortHolder>>) {
        let after = self.taken_ports(node);
        for port in before.keys().filter(|port| !after.contains_key(port)) {
            self.log.node(node, NetworkEvent::PortFreed { port: *port });
        }
        for (port, holder) in after.into_iter().filter(|(port, _)| !before.contains_key(port)) {
            self.log.node(node, NetworkEvent::PortTaken { port, holder });
        }
    }

    pub(crate) fn on_service(&mut self, change: &ServiceChange, now: Instant) {
        let ServiceChange { service, before } = change;
        self.journal.touch_service(service);
        self.homes.mark_changed();
        self.protector.mark_changed();
        let after = self.view.services().get(service).cloned();
        let count = |current: Option<&crate::view::InForce>| current.and_then(|f| f.service.mode.count()).unwrap_or(0);
        self.scheduler.mark_slots(snapshot!(self), service, count(before.as_ref()).max(count(after.as_ref())));
        self.scheduler.mark_own(&self.owned, |record| record.service == *service);
        self.scheduler.mark_duplicates(snapshot!(self));
        self.jobs.schedule_sweep(now);
        self.crons.mark(service);
        let event = match (&before, &after) {
            (None, Some(current)) => DesiredEvent::ServiceAdded { revision: current.revision },
            (Some(_), None) => DesiredEvent::ServiceRemoved,
            (Some(old), Some(new)) if old.revision != new.revision => {
                DesiredEvent::ServiceUpdated { from: old.revision, to: new.revision }
            }
            (Some(old), Some(new)) => DesiredEvent::ServiceScaled { from: count(Some(old)), to: count(Some(new)) },
            (None, None) => return,
        };
        self.log.service(service, event);
        self.names.mark_service(service);
        self.scheduler.sweep(now);
    }

    fn on_allocation(&mut self, node: NodeId, before: Option<&Allocation>, after: Option<&Allocation>, now: Instant) {
        self.names.on_allocation(&self.view, node, before, after);
        let Some(alloc) = after.or(before) else { return };
        if after.is_none() {
            self.past.record(node, alloc);
        }
        self.scheduler.on_allocation(&self.view, before, after, now);
        let replica = alloc.replica.clone();
        if before.is_none() {
            self.scheduler.on_rival(alloc, now);
        }
        if matches!(replica.slot, Slot::Run(..)) {
            self.crons.mark(&replica.service);
        }
        self.scheduler.mark_group(&self.view, &replica.service);
        self.scheduler.watch_rollout(&self.view, &replica.service, now);
        self.scheduler.mark_outdated(snapshot!(self), &replica.service);
        self.scheduler.mark_draining(&self.view, &replica.service, now);
        self.release_dependents(Some(&replica.service));
        self.scheduler.mark(replica);
        if let Some(exit) = after.and_then(|after| after.last_exit.as_ref())
            && before.is_some_and(|before| before.last_exit.as_ref() != Some(exit))
        {
            let detail = exit.detail.clone();
            let event = match exit.kind {
                ExitKind::Success | ExitKind::RepeatedSuccess => AllocationEvent::Exited { detail },
                ExitKind::Failure | ExitKind::Unobserved => AllocationEvent::Crashed { detail },
            };
            self.log.replica(node, &alloc.replica, event);
        }
        if before.map(|b| b.phase) != after.map(|a| a.phase) {
            let event = after.map_or(AllocationEvent::Gone, |a| AllocationEvent::PhaseChanged { phase: a.phase });
            self.log.replica(node, &alloc.replica, event);
        }
    }

    pub(crate) fn on_member(
        &mut self,
        node: NodeId,
        state: MemberState,
        reason: MemberReason,
        now: Instant,
        out: &mut Outputs,
    ) {
        if node == self.me {
            return;
        }
        self.journal.touch_node(node);
        let before = self.view.set_member(node, state);
        if before == Some(state) {
            return;
        }
        // A host joins first and starts its agent afterwards. In between it is down, but nothing has failed.
        let is_joining = state == MemberState::Down && before.is_none() && header_of(&self.view, node).is_none();
        // A removal was already logged when the roster changed.
        if !is_joining && !matches!(reason, MemberReason::Removed | MemberReason::Forgotten) {
            self.log.member(node, state, reason);
        }
        if !is_there(state) {
            self.stop_awaiting_copies_if_alone();
        }
        // Before its first sync, this node lacks the headers of old members too.
        if !(is_joining && self.gossip.is_synced())
            && let Some(hold) = self.scheduler.on_member(snapshot!(self), node, state, reason, now)
        {
            self.log.node(self.me, NodeEvent::Isolated { hold });
        }
        self.rebalancer.on_member(self.view.nodes().len(), now);
        self.leases.on_member(node, state, now);
        self.failover.mark_changed(&self.view, now);
        if dns_names::changes_node_entry(before, state) {
            self.names.mark_node(node);
        }
        if homes::may_have_orphaned(&self.view, node) {
            self.schedule_order_cleanup(now);
        }
        self.mark_node(node, now, out);
        self.release_dependents(None);
        self.scheduler.sweep(now);
    }

    /// Marks every replica that a node claims.
    pub(crate) fn mark_node(&mut self, node: NodeId, now: Instant, out: &mut Outputs) {
        let Some(known) = self.view.nodes().get(&node).filter(|known| !known.allocations.is_empty()) else { return };
        out.cost += known.allocations.len() as u64;
        let mut services = Vec::with_capacity(known.allocations.len());
        for alloc in known.allocations.values() {
            let replica = alloc.replica.clone();
            if (alloc.ready || self.view.is_last_resort(alloc)) && !planted(Bug::MemberChangeUntold) {
                self.names.mark_place(&replica, node);
            }
            services.push(replica.service.clone());
            self.scheduler.mark(replica);
        }
        services.sort_unstable();
        services.dedup();
        // A node's replicas count for the turns of a rollout or a drain only while its claims are valid.
        self.scheduler.mark_all_outdated(snapshot!(self), |service| services.binary_search(service).is_ok());
        for service in &services {
            self.scheduler.mark_draining(&self.view, service, now);
        }
    }

    /// Publishes how other sites see this node.
    pub(crate) fn on_exposure(&mut self, exposure: Exposure) {
        if exposure != self.config.header.exposure {
            self.config.header.exposure = exposure;
            self.republish_header();
            self.scheduler.mark_duplicates(snapshot!(self));
        }
    }

    /// Publishes the host's public addresses, and the outcome of the peers' visits.
    pub(crate) fn on_public_addresses(&mut self, addresses: PublicAddresses) {
        if addresses != self.config.header.public_addresses {
            self.config.header.public_addresses = addresses;
            self.republish_header();
            self.scheduler.mark_duplicates(snapshot!(self));
        }
    }

    /// Applies the host's new capacity, addresses, drivers and labels.
    pub(crate) fn on_host(&mut self, header: NodeHeader, now: Instant, out: &mut Outputs) {
        let adopted = core::mem::take(&mut self.config.header.adopted);
        let mut header = NodeHeader { adopted, ..header };
        header.rebalancing_since = self.config.header.rebalancing_since;
        header.second_address = self.config.header.second_address;
        header.flaps = self.config.header.flaps;
        header.network_faults = self.config.header.network_faults.clone();
        header.faults = self.config.header.faults.clone();
        header.agent_faults = self.config.header.agent_faults.clone();
        header.exposure = self.config.header.exposure;
        header.public_addresses = self.config.header.public_addresses.clone();
        header.taken_ports = self.config.header.taken_ports.clone();
        header.filtered_ports = self.config.header.filtered_ports.clone();
        header.port_openings = self.config.header.port_openings.clone();
        header.failing_routes = self.config.header.failing_routes.clone();
        header.stopped = self.config.header.stopped.clone();
        header.floating = self.config.header.floating.clone();
        self.network.complete(&mut header);
        if header == self.config.header {
            self.config.header = header;
            return;
        }
        self.config.header = header;
        self.republish_header();
        self.drop_addresses_if_outside(now, out);
        self.names.mark_node(self.me);
        self.scheduler.mark_all_own(&self.owned);
        self.scheduler.sweep(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{WALL, single_node};

    /// The number of events after another node has gone through these states.
    fn count_events(states: &[MemberState]) -> usize {
        let mut node = single_node(Vec::new());
        let mut out = Outputs::default();
        for state in states {
            node.on_member(NodeId([2; 16]), *state, MemberReason::Refusal, Instant::from_millis(2_000), &mut out);
        }
        node.log.flush(node.me, WALL, &mut out);
        out.list.len()
    }

    #[test]
    fn admitted_node_whose_agent_has_not_started_raises_no_alarm() {
        assert_eq!(count_events(&[MemberState::Down]), 0);
        assert!(count_events(&[MemberState::Alive, MemberState::Down]) > 1);
    }
}
