//! The owner's side of a lease: which requests it sends, and until when it holds the grants.
//!
//! Each grant is valid for [`HELD`] from the time its request was *sent*. The lease lasts only while valid grants come
//! from a majority of one version of the list. A new version of the list starts without grants, but the lease from the
//! previous version stays valid until it expires.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::hash::mix;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::invariant::Invariant::OneLeaseHolder;
use dunlin_gossip::invariant::Violation;
use dunlin_gossip::model::{Ballot, VoterList};
use dunlin_gossip::time::{Duration, Instant, millis};

use super::message::{Key, RefuseReason};
use super::terms::{HELD, RENEW, REQUEST_TIMEOUT, STOP_AHEAD};

/// The most requests that may be waiting for a reply.
const MAX_OPEN: usize = 8;

/// A request to the voters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VoteRequest {
    /// Requests a promise.
    Prepare(Ballot),
    /// Requests a grant or its renewal, for epochs up to a bound.
    Propose(Ballot, u64),
}

#[derive(Clone, Copy, Debug)]
struct Proposal {
    ballot: Ballot,
    sent: Instant,
    bound: u64,
}

#[derive(Clone, Copy, Debug)]
struct Accept {
    until: Instant,
    bound: u64,
}

/// A lease that this node holds or wants.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    pub(crate) key: Key,
    /// The version of the list to which the votes below belong.
    list: u64,
    /// The request for promises, and when it was sent.
    prepared: Option<(Ballot, Instant)>,
    promises: BTreeMap<NodeId, u64>,
    proposed: VecDeque<Proposal>,
    accepts: BTreeMap<NodeId, Accept>,
    /// Each voter's last grant under any list: its ballot, and until when it counts.
    grants: BTreeMap<NodeId, (Ballot, Instant)>,
    until: Option<Instant>,
    /// The highest epoch that a majority granted.
    bound: u64,
    /// The highest epoch that this node has requested.
    requested: u64,
    /// The highest epoch that another node may have been granted.
    known: u64,
    next: Instant,
    tries: u64,
    /// The reason for the last refusal.
    pub(crate) refused: Option<RefuseReason>,
    /// The node that holds the lease instead, as reported by a voter whose grant this node still counted.
    pub(crate) lost_to: Option<NodeId>,
    /// When this node first requested the lease.
    pub(crate) since: Instant,
    /// The lease is released at this time if the replica has no claim here.
    pub(crate) wanted: Instant,
}

impl Lease {
    pub(crate) fn new(key: Key, now: Instant) -> Self {
        Self {
            key,
            list: 0,
            prepared: None,
            promises: BTreeMap::new(),
            proposed: VecDeque::new(),
            accepts: BTreeMap::new(),
            grants: BTreeMap::new(),
            until: None,
            bound: 0,
            requested: 0,
            known: 0,
            next: now,
            tries: 0,
            refused: None,
            lost_to: None,
            since: now,
            wanted: now,
        }
    }

    /// When the lease expires or has expired.
    pub(crate) const fn until(&self) -> Option<Instant> {
        self.until
    }

    pub(crate) fn is_held(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| until > now)
    }

    /// True if the last request has asked for promises under this ballot.
    pub(crate) fn awaits_promises(&self, ballot: Ballot) -> bool {
        self.prepared.is_some_and(|(prepared, _)| prepared == ballot)
    }

    /// The highest epoch that any node may have had. A new claim must be above it.
    pub(crate) const fn known(&self) -> u64 {
        self.known
    }

    /// The highest epoch with which a run may start under this lease.
    pub(crate) const fn bound(&self) -> u64 {
        self.bound
    }

    /// True if a majority of this list has granted an epoch.
    pub(super) fn is_granted(&self, list: &VoterList, epoch: u64) -> bool {
        let granted = self.accepts.values().filter(|accept| accept.bound >= epoch).count();
        self.list == list.version && granted >= VoterList::majority(list.voters.len())
    }

    /// The highest epoch that this node has requested.
    pub(crate) const fn requested(&self) -> u64 {
        self.requested
    }

    /// When the next request is due.
    pub(crate) const fn next(&self) -> Instant {
        self.next
    }

    /// Sets the time of the next request.
    pub(crate) const fn postpone(&mut self, at: Instant) {
        self.next = at;
    }

    /// Makes the next request due by this time.
    pub(crate) fn make_due(&mut self, at: Instant) {
        self.next = self.next.min(at);
    }

    /// The voters whose grants still count.
    pub(crate) fn granted_by(&self, now: Instant) -> Vec<NodeId> {
        self.accepts.iter().filter(|(_, accept)| accept.until > now).map(|(node, _)| *node).collect()
    }

    /// Returns the request to send now under `ballot`. `epoch` is the highest epoch to request.
    pub(crate) fn next_request(&mut self, list: &VoterList, ballot: Ballot, epoch: u64, now: Instant) -> VoteRequest {
        self.follow(list);
        let stop = self.until.map(|until| until - STOP_AHEAD).filter(|stop| *stop > now).unwrap_or(Instant::MAX);
        if self.is_held(now) {
            self.next = stop.min(now + RENEW);
            return self.propose(ballot, epoch, now);
        }
        self.promises.clear();
        self.prepared = Some((ballot, now));
        // Add jitter: two nodes that retry in lockstep would block each other forever.
        let step = REQUEST_TIMEOUT.saturating_mul(1 + u32::try_from(self.tries.min(3)).unwrap_or(0));
        let jitter = mix(mix(ballot.node.short(), ballot.number), self.tries) % ms(step);
        self.next = stop.min(now + REQUEST_TIMEOUT + Duration::from_millis(jitter));
        self.tries += 1;
        VoteRequest::Prepare(ballot)
    }

    fn propose(&mut self, ballot: Ballot, epoch: u64, now: Instant) -> VoteRequest {
        let bound = epoch.max(self.bound);
        self.requested = self.requested.max(bound);
        self.record_proposal(Proposal { ballot, sent: now, bound });
        VoteRequest::Propose(ballot, bound)
    }

    /// Records a request that extends the lease and names no epoch.
    pub(super) fn record_renewal(&mut self, ballot: Ballot, now: Instant) {
        self.record_proposal(Proposal { ballot, sent: now, bound: 0 });
    }

    fn record_proposal(&mut self, proposal: Proposal) {
        if self.proposed.len() == MAX_OPEN {
            self.proposed.pop_front();
        }
        self.proposed.push_back(proposal);
    }

    fn follow(&mut self, list: &VoterList) {
        if self.list != list.version {
            self.list = list.version;
            self.prepared = None;
            self.promises.clear();
            self.accepts.clear();
            // Grants under another list do not count for this one.
            self.proposed.clear();
        }
    }

    /// Records a voter's promise. Returns the next request once a majority has promised.
    pub(crate) fn on_promise(
        &mut self,
        list: &VoterList,
        from: NodeId,
        ballot: Ballot,
        bound: u64,
        epoch: u64,
        now: Instant,
    ) -> Option<VoteRequest> {
        // After a stall, a promise may be older than a boot of its voter, and miss the epochs granted since.
        let is_current = self.prepared.is_some_and(|(prepared, sent)| prepared == ballot && now < sent + HELD);
        if self.list != list.version || !is_current || !list.voters.contains(&from) {
            return None;
        }
        self.promises.insert(from, bound);
        if self.promises.len() < VoterList::majority(list.voters.len()) {
            return None;
        }
        self.prepared = None;
        self.known = self.known.max(self.promises.values().copied().max().unwrap_or(0));
        Some(self.propose(ballot, epoch, now))
    }

    /// Records a voter's grant. True if it extends the lease, or raises the bound of a lease that is held.
    pub(crate) fn on_accept(&mut self, list: &VoterList, from: NodeId, ballot: Ballot, now: Instant) -> bool {
        if self.list != list.version || !list.voters.contains(&from) {
            return false;
        }
        let Some(proposed) = self.proposed.iter().find(|proposed| proposed.ballot == ballot) else { return false };

        // The voter has granted after the request was sent, however late its reply arrives.
        let since = if planted(Bug::LeaseFromReply) { now } else { proposed.sent };
        let grant = (ballot, since + HELD);
        self.grants.entry(from).and_modify(|last| *last = grant.max(*last)).or_insert(grant);
        let accept = self.accepts.entry(from).or_insert(Accept { until: Instant::ZERO, bound: 0 });
        accept.until = accept.until.max(since + HELD);
        accept.bound = accept.bound.max(proposed.bound);

        // The lease lasts while a majority of the grants does. Any other node's majority includes one of those voters.
        let nth = VoterList::majority(list.voters.len()) - 1;
        let of_majority = |mut all: Vec<u64>| {
            all.sort_unstable_by(|a, b| b.cmp(a));
            all.get(nth).copied()
        };
        let until = of_majority(self.accepts.values().map(|accept| accept.until.as_nanos()).collect());
        let bound = of_majority(self.accepts.values().map(|accept| accept.bound).collect());
        let is_raised = bound > Some(self.bound);
        self.bound = self.bound.max(bound.unwrap_or(0));
        let until = until.map(Instant::from_nanos).filter(|until| Some(*until) > self.until);
        if until.is_none_or(|until| until <= now) {
            return is_raised && self.is_held(now);
        }
        if until.is_some_and(|until| self.check_expiry(list, until).is_err()) {
            return false;
        }

        if !self.is_held(now) {
            self.next = self.next.min(now + RENEW);
        }
        self.until = until;
        self.tries = 0;
        self.refused = None;
        self.lost_to = None;
        true
    }

    /// Asserts that this node may count on the lease until a time.
    fn check_expiry(&self, list: &VoterList, until: Instant) -> Result<(), Violation> {
        let lasting = self.accepts.values().filter(|accept| accept.until >= until);
        let has_majority = 2 * lasting.count() > list.voters.len();
        OneLeaseHolder.check(has_majority, "most voters have granted the lease for that long")?;
        let is_requested = self.proposed.iter().any(|proposal| until <= proposal.sent + HELD);
        OneLeaseHolder.check(is_requested, "a lease counts from its request")
    }

    /// Handles a voter's report that another node holds the lease. True if this node still counts an earlier grant of
    /// that voter. The grant has then expired on the voter's clock, so this node's clock stood still, as on a suspended
    /// virtual machine. A report from any other voter proves nothing: the other node may never have had a majority.
    pub(crate) fn on_held_by(&mut self, from: NodeId, ballot: Ballot, owner: NodeId, now: Instant) -> bool {
        let is_lost = self.grants.get(&from).is_some_and(|(granted, until)| *granted < ballot && *until > now);
        if is_lost {
            self.lost_to = Some(owner);
        }
        is_lost
    }

    /// Discards all grants.
    pub(crate) fn give_up(&mut self) {
        self.proposed.clear();
        self.accepts.clear();
        self.grants.clear();
        self.until = None;
    }
}

fn ms(time: Duration) -> u64 {
    millis(time).max(1)
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::Generation;

    use super::super::voter::Voter;
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    fn at(ms: u64) -> Instant {
        Instant::from_millis(ms)
    }

    fn ballot(number: u64, n: u8) -> Ballot {
        Ballot { number, node: node(n), generation: Generation(1) }
    }

    fn list() -> VoterList {
        VoterList { version: 1, voters: Vec::from([node(1), node(2), node(3)]), previous: Vec::new() }
    }

    #[test]
    fn a_lease_counts_from_its_request_and_needs_a_majority() {
        let list = list();
        let mut lease = Lease::new(Key(7), at(1_000));
        let VoteRequest::Prepare(first) = lease.next_request(&list, ballot(1, 9), 50, at(1_000)) else {
            panic!("a promise comes first")
        };
        assert_eq!(lease.on_promise(&list, node(1), first, 90, 50, at(1_100)), None);
        assert_eq!(lease.on_promise(&list, node(8), first, 0, 50, at(1_100)), None, "no voter");
        let asked = lease.on_promise(&list, node(3), first, 10, 50, at(1_200));
        assert_eq!(asked, Some(VoteRequest::Propose(first, 50)));
        assert!(!lease.on_accept(&list, node(1), first, at(4_000)));
        assert!(!lease.on_accept(&list, node(1), first, at(4_000)), "one voter counts once");
        assert!(!lease.is_held(at(4_000)));
        assert!(lease.on_accept(&list, node(2), first, at(5_000)));
        assert_eq!((lease.until(), lease.bound(), lease.known()), (Some(at(1_200) + HELD), 50, 90));
        let VoteRequest::Propose(second, _) = lease.next_request(&list, ballot(2, 9), 99, at(6_000)) else {
            panic!("a renewal")
        };
        assert!(!lease.on_accept(&list, node(3), second, at(6_100)), "one renewal does not extend the lease");
        assert!(lease.on_accept(&list, node(2), second, at(6_200)));
        assert_eq!(lease.until(), Some(at(6_000) + HELD));
        let next = list.toggled(node(4));
        let _renewal = lease.next_request(&next, ballot(3, 9), 99, at(7_000));
        assert!(!lease.on_accept(&list, node(1), second, at(7_100)), "that was another list");
        assert!(lease.is_held(at(7_100)), "the lease from the previous list is still valid");
    }

    #[test]
    fn promise_that_is_older_than_a_lease_does_not_count() {
        let list = list();
        let mut lease = Lease::new(Key(7), at(1_000));
        let _promise = lease.next_request(&list, ballot(1, 9), 50, at(1_000));
        assert_eq!(lease.on_promise(&list, node(1), ballot(1, 9), 0, 50, at(1_001)), None);
        assert_eq!(lease.on_promise(&list, node(2), ballot(1, 9), 0, 50, at(1_000) + HELD), None);
    }

    #[test]
    fn lease_is_lost_when_a_granting_voter_reports_another_holder() {
        let mut list = list();
        let mut lease = Lease::new(Key(7), at(1_000));
        let _promise = lease.next_request(&list, ballot(1, 9), 50, at(1_000));
        assert_eq!(lease.on_promise(&list, node(1), ballot(1, 9), 0, 50, at(1_000)), None);
        assert!(lease.on_promise(&list, node(2), ballot(1, 9), 0, 50, at(1_000)).is_some());
        assert!(!lease.on_accept(&list, node(1), ballot(1, 9), at(1_100)));
        assert!(lease.on_accept(&list, node(2), ballot(1, 9), at(1_100)));
        let _renewal = lease.next_request(&list, ballot(2, 9), 50, at(3_000));
        assert!(!lease.on_held_by(node(3), ballot(2, 9), node(8), at(3_100)), "it never granted it to us");
        assert!(!lease.on_held_by(node(1), ballot(1, 9), node(8), at(3_100)), "it granted that very request");
        assert!(
            !lease.on_held_by(node(1), ballot(2, 9), node(8), at(1_000) + HELD),
            "its grant has expired on the owner's clock too"
        );
        assert_eq!((lease.lost_to, lease.is_held(at(3_100))), (None, true));
        // The owner remembers its grants even if the list of voters changed while it was suspended.
        list = list.toggled(node(4));
        let _renewal = lease.next_request(&list, ballot(3, 9), 50, at(3_200));
        assert!(lease.on_held_by(node(1), ballot(3, 9), node(8), at(3_300)));
        lease.give_up();
        assert_eq!((lease.lost_to, lease.is_held(at(3_300))), (Some(node(8)), false));
    }

    #[test]
    fn voter_grants_to_one_node_until_expiry_or_release() {
        let mut voter = Voter::new(at(0));
        assert_eq!(voter.prepare(Key(1), ballot(1, 1), at(9_999)), Err(RefuseReason::Booted));
        assert_eq!(voter.prepare(Key(1), ballot(1, 1), at(10_000)), Ok(0));
        assert_eq!(voter.prepare(Key(1), ballot(2, 2), at(10_000)), Ok(0));
        assert_eq!(voter.propose(Key(1), ballot(1, 1), 5, at(10_001)), Err(RefuseReason::Ballot(2)));
        assert_eq!(voter.propose(Key(1), ballot(2, 2), 5, at(10_002)), Ok(()));
        assert_eq!([9_999, 10_002, 20_002].map(|ms| voter.is_idle(at(ms))), [false, false, true]);
        assert_eq!(voter.prepare(Key(1), ballot(9, 1), at(20_001)), Err(RefuseReason::Held(node(2))));
        assert_eq!(voter.propose(Key(2), ballot(9, 1), 5, at(20_001)), Ok(()), "another replica");
        voter.release(Key(1), ballot(1, 2));
        assert_eq!(voter.prepare(Key(1), ballot(9, 1), at(20_001)), Err(RefuseReason::Held(node(2))), "an old release");
        assert_eq!(voter.prepare(Key(1), ballot(9, 1), at(20_002)), Ok(5), "expired; its epochs are remembered");
        assert_eq!(voter.propose(Key(1), ballot(3, 2), 6, at(20_003)), Err(RefuseReason::Ballot(9)));
        assert_eq!(voter.propose(Key(1), ballot(9, 1), 7, at(20_003)), Ok(()));
        voter.release(Key(1), ballot(10, 1));
        assert_eq!(voter.prepare(Key(1), ballot(11, 2), at(20_004)), Ok(7));
    }
}
