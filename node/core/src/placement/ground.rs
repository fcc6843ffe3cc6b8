//! The ledger of a plan: the candidates, what is known of each specification that came along, and what earlier replicas of the
//! plan would take.
//!
//! What depends on nodes alone is worked out once for all specifications that demand the same; what is left on a node is
//! looked up only where a replica might go, so that a decision costs one hash a node and little besides. Nodes that are full
//! cost nothing: once most are, those that still have room for a demand are laid out anew. Never: a claim.

mod best;
mod ports;
mod spot;
mod survey;

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DeviceHold, Resources, ServiceKey, Slot};

use super::company::{self, Company, Welcome};
use super::demand::Demands;
use super::device::{self, Units};
use super::field::{ByWeight, Field, Nature, Rows};
use super::filter::{Candidate, Misfit, particular_misfit};
use super::fit::{self, Fitted};
use super::home::Homes;
use super::mix::{self as mixture, Mix};
use super::rank::{Rank, rank, replica_hash};
use super::room::Room;
use super::{K, Waiting};
use ports::Taken;
use spot::Spot;

/// What placement looks at: the candidates, and what is usually asked of them.
#[derive(Clone, Copy, Debug)]
pub struct Scene<'a> {
    /// The candidates.
    pub nodes: &'a [Candidate<'a>],
    /// What the flock is asked to run.
    pub mix: &'a Mix,
}

impl<'a> Scene<'a> {
    /// Candidates of which nobody asks for devices.
    #[must_use]
    pub fn of(nodes: &'a [Candidate<'a>]) -> Self {
        Self { nodes, mix: &mixture::NONE }
    }
}

/// The candidates of one plan, and what earlier replicas of it would take.
#[derive(Debug)]
pub struct Ground<'a> {
    scene: Scene<'a>,
    k: usize,
    order: ByWeight,
    spots: Vec<Spot>,
    taken: BTreeMap<usize, Taken>,
    /// Candidates reserve something that is only learnt, and it counts.
    keeps_learnt: bool,
    /// Where data is, and where it would be.
    homes: Cow<'a, Homes>,
    fields: Vec<Field<'a>>,
    demands: Demands<'a>,
    /// The index of each candidate, once a slot was asked for that is a node.
    indices: BTreeMap<NodeId, usize>,
    /// Each specification that came along.
    kinds: Vec<Kind<'a>>,
    /// Where each of them lies in memory, for finding it again.
    known: BTreeMap<usize, usize>,
    /// Each service that came along, by number; the hash of its name in front, so that few names have to be read.
    services: BTreeMap<(u64, ServiceKey), usize>,
    /// Of each service by its number: to which candidates, in order, how many replicas were given.
    given: Vec<Vec<(u32, u32)>>,
    /// Of a service by its number, and a candidate: how many replicas left it.
    gone: BTreeMap<(usize, usize), u32>,
    /// Of each service by its number: the kinds with rules about it.
    watched: Vec<Vec<usize>>,
}

/// What is known of a specification.
#[derive(Debug)]
struct Kind<'a> {
    field: usize,
    demand: usize,
    /// The service with which it came, and its number.
    service: (&'a ServiceKey, usize),
    company: Option<Company<'a>>,
    has_ports: bool,
    has_data: bool,
}

/// A replica that is being placed, looked up once.
#[derive(Clone, Copy, Debug)]
pub struct Asking<'a> {
    pub(super) waiting: Waiting<'a>,
    hash: u64,
    kind: usize,
    service: usize,
    /// The only candidate that can be meant, where its slot is a node.
    only: Option<usize>,
    /// A candidate that suits its specification and has room for it may still not take it.
    is_special: bool,
}

impl<'a> Ground<'a> {
    /// Nothing given away yet.
    #[must_use]
    pub fn new(scene: Scene<'a>) -> Self {
        Self {
            scene,
            k: K,
            order: ByWeight::new(scene.nodes),
            spots: scene.nodes.iter().map(Spot::of).collect(),
            taken: BTreeMap::new(),
            keeps_learnt: scene.nodes.iter().any(|candidate| candidate.yields != Resources::default()),
            homes: Cow::Borrowed(&scene.mix.homes),
            fields: Vec::new(),
            demands: Demands::default(),
            indices: BTreeMap::new(),
            kinds: Vec::new(),
            known: BTreeMap::new(),
            services: BTreeMap::new(),
            given: Vec::new(),
            gone: BTreeMap::new(),
            watched: Vec::new(),
        }
    }

    /// The same with another number of nodes that compete by score: to measure what the number is worth.
    #[must_use]
    pub fn with_k(self, k: usize) -> Self {
        Self { k, ..self }
    }

    /// The index of the candidate that would own a replica; none if it fits nowhere.
    pub fn head(&mut self, waiting: &Waiting<'a>) -> Option<usize> {
        let asking = self.asks(waiting);
        self.head_of(&asking)
    }

    /// [`Ground::head`] of what was looked up before.
    pub fn head_of(&mut self, asking: &Asking<'a>) -> Option<usize> {
        self.best_k(asking).first().map(|best| best.index)
    }

    /// True if a candidate has what a replica needs now.
    pub fn fits_on(&mut self, index: usize, waiting: &Waiting<'a>) -> bool {
        let asking = self.asks(waiting);
        self.admits(&asking, index)
    }

    /// True if a candidate has what was asked for.
    #[must_use]
    pub fn has_for(&self, asking: &Asking<'a>, index: usize) -> bool {
        self.admits(asking, index)
    }

    /// Gives a replica to a candidate. The devices that it gets.
    pub fn take(&mut self, index: usize, waiting: &Waiting<'a>) -> Vec<DeviceHold> {
        let asking = self.asks(waiting);
        self.give(index, &asking)
    }

    /// [`Ground::take`] of what was looked up before.
    pub fn give(&mut self, index: usize, asking: &Asking<'a>) -> Vec<DeviceHold> {
        let Asking { waiting, kind, service, .. } = *asking;
        let (Some(spot), Some(candidate)) = (self.spots.get_mut(index), self.scene.nodes.get(index)) else {
            return Vec::new();
        };
        spot.left = spot.left.minus(&Room::needed(waiting.spec));
        let has_ports = self.kinds.get(kind).is_some_and(|kind| kind.has_ports);
        let requests = &waiting.spec.placing.devices;
        let mut holds = Vec::new();
        if has_ports || !requests.is_empty() {
            let taken = self.taken.entry(index).or_default();
            taken.give(waiting.spec, candidate);
            if !requests.is_empty() {
                let units = taken.units.get_or_insert_with(|| candidate.units.to_vec());
                holds = device::choose(requests, &candidate.header.supply, units).unwrap_or_default();
                device::take(units, &holds);
            }
        }
        if self.kinds.get(kind).is_some_and(|kind| kind.has_data) {
            self.homes.to_mut().take((waiting.replica, waiting.spec), candidate.node);
        }
        self.count(service, index, &waiting.replica.service);
        holds
    }

    /// One more replica of a service is on a candidate.
    fn count(&mut self, service: usize, index: usize, key: &ServiceKey) {
        let Some(candidate) = self.scene.nodes.get(index) else { return };
        if let Some(given) = self.given.get_mut(service) {
            let short = u32::try_from(index).unwrap_or(u32::MAX);
            match given.binary_search_by_key(&short, |(at, _)| *at) {
                Ok(at) => given.get_mut(at).into_iter().for_each(|(_, count)| *count += 1),
                Err(at) => given.insert(at, (short, 1)),
            }
        }
        for kind in self.watched.get(service).into_iter().flatten() {
            if let Some(company) = self.kinds.get_mut(*kind).and_then(|kind| kind.company.as_mut()) {
                company.take((index, candidate), key);
            }
        }
    }

    /// One replica less of a service is on a candidate; false if it was no company there, as on a drained node.
    fn discount(&mut self, service: usize, index: usize, key: &ServiceKey) -> bool {
        let Some(candidate) = self.scene.nodes.get(index) else { return false };
        if self.here(index, candidate, key, Some(service)) == 0 {
            return false;
        }
        *self.gone.entry((service, index)).or_default() += 1;
        for kind in self.watched.get(service).into_iter().flatten() {
            if let Some(company) = self.kinds.get_mut(*kind).and_then(|kind| kind.company.as_mut()) {
                company.leave((index, candidate), key);
            }
        }
        true
    }

    pub(super) fn candidate(&self, index: usize) -> Option<&'a Candidate<'a>> {
        self.scene.nodes.get(index)
    }

    /// What is left on a candidate, and of each of its devices.
    #[must_use]
    pub fn left(&self, index: usize) -> Option<(Room, &Units)> {
        let candidate = self.scene.nodes.get(index)?;
        Some((self.spots.get(index)?.left, self.units(index, candidate)))
    }

    fn units(&self, index: usize, candidate: &Candidate<'a>) -> &Units {
        self.taken.get(&index).and_then(|taken| taken.units.as_deref()).unwrap_or(candidate.units)
    }

    /// How many live replicas of a service a candidate has, what was given away included.
    fn here(&self, index: usize, candidate: &Candidate<'_>, key: &ServiceKey, service: Option<usize>) -> u32 {
        let has_tenants = self.spots.get(index).is_some_and(|spot| spot.has_tenants);
        let running = if has_tenants { candidate.has_of(key) } else { 0 };
        let gone = service.filter(|_| !self.gone.is_empty()).and_then(|service| self.gone.get(&(service, index)));
        running.saturating_add(self.given_to(index, service)).saturating_sub(gone.copied().unwrap_or(0))
    }

    /// How many replicas of a service a candidate was given.
    fn given_to(&self, index: usize, service: Option<usize>) -> u32 {
        let given = service.and_then(|service| self.given.get(service)).map(Vec::as_slice).unwrap_or_default();
        let short = u32::try_from(index).unwrap_or(u32::MAX);
        let at = given.binary_search_by_key(&short, |(at, _)| *at).ok();
        at.and_then(|at| given.get(at)).map_or(0, |(_, count)| *count)
    }

    /// The number of a service, which mostly is the one with which its specification came.
    fn service_of(&mut self, kind: usize, key: &ServiceKey) -> usize {
        match self.kinds.get(kind) {
            Some(kind) if kind.service.0 == key => kind.service.1,
            Some(_) | None => self.number(key),
        }
    }

    fn number(&mut self, key: &ServiceKey) -> usize {
        let key = hashed(key);
        if let Some(number) = self.services.get(&key) {
            return *number;
        }
        let number = self.given.len();
        self.services.insert(key, number);
        self.given.push(Vec::new());
        self.watched.push(Vec::new());
        number
    }

    /// Where to look up what is known of this specification.
    fn kind(&mut self, waiting: &Waiting<'a>) -> usize {
        let address = core::ptr::from_ref(waiting.spec).addr();
        if let Some(kind) = self.known.get(&address) {
            return *kind;
        }
        let (spec, key, at) = (waiting.spec, &waiting.replica.service, self.kinds.len());
        let nature = Nature::of(spec);
        let field = self.fields.iter().position(|field| field.nature == nature).unwrap_or_else(|| {
            self.fields.push(Field::new(spec, self.scene.nodes, &self.order));
            self.fields.len() - 1
        });
        let demand = self.demands.number(field, spec);
        let service = self.number(key);
        let has_rules = company::has_rules(&spec.placing) || !self.scene.mix.avoided.by(key).is_empty();
        let company = has_rules.then(|| self.company(waiting, field, at));
        let has_ranges = !spec.port_ranges.is_empty();
        let has_ports = has_ranges || spec.ports.iter().any(|p| p.published.is_some());
        let has_data =
            spec.constraints.iter().any(|constraint| constraint.data().is_some()) || self.homes.follows_users(key);
        self.kinds.push(Kind { field, demand, service: (key, service), company, has_ports, has_data });
        self.known.insert(address, at);
        at
    }

    /// Who else is there, for a specification with rules about that, or about which others have some.
    fn company(&mut self, waiting: &Waiting<'a>, field: usize, kind: usize) -> Company<'a> {
        let (placing, own) = (&waiting.spec.placing, &waiting.replica.service);
        let suits = |index| self.fields.get(field).is_some_and(|field| field.suits(index));
        let avoiders = self.scene.mix.avoided.by(own);
        let mut company = Company::new(placing, (own, avoiders), self.scene.nodes, suits);
        let mut about: Vec<ServiceKey> = placing.affinities.iter().map(|a| a.meant(&own.stack)).collect();
        about.extend(avoiders.iter().map(|(service, _)| service.clone()));
        about.push(own.clone());
        about.sort();
        about.dedup();
        for key in about {
            let number = self.number(&key);
            self.watched.get_mut(number).into_iter().for_each(|kinds| kinds.push(kind));
            for (index, count) in self.given.get(number).into_iter().flatten() {
                let index = *index as usize;
                let Some(candidate) = self.scene.nodes.get(index) else { continue };
                (0..*count).for_each(|_| company.take((index, candidate), &key));
            }
            for ((_, index), count) in self.gone.range((number, 0)..=(number, usize::MAX)) {
                let Some(candidate) = self.scene.nodes.get(*index) else { continue };
                (0..*count).for_each(|_| company.leave((*index, candidate), &key));
            }
        }
        company
    }

    /// A replica, ready to be looked at.
    pub fn asks(&mut self, waiting: &Waiting<'a>) -> Asking<'a> {
        let hash = replica_hash(waiting.replica);
        let kind = self.kind(waiting);
        let service = self.service_of(kind, &waiting.replica.service);
        let is_special =
            self.kinds.get(kind).is_some_and(|kind| kind.has_ports || kind.has_data || kind.company.is_some())
                || !waiting.refused_by.is_empty()
                || matches!(waiting.replica.slot, Slot::Node(_));
        let only = if let Slot::Node(node) = waiting.replica.slot { self.index_of(node) } else { None };
        Asking { waiting: *waiting, hash, kind, service, only, is_special }
    }

    fn index_of(&mut self, node: NodeId) -> Option<usize> {
        if self.indices.is_empty() {
            self.indices = self.scene.nodes.iter().enumerate().map(|(index, c)| (c.node, index)).collect();
        }
        self.indices.get(&node).copied()
    }

    fn field(&self, asking: &Asking<'_>) -> Option<&Field<'a>> {
        self.kinds.get(asking.kind).and_then(|kind| self.fields.get(kind.field))
    }

    /// The nodes that suit a replica, those that are known to lack room for it left out.
    fn rows(&self, asking: &Asking<'_>) -> Option<&Rows> {
        let (field, able) = self.kinds.get(asking.kind).and_then(|kind| self.demands.of(kind.demand))?;
        able.or_else(|| self.fields.get(field).map(|field| &field.rows))
    }

    /// Most of those that were looked at first could not take a replica: lays out anew who still has room for such.
    fn thin_out(&mut self, asking: &Asking<'_>) {
        let Some(rows) = self.rows(asking) else { return };
        let has_room = |index: usize| self.has_room(asking, index);
        // Else it is something else that speaks against them, and laying them out would have to be done again and again.
        if rows.count(has_room) * 8 > rows.len() * 7 {
            return;
        }
        let able = rows.only(has_room);
        if let Some(kind) = self.kinds.get(asking.kind) {
            self.demands.only(kind.demand, able);
        }
    }

    pub(super) fn node(&self, index: usize) -> Option<NodeId> {
        self.scene.nodes.get(index).map(|c| c.node)
    }

    fn rank(&self, asking: &Asking<'_>, index: usize) -> Option<Rank> {
        self.scene.nodes.get(index).map(|c| rank(asking.hash, c.hash, c.weight))
    }

    /// Who else is there, where a replica has wishes about that.
    fn wishing(&self, asking: &Asking<'_>) -> Option<&Company<'a>> {
        self.kinds.get(asking.kind)?.company.as_ref().filter(|company| company.has_wishes())
    }

    /// The first candidates by wishes and rank on which it fits, at most so many; and whether most that were looked at could not
    /// take it.
    fn first(&self, asking: &Asking<'_>, most: usize) -> (Vec<(Rank, usize)>, bool) {
        if matches!(asking.waiting.replica.slot, Slot::Node(_)) {
            let only = asking.only.filter(|index| self.admits(asking, *index));
            return (only.and_then(|index| Some((self.rank(asking, index)?, index))).into_iter().collect(), false);
        }
        let Some(rows) = self.rows(asking) else { return (Vec::new(), false) };
        let (node, has_all) = (|index| self.node(index), |index| self.is_able(asking, index));
        match self.wishing(asking) {
            Some(company) => {
                (rows.first_wished((asking.hash, most), |index| company.wished(index), node, has_all), false)
            }
            None => rows.first(asking.hash, most, node, has_all),
        }
    }

    /// How many candidates on which it fits stand before this one.
    pub(super) fn count_before(&self, asking: &Asking<'_>, mine: usize) -> Option<usize> {
        if matches!(asking.waiting.replica.slot, Slot::Node(_)) {
            return Some(0);
        }
        let (rank, rows) = (self.rank(asking, mine)?, self.rows(asking)?);
        let has_all = |index| self.is_able(asking, index);
        if self.wishing(asking).is_some() {
            let me = self.rung(asking, (mine, rank));
            let ranks = rows.ranks(asking.hash);
            return Some(ranks.filter(|other| self.rung(asking, *other) < me && has_all(other.0)).count());
        }
        Some(rows.count_before(asking.hash, (rank, self.node(mine)), |index| self.node(index), has_all))
    }

    /// True if the replica fits, what was given away included.
    pub(super) fn admits(&self, asking: &Asking<'_>, index: usize) -> bool {
        self.field(asking).is_some_and(|field| field.suits(index)) && self.is_able(asking, index)
    }

    /// True if a candidate that suits the specification can take it now.
    fn is_able(&self, asking: &Asking<'_>, index: usize) -> bool {
        self.has_room(asking, index) && (!asking.is_special || self.special_misfit(asking, index).is_none())
    }

    /// True if a candidate has the room and the devices.
    fn has_room(&self, asking: &Asking<'_>, index: usize) -> bool {
        self.spots.get(index).is_some_and(|spot| spot.left.holds(&Room::needed(asking.waiting.spec)))
            && self.has_devices(asking, index)
    }

    fn has_devices(&self, asking: &Asking<'_>, index: usize) -> bool {
        let requests = &asking.waiting.spec.placing.devices;
        let has_all = |c: &Candidate<'a>| device::fits(requests, &c.header.supply, self.units(index, c));
        requests.is_empty() || self.scene.nodes.get(index).is_some_and(has_all)
    }

    /// What stands against a candidate that suits the specification and has room for it.
    fn special_misfit(&self, asking: &Asking<'_>, index: usize) -> Option<Misfit> {
        let waiting = &asking.waiting;
        let candidate = self.scene.nodes.get(index)?;
        let untouched = Taken::default();
        let taken = self.taken.get(&index).unwrap_or(&untouched);
        particular_misfit(waiting, candidate)
            .or_else(|| self.homes.elsewhere((waiting.replica, waiting.spec), candidate.node))
            .or_else(|| taken.misfit(waiting.spec, candidate))
            .or_else(|| self.welcome(asking, index, candidate).err())
    }

    /// True if the rules about who else is there would let a replica begin on a candidate on which it runs.
    pub(crate) fn may_begin_again(&mut self, index: usize, waiting: &Waiting<'a>) -> bool {
        let asking = self.asks(waiting);
        self.discount(asking.service, index, &waiting.replica.service);
        self.scene.nodes.get(index).is_some_and(|candidate| self.welcome(&asking, index, candidate).is_ok())
    }

    fn welcome(&self, asking: &Asking<'_>, index: usize, candidate: &Candidate<'_>) -> Result<Welcome, Misfit> {
        self.welcome_without(asking, (index, candidate), |_| 0)
    }

    /// The same once so many of each other service have ended there.
    pub(super) fn welcome_without(
        &self,
        asking: &Asking<'_>,
        (index, candidate): (usize, &Candidate<'_>),
        ended: impl Fn(&ServiceKey) -> u32,
    ) -> Result<Welcome, Misfit> {
        let company = self.kinds.get(asking.kind).and_then(|kind| kind.company.as_ref());
        let here =
            |service: &ServiceKey| self.here(index, candidate, service, self.services.get(&hashed(service)).copied());
        company.map_or_else(|| Ok(Welcome::default()), |company| company.welcome((index, candidate), here, ended))
    }

    /// The candidate with its score, if the replica fits.
    fn fitted(&self, asking: &Asking<'_>, index: usize, rank: Rank) -> Option<Fitted> {
        let candidate = self.scene.nodes.get(index)?;
        let welcome = self.welcome(asking, index, candidate).ok()?;
        let same_service = self.here(index, candidate, &asking.waiting.replica.service, Some(asking.service));
        let spot = self.spots.get(index)?;
        let place = spot.place(candidate, || self.units(index, candidate));
        let score = fit::score(asking.waiting.spec, &place, self.scene.mix, welcome, same_service);
        Some(Fitted { index, rank, score })
    }
}

/// A service with the hash of its name in front.
fn hashed(key: &ServiceKey) -> (u64, ServiceKey) {
    (hash64(key.service.as_str().as_bytes()), key.clone())
}
