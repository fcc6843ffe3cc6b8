//! The leases of this node's replicas. The node acquires a lease before a claim, renews it, and stops the replica
//! before the lease expires.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Ballot, Epoch, Phase, Prefer, ReplicaKey, VoterList};
use dunlin_gossip::time::{Duration, Instant};

use super::message::{Key, Message, RefuseReason};
use super::protocol::Lease;
use super::terms::{BATCH_WINDOW, LEASE, MIN_TO_START, REQUEST_TIMEOUT, RESET_QUIET, STOP_AHEAD};
use super::{Call, Effect, Leases, epochs};
use crate::allocation::{OwnAllocation, OwnAllocations};
use crate::contract::WaitReason;
use crate::snapshot::Snapshot;
use crate::text::node_name;
use crate::view::{View, next_epoch};

/// A lease without a claim is released once the scheduler has not asked for it for this long.
const UNCLAIMED_TIMEOUT: Duration = Duration::from_secs(3);

/// The key of a replica's lease.
fn key(replica: &ReplicaKey) -> Key {
    Key(hash64(format!("{replica}").as_bytes()))
}

/// This node's allocations of a replica.
fn list_own<'a>(cluster: Snapshot<'a>, replica: &ReplicaKey) -> Vec<(AllocId, &'a OwnAllocation)> {
    cluster.own_of(replica).into_iter().filter_map(|id| Some((id, cluster.owned.get(&id)?))).collect()
}

/// The epoch of this node's newest claim on a replica.
fn own_epoch(cluster: Snapshot<'_>, replica: &ReplicaKey) -> Option<Epoch> {
    cluster.view.of_replica(replica).filter(|(node, ..)| *node == cluster.me).map(|(.., alloc)| alloc.epoch).max()
}

/// The epoch that the voters have to grant for a replica: that of its newest own claim, or else of a claim made now.
fn wanted_epoch(call: &Call<'_>, replica: &ReplicaKey) -> u64 {
    own_epoch(call.cluster, replica).map_or_else(|| call.cluster.stamp(call.wall).0, |epoch| epoch.0)
}

impl Leases {
    /// Requests the lease that a claim of this replica needs. True if it is held or not needed. Otherwise the scheduler
    /// retries the replica once the lease is granted.
    pub(crate) fn acquire(&mut self, replica: &ReplicaKey, prefer: Prefer, now: Instant) -> bool {
        if prefer != Prefer::Majority {
            return true;
        }
        let lease = self.replicas.entry(replica.clone()).or_insert_with(|| Lease::new(key(replica), now));
        lease.wanted = now + UNCLAIMED_TIMEOUT;
        lease.until().is_some_and(|until| until >= now + MIN_TO_START)
    }

    /// Requests the leases of the allocations that this boot has adopted.
    pub(crate) fn resume(&mut self, owned: &OwnAllocations, now: Instant) {
        for own in owned.values().filter(|own| own.is_leased()) {
            let replica = &own.record.replica;
            self.replicas.entry(replica.clone()).or_insert_with(|| Lease::new(key(replica), now));
        }
    }

    /// The epoch of a new claim. Under a lease, it must be above all epochs granted earlier. None without that lease.
    pub(crate) fn epoch_for_claim(&self, replica: &ReplicaKey, prefer: Prefer, epoch: Epoch) -> Option<Epoch> {
        if prefer != Prefer::Majority {
            return Some(epoch);
        }
        let lease = self.replicas.get(replica)?;
        Some(next_epoch(Hlc(epoch.0), Some(Epoch(lease.known()))))
    }

    /// True if an own allocation needs no lease, or may start under it now.
    pub(crate) fn allows_start(&self, cluster: Snapshot<'_>, id: AllocId, own: &OwnAllocation, now: Instant) -> bool {
        if !own.is_leased() {
            return true;
        }
        let Some(lease) = self.replicas.get(&own.record.replica) else { return false };
        let has_time = lease.until().is_some_and(|until| until >= now + MIN_TO_START);
        // The voters grant the lease to a node, so that node itself has to keep two of its runs apart.
        let is_alone = list_own(cluster, &own.record.replica).iter().all(|(other, it)| *other == id || !it.may_run());
        epochs::is_granted(own, lease) && has_time && is_alone
    }

    /// When the keeper has to kill an allocation for the sake of its replica's lease. None if it needs no lease.
    pub(crate) fn deadline_of(&self, own: &OwnAllocation) -> Option<Instant> {
        if !own.is_leased() {
            return None;
        }
        Some(self.replicas.get(&own.record.replica)?.until().unwrap_or(Instant::ZERO))
    }

    /// The node that holds the lease of a local replica, as reported by a voter whose grant this node still counted.
    pub(crate) fn lost_to(&self, replica: &ReplicaKey) -> Option<NodeId> {
        self.replicas.get(replica)?.lost_to
    }

    /// Releases the lease of a replica once this node has no allocation of it left. An allocation is removed only after
    /// its exit, so another node may start the replica at once.
    pub(crate) fn release_if_unused(&mut self, cluster: Snapshot<'_>, replica: &ReplicaKey) {
        if cluster.own_of(replica).is_empty()
            && let Some(lease) = self.replicas.remove(replica)
        {
            self.release(lease.key);
        }
    }

    fn find_replica(&self, key: Key) -> Option<ReplicaKey> {
        self.replicas.iter().find(|(_, lease)| lease.key == key).map(|(replica, _)| replica.clone())
    }

    /// Counts a promise, and requests the grant once a majority has promised.
    pub(super) fn on_promise(&mut self, call: &Call<'_>, from: NodeId, key: Key, ballot: Ballot, bound: u64) {
        let Some((replica, lease)) = self.replicas.iter_mut().find(|(_, lease)| lease.key == key) else { return };
        let epoch = wanted_epoch(call, replica);
        if let Some(request) = lease.on_promise(&self.list, from, ballot, bound, epoch, call.now) {
            self.ask_voters(key, request);
        }
    }

    /// Counts a grant. Once a majority has extended the lease, running allocations get the new deadline, and waiting
    /// ones may start.
    pub(super) fn on_accept(&mut self, call: &mut Call<'_>, from: NodeId, key: Key, ballot: Ballot) {
        let Some((replica, lease)) = self.replicas.iter_mut().find(|(_, lease)| lease.key == key) else { return };
        let was_held = lease.is_held(call.now);
        let old_bound = Epoch(lease.bound());
        if !lease.on_accept(&self.list, from, ballot, call.now) {
            return;
        }

        let own = list_own(call.cluster, replica);
        if !was_held {
            call.effects.push(Effect::Acquired(replica.clone()));
            self.update_epochs(call);
        }
        let running = own.iter().filter(|(_, own)| own.is_leased() && own.may_run() && own.attempt > 0);
        call.effects.extend(running.map(|(id, _)| Effect::Extend(*id)));
        call.effects.extend(own.iter().map(|(id, _)| Effect::Granted { alloc: *id, old_bound, was_held }));
    }

    /// Handles a refusal. One that names another holder may prove the lease lost, or make this node ask that holder.
    pub(super) fn on_refuse(&mut self, call: &mut Call<'_>, from: NodeId, key: Key, ballot: Ballot, why: RefuseReason) {
        if let RefuseReason::Ballot(number) = why {
            self.raise_ballot(number);
        }
        let Some((replica, lease)) = self.replicas.iter_mut().find(|(_, lease)| lease.key == key) else { return };
        lease.refused = Some(why);
        let RefuseReason::Held(owner) = why else { return };

        if lease.on_held_by(from, ballot, owner, call.now) && !planted(Bug::LossUnheeded) {
            // This node's clock stood still, so the keeper's deadline is too late.
            lease.give_up();
            let leased = list_own(call.cluster, replica).into_iter().filter(|(_, own)| own.is_leased());
            return call.effects.extend(leased.map(|(alloc, _)| Effect::Lost { alloc, owner }));
        }

        // A drained or faulty node keeps its lease until another node requests it.
        let view = call.cluster.view;
        let must_move = view.of_replica(replica).any(|(node, _, alloc)| node == owner && alloc.must_move);
        if owner != self.me && (must_move || view.is_drained(owner)) {
            self.send(owner, Message::Yield { key });
        }
    }

    /// Handles another node's request for a replica. Stops it if it must leave, and the sender is not drained.
    pub(super) fn on_yield(&self, call: &mut Call<'_>, from: NodeId, key: Key) {
        let view = call.cluster.view;
        if view.is_drained(from) {
            return;
        }
        let Some(replica) = self.find_replica(key) else { return };
        for (alloc, own) in list_own(call.cluster, &replica) {
            if view.is_leaving(self.me, &own.record) {
                call.effects.push(Effect::Yield { alloc, replica: replica.clone(), to: from });
            }
        }
    }

    /// Gives a new epoch to each waiting allocation whose lease was interrupted, and requests new epochs at once.
    pub(crate) fn update_epochs(&mut self, call: &mut Call<'_>) {
        let cluster = call.cluster;
        for (replica, lease) in self.replicas.iter_mut().filter(|(_, lease)| lease.is_held(call.now)) {
            let mut highest = cluster.view.highest_epoch(replica).unwrap_or_default().max(Epoch(lease.known()));
            let mut wanted = own_epoch(cluster, replica).unwrap_or_default();
            for (id, own) in list_own(cluster, replica) {
                if own.record.phase != Phase::Pending || !epochs::is_outdated(own, lease) {
                    continue;
                }
                let epoch = next_epoch(cluster.stamp(call.wall), Some(highest));
                // No higher epoch exists if a faulty voter has reported the highest number.
                if own.record.epoch < epoch {
                    call.effects.push(Effect::RaiseEpoch(id, epoch));
                    highest = epoch;
                    wanted = epoch;
                }
            }
            if lease.requested() < wanted.0 {
                lease.make_due(call.now);
            }
        }
    }

    /// The replicas whose lease needs a request now. Those that are nearly due join them, to share their packets.
    pub(crate) fn list_due(&self, now: Instant) -> Vec<ReplicaKey> {
        if self.replicas.values().all(|lease| lease.next() > now) {
            return Vec::new();
        }
        let due = self.replicas.iter().filter(|(_, lease)| lease.next() <= now + BATCH_WINDOW);
        due.map(|(replica, _)| replica.clone()).collect()
    }

    /// Stops the allocations of a replica whose lease is about to expire or was never granted. That gives them time to
    /// end by themselves. Safety does not rest on it: the keeper kills them when the lease expires.
    pub(crate) fn enforce(&self, call: &mut Call<'_>, replica: &ReplicaKey) {
        let Some(lease) = self.replicas.get(replica) else { return };
        let stop_at = lease.until().map_or(lease.since + LEASE, |until| until - STOP_AHEAD);
        if stop_at <= call.now {
            let leased = list_own(call.cluster, replica).into_iter().filter(|(_, own)| own.is_leased());
            call.effects.extend(leased.map(|(id, _)| Effect::Expiring(id)));
        }
    }

    /// Requests or renews the lease of a replica, or releases it if it is no longer needed.
    pub(crate) fn renew(&mut self, call: &Call<'_>, replica: &ReplicaKey) {
        let Some(lease) = self.replicas.get(replica) else { return };
        if lease.wanted < call.now && call.cluster.own_of(replica).is_empty() {
            return self.release_if_unused(call.cluster, replica);
        }

        let ballot = self.next_ballot();
        let Some(lease) = self.replicas.get_mut(replica) else { return };
        if self.list.voters.is_empty() {
            return lease.postpone(call.now + REQUEST_TIMEOUT);
        }
        let request = lease.next_request(&self.list, ballot, wanted_epoch(call, replica), call.now);
        let key = lease.key;
        self.ask_voters(key, request);
    }

    /// Describes each lease of this node for users.
    pub(crate) fn describe(&self, view: &View, now: Instant) -> Vec<String> {
        let text = |(replica, lease): (&ReplicaKey, &Lease)| {
            let of = self.list.voters.len();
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
                        describe_refusal(view, lease.refused)
                    )
                }
            }
        };
        self.replicas.iter().map(text).collect()
    }

    /// Why a waiting replica has no lease, according to the last refusal.
    pub(crate) fn wait_reason(&self, view: &View, replica: &ReplicaKey) -> Option<WaitReason> {
        let refused = self.replicas.get(replica)?.refused?;
        Some(WaitReason::LeaseRefused { detail: describe_refusal(view, Some(refused)) })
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
