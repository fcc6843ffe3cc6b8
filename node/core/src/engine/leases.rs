//! Carries out the effects of [`Leases`], and sends their messages.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, Requester, VoterList};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use super::Node;
use crate::claims::judge::leaving_cause;
use crate::contract::{ClaimEvent, CopyCommand, NodeEvent, Output, Outputs};
use crate::lease::{Call, Effect, Leases, message};
use crate::rollout::StopCause;
use crate::snapshot::snapshot;

/// The most rounds of messages that this node sends to itself in one call. It can be both voter and owner.
const MAX_ROUNDS: usize = 8;

impl Node {
    /// The voters, as this node knows them.
    #[must_use]
    pub const fn voters(&self) -> &VoterList {
        self.leases.list()
    }

    /// The node that holds the lease of a local replica, as reported by a voter whose grant this node still counted.
    #[must_use]
    pub fn lost_lease_to(&self, replica: &ReplicaKey) -> Option<NodeId> {
        self.leases.lost_to(replica)
    }

    /// Calls the leases, and carries out their effects.
    pub(crate) fn call_leases(
        &mut self,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
        step: impl FnOnce(&mut Leases, &mut Call<'_>),
    ) {
        let cluster = snapshot!(self);
        let mut call = Call { cluster, now, wall, durable: self.durable, has_failed: self.failed, effects: Vec::new() };
        step(&mut self.leases, &mut call);
        for effect in call.effects {
            self.apply_lease_effect(effect, now, wall, out);
        }
    }

    /// Handles expired timers and sends the queued messages.
    pub(crate) fn update_leases(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if !self.startup.is_adopted() || self.left {
            return;
        }
        // A check of the voters is dropped until this node has copied the state. The end of the copy triggers another.
        let may_propose = !self.failed && self.leaving.is_none() && self.startup.may_claim(now);
        self.call_leases(now, wall, out, |leases, call| leases.maintain_voters(call, may_propose));
        self.call_leases(now, wall, out, Leases::update_epochs);
        for replica in self.leases.list_due(now) {
            self.call_leases(now, wall, out, |leases, call| leases.enforce(call, &replica));
            self.call_leases(now, wall, out, |leases, call| leases.renew(call, &replica));
        }
        self.call_leases(now, wall, out, |leases, call| leases.maintain_tenures(call));

        let me = self.me;
        for _ in 0..MAX_ROUNDS {
            let Some(messages) = self.leases.take_messages_to(me) else { break };
            for message in messages {
                self.call_leases(now, wall, out, |leases, call| leases.handle(call, me, message));
            }
        }
        if let Some(horizon) = self.leases.take_unsaved_horizon() {
            out.push(Output::Copy(Box::new(CopyCommand::SaveHorizon(horizon))));
        }
        for (to, messages) in self.leases.take_messages() {
            for packet in message::encode_packets(&messages) {
                self.gossip.send_direct(wall, to, &packet, &mut self.gossip_out);
            }
        }
    }

    fn apply_lease_effect(&mut self, effect: Effect, now: Instant, wall: Wall, out: &mut Outputs) {
        match effect {
            Effect::Stage(id, payload) => self.owned.stage(id, payload),
            Effect::Persist(barrier) => {
                // Once an empty batch is on disk, so is everything merged before it.
                let seq = self.gossip.publish(now, wall, Vec::new(), &mut self.gossip_out);
                self.leases.record_barrier(barrier, seq);
            }
            Effect::WriteList(list) => {
                let batch = Vec::from([(RecordId::voters(), Some(codec::encode(&list)))]);
                if let Err(error) = self.gossip.write(now, wall, &Requester::default(), batch, &mut self.gossip_out) {
                    self.log.node(self.me, NodeEvent::VotersUnchanged { error });
                }
            }
            Effect::VotersChanged => {
                let list = self.leases.list();
                self.log.node(self.me, NodeEvent::VotersChanged { count: list.voters.len(), version: list.version });
                self.failover.mark_changed(&self.view, now);
            }
            Effect::TenureChanged => self.failover.wake(now),
            Effect::Notice { from } => self.failover.on_notice(from, now),
            Effect::NoticeAnswered { from, is_needed } => self.failover.on_notice_answered(from, is_needed, now),
            Effect::Acquired(replica) => {
                self.log.replica(self.me, &replica, ClaimEvent::LeaseGranted);
                self.scheduler.retry(&replica, now);
            }
            Effect::RaiseEpoch(id, epoch) => {
                self.call_owned(now, out, |owned, call| owned.raise_epoch(call, id, epoch))
            }
            Effect::Extend(id) => self.extend_lease(id, now, out),
            Effect::Granted { alloc, old_bound, was_held } => {
                self.call_owned(now, out, |owned, call| owned.on_lease_granted(call, alloc, old_bound, was_held));
            }
            Effect::Expiring(id) => self.call_owned(now, out, |owned, call| owned.on_lease_expiring(call, id)),
            Effect::Lost { alloc, owner } => {
                self.call_owned(now, out, |owned, call| owned.on_lease_lost(call, alloc, owner));
            }
            Effect::Yield { alloc, replica, to } => {
                // The other node asks again as long as it wants the lease.
                let is_ready = self.owned.get(&alloc).is_some_and(|own| own.record.ready);
                if is_ready && self.scheduler.delays_stop(&self.view, &replica, StopCause::Drain, now) {
                    return;
                }
                let cause = leaving_cause(self.snapshot(), &replica);
                self.give_up(alloc, &format!("{cause}, and {to:?} asks for it"), now, out);
            }
        }
    }
}
