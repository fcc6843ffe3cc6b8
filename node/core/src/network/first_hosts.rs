//! Records the hosts on which deploys have found a service with ports, so that no move opens those to the internet.
//!
//! A deploy does not know where its replicas will land. So their host with the lowest id writes the record.

use alloc::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, FirstHosts, Phase, Reach, ServiceKey, Slot, is_public};
use dunlin_gossip::wire::{Kind, RecordId, codec};

use super::nat::{has_public_ports, is_nat_entry};
use crate::snapshot::{Batch, Snapshot};
use crate::view::headers::header_of;
use crate::view::{View, service_key};

/// The writes for the services that have ports on this node.
pub(crate) fn plan_records(cluster: Snapshot<'_>) -> Batch {
    let mut services: BTreeMap<&ServiceKey, bool> = BTreeMap::new();
    for own in cluster.owned.iter().map(|(_, own)| own) {
        if has_opened_ports(&own.record) {
            *services.entry(&own.record.replica.service).or_default() |= own.is_adopted();
        }
    }

    let mut batch = Batch::new();
    for (key, is_adopted) in services {
        let register = RecordId::first_hosts(key);
        let Some(next) = revise(cluster, key, is_adopted) else { continue };
        // The view gets a write of this node only once that is on disk.
        let written = cluster.gossip.state().upcoming_value(&register).and_then(|record| record.read_as());
        if written.as_ref() != Some(&next) {
            batch.push((register, Some(codec::encode(&next))));
        }
    }
    batch
}

/// True if an allocation has started, is not given up, and has a port that other hosts reach.
fn has_opened_ports(alloc: &Allocation) -> bool {
    let has_port = alloc.ports.iter().any(|port| port.reach == Reach::Cluster || alloc.is_routed(port));
    has_port && alloc.endpoint.is_some() && alloc.phase.is_live()
}

/// A service's next record, if this node has to write one. `is_adopted` is true if an earlier agent has started it.
fn revise(cluster: Snapshot<'_>, key: &ServiceKey, is_adopted: bool) -> Option<FirstHosts> {
    let view = cluster.view;
    let (_, manifest) = view.stacks().get(&key.stack)?;
    let count = view.services().get(key)?.service.mode.count().unwrap_or(0);
    if view.of_service(key).any(|(node, _, alloc)| node < view.me() && has_opened_ports(alloc) && view.is_up(node)) {
        return None;
    }

    // A global IPv6 address makes no entry, but the internet may still reach it.
    let may_be_public = |node: &NodeId| {
        view.sites().is_entry(*node) || header_of(view, *node).is_some_and(|header| is_public(header.service_address))
    };
    // No deploy has printed a host that has joined since. An upgrade spares a private one, which a router may lead to.
    let is_first = |node: &NodeId| {
        let admission = cluster.gossip.state().value(&RecordId::roster(*node));
        admission.is_none_or(|record| record.hlc() < manifest.deployed) || is_adopted && !may_be_public(node)
    };
    let claims = || view.of_service(key).filter(|(.., alloc)| alloc.phase != Phase::Stopping);
    let known = view.addressing().first_hosts.get(key);
    let mut next = known.cloned().unwrap_or_else(|| FirstHosts {
        hosts: claims().map(|(node, ..)| node).filter(is_first).collect(),
        is_public: false,
        unplaced: (1..=count).take(FirstHosts::MAX).collect(),
        deployed: manifest.deployed,
        is_inherited: is_adopted,
    });
    if next.deployed < manifest.deployed {
        // A later deploy makes no port public, because it may be about something else.
        if !view.of_service(key).any(|(node, ..)| may_be_public(&node)) {
            next.is_public = false;
            next.hosts.retain(|node| !may_be_public(node));
        }
        next.hosts.extend(claims().map(|(node, ..)| node).filter(|node| !may_be_public(node)));
        next.deployed = manifest.deployed;
        next.is_inherited = false;
    }
    for (node, _, alloc) in claims() {
        if let Slot::Number(number) = alloc.replica.slot
            && next.unplaced.remove(&number)
            && is_first(&node)
        {
            next.hosts.insert(node);
        }
    }
    // A host behind a cloud's NAT learns late that it is an entry.
    next.is_public |= next.hosts.iter().any(|node| has_public_ports(view, *node));
    next.hosts = next.hosts.into_iter().take(FirstHosts::MAX).collect();
    (known != Some(&next)).then_some(next)
}

/// The hosts whose own addresses admit the internet to a service's cluster ports.
///
/// A first host does so without a replica too, because a router may forward the port to it. An entry does not.
pub(super) fn list_public_hosts(view: &View, key: &ServiceKey) -> BTreeSet<NodeId> {
    let first = view.addressing().first_hosts.get(key).into_iter().flat_map(|first| &first.hosts).copied();
    let present = view.of_service(key).filter(|(.., alloc)| alloc.holds_resources()).map(|(node, ..)| node);
    let present = present.filter(|node| view.admits_internet(key, *node));
    first.filter(|node| !is_nat_entry(view, *node)).chain(present).collect()
}

/// Extends a batch by the deletion of the records of the services that it removes or creates. A wave, or a node of
/// 0.5.0, leaves the record of a removed service behind.
pub(crate) fn forget_outdated(view: &View, batch: &mut Batch) {
    let mut outdated = BTreeSet::new();
    for (id, value) in batch.iter().filter(|(id, _)| [Kind::SERVICE, Kind::STAGED].contains(&id.kind)) {
        if let Some(key) = service_key(&id.key).filter(|key| view.addressing().first_hosts.contains_key(key))
            && (id.kind == Kind::SERVICE && value.is_none() || !view.is_deployed(&key))
        {
            outdated.insert(key);
        }
    }
    batch.extend(outdated.iter().map(|key| (RecordId::first_hosts(key), None)));
}
