//! Lets the standby of a group take over by itself, and keeps two nodes from ever using the group at once.
//!
//! A home *arms* a group once all containers that use it run under the group's lease. The *standby* takes over once
//! that lease has expired. `docs/src/design/failover.md` has the protocol, its invariants and a timeline.
//!
//! **A home that is cut off never writes after its standby has started.**
//!
//! 1. The home writes `Armed` only once each container has a guard (`home`). It dismisses the guards only after `Off`.
//! 2. A guard pauses its container when the home's lease expires, without the agent (`guards`).
//! 3. The home's lease expires before a majority can grant the standby's ([`terms`](crate::lease::terms)).
//! 4. The standby promotes its copy only once a majority has `Taken` on disk, under that lease (`takeover`).
//! 5. The home starts or resumes a container only once its own value is chosen under its present lease
//!    ([`Failover::allows_start`]). It has to read a majority to write that value, and so it finds `Taken`.
//!
//! `invariants` asserts the writes of the record, the deadlines and the starts.

pub(crate) mod conditions;
mod departure;
mod guards;
mod home;
mod invariants;
pub(crate) mod notices;
mod takeover;
pub(crate) mod visitors;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use conditions::{Unarmed, binds, find_standby, find_successor, has_left, overlaps};
use departure::Departure;
use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::invariant::Violation;
use dunlin_gossip::model::{AllocId, Arming, Epoch, GroupId, MoveKind, MoveOrder, Succession, VolumeName};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};
use guards::Guards;
use home::Duty;
use notices::{LeavingPeers, OwnNotice};
pub use takeover::MAX_LOSS;
use takeover::{Contact, Watch};

use crate::allocation::{OwnAllocation, earliest};
use crate::contract::{CopyAtRest, CopyCommand, DesiredEvent, DriverCommand};
use crate::data::moves::Mover;
use crate::data::standby::Protector;
use crate::lease::message::Message;
use crate::lease::tenure::{Tenure, Tenures, Wish};
use crate::lease::terms::{HELD, HORIZON_AHEAD, MIN_TO_START, ms};
use crate::snapshot::{Batch, Snapshot};
use crate::view::View;

/// The pause between updates while this node is the home or the standby of a group.
const TICK: Duration = Duration::from_secs(2);
/// The standbys are chosen again this often, because they also depend on the time and on the voters.
const PLAN_PAUSE: Duration = Duration::from_secs(10);
/// An armed standby saves the age of its copy this often. After a blackout, up to this much counts as lost writes.
const AGE_PAUSE: Duration = Duration::from_secs(10);

// A blackout alone does not make a current copy seem too old for a takeover.
const _: () = assert!(ms(AGE_PAUSE) + ms(HORIZON_AHEAD) < ms(MAX_LOSS));

/// The cluster and the leases, as an update sees them.
#[derive(Clone, Copy)]
pub(crate) struct Situation<'a> {
    pub(crate) cluster: Snapshot<'a>,
    pub(crate) voters: &'a [NodeId],
    pub(crate) tenures: &'a Tenures,
    pub(crate) now: Instant,
}

/// A container that has to stop, and that starts again once it may.
#[derive(Debug)]
pub(crate) struct Fence {
    pub(crate) alloc: AllocId,
    /// True if its further writes would be lost, as when another node uses the data already. It is killed at once.
    pub(crate) is_overtaken: bool,
}

/// The work that an update leaves to the engine.
#[derive(Debug, Default)]
pub(crate) struct FailoverEffects {
    /// The groups about which this node sends requests to the voters.
    pub(crate) wishes: BTreeMap<GroupId, Wish>,
    /// The engine passes the result of this write to [`Failover::record_write`].
    pub(crate) batch: Batch,
    pub(crate) messages: Vec<(NodeId, Message)>,
    pub(crate) copy_commands: Vec<CopyCommand>,
    pub(crate) guard_commands: Vec<DriverCommand>,
    /// The allocations whose guards get a later deadline.
    pub(crate) extensions: Vec<AllocId>,
    pub(crate) fences: Vec<Fence>,
    /// The allocations to stop because the host shuts down.
    pub(crate) stops: Vec<AllocId>,
    /// The groups whose containers this home cannot keep under the lease, each with the reason. They are disarmed.
    pub(crate) unguarded: Vec<(GroupId, String)>,
    /// True if containers that have waited for a group may start now.
    pub(crate) allows_starts: bool,
    pub(crate) events: Vec<DesiredEvent>,
}

impl FailoverEffects {
    /// Reports that this home has refused a step with these groups. `dunlin problems` then shows the cause.
    fn record_violation<'a>(&mut self, groups: impl IntoIterator<Item = &'a GroupId>, violation: Violation) {
        self.unguarded.extend(groups.into_iter().map(|group| (*group, violation.to_string())));
    }
}

/// True if a guard may have killed an allocation, because its data needs a lease that this node lacks.
pub(crate) fn lacks_lease(situation: Situation<'_>, own: &OwnAllocation) -> bool {
    let Situation { cluster: Snapshot { view, .. }, voters, tenures, now } = situation;
    let mut bound = view.successions().of_node(view.me()).filter(|(_, record)| binds(view, voters, record));
    bound.any(|(id, record)| {
        overlaps(&record.members, &own.reach(view)) && !tenures.get(id).is_some_and(|tenure| tenure.is_held(now))
    })
}

/// Keeps a standby from being armed anew before it gets cuts. One that has been away lacks all writes of that time.
fn require_cut(
    protector: &Protector,
    id: GroupId,
    record: Option<&Succession>,
    standby: NodeId,
) -> Result<NodeId, Unarmed> {
    let is_armed = record.and_then(Succession::standby) == Some(standby);
    if is_armed || protector.is_feeding(id, standby) { Ok(standby) } else { Err(Unarmed::NoCurrentCopy) }
}

/// One update of one group.
struct Tick<'a> {
    situation: Situation<'a>,
    id: GroupId,
    /// The record as the disk has it.
    record: Option<&'a Succession>,
    tenure: Option<&'a Tenure>,
    /// True while an earlier write is on its way to the disk, or the node has not synced.
    must_wait: bool,
    effects: &'a mut FailoverEffects,
    due: &'a mut Option<Instant>,
    wall: Wall,
}

impl Tick<'_> {
    /// The epoch under which this node may write the record now.
    fn epoch_to_write(&self) -> Option<Epoch> {
        let known = self.record.map(|record| record.term).unwrap_or_default();
        self.tenure.filter(|_| !self.must_wait)?.epoch_to_write(known, self.situation.now)
    }

    fn is_chosen(&self) -> bool {
        self.record.zip(self.tenure).is_some_and(|(record, tenure)| tenure.is_chosen(record.term, self.situation.now))
    }

    /// Writes the next value of the record, unless that would break an invariant.
    fn write(&mut self, next: &Succession) -> Result<(), Violation> {
        invariants::check_write(self.situation.cluster.me, self.record, next, self.tenure, self.situation.now)?;
        self.effects.batch.push((RecordId::succession(self.id), Some(codec::encode(next))));
        Ok(())
    }

    fn wake_at(&mut self, at: Instant) {
        *self.due = earliest(*self.due, Some(at).filter(|at| *at > self.situation.now));
    }
}

/// The failover of the groups of which this node is the home or the standby.
#[derive(Clone, Debug)]
pub(crate) struct Failover {
    booted: Instant,
    /// The standby of each own group that asks for failover, or why it has none. None before the first update.
    standbys: Option<BTreeMap<GroupId, Result<NodeId, Unarmed>>>,
    plan_at: Instant,
    save_ages_at: Instant,
    duties: BTreeMap<GroupId, Duty>,
    guards: Guards,
    watches: BTreeMap<GroupId, Watch>,
    contact: Contact,
    /// Set once the agent is about to stop.
    departure: Option<Departure>,
    /// Set once the host shuts down.
    own_notice: Option<OwnNotice>,
    leaving_peers: LeavingPeers,
    /// The last write. The view shows it only once it is on the disk.
    writing: Option<PersistSeq>,
    due: Option<Instant>,
}

impl Failover {
    pub(crate) fn new(view: &View, now: Instant) -> Self {
        Self {
            booted: now,
            standbys: None,
            plan_at: now,
            save_ages_at: now,
            duties: BTreeMap::new(),
            guards: Guards::default(),
            watches: BTreeMap::new(),
            contact: Contact::NONE,
            departure: None,
            own_notice: None,
            leaving_peers: LeavingPeers::default(),
            writing: None,
            due: view.has_failover().then_some(now),
        }
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Makes an update due, because a lease or a voter's answer has changed.
    pub(crate) const fn wake(&mut self, now: Instant) {
        self.due = Some(now);
    }

    /// Records that a container has started or ended.
    pub(crate) fn on_run_changed(&mut self, now: Instant) {
        if self.has_duties() {
            self.wake(now);
        }
    }

    /// Records that a member, a home, an order or a record about copies has changed.
    pub(crate) fn mark_changed(&mut self, view: &View, now: Instant) {
        if self.due.is_some() || view.has_failover() {
            self.plan_at = now;
            self.wake(now);
        }
    }

    pub(crate) const fn record_write(&mut self, seq: PersistSeq) {
        self.writing = Some(seq);
    }

    /// Records that writes are on the disk. The other groups of a lost host have waited for that.
    pub(crate) fn on_durable(&mut self, seq: PersistSeq, now: Instant) {
        if self.writing.take_if(|writing| *writing <= seq).is_some() && !self.watches.is_empty() {
            self.wake(now);
        }
    }

    pub(crate) fn on_copy(&mut self, group: GroupId, copy: Option<CopyAtRest>, now: Instant) {
        if let Some(watch) = self.watches.get_mut(&group) {
            watch.on_copy(copy, now);
            self.wake(now);
        }
    }

    pub(crate) fn on_guarded(&mut self, alloc: AllocId, attempt: u32, outcome: Result<bool, String>, now: Instant) {
        self.guards.on_report(alloc, attempt, outcome);
        self.wake(now);
    }

    /// Records that a run begins. It gets a guard if its data needs one.
    pub(crate) fn on_start(&mut self, view: &View, id: AllocId, own: &OwnAllocation, now: Instant) {
        if !self.duties.is_empty() && self.is_guarded(&own.reach(view)) {
            self.guards.on_start(id, own.attempt);
            self.wake(now);
        }
    }

    /// Disarms all groups, so that their containers outlive the agent. At a shutdown, they leave this node instead.
    pub(crate) fn depart(&mut self, situation: Situation<'_>, is_shutdown: bool) {
        let Situation { cluster, now, .. } = situation;
        if is_shutdown && self.own_notice.is_none() {
            self.own_notice = Some(OwnNotice::new(situation));
            self.wake(now);
        }
        if self.departure.is_none() && !self.duties.is_empty() {
            self.departure = Some(Departure::new(cluster, is_shutdown, now));
            self.wake(now);
        }
    }

    /// Records that the host of a voter or a standby shuts down.
    pub(crate) fn on_notice(&mut self, from: NodeId, now: Instant) {
        self.leaving_peers.on_notice(from, now);
        self.wake(now);
    }

    /// Records whether a home still needs this node, whose host shuts down.
    pub(crate) fn on_notice_answered(&mut self, home: NodeId, is_needed: bool, now: Instant) {
        if let Some(notice) = &mut self.own_notice {
            notice.on_answer(home, is_needed, now);
        }
    }

    /// True if this node is the home of a group that is armed, or about to be.
    pub(crate) fn has_duties(&self) -> bool {
        !self.duties.is_empty()
    }

    /// True if the agent may stop without harm, or has tried for long enough.
    pub(crate) fn has_departed(&self) -> bool {
        self.departure.as_ref().is_none_or(Departure::is_over)
            && self.own_notice.as_ref().is_none_or(OwnNotice::is_over)
    }

    /// True if an order has to wait for a shutdown.
    pub(crate) fn delays_move(&self, order: &MoveOrder) -> bool {
        self.departure.as_ref().is_some_and(|departure| departure.delays_move(order))
    }

    fn is_guarded(&self, names: &[VolumeName]) -> bool {
        self.duties.values().any(|duty| duty.is_guarding() && overlaps(&duty.members, names))
    }

    /// True if another node may take some data of an order over, or has done so. The order has to wait meanwhile. Under
    /// the lease, a move to the standby need not: it leads where a takeover would.
    pub(crate) fn is_contested(&self, situation: Situation<'_>, order: &MoveOrder) -> bool {
        let Situation { cluster: Snapshot { view, .. }, voters, tenures, now } = situation;
        let names: Vec<VolumeName> = order.members.keys().cloned().collect();
        let is_safe = |id: &GroupId| {
            view.successions().get(id).zip(tenures.get(id)).is_some_and(|(record, tenure)| {
                order.kind == MoveKind::Move
                    && record.state == Arming::Armed(order.to)
                    && tenure.is_chosen(record.term, now)
            })
        };

        let guarded = self.duties.iter().filter(|(_, duty)| duty.is_guarding() && overlaps(&duty.members, &names));
        let bound = view
            .successions()
            .of_node(view.me())
            .filter(|(_, it)| binds(view, voters, it) && overlaps(&it.members, &names));
        find_successor(view, view.me(), &names).is_some()
            || !guarded.map(|(id, _)| id).chain(bound.map(|(id, _)| id)).all(is_safe)
    }

    /// True if the failover of its data lets an allocation start or resume now.
    ///
    /// The lease alone is not enough, because the standby may have held it in between, and taken over. A value that
    /// this node has written and got chosen under its present lease proves that no takeover was chosen before.
    pub(crate) fn allows_start(&self, situation: Situation<'_>, own: &OwnAllocation) -> bool {
        let Situation { cluster: Snapshot { view, .. }, voters, tenures, now } = situation;
        if self.duties.is_empty() && view.successions().is_empty() {
            return true;
        }
        let names = own.reach(view);
        if self.departure.as_ref().is_some_and(|departure| departure.bars(&names)) {
            return false;
        }
        let is_confirmed = |id: &GroupId, record: &Succession| {
            self.duties.get(id).is_some_and(Duty::is_guarding)
                && tenures.get(id).is_some_and(|tenure| tenure.is_chosen(record.term, now))
        };
        let records = view.successions().of_node(view.me()).filter(|(_, record)| overlaps(&record.members, &names));
        let mut bound = records.filter(|(_, record)| binds(view, voters, record));
        // The new homes may arrive before the scheduler has given the claim up.
        let is_home = own.service.as_ref().is_some_and(|service| service.mode.is_global()) || !has_left(view, &names);
        is_home
            && find_successor(view, view.me(), &names).is_none()
            && bound.all(|(id, record)| is_confirmed(id, record))
            && (!self.is_guarded(&names)
                || guards::find_deadline(&self.duties, tenures, &names) >= Some(now + MIN_TO_START))
            && invariants::check_start(situation, &names).is_ok()
    }

    /// Ends the pause of each container that could start now. An extension of the lease is not enough for that.
    fn resume_paused(&self, situation: Situation<'_>, effects: &mut FailoverEffects) {
        let Situation { cluster: Snapshot { view, owned, .. }, tenures, now, .. } = situation;
        for (id, own) in owned.iter().filter(|(_, own)| own.is_paused && !own.stop.is_interrupted()) {
            let is_fenced = effects.fences.iter().any(|fence| fence.alloc == *id);
            if (is_fenced || !self.allows_start(situation, own)) && !planted(Bug::ResumesUnconfirmed) {
                continue;
            }
            let names = own.reach(view);
            // A guard that is no longer needed is dismissed once the container runs.
            let until = if self.is_guarded(&names) {
                guards::find_deadline(&self.duties, tenures, &names)
            } else {
                Some(now + HELD)
            };
            if let Some(until) = until
                && guards::confirm_deadline(situation, &self.duties, &names, until, effects)
            {
                effects.guard_commands.push(DriverCommand::Resume { alloc: *id, attempt: own.attempt, until });
            }
        }
    }

    /// When the guard of an allocation has to stop it for the sake of its data. None if it has no such guard.
    pub(crate) fn deadline_of(&self, situation: Situation<'_>, id: AllocId, own: &OwnAllocation) -> Option<Instant> {
        if !self.guards.has(id, own.attempt) {
            return None;
        }
        guards::find_deadline(&self.duties, situation.tenures, &own.reach(situation.cluster.view))
    }

    /// The group inside which a container may run on without the lease. None if it has to be frozen then.
    pub(crate) fn find_fence_group(&self, view: &View, own: &OwnAllocation) -> Option<GroupId> {
        guards::find_fence_group(&self.duties, view, own)
    }

    /// Takes each group as far as it can go now. Returns none if no update is due. `durable` is the newest write that
    /// is on the disk.
    pub(crate) fn update(
        &mut self,
        situation: Situation<'_>,
        protector: &Protector,
        mover: &Mover,
        durable: Option<PersistSeq>,
        wall: Wall,
    ) -> Option<FailoverEffects> {
        let Situation { cluster, tenures, now, .. } = situation;
        self.due.take_if(|at| *at <= now)?;
        let view = cluster.view;
        let mut effects = FailoverEffects::default();
        let must_wait = self.writing > durable || !cluster.gossip.is_synced();
        if self.standbys.is_none() {
            self.guards.adopt(cluster);
        }
        if self.plan_at <= now {
            self.plan(situation, must_wait, wall, &mut effects);
        }
        self.contact.update(tenures, now);
        self.leaving_peers.expire(now);

        // For each group, this node is the home, or the standby of a home that has failed, or has nothing to do.
        let standbys = self.standbys.get_or_insert_default();
        let own = view.successions().of_node(cluster.me);
        let known = standbys.keys().chain(self.duties.keys()).chain(self.watches.keys());
        let ids: BTreeSet<GroupId> = own.map(|(id, _)| id).chain(known).copied().collect();
        let mut due = (!ids.is_empty() || must_wait).then(|| now + TICK);
        for id in ids {
            let record = view.successions().get(&id);
            let tenure = tenures.get(&id);
            let mut tick =
                Tick { situation, id, record, tenure, must_wait, effects: &mut effects, due: &mut due, wall };
            let standby = match &self.departure {
                Some(departure) => departure.find_standby(view, id).map(Ok),
                None if self.own_notice.is_some() || self.leaving_peers.should_disarm(situation, id) => None,
                None if mover.is_replacing(view, id) || mover.is_bypassing_standby(view, id) => {
                    Some(Err(Unarmed::Moving))
                }
                None => standbys.get(&id).cloned().map(|standby| require_cut(protector, id, record, standby?)),
            };
            let mut duty = self.duties.remove(&id).unwrap_or_default();
            let mut watch = self.watches.remove(&id).unwrap_or_else(|| Watch::new(self.booted, now));
            if let Some(wish) = duty.update(&mut tick, standby.as_ref(), &self.guards) {
                let has_given_up = self.departure.as_ref().is_some_and(|it| it.has_given_up(view, id));
                effects.wishes.insert(id, if has_given_up { Wish::Lapse } else { wish });
                self.duties.insert(id, duty);
            } else if let Some(wish) = watch.update(&mut tick, self.contact, self.own_notice.is_some()) {
                effects.wishes.insert(id, wish);
                self.watches.insert(id, watch);
            }
        }
        effects.copy_commands.extend(self.plan_age_save(view, now));

        // The guards follow the duties of this update, so a container is fenced as soon as its takeover is known.
        self.guards.update(situation, &self.duties, &mut effects);

        if let Some(departure) = &mut self.departure {
            if !must_wait {
                departure.advance(situation, protector, &self.leaving_peers, wall, &mut effects);
            }
            let is_writing = must_wait || !effects.batch.is_empty();
            due = earliest(due, departure.check_end(self.duties.keys(), is_writing, now));
        }
        if let Some(notice) = &mut self.own_notice {
            due = earliest(due, notice.update(situation, &mut effects));
        }
        self.leaving_peers.answer(situation, self.duties.keys().copied(), self.departure.as_ref(), &mut effects);

        // Pauses end last, because a container that is stopped in this update has to die in its pause.
        self.resume_paused(situation, &mut effects);
        self.due = due;
        Some(effects)
    }

    fn plan_age_save(&mut self, view: &View, now: Instant) -> Option<CopyCommand> {
        if now < self.save_ages_at || planted(Bug::IdleCopyAges) {
            return None;
        }
        self.save_ages_at = now + AGE_PAUSE;
        let armed = view.successions().of_node(view.me()).filter(|(_, record)| record.standby() == Some(view.me()));
        let groups: Vec<GroupId> = armed.map(|(id, _)| *id).collect();
        (!groups.is_empty()).then_some(CopyCommand::SaveAges(groups))
    }

    /// Chooses the standbys, and removes the records of groups that are gone and of handovers that came too late.
    fn plan(&mut self, situation: Situation<'_>, must_wait: bool, wall: Wall, effects: &mut FailoverEffects) {
        let Situation { cluster: Snapshot { me, view, gossip, .. }, voters, now, .. } = situation;
        self.plan_at = now + PLAN_PAUSE;
        let own = view.groups_on(me).filter(|(_, group)| view.wants_failover(group));
        self.standbys =
            Some(own.map(|(id, group)| (*id, find_standby(view, voters, *id, group, Some(wall)))).collect());
        if must_wait {
            return;
        }

        for record in view.successions().of_data(view.disputed_volumes()).into_values() {
            effects.batch.extend(takeover::overrule_late_handover(situation.cluster, record));
        }
        let mut own: Vec<_> = view.successions().of_node(me).filter(|(_, record)| record.home == me).collect();
        if voters.contains(&me) {
            own.extend(
                view.successions().iter().filter(|(_, it)| it.home != me && gossip.roster().is_removed(it.home)),
            );
        }
        // A record that is not in force lets no node take over, so its removal needs no lease.
        for (id, record) in own {
            let is_used = view.data_groups().contains_key(id) || self.duties.contains_key(id);
            let is_needed = view.allows_takeover(record) || takeover::bars_old_home(situation.cluster, record);
            if !is_used && !is_needed {
                effects.batch.push((RecordId::succession(*id), None));
            }
        }
    }
}
