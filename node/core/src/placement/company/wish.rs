//! What a specification wishes of who else is there and can do without: affinities with a weight, and labels over whose values it
//! spreads.
//!
//! Those who meet a wish may be a few nodes of thousands, wherever they are in a replica's rendezvous order. So every decision asks
//! all nodes, for which places are numbers here: no name is compared, and nothing allocated. Never: a rule that must hold.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use dunlin_gossip::model::{Affinity, Placing, ServiceKey};

use super::super::filter::Candidate;
use super::{MAX_SPREAD, Welcome, label};

/// The wishes of a specification, and how far each candidate meets them.
#[derive(Clone, Debug)]
pub(super) struct Wishes {
    affinities: Vec<Wish>,
    spread: Vec<Places>,
}

/// To be near to a service, or away from it.
#[derive(Clone, Debug)]
struct Wish {
    weight: u64,
    anti: bool,
    /// The service is the one that wishes it.
    is_own: bool,
    places: Places,
}

/// How many replicas of a service are at each place.
#[derive(Clone, Debug)]
struct Places {
    service: ServiceKey,
    /// The place of each candidate: the index of the first one there.
    of: Vec<usize>,
    /// How many are at a place, by that index.
    counts: Vec<u32>,
    /// How many there are at all.
    all: u32,
}

impl Wishes {
    /// Counts. None where nothing is wished for.
    pub(super) fn new(placing: &Placing, own: &ServiceKey, nodes: &[Candidate<'_>]) -> Option<Self> {
        let wish = |affinity: &Affinity| {
            let (weight, service) = (u64::from(affinity.weight?), affinity.meant(&own.stack));
            // A node without the label shares its place with nobody.
            let values = nodes.iter().map(|candidate| label(candidate, affinity.label.as_ref()?));
            let is_own = service == *own;
            Some(Wish { weight, anti: affinity.anti, is_own, places: Places::new(service, nodes, values) })
        };
        let affinities: Vec<Wish> = placing.affinities.iter().filter_map(wish).collect();
        let mut spread: Vec<Places> = Vec::new();
        for name in placing.spread.iter().take(MAX_SPREAD) {
            let values = nodes.iter().enumerate().map(|(index, candidate)| {
                // Racks of two zones are two places, though they have one name.
                let around = spread.last().and_then(|places| places.of.get(index)).copied();
                // Here those without the label are together.
                Some((around, label(candidate, name).unwrap_or_default()))
            });
            let places = Places::new(own.clone(), nodes, values);
            spread.push(places);
        }
        (!affinities.is_empty() || !spread.is_empty()).then_some(Self { affinities, spread })
    }

    /// A replica of this service goes to this candidate.
    pub(super) fn take(&mut self, index: usize, service: &ServiceKey) {
        self.about(service).for_each(|places| places.add(index, 1));
    }

    /// One that ran on this candidate leaves it.
    pub(super) fn leave(&mut self, index: usize, service: &ServiceKey) {
        self.about(service).for_each(|places| places.remove_one(index));
    }

    fn about<'a>(&'a mut self, service: &'a ServiceKey) -> impl Iterator<Item = &'a mut Places> {
        let near = self.affinities.iter_mut().map(|wish| &mut wish.places);
        near.chain(&mut self.spread).filter(move |places| places.service == *service)
    }

    /// How welcome a replica would be on a candidate.
    pub(super) fn welcome(&self, index: usize) -> Welcome {
        let unmet = self.affinities.iter().map(|wish| wish.unmet(index)).sum();
        let counts = self.spread.iter().map(|places| u64::from(places.at(index).min((1 << 20) - 1)));
        Welcome { unmet, crowd: counts.fold(0, |crowd, count| (crowd << 20) + count) }
    }
}

impl Wish {
    /// What it weighs that a replica on a candidate would not have it.
    fn unmet(&self, index: usize) -> u64 {
        let near = self.places.at(index);
        // The first replica of a service that wants to be near its own kind has nobody to be near to.
        let is_first = self.is_own && self.places.all == 0;
        if self.anti {
            self.weight * u64::from(near.min(1_000))
        } else if near > 0 || is_first {
            0
        } else {
            self.weight
        }
    }
}

impl Places {
    /// Counts where replicas of a service are. Of each candidate the value that makes its place; none: it is one by itself.
    fn new<V: Ord>(service: ServiceKey, nodes: &[Candidate<'_>], values: impl Iterator<Item = Option<V>>) -> Self {
        let mut first = BTreeMap::new();
        let place =
            |(index, value): (usize, Option<V>)| value.map_or(index, |value| *first.entry(value).or_insert(index));
        let mut places =
            Self { of: values.enumerate().map(place).collect(), counts: vec![0; nodes.len()], service, all: 0 };
        for (index, candidate) in nodes.iter().enumerate() {
            places.add(index, candidate.has_of(&places.service));
        }
        places
    }

    fn add(&mut self, index: usize, more: u32) {
        self.all += more;
        self.count(index).into_iter().for_each(|count| *count += more);
    }

    fn remove_one(&mut self, index: usize) {
        self.all = self.all.saturating_sub(1);
        self.count(index).into_iter().for_each(|count| *count = count.saturating_sub(1));
    }

    fn count(&mut self, index: usize) -> Option<&mut u32> {
        self.counts.get_mut(*self.of.get(index)?)
    }

    /// How many are at one place with a candidate.
    fn at(&self, index: usize) -> u32 {
        self.of.get(index).and_then(|place| self.counts.get(*place)).copied().unwrap_or(0)
    }
}
