//! This node's answers as a voter: promises, grants, renewals, and the terms of groups.
//!
//! [`Voter`](super::voter::Voter) grants a lease to one node at a time. The steps here add what depends on the disk:
//! a voter never says anything that a power cut could take back.

use alloc::vec::Vec;

use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{Ballot, Epoch, GroupId, Term};
use dunlin_gossip::time::{Wall, millis};
use dunlin_gossip::wire::{RecordId, codec};

use super::groups::term_of;
use super::message::{Key, Message, RefuseReason};
use super::tenure::key_of;
use super::terms::{EPOCH_RESERVE, ms};
use super::{Barrier, Call, Effect, Leases};

impl Leases {
    /// Handles a request for a promise.
    pub(super) fn on_prepare(&mut self, call: &Call<'_>, list: u64, key: Key, ballot: Ballot) {
        let may_vote = self.check_may_vote(call, list).and_then(|()| self.check_may_promise(call, key, ballot));
        let answer = match may_vote.and_then(|()| self.voter.prepare(key, ballot, call.now)) {
            Ok(bound) => Message::Promise { key, ballot, bound },
            Err(why) => Message::Refuse { key, ballot, why },
        };
        self.send(ballot.node, answer);
    }

    /// Handles a request for a grant, for epochs up to `bound`.
    pub(super) fn on_propose(&mut self, call: &mut Call<'_>, list: u64, key: Key, ballot: Ballot, bound: u64) {
        let may_vote = self.begin_grant(call, list).and_then(|()| self.check_may_grant(call, Epoch(bound)));
        match may_vote.and_then(|()| self.voter.propose(key, ballot, bound, call.now)) {
            Ok(()) => self.confirm_grant(call, key, ballot, Epoch(bound)),
            Err(why) => self.send(ballot.node, Message::Refuse { key, ballot, why }),
        }
    }

    /// Handles a request to renew several leases. A renewal names no epoch, so it never waits for the disk.
    pub(super) fn on_renewal(&mut self, call: &Call<'_>, list: u64, ballot: Ballot, keys: &[Key]) {
        let may_vote = self.begin_grant(call, list);
        let mut replies = Vec::new();
        for key in keys.iter().copied() {
            replies.push(match may_vote.and_then(|()| self.voter.propose(key, ballot, 0, call.now)) {
                Ok(()) => Message::Accept { key, ballot },
                Err(why) => Message::Refuse { key, ballot, why },
            });
        }

        if replies.iter().all(|reply| matches!(reply, Message::Accept { .. })) {
            replies = Vec::from([Message::Renewed { ballot }]);
        }
        for reply in replies {
            self.send(ballot.node, reply);
        }
    }

    /// Checks that this node may vote under a version of the list.
    ///
    /// Only the majorities of one list are sure to share a voter. So a voter refuses each list but its newest, and
    /// votes under that one only once it is on disk: after a power cut, it would otherwise go back to the list before.
    /// After a reset of the voters, it also waits until the grants of the lost voters have expired.
    pub(super) fn check_may_vote(&self, call: &Call<'_>, version: u64) -> Result<(), RefuseReason> {
        let is_newest = version == self.list.version && version == self.on_disk;
        if !is_newest || !self.list.voters.contains(&self.me) || call.has_failed {
            return Err(RefuseReason::List(self.list.version));
        }
        if call.now < self.quiet_until { Err(RefuseReason::Booted) } else { Ok(()) }
    }

    /// Checks that this node may vote, and moves its horizon past the grant that may follow.
    fn begin_grant(&mut self, call: &Call<'_>, list: u64) -> Result<(), RefuseReason> {
        self.check_may_vote(call, list)?;
        self.horizon.on_grant(list, call.wall);
        Ok(())
    }

    /// A voter with a stalled disk promises only to the holder. Others would need a new epoch, and could block each
    /// other with promises that never become grants.
    fn check_may_promise(&self, call: &Call<'_>, key: Key, ballot: Ballot) -> Result<(), RefuseReason> {
        let is_stalled = call.cluster.gossip.disk_stall().is_some();
        if is_stalled && !self.voter.has_granted(key, ballot.node, call.now) { Err(RefuseReason::Full) } else { Ok(()) }
    }

    /// A voter with a stalled disk grants no epoch beyond its limit, because it could never confirm that grant.
    fn check_may_grant(&self, call: &Call<'_>, bound: Epoch) -> Result<(), RefuseReason> {
        let is_stalled = call.cluster.gossip.disk_stall().is_some();
        if is_stalled && bound > self.epoch_limit.on_disk { Err(RefuseReason::Full) } else { Ok(()) }
    }

    /// Confirms a grant for epochs up to `bound`, as soon as this voter's disk covers them. The next holder then learns
    /// of those epochs even if this voter loses its power.
    fn confirm_grant(&mut self, call: &mut Call<'_>, key: Key, ballot: Ballot, bound: Epoch) {
        let limit = &mut self.epoch_limit;
        if bound <= limit.on_disk {
            return self.send(ballot.node, Message::Accept { key, ballot });
        }

        limit.waiting.insert(key, (ballot, bound));
        if limit.writing.is_none() {
            let next = Epoch(bound.0.saturating_add(Hlc::from_wall(Wall(ms(EPOCH_RESERVE))).0));
            limit.writing = Some((next, None));
            call.effects.push(Effect::Stage(RecordId::epoch_limit(self.me), Some(codec::encode(&next))));
        }
    }

    /// Confirms the grants that waited for the persist requests up to `upto`.
    pub(super) fn confirm_durable_grants(&mut self, call: &mut Call<'_>, upto: PersistSeq) {
        let limit = &mut self.epoch_limit;
        let Some((written, _)) = limit.writing.take_if(|(_, seq)| seq.is_some_and(|seq| seq <= upto)) else { return };
        limit.on_disk = written;
        for (key, (ballot, bound)) in core::mem::take(&mut limit.waiting) {
            self.confirm_grant(call, key, ballot, bound);
        }
    }

    /// Tells a node the term of a group's record, and how long this voter has granted the lease to no other node.
    ///
    /// The node counts the answer towards a majority that has the record, so the record must be on this voter's disk.
    /// Until then the voter stays silent, and the node asks again.
    pub(super) fn on_inquiry(&mut self, call: &mut Call<'_>, list: u64, group: GroupId, ballot: Ballot) {
        if matches!(self.check_may_vote(call, list), Err(RefuseReason::List(_))) {
            return;
        }
        let term = term_of(call.cluster.view, group);
        let saved = self.saved_terms.get(&group);
        if term != Term::default() && saved.is_none_or(|(before, _)| *before != term) {
            return call.effects.push(Effect::Persist(Barrier::Term(group, term)));
        }
        if saved.is_some_and(|(_, seq)| Some(*seq) > call.durable) {
            return;
        }

        let since_earlier_boots = self.horizon.idle_for(list, call.wall);
        let idle_ms = millis(self.voter.idle_for(key_of(group), ballot.node, since_earlier_boots, call.now));
        self.send(ballot.node, Message::Standing { group, ballot, term, idle_ms });
    }
}
