//! Evaluates the soft rules of a specification: weighted affinities and spread labels.
//!
//! The preferred nodes may be a few among thousands, at any rendezvous rank, so every decision checks all nodes.
//! Domains are therefore numbered: a check compares no strings and allocates nothing.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::model::{Affinity, PlacementRules, ServiceKey};

use super::super::filter::Candidate;
use super::super::mix::WorkloadMix;
use super::{MAX_SPREAD, Penalty, label};

/// The soft rules of a specification, with the replica counts that they need.
#[derive(Clone, Debug)]
pub(super) struct Preferences {
    affinities: Vec<SoftAffinity>,
    spread: Vec<DomainCounts>,
}

/// A weighted affinity or anti-affinity.
#[derive(Clone, Debug)]
struct SoftAffinity {
    weight: u64,
    anti: bool,
    /// True if the rule refers to its own service.
    is_own: bool,
    domains: DomainCounts,
}

/// The number of replicas of a service in each domain.
#[derive(Clone, Debug)]
struct DomainCounts {
    service: ServiceKey,
    /// The domain of each candidate, identified by the index of its first candidate.
    of: Vec<usize>,
    /// The number of replicas in each domain, by that index.
    counts: Vec<u32>,
    /// The total number of replicas.
    all: u32,
}

/// The value that identifies a node's domain in a soft rule.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Domain<'a> {
    Label(&'a str),
    /// The name of the site that stands in for the label `zone`.
    Site(IpAddr),
}

impl<'a> Domain<'a> {
    fn of(candidate: &'a Candidate<'_>, name: &str, mix: &WorkloadMix) -> Option<Self> {
        match label(candidate, name) {
            Some(value) => Some(Self::Label(value)),
            None if name == "zone" => mix.default_zones.get(&candidate.node).copied().map(Self::Site),
            None => None,
        }
    }
}

impl Preferences {
    /// Counts the replicas on all candidates. None if the specification has no soft rules.
    pub(super) fn new(
        placing: &PlacementRules,
        own: &ServiceKey,
        nodes: &[Candidate<'_>],
        mix: &WorkloadMix,
    ) -> Option<Self> {
        let preference = |affinity: &Affinity| {
            let weight = u64::from(affinity.weight?);
            let service = affinity.target(&own.stack);
            // A node without the label is its own domain.
            let values = nodes.iter().map(|candidate| Domain::of(candidate, affinity.label.as_ref()?, mix));
            let is_own = service == *own;
            Some(SoftAffinity {
                weight,
                anti: affinity.anti,
                is_own,
                domains: DomainCounts::new(service, nodes, values),
            })
        };
        let affinities: Vec<SoftAffinity> = placing.affinities.iter().filter_map(preference).collect();
        let mut spread: Vec<DomainCounts> = Vec::new();
        for name in placing.spread.iter().take(MAX_SPREAD) {
            let values = nodes.iter().enumerate().map(|(index, candidate)| {
                // Racks with the same name in two zones are two domains.
                let around = spread.last().and_then(|domains| domains.of.get(index)).copied();
                // For spreading, the nodes without the label form one domain.
                Some((around, Domain::of(candidate, name, mix).unwrap_or(Domain::Label(""))))
            });
            let domains = DomainCounts::new(own.clone(), nodes, values);
            spread.push(domains);
        }
        (!affinities.is_empty() || !spread.is_empty()).then_some(Self { affinities, spread })
    }

    /// Counts one more replica of a service on a candidate.
    pub(super) fn add_replica(&mut self, index: usize, service: &ServiceKey) {
        self.counts_of(service).for_each(|domains| domains.add(index, 1));
    }

    /// Counts one replica less of a service on a candidate.
    pub(super) fn remove_replica(&mut self, index: usize, service: &ServiceKey) {
        self.counts_of(service).for_each(|domains| domains.remove_one(index));
    }

    fn counts_of<'a>(&'a mut self, service: &'a ServiceKey) -> impl Iterator<Item = &'a mut DomainCounts> {
        let near = self.affinities.iter_mut().map(|preference| &mut preference.domains);
        near.chain(&mut self.spread).filter(move |domains| domains.service == *service)
    }

    /// The penalty of a candidate.
    pub(super) fn penalty(&self, index: usize) -> Penalty {
        let unmet = self.affinities.iter().map(|preference| preference.unmet(index)).sum();
        let counts = self.spread.iter().map(|domains| u64::from(domains.at(index).min((1 << 20) - 1)));
        Penalty { unmet, crowd: counts.fold(0, |crowd, count| (crowd << 20) + count) }
    }
}

impl SoftAffinity {
    /// The penalty that this rule adds on a candidate.
    fn unmet(&self, index: usize) -> u64 {
        let near = self.domains.at(index);
        // The first replica of a service with an affinity to itself may go anywhere.
        let is_first = self.is_own && self.domains.all == 0;
        if self.anti {
            self.weight * u64::from(near.min(1_000))
        } else if near > 0 || is_first {
            0
        } else {
            self.weight
        }
    }
}

impl DomainCounts {
    /// Counts the replicas of a service. `values` identifies each candidate's domain; with none, it is its own domain.
    fn new<V: Ord>(service: ServiceKey, nodes: &[Candidate<'_>], values: impl Iterator<Item = Option<V>>) -> Self {
        let mut first = BTreeMap::new();
        let place =
            |(index, value): (usize, Option<V>)| value.map_or(index, |value| *first.entry(value).or_insert(index));
        let mut domains =
            Self { of: values.enumerate().map(place).collect(), counts: vec![0; nodes.len()], service, all: 0 };
        for (index, candidate) in nodes.iter().enumerate() {
            domains.add(index, candidate.replicas_of(&domains.service));
        }
        domains
    }

    fn add(&mut self, index: usize, more: u32) {
        self.all += more;
        if let Some(count) = self.count(index) {
            *count += more;
        }
    }

    fn remove_one(&mut self, index: usize) {
        self.all = self.all.saturating_sub(1);
        if let Some(count) = self.count(index) {
            *count = count.saturating_sub(1);
        }
    }

    fn count(&mut self, index: usize) -> Option<&mut u32> {
        self.counts.get_mut(*self.of.get(index)?)
    }

    /// The number of replicas in a candidate's domain.
    fn at(&self, index: usize) -> u32 {
        self.of.get(index).and_then(|place| self.counts.get(*place)).copied().unwrap_or(0)
    }
}
