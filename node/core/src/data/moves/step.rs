//! Takes one move as far as it can go now, at its source or at its target.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{
    AllocId, CopyState, Mode, MoveId, MoveKind, MoveOrder, MoveState, NodeOrders, ReplicaKey, ServiceSpec, Slot,
    VolumeName,
};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_placement::orders_misfit;

use super::handover::hand_over;
use super::{
    MoveEffects, Mover, Phase, Run, check_members, check_undisputed, is_lost_restore, list_due_stops, write_order,
};
use crate::allocation::OwnAllocation;
use crate::contract::{DesiredEvent, MoveCommand, MoveFailure, MoveStep, Transfer};
use crate::data::copies::verdict::should_undo_deletion;
use crate::data::failover::conditions::find_successor;
use crate::data::moves::obstacle::find_obstacle;
use crate::data::standby::Protector;
use crate::snapshot::Snapshot;
use crate::text::node_name;
use crate::view::moves::{DataSet, Stage, is_restore, roots_of};

/// A promotion that has not begun within this time fails, because the home may have returned and run on since.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(600);
/// The most moves that one node sends at a time.
const MAX_SENDING: usize = 2;
/// How long the services may take to stop, and then the last changes to arrive.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);
/// The most characters of an error in an order.
const MAX_ERROR: usize = 1_000;

/// True if a drain, a cordon or a taint keeps a replica off this node, and would not evict it.
fn is_only_closed(cluster: Snapshot<'_>, replica: &ReplicaKey, spec: &ServiceSpec) -> bool {
    orders_misfit(spec, cluster.view.orders_of(cluster.me)).is_some() && cluster.cannot_stay(replica, spec).is_none()
}

/// One update of one move.
pub(super) struct Step<'a> {
    pub(super) cluster: Snapshot<'a>,
    pub(super) id: MoveId,
    pub(super) order: &'a MoveOrder,
    pub(super) run: &'a mut Run,
    /// The other moves.
    pub(super) mover: &'a mut Mover,
    pub(super) protector: &'a Protector,
    /// True while the standby may take the data over by itself.
    pub(super) is_contested: bool,
    /// True while a shutdown goes first.
    pub(super) is_delayed: bool,
    pub(super) effects: &'a mut MoveEffects,
    /// True once the deadline of this node's drain has passed.
    pub(super) is_overdue: bool,
    pub(super) now: Instant,
    pub(super) wall: Wall,
}

impl Step<'_> {
    /// Returns false if this node has nothing to do for the order.
    pub(super) fn take(&mut self) -> bool {
        if matches!(self.run.phase, Phase::Writing { .. }) {
            return true;
        }
        let is_source = self.order.from == self.cluster.me;
        let stage = self.cluster.view.stage_of(self.order);
        let mut has_work = true;
        match (stage, &self.order.state) {
            (_, MoveState::Withdrawn) | (Stage::AtTarget, _) if self.order.to == self.cluster.me => self.conclude(),
            (Stage::Void | Stage::AtSource, _) if self.is_target_removed() && self.is_abandoned() => {
                self.run.write([write_order(self.id, None)].into());
            }
            _ if is_lost_restore(self.cluster.view, self.order) => self.run.write([write_order(self.id, None)].into()),
            (_, MoveState::Withdrawn) => has_work = false,
            (Stage::Void, _) if self.is_worker_removed() || self.has_overtaken() => self.withdraw(),
            _ if self.order.worker() != self.cluster.me => has_work = false,
            (Stage::Void, _) | (Stage::AtSource, MoveState::Cancelled) => self.withdraw(),
            (Stage::AtSource, _) if self.is_target_removed() => self.withdraw(),
            (Stage::AtSource, MoveState::Wanted) => self.send(),
            _ => has_work = false,
        }
        if !has_work {
            self.end_transfer();
        }
        if is_source && stage == Stage::AtSource && !self.run.bars_starts() {
            self.restart_services();
        }
        has_work
    }

    fn is_target_removed(&self) -> bool {
        self.cluster.gossip.roster().is_removed(self.order.to)
    }

    fn is_worker_removed(&self) -> bool {
        self.cluster.gossip.roster().is_removed(self.order.worker())
    }

    /// True if this node is the target of a move, and has taken its data over since. The source may never return.
    fn has_overtaken(&self) -> bool {
        let Snapshot { me, view, .. } = self.cluster;
        let mut members = self.order.members.iter();
        self.order.to == me
            && !view.is_up(self.order.worker())
            && members
                .all(|(name, since)| view.volumes().get(name).is_some_and(|it| it.node == me && it.since > *since))
    }

    /// True if only the target would act on the order from now on.
    fn is_abandoned(&self) -> bool {
        self.order.state == MoveState::Withdrawn || self.is_worker_removed()
    }

    fn end_transfer(&mut self) {
        if self.run.is_sending() {
            self.command(MoveStep::Abort);
        }
        self.run.phase = Phase::Waiting(self.now);
    }

    /// Waits for the replicas that are stopping, so that [`Self::restart_services`] finds them gone.
    fn withdraw(&mut self) {
        self.end_transfer();
        if self.users().all(|(_, own)| own.record.phase.is_live()) {
            let order = MoveOrder { state: MoveState::Withdrawn, ..self.order.clone() };
            self.run.write([write_order(self.id, Some(&order))].into());
        }
    }

    /// Starts the replicas again that an attempt has stopped in vain. The scheduler does that unless this node is
    /// drained, cordoned or tainted.
    fn restart_services(&mut self) {
        let Snapshot { me, view, .. } = self.cluster;
        if view.orders_of(me) == NodeOrders::none() || self.is_overdue {
            return;
        }
        for service in view.data_set(me, self.order.members.keys()).services {
            let Some(current) = view.services().get(&service) else { continue };
            let Mode::Replicated(count) = current.service.mode else { continue };
            let spec = &current.service.spec;
            for replica in (1..=count).map(|slot| ReplicaKey { service: service.clone(), slot: Slot::Number(slot) }) {
                let is_unclaimed = !view.of_replica(&replica).any(|(node, ..)| view.is_up(node));
                if is_unclaimed && view.is_open_slot(&replica, current) && is_only_closed(self.cluster, &replica, spec)
                {
                    self.effects.restarts.push(replica);
                }
            }
        }
    }

    fn command(&mut self, step: MoveStep) {
        self.effects.commands.push(MoveCommand { id: self.id, attempt: self.run.attempt, step });
    }

    fn begin_attempt(&mut self, step: MoveStep, phase: Phase) {
        self.mover.attempts += 1;
        self.run.attempt = self.mover.attempts;
        self.run.phase = phase;
        self.command(step);
    }

    fn record_failure(&mut self, why: &str) {
        let why: String = why.chars().take(MAX_ERROR).collect();
        let state = MoveState::Failed(why.clone());
        if self.order.state == state {
            return self.run.fail(MoveFailure::Transient(why), self.now);
        }
        self.effects.events.push(DesiredEvent::MoveFailed { volumes: self.names(), error: why });
        self.run.write([write_order(self.id, Some(&MoveOrder { state, ..self.order.clone() }))].into());
    }

    fn names(&self) -> Vec<VolumeName> {
        self.order.members.keys().cloned().collect()
    }

    /// The target's part: it installs or discards its copy, and removes the order. It keeps trying, because services
    /// that wait for the copy can run nowhere else.
    fn conclude(&mut self) {
        let is_withdrawn = self.order.state == MoveState::Withdrawn;
        match self.run.phase.clone() {
            Phase::Waiting(at) if at > self.now => {}
            Phase::Waiting(_) if is_withdrawn => {
                self.begin_attempt(MoveStep::Discard(self.order.group), Phase::Working)
            }
            Phase::Waiting(_) => {
                // An operator may have chosen another home without having seen the handover.
                let mut members = self.order.members.keys();
                if let Err(why) = members.try_for_each(|volume| check_undisputed(self.cluster.view, volume)) {
                    return self.record_failure(&why);
                }
                let mut roots = self.cluster.view.arrived(self.order);
                roots.retain(|name, _| roots_of(&self.order.members).contains_key(name));
                self.begin_attempt(MoveStep::Install(self.order.group, roots), Phase::Working);
            }
            Phase::Done if is_withdrawn => self.run.write([write_order(self.id, None)].into()),
            Phase::Done => {
                let services = self.cluster.view.data_set(self.cluster.me, self.order.members.keys()).services;
                for service in services {
                    self.mover.arrivals.record(service.clone(), self.now);
                    self.effects.arrived.push(service);
                }
                self.run.write([write_order(self.id, None)].into());
            }
            Phase::Failed(why) if is_withdrawn => self.run.fail(MoveFailure::Transient(why), self.now),
            Phase::Failed(why) => self.record_failure(&why),
            _ => {}
        }
    }

    /// The worker's part.
    fn send(&mut self) {
        if let Err(failure) = self.advance() {
            self.command(MoveStep::Abort);
            self.run.fail(failure, self.now);
        }
        match self.run.phase.clone() {
            // The old home is barred, and no operator watches.
            Phase::Failed(why) if self.is_takeover() && !self.has_timed_out() => {
                self.run.stops = 0;
                self.run.fail(MoveFailure::Transient(why), self.now);
            }
            Phase::Failed(why) => self.record_failure(&why),
            _ => {}
        }
    }

    fn is_takeover(&self) -> bool {
        matches!(self.order.kind, MoveKind::Promotion { .. })
            && find_successor(self.cluster.view, self.order.from, &self.names()) == Some(self.cluster.me)
            && !planted(Bug::TakeoverGivesUp)
    }

    fn has_timed_out(&self) -> bool {
        matches!(self.order.kind, MoveKind::Promotion { since, .. } if since.wall().plus(PROMOTION_TIMEOUT) < self.wall)
    }

    fn advance(&mut self) -> Result<(), MoveFailure> {
        let view = self.cluster.view;
        let is_target_up = view.is_up(self.order.to);
        let is_contested = self.is_contested && self.order.worker() == self.order.from;
        match self.run.phase {
            Phase::Waiting(_) if self.is_delayed => Ok(()),
            // Its next step would end the feed before the last cut.
            Phase::Stopping(_) if self.is_delayed && is_restore(self.order) => Ok(()),
            Phase::Waiting(at) if at <= self.now && is_target_up && self.cluster.gossip.is_synced() => self.start(),
            Phase::Waiting(_) | Phase::Failed(_) => Ok(()),
            _ if !is_target_up => Err(MoveFailure::Transient(format!("{} is down", node_name(view, self.order.to)))),
            // A takeover that has not seen the new homes would conflict with them.
            Phase::CaughtUp if is_contested && !is_restore(self.order) => Ok(()),
            Phase::Sealed if is_contested => Ok(()),
            // A paused container cannot shut down cleanly.
            Phase::CaughtUp if !self.users().any(|(_, own)| own.job().is_some() || own.is_paused) => {
                self.run.set = self.checked_set()?;
                self.check_target()?;
                self.run.phase = Phase::Stopping(self.now + STOP_TIMEOUT);
                self.advance()
            }
            Phase::Stopping(deadline) | Phase::Sealing(deadline) if deadline <= self.now => {
                let limit = STOP_TIMEOUT.as_secs();
                Err(MoveFailure::Permanent(format!("the stop or the last changes took more than {limit} s")))
            }
            Phase::Stopping(_) => self.stop_users(),
            Phase::Sealed => self.hand_over(),
            _ => Ok(()),
        }
    }

    /// The data of the order, and its services. Only a move takes along the data that they have got since the order.
    fn checked_set(&self) -> Result<DataSet, MoveFailure> {
        let mut set = self.cluster.view.data_set(self.order.from, self.order.members.keys());
        if self.order.kind == MoveKind::Move {
            let caches = self.cluster.view.find_waiting_caches(&set.members, self.order.to);
            set.members.retain(|name, _| self.order.members.contains_key(name) || !caches.contains_key(name));
        } else {
            set.members = self.order.members.clone();
        }
        let checked = match self.order.kind {
            MoveKind::Promotion { .. } if self.has_timed_out() => {
                Err(format!("the promotion was ordered more than {} s ago", PROMOTION_TIMEOUT.as_secs()))
            }
            MoveKind::Promotion { .. } => {
                set.members.keys().try_for_each(|name| check_undisputed(self.cluster.view, name))
            }
            MoveKind::Move | MoveKind::Restore { .. } => check_members(self.cluster.view, &set.members),
        };
        checked.map(|()| set).map_err(MoveFailure::Permanent)
    }

    fn check_target(&self) -> Result<(), MoveFailure> {
        if self.order.kind != MoveKind::Move {
            return Ok(());
        }
        // A cache that is not sent changes its home too.
        let set = self.cluster.view.data_set(self.order.from, self.order.members.keys());
        find_obstacle(self.cluster.view, &set, self.order.to).map(MoveFailure::Permanent).map_or(Ok(()), Err)
    }

    /// Checks that a move would not carry off older data than the standby has. The target could not tell.
    fn check_standby(&self, set: &DataSet) -> Result<(), MoveFailure> {
        let mut groups = self.protector.doubtful_groups(self.cluster.view, self.now);
        match groups.find(|group| group.members.keys().any(|name| set.members.contains_key(name))) {
            Some(group) if self.order.kind == MoveKind::Move => Err(match group.state {
                CopyState::Diverged(_) => {
                    MoveFailure::Permanent("its standby has later data; see `dunlin problems`".to_string())
                }
                _ => MoveFailure::Transient("its node waits for the standby, which may have later data".to_string()),
            }),
            _ => Ok(()),
        }
    }

    /// Starts a transfer, unless a job goes first, or other moves are sending too much or the same data.
    fn start(&mut self) -> Result<(), MoveFailure> {
        let sending = || self.mover.runs.values().filter(|run| run.is_sending());
        if self.order.worker() == self.order.from && sending().count() >= MAX_SENDING {
            return Ok(());
        }
        let set = self.checked_set()?;
        self.check_standby(&set)?;
        if self.cluster.view.is_move_deferred(self.order) {
            return Ok(());
        }
        if !sending().any(|other| other.set.members.keys().any(|name| set.members.contains_key(name))) {
            self.run.set = set;
            self.begin_transfer(Phase::Copying);
        }
        Ok(())
    }

    fn begin_transfer(&mut self, phase: Phase) {
        self.run.sent = self.run.set.members.clone();
        let transfer = self.cluster.view.transfer_of(self.order.group, &self.run.sent, &self.run.set);
        let transfer = Transfer { may_replace: self.order.may_replace, ..transfer };
        let step = match &self.order.kind {
            MoveKind::Move => MoveStep::Send { to: self.order.to, transfer },
            MoveKind::Promotion { since, .. } => {
                let undoes_deletion = should_undo_deletion(self.cluster.view, self.order.group);
                MoveStep::Promote { since: *since, undoes_deletion, transfer }
            }
            MoveKind::Restore { since, point } => MoveStep::Restore { since: *since, point: point.clone(), transfer },
        };
        self.begin_attempt(step, phase);
    }

    /// The allocations that may still write to the data, whatever their revision.
    fn users(&self) -> impl Iterator<Item = (AllocId, &OwnAllocation)> {
        let DataSet { members, services } = &self.run.set;
        let uses = move |own: &OwnAllocation| {
            let service = &own.record.replica.service;
            let mut mounted = own.spec().into_iter().flat_map(|spec| spec.data(&service.stack));
            services.contains(service) || mounted.any(|name| members.contains_key(&name))
        };
        let holding = self.cluster.owned.iter().filter(|(_, own)| own.record.holds_resources());
        holding.filter(move |(_, own)| uses(own)).map(|(id, own)| (*id, own))
    }

    /// Stops the services, those first that depend on others. Once all have ended, has the last changes sent.
    fn stop_users(&mut self) -> Result<(), MoveFailure> {
        let view = self.cluster.view;
        let users: Vec<_> = self.users().collect();
        if users.is_empty() || planted(Bug::MoveSkipsStop) {
            // A container may have written to an unnamed volume for the first time as it stopped.
            self.run.set = self.checked_set()?;
            let sealing = Phase::Sealing(self.now + STOP_TIMEOUT);
            if self.run.set.members == self.run.sent {
                self.run.phase = sealing;
            } else if self.users().next().is_some() {
                // The next attempt copies that data while all services run.
                return Err(MoveFailure::Transient("data of other running services has joined the move".to_string()));
            } else {
                self.begin_transfer(sealing);
            }
            self.command(MoveStep::Finish);
            return Ok(());
        }
        let due = list_due_stops(view, &users);
        let why = match self.order.kind {
            MoveKind::Move => format!("its data moves to {}", node_name(view, self.order.to)),
            MoveKind::Promotion { .. } | MoveKind::Restore { .. } => "its data is being restored".to_string(),
        };
        self.effects.stops.extend(due.into_iter().map(|id| (id, why.clone())));
        Ok(())
    }

    /// Writes the new homes, with the order that names all of them.
    ///
    /// The target has sealed a cut from after the services' end, and their starts are barred until this write is on the
    /// disk. So the new home lacks no write of this node. Data that has joined since has no sealed copy.
    fn hand_over(&mut self) -> Result<(), MoveFailure> {
        let members = self.checked_set()?.members;
        if members != self.run.sent {
            return Err(MoveFailure::Transient("a deploy has changed the data of its services".to_string()));
        }
        self.check_target()?;
        let order = MoveOrder { members, ..self.order.clone() };
        self.run.write(hand_over(self.cluster.view, self.id, &order, self.run.sealed_cut));
        Ok(())
    }
}
