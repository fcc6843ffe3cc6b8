//! The name table: what is known of services and nodes, kept from changes.
//!
//! Applying the same changes in any order that keeps each subject's last statement gives the same table. It never judges
//! health: who may be answered with is decided before, by the node's core.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;

use dunlin_gossip::hash::{hash64, hash64_with};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ServiceKey, Slot};

use crate::change::{About, Instance, NameChange, restate};
use crate::dotted::Parents;
use crate::name::Fqdn;
use crate::near::Classes;
use crate::packed::Packed;
use crate::stacks::Stacks;
use crate::table::{Keyed, Table};

/// Labels that no stack may have as its name: they have a meaning of their own.
pub const RESERVED: [&str; 3] = ["node", "rr", "nearest"];

/// A node as names see it.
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

/// A service as names see it; copies share all of it.
#[derive(Clone, Debug)]
pub(crate) struct Service {
    told: Arc<Told>,
    /// Its names and addresses as they are sent.
    pub(crate) packed: Packed,
}

/// What was told of a service.
#[derive(Debug)]
struct Told {
    /// Its name, letter by letter.
    key: ServiceKey,
    about: About,
    instances: Vec<Instance>,
}

impl Service {
    /// Who may be answered with.
    pub(crate) fn instances(&self) -> &[Instance] {
        &self.told.instances
    }

    /// What it is.
    pub(crate) fn about(&self) -> &About {
        &self.told.about
    }

    /// A label of an instance's revision, by its key in any case.
    pub(crate) fn label(&self, instance: &Instance, key: &str) -> Option<&str> {
        value(self.told.about.labels.get(&instance.revision)?, key)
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

/// Who has an address.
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
pub(crate) struct Runs {
    /// The hash of both stands for them: there are far fewer than would make two alike.
    key: [u8; 8],
    count: u32,
}

impl Runs {
    fn key_of(node: NodeId, stack: &str) -> [u8; 8] {
        hash64_with(stack.as_bytes(), hash64(&node.0)).to_ne_bytes()
    }
}

impl Keyed for Runs {
    fn key(&self) -> &[u8] {
        &self.key
    }
}

/// The table. Cheap to clone, whatever its size: entries are shared.
#[derive(Clone, Debug)]
pub struct Zone {
    pub(crate) origin: Fqdn,
    /// The origin as it stands in a packet, without the root's zero.
    pub(crate) origin_wire: Arc<[u8]>,
    /// The node that answers; names that say "here" or "near" are seen from it.
    pub(crate) here: Option<NodeId>,
    pub(crate) cluster: String,
    pub(crate) ttl: u32,
    pub(crate) serial: u32,
    /// By service and stack as they stand in a packet, case-folded.
    pub(crate) services: Table<Service>,
    pub(crate) stacks: Stacks,
    pub(crate) parents: Parents,
    /// What names below a node need to know without looking at all services.
    runs: Table<Runs>,
    pub(crate) nodes: Arc<BTreeMap<NodeId, Arc<Host>>>,
    pub(crate) node_names: Arc<BTreeMap<String, NodeId>>,
    /// Where nodes are.
    node_addresses: Arc<BTreeSet<(IpAddr, NodeId)>>,
    /// Instances by an address of their own (not their node's).
    pub(crate) reverse: Table<Owners>,
    /// How far nodes are from here.
    pub(crate) far: Arc<Classes>,
    /// Addresses of nodes at which servers of this zone were seen to answer on port 53.
    pub(crate) answering: Arc<BTreeSet<IpAddr>>,
}

impl Zone {
    /// An empty zone, for example `dunlin.internal`, of the named cluster, with this TTL in seconds on all records
    /// but those of services, which have their own.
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
            runs: Table::default(),
            nodes: Arc::default(),
            node_names: Arc::default(),
            node_addresses: Arc::default(),
            reverse: Table::default(),
            far: Arc::default(),
            answering: Arc::default(),
        }
    }

    /// As this node sees it: `nearest` is seen from there.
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

    /// How many services have names.
    #[must_use]
    pub const fn services(&self) -> usize {
        self.services.len()
    }

    /// What a service's names may be answered with; none if there is no such service.
    #[must_use]
    pub fn instances(&self, service: &ServiceKey) -> Option<&[Instance]> {
        self.told(service).map(Service::instances)
    }

    /// A service by its own letters: one that differs in their case alone has the same names, and may have come since.
    fn told(&self, service: &ServiceKey) -> Option<&Service> {
        self.services.get(&service_key(service)).filter(|held| held.told.key == *service)
    }

    /// The addresses of nodes other than the one that answers: the first of each, and that of the other family. They
    /// begin behind that one, so that those who ask the first few do not all ask the same.
    #[must_use]
    pub fn others(&self) -> Vec<(IpAddr, Option<IpAddr>)> {
        let here = self.here.unwrap_or(NodeId([0; 16]));
        let others = self.nodes.range(here..).chain(self.nodes.range(..here)).filter(|(id, _)| Some(**id) != self.here);
        others.filter_map(|(_, host)| Some((host.address?, host.second))).collect()
    }

    /// The addresses of the node that answers.
    pub fn own(&self) -> impl Iterator<Item = IpAddr> {
        self.here.and_then(|here| self.nodes.get(&here)).into_iter().flat_map(|host| host.addresses())
    }

    /// Takes the addresses at which servers of this zone answer on port 53: NS records name the nodes that have them. True if that
    /// changes something.
    pub fn delegate(&mut self, answering: BTreeSet<IpAddr>) -> bool {
        let differs = *self.answering != answering;
        if differs {
            self.answering = Arc::new(answering);
            self.serial = self.serial.wrapping_add(1).max(1);
        }
        differs
    }

    /// Takes the round trips from here to other nodes, by which `nearest` orders nodes of other zones. True if that changes an
    /// answer; a node that is not among them is not measured any more.
    pub fn measure(&mut self, round_trips: &BTreeMap<NodeId, Duration>) -> bool {
        let after = self.far.after(round_trips);
        let differs = *self.far != after;
        if differs {
            self.far = Arc::new(after);
            self.serial = self.serial.wrapping_add(1).max(1);
        }
        differs
    }

    /// Applies one change. The serial grows with each, as secondaries and caches expect (RFC 1982).
    pub fn apply(&mut self, change: &NameChange) {
        self.serial = self.serial.wrapping_add(1).max(1);
        match change {
            NameChange::Service { service, about, instances } => {
                self.set_service(service, about.clone(), instances.clone());
            }
            NameChange::Places { service, places, instances } => {
                if let Some(held) = self.told(service) {
                    let (about, mut list) = (held.about().clone(), held.instances().to_vec());
                    restate(&mut list, places, instances);
                    self.set_service(service, about, list);
                }
            }
            NameChange::ServiceGone(service) => self.remove_service(service),
            NameChange::Node { node, name, address, second, labels } => {
                let (name, labels) = (fold(name.as_str()), labels.clone());
                let host = Host { name, address: *address, second: *second, labels };
                if self.nodes.get(node).is_some_and(|held| **held == host) {
                    return;
                }
                self.remove_node(*node, Some(&host.name));
                let names = Arc::make_mut(&mut self.node_names);
                // Two nodes of one name: the lower id keeps it, so that every node answers the same.
                let owner = names.get(&host.name).map_or(*node, |other| *node.min(other));
                names.insert(host.name.clone(), owner);
                Arc::make_mut(&mut self.node_addresses).extend(host.addresses().map(|at| (at, *node)));
                Arc::make_mut(&mut self.nodes).insert(*node, Arc::new(host));
            }
            NameChange::NodeGone(node) => self.remove_node(*node, None),
        }
    }

    fn set_service(&mut self, service: &ServiceKey, about: About, mut instances: Vec<Instance>) {
        let (key, stack) = (service_key(service), fold(service.stack.as_str()));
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
        let service = Service { told: Arc::new(Told { key: service.clone(), about, instances }), packed };
        if held.is_none() {
            self.parents.add(&service);
        }
        self.services.insert(service);
    }

    /// Keeps how many instances of a stack each node runs.
    fn recount(&mut self, stack: &str, before: &[Instance], after: &[Instance]) {
        let mut changes: BTreeMap<NodeId, i32> = BTreeMap::new();
        for (list, by) in [(before, -1), (after, 1)] {
            list.iter().for_each(|instance| *changes.entry(instance.node).or_default() += by);
        }
        for (node, by) in changes.into_iter().filter(|(_, by)| *by != 0) {
            let key = Runs::key_of(node, stack);
            let held = self.runs.get(&key).map_or(0, |runs| runs.count);
            match held.saturating_add_signed(by) {
                0 => drop(self.runs.remove(&key)),
                count => self.runs.insert(Runs { key, count }),
            }
        }
    }

    /// A node runs something of a stack.
    pub(crate) fn runs_on(&self, node: NodeId, stack: &str) -> bool {
        self.runs.get(&Runs::key_of(node, stack)).is_some()
    }

    /// An address of a node names the node, not what runs there.
    fn has_own_address(&self, instance: &Instance) -> bool {
        self.nodes.get(&instance.node).is_none_or(|host| host.addresses().all(|at| at != instance.address))
    }

    /// Takes out the addresses that instances had and have no more.
    fn forget_addresses(&mut self, key: &[u8], before: &[Instance], after: &[Instance]) {
        let kept = |old: &Instance| {
            let same_slot = after.partition_point(|new| new.slot < old.slot);
            let same_slot = after.iter().skip(same_slot).take_while(|new| new.slot == old.slot);
            same_slot.into_iter().any(|new| new.address == old.address)
        };
        // Most changes touch few; those that stand at the same place in both lists are the same.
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
        let Some(held) = self.told(service).cloned() else { return };
        self.services.remove(held.packed.key());
        self.parents.remove(&held);
        self.forget_addresses(held.packed.key(), held.instances(), &[]);
        self.recount(held.stack(), held.instances(), &[]);
        self.stacks.change(held.stack(), Some(held.instances()), None);
    }

    /// Takes a node out. If it is called otherwise next, or is gone, another one of its name gets that. Only then: who
    /// looks for an heir looks at all nodes, and thousands may go down at once.
    fn remove_node(&mut self, node: NodeId, next_name: Option<&str>) {
        let Some(old) = Arc::make_mut(&mut self.nodes).remove(&node) else { return };
        for address in old.addresses() {
            Arc::make_mut(&mut self.node_addresses).remove(&(address, node));
        }
        if next_name == Some(old.name.as_str()) || self.node_names.get(&old.name) != Some(&node) {
            return;
        }
        let heir = self.nodes.iter().find(|(_, host)| host.name == old.name).map(|(id, _)| *id);
        let names = Arc::make_mut(&mut self.node_names);
        match heir {
            Some(id) => names.insert(old.name.clone(), id),
            None => names.remove(&old.name),
        };
    }

    /// The nodes at an address, the lowest id first.
    pub(crate) fn nodes_at(&self, address: IpAddr) -> impl Iterator<Item = NodeId> {
        let (first, last) = (NodeId([0; 16]), NodeId([u8::MAX; 16]));
        self.node_addresses.range((address, first)..=(address, last)).map(|(_, node)| *node)
    }

    /// The node at an address; of several the one with the lowest id.
    fn node_at(&self, address: IpAddr) -> Option<&Host> {
        self.nodes.get(&self.nodes_at(address).next()?).map(|host| &**host)
    }

    /// A node that is not down has this address.
    #[must_use]
    pub fn has_node_at(&self, address: IpAddr) -> bool {
        self.node_at(address).is_some()
    }

    pub(crate) fn node_by_name(&self, name: &str) -> Option<&Host> {
        self.node_names.get(name).and_then(|id| self.nodes.get(id)).map(|host| &**host)
    }

    pub(crate) fn service(&self, service: &str, stack: &str) -> Option<&Service> {
        self.services.get(&key_of(service, stack))
    }

    /// The names that an address leads back to, and their TTL: a node's, else those of the instances that have it for themselves.
    /// Of several services the shortest TTL counts, since records of one name have one (RFC 2181 section 5.2).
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
                // An instance without a reachable port has no name either.
                held.instances().iter().find(|i| i.slot == *slot && i.address == address && !i.ports.is_empty())?;
                ttl = ttl.min(held.about().naming.ttl);
                Some(held.name_below(&self.origin).prefixed(&[&slot_label(self, *slot)]))
            })
            .collect();
        names.sort_unstable();
        (names, ttl)
    }
}

/// A service's key: its two labels as they stand in a packet, case-folded.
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

/// A label's value, by its key in any case.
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
