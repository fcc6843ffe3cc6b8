//! The leases of this node's replicas. The node acquires a lease before a claim, renews it, and stops the replica
//! before the lease expires.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Ballot, Epoch, Phase, Prefer, ReplicaKey, VoterList};
use dunlin_gossip::time::{Instant, Wall};

use crate::allocation::{OwnAllocation, earliest};
use crate::claims::judge::leaving_cause;
use crate::claims::rules;
use crate::contract::{ClaimEvent, DriverCommand, Output, Outputs, WaitReason};
use crate::engine::Node;
use crate::lease::epochs;
use crate::lease::message::{Key, Message, RefuseReason};
use crate::lease::protocol::Lease;
use crate::lease::terms::{BATCH_WINDOW, LEASE, MIN_TO_START, REQUEST_TIMEOUT, RESET_QUIET, STOP_AHEAD};
use crate::text::node_name;
use crate::view::View;

/// A lease without a claim is released once the scheduler has not asked for it for this long.
const UNCLAIMED_TIMEOUT: core::time::Duration = core::time::Duration::from_secs(3);

/// The key of a replica's lease.
fn key(replica: &ReplicaKey) -> Key {
    Key(hash64(format!("{replica}").as_bytes()))
}

impl Node {
    /// Requests the lease that a claim of this replica needs. True if it is held or not needed. Otherwise the scheduler
    /// retries the replica once the lease is granted.
    pub(crate) fn acquire_lease(&mut self, replica: &ReplicaKey, prefer: Prefer, now: Instant) -> bool {
        if prefer != Prefer::Majority {
            return true;
        }
        let lease = self.majority.leases.entry(replica.clone()).or_insert_with(|| Lease::new(key(replica), now));
        lease.wanted = now + UNCLAIMED_TIMEOUT;
        lease.until().is_some_and(|until| until >= now + MIN_TO_START)
    }

    /// The epoch of a new claim. Under a lease, it must be above all epochs granted earlier. None without that lease.
    pub(crate) fn leased_epoch(&self, replica: &ReplicaKey, prefer: Prefer, epoch: Epoch) -> Option<Epoch> {
        if prefer != Prefer::Majority {
            return Some(epoch);
        }
        let lease = self.majority.leases.get(replica)?;
        Some(rules::next_epoch(dunlin_gossip::hlc::Hlc(epoch.0), Some(Epoch(lease.known()))))
    }

    /// Until when an own allocation may run. None if it must not start now.
    pub(crate) fn lease_to_start(&self, id: AllocId, now: Instant) -> Option<Instant> {
        let own = self.owned.map.get(&id)?;
        let runs = |other: &AllocId| *other != id && self.owned.map.get(other).is_some_and(OwnAllocation::may_run);
        let lease = self.majority.leases.get(&own.record.replica).filter(|lease| epochs::is_granted(own, lease))?;
        let until = lease.until()?;
        let is_alone = !self.snapshot().own_of(&own.record.replica).iter().any(runs);
        (until >= now + MIN_TO_START && is_alone).then_some(until)
    }

    /// The lease deadline that the driver gets for an own allocation: that of its replica or of its data.
    pub(crate) fn lease_end(&self, id: AllocId, now: Instant) -> Option<Instant> {
        let own = self.owned.map.get(&id).filter(|_| !planted(Bug::KeeperUntold))?;
        let lease = self.majority.leases.get(&own.record.replica).filter(|_| own.is_leased());
        let of_replica = lease.map(|lease| lease.until().unwrap_or(Instant::ZERO));
        earliest(of_replica, self.failover.deadline_of(self.situation(now), id, own))
    }

    /// Tells the driver the present deadline of an allocation's leases.
    pub(crate) fn extend_lease(&self, id: AllocId, now: Instant, out: &mut Outputs) {
        if let Some(until) = self.lease_end(id, now) {
            out.push(Output::Driver(DriverCommand::Extend { alloc: id, until }));
        }
    }

    /// Releases the lease of a replica once this node has no allocation of it left.
    pub(crate) fn release_lease_if_unused(&mut self, replica: &ReplicaKey) {
        if !self.snapshot().own_of(replica).is_empty() {
            return;
        }
        if let Some(lease) = self.majority.leases.remove(replica) {
            self.release(lease.key);
        }
    }

    pub(super) fn release(&mut self, key: Key) {
        let ballot = self.next_ballot();
        for node in self.majority.list.voters.clone() {
            self.majority.send(node, Message::Release { key, ballot });
        }
    }

    fn find_lease(&mut self, key: Key) -> Option<(ReplicaKey, &mut Lease)> {
        let mut leases = self.majority.leases.iter_mut();
        leases.find(|(_, lease)| lease.key == key).map(|(replica, lease)| (replica.clone(), lease))
    }

    pub(super) fn on_promise(&mut self, from: NodeId, key: Key, ballot: Ballot, bound: u64, now: Instant, wall: Wall) {
        let list = self.majority.list.clone();
        let Some((replica, _)) = self.find_lease(key) else { return };
        let epoch = self.wanted_epoch(&replica, wall);
        let Some(lease) = self.majority.leases.get_mut(&replica) else { return };
        let ask = lease.on_promise(&list, from, ballot, bound, epoch, now);
        if let Some(ask) = ask {
            self.ask_voters(key, ask);
        }
    }

    pub(super) fn on_accept(
        &mut self,
        from: NodeId,
        key: Key,
        ballot: Ballot,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) {
        let list = self.majority.list.clone();
        let Some((replica, lease)) = self.find_lease(key) else { return };
        let was_held = lease.is_held(now);
        let old_bound = lease.bound();
        if !lease.on_accept(&list, from, ballot, now) {
            return;
        }
        if !was_held {
            self.log.replica(self.me, &replica, ClaimEvent::LeaseGranted);
            self.scheduler.retry(&replica, now);
            self.update_epochs(now, wall);
        }
        for id in self.snapshot().own_of(&replica) {
            if self.owned.map.get(&id).is_some_and(|own| own.is_leased() && own.may_run() && own.attempt > 0) {
                self.extend_lease(id, now, out);
            }
        }
        for id in self.snapshot().own_of(&replica) {
            let Some(own) = self.owned.map.get_mut(&id) else { continue };
            let was_ungranted = own.record.epoch.0 > old_bound;
            // A first run has waited only for its epoch. A later run may be waiting for its restart delay.
            if was_ungranted && own.attempt == 0 {
                own.start_at = now;
            }
            if was_ungranted || !was_held {
                self.try_start(id, now, out);
            }
        }
    }

    pub(super) fn on_refuse(
        &mut self,
        from: NodeId,
        key: Key,
        ballot: Ballot,
        why: RefuseReason,
        now: Instant,
        out: &mut Outputs,
    ) {
        if let RefuseReason::Ballot(number) = why {
            self.raise_ballot(number);
        }
        let Some((replica, lease)) = self.find_lease(key) else { return };
        lease.refused = Some(why);
        let RefuseReason::Held(owner) = why else { return };
        if lease.on_held_by(from, ballot, owner, now) && !planted(Bug::LossUnheeded) {
            lease.give_up();
            return self.lose_lease(&replica, owner, now, out);
        }
        // A drained or faulty node keeps its lease until another node requests it.
        let must_move = self.view.of_replica(&replica).any(|(node, _, alloc)| node == owner && alloc.must_move);
        if owner != self.me && ballot.node == self.me && (must_move || self.view.is_drained(owner)) {
            self.majority.send(owner, Message::Yield { key });
        }
    }

    /// Kills the local allocations of a replica, whatever deadline their keeper has. Another node holds the lease and
    /// may be running the replica already.
    fn lose_lease(&mut self, replica: &ReplicaKey, owner: NodeId, now: Instant, out: &mut Outputs) {
        for id in self.snapshot().own_of(replica) {
            let Some(own) = self.owned.map.get_mut(&id).filter(|own| own.is_leased()) else { continue };
            own.overtaken = true;
            if own.record.phase == Phase::Stopping {
                self.send_stop(id, now, out);
            } else {
                self.stop_at_once(id, &format!("{owner:?} has its lease; this node's clock stood still"), now, out);
            }
        }
    }

    /// Handles another node's request for a replica. Stops it if it must leave, and the sender is not drained.
    pub(super) fn on_yield(&mut self, from: NodeId, key: Key, now: Instant, out: &mut Outputs) {
        if self.view.is_drained(from) {
            return;
        }
        let Some((replica, _)) = self.find_lease(key) else { return };
        for id in self.snapshot().own_of(&replica) {
            if self.owned.map.get(&id).is_some_and(|own| self.view.is_leaving(self.me, &own.record)) {
                let cause = leaving_cause(self.snapshot(), &replica);
                self.stop(id, &format!("{cause}, and {from:?} asks for it"), now, out);
            }
        }
    }

    /// Renews the leases that are due, releases unneeded ones, and stops replicas whose lease is about to expire.
    pub(super) fn maintain_leases(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if self.majority.leases.values().all(|lease| lease.next() > now) {
            return;
        }
        let due = self.majority.leases.iter().filter(|(_, lease)| lease.next() <= now + BATCH_WINDOW);
        let due: Vec<ReplicaKey> = due.map(|(replica, _)| replica.clone()).collect();
        for replica in due {
            self.enforce_lease(&replica, now, out);
            let has_claim = !self.snapshot().own_of(&replica).is_empty();
            let Some(lease) = self.majority.leases.get(&replica) else { continue };
            if !has_claim && lease.wanted < now {
                self.release_lease_if_unused(&replica);
                continue;
            }
            let ballot = self.next_ballot();
            let epoch = self.wanted_epoch(&replica, wall);
            let list = self.majority.list.clone();
            let Some(lease) = self.majority.leases.get_mut(&replica) else { continue };
            if list.voters.is_empty() {
                lease.postpone(now + REQUEST_TIMEOUT);
                continue;
            }
            let ask = lease.next_request(&list, ballot, epoch, now);
            let key = lease.key;
            self.ask_voters(key, ask);
        }
    }

    /// Stops the allocations of a replica whose lease is about to expire or was never granted.
    fn enforce_lease(&mut self, replica: &ReplicaKey, now: Instant, out: &mut Outputs) {
        let Some(lease) = self.majority.leases.get(replica) else { return };
        let end = lease.until().map_or(lease.since + LEASE, |until| until - STOP_AHEAD);
        if end > now {
            return;
        }
        for id in self.snapshot().own_of(replica) {
            let Some(own) = self.owned.map.get(&id).filter(|own| own.is_leased()) else { continue };
            if own.lingers {
                self.send_stop(id, now, out);
            } else if own.record.phase.is_live() {
                self.stop_at_once(id, "too few nodes respond: its lease could not be renewed", now, out);
            }
        }
    }

    /// Requests the leases of the allocations that this boot has adopted.
    pub(crate) fn resume_leases(&mut self, now: Instant) {
        let leased = self.owned.map.values().filter(|own| own.is_leased());
        let replicas: Vec<ReplicaKey> = leased.map(|own| own.record.replica.clone()).collect();
        for replica in replicas {
            self.majority.leases.entry(replica.clone()).or_insert_with(|| Lease::new(key(&replica), now));
        }
    }

    /// Describes each lease of this node for users.
    pub(crate) fn describe_leases(&self, now: Instant) -> Vec<String> {
        let text = |(replica, lease): (&ReplicaKey, &Lease)| {
            let of = self.majority.list.voters.len();
            let granted = lease.granted_by(now).len();
            match lease.until().filter(|until| *until > now) {
                Some(until) => {
                    let left = until.since(now).as_millis();
                    format!("{replica}: held for {left} ms more, by {granted} of {of} voters")
                }
                None => {
                    let needed = VoterList::majority(of);
                    format!(
                        "{replica}: requested; granted by {granted} of {of} voters, needs {needed}{}",
                        describe_refusal(&self.view, lease.refused)
                    )
                }
            }
        };
        self.majority.leases.iter().map(text).collect()
    }

    /// Why a waiting replica has no lease, according to the last refusal.
    pub(crate) fn lease_wait_reason(&self, replica: &ReplicaKey) -> Option<WaitReason> {
        let lease = self.majority.leases.get(replica)?;
        let refused = lease.refused?;
        Some(WaitReason::LeaseRefused { detail: describe_refusal(&self.view, Some(refused)) })
    }
}

fn describe_refusal(view: &View, refused: Option<RefuseReason>) -> String {
    match refused {
        None => String::new(),
        Some(RefuseReason::Booted) => {
            format!(
                "; a voting node has just started or was just chosen, and grants nothing for up to {} s",
                RESET_QUIET.as_secs()
            )
        }
        Some(RefuseReason::Held(node)) => format!("; {} has it", node_name(view, node)),
        Some(RefuseReason::Ballot(_)) => "; another node asks for it too".to_string(),
        Some(RefuseReason::List(version)) => format!("; a node has version {version} of the list of voting nodes"),
        Some(RefuseReason::Full) => "; a voting node's disk is full or hangs, or it has too many leases".to_string(),
    }
}
