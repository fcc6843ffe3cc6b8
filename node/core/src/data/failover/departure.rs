//! Prepares a home for the end of its agent.
//!
//! If the host shuts down, its link or its disks may go at any moment. So each armed group stays armed, its containers
//! stop at once, and the standby gets a last cut. Only then does the group move. If that fails, the standby takes over.
//! Each container has its whole grace period, during which the cuts go on.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Arming, CopyState, GroupId, MoveOrder, MoveState, MovedData, VolumeName};
use dunlin_gossip::time::{Duration, Instant, Wall};

use super::conditions::{is_being_restored, overlaps};
use super::guards::list_users;
use super::notices::LeavingPeers;
use super::{FailoverEffects, Fence, Situation};
use crate::contract::{CopyCommand, DesiredEvent};
use crate::data::moves::{list_due_stops, orders};
use crate::data::standby::Protector;
use crate::snapshot::Snapshot;
use crate::view::View;
use crate::view::moves::{Stage, is_restore};

/// How long an agent waits for the voters before it stops. Peers take its other replicas over only after its exit.
const DISARM_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time for which a shutdown goes on after the last grace period. The cuts may have ended with the
/// containers, and a standby takes over only with a copy from the last minute.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(50);
/// A container that outlasts its kill holds up the stops of its dependencies. They are killed this long before the
/// agent exits, so that the last cut has all their writes.
const KILL_AHEAD: Duration = Duration::from_secs(10);
/// How long a move waits for the last cut.
const CUT_TIMEOUT: Duration = Duration::from_secs(5);
/// A move first reads all data, while the services are down. After this time, a takeover is the quicker way.
const MOVE_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause between two looks at the containers, the cuts and the orders.
const POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Ordering,
    Stopping,
    /// The containers had ended by this time.
    AwaitingCut(Instant),
    /// The move is cancelled at this time.
    Moving(Instant),
    Done,
}

/// An armed group on a host that shuts down.
#[derive(Clone, Debug)]
struct LeavingGroup {
    members: MovedData,
    standby: NodeId,
    /// True if the standby's host shuts down too. The data then stays here.
    is_standby_leaving: bool,
    phase: Phase,
}

#[derive(Clone, Debug)]
pub(super) struct Departure {
    groups: BTreeMap<GroupId, LeavingGroup>,
    deadline: Instant,
    is_over: bool,
}

impl Departure {
    pub(super) fn new(cluster: Snapshot<'_>, is_shutdown: bool, now: Instant) -> Self {
        let view = cluster.view;
        let mut groups = BTreeMap::new();
        for (id, record) in view.successions().iter() {
            if let Arming::Armed(standby) = record.state
                && is_shutdown
                && record.home == view.me()
                && view.allows_takeover(record)
            {
                let members = record.members.clone();
                groups
                    .insert(*id, LeavingGroup { members, standby, is_standby_leaving: false, phase: Phase::Ordering });
            }
        }
        // Some containers may be stopping already.
        let users = groups.values().flat_map(|group| list_users(cluster, &group.members));
        let longest_stop = users.map(|(_, own)| own.time_to_stop(view)).max().unwrap_or_default();
        let deadline = now + if groups.is_empty() { DISARM_TIMEOUT } else { longest_stop + SHUTDOWN_TIMEOUT };
        Self { groups, deadline, is_over: false }
    }

    pub(super) const fn is_over(&self) -> bool {
        self.is_over
    }

    /// True if a group that stays armed has had its last cut and its move, as far as they were possible.
    pub(super) fn is_done_with(&self, id: GroupId) -> bool {
        self.groups.get(&id).is_some_and(|group| group.phase == Phase::Done)
    }

    /// True if a group stays armed until its last cut and its move.
    pub(super) fn keeps_armed(&self, id: GroupId) -> bool {
        self.groups.contains_key(&id)
    }

    /// True if a group is left to its standby's takeover. Its lease is not renewed while other containers still stop,
    /// because the standby would count that time as lost writes.
    pub(super) fn has_given_up(&self, view: &View, id: GroupId) -> bool {
        self.groups.get(&id).is_some_and(|group| group.phase == Phase::Done && group.is_here(view))
    }

    /// The standby with which a group stays armed, for as long as its data is here.
    pub(super) fn find_standby(&self, view: &View, id: GroupId) -> Option<NodeId> {
        let group = self.groups.get(&id)?;
        group.is_here(view).then_some(group.standby)
    }

    /// True if no container may start with this data any more.
    pub(super) fn bars(&self, names: &[VolumeName]) -> bool {
        self.groups.values().any(|group| overlaps(&group.members, names))
    }

    /// True if an order must wait, because it would end the feed before the last cut. A restore waits for the boot,
    /// and a move to a standby that shuts down too never starts.
    pub(super) fn delays_move(&self, order: &MoveOrder) -> bool {
        if is_restore(order) {
            return self.bars(&Vec::from_iter(order.members.keys().cloned()));
        }
        self.groups.get(&order.group).is_some_and(|group| {
            group.is_standby_leaving || matches!(group.phase, Phase::Stopping | Phase::AwaitingCut(_))
        })
    }

    /// Takes each group one step further. All earlier writes must be on the disk.
    pub(super) fn advance(
        &mut self,
        situation: Situation<'_>,
        protector: &Protector,
        leaving_peers: &LeavingPeers,
        wall: Wall,
        effects: &mut FailoverEffects,
    ) {
        let Situation { cluster, now, .. } = situation;
        for (id, group) in &mut self.groups {
            // A container can write to a disk that the host has unmounted, but the standby gets none of that.
            let record = cluster.view.data_groups().get(id);
            let is_unmounted = record.is_some_and(|it| matches!(it.state, CopyState::Diverged(_)));
            if is_unmounted || (group.phase == Phase::Stopping && self.deadline <= now + KILL_AHEAD) {
                let users = list_users(cluster, &group.members);
                effects.fences.extend(users.map(|(alloc, _)| Fence { alloc, is_overtaken: true }));
            }

            group.is_standby_leaving |= leaving_peers.contains(group.standby);
            group.phase = group.advance(*id, situation, protector, wall, effects);
            if let Phase::Moving(until) = &mut group.phase {
                // The cancellation needs time to reach the disk.
                *until = (*until).min(now + self.deadline.since(now + 10 * POLL));
            }
        }

        // The grace period of a service begins only once its dependents have ended.
        for own in effects.stops.iter().filter_map(|id| cluster.owned.get(id)) {
            self.deadline = self.deadline.max(now + own.time_to_stop(cluster.view) + SHUTDOWN_TIMEOUT);
        }
    }

    /// Decides whether the agent may stop, and otherwise returns when to look again. `duties` are the groups that are
    /// not disarmed yet.
    pub(super) fn check_end<'a>(
        &mut self,
        mut duties: impl Iterator<Item = &'a GroupId>,
        is_writing: bool,
        now: Instant,
    ) -> Option<Instant> {
        let are_done = self.groups.values().all(|group| group.phase == Phase::Done);
        if are_done {
            self.deadline = self.deadline.min(now + DISARM_TIMEOUT);
        }
        let is_ready = are_done && !is_writing && duties.all(|id| self.groups.contains_key(id));
        self.is_over = is_ready || self.deadline <= now;
        (!self.is_over).then(|| now + POLL)
    }
}

impl LeavingGroup {
    fn is_here(&self, view: &View) -> bool {
        self.members.iter().all(|(name, since)| view.is_home_of(view.me(), name, *since))
    }

    /// Returns the next phase.
    fn advance(
        &self,
        id: GroupId,
        situation: Situation<'_>,
        protector: &Protector,
        wall: Wall,
        effects: &mut FailoverEffects,
    ) -> Phase {
        let Situation { cluster, now, .. } = situation;
        let view = cluster.view;
        let Some(volume) = self.members.keys().next() else { return Phase::Done };
        let order = orders::find_order(view, volume).map(|(_, order)| order);
        let is_restoring = view.data_groups().get(&id).is_some_and(|group| is_being_restored(view, group));

        match self.phase {
            Phase::Ordering if is_restoring || self.is_standby_leaving => Phase::Stopping,
            Phase::Ordering => {
                if !self.is_here(view) {
                    return Phase::Moving(now + MOVE_TIMEOUT);
                }
                // The standby's cache folder may be a whole library. If that fails the move, a takeover uses it.
                let tied = view.data_set(cluster.me, self.members.keys()).members;
                let mut caches = tied.keys().filter(|name| view.is_expendable(name));
                let has_cache =
                    caches.any(|name| view.old_data_at(self.standby, name).is_some_and(|old| old.is_overruled));
                match orders::order(cluster, volume, Some(self.standby), !has_cache, wall) {
                    Ok(order) => effects.batch.extend(order),
                    Err(why) => {
                        let volumes = self.members.keys().cloned().collect();
                        effects.events.push(DesiredEvent::MoveFailed { volumes, error: why.to_string() });
                    }
                }
                Phase::Stopping
            }
            _ if order.is_none() && !is_restoring && !self.is_here(view) => Phase::Done,
            Phase::Stopping => {
                let users: Vec<_> = list_users(cluster, &self.members).collect();
                if users.is_empty() {
                    effects.copy_commands.push(CopyCommand::Cut(id));
                    return Phase::AwaitingCut(now);
                }
                effects.stops.extend(list_due_stops(view, &users));
                Phase::Stopping
            }
            Phase::AwaitingCut(since) if protector.has_cut_since(id, since) || since + CUT_TIMEOUT <= now => {
                Phase::Moving(now + MOVE_TIMEOUT)
            }
            // A restore cannot end while its group stays armed. A takeover voids it, or it goes on after the boot.
            Phase::Moving(_) if is_restoring => Phase::Done,
            Phase::Moving(until) => {
                let Some(order) = order.filter(|order| order.worker() == cluster.me) else { return Phase::Done };
                // An earlier move to another node cannot end while the group stays armed.
                let has_target = order.to == self.standby && view.is_up(self.standby) && !self.is_standby_leaving;
                if now < until && has_target && order.state == MoveState::Wanted {
                    return self.phase;
                }
                if view.stage_of(order) == Stage::AtSource && order.state != MoveState::Cancelled {
                    effects.batch.extend(orders::cancel(cluster, volume).unwrap_or_default());
                }
                Phase::Done
            }
            Phase::AwaitingCut(_) | Phase::Done => self.phase,
        }
    }
}
