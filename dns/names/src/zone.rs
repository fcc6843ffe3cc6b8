//! The zone's data: services and nodes, maintained from [`NameChange`]s.
//!
//! The result depends only on each subject's last change, not on the order between subjects. The node core decides
//! which instances are answerable; this module does not evaluate health.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;

use dunlin_gossip::hash::{hash64, hash64_with};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ServiceKey, Slot};

use crate::change::{Instance, NameChange, ServiceInfo, replace_instances};
use crate::dotted::Parents;
use crate::name::Fqdn;
use crate::near::Classes;
use crate::packed::Packed;
use crate::stacks::Stacks;
use crate::table::{Keyed, Table};

/// Labels with a special meaning, which no stack may use as its name.
pub const RESERVED: [&str; 3] = ["node", "rr", "nearest"];

/// A node in the zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) address: Option<IpAddr>,
    pub(crate) second: Option<IpAddr>,
    pub(crate) labels: BTreeMap<String, String>,
}

impl Host {
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        [self.address, self.second].into_iter().flatten()
    }
}

/// A service in the zone. Clones share its data.
#[derive(Clone, Debug)]
pub(crate) struct Service {
    data: Arc<ServiceData>,
    /// Its key and address records in wire format.
    pub(crate) packed: Packed,
}

/// A service's state as the node core reported it.
#[derive(Debug)]
struct ServiceData {
    /// Its name in the original letter case.
    key: ServiceKey,
    about: ServiceInfo,
    instances: Vec<Instance>,
}

impl Service {
    /// The answerable instances.
    pub(crate) fn instances(&self) -> &[Instance] {
        &self.data.instances
    }

    /// The service's metadata.
    pub(crate) fn about(&self) -> &ServiceInfo {
        &self.data.about
    }

    /// A label of an instance's revision, with a case-insensitive key.
    pub(crate) fn label(&self, instance: &Instance, key: &str) -> Option<&str> {
        value(self.data.about.labels.get(&instance.revision)?, key)
    }

    /// Its name, case-folded.
    pub(crate) fn service(&self) -> &str {
        self.packed.labels().0
    }

    /// Its stack's name, case-folded.
    pub(crate) fn stack(&self) -> &str {
        self.packed.labels().1
    }
}

impl Keyed for Service {
    fn key(&self) -> &[u8] {
        self.packed.key()
    }
}

/// The instances that have an address, for reverse lookups.
#[derive(Clone, Debug)]
pub(crate) struct Owners {
    address: AddressKey,
    /// Services (by the hash of their key) and slots.
    list: Vec<(u64, Slot)>,
}

impl Keyed for Owners {
    fn key(&self) -> &[u8] {
        self.address.bytes()
    }
}

/// How many instances of a stack a node runs.
#[derive(Clone, Debug)]
pub(crate) struct InstanceCount {
    /// The hash of node and stack. There are too few pairs for a collision to be likely.
    key: [u8; 8],
    count: u32,
}

impl InstanceCount {
    fn key_of(node: NodeId, stack: &str) -> [u8; 8] {
        hash64_with(stack.as_bytes(), hash64(&node.0)).to_ne_bytes()
    }
}

impl Keyed for InstanceCount {
    fn key(&self) -> &[u8] {
        &self.key
    }
}

/// The DNS zone. Cloning is cheap at any size, because clones share their entries.
#[derive(Clone, Debug)]
pub struct Zone {
    pub(crate) origin: Fqdn,
    /// The origin in wire format, without the root's zero byte.
    pub(crate) origin_wire: Arc<[u8]>,
    /// The local node. `ns` resolves to it, and `nearest` is measured from it.
    pub(crate) here: Option<NodeId>,
    pub(crate) cluster: String,
    pub(crate) ttl: u32,
    pub(crate) serial: u32,
    /// Keyed by the lowercase service and stack labels in wire format.
    pub(crate) services: Table<Service>,
    pub(crate) stacks: Stacks,
    pub(crate) parents: Parents,
    /// Lets lookups below a node's name avoid a scan of all services.
    counts: Table<InstanceCount>,
    pub(crate) nodes: Arc<BTreeMap<NodeId, Arc<Host>>>,
    pub(crate) node_names: Arc<BTreeMap<String, NodeId>>,
    /// An index from address to node.
    node_addresses: Arc<BTreeSet<(IpAddr, NodeId)>>,
    /// Instances by their own address. Those that use their node's address are not listed.
    pub(crate) reverse: Table<Owners>,
    /// The RTT class of each measured node.
    pub(crate) rtt_classes: Arc<Classes>,
    /// Addresses of nodes at which servers of this zone were seen to answer on port 53.
    pub(crate) answering: Arc<BTreeSet<IpAddr>>,
}

impl Zone {
    /// Creates an empty zone such as `dunlin.internal`. `ttl` is in seconds and applies to all records except those of
    /// services, which have their own.
    #[must_use]
    pub fn new(domain: &str, cluster: &str, ttl: u32) -> Self {
        let origin = Fqdn::parse(domain);
        let origin_wire = origin.wire().unwrap_or_default().into();
        Self {
            origin,
            origin_wire,
            here: None,
            cluster: cluster.to_string(),
            ttl,
            serial: 1,
            services: Table::default(),
            stacks: Stacks::default(),
            parents: Parents::default(),
            counts: Table::default(),
            nodes: Arc::default(),
            node_names: Arc::default(),
            node_addresses: Arc::default(),
            reverse: Table::default(),
            rtt_classes: Arc::default(),
            answering: Arc::default(),
        }
    }

    /// Sets the local node, from which `nearest` is measured.
    #[must_use]
    pub const fn seen_from(mut self, here: NodeId) -> Self {
        self.here = Some(here);
        self
    }

    /// The zone's own name.
    #[must_use]
    pub const fn origin(&self) -> &Fqdn {
        &self.origin
    }

    /// The number of services.
    #[must_use]
    pub const fn services(&self) -> usize {
        self.services.len()
    }

    /// A service's answerable instances, or `None` if the service does not exist.
    #[must_use]
    pub fn instances(&self, service: &ServiceKey) -> Option<&[Instance]> {
        self.exact_service(service).map(Service::instances)
    }

    /// Finds a service by its exact name. One that differs only in letter case may have replaced it in the table.
    fn exact_service(&self, service: &ServiceKey) -> Option<&Service> {
        self.services.get(&service_key(service)).filter(|held| held.data.key == *service)
    }

    /// The first and second address of each other node. The list starts after the local node, so that nodes that use
    /// only the first few entries spread their load.
    #[must_use]
    pub fn peer_addresses(&self) -> Vec<(IpAddr, Option<IpAddr>)> {
        let here = self.here.unwrap_or(NodeId([0; 16]));
        let others = self.nodes.range(here..).chain(self.nodes.range(..here)).filter(|(id, _)| Some(**id) != self.here);
        others.filter_map(|(_, host)| Some((host.address?, host.second))).collect()
    }

    /// The local node's addresses.
    pub fn own_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.here.and_then(|here| self.nodes.get(&here)).into_iter().flat_map(|host| host.addresses())
    }

    /// Sets the addresses that serve this zone on port 53, for the NS records. Returns true if they changed.
    pub fn set_name_servers(&mut self, answering: BTreeSet<IpAddr>) -> bool {
        let differs = *self.answering != answering;
        if differs {
            self.answering = Arc::new(answering);
            self.serial = self.serial.wrapping_add(1).max(1);
        }
        differs
    }

    /// Sets the round-trip times by which `nearest` ranks nodes. Nodes that are missing become unmeasured. True if any
    /// RTT class changed.
    pub fn set_round_trips(&mut self, round_trips: &BTreeMap<NodeId, Duration>) -> bool {
        let after = self.rtt_classes.updated_with(round_trips);
        let differs = *self.rtt_classes != after;
        if differs {
            self.rtt_classes = Arc::new(after);
            self.serial = self.serial.wrapping_add(1).max(1);
        }
        differs
    }

    /// Applies one change and increments the serial, as secondaries and caches expect (RFC 1982).
    pub fn apply(&mut self, change: &NameChange) {
        self.serial = self.serial.wrapping_add(1).max(1);
        match change {
            NameChange::Service { service, about, instances } => {
                self.set_service(service, about.clone(), instances.clone());
            }
            NameChange::Partial { service, places, instances } => {
                if let Some(held) = self.exact_service(service) {
                    let about = held.about().clone();
                    let mut list = held.instances().to_vec();
                    replace_instances(&mut list, places, instances);
                    self.set_service(service, about, list);
                }
            }
            NameChange::ServiceGone(service) => self.remove_service(service),
            NameChange::Node { node, name, address, second, labels } => {
                let name = fold(name.as_str());
                let labels = labels.clone();
                let host = Host { name, address: *address, second: *second, labels };
                if self.nodes.get(node).is_some_and(|held| **held == host) {
                    return;
                }
                self.remove_node(*node, Some(&host.name));
                let names = Arc::make_mut(&mut self.node_names);
                // If two nodes share a name, the lower id gets it, so that all nodes give the same answer.
                let owner = names.get(&host.name).map_or(*node, |other| *node.min(other));
                names.insert(host.name.clone(), owner);
                Arc::make_mut(&mut self.node_addresses).extend(host.addresses().map(|at| (at, *node)));
                Arc::make_mut(&mut self.nodes).insert(*node, Arc::new(host));
            }
            NameChange::NodeGone(node) => self.remove_node(*node, None),
        }
    }

    fn set_service(&mut self, service: &ServiceKey, about: ServiceInfo, mut instances: Vec<Instance>) {
        let key = service_key(service);
        let stack = fold(service.stack.as_str());
        let held = self.services.get(&key).cloned();
        self.recount(&stack, held.as_ref().map(Service::instances).unwrap_or_default(), &instances);
        self.stacks.change(&stack, held.as_ref().map(Service::instances), Some(&instances));
        if let Some(held) = &held {
            self.forget_addresses(&key, held.instances(), &instances);
        }
        let hash = hash64(&key);
        for instance in &instances {
            if self.has_own_address(instance) {
                let address = AddressKey::of(instance.address);
                let owner = (hash, instance.slot);
                let held = self.reverse.get(address.bytes()).map(|owners| owners.list.clone());
                let mut list = held.unwrap_or_default();
                if !list.contains(&owner) {
                    list.reserve_exact(1);
                    list.push(owner);
                    self.reverse.insert(Owners { address, list });
                }
            }
        }
        let packed = Packed::of(&key, &instances, about.naming.ttl);
        instances.shrink_to_fit();
        let service = Service { data: Arc::new(ServiceData { key: service.clone(), about, instances }), packed };
        if held.is_none() {
            self.parents.add(&service);
        }
        self.services.insert(service);
    }

    /// Updates the per-node instance counts of a stack.
    fn recount(&mut self, stack: &str, before: &[Instance], after: &[Instance]) {
        let mut changes: BTreeMap<NodeId, i32> = BTreeMap::new();
        for (list, by) in [(before, -1), (after, 1)] {
            list.iter().for_each(|instance| *changes.entry(instance.node).or_default() += by);
        }
        for (node, by) in changes.into_iter().filter(|(_, by)| *by != 0) {
            let key = InstanceCount::key_of(node, stack);
            let held = self.counts.get(&key).map_or(0, |counts| counts.count);
            match held.saturating_add_signed(by) {
                0 => {
                    self.counts.remove(&key);
                }
                count => self.counts.insert(InstanceCount { key, count }),
            }
        }
    }

    /// True if the node runs an instance of the stack.
    pub(crate) fn runs_on(&self, node: NodeId, stack: &str) -> bool {
        self.counts.get(&InstanceCount::key_of(node, stack)).is_some()
    }

    /// True unless the instance uses its node's address, whose reverse name belongs to the node.
    fn has_own_address(&self, instance: &Instance) -> bool {
        self.nodes.get(&instance.node).is_none_or(|host| host.addresses().all(|at| at != instance.address))
    }

    /// Removes the reverse entries of addresses that are in `before` but not in `after`.
    fn forget_addresses(&mut self, key: &[u8], before: &[Instance], after: &[Instance]) {
        let kept = |old: &Instance| {
            let same_slot = after.partition_point(|new| new.slot < old.slot);
            let same_slot = after.iter().skip(same_slot).take_while(|new| new.slot == old.slot);
            same_slot.into_iter().any(|new| new.address == old.address)
        };
        // Most changes affect few instances, so first compare the entries at the same index.
        for (at, old) in before.iter().enumerate() {
            if after.get(at) == Some(old) || self.reverse.len() == 0 || kept(old) {
                continue;
            }
            let address = AddressKey::of(old.address);
            let Some(mut owners) = self.reverse.get(address.bytes()).cloned() else { continue };
            owners.list.retain(|owner| *owner != (hash64(key), old.slot));
            if owners.list.is_empty() {
                self.reverse.remove(address.bytes());
            } else {
                self.reverse.insert(owners);
            }
        }
    }

    fn remove_service(&mut self, service: &ServiceKey) {
        let Some(held) = self.exact_service(service).cloned() else { return };
        self.services.remove(held.packed.key());
        self.parents.remove(&held);
        self.forget_addresses(held.packed.key(), held.instances(), &[]);
        self.recount(held.stack(), held.instances(), &[]);
        self.stacks.change(held.stack(), Some(held.instances()), None);
    }

    /// Removes a node. If the node is gone or renamed, another node with the same name takes that name over. If it
    /// keeps its name, no successor is searched for: that scans all nodes, and thousands may go down at once.
    fn remove_node(&mut self, node: NodeId, next_name: Option<&str>) {
        let Some(old) = Arc::make_mut(&mut self.nodes).remove(&node) else { return };
        for address in old.addresses() {
            Arc::make_mut(&mut self.node_addresses).remove(&(address, node));
        }
        if next_name == Some(old.name.as_str()) || self.node_names.get(&old.name) != Some(&node) {
            return;
        }
        let successor = self.nodes.iter().find(|(_, host)| host.name == old.name).map(|(id, _)| *id);
        let names = Arc::make_mut(&mut self.node_names);
        match successor {
            Some(id) => names.insert(old.name.clone(), id),
            None => names.remove(&old.name),
        };
    }

    /// The nodes at an address, the lowest id first.
    pub(crate) fn nodes_at(&self, address: IpAddr) -> impl Iterator<Item = NodeId> {
        let first = NodeId([0; 16]);
        let last = NodeId([u8::MAX; 16]);
        self.node_addresses.range((address, first)..=(address, last)).map(|(_, node)| *node)
    }

    /// The node at an address. If there are several, the one with the lowest id.
    fn node_at(&self, address: IpAddr) -> Option<&Host> {
        self.nodes.get(&self.nodes_at(address).next()?).map(|host| &**host)
    }

    /// True if a node that is not down has this address.
    #[must_use]
    pub fn has_node_at(&self, address: IpAddr) -> bool {
        self.node_at(address).is_some()
    }

    /// True if another node that is not down has this address, and this node does not.
    #[must_use]
    pub fn has_peer_at(&self, address: IpAddr) -> bool {
        self.has_node_at(address) && self.own_addresses().all(|own| own != address)
    }

    /// True if the node is known and not down.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|host| host.address.is_some())
    }

    pub(crate) fn node_by_name(&self, name: &str) -> Option<&Host> {
        self.node_names.get(name).and_then(|id| self.nodes.get(id)).map(|host| &**host)
    }

    pub(crate) fn service(&self, service: &str, stack: &str) -> Option<&Service> {
        self.services.get(&key_of(service, stack))
    }

    /// The PTR targets of an address and their TTL: the node's name, or else the instances that own the address. With
    /// several services the shortest TTL applies, because one name has one TTL (RFC 2181 section 5.2).
    pub(crate) fn names_of(&self, address: IpAddr) -> (Vec<Fqdn>, u32) {
        if let Some(host) = self.node_at(address) {
            return (alloc::vec![self.origin.prefixed(&[&host.name, "node"])], self.ttl);
        }
        let mut ttl = u32::MAX;
        let owners = self.reverse.get(AddressKey::of(address).bytes());
        let mut names: Vec<Fqdn> = owners
            .iter()
            .flat_map(|owners| owners.list.iter())
            .filter_map(|(hash, slot)| {
                let held = self.services.by_hash(*hash)?;
                // An instance without a reachable port has no PTR record.
                held.instances().iter().find(|i| i.slot == *slot && i.address == address && !i.ports.is_empty())?;
                ttl = ttl.min(held.about().naming.ttl);
                Some(held.name_below(&self.origin).prefixed(&[&slot_label(self, *slot)]))
            })
            .collect();
        names.sort_unstable();
        (names, ttl)
    }
}

/// A service's key: its lowercase service and stack labels in wire format.
pub(crate) fn key_of(service: &str, stack: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(service.len() + stack.len() + 2);
    for label in [service, stack] {
        key.push(u8::try_from(label.len()).unwrap_or(u8::MAX));
        key.extend(label.bytes().map(|b| b.to_ascii_lowercase()));
    }
    key
}

fn service_key(service: &ServiceKey) -> Vec<u8> {
    key_of(service.service.as_str(), service.stack.as_str())
}

/// An address as a key.
#[derive(Clone, Copy, Debug)]
struct AddressKey([u8; 16], usize);

impl AddressKey {
    fn of(address: IpAddr) -> Self {
        let mut bytes = [0; 16];
        let length = match address {
            IpAddr::V4(v4) => {
                bytes[..4].copy_from_slice(&v4.octets());
                4
            }
            IpAddr::V6(v6) => {
                bytes = v6.octets();
                16
            }
        };
        Self(bytes, length)
    }

    fn bytes(&self) -> &[u8] {
        self.0.get(..self.1).unwrap_or_default()
    }
}

/// A label's value, with a case-insensitive key.
pub(crate) fn value<'a>(labels: &'a BTreeMap<String, String>, key: &str) -> Option<&'a str> {
    let exact = labels.get(key).map(String::as_str);
    exact.or_else(|| labels.iter().find(|(held, _)| held.eq_ignore_ascii_case(key)).map(|(_, value)| &**value))
}

pub(crate) fn fold(text: &str) -> String {
    text.to_ascii_lowercase()
}

/// A slot as a DNS label: its number, or the name of its node.
pub(crate) fn slot_label(zone: &Zone, slot: Slot) -> String {
    match slot {
        Slot::Number(n) => n.to_string(),
        Slot::Node(node) => zone.nodes.get(&node).map_or_else(|| fold(&node.to_string()), |host| host.name.clone()),
        Slot::Run(time, n) => alloc::format!("{time}-{n}"),
    }
}
