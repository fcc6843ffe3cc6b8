//! Rules about who else is there: replicas for each node, near and far, evenly over a label. They depend on what runs
//! elsewhere, hence are counted anew for each plan and kept up with what the plan gives away.

mod wish;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{Placing, ServiceKey, Slot};

use super::filter::{Candidate, Misfit};
use wish::Wishes;

/// A service that must keep away from another, and the label whose values are the places; without one these are the nodes.
type Avoider = (ServiceKey, Option<String>);

/// Who must keep away from each service. Such a rule binds both sides, whichever of them is placed first, and the other one does
/// not state it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Avoided(BTreeMap<ServiceKey, Vec<Avoider>>);

impl Avoided {
    pub(super) const NONE: Self = Self(BTreeMap::new());

    /// By the rules of these services.
    pub fn of<'a>(services: impl Iterator<Item = (&'a ServiceKey, &'a Placing)>) -> Self {
        let mut avoided = BTreeMap::<_, Vec<Avoider>>::new();
        for (own, placing) in services {
            for (service, label) in shunned(own, placing).filter(|(service, _)| service != own) {
                avoided.entry(service).or_default().push((own.clone(), label.cloned()));
            }
        }
        Self(avoided)
    }

    /// Who must keep away from a service.
    pub(crate) fn by(&self, service: &ServiceKey) -> &[Avoider] {
        self.0.get(service).map(Vec::as_slice).unwrap_or_default()
    }
}

/// The services from which one must keep away, and by which label.
fn shunned<'a>(own: &ServiceKey, placing: &'a Placing) -> impl Iterator<Item = (ServiceKey, Option<&'a String>)> {
    let hard = placing.affinities.iter().filter(|affinity| affinity.anti && affinity.weight.is_none());
    hard.map(|affinity| (affinity.meant(&own.stack), affinity.label.as_ref()))
}

/// True if a service must keep away from another, whatever the label: on one node they are at one place.
pub(crate) fn shuns(own: &ServiceKey, placing: &Placing, other: &ServiceKey) -> bool {
    shunned(own, placing).any(|(service, _)| service == *other)
}

/// True if a service must be near another.
pub(super) fn seeks(own: &ServiceKey, placing: &Placing, other: &ServiceKey) -> bool {
    let mut hard = placing.affinities.iter().filter(|affinity| !affinity.anti && affinity.weight.is_none());
    hard.any(|affinity| affinity.meant(&own.stack) == *other)
}

/// True if a service must be near another one.
pub(crate) fn must_be_near(placing: &Placing) -> bool {
    placing.affinities.iter().any(|affinity| !affinity.anti && affinity.weight.is_none())
}

/// True if a replica chooses behind others for the sake of their rules and its own: where it must be near to some, these come
/// first. Of a service that must keep away from another the first replica chooses before that one and the rest after it, since
/// they can join the first: else whichever is first takes every node, and the other waits for good.
pub(super) fn follows(own: &ServiceKey, slot: Slot, placing: &Placing) -> bool {
    let is_first = matches!(slot, Slot::Number(1) | Slot::Run(_, 1));
    must_be_near(placing) || (!is_first && shunned(own, placing).any(|(service, _)| service != *own))
}

/// How many replicas of a service are on nodes with each value of a label.
#[derive(Clone, Debug)]
struct Count {
    service: ServiceKey,
    label: String,
    values: BTreeMap<String, u32>,
}

/// What a specification's rules need to know of the rest of the flock.
#[derive(Clone, Debug)]
pub(super) struct Company<'a> {
    placing: &'a Placing,
    own: ServiceKey,
    /// Who must keep away from it.
    avoiders: &'a [Avoider],
    counts: Vec<Count>,
    /// How many of each service that an affinity names there are at all.
    totals: BTreeMap<ServiceKey, u32>,
    /// Of each label with a limit of unevenness: the values that nodes have which could run it.
    values: BTreeMap<String, BTreeSet<String>>,
    /// What need not be so, if it says anything of that.
    wishes: Option<Wishes>,
}

/// How welcome a replica is on a node; smaller is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Welcome {
    /// The weights of the wishes that are not met.
    pub(super) unmet: u64,
    /// How many of the service are at the same values of the labels over which it spreads.
    pub(super) crowd: u64,
}

/// True if a specification has rules about others.
pub(super) fn has_rules(placing: &Placing) -> bool {
    placing.max_per_node.is_some()
        || !placing.spread.is_empty()
        || !placing.affinities.is_empty()
        || !placing.skews.is_empty()
}

/// True if some of these rules can keep a replica off a node.
pub(crate) fn has_hard_rules(placing: &Placing) -> bool {
    placing.max_per_node.is_some()
        || !placing.skews.is_empty()
        || placing.affinities.iter().any(|affinity| affinity.weight.is_none())
}

fn label<'a>(candidate: &'a Candidate<'_>, label: &str) -> Option<&'a str> {
    candidate.header.labels.get(label).map(String::as_str)
}

impl<'a> Company<'a> {
    /// Counts. `suits` says of each candidate by its index whether the replica could be there but for these rules.
    pub(super) fn new(
        placing: &'a Placing,
        (own, avoiders): (&ServiceKey, &'a [Avoider]),
        nodes: &[Candidate<'_>],
        suits: impl Fn(usize) -> bool,
    ) -> Self {
        let hard = placing.affinities.iter().filter(|affinity| affinity.weight.is_none());
        let near = hard.filter_map(|a| Some((a.meant(&own.stack), a.label.clone()?)));
        let near = near.chain(avoiders.iter().filter_map(|(service, label)| Some((service.clone(), label.clone()?))));
        let even = placing.skews.iter().map(|skew| (own.clone(), skew.label.clone()));
        let mut wanted: Vec<(ServiceKey, String)> = near.chain(even).collect();
        wanted.sort();
        wanted.dedup();
        let count = |(service, name): (ServiceKey, String)| {
            let mut values = BTreeMap::new();
            for candidate in nodes {
                let here = candidate.has_of(&service);
                if here > 0 {
                    *values.entry(label(candidate, &name).unwrap_or_default().to_string()).or_default() += here;
                }
            }
            Count { service, label: name, values }
        };
        let total = |service: ServiceKey| {
            let all = nodes.iter().map(|candidate| candidate.has_of(&service)).sum();
            (service, all)
        };
        let totals = placing.affinities.iter().map(|a| total(a.meant(&own.stack)));
        let values = placing.skews.iter().map(|skew| {
            let of = nodes.iter().enumerate().filter(|(index, _)| suits(*index));
            let of = of.filter_map(|(_, c)| label(c, &skew.label));
            (skew.label.clone(), of.map(ToString::to_string).collect())
        });
        Self {
            placing,
            own: own.clone(),
            avoiders,
            totals: totals.collect(),
            values: values.collect(),
            counts: wanted.into_iter().map(count).collect(),
            wishes: Wishes::new(placing, own, nodes),
        }
    }

    /// A replica of this service goes to this candidate.
    pub(super) fn take(&mut self, (index, candidate): (usize, &Candidate<'_>), service: &ServiceKey) {
        self.wishes.iter_mut().for_each(|wishes| wishes.take(index, service));
        for count in self.counts.iter_mut().filter(|count| count.service == *service) {
            let value = label(candidate, &count.label).unwrap_or_default().to_string();
            *count.values.entry(value).or_default() += 1;
        }
        if let Some(total) = self.totals.get_mut(service) {
            *total += 1;
        }
    }

    /// One that ran on this candidate leaves it.
    pub(super) fn leave(&mut self, (index, candidate): (usize, &Candidate<'_>), service: &ServiceKey) {
        self.wishes.iter_mut().for_each(|wishes| wishes.leave(index, service));
        for count in self.counts.iter_mut().filter(|count| count.service == *service) {
            let value = label(candidate, &count.label).unwrap_or_default();
            count.values.get_mut(value).into_iter().for_each(|count| *count = count.saturating_sub(1));
        }
        self.totals.get_mut(service).into_iter().for_each(|total| *total = total.saturating_sub(1));
    }

    fn at(&self, service: &ServiceKey, name: &str, value: &str) -> u32 {
        let count = self.counts.iter().find(|count| count.service == *service && count.label == name);
        count.and_then(|count| count.values.get(value)).copied().unwrap_or(0)
    }

    /// How many of a service are at one place with a candidate. A node without the label shares its value with nobody.
    fn near(
        &self,
        (service, name): (&ServiceKey, Option<&String>),
        candidate: &Candidate<'_>,
        (here, ended): (&impl Fn(&ServiceKey) -> u32, &impl Fn(&ServiceKey) -> u32),
    ) -> u32 {
        let value = name.and_then(|name| Some((name, label(candidate, name)?)));
        let there = value.map_or_else(|| here(service), |(name, value)| self.at(service, name, value));
        there.saturating_sub(ended(service))
    }

    /// Why a replica may not be on a candidate, where a service is too near.
    fn too_near(
        &self,
        (service, name): (&ServiceKey, Option<&String>),
        candidate: &Candidate<'_>,
        here: &impl Fn(&ServiceKey) -> u32,
    ) -> Misfit {
        let place = name.and_then(|name| Some((name, label(candidate, name)?)));
        match place.filter(|(name, value)| self.at(service, name, value) > here(service)) {
            Some((label, value)) => {
                let (label, value) = (label.clone(), value.to_string());
                Misfit::TooNearAround { service: service.clone(), label, value }
            }
            None => Misfit::TooNear(service.clone()),
        }
    }

    /// How welcome a replica is on a candidate, which has `here` of each service, once so many of each other have `ended` there;
    /// or why it may not be there.
    pub(super) fn welcome(
        &self,
        (index, candidate): (usize, &Candidate<'_>),
        here: impl Fn(&ServiceKey) -> u32,
        ended: impl Fn(&ServiceKey) -> u32,
    ) -> Result<Welcome, Misfit> {
        if let Some(most) = self.placing.max_per_node
            && here(&self.own) >= most
        {
            return Err(Misfit::NodeHasEnough(most));
        }
        for skew in &self.placing.skews {
            let value = label(candidate, &skew.label).ok_or_else(|| Misfit::NoLabel(skew.label.clone()))?;
            let values = self.values.get(&skew.label);
            let least = values.into_iter().flatten().map(|v| self.at(&self.own, &skew.label, v)).min().unwrap_or(0);
            let there = self.at(&self.own, &skew.label, value);
            if there + 1 - least.min(there) > skew.most {
                let (label, value) = (skew.label.clone(), value.to_string());
                return Err(Misfit::TooUneven { label, value, there, least, most: skew.most });
            }
        }
        for affinity in self.placing.affinities.iter().filter(|affinity| affinity.weight.is_none()) {
            let service = affinity.meant(&self.own.stack);
            let near = self.near((&service, affinity.label.as_ref()), candidate, (&here, &ended));
            // The first replica of a service that wants to be near its own kind has nobody to be near to.
            let is_first = service == self.own && self.totals.get(&self.own) == Some(&0);
            if affinity.anti && near > 0 {
                return Err(self.too_near((&service, affinity.label.as_ref()), candidate, &here));
            }
            if !affinity.anti && near == 0 && !is_first {
                return Err(Misfit::TooFar(service));
            }
        }
        let is_near = |(service, name): &&Avoider| self.near((service, name.as_ref()), candidate, (&here, &ended)) > 0;
        if let Some((service, name)) = self.avoiders.iter().find(is_near) {
            return Err(self.too_near((service, name.as_ref()), candidate, &here));
        }
        Ok(self.wished(index))
    }

    /// True if some of it need not be so: the less welcome a replica is on a node, the later it goes there.
    pub(super) const fn has_wishes(&self) -> bool {
        self.wishes.is_some()
    }

    /// How welcome a replica is on a candidate, if it may be there.
    pub(super) fn wished(&self, index: usize) -> Welcome {
        self.wishes.as_ref().map_or_else(Welcome::default, |wishes| wishes.welcome(index))
    }
}

/// Labels over which one service can spread.
pub const MAX_SPREAD: usize = 3;
