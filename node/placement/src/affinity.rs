//! Checks the rules that depend on other replicas: `max_replicas_per_node`, affinities, anti-affinities and `max_skew`.
//! Each plan counts the replicas again, and updates the counts as it assigns more.
//!
//! The *domain* of a rule is the set of nodes that share a value of its label, or a single node if it has no label.

mod preference;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{PlacementRules, ServiceKey, Slot};
use preference::Preferences;

use super::filter::{Candidate, Misfit};
use super::mix::WorkloadMix;

/// A service with a required anti-affinity, and the label that defines the rule's domains.
type AntiAffinityRule = (ServiceKey, Option<String>);

/// For each service, the required anti-affinities of other services against it. Such a rule binds both sides, whichever
/// is placed first, although only one side states it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AntiAffinities(BTreeMap<ServiceKey, Vec<AntiAffinityRule>>);

impl AntiAffinities {
    pub(super) const NONE: Self = Self(BTreeMap::new());

    /// Collects the anti-affinities of these services.
    pub fn of<'a>(services: impl Iterator<Item = (&'a ServiceKey, &'a PlacementRules)>) -> Self {
        let mut avoided = BTreeMap::<_, Vec<AntiAffinityRule>>::new();
        for (own, placing) in services {
            for (service, label) in hard_anti_affinities(own, placing).filter(|(service, _)| service != own) {
                avoided.entry(service).or_default().push((own.clone(), label.cloned()));
            }
        }
        Self(avoided)
    }

    /// The rules of other services against this one.
    pub fn against(&self, service: &ServiceKey) -> &[AntiAffinityRule] {
        self.0.get(service).map(Vec::as_slice).unwrap_or_default()
    }
}

/// The targets of a service's required anti-affinities, each with its label.
fn hard_anti_affinities<'a>(
    own: &ServiceKey,
    placing: &'a PlacementRules,
) -> impl Iterator<Item = (ServiceKey, Option<&'a String>)> {
    let hard = placing.affinities.iter().filter(|affinity| affinity.anti && affinity.weight.is_none());
    hard.map(|affinity| (affinity.target(&own.stack), affinity.label.as_ref()))
}

/// True if a service has a required anti-affinity to another. Whatever its label, the two cannot share a node.
pub fn must_avoid(own: &ServiceKey, placing: &PlacementRules, other: &ServiceKey) -> bool {
    hard_anti_affinities(own, placing).any(|(service, _)| service == *other)
}

/// True if a service has a required affinity to `other`.
pub(super) fn requires_near(own: &ServiceKey, placing: &PlacementRules, other: &ServiceKey) -> bool {
    let mut hard = placing.affinities.iter().filter(|affinity| !affinity.anti && affinity.weight.is_none());
    hard.any(|affinity| affinity.target(&own.stack) == *other)
}

/// True if a service has any required affinity.
pub fn must_be_near(placing: &PlacementRules) -> bool {
    placing.affinities.iter().any(|affinity| !affinity.anti && affinity.weight.is_none())
}

/// True if a replica is placed after the other replicas of its priority.
///
/// A replica with a required affinity waits for its targets. With a required anti-affinity, the service's first replica
/// is placed early and the rest late, since they can share its node. Otherwise one of the two services could take every
/// node and starve the other.
pub(super) fn chooses_late(own: &ServiceKey, slot: Slot, placing: &PlacementRules) -> bool {
    let is_first = matches!(slot, Slot::Number(1) | Slot::Run(_, 1));
    must_be_near(placing) || (!is_first && hard_anti_affinities(own, placing).any(|(service, _)| service != *own))
}

/// The number of replicas of a service at each value of a label.
#[derive(Clone, Debug)]
struct LabelCounts {
    service: ServiceKey,
    label: String,
    values: BTreeMap<String, u32>,
}

/// The replica counts that the rules of one specification need.
#[derive(Clone, Debug)]
pub(super) struct AffinityState<'a> {
    placing: &'a PlacementRules,
    own: ServiceKey,
    /// The anti-affinities of other services against this one.
    avoided_by: &'a [AntiAffinityRule],
    counts: Vec<LabelCounts>,
    /// The total number of replicas of each service that an affinity names.
    totals: BTreeMap<ServiceKey, u32>,
    /// For each label of a `max_skew` rule: its values on the eligible nodes.
    values: BTreeMap<String, BTreeSet<String>>,
    /// The soft rules, if the specification has any.
    preferences: Option<Preferences>,
}

/// How badly a node meets a replica's preferences. Smaller is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Penalty {
    /// The weights of the unmet preferred affinities.
    pub(super) unmet: u64,
    /// The number of replicas of the service at the node's values of the spread labels.
    pub(super) crowd: u64,
}

/// True if a specification has rules that depend on other replicas.
pub(super) fn has_rules(placing: &PlacementRules) -> bool {
    placing.max_per_node.is_some()
        || !placing.spread.is_empty()
        || !placing.affinities.is_empty()
        || !placing.skews.is_empty()
}

/// True if a rule that depends on other replicas can keep a replica off a node.
pub fn has_hard_rules(placing: &PlacementRules) -> bool {
    placing.max_per_node.is_some()
        || !placing.skews.is_empty()
        || placing.affinities.iter().any(|affinity| affinity.weight.is_none())
}

fn label<'a>(candidate: &'a Candidate<'_>, label: &str) -> Option<&'a str> {
    candidate.header.labels.get(label).map(String::as_str)
}

impl<'a> AffinityState<'a> {
    /// Counts the replicas on all candidates. `suits` tells by index whether a candidate is eligible.
    pub(super) fn new(
        placing: &'a PlacementRules,
        own: &ServiceKey,
        avoided_by: &'a [AntiAffinityRule],
        nodes: &[Candidate<'_>],
        mix: &WorkloadMix,
        suits: impl Fn(usize) -> bool,
    ) -> Self {
        let hard = placing.affinities.iter().filter(|affinity| affinity.weight.is_none());
        let near = hard.filter_map(|a| Some((a.target(&own.stack), a.label.clone()?)));
        let near = near.chain(avoided_by.iter().filter_map(|(service, label)| Some((service.clone(), label.clone()?))));
        let even = placing.skews.iter().map(|skew| (own.clone(), skew.label.clone()));
        let mut wanted: Vec<(ServiceKey, String)> = near.chain(even).collect();
        wanted.sort();
        wanted.dedup();
        let count = |(service, name): (ServiceKey, String)| {
            let mut values = BTreeMap::new();
            for candidate in nodes {
                let here = candidate.replicas_of(&service);
                if here > 0 {
                    *values.entry(label(candidate, &name).unwrap_or_default().to_string()).or_default() += here;
                }
            }
            LabelCounts { service, label: name, values }
        };
        let total = |service: ServiceKey| {
            let all = nodes.iter().map(|candidate| candidate.replicas_of(&service)).sum();
            (service, all)
        };
        let totals = placing.affinities.iter().map(|a| total(a.target(&own.stack)));
        let values = placing.skews.iter().map(|skew| {
            let of = nodes.iter().enumerate().filter(|(index, _)| suits(*index));
            let of = of.filter_map(|(_, c)| label(c, &skew.label));
            (skew.label.clone(), of.map(ToString::to_string).collect_set())
        });
        Self {
            placing,
            own: own.clone(),
            avoided_by,
            totals: totals.collect_map(),
            values: values.collect_map(),
            counts: wanted.into_iter().map(count).collect(),
            preferences: Preferences::new(placing, own, nodes, mix),
        }
    }

    /// Counts one more replica of a service on a candidate.
    pub(super) fn add_replica(&mut self, index: usize, candidate: &Candidate<'_>, service: &ServiceKey) {
        if let Some(preferences) = &mut self.preferences {
            preferences.add_replica(index, service);
        }
        for count in self.counts.iter_mut().filter(|count| count.service == *service) {
            let value = label(candidate, &count.label).unwrap_or_default().to_string();
            *count.values.entry(value).or_default() += 1;
        }
        if let Some(total) = self.totals.get_mut(service) {
            *total += 1;
        }
    }

    /// Counts one replica less of a service on a candidate.
    pub(super) fn remove_replica(&mut self, index: usize, candidate: &Candidate<'_>, service: &ServiceKey) {
        if let Some(preferences) = &mut self.preferences {
            preferences.remove_replica(index, service);
        }
        for count in self.counts.iter_mut().filter(|count| count.service == *service) {
            let value = label(candidate, &count.label).unwrap_or_default();
            if let Some(count) = count.values.get_mut(value) {
                *count = count.saturating_sub(1);
            }
        }
        if let Some(total) = self.totals.get_mut(service) {
            *total = total.saturating_sub(1);
        }
    }

    fn at(&self, service: &ServiceKey, name: &str, value: &str) -> u32 {
        let count = self.counts.iter().find(|count| count.service == *service && count.label == name);
        count.and_then(|count| count.values.get(value)).copied().unwrap_or(0)
    }

    /// The number of replicas of a service in a candidate's domain. A node without the label is its own domain.
    fn count_in_domain(
        &self,
        service: &ServiceKey,
        name: Option<&String>,
        candidate: &Candidate<'_>,
        here: &impl Fn(&ServiceKey) -> u32,
        ended: &impl Fn(&ServiceKey) -> u32,
    ) -> u32 {
        let value = name.and_then(|name| Some((name, label(candidate, name)?)));
        let there = value.map_or_else(|| here(service), |(name, value)| self.at(service, name, value));
        there.saturating_sub(ended(service))
    }

    /// The misfit for a violated anti-affinity. The variant shows whether other nodes of the domain run the service.
    fn anti_affinity_misfit(
        &self,
        service: &ServiceKey,
        name: Option<&String>,
        candidate: &Candidate<'_>,
        here: &impl Fn(&ServiceKey) -> u32,
    ) -> Misfit {
        let place = name.and_then(|name| Some((name, label(candidate, name)?)));
        match place.filter(|(name, value)| self.at(service, name, value) > here(service)) {
            Some((label, value)) => {
                let label = label.clone();
                let value = value.to_string();
                Misfit::AntiAffinityInDomain { service: service.clone(), label, value }
            }
            None => Misfit::AntiAffinity(service.clone()),
        }
    }

    /// Checks the hard rules on a candidate, and returns its penalty. For each service, `here` returns the number of
    /// replicas on the candidate, and `ended` how many of them are assumed to stop.
    pub(super) fn check(
        &self,
        index: usize,
        candidate: &Candidate<'_>,
        here: impl Fn(&ServiceKey) -> u32,
        ended: impl Fn(&ServiceKey) -> u32,
    ) -> Result<Penalty, Misfit> {
        if let Some(most) = self.placing.max_per_node
            && here(&self.own) >= most
        {
            return Err(Misfit::MaxPerNode(most));
        }
        for skew in &self.placing.skews {
            let value = label(candidate, &skew.label).ok_or_else(|| Misfit::NoLabel(skew.label.clone()))?;
            let values = self.values.get(&skew.label);
            let least = values.into_iter().flatten().map(|v| self.at(&self.own, &skew.label, v)).min().unwrap_or(0);
            let there = self.at(&self.own, &skew.label, value);
            if there + 1 - least.min(there) > skew.most {
                let label = skew.label.clone();
                let value = value.to_string();
                return Err(Misfit::SkewExceeded { label, value, there, least, most: skew.most });
            }
        }
        for affinity in self.placing.affinities.iter().filter(|affinity| affinity.weight.is_none()) {
            let service = affinity.target(&self.own.stack);
            let near = self.count_in_domain(&service, affinity.label.as_ref(), candidate, &here, &ended);
            // The first replica of a service with an affinity to itself may go anywhere.
            let is_first = service == self.own && self.totals.get(&self.own) == Some(&0);
            if affinity.anti && near > 0 {
                return Err(self.anti_affinity_misfit(&service, affinity.label.as_ref(), candidate, &here));
            }
            if !affinity.anti && near == 0 && !is_first {
                return Err(Misfit::AffinityUnmet(service));
            }
        }
        let is_near = |(service, name): &&AntiAffinityRule| {
            self.count_in_domain(service, name.as_ref(), candidate, &here, &ended) > 0
        };
        if let Some((service, name)) = self.avoided_by.iter().find(is_near) {
            return Err(self.anti_affinity_misfit(service, name.as_ref(), candidate, &here));
        }
        Ok(self.penalty(index))
    }

    /// True if the specification has soft rules. They move nodes with a higher penalty down the ladder.
    pub(super) const fn has_preferences(&self) -> bool {
        self.preferences.is_some()
    }

    /// The penalty of a candidate, without a check of the hard rules.
    pub(super) fn penalty(&self, index: usize) -> Penalty {
        self.preferences.as_ref().map_or_else(Penalty::default, |preferences| preferences.penalty(index))
    }
}

/// The most labels over which one service can spread.
const MAX_SPREAD: usize = 3;
