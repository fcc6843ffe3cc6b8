//! The updates that the node core sends to the zone. Each one replaces the previous state of its subject.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DnsPolicy, NodeName, PublishedPort, RevisionId, ServiceKey, ServiceKind, Slot};

/// One idempotent update of the zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NameChange {
    /// Sets a service and all its answerable instances (ready, on nodes that are not down). An empty list gives NODATA,
    /// not NXDOMAIN.
    Service {
        /// The service.
        service: ServiceKey,
        /// The service's metadata.
        about: ServiceInfo,
        /// The answerable instances, sorted by slot and node.
        instances: Vec<Instance>,
    },
    /// Replaces a known service's instances at some places (slot and node) and leaves the others unchanged. A change to
    /// one replica of a thousand thus costs one entry.
    Partial {
        /// The service.
        service: ServiceKey,
        /// The places, sorted.
        places: Vec<(Slot, NodeId)>,
        /// The answerable instances at these places, in the order of `places`.
        instances: Vec<Instance>,
    },
    /// Removes a service. Its names give NXDOMAIN.
    ServiceGone(ServiceKey),
    /// Adds or updates a node.
    Node {
        /// Its id.
        node: NodeId,
        /// Its name.
        name: NodeName,
        /// The address at which its services are reached, or `None` while it is down.
        address: Option<IpAddr>,
        /// Its address of the other IP family, if it has one and is not down.
        second: Option<IpAddr>,
        /// Its labels.
        labels: BTreeMap<String, String>,
    },
    /// Removes a node.
    NodeGone(NodeId),
}

/// The metadata of a service, independent of its instances.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServiceInfo {
    /// Its kind.
    pub kind: ServiceKind,
    /// The labels of each revision that has any.
    pub labels: BTreeMap<RevisionId, BTreeMap<String, String>>,
    /// The current revision's DNS policy. It applies to all instances, because records of one name share a TTL.
    pub naming: DnsPolicy,
    /// The desired number of numbered replicas. Their names exist even while they are not answerable.
    pub replicas: u32,
}

impl ServiceInfo {
    /// True if each node has a replica, named after the node. The zone does not know which nodes constraints exclude.
    pub(crate) const fn is_global(&self) -> bool {
        matches!(self.kind, ServiceKind::Global | ServiceKind::GlobalJob)
    }
}

/// Replaces the entries of `list` at `places` with `instances`. All three are sorted by slot and node.
pub fn replace_instances(list: &mut Vec<Instance>, places: &[(Slot, NodeId)], instances: &[Instance]) {
    list.retain(|held| places.binary_search(&(held.slot, held.node)).is_err());
    if !instances.is_empty() {
        // Both lists are sorted, so the stable sort only merges them.
        list.extend_from_slice(instances);
        list.sort_by_key(|held| (held.slot, held.node));
    }
}

/// The instances that appear in the answer for a name that selects `instances`. Instances on suspect nodes appear only
/// if no other instance is reachable.
pub fn answerable(instances: &[Instance]) -> impl Iterator<Item = &Instance> {
    let others_remain = instances.iter().any(|instance| !instance.is_suspect && !instance.ports.is_empty());
    instances.iter().filter(move |instance| !(others_remain && instance.is_suspect))
}

impl Instance {
    /// The instance's addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        [Some(self.address), self.second].into_iter().flatten()
    }
}

/// An instance of a service that may appear in answers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Instance {
    /// Its replica's slot.
    pub slot: Slot,
    /// Its node.
    pub node: NodeId,
    /// True if its node is suspect. The instance then appears only in answers that have no other instance.
    pub is_suspect: bool,
    /// The revision that it runs, which determines its labels.
    pub revision: RevisionId,
    /// Its own address, or else its node's.
    pub address: IpAddr,
    /// An address of the other IP family, with the same ports.
    pub second: Option<IpAddr>,
    /// The ports that every node can reach, with their numbers on `address`.
    pub ports: Vec<PublishedPort>,
}

/// A batch of changes, merged into one per subject. A thousand updates of a service thus cost as much to apply as one.
#[derive(Debug, Default)]
pub struct PendingChanges {
    nodes: BTreeMap<NodeId, NameChange>,
    services: BTreeMap<ServiceKey, PendingService>,
}

/// The pending changes of one service.
#[derive(Debug, Default)]
struct PendingService {
    /// The last change of the whole service, if any.
    whole: Option<NameChange>,
    /// The updates of single places since then.
    places: BTreeMap<(Slot, NodeId), Vec<Instance>>,
}

impl PendingChanges {
    /// True if no change is pending.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.services.is_empty()
    }

    /// Adds a change to the batch.
    pub fn add(&mut self, change: NameChange) {
        match change {
            NameChange::Node { node, .. } | NameChange::NodeGone(node) => {
                self.nodes.insert(node, change);
            }
            NameChange::Service { ref service, .. } | NameChange::ServiceGone(ref service) => {
                let service = service.clone();
                self.services.insert(service, PendingService { whole: Some(change), places: BTreeMap::new() });
            }
            NameChange::Partial { service, places, instances } => {
                let held = &mut self.services.entry(service).or_default().places;
                held.extend(places.into_iter().map(|place| (place, Vec::new())));
                for instance in instances {
                    held.entry((instance.slot, instance.node)).or_default().push(instance);
                }
            }
        }
    }

    /// Drains the batch. Nodes come first: an instance's address counts as its own only if it is not its node's.
    pub fn take(&mut self) -> Vec<NameChange> {
        let Self { nodes, services } = core::mem::take(self);
        let services = services.into_iter().map(|(service, update)| update.merge(service));
        nodes.into_values().chain(services).collect()
    }
}

impl PendingService {
    fn merge(self, service: ServiceKey) -> NameChange {
        let (places, instances): (Vec<_>, Vec<_>) = self.places.into_iter().unzip();
        let some: Vec<Instance> = instances.into_iter().flatten().collect();
        match self.whole {
            Some(NameChange::Service { service, about, mut instances }) => {
                replace_instances(&mut instances, &places, &some);
                NameChange::Service { service, about, instances }
            }
            // Updates of single places do not apply to a removed service.
            Some(whole) => whole,
            None => NameChange::Partial { service, places, instances: some },
        }
    }
}
