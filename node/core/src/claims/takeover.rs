//! What to claim, and what to give up: the decisions of this node, taken replica by replica.
//!
//! A replica is looked at when something about it changed, and again when its wait on the ladder is over. Only own claims
//! are ever written here; what others should do is theirs to decide, by the same rules.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, NodeHeader, NodeOrders, Phase, Prefer, RefusalReason, ReplicaKey, Resources, ServiceSpec,
    Slot, TaintEffect, UpdateOrder,
};
use dunlin_gossip::time::{Duration, Instant, Wall};

use crate::allocation::{Claimed, Own, choose_ports, learn};
use crate::claims::rules::{self, ClaimView};
use crate::contract::{ClaimEvent, Outputs};
use crate::engine::Node;
use crate::jobs;
use crate::placement::{self, Candidate, Ground, Misfit, Mix, Room, Scene, Waiting, device};
use crate::poison;
use crate::view::{InForce, Refusing, held, offered};

/// Changed replicas that one call looks at.
const DIRTY_SLICE: usize = 1_024;
/// Pairs of replica and node that one plan weighs; tens of milliseconds.
const PLAN_PAIRS: usize = 4_000_000;
/// Replicas that one plan is about at least, however many nodes there are.
const PLAN_LEAST: usize = 256;
/// A replica whose claim could not be admitted is looked at again after this.
const RETRY: Duration = Duration::from_secs(1);

/// What to do with an own allocation.
pub(crate) enum Judgement {
    Keep,
    Stop(String),
    /// Give it up, since this node holds a better claim on the replica.
    Yield(NodeId),
    /// Give it up and claim the new revision here; it starts once the old one has ended.
    Replace(InForce),
}

impl Node {
    /// True if this node may take over replicas now. It leaves them to others while nothing can start here, and while
    /// it copies what there is, be that late: who found nobody at first does so once somebody comes.
    pub(crate) fn may_claim(&self, now: Instant) -> bool {
        let can_start = !self.failed && self.leaving.is_none() && self.owned.strays.is_empty();
        can_start && self.start.may_claim(now) && self.gossip.is_synced()
    }

    /// Looks at replicas about which something changed.
    pub(crate) fn examine_dirty(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if !self.start.is_adopted() {
            return;
        }
        self.schedule.turns.look_anew();
        let mut dirty = self.schedule.take_dirty(DIRTY_SLICE);
        dirty.extend(self.schedule.stand_ins.take_affected(&dirty));
        for replica in dirty {
            out.cost += 1;
            for id in self.own_of(&replica) {
                self.resume_unknown(id, now);
                self.judge(id, now, wall, out);
            }
            let force = self.due_force(&replica, now);
            if force.is_some_and(|force| self.lacks_owner(&replica, &force, now)) {
                self.schedule.unclaimed(&replica, now);
            } else {
                self.schedule.taken(&replica, now);
            }
        }
        for replica in self.schedule.turns.take_opened() {
            self.schedule.mark(replica);
        }
    }

    fn judge(&mut self, id: AllocId, now: Instant, wall: Wall, out: &mut Outputs) {
        if let Some(peer) = self.owned.map.get(&id).and_then(|own| self.owned.lost_peer(own)) {
            return self.stop(id, &alloc::format!("its peer {peer} has ended on this node"), now, out);
        }
        match self.judgement(id, now, out) {
            Judgement::Keep => {}
            Judgement::Stop(why) => self.stop(id, &why, now, out),
            Judgement::Yield(winner) => self.yield_claim(id, winner, now, out),
            Judgement::Replace(_) if self.owned.outlasts_strays(id) => {}
            Judgement::Replace(force) => {
                let replica = self.owned.map.get(&id).map(|own| own.record.replica.clone());
                let replaced = replica.is_some_and(|replica| {
                    self.owned.strays.is_empty()
                        && self.is_welcome_still(id, &replica, &force)
                        && self.claim(&replica, &force, &[id], now, wall).is_some()
                });
                let why =
                    if replaced { "makes way for the new revision" } else { "the new revision cannot start here" };
                self.stop(id, why, now, out);
            }
        }
    }

    fn judgement(&mut self, id: AllocId, now: Instant, out: &mut Outputs) -> Judgement {
        let Some(own) = self.owned.map.get(&id) else { return Judgement::Keep };
        let (record, replica) = (&own.record, &own.record.replica);
        let ended = matches!(record.phase, Phase::Exited | Phase::Failed);
        if record.phase == Phase::Stopping {
            return Judgement::Keep;
        }
        if let Some(leaving) = &self.leaving {
            return Judgement::Stop(leaving.reason().to_string());
        }
        let Some(force) = self.view.wanted(replica).cloned() else { return self.judge_unwanted(id) };
        self.config.at_hand.take(force.record);
        poison::taste(&force.service, "act");
        if let Some(judgement) = self.judge_job(record, &force) {
            return judgement;
        }
        if ended && (record.revision == force.revision || self.view.awaited(&replica.service).is_some()) {
            return Judgement::Keep;
        }
        if let Some(misfit) = self.cannot_stay(replica, judged_by(own, &force)) {
            return Judgement::Stop(misfit.to_string());
        }
        let is_drained = self.view.is_drained(self.me);
        if is_drained && let Judgement::Stop(why) = self.leave_judgement(record, &force) {
            return Judgement::Stop(why);
        }
        // A disk that is a little older than what peers know can bring two claims of our own.
        let standing = |(node, other, alloc): &(NodeId, AllocId, &Allocation)| {
            (*node, *other) != (self.me, id) && alloc.phase.is_live() && self.view.counts(*node, replica, &force)
        };
        let others = self.view.of_replica(replica).filter(standing);
        let live = planted(Bug::LiveHealthDecides);
        let once = |alloc: &Allocation| if live { alloc.ready } else { alloc.ready_once };
        let mine = ClaimView { epoch: record.epoch, node: self.me, ready_once: once(record) };
        let prefer = jobs::preferred(&force.service);
        let mut elsewhere = None;
        for (node, other_id, other) in others {
            let theirs = ClaimView { epoch: other.epoch, node, ready_once: once(other) };
            // Of two old revisions none is better: while their rollout waits, one of them runs.
            let both_old = other.revision != force.revision && record.revision != force.revision;
            let is_same = other.revision == record.revision || both_old;
            // Who is drained goes, and not who has it instead: `leave_judgement` says when.
            let is_rival = is_same && (self.view.is_drained(node) == is_drained || planted(Bug::DrainedStays));
            let yields = || rules::yields((&mine, record.phase), (&theirs, other.phase), prefer);
            if is_rival && !own.is_to_relieve(node, other_id, now) && yields() {
                return Judgement::Yield(node);
            }
            if other.revision == force.revision && record.revision != force.revision {
                elsewhere = Some(other.ready || elsewhere == Some(true));
            }
        }
        if record.revision == force.revision || elsewhere == Some(true) || is_drained {
            return match elsewhere {
                Some(true) => Judgement::Stop("the new revision is ready elsewhere".to_string()),
                Some(false) | None => Judgement::Keep,
            };
        }
        let starts_first = self.starts_beside(id, replica, &force.service.spec, elsewhere.is_some());
        if !ended && (starts_first || !self.may_make_way(id, &force, elsewhere.is_some(), now, out)) {
            return Judgement::Keep;
        }
        match elsewhere {
            Some(_) => Judgement::Stop("the new revision is claimed elsewhere".to_string()),
            None => Judgement::Replace(force),
        }
    }

    /// Judges an own allocation whose slot is not wanted.
    fn judge_unwanted(&mut self, id: AllocId) -> Judgement {
        let Some(record) = self.owned.map.get(&id).map(|own| &own.record) else { return Judgement::Keep };
        if self.must_stand_in(record) {
            self.schedule.stand_ins.insert(record.replica.clone());
            return Judgement::Keep;
        }
        // What is not understood here, not here as a whole, or not here yet, is no reason to stop anything.
        let is_known = self.view.understands(&record.replica.service.stack) && !self.gossip.owes_copy();
        if is_known { Judgement::Stop("no longer wanted".to_string()) } else { Judgement::Keep }
    }

    /// True if the rules of a new revision about who else is there let it begin where an own replica of the old one runs.
    fn is_welcome_still(&self, id: AllocId, replica: &ReplicaKey, force: &InForce) -> bool {
        let spec = &force.service.spec;
        let runs = self.owned.map.get(&id).is_some_and(|own| own.record.phase.is_live());
        let avoided = self.view.avoided();
        if !runs || (!placement::has_hard_rules(&spec.placing) && avoided.by(&replica.service).is_empty()) {
            return true;
        }
        let (candidates, mix) = (self.view.candidates(), Mix::default().with(avoided));
        let mut ground = Ground::new(Scene { nodes: &candidates, mix: &mix });
        let mine = candidates.iter().position(|candidate| candidate.node == self.me);
        mine.is_none_or(|mine| ground.may_begin_again(mine, &Waiting { replica, spec, refused_by: &[] }))
    }

    /// True if an own replica runs until its new revision is ready, which does not need what it holds. Where nothing new
    /// may come, the slot that is this node is updated in place: it can begin nowhere else, unless it has begun already.
    fn starts_beside(&self, id: AllocId, replica: &ReplicaKey, spec: &ServiceSpec, has_begun: bool) -> bool {
        let is_bound = matches!(replica.slot, Slot::Node(_)) && !has_begun;
        self.view.update_policy(&replica.service).order == UpdateOrder::StartFirst
            && !(is_bound && placement::ordered_off(spec, self.view.orders_of(self.me)).is_some())
            && !self.owned.is_waited_for(id)
    }

    /// A constraint that this node does not meet (any more), data that is elsewhere, or a taint that ends what runs. Room, ports
    /// and drivers never do.
    pub(crate) fn cannot_stay(&self, replica: &ReplicaKey, spec: &ServiceSpec) -> Option<Misfit> {
        let taints = &spec.placing.tolerations;
        let orders = self.view.orders_of(self.me);
        if let Some(taint) = orders.taint_against(taints, Some(TaintEffect::NoExecute)) {
            return Some(Misfit::Tainted(taint.to_string()));
        }
        let of_users = || self.view.user_data_elsewhere(&replica.service, self.me);
        if let Some(misfit) = self.view.data_elsewhere(replica, spec, self.me).or_else(of_users) {
            return Some(misfit);
        }
        let waiting = Waiting { replica, spec, refused_by: &[] };
        let header = self.view.nodes().get(&self.me).and_then(|known| known.header.as_deref());
        let free = alloc::collections::BTreeSet::new();
        let candidate = Candidate {
            node: self.me,
            header: header.unwrap_or(&self.config.header),
            room: Room::needed(spec),
            units: &[],
            soon: (Room::needed(spec), &[]),
            yields: Resources::default(),
            taken: &free,
            services: &[],
            orders: NodeOrders::none(),
            hash: 0,
            weight: 1,
        };
        placement::misfit(&waiting, &candidate)
            .filter(|misfit| matches!(misfit, Misfit::NotThisNode | Misfit::Constraint(_)))
    }

    /// Before when a replica that waits may not be claimed here, if there is such a time.
    fn not_before(
        &self,
        replica: &ReplicaKey,
        force: &InForce,
        hold: Option<Instant>,
        now: Instant,
    ) -> Option<Instant> {
        let displaced = hold.filter(|_| self.view.highest_epoch(replica).is_some());
        // Without a majority nobody could run it now: the room is for others.
        let is_silent = || force.service.spec.prefer == Prefer::Majority && !self.has_majority();
        displaced.or_else(|| (is_silent() || self.awaits_cluster_clock(replica)).then_some(now + RETRY))
    }

    /// A replica came or went: others may be waiting to be near to its like, or away from it.
    pub(crate) fn on_company(&mut self, before: Option<&Allocation>, after: Option<&Allocation>, now: Instant) {
        let is_live = |alloc: Option<&Allocation>| alloc.is_some_and(|alloc| alloc.phase.is_live());
        let service = after.or(before).map(|alloc| &alloc.replica.service);
        if is_live(before) != is_live(after)
            && self.schedule.waiting() > 0
            && service.is_some_and(|service| self.view.is_minded(service))
        {
            self.schedule.sweep_claimed(now);
        }
    }

    /// Decides on replicas whose wait may be over.
    pub(crate) fn claim_due(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        // A plan is about all that is due: nodes that cut one deploy into pieces have each seen other claims by the second
        // piece, and then each has a plan of its own.
        if !self.may_claim(now) || self.schedule.has_dirty() {
            return;
        }
        let slice = (PLAN_PAIRS / self.view.nodes().len().max(1)).max(PLAN_LEAST);
        let due = self.schedule.take_due(now, slice);
        if due.is_empty() {
            return;
        }
        self.schedule.planned(self.view.nodes().len(), now);
        let (isolated, free) = (self.isolated_until(now), self.start.free_since());
        let open = self.still_open(due, isolated, now);
        let step = rules::step(self.gossip.spread_time());
        let waiting: Vec<Waiting<'_>> = open.iter().map(waiting_of).collect();
        let (plan, preempting) = self.plan_open(&waiting, step, now, wall, out);
        self.schedule.gave(&waiting, &plan, now + step);
        // Until this node takes what the plan gave to another, or leaves what it gave to this one, on which the rest of it counts.
        let mut as_planned = true;
        for (index, ((replica, force, refused), position)) in open.into_iter().zip(plan.places).enumerate() {
            let position = self.wave_place(&replica, &force, position);
            let had_owner = || self.view.highest_epoch(&replica).is_some();
            let free_since = if isolated > free && had_owner() { isolated } else { free };
            let is_bare = plan.nowhere.binary_search(&index).is_ok();
            // Where a ladder begins anew, it does so at each node by what that one has heard: who is not first leaves room for that.
            let later = if position == Some(0) { step } else { step * 2 };
            let since = self.schedule.placed(&replica, is_bare, later, now).max(free_since);
            match position.map(|p| since + rules::wait(p, step)) {
                Some(at) if at > now => {
                    as_planned &= position != Some(0);
                    self.schedule.again(&replica, Some(at));
                }
                Some(_) => {
                    as_planned &= position == Some(0);
                    let spec = &force.service.spec;
                    let may_begin = !self.is_on_trial(&replica.service, force.revision)
                        && (as_planned || self.stays_even(&replica, spec))
                        && self.seeks_lease(&replica, spec.prefer, now);
                    if may_begin && self.claim(&replica, &force, &[], now, wall).is_some() {
                        self.schedule.settled(&replica);
                    } else {
                        as_planned = false;
                        self.schedule.again(&replica, Some(now + RETRY));
                    }
                }
                None if !is_bare => self.schedule.again(&replica, refused.ends),
                None => {
                    let making = preempting.get(&index).copied();
                    match self.turn_to_end(&replica, force.revision, making, free_since, step, now) {
                        Some(at) if at > now => self.schedule.again(&replica, Some(at)),
                        Some(_) if self.preempt(&replica, &force, &refused.by, now, wall, out) => {
                            self.schedule.settled(&replica);
                        }
                        Some(_) => self.schedule.again(&replica, Some(now + RETRY)),
                        None => self.schedule.again(&replica, refused.ends),
                    }
                }
            }
        }
    }

    /// Of what is due that which still waits for an owner, in the order of a plan, with who refuses it.
    fn still_open(
        &mut self,
        due: Vec<ReplicaKey>,
        isolated: Instant,
        now: Instant,
    ) -> Vec<(ReplicaKey, InForce, Refusing)> {
        let hold = Some(isolated).filter(|at| *at > now);
        let mut open: Vec<(ReplicaKey, InForce, Refusing)> = Vec::with_capacity(due.len());
        let mut kinds = BTreeMap::new();
        for replica in due {
            let force = self.due_force(&replica, now);
            match force.filter(|force| self.lacks_owner(&replica, force, now)) {
                None => self.schedule.taken(&replica, now),
                Some(force) => match self.not_before(&replica, &force, hold, now) {
                    Some(at) => self.schedule.again(&replica, Some(at)),
                    None => {
                        let revision = force.revision;
                        // One for all: what is found out about a specification is found again by where it lies.
                        let (force, not_starting) = kinds
                            .entry((replica.service.clone(), revision))
                            .or_insert_with(|| (force, self.view.not_starting(&replica.service, revision, now)));
                        let refused = self.view.refusing(&replica, revision, not_starting, now);
                        open.push((replica, force.clone(), refused));
                    }
                },
            }
        }
        open.sort_by_cached_key(|entry| {
            let (replica, force, _) = entry;
            let row = self.schedule.row(replica, force.service.mode.job().is_some());
            (core::cmp::Reverse(force.service.spec.priority), row, placement::order_key(&waiting_of(entry)))
        });
        open
    }

    /// True if a replica may be here by `max_skew`, and near what it must be near, as things are and not as they were planned.
    fn stays_even(&self, replica: &ReplicaKey, spec: &ServiceSpec) -> bool {
        if spec.placing.skews.is_empty() && !placement::must_be_near(&spec.placing) {
            return true;
        }
        let candidates: Vec<Candidate<'_>> = self.view.each_candidate().map(Candidate::without_learnt).collect();
        let mut ground = Ground::new(Scene::of(&candidates));
        let mine = candidates.iter().position(|candidate| candidate.node == self.me);
        mine.is_some_and(|mine| ground.fits_on(mine, &Waiting { replica, spec, refused_by: &[] }))
    }

    /// True if what runs here keeps a replica away: something that must not be beside it, or as many of its service as may be on
    /// one node. A plan does not give a node both; but it may take both that were given to others, once these did not.
    fn is_kept_off(&self, replica: &ReplicaKey, spec: &ServiceSpec, after: &[AllocId]) -> bool {
        let live = self.owned.map.iter().filter(|(id, own)| own.record.phase.is_live() && !after.contains(id));
        let mut others = live.map(|(_, own)| &own.record.replica).filter(|other| *other != replica);
        let beside = others.clone().filter(|other| other.service == replica.service).count();
        spec.placing.max_per_node.is_some_and(|most| beside >= usize::try_from(most).unwrap_or(usize::MAX))
            || others.any(|other| self.view.are_apart(&replica.service, &other.service))
    }

    /// What claims here reserve but for these, if a specification fits beside it.
    fn reserved_beside(&self, after: &[AllocId], spec: &ServiceSpec) -> Option<Room> {
        let replaced = after.iter().filter_map(|id| self.view.allocation(self.me, *id));
        let freed = replaced.fold(Room::default(), |sum, alloc| sum.plus(&held(alloc)));
        let mine = self.view.nodes().get(&self.me);
        let reserved = mine.map_or_else(Room::default, |n| n.reserved).minus(&freed);
        offered(&self.config.header).holds(&reserved.plus(&Room::needed(spec))).then_some(reserved)
    }

    /// Claims a replica, if it fits; it starts once the claim is on disk. `after` are the allocations whose room it
    /// gets. The claim.
    pub(crate) fn claim(
        &mut self,
        replica: &ReplicaKey,
        force: &InForce,
        after: &[AllocId],
        now: Instant,
        wall: Wall,
    ) -> Option<AllocId> {
        self.config.at_hand.take(force.record);
        poison::taste(&force.service, "act");
        let spec = &force.service.spec;
        if self.is_kept_off(replica, spec, after) {
            return None;
        }
        if self.reserved_beside(after, spec).is_none() {
            // Nothing waits for what is only learnt.
            self.give_back(now);
        }
        let reserved = self.reserved_beside(after, spec)?;
        let mut units = self.view.nodes().get(&self.me).map(|n| n.units().to_vec()).unwrap_or_default();
        let replaced = after.iter().filter_map(|id| self.view.allocation(self.me, *id));
        replaced.filter_map(|a| a.held.as_ref()).for_each(|held| device::give(&mut units, &held.devices));
        let devices = device::choose(&spec.placing.devices, &self.config.header.supply, &units)?;
        let others = self.owned.map.iter().filter(|(id, own)| !after.contains(id) && own.holds());
        let held = others.flat_map(|(_, own)| own.record.ports.iter().map(|p| (p.protocol, p.outer))).collect();
        let (range, avoid) = (&self.config.port_range, alloc::collections::BTreeSet::new());
        let ports: Result<_, RefusalReason> = choose_ports(spec, replica, self.me, range, &held, &avoid);
        let ports = ports.ok()?;
        // A deploy by a node whose clock was ahead still has claims that count for it.
        let asked = force.service.mode.job().map_or(Hlc(0), |job| job.since.max(job.again));
        let hlc = self.gossip.state().clock().max(Hlc::from_wall(wall)).max(asked);
        let epoch = rules::next_epoch(hlc, self.view.highest_epoch(replica));
        let epoch = self.leased_epoch(replica, spec.prefer, epoch)?;
        if !self.house(replica, spec, now, wall) {
            return None;
        }
        let left = offered(&self.config.header).minus(&reserved).base;
        let (id, record) = rules::first(self.me, replica, force, ports, devices, epoch, wall);
        let claimed = if planted(Bug::StartedBeforeDisk) { Claimed::Durable } else { Claimed::Staged };
        let mut own = Own::new(record, Some(Arc::clone(&force.service)), claimed, now);
        own.was_ready = self.was_ready_at(replica, force.revision);
        own.reserve(learn::first(&self.view, &replica.service, spec, left));
        own.after = self.waits_for(replica, spec, after);
        self.view.set_allocation(self.me, id, Some(Arc::new(own.record.clone())));
        self.on_company(None, Some(&own.record), now);
        self.owned.map.insert(id, own);
        self.stage_own(id);
        if matches!(replica.slot, Slot::Run(..)) {
            self.crons.look(&replica.service);
        }
        self.log.replica(self.me, replica, ClaimEvent::Claimed { epoch });
        Some(id)
    }

    /// What the host is or can changed.
    pub(crate) fn on_host(&mut self, header: NodeHeader, now: Instant) {
        let adopted = core::mem::take(&mut self.config.header.adopted);
        let mut header = NodeHeader { adopted, ..header };
        header.rebalancing_since = self.config.header.rebalancing_since;
        header.second_address = self.config.header.second_address;
        header.flaps = self.config.header.flaps;
        self.network.complete(&mut header);
        if header == self.config.header {
            self.config.header = header;
            return;
        }
        self.config.header = header;
        self.restate_header();
        self.drop_addresses_if_outside(now);
        self.names.node(self.me);
        self.mark_all_own();
        self.schedule.sweep(now);
    }
}

/// By whose constraints an own allocation may stay. An old revision stays where it may by its own until its turn has come: a
/// slip in a constraint of the new one must not stop all of them at once. A slot that is its node's own has no turn where the
/// new one cannot be.
fn judged_by<'a>(own: &'a Own, force: &'a InForce) -> &'a ServiceSpec {
    let is_old = own.record.revision != force.revision && !matches!(own.record.replica.slot, Slot::Node(_));
    own.spec().filter(|_| is_old).unwrap_or(&force.service.spec)
}

fn waiting_of<'a>(entry: &'a (ReplicaKey, InForce, Refusing)) -> Waiting<'a> {
    Waiting { replica: &entry.0, spec: &entry.1.service.spec, refused_by: &entry.2.by }
}

impl Own {
    /// True while its ports and room are its own.
    fn holds(&self) -> bool {
        !matches!(self.record.phase, Phase::Exited | Phase::Failed)
    }
}

#[cfg(test)]
mod tests;
