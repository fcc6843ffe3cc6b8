//! What each host's names answer with, service by service, and a digest of it, so that "everyone answers with exactly
//! what is ready" costs one comparison a host. It must never ask a core: it is what the cores have told.
//!
//! Nearly all hosts answer alike, and hear of a change at nearly the same time. So each instance is held once, with
//! those who answer with it: who still does when it leaves is known, and what one host has changed is at hand for the
//! next.
//!
//! As its names do, a host answers with what is on suspect nodes only while it knows of nothing else.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::RangeBounds;

use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot};
use dunlin_names::Instance;

use crate::world::host_set::HostSet;
use crate::world::net::HostNo;

/// An instance, as names tell it.
pub(crate) type Place = (Slot, NodeId);

/// Where instances are that were told, in order.
#[derive(Debug, Default)]
pub(crate) struct Told {
    /// Those on nodes that are well.
    pub(crate) sure: Vec<Place>,
    /// Those on suspect nodes.
    pub(crate) doubtful: Vec<Place>,
}

impl Told {
    pub(crate) fn of(instances: &[Instance]) -> Self {
        let places = |doubtful| {
            let meant = instances.iter().filter(|instance| instance.doubtful == doubtful);
            meant.map(|instance| (instance.slot, instance.node)).collect()
        };
        Self { sure: places(false), doubtful: places(true) }
    }
}

/// Goes along places in order up to this one, and hands over those that it passes; true if this one is there.
pub(crate) fn go_to<'a>(
    places: &mut Peekable<impl Iterator<Item = &'a Place>>,
    place: &Place,
    mut passes: impl FnMut(Place),
) -> bool {
    // Mostly both sides hold the same, and it is the next one.
    if places.next_if_eq(&place).is_some() {
        return true;
    }
    while let Some(other) = places.next_if(|other| *other < place) {
        passes(*other);
    }
    places.next_if_eq(&place).is_some()
}

/// Who answers with an instance.
#[derive(Debug)]
struct Answered {
    by: HostSet,
    /// What it adds to the digest of each of them.
    weight: u64,
}

impl Answered {
    fn begin(&mut self, host: HostNo, digest: &mut u64) {
        if self.by.insert(host) {
            *digest = digest.wrapping_add(self.weight);
        }
    }

    /// True if the host did answer with it.
    fn end(&mut self, host: HostNo, digest: &mut u64) -> bool {
        let did = self.by.remove(host);
        if did {
            *digest = digest.wrapping_sub(self.weight);
        }
        did
    }
}

/// The answers about one service.
#[derive(Debug, Default)]
struct OfService {
    /// Who knows it, with instances or without.
    known_by: HostSet,
    /// The instances with which anybody answers.
    places: BTreeMap<Place, Answered>,
    /// Who holds the nodes of which instances suspect.
    doubts: BTreeMap<Place, HostSet>,
    /// Who knows of no others, and answers with these.
    unsure: HostSet,
}

impl OfService {
    /// A host was told of these instances, and of no others. Those that it has given up.
    fn tell(&mut self, host: HostNo, service: &ServiceKey, told: &Told, digest: &mut u64) -> Vec<Place> {
        self.doubt_none(host);
        self.doubt(host, &told.doubtful);
        if !told.sure.is_empty() || told.doubtful.is_empty() {
            return self.set(host, service, &told.sure, digest);
        }
        self.unsure.insert(host);
        self.set(host, service, &told.doubtful, digest)
    }

    /// A host was told of these at some places. True if it answers otherwise at others too.
    fn tell_some(
        &mut self,
        host: HostNo,
        service: &ServiceKey,
        about: &[Place],
        told: &Told,
        digest: &mut u64,
    ) -> bool {
        for place in about {
            if self.doubts.get_mut(place).is_some_and(|by| by.remove(host) && by.is_empty()) {
                self.doubts.remove(place);
            }
        }
        self.doubt(host, &told.doubtful);
        // With the first that is well all suspects go.
        let is_sure_again = !told.sure.is_empty() && self.unsure.remove(host);
        if is_sure_again {
            self.set(host, service, &[], digest);
        }
        let present = if self.unsure.contains(host) { &told.doubtful } else { &told.sure };
        for place in about.iter().filter(|place| present.binary_search(place).is_err()) {
            self.end(host, place, digest);
        }
        for place in present {
            self.begin(host, service, *place, digest);
        }
        is_sure_again || self.fall_back(host, service, digest)
    }

    /// A host that answers with nobody turns to the suspects that it knows; false if it need not, or knows none.
    fn fall_back(&mut self, host: HostNo, service: &ServiceKey, digest: &mut u64) -> bool {
        let has_answer = || self.places.values().any(|answered| answered.by.contains(host));
        if self.doubts.is_empty() || self.unsure.contains(host) || has_answer() {
            return false;
        }
        let doubted = self.doubts.iter().filter(|(_, by)| by.contains(host));
        let doubted: Vec<Place> = doubted.map(|(place, _)| *place).collect();
        if doubted.is_empty() {
            return false;
        }
        self.unsure.insert(host);
        self.set(host, service, &doubted, digest);
        true
    }

    fn doubt(&mut self, host: HostNo, places: &[Place]) {
        for place in places {
            self.doubts.entry(*place).or_default().insert(host);
        }
    }

    fn doubt_none(&mut self, host: HostNo) {
        self.doubts.retain(|_, by| !(by.remove(host) && by.is_empty()));
        self.unsure.remove(host);
    }

    /// A host answers with these (in order) and no others. Those of before that it has given up.
    fn set(&mut self, host: HostNo, service: &ServiceKey, places: &[Place], digest: &mut u64) -> Vec<Place> {
        let (mut places, mut new, mut given_up) = (places.iter().peekable(), Vec::new(), Vec::new());
        for (place, answered) in &mut self.places {
            if go_to(&mut places, place, |other| new.push(other)) {
                answered.begin(host, digest);
            } else if answered.end(host, digest) {
                given_up.push(*place);
            }
        }
        new.extend(places);
        new.into_iter().for_each(|place| self.begin(host, service, place, digest));
        if !given_up.is_empty() {
            self.places.retain(|_, answered| !answered.by.is_empty());
        }
        given_up
    }

    fn begin(&mut self, host: HostNo, service: &ServiceKey, place: Place, digest: &mut u64) {
        let new = || Answered { by: HostSet::default(), weight: weigh(service, place) };
        self.places.entry(place).or_insert_with(new).begin(host, digest);
    }

    fn end(&mut self, host: HostNo, place: &Place, digest: &mut u64) {
        let Some(answered) = self.places.get_mut(place) else { return };
        if answered.end(host, digest) && answered.by.is_empty() {
            self.places.remove(place);
        }
    }
}

/// The answers of all hosts.
#[derive(Debug)]
pub(crate) struct Answers {
    /// Those that any host knows.
    services: BTreeMap<ServiceKey, OfService>,
    /// By host.
    digests: Vec<u64>,
}

impl Answers {
    /// So many hosts that know nothing.
    pub(crate) fn new(hosts: usize) -> Self {
        Self { services: BTreeMap::new(), digests: vec![0; hosts] }
    }

    /// A host knows the service, with these instances and no others. Those that it has given up.
    pub(crate) fn set(&mut self, host: HostNo, service: &ServiceKey, told: &Told) -> Vec<Place> {
        let of_service = self.services.entry(service.clone()).or_default();
        of_service.known_by.insert(host);
        of_service.tell(host, service, told, &mut self.digests[host as usize])
    }

    /// Some places (in order) of a service that a host knows changed: these instances are there, and no others. True if
    /// it answers otherwise at other places too.
    pub(crate) fn change(&mut self, host: HostNo, service: &ServiceKey, about: &[Place], told: &Told) -> bool {
        let known = self.services.get_mut(service).filter(|of_service| of_service.known_by.contains(host));
        let digest = &mut self.digests[host as usize];
        known.is_some_and(|of_service| of_service.tell_some(host, service, about, told, digest))
    }

    /// True if a host knows a service, with instances or without.
    pub(crate) fn knows(&self, host: HostNo, service: &ServiceKey) -> bool {
        self.services.get(service).is_some_and(|of_service| of_service.known_by.contains(host))
    }

    /// A host does not know the service from now on. Its instances of before.
    pub(crate) fn remove(&mut self, host: HostNo, service: &ServiceKey) -> Vec<Place> {
        let Some(of_service) = self.services.get_mut(service) else { return Vec::new() };
        let given_up = of_service.tell(host, service, &Told::default(), &mut self.digests[host as usize]);
        of_service.known_by.remove(host);
        if of_service.known_by.is_empty() {
            self.services.remove(service);
        }
        given_up
    }

    /// A host answers nobody any more.
    pub(crate) fn clear(&mut self, host: HostNo) {
        self.digests[host as usize] = 0;
        self.services.retain(|_, of_service| {
            of_service.doubt_none(host);
            of_service.places.retain(|_, answered| {
                answered.by.remove(host);
                !answered.by.is_empty()
            });
            of_service.known_by.remove(host);
            !of_service.known_by.is_empty()
        });
    }

    /// The instances of a service with which a host answers, of those in a range, in order.
    pub(crate) fn by(
        &self,
        host: HostNo,
        service: &ServiceKey,
        range: impl RangeBounds<Place>,
    ) -> impl Iterator<Item = &Place> {
        let all = self.services.get(service).map(|of_service| of_service.places.range(range)).into_iter().flatten();
        all.filter(move |(_, answered)| answered.by.contains(host)).map(|(place, _)| place)
    }

    /// The services that a host knows.
    pub(crate) fn services(&self, host: HostNo) -> impl Iterator<Item = &ServiceKey> {
        self.services.iter().filter(move |(_, of_service)| of_service.known_by.contains(host)).map(|(key, _)| key)
    }

    /// Who answers with an instance.
    pub(crate) fn answering(&self, service: &ServiceKey, place: &Place) -> Option<&HostSet> {
        self.services.get(service)?.places.get(place).map(|answered| &answered.by)
    }

    /// True if a host answers with that instance.
    pub(crate) fn has(&self, host: HostNo, service: &ServiceKey, place: &Place) -> bool {
        self.answering(service, place).is_some_and(|by| by.contains(host))
    }

    /// Equal for hosts with equal sets of instances.
    pub(crate) fn digest(&self, host: HostNo) -> u64 {
        self.digests[host as usize]
    }
}

/// The digest of such instances.
pub(crate) fn digest<'a>(instances: impl Iterator<Item = (&'a ReplicaKey, NodeId)>) -> u64 {
    instances.fold(0, |sum, (replica, node)| sum.wrapping_add(weigh(&replica.service, (replica.slot, node))))
}

fn weigh(service: &ServiceKey, (slot, node): Place) -> u64 {
    mix(mix(hash64(service.service.as_str().as_bytes()), hash64(service.stack.as_str().as_bytes())), {
        let slot = match slot {
            Slot::Number(n) => mix(1, u64::from(n)),
            Slot::Node(on) => mix(2, on.short()),
            Slot::Run(at, n) => mix(mix(3, at), u64::from(n)),
        };
        mix(slot, node.short())
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::operators::service_key;

    const HOSTS: u32 = 3;

    fn place(n: u32) -> Place {
        (Slot::Number(n / 2), NodeId(u128::from(n % 2).to_be_bytes()))
    }

    /// With what a host answers that was told of these; true where the node is suspect.
    fn answered(told: &BTreeMap<Place, bool>) -> BTreeSet<Place> {
        let is_sure = told.values().any(|doubtful| !doubtful);
        told.iter().filter(|(_, doubtful)| !(is_sure && **doubtful)).map(|(place, _)| *place).collect()
    }

    fn all(told: &BTreeMap<Place, bool>) -> Told {
        let of = |meant| told.iter().filter(|(_, doubtful)| **doubtful == meant).map(|(place, _)| *place).collect();
        Told { sure: of(false), doubtful: of(true) }
    }

    #[test]
    fn each_host_answers_as_if_it_were_alone() {
        let services = ["api", "web"].map(|name| service_key(name).expect("a name"));
        let (mut rng, mut told) = (Seed(1).rng(), Answers::new(HOSTS as usize));
        let mut alone: Vec<BTreeMap<ServiceKey, BTreeMap<Place, bool>>> = vec![BTreeMap::new(); HOSTS as usize];
        for _ in 0..3_000 {
            let host = HostNo::try_from(rng.below(u64::from(HOSTS))).expect("small");
            let service = &services[usize::from(rng.below(2) == 0)];
            let mut some = || (0..8).filter(|_| rng.below(3) == 0).map(place).collect::<Vec<Place>>();
            let (gone, present) = (some(), some());
            let present: BTreeMap<Place, bool> = present.into_iter().map(|place| (place, rng.below(2) == 0)).collect();
            let own = &mut alone[host as usize];
            match rng.below(12) {
                0 => {
                    told.clear(host);
                    own.clear();
                }
                1 => {
                    let before = own.remove(service).unwrap_or_default();
                    assert!(told.remove(host, service).iter().eq(&answered(&before)));
                }
                2..=4 => {
                    let before = own.insert(service.clone(), present.clone()).unwrap_or_default();
                    let given_up = told.set(host, service, &all(&present));
                    assert!(given_up.iter().eq(answered(&before).difference(&answered(&present))));
                }
                _ => {
                    let about: BTreeSet<Place> = gone.iter().chain(present.keys()).copied().collect();
                    let about: Vec<Place> = about.into_iter().collect();
                    told.change(host, service, &about, &all(&present));
                    if let Some(places) = own.get_mut(service) {
                        places.retain(|place, _| !about.contains(place));
                        places.extend(present);
                    }
                }
            }
            for (host, own) in (0..).zip(&alone) {
                assert!(told.services(host).eq(own.keys()));
                for service in &services {
                    assert_eq!(told.knows(host, service), own.contains_key(service));
                    let places = own.get(service).map(answered).unwrap_or_default();
                    assert!(told.by(host, service, ..).eq(&places));
                    assert!(told.by(host, service, place(5)..).eq(places.range(place(5)..)));
                    assert!((0..8).map(place).all(|at| told.has(host, service, &at) == places.contains(&at)));
                }
                let replica = |service: &ServiceKey, slot| ReplicaKey { service: service.clone(), slot };
                let all =
                    own.iter().flat_map(|(service, told)| answered(told).into_iter().map(move |at| (service, at)));
                let all: Vec<_> = all.map(|(service, (slot, node))| (replica(service, slot), node)).collect();
                assert_eq!(told.digest(host), digest(all.iter().map(|(replica, node)| (replica, *node))));
            }
            let is_held = |all: &OfService| {
                let mut sets = all.places.values().map(|answered| &answered.by).chain(all.doubts.values());
                sets.all(|by| !by.is_empty())
            };
            assert!(told.services.values().all(|all| is_held(all) && !all.known_by.is_empty()), "nothing is left over");
        }
    }

    #[test]
    fn other_instances_have_another_digest() {
        let service = service_key("web").expect("a name");
        let mut told = Answers::new(2);
        let sure = |places: &[Place]| Told { sure: places.to_vec(), ..Told::default() };
        told.set(0, &service, &sure(&[place(2), place(3)]));
        told.set(1, &service, &sure(&[place(2)]));
        assert_ne!(told.digest(0), told.digest(1));
        told.change(1, &service, &[place(3)], &sure(&[place(3)]));
        assert_eq!(told.digest(0), told.digest(1));
    }
}
