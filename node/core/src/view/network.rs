//! The service network's records: the pools, and the owner of each subnet and virtual address.
//!
//! Two version counters show readers that something changed. Every change of a header, an allocation, a member or a
//! service passes through here, but only changes that affect the network are counted.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AddressClaim, Allocation, FirstHosts, FloatingAddress, HostFault, NodeHeader, Phase, PoolChoice, Service,
    ServiceKey, ServiceSpec, SubnetClaim, TakenPort,
};
use dunlin_gossip::state::State;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Kind, Record, RecordId};
use dunlin_network::{AddressTable, Listener, Pools, Readiness, SubnetTable, gateway, merge_claims, winning_choice};
use ipnet::Ipv4Net;
use serde::de::DeserializeOwned;

use super::View;
use super::apply::{Change, ServiceChange, service_key};

/// Everything that a node knows about addresses in the service network.
#[derive(Clone, Debug, Default)]
pub(crate) struct Addressing {
    /// The winning value of the pools' register.
    pub(crate) choice: Option<PoolChoice>,
    pub(crate) pools: Option<Pools>,
    pub(crate) subnets: SubnetTable,
    pub(crate) addresses: AddressTable,
    /// The subnets of removed nodes, with the time of the removal. They are not reused for a while.
    pub(crate) resting: BTreeMap<Ipv4Net, Wall>,
    /// Subnets of removed nodes that have no resting-subnet record yet.
    pub(crate) released: BTreeSet<Ipv4Net>,
    pub(crate) floating: BTreeMap<IpAddr, FloatingAddress>,
    pub(crate) first_hosts: BTreeMap<ServiceKey, FirstHosts>,
    /// Grows when a stack's manifest changes.
    pub(crate) deploys: u64,
    /// The last specification of removed services that still have allocations.
    removed: BTreeMap<ServiceKey, Arc<Service>>,
    /// Grows when the network's map changes.
    pub(crate) map_version: u64,
    /// Grows when an address claim or one of its inputs changes.
    pub(crate) claims_version: u64,
}

impl Addressing {
    /// True if a node has this subnet: it lies in the pool, and the node's claim wins.
    pub(crate) fn owns(&self, node: NodeId, subnet: Ipv4Net) -> bool {
        self.pools.is_some_and(|pools| pools.has_subnet(subnet)) && self.subnets.owner(subnet) == Some(node)
    }

    /// True if no node claims a subnet and it is not in `resting`.
    pub(crate) fn is_free(&self, subnet: Ipv4Net) -> bool {
        self.subnets.owner(subnet).is_none() && !self.resting.contains_key(&subnet) && !self.released.contains(&subnet)
    }

    /// A service's claim on a virtual address, if that lies in the pool and the claim wins.
    pub(crate) fn won_address(&self, service: &ServiceKey) -> Option<AddressClaim> {
        let claim = self.addresses.claims().get(service)?;
        let is_won = self.addresses.owner(claim.address) == Some(service);
        (is_won && self.pools?.services.contains(&claim.address)).then_some(*claim)
    }

    fn count_change(&mut self, changes_map: bool) {
        self.claims_version += 1;
        self.map_version += u64::from(changes_map);
    }

    /// Handles a node's header being added, changed or removed.
    pub(super) fn note_header(&mut self, node: NodeId, before: Option<&NodeHeader>, after: Option<&NodeHeader>) {
        if after.is_none() {
            let owned = subnet_claims(before).iter().map(|claim| claim.subnet);
            let owned: Vec<Ipv4Net> = owned.filter(|subnet| self.owns(node, *subnet)).collect();
            self.released.extend(owned);
        }
        let has_other_subnets = self.subnets.replace(node, subnet_claims(before), subnet_claims(after));
        let is_same_host = before.zip(after).is_some_and(|(before, after)| {
            let tunnel = |header: &NodeHeader| header.network.as_ref().map(|network| network.tunnel);
            (&before.name, before.service_address, &before.addresses, tunnel(before))
                == (&after.name, after.service_address, &after.addresses, tunnel(after))
                && before.reached_address() == after.reached_address()
                && before.ingress == after.ingress
                && before.taken_ports == after.taken_ports
                && before.filtered_ports == after.filtered_ports
                && has_engine_down(before) == has_engine_down(after)
        });
        if has_other_subnets || !is_same_host {
            self.count_change(true);
        } else if let Some((before, after)) = before.zip(after) {
            let is_routed_moving = |(address, options): (&IpAddr, &FloatingAddress)| {
                options.is_routed && before.floating.get(address) != after.floating.get(address)
            };
            if before.labels != after.labels || self.floating.iter().any(is_routed_moving) {
                self.note_candidate();
            }
        }
    }

    /// Handles a change that only matters to the choice of a floating address's owner.
    pub(super) fn note_candidate(&mut self) {
        self.map_version += u64::from(!self.floating.is_empty());
    }

    /// Handles a change of a member's state. A suspicion changes the map only if the node has allocations.
    pub(super) fn note_member(&mut self, before: Option<MemberState>, after: MemberState, has_allocations: bool) {
        let is_down = |state| matches!(state, MemberState::Down | MemberState::Left);
        if before != Some(after) {
            self.count_change(has_allocations || before.map(is_down) != Some(is_down(after)));
        }
    }
}

/// True if a node reports that its container engine does not answer.
pub(crate) fn has_engine_down(header: &NodeHeader) -> bool {
    header.faults.contains_key(&HostFault::EngineDown)
}

impl View {
    /// The pools, subnets and virtual addresses.
    pub(crate) const fn addressing(&self) -> &Addressing {
        &self.addressing
    }

    /// A host's own address in the container pool, once it has won a subnet.
    #[must_use]
    pub fn pool_address(&self, node: NodeId) -> Option<Ipv4Addr> {
        let mut claimed = subnet_claims(self.nodes().get(&node)?.stated()).iter().map(|claim| claim.subnet);
        claimed.find(|subnet| self.addressing.owns(node, *subnet)).map(gateway)
    }

    /// Resets both version counters, so that they do not depend on the order in which a node read its disk.
    pub(crate) const fn restart_network_versions(&mut self) {
        self.addressing.map_version = 1;
        self.addressing.claims_version = 1;
    }

    /// The specification that defines a service's networks: the one in force, a staged one, or its last.
    pub(crate) fn network_spec(&self, service: &ServiceKey) -> Option<&Service> {
        let in_force = self.services.get(service).map(|current| &current.service);
        let staged = || self.waves.staged.get(service).map(|register| &register.value);
        in_force.or_else(staged).or_else(|| self.addressing.removed.get(service)).map(|service| &**service)
    }

    /// True if a service is in force, or is part of a deploy that is not in force yet.
    pub(crate) fn is_deployed(&self, service: &ServiceKey) -> bool {
        self.services.contains_key(service)
            || self.registers.contains_key(service)
            || self.waves.staged.contains_key(service)
    }

    /// True for a container that has been ready and now fails its Compose `healthcheck`. It may only be busy, so it
    /// keeps its clients while its service has no ready replica.
    pub(crate) fn is_last_resort(&self, alloc: &Allocation) -> bool {
        let is_spared = |spec: &ServiceSpec| spec.spares_only_replica && spec.workload.image().is_some();
        alloc.phase == Phase::Unhealthy
            && alloc.ready_once
            && self.services.get(&alloc.replica.service).is_some_and(|current| is_spared(&current.service.spec))
    }

    /// The services that have allocations, in force or not.
    pub(crate) fn allocated_services(&self) -> impl Iterator<Item = &ServiceKey> {
        self.replicas.keys()
    }

    /// Handles a service being added, changed or removed.
    pub(super) fn note_network_service(&mut self, ServiceChange { service, before }: &ServiceChange) {
        let after = self.services.get(service);
        match before.as_ref().filter(|_| after.is_none() && self.replicas.contains_key(service)) {
            Some(last) => self.addressing.removed.insert(service.clone(), Arc::clone(&last.service)),
            None => self.addressing.removed.remove(service),
        };
        let is_same = before.as_ref().zip(after).is_some_and(|(before, after)| before.revision == after.revision);
        if !is_same {
            self.addressing.count_change(true);
        }
    }

    /// Handles an allocation being added, changed or removed.
    pub(super) fn note_network_allocation(&mut self, before: Option<&Allocation>, after: Option<&Allocation>) {
        let shown = |alloc: &Allocation| Some((readiness(alloc)?, alloc.address, self.is_last_resort(alloc)));
        let has_other_ports = before
            .zip(after)
            .is_some_and(|(before, after)| before.routed != after.routed || before.route_ports != after.route_ports);
        let has_changed = has_other_ports || before.and_then(shown) != after.and_then(shown);
        self.addressing.map_version += u64::from(has_changed);
        if let Some(ended) = before.filter(|_| after.is_none() && !self.addressing.removed.is_empty())
            && !self.replicas.contains_key(&ended.replica.service)
        {
            self.addressing.removed.remove(&ended.replica.service);
        }
    }

    /// Applies a changed register of the service network.
    pub(super) fn apply_network(&mut self, state: &State, id: &RecordId) -> Change {
        let siblings = state.siblings(id);
        let change = match id.kind {
            Kind::NETWORK_POOLS if *id == RecordId::network_pools() => self.addressing.apply_pools(siblings),
            Kind::VIRTUAL_ADDRESS => self.addressing.apply_address(id, siblings),
            Kind::RESTING_SUBNET => self.addressing.apply_resting(id, siblings),
            Kind::FLOATING_ADDRESS => self.addressing.apply_floating(id, state.value(id)),
            _ => None,
        };
        change.unwrap_or(Change::Unreadable)
    }
}

/// Each of these returns none if the register cannot be read.
impl Addressing {
    fn apply_pools(&mut self, siblings: &[Record]) -> Option<Change> {
        let choice = winning_choice(values(siblings)?);
        let pools = match &choice {
            Some(choice) => Some(Pools::from_choice(choice)?),
            None => None,
        };
        self.count_change(pools != self.pools);
        self.choice = choice;
        self.pools = pools;
        Some(Change::Nothing)
    }

    fn apply_address(&mut self, id: &RecordId, siblings: &[Record]) -> Option<Change> {
        let service = service_key(&id.key)?;
        let after = values(siblings)?.into_iter().reduce(merge_claims);
        let before = self.addresses.set(&service, after);
        let shown = |claim: AddressClaim| (claim.address, claim.since, claim.has_port_aliases);
        self.count_change(before.map(shown) != after.map(shown));
        Some(match before.zip(after).filter(|(before, after)| before.address != after.address) {
            Some((before, after)) => Change::VirtualAddress { service, from: before.address, to: after.address },
            None => Change::Nothing,
        })
    }

    fn apply_floating(&mut self, id: &RecordId, record: Option<&Record>) -> Option<Change> {
        let address: IpAddr = core::str::from_utf8(&id.key).ok()?.parse().ok()?;
        match record {
            Some(record) => self.floating.insert(address, record.read_as()?),
            None => self.floating.remove(&address),
        };
        self.map_version += 1;
        Some(Change::Nothing)
    }

    fn apply_resting(&mut self, id: &RecordId, siblings: &[Record]) -> Option<Change> {
        let subnet: Ipv4Net = core::str::from_utf8(&id.key).ok()?.parse().ok()?;
        match values::<Wall>(siblings)?.into_iter().max() {
            Some(since) => self.resting.insert(subnet, since),
            None => self.resting.remove(&subnet),
        };
        self.released.remove(&subnet);
        self.count_change(false);
        Some(Change::Nothing)
    }
}

/// The values of a register; none if one of them cannot be read.
pub(crate) fn values<T: DeserializeOwned>(siblings: &[Record]) -> Option<Vec<T>> {
    siblings.iter().filter(|record| record.payload().is_some()).map(Record::read_as).collect()
}

/// The subnets that a header claims.
pub(crate) fn subnet_claims(header: Option<&NodeHeader>) -> &[SubnetClaim] {
    header.and_then(|header| header.network.as_ref()).map_or(&[], |network| &network.subnets)
}

/// The readiness of an allocation as its clients see it; none once it has ended.
pub(crate) const fn readiness(alloc: &Allocation) -> Option<Readiness> {
    match alloc.phase {
        Phase::Pending | Phase::Starting => Some(Readiness::Starting),
        Phase::Running | Phase::Healthy | Phase::Unhealthy if alloc.ready => Some(Readiness::Ready),
        Phase::Running | Phase::Healthy | Phase::Unhealthy => Some(Readiness::Running),
        Phase::Stopping => Some(Readiness::Stopping),
        Phase::Exited | Phase::Failed => None,
    }
}

/// The listener that a node has reported.
pub(crate) const fn listener(taken: &TakenPort) -> Listener {
    Listener { port: taken.port, address: taken.address }
}

/// True if an allocation's workload has started and is not stopping.
pub(crate) const fn runs(alloc: &Allocation) -> bool {
    matches!(alloc.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy)
}
