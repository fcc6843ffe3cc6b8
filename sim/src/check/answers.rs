//! Tracks each host's DNS answers by service, as its core reported them. This module never queries a core. It keeps a
//! digest per host, so checking that a host answers with exactly the ready instances takes one comparison.
//!
//! Nearly all hosts have the same answers and hear of a change at about the same time. Each instance is therefore
//! stored once, with the set of hosts that answer with it. That set is at hand when the instance leaves, and the entry
//! that one host updated is still in the CPU cache for the next.
//!
//! Like the real DNS server, a host answers with instances on suspect nodes only if it knows no others.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::RangeBounds;

use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot};
use dunlin_names::Instance;

use crate::world::host_set::HostSet;
use crate::world::net::HostNo;

/// An instance as DNS identifies it: slot and node.
pub(crate) type Place = (Slot, NodeId);

/// The instances that a core reported, in order.
#[derive(Debug, Default)]
pub(crate) struct Reported {
    /// The instances on live nodes.
    pub(crate) confirmed: Vec<Place>,
    /// The instances on suspect nodes.
    pub(crate) fallback: Vec<Place>,
}

impl Reported {
    pub(crate) fn of(instances: &[Instance]) -> Self {
        let places = |fallback| {
            let matching = instances.iter().filter(|instance| instance.is_suspect == fallback);
            matching.map(|instance| (instance.slot, instance.node)).collect()
        };
        Self { confirmed: places(false), fallback: places(true) }
    }
}

/// Advances the sorted `places` to `place` and calls `passes` for each skipped item. True if `place` was found.
pub(crate) fn seek<'a>(
    places: &mut Peekable<impl Iterator<Item = &'a Place>>,
    place: &Place,
    mut passes: impl FnMut(Place),
) -> bool {
    // The two lists are usually equal, so `place` is usually the next item.
    if places.next_if_eq(&place).is_some() {
        return true;
    }
    while let Some(other) = places.next_if(|other| *other < place) {
        passes(*other);
    }
    places.next_if_eq(&place).is_some()
}

/// The hosts that answer with one instance.
#[derive(Debug)]
struct Answered {
    by: HostSet,
    /// The instance's contribution to the digest of each of these hosts.
    weight: u64,
}

impl Answered {
    fn begin(&mut self, host: HostNo, digest: &mut u64) {
        if self.by.insert(host) {
            *digest = digest.wrapping_add(self.weight);
        }
    }

    /// Removes a host. Returns true if it had been answering with the instance.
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
    /// The hosts that know the service, with or without instances.
    known_by: HostSet,
    /// The instances that any host answers with.
    places: BTreeMap<Place, Answered>,
    /// For each instance, the hosts that suspect its node.
    fallbacks: BTreeMap<Place, HostSet>,
    /// The hosts that know only suspect instances, and so answer with those.
    unconfirmed: HostSet,
}

impl OfService {
    /// Replaces all instances that a host knows. Returns those that it no longer answers with.
    fn replace_all(&mut self, host: HostNo, service: &ServiceKey, reported: &Reported, digest: &mut u64) -> Vec<Place> {
        self.clear_fallbacks(host);
        self.add_fallback(host, &reported.fallback);
        if !reported.confirmed.is_empty() || reported.fallback.is_empty() {
            return self.set(host, service, &reported.confirmed, digest);
        }
        self.unconfirmed.insert(host);
        self.set(host, service, &reported.fallback, digest)
    }

    /// Replaces a host's instances at the places `about`. True if its answers at other places change too.
    fn replace_some(
        &mut self,
        host: HostNo,
        service: &ServiceKey,
        about: &[Place],
        reported: &Reported,
        digest: &mut u64,
    ) -> bool {
        for place in about {
            if self.fallbacks.get_mut(place).is_some_and(|by| by.remove(host) && by.is_empty()) {
                self.fallbacks.remove(place);
            }
        }
        self.add_fallback(host, &reported.fallback);
        // The first instance on a live node displaces all suspect ones.
        let is_confirmed_again = !reported.confirmed.is_empty() && self.unconfirmed.remove(host);
        if is_confirmed_again {
            self.set(host, service, &[], digest);
        }
        let present = if self.unconfirmed.contains(host) { &reported.fallback } else { &reported.confirmed };
        for place in about.iter().filter(|place| present.binary_search(place).is_err()) {
            self.end(host, place, digest);
        }
        for place in present {
            self.begin(host, service, *place, digest);
        }
        is_confirmed_again || self.fall_back(host, service, digest)
    }

    /// Makes a host without answers fall back to its suspect instances. Returns true if it did.
    fn fall_back(&mut self, host: HostNo, service: &ServiceKey, digest: &mut u64) -> bool {
        let has_answer = || self.places.values().any(|answered| answered.by.contains(host));
        if self.fallbacks.is_empty() || self.unconfirmed.contains(host) || has_answer() {
            return false;
        }
        let places = self.fallbacks.iter().filter(|(_, by)| by.contains(host));
        let places: Vec<Place> = places.map(|(place, _)| *place).collect();
        if places.is_empty() {
            return false;
        }
        self.unconfirmed.insert(host);
        self.set(host, service, &places, digest);
        true
    }

    fn add_fallback(&mut self, host: HostNo, places: &[Place]) {
        for place in places {
            self.fallbacks.entry(*place).or_default().insert(host);
        }
    }

    fn clear_fallbacks(&mut self, host: HostNo) {
        self.fallbacks.retain(|_, by| !(by.remove(host) && by.is_empty()));
        self.unconfirmed.remove(host);
    }

    /// Sets a host's answers to the sorted `places`. Returns the instances that it dropped.
    fn set(&mut self, host: HostNo, service: &ServiceKey, places: &[Place], digest: &mut u64) -> Vec<Place> {
        let mut places = places.iter().peekable();
        let mut new = Vec::new();
        let mut dropped = Vec::new();
        for (place, answered) in &mut self.places {
            if seek(&mut places, place, |other| new.push(other)) {
                answered.begin(host, digest);
            } else if answered.end(host, digest) {
                dropped.push(*place);
            }
        }
        new.extend(places);
        for place in new {
            self.begin(host, service, place, digest);
        }
        if !dropped.is_empty() {
            self.places.retain(|_, answered| !answered.by.is_empty());
        }
        dropped
    }

    fn begin(&mut self, host: HostNo, service: &ServiceKey, place: Place, digest: &mut u64) {
        let (slot, node) = place;
        let new = || Answered { by: HostSet::default(), weight: weigh(service, slot, node) };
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
    /// The services that any host knows.
    services: BTreeMap<ServiceKey, OfService>,
    /// The digest of each host.
    digests: Vec<u64>,
}

impl Answers {
    /// Creates empty answers for this many hosts.
    pub(crate) fn new(hosts: usize) -> Self {
        Self { services: BTreeMap::new(), digests: vec![0; hosts] }
    }

    /// Replaces a host's instances of a service. Returns those that it no longer answers with.
    pub(crate) fn set(&mut self, host: HostNo, service: &ServiceKey, reported: &Reported) -> Vec<Place> {
        let of_service = self.services.entry(service.clone()).or_default();
        of_service.known_by.insert(host);
        of_service.replace_all(host, service, reported, &mut self.digests[host as usize])
    }

    /// Replaces a host's instances at the sorted places `about`, if the host knows the service. Returns true if its
    /// answers at other places change too.
    pub(crate) fn change(&mut self, host: HostNo, service: &ServiceKey, about: &[Place], reported: &Reported) -> bool {
        let known = self.services.get_mut(service).filter(|of_service| of_service.known_by.contains(host));
        let digest = &mut self.digests[host as usize];
        known.is_some_and(|of_service| of_service.replace_some(host, service, about, reported, digest))
    }

    /// True if a host knows a service, with instances or without.
    pub(crate) fn knows(&self, host: HostNo, service: &ServiceKey) -> bool {
        self.services.get(service).is_some_and(|of_service| of_service.known_by.contains(host))
    }

    /// Removes a service from a host. Returns the instances that it had been answering with.
    pub(crate) fn remove(&mut self, host: HostNo, service: &ServiceKey) -> Vec<Place> {
        let Some(of_service) = self.services.get_mut(service) else { return Vec::new() };
        let dropped = of_service.replace_all(host, service, &Reported::default(), &mut self.digests[host as usize]);
        of_service.known_by.remove(host);
        if of_service.known_by.is_empty() {
            self.services.remove(service);
        }
        dropped
    }

    /// Removes all answers of a host.
    pub(crate) fn clear(&mut self, host: HostNo) {
        self.digests[host as usize] = 0;
        self.services.retain(|_, of_service| {
            of_service.clear_fallbacks(host);
            of_service.places.retain(|_, answered| {
                answered.by.remove(host);
                !answered.by.is_empty()
            });
            of_service.known_by.remove(host);
            !of_service.known_by.is_empty()
        });
    }

    /// The instances of a service within `range` that a host answers with, in order.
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

    /// The hosts that answer with an instance.
    pub(crate) fn answering(&self, service: &ServiceKey, place: &Place) -> Option<&HostSet> {
        self.services.get(service)?.places.get(place).map(|answered| &answered.by)
    }

    /// True if a host answers with that instance.
    pub(crate) fn has(&self, host: HostNo, service: &ServiceKey, place: &Place) -> bool {
        self.answering(service, place).is_some_and(|by| by.contains(host))
    }

    /// A hash that is equal for hosts with equal sets of instances.
    pub(crate) fn digest(&self, host: HostNo) -> u64 {
        self.digests[host as usize]
    }
}

/// The digest of a host that answers with exactly these instances.
pub(crate) fn digest<'a>(instances: impl Iterator<Item = (&'a ReplicaKey, NodeId)>) -> u64 {
    instances.fold(0, |sum, (replica, node)| sum.wrapping_add(weigh(&replica.service, replica.slot, node)))
}

fn weigh(service: &ServiceKey, slot: Slot, node: NodeId) -> u64 {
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

    /// The expected answers of a host that knows these instances. The value is true if the node is suspect.
    fn answered(reported: &BTreeMap<Place, bool>) -> BTreeSet<Place> {
        let is_confirmed = reported.values().any(|fallback| !fallback);
        reported.iter().filter(|(_, fallback)| !(is_confirmed && **fallback)).map(|(place, _)| *place).collect()
    }

    fn all(reported: &BTreeMap<Place, bool>) -> Reported {
        let of = |matching| {
            reported.iter().filter(|(_, fallback)| **fallback == matching).map(|(place, _)| *place).collect()
        };
        Reported { confirmed: of(false), fallback: of(true) }
    }

    #[test]
    fn shared_answers_match_separate_model_per_host() {
        let services = ["api", "web"].map(|name| service_key(name).expect("a name"));
        let mut rng = Seed(1).rng();
        let mut reported = Answers::new(HOSTS as usize);
        let mut alone: Vec<BTreeMap<ServiceKey, BTreeMap<Place, bool>>> = vec![BTreeMap::new(); HOSTS as usize];
        for _ in 0..3_000 {
            let host = HostNo::try_from(rng.below(u64::from(HOSTS))).expect("small");
            let service = &services[usize::from(rng.below(2) == 0)];
            let mut some = || (0..8).filter(|_| rng.below(3) == 0).map(place).collect::<Vec<Place>>();
            let gone = some();
            let present = some();
            let present: BTreeMap<Place, bool> = present.into_iter().map(|place| (place, rng.below(2) == 0)).collect();
            let own = &mut alone[host as usize];
            match rng.below(12) {
                0 => {
                    reported.clear(host);
                    own.clear();
                }
                1 => {
                    let before = own.remove(service).unwrap_or_default();
                    assert!(reported.remove(host, service).iter().eq(&answered(&before)));
                }
                2..=4 => {
                    let before = own.insert(service.clone(), present.clone()).unwrap_or_default();
                    let dropped = reported.set(host, service, &all(&present));
                    assert!(dropped.iter().eq(answered(&before).difference(&answered(&present))));
                }
                _ => {
                    let about: BTreeSet<Place> = gone.iter().chain(present.keys()).copied().collect();
                    let about: Vec<Place> = about.into_iter().collect();
                    reported.change(host, service, &about, &all(&present));
                    if let Some(places) = own.get_mut(service) {
                        places.retain(|place, _| !about.contains(place));
                        places.extend(present);
                    }
                }
            }
            for (host, own) in (0..).zip(&alone) {
                assert!(reported.services(host).eq(own.keys()));
                for service in &services {
                    assert_eq!(reported.knows(host, service), own.contains_key(service));
                    let places = own.get(service).map(answered).unwrap_or_default();
                    assert!(reported.by(host, service, ..).eq(&places));
                    assert!(reported.by(host, service, place(5)..).eq(places.range(place(5)..)));
                    assert!((0..8).map(place).all(|at| reported.has(host, service, &at) == places.contains(&at)));
                }
                let replica = |service: &ServiceKey, slot| ReplicaKey { service: service.clone(), slot };
                let all = own
                    .iter()
                    .flat_map(|(service, reported)| answered(reported).into_iter().map(move |at| (service, at)));
                let all: Vec<_> = all.map(|(service, (slot, node))| (replica(service, slot), node)).collect();
                assert_eq!(reported.digest(host), digest(all.iter().map(|(replica, node)| (replica, *node))));
            }
            let is_held = |all: &OfService| {
                let mut sets = all.places.values().map(|answered| &answered.by).chain(all.fallbacks.values());
                sets.all(|by| !by.is_empty())
            };
            assert!(
                reported.services.values().all(|all| is_held(all) && !all.known_by.is_empty()),
                "nothing is left over"
            );
        }
    }

    #[test]
    fn different_instances_give_different_digests() {
        let service = service_key("web").expect("a name");
        let mut reported = Answers::new(2);
        let confirmed = |places: &[Place]| Reported { confirmed: places.to_vec(), ..Reported::default() };
        reported.set(0, &service, &confirmed(&[place(2), place(3)]));
        reported.set(1, &service, &confirmed(&[place(2)]));
        assert_ne!(reported.digest(0), reported.digest(1));
        reported.change(1, &service, &[place(3)], &confirmed(&[place(3)]));
        assert_eq!(reported.digest(0), reported.digest(1));
    }
}
