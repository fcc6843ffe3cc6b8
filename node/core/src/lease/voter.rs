//! The voter's side of a lease: it grants a replica to one node at a time.
//!
//! There are two phases, as in `PaxosLease` (Trencseni, Gazso, Reinhardt 2012). A promise blocks lower ballots, so that
//! two simultaneous requests do not split the votes. A grant blocks all other nodes until it expires. Grants are kept
//! in memory only, so after a boot a voter grants nothing for one lease, until all earlier grants have expired.

use alloc::collections::BTreeMap;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::invariant::Invariant::OneLeaseHolder;
use dunlin_gossip::model::Ballot;
use dunlin_gossip::time::{Duration, Instant};

use super::message::{Key, RefuseReason};
use super::terms::LEASE;

/// The most grants that one voter keeps.
const MAX_GRANTS: usize = 16_384;

/// A voter's state for one replica.
#[derive(Clone, Copy, Debug)]
struct Grant {
    /// The highest ballot that it has answered.
    ballot: Ballot,
    /// The holder, and when its grant expires.
    holder: Option<(NodeId, Instant)>,
    /// The highest epoch that was granted.
    bound: u64,
    /// The last two nodes that had a grant, each with the time of its last one. The later comes first.
    renewals: [Option<(NodeId, Instant)>; 2],
}

impl Grant {
    const fn new(ballot: Ballot) -> Self {
        Self { ballot, holder: None, bound: 0, renewals: [None; 2] }
    }
}

/// One voter.
#[derive(Clone, Debug)]
pub(crate) struct Voter {
    free_from: Instant,
    /// The highest epoch that may have been granted without an entry in `grants`: before the boot, or by other voters.
    floor: u64,
    /// It knows of each renewal since then.
    remembers_from: Instant,
    /// True if that is its boot.
    remembers_boot: bool,
    grants: BTreeMap<Key, Grant>,
}

impl Voter {
    /// Creates the voter of a node that boots now.
    pub(crate) fn new(now: Instant) -> Self {
        let free_from = if planted(Bug::BootedVoterGrants) { now } else { now + LEASE };
        Self { free_from, floor: 0, remembers_from: now, remembers_boot: true, grants: BTreeMap::new() }
    }

    /// Records that any replica may have had an epoch up to this one.
    pub(crate) fn raise_floor(&mut self, epoch: u64) {
        self.floor = self.floor.max(epoch);
    }

    /// Records that leases may have been renewed until now without this voter.
    pub(crate) const fn forget_renewals(&mut self, now: Instant) {
        self.remembers_from = now;
        self.remembers_boot = false;
    }

    /// The least time since it has granted a lease to a node other than `asker`.
    pub(crate) fn idle_for(&self, key: Key, asker: NodeId, since_earlier_boots: Duration, now: Instant) -> Duration {
        let mut renewals = self.grants.get(&key).into_iter().flat_map(|grant| grant.renewals).flatten();
        match renewals.find(|(node, _)| *node != asker) {
            Some((_, at)) => now.since(at.max(self.remembers_from)),
            None if self.remembers_boot => now.since(self.remembers_from).max(since_earlier_boots),
            None => now.since(self.remembers_from),
        }
    }

    /// The earliest time at which it grants a lease.
    pub(crate) const fn free_from(&self) -> Instant {
        self.free_from
    }

    /// True if no grant is outstanding, including those from before the boot.
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        let is_granted = |grant: &Grant| grant.holder.is_some_and(|(_, until)| until > now);
        self.free_from <= now && !self.grants.values().any(is_granted)
    }

    /// True if a node has an unexpired grant of a lease.
    pub(crate) fn has_granted(&self, key: Key, node: NodeId, now: Instant) -> bool {
        let holder = self.grants.get(&key).and_then(|grant| grant.holder);
        holder.is_some_and(|(holder, until)| holder == node && until > now)
    }

    /// The reason to refuse a ballot now, if there is one.
    fn refuse_reason(&mut self, key: Key, ballot: Ballot, now: Instant) -> Option<RefuseReason> {
        // The boot before may have granted a lease that is still running.
        if now < self.free_from {
            return Some(RefuseReason::Booted);
        }
        let Some(grant) = self.grants.get_mut(&key) else {
            if self.grants.len() >= MAX_GRANTS {
                // Drop expired grants. Only their epochs matter.
                self.raise_floor(self.grants.values().map(|grant| grant.bound).max().unwrap_or(0));
                self.forget_renewals(now);
                self.grants.retain(|_, grant| grant.holder.is_some_and(|(_, until)| until > now));
            }
            return (self.grants.len() >= MAX_GRANTS).then_some(RefuseReason::Full);
        };
        if grant.holder.is_some_and(|(_, until)| until <= now) {
            grant.holder = None;
        }
        match grant.holder {
            Some((node, _)) if node != ballot.node && !planted(Bug::GrantOverwritten) => Some(RefuseReason::Held(node)),
            _ if ballot < grant.ballot => Some(RefuseReason::Ballot(grant.ballot.number)),
            _ => None,
        }
    }

    /// Handles a request for a promise. Returns the highest epoch granted so far.
    pub(crate) fn prepare(&mut self, key: Key, ballot: Ballot, now: Instant) -> Result<u64, RefuseReason> {
        if let Some(why) = self.refuse_reason(key, ballot, now) {
            return Err(why);
        }
        let grant = self.grants.entry(key).or_insert_with(|| Grant::new(ballot));
        grant.ballot = ballot;
        Ok(grant.bound.max(self.floor))
    }

    /// Handles a request for a grant or its renewal, for epochs up to `bound`.
    pub(crate) fn propose(&mut self, key: Key, ballot: Ballot, bound: u64, now: Instant) -> Result<(), RefuseReason> {
        if let Some(why) = self.refuse_reason(key, ballot, now) {
            return Err(why);
        }
        let grant = self.grants.entry(key).or_insert_with(|| Grant::new(ballot));
        if let Some((holder, until)) = grant.holder.filter(|(holder, _)| *holder != ballot.node) {
            OneLeaseHolder.check(until <= now, "the last grant has expired").map_err(|_| RefuseReason::Held(holder))?;
        }

        // The grant counts from the request's arrival, and the owner from its departure. So the owner's ends first.
        let other = grant.renewals.into_iter().flatten().find(|(node, _)| *node != ballot.node);
        let renewals = [Some((ballot.node, now)), other];
        *grant = Grant { ballot, holder: Some((ballot.node, now + LEASE)), bound: bound.max(grant.bound), renewals };
        Ok(())
    }

    /// Handles the holder's release of a grant. The holder has stopped counting on it before it has sent that.
    pub(crate) fn release(&mut self, key: Key, ballot: Ballot) {
        let Some(grant) = self.grants.get_mut(&key) else { return };
        // Ignore a stale release that a later request has overtaken.
        if grant.holder.is_some_and(|(node, _)| node == ballot.node) && ballot >= grant.ballot {
            grant.ballot = ballot;
            grant.holder = None;
        }
    }
}
