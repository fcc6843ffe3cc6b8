//! What has to go so that something more important fits: asked only once a replica fits nowhere.
//!
//! Of a node's tenants only those of *strictly* lower priority can go, and of these only those whose own bound lets them: so
//! nothing is ever ended for its like, and no chain of ends comes back to where it began. They may be in the way by their room,
//! ports and devices, or since one of the two must keep away from the other. The first [`K`] nodes of the
//! replica's rendezvous order on which it would fit compete; who ends the fewest comes first on the ladder, then who ends the
//! least important, then the smallest. Never: a node that ends what another node runs. Who stands first ends its own.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ptr;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, DeviceHold, ReplicaKey, ServiceKey, ServiceSpec, Slot};

use super::company::seeks;
use super::device;
use super::filter::{Candidate, Port, fixed_ports, numbers, used_up};
use super::ground::{Asking, Ground};
use super::rank::{Rank, weight};
use super::room::Room;
use super::{K, Waiting};

/// Replicas that one plan ends others for. The rest are looked at again soon.
pub const MAX_AT_ONCE: usize = 64;
/// Up to so many tenants all pairs are tried.
const MAX_PAIRS: usize = 48;

/// What a node runs, or has promised to.
#[derive(Clone, Debug)]
pub struct Tenant<'a> {
    /// Which allocation; none of what only a plan gave to the node.
    pub id: Option<AllocId>,
    /// What it is.
    pub replica: &'a ReplicaKey,
    /// What it reserves.
    pub room: Room,
    /// The ports that it holds on the node's side.
    pub ports: Vec<Port>,
    /// What it holds of devices.
    pub devices: Vec<DeviceHold>,
    /// Its specification, if it is wanted now; what is not is no reason to end anything.
    pub spec: Option<&'a ServiceSpec>,
    /// It is about to end anyway.
    pub goes: bool,
}

impl Tenant<'_> {
    /// True if a replica of this priority may end it.
    fn gives_way(&self, priority: i32) -> bool {
        let Some(spec) = self.spec.filter(|_| !self.goes) else { return false };
        // What only a plan gave away has to stay even then: two of its replicas would end each other in turns.
        let is_like = planted(Bug::PreemptsItsLike) && self.id.is_some() && spec.priority == priority;
        (spec.priority < priority || is_like) && spec.placing.preemptible.by(priority)
    }
}

/// What would have to end on a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Price {
    /// Which tenants, and what they are.
    pub victims: Vec<(Option<AllocId>, ReplicaKey)>,
    /// The highest priority among them.
    highest: i32,
    /// Their sizes in sum.
    size: u64,
}

/// What has to end on a candidate so that a replica fits there, which the candidate's nature suits. Nothing at all: what goes
/// anyway makes the room. None: it would not fit even so.
#[must_use]
pub fn price<'g>(
    waiting: &Waiting<'g>,
    (index, ground): (usize, &mut Ground<'g>),
    tenants: &[Tenant<'_>],
) -> Option<Price> {
    let (candidate, asking) = (ground.candidate(index)?, ground.asks(waiting));
    let (spec, own) = (waiting.spec, &waiting.replica.service);
    // What it must be near to is of no use to it once it has ended.
    let is_sought = |tenant: &Tenant<'_>| seeks(own, &spec.placing, &tenant.replica.service);
    let able = tenants.iter().filter(|tenant| tenant.gives_way(spec.priority) && !is_sought(tenant));
    let mut able: Vec<&Tenant<'_>> = able.collect();
    able.sort_by_key(|tenant| importance(tenant));
    let fits = |gone: &[&Tenant<'_>]| {
        let ended = |service: &ServiceKey| {
            let same = gone.iter().filter(|tenant| tenant.replica.service == *service);
            u32::try_from(same.count()).unwrap_or(u32::MAX)
        };
        ground.welcome_without(&asking, (index, candidate), ended).is_ok()
            && Kept::without(gone, candidate, tenants).leaves_room_for(spec, candidate)
    };
    let total = |victims: &[&Tenant<'_>]| Price {
        victims: victims.iter().map(|tenant| (tenant.id, tenant.replica.clone())).collect(),
        highest: victims.iter().map(|tenant| importance(tenant).0).max().unwrap_or(i32::MIN),
        size: victims.iter().map(|tenant| importance(tenant).1).sum(),
    };
    if fits(&[]) {
        return Some(total(&[]));
    }
    if able.is_empty() || !fits(&able) {
        return None;
    }
    if let Some(one) = able.iter().find(|one| fits(&[one])) {
        return Some(total(&[one]));
    }
    if able.len() <= MAX_PAIRS {
        // In the order of the more important of the two.
        let pairs = (0..able.len()).flat_map(|high| (0..high).map(move |low| (low, high)));
        let mut pairs = pairs.filter_map(|(low, high)| Some([*able.get(low)?, *able.get(high)?]));
        if let Some(pair) = pairs.find(|pair| fits(pair)) {
            return Some(total(&pair));
        }
    }
    // As many as possible stay, the most important first, and of these the smallest.
    let mut gone = able.clone();
    able.sort_by_key(|tenant| (core::cmp::Reverse(importance(tenant).0), importance(tenant).1));
    for stays in able {
        let rest: Vec<&Tenant<'_>> = gone.iter().filter(|other| !ptr::eq(**other, stays)).copied().collect();
        if fits(&rest) {
            gone = rest;
        }
    }
    Some(total(&gone))
}

/// What decides who goes first: priority, size, then the name.
fn importance<'a>(tenant: &Tenant<'a>) -> (i32, u64, &'a ReplicaKey) {
    let priority = tenant.spec.map_or(i32::MAX, |spec| spec.priority);
    (priority, weight(&tenant.room.base), tenant.replica)
}

/// What is kept on a node.
struct Kept {
    reserved: Room,
    ports: BTreeSet<Port>,
    /// What that leaves of each device.
    units: Vec<u32>,
}

impl Kept {
    /// Once these, and what goes anyway, are gone.
    fn without(gone: &[&Tenant<'_>], candidate: &Candidate<'_>, tenants: &[Tenant<'_>]) -> Self {
        let units = device::whole(&candidate.header.supply);
        let mut kept = Self { reserved: Room::default(), ports: BTreeSet::new(), units };
        for tenant in tenants.iter().filter(|t| !t.goes && gone.iter().all(|other| !ptr::eq(*other, *t))) {
            kept.reserved = kept.reserved.plus(&tenant.room);
            device::take(&mut kept.units, &tenant.devices);
            kept.ports.extend(&tenant.ports);
        }
        kept
    }

    /// True if a specification has all that it needs beside this.
    fn leaves_room_for(&self, spec: &ServiceSpec, candidate: &Candidate<'_>) -> bool {
        let supply = &candidate.header.supply;
        let offered = Room { base: candidate.header.allocatable, further: supply.further };
        offered.holds(&self.reserved.plus(&Room::needed(spec)))
            && device::fits(&spec.placing.devices, supply, &self.units)
            && !fixed_ports(spec).any(|port| self.ports.contains(&port))
            && used_up(spec, &Candidate { taken: &self.ports, ..*candidate }, (&[], &[])).is_none()
    }
}

/// For which replicas of a plan it is looked what would make way: what needs a look of its own must not wait for ever
/// behind many for which nothing does.
#[derive(Debug, Default)]
pub struct Search<'a> {
    looked: usize,
    /// Where the specifications lie for whose replicas nothing makes way, and who refuses these.
    vain: BTreeSet<(usize, &'a [NodeId])>,
}

impl<'a> Search<'a> {
    /// True if nothing makes way for a replica, since nothing did for one like it.
    #[must_use]
    pub fn is_vain(&self, waiting: &Waiting<'a>) -> bool {
        let was_vain = |by: &'a [NodeId]| self.vain.contains(&(address(waiting), by));
        was_vain(&[]) || was_vain(waiting.refused_by)
    }

    /// True if it is to be looked now: for [`MAX_AT_ONCE`] of a plan.
    pub fn has_turn(&mut self, waiting: &Waiting<'_>) -> bool {
        // For a slot that is a node only that one is looked at.
        let is_node = matches!(waiting.replica.slot, Slot::Node(_));
        self.looked += usize::from(!is_node);
        is_node || self.looked <= MAX_AT_ONCE
    }

    /// Nothing makes way for a replica, hence for no other of its specification. Who refuses one may take the next.
    pub fn was_vain(&mut self, waiting: &Waiting<'a>) {
        if !matches!(waiting.replica.slot, Slot::Node(_)) {
            self.vain.insert((address(waiting), waiting.refused_by));
        }
    }
}

fn address(waiting: &Waiting<'_>) -> usize {
    ptr::from_ref(waiting.spec).addr()
}

/// A node on which a replica would fit.
type Offer = (usize, Rank, Price);

/// Who would end what for replicas that fit nowhere, one after the other; and what others of the same plan were given meanwhile,
/// which makes no room for the next.
pub struct Preemption<'a, F> {
    tenants: F,
    known: BTreeMap<usize, Vec<Tenant<'a>>>,
    /// What was given to candidates since it was last asked who is there.
    given: BTreeMap<usize, Vec<Tenant<'a>>>,
}

impl<F> core::fmt::Debug for Preemption<'_, F> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Preemption").field("known", &self.known.len()).finish_non_exhaustive()
    }
}

impl<'a, F: Fn(NodeId) -> Vec<Tenant<'a>>> Preemption<'a, F> {
    /// Nothing ended yet. `tenants` says what a node runs.
    pub const fn new(tenants: F) -> Self {
        Self { tenants, known: BTreeMap::new(), given: BTreeMap::new() }
    }

    /// Who is on a candidate.
    fn who(&mut self, index: usize, node: NodeId) -> &mut Vec<Tenant<'a>> {
        let known = self.known.entry(index).or_insert_with(|| (self.tenants)(node));
        known.extend(self.given.remove(&index).into_iter().flatten());
        known
    }

    /// The nodes that would make room for a replica, who should do it first in front, by their index: at most [`K`], and nobody
    /// where nothing that may end would be enough. None where nothing has to end.
    pub fn ladder(&mut self, waiting: &Waiting<'a>, ground: &mut Ground<'a>) -> Option<Vec<(usize, Price)>> {
        let mut offers: Vec<Offer> = Vec::new();
        for (rank, index) in ground.would_suit(waiting) {
            let Some(candidate) = ground.candidate(index) else { continue };
            match price(waiting, (index, ground), self.who(index, candidate.node)) {
                Some(price) if price.victims.is_empty() => return None,
                Some(price) => offers.push((index, rank, price)),
                None => {}
            }
            if offers.len() == K {
                break;
            }
        }
        offers.sort_by(|(_, rank, price), (_, other_rank, other)| {
            let key = |price: &Price, rank: &Rank| (price.victims.len(), price.highest, price.size, *rank);
            key(price, rank).cmp(&key(other, other_rank))
        });
        Some(offers.into_iter().map(|(index, _, price)| (index, price)).collect())
    }

    /// A candidate gives a replica what it needs.
    pub fn give(&mut self, index: usize, asking: &Asking<'a>, ground: &mut Ground<'a>) {
        let Some(candidate) = ground.candidate(index) else { return };
        let Waiting { replica, spec, .. } = asking.waiting;
        let (ports, devices) = if spec.placing.devices.is_empty() && spec.port_ranges.is_empty() {
            // Who is there makes no difference, and takes long to find out.
            (numbers(spec, |_| false), Vec::new())
        } else {
            let kept = Kept::without(&[], candidate, self.who(index, candidate.node));
            let devices = device::choose(&spec.placing.devices, &candidate.header.supply, &kept.units);
            (numbers(spec, |port| kept.ports.contains(port)), devices.unwrap_or_default())
        };
        let (id, room, spec) = (None, Room::needed(spec), Some(spec));
        self.given.entry(index).or_default().push(Tenant { id, replica, room, ports, devices, spec, goes: false });
        ground.give(index, asking);
    }

    /// Those of its tenants that are meant end on a candidate: what they were, to be placed anew.
    pub fn end(
        &mut self,
        index: usize,
        is_meant: impl Fn(&Tenant<'_>) -> bool,
        ground: &mut Ground<'a>,
    ) -> Vec<Waiting<'a>> {
        let Some(candidate) = ground.candidate(index) else { return Vec::new() };
        let mut ended = Vec::new();
        for tenant in self.who(index, candidate.node).iter_mut().filter(|t| !t.goes && is_meant(t)) {
            tenant.goes = true;
            ground.leave(index, tenant);
            ended.extend(tenant.spec.map(|spec| Waiting { replica: tenant.replica, spec, refused_by: &[] }));
        }
        ended
    }

    /// A candidate makes room for a replica. What ends there for it, to be placed anew.
    pub fn take(
        &mut self,
        index: usize,
        price: &Price,
        waiting: &Waiting<'a>,
        ground: &mut Ground<'a>,
    ) -> Vec<Waiting<'a>> {
        let victims = &price.victims;
        let ended = self.end(index, |t| victims.iter().any(|(id, it)| *id == t.id && it == t.replica), ground);
        let asking = ground.asks(waiting);
        self.give(index, &asking, ground);
        ended
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{header_of, port_of, service_key, spec};
    use super::super::{Scene, rank};
    use super::*;
    use alloc::format;
    use dunlin_gossip::model::{NodeHeader, PortRange, Preemptible, Protocol, Resources};
    use dunlin_gossip::rng::{Rng, Seed};

    fn candidate(header: &NodeHeader) -> Candidate<'_> {
        static FREE: BTreeSet<(Protocol, u16)> = BTreeSet::new();
        Candidate {
            node: NodeId([1; 16]),
            header,
            room: Room::default(),
            units: &[],
            soon: (Room::default(), &[]),
            yields: Resources::default(),
            taken: &FREE,
            services: &[],
            orders: dunlin_gossip::model::NodeOrders::none(),
            hash: rank::node_hash(NodeId([1; 16])),
            weight: 1,
        }
    }

    fn sized(priority: i32, cpu_milli: u64) -> ServiceSpec {
        let mut spec = spec();
        spec.reservation = Resources { cpu_milli, memory_bytes: 1 << 20 };
        spec.priority = priority;
        spec
    }

    /// What a replica of this size and priority ends on a node of 4,000, where these run.
    fn ends(asks: &ServiceSpec, runs: &[ServiceSpec]) -> Option<Vec<usize>> {
        let header = header_of(1);
        let old = |n| ReplicaKey { service: service_key("old"), slot: Slot::Number(n) };
        let replicas: Vec<ReplicaKey> = (0..runs.len() as u32).map(old).collect();
        let tenant = |(n, spec): (usize, _)| Tenant {
            id: Some(AllocId(n as u64)),
            replica: &replicas[n],
            room: Room::needed(spec),
            ports: fixed_ports(spec).collect(),
            devices: Vec::new(),
            spec: Some(spec),
            goes: false,
        };
        let tenants: Vec<Tenant<'_>> = runs.iter().enumerate().map(tenant).collect();
        let replica = ReplicaKey { service: service_key("new"), slot: Slot::Number(1) };
        let waiting = Waiting { replica: &replica, spec: asks, refused_by: &[] };
        let nodes = [candidate(&header)];
        let mut ground = Ground::new(Scene::of(&nodes));
        let price = price(&waiting, (0, &mut ground), &tenants)?;
        let mut ends: Vec<usize> = price.victims.iter().filter_map(|(id, _)| Some((*id)?.0 as usize)).collect();
        ends.sort_unstable();
        Some(ends)
    }

    #[test]
    fn the_fewest_then_the_least_important_then_the_smallest_make_way() {
        let full = [sized(0, 1_000), sized(1, 2_000), sized(0, 1_000)];
        assert_eq!(ends(&sized(5, 1_000), &full), Some(alloc::vec![0]), "one of the least important is enough");
        assert_eq!(ends(&sized(5, 1_500), &full), Some(alloc::vec![1]), "one goes rather than two");
        assert_eq!(ends(&sized(5, 2_500), &full), Some(alloc::vec![0, 1]));
        assert_eq!(ends(&sized(1, 2_000), &full), Some(alloc::vec![0, 2]), "its like stays");
        assert_eq!(ends(&sized(1, 2_001), &full), None);
        assert_eq!(ends(&sized(0, 1), &full), None);
        assert_eq!(ends(&sized(0, 4_000), &[]), Some(alloc::vec![]));
    }

    #[test]
    fn a_bound_keeps_what_would_have_to_make_way() {
        let bound = |preemptible| {
            let mut spec = sized(0, 4_000);
            spec.placing.preemptible = preemptible;
            [spec]
        };
        assert_eq!(ends(&sized(9, 1), &bound(Preemptible::Never)), None);
        assert_eq!(ends(&sized(9, 1), &bound(Preemptible::From(10))), None);
        assert_eq!(ends(&sized(10, 1), &bound(Preemptible::From(10))), Some(alloc::vec![0]));
        assert_eq!(ends(&sized(0, 1), &bound(Preemptible::From(-5))), None, "never its like");
    }

    #[test]
    fn a_range_that_is_used_up_is_no_room() {
        let holder = |priority, number| ServiceSpec { ports: alloc::vec![port_of(number)], ..sized(priority, 100) };
        let mut ranged = sized(5, 100);
        ranged.ports = alloc::vec![port_of(1)];
        ranged.ports[0].published = None;
        ranged.port_ranges = alloc::vec![PortRange { port: 0, first: 500, last: 501 }];
        assert_eq!(ends(&ranged, &[holder(9, 500)]), Some(alloc::vec![]), "one is free");
        assert_eq!(ends(&ranged, &[holder(9, 500), holder(0, 501)]), Some(alloc::vec![1]));
        assert_eq!(ends(&ranged, &[holder(9, 500), holder(9, 501)]), None);
    }

    /// Held against every set of tenants: what goes suffices, nothing of it could stay, and one alone goes where one can.
    #[test]
    fn what_makes_way_is_needed() {
        for seed in 0..500 {
            let mut rng = Seed(seed).rng();
            let drawn = |rng: &mut Rng| sized(rng.below(4) as i32, 100 * (1 + rng.below(15)));
            let mut runs: Vec<ServiceSpec> = Vec::new();
            loop {
                let next = drawn(&mut rng);
                let sum: u64 = runs.iter().chain([&next]).map(|spec| spec.reservation.cpu_milli).sum();
                if sum > 4_000 || runs.len() == 9 {
                    break;
                }
                runs.push(next);
            }
            let asks = drawn(&mut rng);
            let found = ends(&asks, &runs);
            let sum = |set: u32| -> u64 {
                let left = runs.iter().enumerate().filter(|(n, _)| set >> n & 1 == 0);
                left.map(|(_, spec)| spec.reservation.cpu_milli).sum()
            };
            let may = |set: u32| (0..runs.len()).all(|n| set >> n & 1 == 0 || runs[n].priority < asks.priority);
            let enough = |set: u32| may(set) && sum(set) + asks.reservation.cpu_milli <= 4_000;
            let fewest = (0..1_u32 << runs.len()).filter(|set| enough(*set)).map(u32::count_ones).min();
            let set = found.as_ref().map(|ends| ends.iter().fold(0, |set, n| set | 1 << n));
            let text = format!("seed {seed}: {found:?}");
            assert_eq!(set.is_some(), fewest.is_some(), "{text}");
            let (Some(set), Some(fewest)) = (set, fewest) else { continue };
            assert!(enough(set), "{text}");
            assert!((0..runs.len()).all(|n| set >> n & 1 == 0 || !enough(set & !(1 << n))), "{text}");
            assert!(fewest > 2 || set.count_ones() == fewest, "{text}");
        }
    }
}
