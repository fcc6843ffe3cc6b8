//! Carries out the orders to move data, at their source and at their target.
//!
//! The source copies the data while its services run, stops them, sends the last changes, and then writes the new
//! homes. Only the source can run those services before that write, so it alone has to bar their starts, and need not
//! remember that: after a crash the services start there again, and the move starts over. The target bars them until
//! the copy is in its place. A promotion and a restore take the same steps with another copy, on one node.
//! `docs/src/design/moves.md` has the invariants.

mod arrivals;
pub(crate) mod handover;
pub(crate) mod obstacle;
pub(crate) mod orders;
mod step;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use arrivals::Arrivals;
use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::model::{
    AllocId, GroupId, MoveId, MoveKind, MoveOrder, MoveState, MovedData, ReplicaKey, ServiceKey, ServiceSpec,
    VolumeName,
};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};
use step::Step;

use crate::allocation::OwnAllocation;
use crate::contract::{DesiredEvent, MoveCommand, MoveFailure, MoveOutcome, MoveReport, MoveStep, SealedCut};
use crate::data::failover::{Failover, Situation};
use crate::data::standby::Protector;
use crate::snapshot::{Batch, Snapshot};
use crate::view::View;
use crate::view::moves::{DataSet, Stage, is_restore};

/// The most volumes and folders of one move. Their names must fit into one record.
pub(crate) const MAX_MEMBERS: usize = 64;
/// The pause after the first failure. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// A move fails for good once it has stopped its services this often in vain.
const MAX_STOPS: u32 = 3;
/// The pause before a write or a claim that was refused is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// The write that sets or removes an order.
pub(crate) fn write_order(id: MoveId, order: Option<&MoveOrder>) -> (RecordId, Option<Vec<u8>>) {
    (RecordId::data_move(id), order.map(codec::encode))
}

/// Checks that no two nodes claim to be the home of a volume.
fn check_undisputed(view: &View, volume: &VolumeName) -> Result<(), String> {
    if view.disputed_volumes().contains(volume) {
        Err(format!("several nodes have {}; see `dunlin conflicts`", volume.describe()))
    } else {
        Ok(())
    }
}

/// Checks that a move, a restore or a takeover may rewrite the homes of this data.
pub(crate) fn check_members(view: &View, members: &MovedData) -> Result<(), String> {
    if members.len() > MAX_MEMBERS {
        return Err(format!("it is tied to more than {MAX_MEMBERS} volumes and folders"));
    }
    for volume in members.keys() {
        check_undisputed(view, volume)?;
        let Some(home) = view.volumes().get(volume) else { continue };
        if home.vacant {
            return Err(format!("no container has started with {} yet", volume.describe()));
        }
    }
    Ok(())
}

/// Those of these allocations that should stop now: services stop before the services on which they depend.
pub(crate) fn list_due_stops(view: &View, users: &[(AllocId, &OwnAllocation)]) -> Vec<AllocId> {
    let services: BTreeSet<&ServiceKey> = users.iter().map(|(_, own)| &own.record.replica.service).collect();
    let is_needed = |service: &ServiceKey| services.iter().any(|other| view.depends_on(other, service));
    // A rollback of one service can make a cycle of dependencies.
    let has_cycle = services.iter().all(|service| is_needed(service));

    let due = users.iter().filter(|(_, own)| has_cycle || !is_needed(&own.record.replica.service));
    due.filter(|(_, own)| own.record.phase.is_live()).map(|(id, _)| *id).collect()
}

/// The progress of one move on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// The next attempt starts at this time, if other moves leave room for it.
    Waiting(Instant),
    Copying,
    /// The copy is close behind. A job that runs with the data may finish first.
    CaughtUp,
    /// The services stop, until this deadline.
    Stopping(Instant),
    /// The last changes are on their way, until this deadline.
    Sealing(Instant),
    /// The target has the data, and the new homes are to be written.
    Sealed,
    /// The target installs or discards its copy.
    Working,
    /// The target has done that, and the order is to be removed.
    Done,
    /// The failure is to be written to the order.
    Failed(String),
    /// The last write is on its way to the disk. The view shows it only afterwards.
    Writing {
        /// None while the write is refused.
        seq: Option<PersistSeq>,
        batch: Batch,
        /// True if the write gives the data away.
        is_handover: bool,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) phase: Phase,
    /// The number of the current attempt.
    attempt: u64,
    /// The data and the services of the current attempt.
    set: DataSet,
    /// The data that its transfer covers.
    sent: MovedData,
    /// The number of the cut that the target has sealed.
    sealed_cut: Option<SealedCut>,
    /// The attempts that have failed in a row, and those among them that had stopped the services.
    failures: u32,
    stops: u32,
    /// Why the last attempt failed, until the next has caught up.
    pub(crate) error: Option<String>,
}

impl Run {
    fn new(now: Instant) -> Self {
        Self {
            phase: Phase::Waiting(now),
            attempt: 0,
            set: DataSet::default(),
            sent: MovedData::new(),
            sealed_cut: None,
            failures: 0,
            stops: 0,
            error: None,
        }
    }

    const fn bars_starts(&self) -> bool {
        matches!(
            self.phase,
            Phase::Stopping(_) | Phase::Sealing(_) | Phase::Sealed | Phase::Writing { is_handover: true, .. }
        )
    }

    const fn is_sending(&self) -> bool {
        matches!(self.phase, Phase::Copying | Phase::CaughtUp) || self.bars_starts()
    }

    fn write(&mut self, batch: Batch) {
        self.phase = Phase::Writing { seq: None, batch, is_handover: self.phase == Phase::Sealed };
    }

    /// Ends the attempt. The services may start again.
    fn fail(&mut self, failure: MoveFailure, now: Instant) {
        self.stops += u32::from(self.bars_starts());
        self.phase = match failure {
            MoveFailure::Permanent(why) => Phase::Failed(why),
            MoveFailure::Transient(why) if self.stops >= MAX_STOPS => {
                Phase::Failed(format!("its services were stopped {MAX_STOPS} times in vain: {why}"))
            }
            MoveFailure::Transient(why) => {
                self.error = Some(why);
                Phase::Waiting(now + FIRST_PAUSE.saturating_mul(1 << self.failures.min(16)).min(LONGEST_PAUSE))
            }
        };
        self.failures += 1;
    }
}

/// The work that an update leaves to the engine.
#[derive(Debug, Default)]
pub(crate) struct MoveEffects {
    pub(crate) commands: Vec<MoveCommand>,
    /// The allocations to stop at once, each with the reason.
    pub(crate) stops: Vec<(AllocId, String)>,
    /// The replicas to claim again, although this node takes no new ones.
    pub(crate) restarts: Vec<ReplicaKey>,
    /// The services whose data is now in its place here.
    pub(crate) arrived: Vec<ServiceKey>,
    /// The engine passes the result of each write to [`Mover::record_write`].
    pub(crate) writes: Vec<(MoveId, Batch)>,
    pub(crate) events: Vec<DesiredEvent>,
}

/// The subsystems for which a move may have to wait.
#[derive(Clone, Copy)]
pub(crate) struct Holds<'a> {
    pub(crate) protector: &'a Protector,
    pub(crate) failover: &'a Failover,
}

/// The moves from and to this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mover {
    runs: BTreeMap<MoveId, Run>,
    pub(crate) arrivals: Arrivals,
    /// The number of attempts since the boot.
    attempts: u64,
    next_deadline: Option<Instant>,
}

impl Mover {
    pub(crate) fn run(&self, id: MoveId) -> Option<&Run> {
        self.runs.get(&id)
    }

    /// True while this node copies data for an order.
    pub(crate) fn is_sending(&self, id: MoveId) -> bool {
        self.runs.get(&id).is_some_and(Run::is_sending)
    }

    /// True once the target of an order has a copy that is close behind.
    pub(crate) fn has_caught_up(&self, id: MoveId) -> bool {
        self.runs.get(&id).is_some_and(|run| run.is_sending() && run.phase != Phase::Copying)
    }

    /// True once the services of an order have ended, so that nothing writes to its data.
    pub(crate) fn has_stopped_users(&self, id: MoveId) -> bool {
        self.runs.get(&id).is_some_and(|run| run.bars_starts() && !matches!(run.phase, Phase::Stopping(_)))
    }

    /// True if a restore is about to replace data of a group. The group has to be disarmed for that.
    pub(crate) fn is_replacing(&self, view: &View, group: GroupId) -> bool {
        self.runs.iter().any(|(id, run)| {
            matches!(run.phase, Phase::Sealed | Phase::Writing { is_handover: true, .. })
                && view.moves().get(id).is_some_and(is_restore)
                && run.sent.keys().any(|name| view.group_of(name).is_some_and(|(own, _)| own == group))
        })
    }

    /// True while a move copies the data of a group to another node than its standby, which gets no cuts meanwhile.
    pub(crate) fn is_bypassing_standby(&self, view: &View, group: GroupId) -> bool {
        let Some(record) = view.data_groups().get(&group) else { return false };
        let sending = self.runs.iter().filter(|(_, run)| run.is_sending());
        sending.filter_map(|(id, _)| view.moves().get(id)).any(|order| {
            order.kind == MoveKind::Move
                && record.standby != Some(order.to)
                && order.members.keys().any(|name| record.members.contains_key(name))
        })
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.runs.is_empty() && self.next_deadline.is_none()
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// True if a move keeps a service from starting on this node now.
    pub(crate) fn bars(&self, cluster: Snapshot<'_>, service: &ServiceKey, spec: &ServiceSpec) -> bool {
        let Snapshot { me, view, .. } = cluster;
        if self.runs.is_empty() && view.moves().is_empty() && view.copies.old_data.is_empty() {
            return false;
        }
        let ties = view.ties(service, spec);
        // A volume that has lost its home must not begin again with the data that it had here before a move.
        if ties.iter().any(|name| view.old_data_at(me, name).is_some()) {
            return true;
        }
        let is_leaving = |run: &Run| {
            run.bars_starts()
                && (run.set.services.contains(service) || ties.iter().any(|name| run.set.members.contains_key(name)))
        };
        let is_arriving = |(id, order): (&MoveId, &MoveOrder)| {
            let is_due = |name| view.arrived(order).contains_key(name);
            let is_in_place = self.runs.get(id).is_some_and(|run| run.phase == Phase::Done || removes(run));
            order.to == me && order.state != MoveState::Withdrawn && !is_in_place && ties.iter().any(is_due)
        };
        self.runs.values().any(is_leaving) || view.moves().of_node(me).any(is_arriving)
    }

    /// Records a report of the shell. [`Self::update`] acts on it.
    pub(crate) fn on_report(&mut self, report: MoveReport, now: Instant) -> Vec<DesiredEvent> {
        let Some(run) = self.runs.get_mut(&report.id).filter(|run| run.attempt == report.attempt) else {
            return Vec::new();
        };
        match (report.outcome, &run.phase) {
            (MoveOutcome::CaughtUp, Phase::Copying) => {
                run.phase = Phase::CaughtUp;
                run.error = None;
            }
            (MoveOutcome::Sealed(cut), Phase::Sealing(_)) => {
                run.phase = Phase::Sealed;
                run.sealed_cut = cut;
            }
            (MoveOutcome::Done(paths), Phase::Working) => {
                run.phase = Phase::Done;
                return paths.into_iter().map(|path| DesiredEvent::DataReplaced { path }).collect();
            }
            (
                MoveOutcome::Failed(failure),
                Phase::Copying | Phase::CaughtUp | Phase::Stopping(_) | Phase::Sealing(_) | Phase::Working,
            ) => run.fail(failure, now),
            _ => {}
        }
        Vec::new()
    }

    /// Records that a write was accepted.
    pub(crate) fn record_write(&mut self, id: MoveId, accepted: PersistSeq) {
        if let Some(Run { phase: Phase::Writing { seq, .. }, .. }) = self.runs.get_mut(&id) {
            *seq = Some(accepted);
        }
    }

    /// Takes each move as far as it can go now. `durable` is the newest write that is on disk, and `is_overdue` says
    /// that the deadline of this node's drain has passed.
    pub(crate) fn update(
        &mut self,
        situation: Situation<'_>,
        holds: Holds<'_>,
        durable: Option<PersistSeq>,
        is_overdue: bool,
        wall: Wall,
    ) -> MoveEffects {
        let Situation { cluster, now, .. } = situation;
        let mut effects = MoveEffects::default();
        let orders = cluster.view.moves();
        self.arrivals.expire(now);
        self.runs.retain(|id, run| match run.phase {
            Phase::Writing { seq, .. } => seq.is_none() || seq > durable,
            _ if orders.contains_key(id) => true,
            _ => {
                effects.commands.push(MoveCommand { id: *id, attempt: run.attempt, step: MoveStep::Abort });
                false
            }
        });
        for (id, order) in list_own_orders(cluster) {
            let mut run = self.runs.remove(id).unwrap_or_else(|| Run::new(now));
            let mut step = Step {
                cluster,
                id: *id,
                order,
                run: &mut run,
                mover: self,
                protector: holds.protector,
                is_contested: holds.failover.is_contested(situation, order),
                is_delayed: holds.failover.delays_move(order),
                effects: &mut effects,
                is_overdue,
                now,
                wall,
            };
            if step.take() {
                self.runs.insert(*id, run);
            }
        }
        for (id, run) in &self.runs {
            if let Phase::Writing { seq: None, batch, .. } = &run.phase {
                effects.writes.push((*id, batch.clone()));
            }
        }
        let deadlines = self.runs.values().filter_map(|run| match run.phase {
            Phase::Waiting(at) | Phase::Stopping(at) | Phase::Sealing(at) => Some(at).filter(|at| *at > now),
            Phase::Writing { seq: None, .. } => Some(now + RETRY),
            _ => None,
        });
        self.next_deadline = deadlines.chain(effects.restarts.first().map(|_| now + RETRY)).min();
        effects.restarts.retain(|replica| cluster.view.refusals(replica).all(|(_, refusal)| refusal.until <= now));
        effects
    }
}

/// The orders of which this node is the source or the target, or else has the data since both were removed or lost.
fn list_own_orders(cluster: Snapshot<'_>) -> BTreeMap<&MoveId, &MoveOrder> {
    let Snapshot { me, view, gossip, .. } = cluster;
    if view.moves().is_empty() {
        return BTreeMap::new();
    }
    let of_own_data = view.volumes_on(me).flat_map(|(name, _)| view.moves_of(name));
    let orphaned = of_own_data.filter(|(_, it)| {
        [it.from, it.to].iter().all(|node| gossip.roster().is_removed(*node)) || is_lost_restore(view, it)
    });
    view.moves().of_node(me).chain(orphaned).collect()
}

/// True if this node has taken data over from a home that was restoring it, and that may never return to remove the
/// order. If it does return, it retires the copy that no order names.
fn is_lost_restore(view: &View, order: &MoveOrder) -> bool {
    let mut members = order.members.iter();
    is_restore(order)
        && !view.is_up(order.to)
        && view.stage_of(order) == Stage::Void
        && members
            .any(|(name, since)| view.volumes().get(name).is_some_and(|it| it.node == view.me() && it.since > *since))
}

/// True if a run's last write removes its order.
fn removes(run: &Run) -> bool {
    matches!(&run.phase, Phase::Writing { batch, .. } if batch.iter().all(|(_, value)| value.is_none()))
}
