//! Writes the network's registers. Each deploy writes its virtual addresses, and one node does the periodic maintenance
//! (the *chores*) for the cluster.
//!
//! The live node in the service network with the lowest id does the chores. It is harmless if two nodes do them:
//! concurrent values merge by fixed rules, and the next round writes the merged value.

use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::net::Ipv4Addr;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::limits::MAX_BATCH;
use dunlin_gossip::model::{AddressClaim, Service, ServiceKey};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::{Kind, Record, RecordId, codec};
use dunlin_network::Pools;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Namespace;
use crate::snapshot::Batch;
use crate::view::network::values;
use crate::view::{View, service_key};

/// A freed virtual address, or the subnet of a removed node, is not reused for this long.
const QUARANTINE: Duration = Duration::from_secs(24 * 3_600);

/// True if this node does the chores.
pub(super) fn does_chores(view: &View) -> bool {
    let mut alive = view.nodes().iter().filter(|(_, known)| known.state == Some(MemberState::Alive));
    let first = alive.find(|(_, known)| known.stated().is_some_and(|header| header.network.is_some()));
    first.is_some_and(|(node, _)| *node == view.me())
}

/// Prepends the virtual addresses of a deploy's services to the deploy's batch, so that the addresses arrive first.
pub(crate) fn with_virtual_addresses(view: &View, state: &State, batch: Batch, wall: Wall) -> Batch {
    let Some(pools) = view.addressing().pools else { return batch };
    let mut writer = Writer::new(view, state, pools, wall);
    for (id, payload) in batch.iter().filter(|(id, _)| matches!(id.kind, Kind::SERVICE | Kind::STAGED)) {
        let service = payload.as_ref().and_then(|payload| codec::decode_known::<Service>(payload).ok());
        let Some((key, (service, _))) = service_key(&id.key).zip(service) else { continue };
        if Namespace::of(&service.spec.workload).has_address() {
            writer.keep_address(&key, false);
        }
    }
    // The next round of chores writes the addresses that do not fit into this batch.
    writer.batch.truncate(MAX_BATCH.saturating_sub(batch.iter().filter(|(_, payload)| payload.is_some()).count()));
    writer.batch.extend(batch);
    writer.batch
}

/// The result of one round of chores.
pub(super) struct Chores {
    pub(super) batch: Batch,
    /// True if a service found no free virtual address.
    pub(super) is_exhausted: bool,
    /// When the next quarantine ends.
    pub(super) next: Option<Wall>,
}

/// Gives each service a virtual address, quarantines freed addresses and subnets, and deletes them after the
/// quarantine.
pub(super) fn chores(view: &View, state: &State, pools: Pools, wall: Wall) -> Chores {
    let addressing = view.addressing();
    let mut writer = Writer::new(view, state, pools, wall);
    writer.set(RecordId::network_pools(), addressing.choice);
    for (key, current) in view.services() {
        if Namespace::of(&current.service.spec.workload).has_address() {
            writer.keep_address(key, addressing.addresses.claims().get(key).is_none_or(|old| old.has_port_aliases));
        }
    }
    for (key, claim) in addressing.addresses.claims().iter().filter(|(key, _)| !view.is_deployed(key)) {
        let freed = claim.freed.unwrap_or(wall);
        let is_quarantined = writer.is_quarantined(freed);
        writer.set(
            RecordId::virtual_address(key),
            is_quarantined.then_some(AddressClaim { freed: Some(freed), ..*claim }),
        );
    }
    let resting = addressing.resting.iter().filter(|(subnet, _)| !addressing.released.contains(*subnet));
    let released = addressing.released.iter().map(|subnet| (subnet, &wall));
    for (subnet, since) in resting.chain(released) {
        let is_quarantined = writer.is_quarantined(*since);
        writer.set(RecordId::resting_subnet(*subnet), is_quarantined.then_some(*since));
    }
    // Skip registers with writes that are not on disk yet. The view lacks those writes, so the chores could undo them.
    writer
        .batch
        .retain(|(id, _)| state.upcoming(id).iter().map(Record::hash).eq(state.siblings(id).iter().map(Record::hash)));
    writer.batch.truncate(MAX_BATCH);
    Chores { batch: writer.batch, is_exhausted: writer.is_exhausted, next: writer.next }
}

/// Collects the writes that bring registers to their wanted values.
struct Writer<'a> {
    view: &'a View,
    state: &'a State,
    pools: Pools,
    wall: Wall,
    batch: Batch,
    /// The addresses that this batch assigns.
    taken: BTreeSet<Ipv4Addr>,
    is_exhausted: bool,
    next: Option<Wall>,
}

impl<'a> Writer<'a> {
    const fn new(view: &'a View, state: &'a State, pools: Pools, wall: Wall) -> Self {
        Self { view, state, pools, wall, batch: Vec::new(), taken: BTreeSet::new(), is_exhausted: false, next: None }
    }

    /// Writes a register unless `wanted` is already its only value. A register that cannot be decoded is left
    /// unchanged.
    fn set<T: Serialize + DeserializeOwned + PartialEq>(&mut self, id: RecordId, wanted: Option<T>) {
        let Some(held) = values::<T>(&self.state.upcoming(&id)) else { return };
        if held.is_empty() != wanted.is_none() || held.iter().any(|value| Some(value) != wanted.as_ref()) {
            self.batch.push((id, wanted.as_ref().map(codec::encode)));
        }
    }

    /// Keeps the address that a service has won, or claims the first free address. The hash of the service's name sets
    /// the search order.
    fn keep_address(&mut self, service: &ServiceKey, has_port_aliases: bool) {
        let won = self.view.addressing().won_address(service).map(|claim| (claim.address, claim.since));
        let Some((address, since)) = won.or_else(|| Some((self.take_address(service)?, self.wall))) else { return };
        self.set(
            RecordId::virtual_address(service),
            Some(AddressClaim { address, since, has_port_aliases, freed: None }),
        );
    }

    fn take_address(&mut self, service: &ServiceKey) -> Option<Ipv4Addr> {
        if self.is_exhausted {
            return None;
        }
        let table = &self.view.addressing().addresses;
        let mut order = self.pools.virtual_addresses_in_order(hash64(service.to_string().as_bytes()));
        let address = order.find(|address| table.owner(*address).is_none() && !self.taken.contains(address));
        self.is_exhausted = address.is_none();
        self.taken.extend(address);
        address
    }

    /// True if a quarantine that began at `since` is still running. If so, schedules the next round for when the
    /// quarantine ends.
    fn is_quarantined(&mut self, since: Wall) -> bool {
        let end = since.plus(QUARANTINE);
        if end > self.wall {
            self.next = Some(self.next.map_or(end, |next| next.min(end)));
        }
        end > self.wall
    }
}
