//! What names may answer, told change by change.
//!
//! Instances are ready allocations with an endpoint, on nodes that are not down. Those on suspect nodes are told as
//! doubtful: each name answers with them only where it leads to no others. A service is told whole when it comes or
//! changes (large ones less often: the pause grows with their size); otherwise only the places where something changed
//! are told, at once.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, Endpoint, Reach, ReplicaKey, ServiceKey, ServiceKind, Slot};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_names::{About, Instance, NameChange};

use crate::contract::{Output, Outputs};
use crate::view::{InForce, Known, View};

/// Services with at most so many instances are told at once.
const SMALL: usize = 32;
/// Beyond that, at least this long passes between two statements, per instance.
const PAUSE: Duration = Duration::from_micros(100);

/// What has changed since names were last told.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    /// To be told whole.
    services: BTreeSet<ServiceKey>,
    /// Of services that were told whole: where something changed since, as it came.
    places: Vec<(ReplicaKey, NodeId)>,
    nodes: BTreeSet<NodeId>,
    /// Nodes that were told with two addresses: what runs there at the first one has the second too.
    second: BTreeMap<NodeId, (IpAddr, IpAddr)>,
    /// When a large service may be told whole again.
    not_before: BTreeMap<ServiceKey, Instant>,
    /// Services that were told whole, and not that they are gone.
    told: BTreeSet<ServiceKey>,
}

impl Names {
    /// A service is to be told whole.
    pub(crate) fn service(&mut self, service: &ServiceKey) {
        if !self.services.contains(service) {
            self.services.insert(service.clone());
        }
    }

    /// Everything as it stands in a view is told: what is told, and by what words.
    pub(crate) fn of(view: &View) -> (Self, Vec<NameChange>) {
        let (mut names, mut out) = (Self::default(), Outputs::default());
        view.services().keys().for_each(|service| names.service(service));
        let named = view.nodes().iter().filter(|(_, known)| known.header.is_some());
        named.for_each(|(node, _)| names.node(*node));
        names.flush(view, Instant::ZERO, &mut out);
        names.not_before.clear();
        let words =
            out.list.into_iter().filter_map(|o| if let Output::Names(change) = o { Some(*change) } else { None });
        (names, words.collect())
    }

    /// Something changed about a replica on a node.
    pub(crate) fn place(&mut self, replica: &ReplicaKey, node: NodeId) {
        self.places.push((replica.clone(), node));
    }

    pub(crate) fn node(&mut self, node: NodeId) {
        self.nodes.insert(node);
    }

    /// Notes an allocation's change if it matters to names.
    pub(crate) fn allocation(&mut self, node: NodeId, before: Option<&Allocation>, after: Option<&Allocation>) {
        if before.and_then(ready_at) != after.and_then(ready_at)
            && let Some(alloc) = before.or(after)
        {
            self.place(&alloc.replica, node);
        }
    }

    /// When the next statement is due.
    pub(crate) fn next(&self, now: Instant) -> Option<Instant> {
        if !self.nodes.is_empty() || !self.places.is_empty() {
            return Some(now);
        }
        self.services.iter().map(|s| self.not_before.get(s).copied().unwrap_or(now)).min()
    }

    /// Tells what has changed.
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
                    Some(addresses) => drop(self.second.insert(node, addresses)),
                    None => drop(self.second.remove(&node)),
                }
                let known = view.nodes().get(&node).into_iter().flat_map(|known| known.allocations.values());
                known.for_each(|alloc| self.place(&alloc.replica, node));
            }
            out.push(Output::Names(Box::new(change)));
        }
        let mut places = core::mem::take(&mut self.places);
        places.sort_unstable();
        places.dedup();
        for places in places.chunk_by(|(one, _), (next, _)| one.service == next.service) {
            let [(ReplicaKey { service, .. }, _), ..] = places else { continue };
            let places = places.iter().map(|(replica, node)| (replica.slot, *node)).collect();
            self.tell_places(view, service, places, out);
        }
        if !self.services.is_empty() {
            self.tell_services(view, now, out);
        }
    }

    fn tell_services(&mut self, view: &View, now: Instant, out: &mut Outputs) {
        let Self { services, not_before, told, .. } = self;
        services.retain(|service| {
            // That it is gone is told at once: nothing of it must be answered with until it is back.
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
                told.insert(service.clone());
            } else {
                told.remove(service);
            }
            out.push(Output::Names(Box::new(change)));
            false
        });
    }

    /// Tells some places of a service, sorted; all of it if it was never told, or is no more.
    fn tell_places(&mut self, view: &View, service: &ServiceKey, places: Vec<(Slot, NodeId)>, out: &mut Outputs) {
        if !self.told.contains(service) || !view.services().contains_key(service) {
            return self.service(service);
        }
        out.cost += places.len() as u64;
        let mut instances = Vec::new();
        for (slot, node) in &places {
            if let Some(known) = view.nodes().get(node).filter(|known| is_told(known)) {
                let here = view.claims_at((*node, known), service, *slot);
                instances.extend(here.filter_map(|alloc| instance_on(known, *node, alloc)));
            }
        }
        if planted(Bug::StaleEndpointKept) && instances.iter().all(|instance| instance.doubtful) {
            return;
        }
        let service = service.clone();
        out.push(Output::Names(Box::new(NameChange::Places { service, places, instances })));
    }
}

/// True while a service that is large may not yet be told whole again. One that has become small since need not wait.
fn must_wait(not_before: &BTreeMap<ServiceKey, Instant>, view: &View, service: &ServiceKey, now: Instant) -> bool {
    let is_large = || {
        let all = view.of_service(service).filter(|(_, _, alloc)| shown_at(alloc).is_some());
        all.take(SMALL + 1).count() > SMALL
    };
    not_before.get(service).is_some_and(|at| *at > now) && is_large()
}

/// True if names may answer with what runs on a node.
fn is_told(known: &Known) -> bool {
    match known.state {
        Some(MemberState::Alive | MemberState::Suspect) => true,
        Some(MemberState::Down) => planted(Bug::DownAnswered),
        Some(MemberState::Left) | None => false,
    }
}

/// Where an allocation can be reached, if it is ready.
fn ready_at(alloc: &Allocation) -> Option<&Endpoint> {
    alloc.endpoint.as_ref().filter(|_| alloc.ready || planted(Bug::UnreadyAnswered))
}

/// The same, if names may still answer with it.
fn shown_at(alloc: &Allocation) -> Option<&Endpoint> {
    ready_at(alloc).filter(|_| alloc.phase.is_live())
}

/// What an allocation may be answered with, if at all.
pub(crate) fn instance(view: &View, node: NodeId, alloc: &Allocation) -> Option<Instance> {
    let known = shown_at(alloc).and_then(|_| view.nodes().get(&node))?;
    instance_on(known, node, alloc)
}

/// The same where its node has been looked up.
fn instance_on(known: &Known, node: NodeId, alloc: &Allocation) -> Option<Instance> {
    let endpoint = shown_at(alloc)?;
    let header = known.header.as_ref();
    let header = header.filter(|header| endpoint.instance.is_none() && endpoint.node == header.service_address);
    // No more memory than they need: there is a list for each instance, and for each node that is told of it.
    let mut ports = Vec::with_capacity(endpoint.ports.len());
    ports.extend(endpoint.ports.iter().filter(|p| p.reach == Reach::Flock).cloned());
    Some(Instance {
        slot: alloc.replica.slot,
        node,
        doubtful: known.state == Some(MemberState::Suspect) && !planted(Bug::SuspectAnswered),
        revision: alloc.revision,
        address: endpoint.instance.unwrap_or(endpoint.node),
        second: header.and_then(|header| header.second_address),
        ports,
    })
}

/// True if what is told of a node itself changes with its state. That it is suspect is told of what runs there alone.
pub(crate) fn is_told_otherwise(before: Option<MemberState>, now: MemberState) -> bool {
    let told = |state| match state {
        Some(MemberState::Down) => 1,
        Some(MemberState::Left) => 2,
        Some(MemberState::Alive | MemberState::Suspect) | None => 0,
    };
    told(before) != told(Some(now))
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

/// Instances have the labels of the revision at which they run: in a rollout names can tell the new ones from the old.
fn about(view: &View, service: &ServiceKey, force: &InForce) -> About {
    let kept = view.kept(service).map(|(revision, kept)| (revision, &kept.service));
    let all = kept.chain([(force.revision, &force.service)]);
    let labels = all.map(|(revision, service)| {
        let mut labels = service.spec.labels.clone();
        // Whoever may ask for names need not learn which images run.
        labels.remove(crate::images::WRITTEN_LABEL);
        (revision, labels)
    });
    let labels = labels.filter(|(_, labels)| !labels.is_empty()).collect();
    let kind = force.service.mode.kind();
    // Each run of a cron service has slots of its own.
    let replicas = force.service.mode.count().filter(|_| kind != ServiceKind::Cron).unwrap_or(0);
    About { kind, labels, naming: force.service.spec.naming, replicas }
}

fn service_change(view: &View, service: &ServiceKey) -> NameChange {
    let Some(force) = view.services().get(service) else { return NameChange::ServiceGone(service.clone()) };
    let mut instances = Vec::new();
    // While a service starts, nearly all of its claims have nothing to show. The iterator passes these in a loop of its
    // own, which costs a fraction of being asked for each.
    let shown = view.of_service(service).filter(|(.., alloc)| shown_at(alloc).is_some());
    shown.for_each(|(node, _, alloc)| {
        let known = view.nodes().get(&node).filter(|known| is_told(known));
        instances.extend(known.and_then(|known| instance_on(known, node, alloc)));
    });
    NameChange::Service { service: service.clone(), about: about(view, service, force), instances }
}

#[cfg(test)]
mod tests {
    use alloc::string::{String, ToString};
    use alloc::sync::Arc;
    use core::net::Ipv4Addr;

    use dunlin_gossip::model::{
        Epoch, Mode, Phase, Protocol, PublishedPort, Service, ServiceName, ServiceSpec, StackName, Workload,
    };
    use dunlin_gossip::rng::Seed;
    use dunlin_gossip::time::Wall;
    use dunlin_names::{Answer, Fqdn, Wanted, Zone};

    use super::*;
    use crate::claims::rules;
    use crate::test_node;

    const ONE: NodeId = NodeId([1; 16]);
    const OTHER: NodeId = NodeId([2; 16]);

    fn replica(service: &str, slot: u32) -> ReplicaKey {
        let (stack, service) = (StackName::new("shop").expect("a name"), ServiceName::new(service).expect("a name"));
        ReplicaKey { service: ServiceKey { stack, service }, slot: Slot::Number(slot) }
    }

    /// Where a node is reached.
    fn address(node: NodeId) -> IpAddr {
        let [first, ..] = node.0;
        Ipv4Addr::new(10, 0, 0, first).into()
    }

    /// Two services of two replicas, each of which is ready on a node of its own.
    fn ready_on(state: MemberState) -> View {
        let mut view = View::empty(ONE);
        for name in ["api", "web"] {
            let (service, spec) = (replica(name, 1).service, ServiceSpec::bare(Workload::program(name)));
            view.suppose(&service, Some(Service { mode: Mode::Replicated(2), spec }));
            let force = view.services()[&service].clone();
            for (slot, node) in [(1, ONE), (2, OTHER)] {
                view.set_member(node, state);
                let replica = replica(name, slot);
                let (id, claim) = rules::first(node, &replica, &force, Vec::new(), Vec::new(), Epoch(1), Wall(0));
                let (name, protocol, reach) = (name.into(), Protocol::Tcp, Reach::Flock);
                let ports = Vec::from([PublishedPort { name, protocol, inner: 80, outer: 80, reach }]);
                let endpoint = Endpoint { instance: None, node: address(node), ports };
                let alloc = Allocation { phase: Phase::Running, ready: true, endpoint: Some(endpoint), ..claim };
                view.set_allocation(node, id, Some(Arc::new(alloc)));
            }
        }
        view
    }

    /// What is told once something has changed at these places.
    fn tell(names: &mut Names, view: &View, places: &[(&str, u32, NodeId)]) -> Vec<NameChange> {
        places.iter().for_each(|(service, slot, node)| names.place(&replica(service, *slot), *node));
        let mut out = Outputs::default();
        names.flush(view, Instant::ZERO, &mut out);
        let words = out.list.into_iter().map(|o| if let Output::Names(change) = o { *change } else { panic!("{o:?}") });
        words.collect()
    }

    #[test]
    fn places_are_told_once_and_in_order() {
        let view = ready_on(MemberState::Alive);
        let places = [("web", 2, OTHER), ("api", 2, OTHER), ("web", 1, ONE), ("web", 2, OTHER)];
        let told = tell(&mut Names::of(&view).0, &view, &places);
        let all = told.iter().map(|change| match change {
            NameChange::Places { service, places, instances } => {
                assert!(instances.iter().map(|i| (i.slot, i.node)).eq(places.iter().copied()), "{instances:?}");
                (service.service.as_str(), &places[..])
            }
            other => panic!("{other:?}"),
        });
        let [one, other] = [(Slot::Number(1), ONE), (Slot::Number(2), OTHER)];
        assert!(all.eq([("api", &[other][..]), ("web", &[one, other][..])]), "{told:?}");
    }

    /// On which nodes a name is answered, by the last number of their addresses.
    fn ask(zone: &Zone, name: &str) -> String {
        let answer = zone.answer(&Fqdn::parse(name), Wanted::A, &mut Seed(1).rng());
        let Answer::Found { answers, .. } = answer else { return String::new() };
        let nodes = answers.iter().map(|record| record.data.to_string().replace("A 10.0.0.", ""));
        nodes.collect::<BTreeSet<String>>().into_iter().collect()
    }

    #[test]
    fn a_suspect_node_s_replica_keeps_its_own_name_and_leaves_the_service_s_while_others_remain() {
        let mut view = ready_on(MemberState::Alive);
        let ((mut names, words), mut zone) = (Names::of(&view), Zone::new("d", "c", 1));
        words.iter().for_each(|change| zone.apply(change));
        for (node, slot, state, expected) in [
            (ONE, 1, MemberState::Suspect, ["2", "1", "2"]),
            (OTHER, 2, MemberState::Suspect, ["12", "1", "2"]),
            (ONE, 1, MemberState::Down, ["2", "", "2"]),
            (ONE, 1, MemberState::Alive, ["1", "1", "2"]),
        ] {
            view.set_member(node, state);
            let told = tell(&mut names, &view, &[("web", slot, node)]);
            assert!(matches!(&told[..], [NameChange::Places { .. }]), "{told:?}");
            told.iter().for_each(|change| zone.apply(change));
            assert_eq!(["web.shop.d", "1.web.shop.d", "2.web.shop.d"].map(|name| ask(&zone, name)), expected);
        }
    }

    #[test]
    fn what_runs_on_a_node_whose_first_address_changes_has_the_second_still() {
        let (mut view, mut header) = (ready_on(MemberState::Alive), test_node::header());
        let second = Some(IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, 1_u16]));
        header.second_address = second;
        let mut moves = |view: &mut View, to: IpAddr| {
            header.service_address = to;
            view.set_header(ONE, Some(Arc::new(header.clone())));
        };
        // What it runs was heard of at the new address before the node was.
        moves(&mut view, address(OTHER));
        let mut names = Names::of(&view).0;
        moves(&mut view, address(ONE));
        names.node(ONE);
        let told = tell(&mut names, &view, &[]);
        let [_, NameChange::Places { instances: api, .. }, NameChange::Places { instances: web, .. }] = &told[..]
        else {
            panic!("{told:?}")
        };
        assert_eq!([api, web].map(|instances| instances[0].second), [second; 2]);
    }
}
