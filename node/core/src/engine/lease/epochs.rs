//! Maintains the limits that keep the epochs of a leased replica in order.

use alloc::vec::Vec;

use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Ballot, Epoch, Phase, ReplicaKey};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use crate::allocation::Durability;
use crate::claims::rules;
use crate::engine::Node;
use crate::lease::epochs::is_outdated;
use crate::lease::message::{Key, Message, RefuseReason};
use crate::lease::terms::{EPOCH_RESERVE, ms};

impl Node {
    /// A voter with a stalled disk promises only to the holder. Others would need a new epoch, and could block each
    /// other with promises that never become grants.
    pub(super) fn check_may_promise(&self, key: Key, to: NodeId, now: Instant) -> Result<(), RefuseReason> {
        let may_promise = self.gossip.disk_stall().is_none() || self.majority.voter.has_granted(key, to, now);
        if may_promise { Ok(()) } else { Err(RefuseReason::Full) }
    }

    /// A voter with a stalled disk grants no epoch beyond its limit.
    pub(super) fn check_may_grant(&self, bound: Epoch) -> Result<(), RefuseReason> {
        let may_grant = self.gossip.disk_stall().is_none() || bound <= self.majority.epoch_limit.on_disk;
        if may_grant { Ok(()) } else { Err(RefuseReason::Full) }
    }

    /// Confirms a grant for epochs up to `bound`, as soon as this voter's disk covers them.
    pub(super) fn confirm_grant(&mut self, key: Key, ballot: Ballot, bound: Epoch) {
        let limit = &mut self.majority.epoch_limit;
        if bound <= limit.on_disk {
            return self.majority.send(ballot.node, Message::Accept { key, ballot });
        }
        limit.waiting.insert(key, (ballot, bound));
        if limit.writing.is_none() {
            let next = Epoch(bound.0.saturating_add(Hlc::from_wall(Wall(ms(EPOCH_RESERVE))).0));
            limit.writing = Some((next, None));
            self.owned.staged.insert(RecordId::epoch_limit(self.me), Some(codec::encode(&next)));
        }
    }

    /// Confirms the grants that waited for the persist requests up to `upto`.
    pub(super) fn on_durable_for_epochs(&mut self, upto: PersistSeq) {
        let limit = &mut self.majority.epoch_limit;
        let Some((written, _)) = limit.writing.take_if(|(_, seq)| seq.is_some_and(|seq| seq <= upto)) else { return };
        limit.on_disk = written;
        for (key, (ballot, bound)) in core::mem::take(&mut limit.waiting) {
            self.confirm_grant(key, ballot, bound);
        }
    }

    /// The epoch that the voters have to grant for a replica: that of its newest own claim, or else of a claim made
    /// now.
    pub(super) fn wanted_epoch(&self, replica: &ReplicaKey, wall: Wall) -> u64 {
        self.own_epoch(replica).map_or_else(|| self.snapshot().stamp(wall).0, |epoch| epoch.0)
    }

    fn own_epoch(&self, replica: &ReplicaKey) -> Option<Epoch> {
        self.view.of_replica(replica).filter(|(node, ..)| *node == self.me).map(|(.., alloc)| alloc.epoch).max()
    }

    /// Gives a new epoch to each waiting allocation whose lease was interrupted, and requests new epochs at once.
    pub(super) fn update_epochs(&mut self, now: Instant, wall: Wall) {
        let held = self.majority.leases.iter().filter(|(_, lease)| lease.is_held(now));
        let held: Vec<ReplicaKey> = held.map(|(replica, _)| replica.clone()).collect();
        for replica in held {
            for id in self.snapshot().own_of(&replica) {
                self.renew_epoch(id, now, wall);
            }
            let wanted = self.own_epoch(&replica).unwrap_or_default();
            if let Some(lease) = self.majority.leases.get_mut(&replica).filter(|lease| lease.requested() < wanted.0) {
                lease.make_due(now);
            }
        }
    }

    fn renew_epoch(&mut self, id: AllocId, now: Instant, wall: Wall) {
        let Some(own) = self.owned.map.get(&id).filter(|own| own.record.phase == Phase::Pending) else { return };
        let replica = &own.record.replica;
        let Some(lease) = self.majority.leases.get(replica).filter(|lease| is_outdated(own, lease)) else { return };
        let highest = self.view.highest_epoch(replica).max(Some(Epoch(lease.known())));
        let epoch = rules::next_epoch(self.snapshot().stamp(wall), highest);
        // No higher epoch exists if a faulty voter has reported the highest number.
        let Some(own) = self.owned.map.get_mut(&id).filter(|own| own.record.epoch < epoch) else { return };
        own.record.epoch = epoch;
        own.durability = Durability::Staged;
        self.on_own_changed(id, now, true);
    }
}
