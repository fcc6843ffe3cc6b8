//! Carries out the effects of [`Failover`](crate::data::failover::Failover), and logs the changes of its records.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Arming, GroupId, MovedData, Succession};
use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use crate::contract::{DesiredEvent, Output, Outputs};
use crate::data::failover::Situation;
use crate::data::failover::notices::list_dependent_homes;
use crate::snapshot::snapshot;
use crate::text::node_name;

/// Takes the situation of a node. It borrows single fields, so that a subsystem of that node can be borrowed mutably.
macro_rules! situation {
    ($node:ident, $now:expr) => {
        $crate::data::failover::Situation {
            cluster: snapshot!($node),
            voters: &$node.leases.list().voters,
            tenures: $node.leases.tenures(),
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
        self.leases.set_wishes(&effects.wishes, now);
        // The next update repeats a record whose write is refused.
        if !effects.batch.is_empty()
            && let Ok((_, seq)) = self.gossip.write_internal(now, wall, effects.batch, &mut self.gossip_out)
        {
            self.failover.record_write(seq);
        }
        for (to, message) in effects.messages {
            self.leases.send(to, message);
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
            self.call_owned(now, out, |owned, call| owned.fence(call, fence.alloc, fence.is_overtaken));
        }
        for id in effects.stops {
            self.call_owned(now, out, |owned, call| owned.give_up_at_once(call, id, "its host shuts down"));
        }
        for (group, why) in effects.unguarded {
            self.protector.on_unguarded(group, &why, now);
        }
        for event in effects.events {
            self.log.node(self.me, event);
        }
        if effects.allows_starts {
            self.start_arrivals(now, out);
            for id in self.owned.keys().copied().collect::<Vec<AllocId>>() {
                self.call_owned(now, out, |owned, call| owned.hasten_start(call, id));
            }
        }
    }

    pub(super) fn on_succession(&mut self, id: GroupId, before: Option<&Succession>, now: Instant) {
        self.leases.on_succession(&self.view, id, now);
        let after = self.view.successions().get(&id);
        let is_own = |record: &Succession| {
            record.home == self.me || record.standby() == Some(self.me) || self.gossip.roster().is_removed(record.home)
        };
        if before.into_iter().chain(after).any(is_own) || self.leases.tenures().contains_key(&id) {
            self.failover.mark_changed(&self.view, now);
        }

        let Some(record) = after else { return };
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
