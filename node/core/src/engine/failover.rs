//! Carries out the effects of [`Failover`](crate::data::failover::Failover), and logs the changes of its records.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Arming, GroupId, MovedData, Phase, Succession};
use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use crate::allocation::LAZY_DELAY;
use crate::contract::{AllocationEvent, DesiredEvent, Output, Outputs};
use crate::data::failover::notices::list_dependent_homes;
use crate::data::failover::{Fence, Situation};
use crate::snapshot::snapshot;
use crate::text::node_name;

/// Takes the situation of a node. It borrows single fields, so that a subsystem of that node can be borrowed mutably.
macro_rules! situation {
    ($node:ident, $now:expr) => {
        $crate::data::failover::Situation {
            cluster: snapshot!($node),
            voters: &$node.majority.list().voters,
            tenures: $node.majority.tenures(),
            now: $now,
        }
    };
}
pub(super) use situation;

impl Node {
    pub(crate) fn situation(&self, now: Instant) -> Situation<'_> {
        situation!(self, now)
    }

    /// True if containers on this node may die with its agent, unless that first sends [`Input::Stopping`].
    ///
    /// [`Input::Stopping`]: crate::contract::Input::Stopping
    #[must_use]
    pub fn has_armed_data(&self) -> bool {
        self.failover.has_duties()
    }

    /// True if the armed data of another node may need this one during a shutdown, as a voter or as its standby.
    #[must_use]
    pub fn supports_armed_data(&self, now: Instant) -> bool {
        !list_dependent_homes(self.situation(now)).is_empty()
    }

    pub(super) fn depart(&mut self, is_shutdown: bool, now: Instant) {
        self.failover.depart(situation!(self, now), is_shutdown);
    }

    /// True once the node has prepared its armed data for the end of the agent, or has given up.
    #[must_use]
    pub fn is_ready_to_stop(&self) -> bool {
        self.failover.has_departed() || !self.may_move_data()
    }

    pub(super) fn update_failover(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if !self.may_move_data() {
            return;
        }
        let Some(effects) =
            self.failover.update(situation!(self, now), &self.protector, &self.mover, self.durable, wall)
        else {
            return;
        };
        self.set_wishes(&effects.wishes, now);
        // The next update repeats a record whose write is refused.
        if !effects.batch.is_empty()
            && let Ok((_, seq)) = self.gossip.write_internal(now, wall, effects.batch, &mut self.gossip_out)
        {
            self.failover.record_write(seq);
        }
        for (to, message) in effects.messages {
            self.majority.send(to, message);
        }
        for command in effects.copy_commands {
            out.push(Output::Copy(Box::new(command)));
        }
        for command in effects.guard_commands {
            out.push(Output::Driver(command));
        }
        for id in effects.extensions {
            self.extend_lease(id, now, out);
        }
        for fence in effects.fences {
            self.fence(&fence, now, out);
        }
        for id in effects.stops {
            self.stop_at_once(id, "its host shuts down", now, out);
        }
        for (group, why) in effects.unguarded {
            self.protector.on_unguarded(group, &why, now);
        }
        for event in effects.events {
            self.log.node(self.me, event);
        }
        if effects.allows_starts {
            self.start_arrivals(now, out);
            for id in self.owned.map.keys().copied().collect::<Vec<AllocId>>() {
                self.hasten_start(id, now, out);
            }
        }
    }

    /// Stops a run, and keeps its claim. A node that is cordoned could not claim the replica again.
    fn fence(&mut self, fence: &Fence, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&fence.alloc) else { return };
        let is_newly_overtaken = fence.is_overtaken && !own.overtaken;
        own.overtaken |= fence.is_overtaken;
        if own.record.phase != Phase::Stopping && !own.is_fenced {
            own.is_fenced = true;
            own.killing = true;
            own.resends = 0;
            own.record.ready = false;
            own.record.detail = AllocationEvent::Fenced.to_string();
            self.log.replica(self.me, &own.record.replica, AllocationEvent::Fenced);
            self.on_own_changed(fence.alloc, now, true);
        } else if !is_newly_overtaken {
            return;
        }
        self.send_stop(fence.alloc, now, out);
    }

    /// Tries a waiting allocation now, instead of within a second. A longer restart delay stays.
    pub(super) fn hasten_start(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if own.record.phase == Phase::Pending && own.start_at <= now + LAZY_DELAY {
            own.start_at = now;
            self.try_start(id, now, out);
        }
    }

    pub(super) fn on_succession(&mut self, id: GroupId, before: Option<&Succession>, now: Instant) {
        self.majority.on_succession(id, now);
        let after = self.view.successions().get(&id);
        let is_own = |record: &Succession| {
            record.home == self.me || record.standby() == Some(self.me) || self.gossip.roster().is_removed(record.home)
        };
        if before.into_iter().chain(after).any(is_own) || self.majority.tenures().contains_key(&id) {
            self.failover.mark_changed(&self.view, now);
        }

        let Some(record) = after else {
            self.majority.saved_terms.remove(&id);
            return;
        };
        let names = |data: &MovedData| data.keys().cloned().collect();
        let event = match (before, record.state) {
            (Some(before), _) if before.takeovers != record.takeovers && before.home != record.home => {
                DesiredEvent::TakenOver { volumes: names(&record.replaced), from: node_name(&self.view, before.home) }
            }
            (Some(before), state) if before.state == state => return,
            (_, Arming::Armed(standby)) => {
                DesiredEvent::FailoverArmed { volumes: names(&record.members), standby: node_name(&self.view, standby) }
            }
            (Some(_), Arming::Off) => DesiredEvent::FailoverDisarmed { volumes: names(&record.members) },
            (_, Arming::Off | Arming::Disarming | Arming::Taken(_)) => return,
        };
        self.log.node(record.home, event);
    }
}
