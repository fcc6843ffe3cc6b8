//! Publishes the data that DNS answers from, as a stream of changes.
//!
//! An instance is a ready allocation with an endpoint, on a node that is not down. Instances on suspect nodes are
//! marked as suspect: a name resolves to them only if it has no others. An unhealthy container that is its service's
//! [last resort](View::is_last_resort) is such an instance too.
//!
//! A new or changed service is published in full. For large services that is rate-limited, with a pause that grows with
//! their size. Other changes are published at once, and only for the affected places (a slot on a node).

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, Endpoint, Reach, ReplicaKey, ServiceKey, ServiceKind, Slot};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_names::{Instance, NameChange, ServiceInfo};

use crate::contract::{Output, Outputs};
use crate::view::{InForce, KnownNode, View};

/// Services with at most this many instances are published without a pause.
const SMALL: usize = 32;
/// The pause per instance between two full updates of a larger service.
const PAUSE: Duration = Duration::from_micros(100);

/// The changes that have not been published to DNS yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    /// The services to publish in full.
    services: BTreeSet<ServiceKey>,
    /// The places that have changed, in order of arrival.
    places: Vec<(ReplicaKey, NodeId)>,
    nodes: BTreeSet<NodeId>,
    /// The nodes that were published with two addresses. An instance at the first address is also at the second.
    second: BTreeMap<NodeId, (IpAddr, IpAddr)>,
    /// When a large service may be published in full again.
    not_before: BTreeMap<ServiceKey, Instant>,
    /// The services that were published in full and not removed since.
    published: BTreeSet<ServiceKey>,
}

impl Names {
    /// Marks a service to be published in full.
    pub(crate) fn mark_service(&mut self, service: &ServiceKey) {
        if !self.services.contains(service) {
            self.services.insert(service.clone());
        }
    }

    /// Publishes a whole view. Returns the resulting state and the changes.
    pub(crate) fn of(view: &View) -> (Self, Vec<NameChange>) {
        let mut names = Self::default();
        let mut out = Outputs::default();
        view.services().keys().for_each(|service| names.mark_service(service));
        let named = view.nodes().iter().filter(|(_, known)| known.header.is_some());
        named.for_each(|(node, _)| names.mark_node(*node));
        names.flush(view, Instant::ZERO, &mut out);
        names.not_before.clear();
        let changes =
            out.list.into_iter().filter_map(|o| if let Output::Names(change) = o { Some(*change) } else { None });
        (names, changes.collect())
    }

    /// Marks a replica on a node as changed.
    pub(crate) fn mark_place(&mut self, replica: &ReplicaKey, node: NodeId) {
        self.places.push((replica.clone(), node));
    }

    pub(crate) fn mark_node(&mut self, node: NodeId) {
        self.nodes.insert(node);
    }

    /// Marks an allocation's place if the change affects DNS.
    pub(crate) fn on_allocation(
        &mut self,
        view: &View,
        node: NodeId,
        before: Option<&Allocation>,
        after: Option<&Allocation>,
    ) {
        let is_last_resort = |alloc| view.is_last_resort(alloc);
        let has_moved = before.and_then(|it| ready_at(view, it)) != after.and_then(|it| ready_at(view, it));
        if (has_moved || before.is_some_and(is_last_resort) != after.is_some_and(is_last_resort))
            && let Some(alloc) = before.or(after)
        {
            self.mark_place(&alloc.replica, node);
        }
    }

    /// When the next change is due to be published.
    pub(crate) fn next(&self, now: Instant) -> Option<Instant> {
        if !self.nodes.is_empty() || !self.places.is_empty() {
            return Some(now);
        }
        self.services.iter().map(|s| self.not_before.get(s).copied().unwrap_or(now)).min()
    }

    /// Publishes the pending changes.
    pub(crate) fn flush(&mut self, view: &View, now: Instant, out: &mut Outputs) {
        if self.nodes.is_empty() && self.places.is_empty() && self.services.is_empty() {
            return;
        }
        while let Some(node) = self.nodes.pop_first() {
            let change = node_change(view, node);
            let addresses =
                if let NameChange::Node { address, second, .. } = &change { address.zip(*second) } else { None };
            if self.second.get(&node) != addresses.as_ref() {
                match addresses {
                    Some(addresses) => {
                        self.second.insert(node, addresses);
                    }
                    None => {
                        self.second.remove(&node);
                    }
                }
                let known = view.nodes().get(&node).into_iter().flat_map(|known| known.allocations.values());
                known.for_each(|alloc| self.mark_place(&alloc.replica, node));
            }
            out.push(Output::Names(Box::new(change)));
        }
        let mut places = core::mem::take(&mut self.places);
        places.sort_unstable();
        places.dedup();
        for places in places.chunk_by(|(one, _), (next, _)| one.service == next.service) {
            let [(ReplicaKey { service, .. }, _), ..] = places else { continue };
            let places = places.iter().map(|(replica, node)| (replica.slot, *node)).collect();
            self.publish_places(view, service, places, out);
        }
        if !self.services.is_empty() {
            self.publish_services(view, now, out);
        }
    }

    fn publish_services(&mut self, view: &View, now: Instant, out: &mut Outputs) {
        let Self { services, not_before, published, .. } = self;
        services.retain(|service| {
            // A removal is published at once, so that DNS stops answering for the service.
            if view.services().contains_key(service) && must_wait(not_before, view, service, now) {
                return true;
            }
            let change = service_change(view, service);
            not_before.remove(service);
            if let NameChange::Service { instances, .. } = &change {
                out.cost += instances.len() as u64 / 4;
                if instances.len() > SMALL {
                    let size = u32::try_from(instances.len()).unwrap_or(u32::MAX);
                    not_before.insert(service.clone(), now + PAUSE.saturating_mul(size));
                }
                published.insert(service.clone());
            } else {
                published.remove(service);
            }
            out.push(Output::Names(Box::new(change)));
            false
        });
    }

    /// Publishes sorted places of a service. Marks the whole service instead if it is unpublished or removed.
    fn publish_places(&mut self, view: &View, service: &ServiceKey, places: Vec<(Slot, NodeId)>, out: &mut Outputs) {
        if !self.published.contains(service) || !view.services().contains_key(service) {
            return self.mark_service(service);
        }
        out.cost += places.len() as u64;
        let mut instances = Vec::new();
        for (slot, node) in &places {
            if let Some(known) = view.nodes().get(node).filter(|known| is_resolvable(known)) {
                let here = view.claims_at(*node, known, service, *slot);
                instances.extend(here.filter_map(|alloc| instance_on(view, known, *node, alloc)));
            }
        }
        if planted(Bug::StaleEndpointKept) && instances.iter().all(|instance| instance.is_suspect) {
            return;
        }
        let service = service.clone();
        out.push(Output::Names(Box::new(NameChange::Partial { service, places, instances })));
    }
}

/// True while a large service may not be published in full again. A service that has become small does not wait.
fn must_wait(not_before: &BTreeMap<ServiceKey, Instant>, view: &View, service: &ServiceKey, now: Instant) -> bool {
    let is_large = || {
        let all = view.of_service(service).filter(|(_, _, alloc)| live_endpoint(view, alloc).is_some());
        all.take(SMALL + 1).count() > SMALL
    };
    not_before.get(service).is_some_and(|at| *at > now) && is_large()
}

/// True if DNS may answer with the instances on a node.
fn is_resolvable(known: &KnownNode) -> bool {
    match known.state {
        Some(MemberState::Alive | MemberState::Suspect) => true,
        Some(MemberState::Down) => planted(Bug::DownAnswered),
        Some(MemberState::Left) | None => false,
    }
}

/// Where an allocation can be reached, if it is ready or a last resort.
fn ready_at<'a>(view: &View, alloc: &'a Allocation) -> Option<&'a Endpoint> {
    alloc.endpoint.as_ref().filter(|_| alloc.ready || view.is_last_resort(alloc) || planted(Bug::UnreadyAnswered))
}

/// Where an allocation can be reached, if it is ready and live.
fn live_endpoint<'a>(view: &View, alloc: &'a Allocation) -> Option<&'a Endpoint> {
    ready_at(view, alloc).filter(|_| alloc.phase.is_live())
}

/// The DNS instance of an allocation, if it is ready and live.
pub(crate) fn instance(view: &View, node: NodeId, alloc: &Allocation) -> Option<Instance> {
    let known = live_endpoint(view, alloc).and_then(|_| view.nodes().get(&node))?;
    instance_on(view, known, node, alloc)
}

/// The DNS instance of an allocation whose node has already been looked up.
fn instance_on(view: &View, known: &KnownNode, node: NodeId, alloc: &Allocation) -> Option<Instance> {
    let endpoint = live_endpoint(view, alloc)?;
    let header = known.header.as_ref();
    let header = header.filter(|header| endpoint.instance.is_none() && endpoint.node == header.service_address);
    // Allocate exactly: there is one such list per instance on every node.
    let mut ports = Vec::with_capacity(endpoint.ports.len());
    ports.extend(endpoint.ports.iter().filter(|p| p.reach == Reach::Cluster).cloned());
    Some(Instance {
        slot: alloc.replica.slot,
        node,
        is_suspect: view.is_last_resort(alloc)
            || (known.state == Some(MemberState::Suspect) && !planted(Bug::SuspectAnswered)),
        revision: alloc.revision,
        address: endpoint.instance.unwrap_or(endpoint.node),
        second: header.and_then(|header| header.second_address),
        ports,
    })
}

/// True if a state change alters the node's own DNS entry. Becoming suspect affects only the node's instances.
pub(crate) fn changes_node_entry(before: Option<MemberState>, now: MemberState) -> bool {
    let class = |state| match state {
        Some(MemberState::Down) => 1,
        Some(MemberState::Left) => 2,
        Some(MemberState::Alive | MemberState::Suspect) | None => 0,
    };
    class(before) != class(Some(now))
}

fn node_change(view: &View, node: NodeId) -> NameChange {
    let known = view.nodes().get(&node).filter(|n| n.state != Some(MemberState::Left));
    match known.and_then(|n| Some((n, n.header.as_ref()?))) {
        Some((known, header)) => NameChange::Node {
            node,
            name: header.name.clone(),
            address: (known.state != Some(MemberState::Down)).then_some(header.service_address),
            second: header.second_address.filter(|_| known.state != Some(MemberState::Down)),
            labels: header.labels.clone().into(),
        },
        None => NameChange::NodeGone(node),
    }
}

/// Describes a service. Labels are listed per revision, so that queries can tell new from old instances in a rollout.
fn about(view: &View, service: &ServiceKey, current: &InForce) -> ServiceInfo {
    let kept = view.kept(service).map(|(revision, kept)| (revision, &kept.service));
    let all = kept.chain([(current.revision, &current.service)]);
    let labels = all.map(|(revision, service)| {
        let mut labels = service.spec.labels.clone();
        // DNS clients must not learn which images run.
        labels.remove(crate::images::WRITTEN_LABEL);
        labels.remove(crate::docker::EXPOSE_LABEL);
        (revision, labels)
    });
    let labels = labels.filter(|(_, labels)| !labels.is_empty()).collect();
    let kind = current.service.mode.kind();
    // Each run of a cron service has slots of its own.
    let replicas = current.service.mode.count().filter(|_| kind != ServiceKind::Cron).unwrap_or(0);
    ServiceInfo { kind, labels, naming: current.service.spec.naming, replicas }
}

fn service_change(view: &View, service: &ServiceKey) -> NameChange {
    let Some(current) = view.services().get(service) else { return NameChange::ServiceGone(service.clone()) };
    let mut instances = Vec::new();
    // While a service starts, most of its claims are not ready. `for_each` skips them in an internal loop, which is
    // much faster than calling `next` for each.
    let shown = view.of_service(service).filter(|(.., alloc)| live_endpoint(view, alloc).is_some());
    shown.for_each(|(node, _, alloc)| {
        let known = view.nodes().get(&node).filter(|known| is_resolvable(known));
        instances.extend(known.and_then(|known| instance_on(view, known, node, alloc)));
    });
    NameChange::Service { service: service.clone(), about: about(view, service, current), instances }
}

#[cfg(test)]
mod tests {
    use alloc::string::{String, ToString};
    use alloc::sync::Arc;
    use core::assert_matches;
    use core::net::Ipv4Addr;

    use dunlin_gossip::model::{
        Epoch, Mode, Phase, Protocol, PublishedPort, Service, ServiceName, ServiceSpec, StackName, Workload,
    };
    use dunlin_gossip::rng::Seed;
    use dunlin_gossip::time::Wall;
    use dunlin_names::{Answer, Fqdn, QueryType, Zone};

    use super::*;
    use crate::claims::rules;
    use crate::test_node;

    const ONE: NodeId = NodeId([1; 16]);
    const OTHER: NodeId = NodeId([2; 16]);

    fn replica(service: &str, slot: u32) -> ReplicaKey {
        let stack = StackName::new("shop").expect("a name");
        let service = ServiceName::new(service).expect("a name");
        ReplicaKey { service: ServiceKey { stack, service }, slot: Slot::Number(slot) }
    }

    /// The address of a test node.
    fn address(node: NodeId) -> IpAddr {
        let [first, ..] = node.0;
        Ipv4Addr::new(10, 0, 0, first).into()
    }

    /// Two services with two replicas each. The replicas of a service are ready on different nodes.
    fn ready_on(state: MemberState) -> View {
        let mut view = View::empty(ONE);
        for name in ["api", "web"] {
            let service = replica(name, 1).service;
            let spec = ServiceSpec::bare(Workload::program(name));
            view.suppose(&service, Some(Service { mode: Mode::Replicated(2), spec }));
            let current = view.services()[&service].clone();
            for (slot, node) in [(1, ONE), (2, OTHER)] {
                view.set_member(node, state);
                let replica = replica(name, slot);
                let (id, claim) = rules::new_claim(node, &replica, &current, Vec::new(), Vec::new(), Epoch(1), Wall(0));
                let name = name.into();
                let protocol = Protocol::Tcp;
                let reach = Reach::Cluster;
                let ports = Vec::from([PublishedPort { name, protocol, inner: 80, outer: 80, reach }]);
                let endpoint = Endpoint { instance: None, node: address(node), ports };
                let alloc = Allocation { phase: Phase::Running, ready: true, endpoint: Some(endpoint), ..claim };
                view.set_allocation(node, id, Some(Arc::new(alloc)));
            }
        }
        view
    }

    /// Marks these places and returns the published changes.
    fn publish(names: &mut Names, view: &View, places: &[(&str, u32, NodeId)]) -> Vec<NameChange> {
        places.iter().for_each(|(service, slot, node)| names.mark_place(&replica(service, *slot), *node));
        let mut out = Outputs::default();
        names.flush(view, Instant::ZERO, &mut out);
        let changes =
            out.list.into_iter().map(|o| if let Output::Names(change) = o { *change } else { panic!("{o:?}") });
        changes.collect()
    }

    #[test]
    fn changed_places_are_published_once_and_sorted() {
        let view = ready_on(MemberState::Alive);
        let places = [("web", 2, OTHER), ("api", 2, OTHER), ("web", 1, ONE), ("web", 2, OTHER)];
        let published = publish(&mut Names::of(&view).0, &view, &places);
        let all = published.iter().map(|change| match change {
            NameChange::Partial { service, places, instances } => {
                assert!(instances.iter().map(|i| (i.slot, i.node)).eq(places.iter().copied()), "{instances:?}");
                (service.service.as_str(), &places[..])
            }
            other => panic!("{other:?}"),
        });
        let [one, other] = [(Slot::Number(1), ONE), (Slot::Number(2), OTHER)];
        assert!(all.eq([("api", &[other][..]), ("web", &[one, other][..])]), "{published:?}");
    }

    /// The nodes that a name resolves to, as the last octets of their addresses.
    fn resolve(zone: &Zone, name: &str) -> String {
        let answer = zone.answer(&Fqdn::parse(name), QueryType::A, &mut Seed(1).rng());
        let Answer::Found { answers, .. } = answer else { return String::new() };
        let nodes = answers.iter().map(|record| record.data.to_string().replace("A 10.0.0.", ""));
        nodes.collect::<BTreeSet<String>>().into_iter().collect()
    }

    #[test]
    fn suspect_replica_keeps_its_own_name_and_leaves_the_service_name_while_others_remain() {
        let mut view = ready_on(MemberState::Alive);
        let (mut names, changes) = Names::of(&view);
        let mut zone = Zone::new("d", "c", 1);
        changes.iter().for_each(|change| zone.apply(change));
        for (node, slot, state, expected) in [
            (ONE, 1, MemberState::Suspect, ["2", "1", "2"]),
            (OTHER, 2, MemberState::Suspect, ["12", "1", "2"]),
            (ONE, 1, MemberState::Down, ["2", "", "2"]),
            (ONE, 1, MemberState::Alive, ["1", "1", "2"]),
        ] {
            view.set_member(node, state);
            let published = publish(&mut names, &view, &[("web", slot, node)]);
            assert_matches!(&published[..], [NameChange::Partial { .. }], "{published:?}");
            published.iter().for_each(|change| zone.apply(change));
            assert_eq!(["web.shop.d", "1.web.shop.d", "2.web.shop.d"].map(|name| resolve(&zone, name)), expected);
        }
    }

    #[test]
    fn instances_keep_the_second_address_when_the_first_changes() {
        let mut view = ready_on(MemberState::Alive);
        let mut header = test_node::header();
        let second = Some(IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, 1_u16]));
        header.second_address = second;
        let mut moves = |view: &mut View, to: IpAddr| {
            header.service_address = to;
            view.set_header(ONE, Some(Arc::new(header.clone())));
        };
        // The allocations with the new address arrive before the node's header does.
        moves(&mut view, address(OTHER));
        let mut names = Names::of(&view).0;
        moves(&mut view, address(ONE));
        names.mark_node(ONE);
        let published = publish(&mut names, &view, &[]);
        let [_, NameChange::Partial { instances: api, .. }, NameChange::Partial { instances: web, .. }] =
            &published[..]
        else {
            panic!("{published:?}")
        };
        assert_eq!([api, web].map(|instances| instances[0].second), [second; 2]);
    }
}
